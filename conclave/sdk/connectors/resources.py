"""Open resources of engines (connections to external systems), and their blocking calls, on the leader.

Resources (connection pools, HTTP clients) are identified by a mount and a name. They are opened at their first use, and
closed when their settings change, when their mount is disabled, and when this node loses leadership. After a change of
settings, the requests and jobs that use the old resource finish first.

Workers and standbys have no resources, but a handler that they prepare may need data from one, such as the public keys of an
identity provider. Such a resource is `Copyable`: the leader sends them a `Substitute` with that data, and its version
(`core/prepared/runtime.py`).

A blocking call has a thread of its own. Threads cannot be stopped: a hanging call still counts for its mount's `CALLS_MAX`.
"""

import asyncio
import logging
import threading
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final, NamedTuple

from msgspec import Struct

from conclave.sdk.connectors.deadlines import confirm_leadership, has_deadline
from conclave.sdk.engine import Resource

log = logging.getLogger(__name__)

OPEN_MAX: Final = 1024
"""Limit of open resources, without `Lasting` ones; when it is exceeded, the least recently used one is closed."""
CALLS_MAX: Final = 16
"""Limit of simultaneous blocking calls per mount; further ones wait."""
CLOSE_SECONDS_MAX: Final = 10.0
"""Limit of the wait for resources to close, so that a hanging one cannot block a node's stop."""


class Substitute(Struct, dict=True):
    """Stands for a resource in workers and on standbys. Derive from it directly; the fields are sent as JSON."""


class Copy(NamedTuple):
    """One version of a resource's substitute, `thing`, with the settings from which the resource was made."""

    settings: Struct
    version: bytes
    thing: Substitute


class Copyable(ABC):
    """A resource with data that preparable handlers read (`Engine.preparable`)."""

    @abstractmethod
    def copy(self) -> tuple[bytes, object]:
        """Return a version that changes with the data, and a `Substitute`. It is called for each prepared write.

        If the second value is not a `Substitute`, there is no copy, and the leader executes the handlers itself.
        """


class Lasting:
    """Marks a resource that a reload of its mount keeps, because running operations rely on it: a set of locks."""


class _Opened(NamedTuple):
    settings: Struct
    resource: Resource
    users: set[asyncio.Task[Any]]  # the running tasks that got it; `_close_when_unused` waits for them


class ResourcePool:
    """The open resources of one node.

    Args:
        spawn: runs a coroutine as a task with an owner.
    """

    def __init__(self, spawn: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        self._spawn = spawn
        # By the mount's id and the name; the least recently used one is first.
        self._opened: OrderedDict[tuple[str, str], _Opened] = OrderedDict()
        self._closing: set[asyncio.Task[None]] = set()

    def get[S: Struct, R: Resource](self, mount_uuid: str, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return the open resource with this name and these settings, or open it."""
        key = (mount_uuid, name)
        opened = self._opened.get(key)
        if opened is None or opened.settings != settings:
            outdated = opened
            opened = self._opened[key] = _Opened(settings, make(settings), set())
            # Replacing a resource does not grow the pool, so only an additional one can evict another.
            displaced = outdated or self._evict_if_full()
            if displaced:
                self._close_when_unused(displaced)
        self._opened.move_to_end(key)
        # Closing waits for the end of each user. So only a task that must end by a deadline counts as one.
        task = asyncio.current_task() if has_deadline() else None
        if task is not None and task not in opened.users:
            opened.users.add(task)
            task.add_done_callback(opened.users.discard)
        return opened.resource  # type: ignore[return-value]  # `make` created it from the same settings

    def _evict_if_full(self) -> _Opened | None:
        closable = [key for key, opened in self._opened.items() if not isinstance(opened.resource, Lasting)]
        return self._opened.pop(closable[0]) if len(closable) > OPEN_MAX else None

    def copy_of(self, mount_uuid: str, name: str) -> Copy | None:
        """Return the substitute for an open resource, if it has one."""
        opened = self._opened.get((mount_uuid, name))
        if opened is None or not isinstance(opened.resource, Copyable):
            return None
        self._opened.move_to_end((mount_uuid, name))
        version, thing = opened.resource.copy()
        return Copy(opened.settings, version, thing) if isinstance(thing, Substitute) else None

    def of_type[R: Resource](self, kind: type[R]) -> list[R]:
        """Return the open resources of one type, of all mounts."""
        return [opened.resource for opened in self._opened.values() if isinstance(opened.resource, kind)]

    def mounts(self) -> set[str]:
        """Return the ids of the mounts with open resources."""
        return {mount_uuid for mount_uuid, _ in self._opened}

    def close(self, mount_uuid: str = "") -> None:
        """Close the resources of a mount, or all of them."""
        # For each closing, a spawned task waits (`_close_when_unused`). A node that stops has cancelled those tasks, so a new
        # one waits for the closings that are still in progress.
        if self._closing and not mount_uuid:
            self._spawn(_wait_until_closed(set(self._closing)))
        for key in [key for key in self._opened if mount_uuid in ("", key[0])]:
            self._close_at_once(self._opened.pop(key))

    async def aclose(self) -> None:
        """Close all resources, and wait for that."""
        self.close()
        await _wait_until_closed(set(self._closing))

    def release(self, mount_uuid: str, name: str) -> None:
        """Close one resource after its current uses, if it is open."""
        if opened := self._opened.pop((mount_uuid, name), None):
            self._close_when_unused(opened)

    def reopen(self, mount_uuid: str) -> None:
        """Close the resources of a mount, except lasting ones; each is opened again at its next use."""
        for key, opened in list(self._opened.items()):
            if key[0] == mount_uuid and not isinstance(opened.resource, Lasting):
                self._close_at_once(self._opened.pop(key))

    def _close_at_once(self, opened: _Opened) -> None:
        self._close_when_unused(opened._replace(users=set()))

    def _close_when_unused(self, opened: _Opened) -> None:
        # A task from `spawn` is cancelled when its owner ends, which must not interrupt the closing. So the closing is a task
        # without an owner, and the spawned task only waits for it.
        task = asyncio.create_task(_closed_when_unused(opened), name=type(opened.resource).__name__)
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
        self._spawn(_wait_until_closed({task}))


async def _closed_when_unused(opened: _Opened) -> None:
    try:
        if opened.users:
            await asyncio.wait(opened.users)
    finally:
        await _closed(opened.resource)


async def close_all(resources: Iterable[Resource]) -> None:
    """Close resources, and log their errors. A cancellation of the caller takes effect afterwards."""
    await _wait_until_closed({asyncio.create_task(_closed(each), name=type(each).__name__) for each in resources})


async def _wait_until_closed(closing: set[asyncio.Task[None]]) -> None:
    """Wait for closing tasks, for at most `CLOSE_SECONDS_MAX`. A cancellation is raised only after that wait.

    Each task is named after the type of its resource, for the log.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + CLOSE_SECONDS_MAX
    cancellation = None
    while closing and clock() < deadline:
        try:
            await asyncio.wait(closing, timeout=deadline - clock())
            break
        except asyncio.CancelledError as error:
            cancellation = error
    for task in closing:
        if not task.done():
            log.info("stopped waiting for a resource to close", extra={"kind": task.get_name()})
    if cancellation is not None:
        raise cancellation


async def _closed(resource: Resource) -> None:
    try:
        await resource.aclose()
    except Exception as error:  # noqa: BLE001  # the edge of a library: it was to be closed, and nobody uses it any more
        log.info(
            "cannot close a resource properly", extra={"kind": type(resource).__name__, "reason": type(error).__name__}
        )


class BlockingCalls:
    """Blocking calls of engines, each in a daemon thread, which does not prevent the process from exiting."""

    def __init__(self) -> None:
        self._places: dict[str, asyncio.Semaphore] = {}

    async def run[T](self, mount_uuid: str, work: Callable[[], T]) -> T:
        """Run a call; return its result or raise its exception."""
        places = self._places.setdefault(mount_uuid, asyncio.Semaphore(CALLS_MAX))
        loop = asyncio.get_running_loop()
        response: asyncio.Future[T] = loop.create_future()

        def settle(set_response: Callable[[], None]) -> None:
            places.release()
            if not response.done():  # It is cancelled if the caller no longer waits.
                set_response()

        def run() -> None:
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001  # the caller gets it
                _tell(loop, settle, lambda error=error: response.set_exception(error))  # type: ignore[misc]
            else:
                _tell(loop, settle, lambda: response.set_result(result))

        await places.acquire()
        try:
            await confirm_leadership()  # The wait may have been long.
            # `testing/contract/server.py` finds these threads by their name.
            threading.Thread(target=copy_context().run, args=(run,), name="outside", daemon=True).start()
        except BaseException:  # No thread runs, so `settle` will not free the place.
            places.release()
            raise
        return await response


def _tell(
    loop: asyncio.AbstractEventLoop, settle: Callable[[Callable[[], None]], None], set_response: Callable[[], None]
) -> None:
    with suppress(RuntimeError):  # The loop is closed. A check before the call could be outdated.
        loop.call_soon_threadsafe(settle, set_response)
