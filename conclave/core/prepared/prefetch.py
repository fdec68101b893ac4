"""Makes the call of a prepared write to an external system (`MountContext.prefetched`), such as a TokenReview.

No transaction spans the call. Its result is added to the request, which is then prepared again on the newest state.
See docs/internals/adr/0040-prefetched-calls.md.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeAlias

from typing_extensions import override

from conclave.core.prepared.receipts import NO_RESULT, receipt_of
from conclave.core.prepared.runtime import NeedsPrefetch, PreparingRuntime, R, S
from conclave.core.request.authorization import NeedsLeader
from conclave.sdk.connectors.deadlines import time_limit
from conclave.sdk.connectors.resources import ResourcePool
from conclave.sdk.engine import MountInfo, Request
from conclave.sdk.errors import RequestError, forget_frames

log = logging.getLogger(__name__)

CALL_SECONDS_MAX: Final = 3.0
"""A slower call is left to the leader, which waits until the request's deadline."""
PERIOD_SECONDS: Final = 10.0
"""The first call of each period is the leader's, because it reports the health of external systems."""
PAUSE_PERIODS: Final = 6
"""After a failure, the leader makes all calls for this long: this node may have no route to the system."""

Spawn: TypeAlias = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class Prefetcher:
    """The calls of one process. `spawn` runs a coroutine as a task that is cancelled when the process stops."""

    def __init__(self, spawn: Spawn) -> None:
        self._spawn = spawn
        self._mounts: dict[str, _MountCalls] = {}

    def start(self, need: NeedsPrefetch, request: Request, resume: Callable[[], None]) -> None:
        """Give a request its receipt, with or without a result; then call `resume`, exactly once."""
        forget_frames(need)
        request.prefetched = NO_RESULT
        mount_uuid = need.context.mount.uuid
        if mount_uuid not in self._mounts:
            self._mounts[mount_uuid] = _MountCalls(self._spawn)
            self._spawn(self._keep_open(mount_uuid))
        calls = self._mounts[mount_uuid]
        if calls.is_used and not calls.paused_periods:
            self._spawn(calls.make(need, request)).add_done_callback(lambda _: resume())
        else:
            calls.is_used = True
            resume()

    async def _keep_open(self, mount_uuid: str) -> None:
        """Count the periods of a mount, and close its connections after one without a request."""
        calls = self._mounts[mount_uuid]
        try:
            await asyncio.sleep(PERIOD_SECONDS)
            while calls.is_used or calls.paused_periods:
                calls.is_used, calls.paused_periods = False, max(0, calls.paused_periods - 1)
                await asyncio.sleep(PERIOD_SECONDS)
        finally:
            del self._mounts[mount_uuid]
            await calls.resources.aclose()


class _MountCalls(PreparingRuntime):
    """The runtime of one mount's calls, which opens resources instead of borrowing copies."""

    def __init__(self, spawn: Spawn) -> None:
        super().__init__(borrow=lambda *_: None)
        self.resources = ResourcePool(spawn)
        self.is_used = False  # in this period
        self.paused_periods = 0

    @override
    def resource(self, mount: MountInfo, name: str, settings: S, make: Callable[[S], R]) -> R:
        return self.resources.get(mount.uuid, name, settings, make)

    async def make(self, need: NeedsPrefetch, request: Request) -> None:
        context = need.context
        context.runtime = self
        try:
            async with time_limit(min(CALL_SECONDS_MAX, request.seconds_max)):
                request.prefetched = receipt_of(context, need.inputs, await need.call(context))
        except (Exception, SystemExit) as error:  # the edge of a call; the leader repeats it
            self.paused_periods = PAUSE_PERIODS
            if not isinstance(error, (RequestError, OSError, NeedsLeader)):
                log.exception("a call to an external system failed", extra={"request_id": request.id})
