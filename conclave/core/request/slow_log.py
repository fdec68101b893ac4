"""Logs requests that block the event loop, with their mount and path pattern, but never the path itself.

A node serves all requests, and leads the cluster, on one event loop, so nothing may block it for long: a handler has 5 ms
(`sdk/engine/`). All of the core's work for a request counts: planning, policies, the handler, the audit log, the
response. A coroutine is measured from one `await` to the next.
"""

import logging
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final, TypeVar

from conclave.sdk.engine import Request

T = TypeVar("T")

log = logging.getLogger(__name__)

BLOCKING_SECONDS_MAX: Final = 0.005
"""A request that blocks the event loop for longer is logged."""
HARMFUL_SECONDS: Final = 0.05
"""From this duration on, other requests and heartbeats suffer, so the log level is warning."""
QUIET_SECONDS: Final = 60.0
"""Pause before the same pattern is logged again."""
PLACES_MAX: Final = 1024
"""Limit of remembered patterns."""

Place = tuple[str, str, str]
"""Mount, pattern and operation."""


class SlowLog:
    """Measures how long requests block the event loop.

    Args:
        place_of: describes a request without confidential data.
    """

    __slots__ = ("_logged", "_place_of", "now")

    def __init__(self, monotonic_seconds: Callable[[], float], place_of: Callable[[Request], Place]) -> None:
        self.now = monotonic_seconds
        self._place_of = place_of
        self._logged: dict[Place, float] = {}

    def ended(self, request: Request, began_seconds: float) -> None:
        """Record the end of a request's step that started at this time of `now`."""
        if self.now() - began_seconds > BLOCKING_SECONDS_MAX:
            self._report(request, self.now() - began_seconds)

    def _report(self, request: Request, seconds: float) -> None:
        place, now = self._place_of(request), self.now()
        if now < self._logged.get(place, 0.0):
            return
        if len(self._logged) >= PLACES_MAX:
            self._logged.clear()
        self._logged[place] = now + QUIET_SECONDS
        mount, pattern, operation = place
        level = logging.WARNING if seconds >= HARMFUL_SECONDS else logging.INFO
        fields = {"mount": mount, "pattern": pattern, "operation": operation, "milliseconds": round(seconds * 1e3, 1)}
        log.log(level, "a request held up the event loop", extra={**fields, "request_id": request.id})

    async def watch(self, work: Coroutine[Any, Any, T], request: Request) -> T:
        """Run a coroutine, and measure each of its steps."""
        return await self._steps(work, request)

    @types.coroutine
    def _steps(self, work: Coroutine[Any, Any, T], request: Request) -> Generator[Any, Any, T]:
        step: Callable[[], Any] = partial(work.send, None)
        while True:
            began = self.now()
            try:
                awaited = step()
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]  # what the coroutine returned
            finally:
                self.ended(request, began)
            try:
                yield awaited
            except GeneratorExit:
                work.close()
                raise
            except BaseException as error:  # noqa: BLE001  # a cancellation, too, is for the coroutine to deal with
                step = partial(work.throw, error)
            else:
                step = partial(work.send, None)
