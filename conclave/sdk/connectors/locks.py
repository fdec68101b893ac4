"""Locks of a mount on the leader, which serialize changes of one account in an external system.

If two requests changed one password at the same time, the external system could end up with the password of the first, and
the storage with that of the second. So each holds the account's lock until it has stored its result.

Other requests run while a handler waits for a lock, so the records and the time that it saw before may be outdated. The
functions after `locked` read them again, each in a new atomic step.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary

from msgspec import Struct

from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.resources import Lasting
from conclave.sdk.engine import MountContext
from conclave.sdk.errors import Unavailable


class _NoSettings(Struct, frozen=True):
    """`ctx.resource` requires settings, and replaces a resource when they change. These never change."""


class _Locks(Lasting):
    """A lock for each account that is being changed. A lock disappears once no request holds it or waits for it.

    It is a resource of the mount, so that all requests share it. `Lasting` keeps it when the mount is reloaded.
    """

    def __init__(self, _: _NoSettings) -> None:
        self.locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def aclose(self) -> None:
        """Nothing is open."""


@asynccontextmanager
async def locked(
    ctx: MountContext, names: Iterable[str], subject: str = "the password", *, seconds_max: float | None = None
) -> AsyncIterator[None]:
    """Lock these accounts against other changes: the last secret that is set must be the one that is stored.

    Requests get a lock in the order of their arrival. `ctx.now_ns` is still the time before the wait.

    Raises:
        Unavailable: that takes longer than `seconds_max`, or than the request's deadline; the message names `subject`.
    """
    held = ctx.resource("locks", _NoSettings(), _Locks)
    async with AsyncExitStack() as stack:
        try:
            async with asyncio.timeout(seconds_max or seconds_left()):
                for name in sorted(set(names)):  # All requests lock in the same order, which prevents deadlocks.
                    await stack.enter_async_context(held.locks.setdefault(name, asyncio.Lock()))
        except TimeoutError:
            raise Unavailable(f"{subject} is being changed by another request; try again") from None
        yield


async def latest[T](ctx: MountContext, path: str, as_type: type[T]) -> T | None:
    """Read a record in a step, which fails if the leadership or the token was lost during the wait for a lock."""
    return await ctx.atomically(lambda step: step.storage.get(path, as_type))


async def latest_time_ns(ctx: MountContext) -> int:
    """Return the cluster's time after a wait. Like `latest`, it runs a step."""
    return await ctx.atomically(lambda step: step.now_ns)


async def is_postponed(ctx: MountContext, task: str) -> bool:
    """Tell whether a running task is now scheduled for a later time, so that it should return without doing its work.

    A task calls this once it has its lock. A request that held the lock meanwhile may have scheduled the task again.
    """
    return await ctx.atomically(lambda step: (step.planned(task) or 0) > step.now_ns)
