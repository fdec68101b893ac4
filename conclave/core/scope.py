"""A scope owns tasks, subscriptions and cleanups, and ends them together. `levels.py` opens and ends the scopes of a node.

Ending is synchronous. It cancels the tasks, and runs the cleanups in reverse order, even if one of them fails.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from conclave.cluster.errors import NotLeader

log = logging.getLogger(__name__)


class Scope:
    """The owner of some work. Every method runs on the event loop.

    Attributes:
        name: for the log.
        is_open: false from the start of `end` on. A scope never opens again.
    """

    __slots__ = ("_cancelled", "_cleanups", "_tasks", "is_open", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_open = True
        self._tasks: set[asyncio.Task[Any]] = set()
        self._cleanups: dict[object, Callable[[], object]] = {}
        # The tasks that were cancelled, but have not finished yet. All inner scopes share this set.
        self._cancelled: set[asyncio.Task[Any]] = set()

    def child(self, name: str = "") -> Scope:
        """Open an inner scope, which ends with this one at the latest."""
        inner = Scope(name or self.name)
        inner._cancelled = self._cancelled
        # This scope ends the inner one. If the inner one ends first, it withdraws that cleanup, so that none pile up.
        withdraw = self.defer(inner.end)
        inner.defer(withdraw)
        return inner

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a task until this scope ends. In an ended scope, it never starts."""
        task = asyncio.get_running_loop().create_task(work)
        if self.is_open:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        else:
            task.cancel()
        return task

    def defer(self, cleanup: Callable[[], object]) -> Callable[[], object]:
        """Call a function when this scope ends, or now if it has ended. Return a function that withdraws it."""
        key = object()
        if self.is_open:
            self._cleanups[key] = cleanup
        else:
            cleanup()
        return lambda: self._cleanups.pop(key, None)

    def require_open(self) -> None:
        """Raise `NotLeader` if this scope has ended: another node may be doing its work by now."""
        if not self.is_open:
            raise NotLeader("this node has stopped that work")

    def end(self) -> None:
        """Cancel the tasks, and run the cleanups, the last one first. It can be repeated."""
        if not self.is_open:
            return
        self.is_open = False
        self.cancel_tasks()
        while self._cleanups:
            _, cleanup = self._cleanups.popitem()
            try:
                cleanup()
            except Exception:  # A later cleanup may drop keys, so it must run.
                log.exception("a cleanup failed", extra={"work": self.name})

    def cancel_tasks(self) -> None:
        """Cancel the present tasks of this scope, but not those of inner scopes. This does not end the scope."""
        for task in self._tasks - self._cancelled:
            task.cancel()
            self._cancelled.add(task)
            task.add_done_callback(self._cancelled.discard)

    async def await_cancelled(self) -> None:
        """Wait for the cancelled tasks of the outermost scope and of all scopes within it."""
        await asyncio.gather(*self._cancelled, return_exceptions=True)


ENDED: Final = Scope("none")
"""Stands for a scope that has not been opened."""
ENDED.end()
