"""Threads on virtual time, for `VaultNode(threads=...)`: their work runs on the event loop, in order, a little later."""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, Final

THREAD_SECONDS: Final = 0.005


class VirtualThreads(Executor):
    """A `NewExecutor`. The work belongs to the process that submits it, so it freezes and dies with that."""

    def __init__(self, _count: int = 1, _name: str = "") -> None:
        self._waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See `Executor`."""
        future: Future[Any] = Future()
        self._waiting.append((future, partial(fn, *args, **kwargs)))
        asyncio.get_running_loop().call_later(THREAD_SECONDS, self._run_next)  # Equal timers fire in any order.
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """See `Executor`."""
        for future, _ in self._waiting if cancel_futures else ():
            future.cancel()
        while wait and self._waiting:
            self._run_next()

    def _run_next(self) -> None:
        if not self._waiting:
            return
        future, work = self._waiting.popleft()
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(work())
            except Exception as error:  # noqa: BLE001  # the edge of a thread
                future.set_exception(error)
