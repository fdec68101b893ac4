"""The watchdog: logs and counts the steps that block the event loop, with their route or job, but never a request's path.

A node serves all requests, and leads the cluster, on one event loop, so nothing may block it for long: a handler has 5 ms
(`sdk/engine/`). All of the core's work for a request counts: planning, policies, the handler, the audit log, the
response. A *step* is work that runs without a pause; in a coroutine, it goes from one suspension to the next. A step of more
than `STALL_SECONDS` is a *stall*. Requests are also logged for shorter steps, but jobs only for stalls.

Every task that does not belong to a request is a job. Its name is that of the task, or else that of its coroutine. So the
name of a task must not contain data of a client.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Final, Self

from conclave.sdk.engine import Request

log = logging.getLogger(__name__)

BLOCKING_SECONDS_MAX: Final = 0.005
"""A request that blocks the event loop for longer is logged."""
HARMFUL_SECONDS: Final = 0.05
"""From this duration on, other requests and heartbeats suffer, so the log level is warning."""
STALL_SECONDS: Final = 0.1
"""Each longer step is logged and counted. A few of them in a row cause an election."""
QUIET_SECONDS: Final = 60.0
"""Pause before a shorter step of the same pattern is logged again."""
PLACES_MAX: Final = 1024
"""Limit of remembered patterns."""
_UNNAMED_TASK: Final = "Task-"
"""The start of asyncio's default names, such as "Task-7"."""

Place = tuple[str, str, str]
"""Where a request has run: its mount, the pattern of its route, and its operation."""


class SlowLog:
    """Measures how long requests and jobs block the event loop.

    Args:
        place_of: describes a request without confidential data.
        count: counts a stall by its mount, pattern, operation and job. The job is empty for a request, and the other three
            are empty for a job.
    """

    __slots__ = ("_count", "_logged", "_place_of", "_stall_ended_seconds", "now")

    def __init__(
        self,
        monotonic_seconds: Callable[[], float],
        place_of: Callable[[Request], Place],
        count: Callable[[str, str, str, str], None],
    ) -> None:
        self.now = monotonic_seconds
        self._place_of = place_of
        self._count = count
        self._logged: dict[Place, float] = {}  # for each logged place, the end of its `QUIET_SECONDS`
        self._stall_ended_seconds = -math.inf

    def ended(self, request: Request, began_seconds: float) -> None:
        """Record the end of a request's step that started at this time of `now`."""
        if self.now() - began_seconds > BLOCKING_SECONDS_MAX:
            self._report(request, began_seconds)

    def job_ended(self, job: str, began_seconds: float) -> None:
        """Record the end of a job's step that started at this time of `now`."""
        seconds = self.now() - began_seconds
        if seconds > STALL_SECONDS and not self._contains_stall(began_seconds):
            self._count("", "", "", job)
            log.warning("a job held up the event loop", extra={"job": job, "milliseconds": round(seconds * 1e3, 1)})
            self._stall_ended_seconds = self.now()

    def _report(self, request: Request, began_seconds: float) -> None:
        if self._contains_stall(began_seconds):
            return
        now = self.now()
        seconds = now - began_seconds
        place = self._place_of(request)
        if seconds > STALL_SECONDS:
            self._count(*place, "")
            self._stall_ended_seconds = now
        elif now < self._logged.get(place, 0.0):
            return
        if len(self._logged) >= PLACES_MAX:
            self._logged.clear()
        self._logged[place] = now + QUIET_SECONDS
        mount, pattern, operation = place
        level = logging.WARNING if seconds >= HARMFUL_SECONDS else logging.INFO
        fields = {"mount": mount, "pattern": pattern, "operation": operation, "milliseconds": round(seconds * 1e3, 1)}
        log.log(level, "a request held up the event loop", extra={**fields, "request_id": request.id})

    def _contains_stall(self, began_seconds: float) -> bool:
        """Tell whether a stall was already reported within the step that began at this time.

        Steps are nested, as when a web page calls a handler. Only the innermost cause of a stall is reported.
        """
        return self._stall_ended_seconds > began_seconds

    def watch[T](self, work: Coroutine[Any, Any, T], request: Request) -> Coroutine[Any, Any, T]:
        """Return a coroutine that runs `work`, and measures each of its steps as one of the request."""
        return _Watched(self, work, request)

    def new_task(self, loop: asyncio.AbstractEventLoop, work: Any, /, **options: Any) -> asyncio.Task[Any]:
        """Create a task whose steps are measured; the task factory of a server's event loop."""
        return asyncio.Task(work if type(work) is _Watched else _Watched(self, work, None), loop=loop, **options)


def name_job(name: str) -> None:
    """Give the running task the name under which its steps are reported."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine calls this"
    task.set_name(name)


class _Watched[T](Coroutine[Any, Any, T]):
    """Wraps the coroutine `work`, and times each `send` and `throw`, which are its steps. Without a request, it is a job.

    Other attributes are those of `work`, so that stack dumps show it.
    """

    __slots__ = ("_request", "_slow_log", "_work")

    def __init__(self, slow_log: SlowLog, work: Coroutine[Any, Any, T], request: Request | None) -> None:
        self._slow_log = slow_log
        self._work = work
        self._request = request

    def send(self, value: Any = None, /) -> Any:
        now = self._slow_log.now
        began = now()
        try:
            awaited = self._work.send(value)
        except BaseException:  # This includes `StopIteration`, with which the coroutine returns.
            self._finished(began)
            raise
        if now() - began > BLOCKING_SECONDS_MAX:
            self._ended(began)
        return awaited

    __next__ = send

    def throw(self, *error: Any) -> Any:
        began = self._slow_log.now()
        try:
            awaited = self._work.throw(*error)
        except BaseException:
            self._finished(began)
            raise
        self._ended(began)
        return awaited

    def close(self) -> None:
        self._work.close()

    def __await__(self) -> Generator[Any, Any, T]:
        return self  # It has the methods of a generator.

    def __iter__(self) -> Self:
        return self

    def __getattr__(self, name: str) -> Any:
        return getattr(self._work, name)

    def _finished(self, began_seconds: float) -> None:
        """Record the coroutine's last step."""
        if self._slow_log.now() - began_seconds > BLOCKING_SECONDS_MAX:
            self._ended(began_seconds)
        self._request = None  # A finished task keeps its coroutine, but must not keep the client's secrets.

    def _ended(self, began_seconds: float) -> None:
        """Record a step under the request, or under the job's name."""
        if self._request is not None:
            self._slow_log.ended(self._request, began_seconds)
            return
        task = asyncio.current_task()
        name = _UNNAMED_TASK if task is None else task.get_name()
        if name.startswith(_UNNAMED_TASK):
            name = getattr(self._work, "__qualname__", type(self._work).__name__)
        self._slow_log.job_ended(name, began_seconds)
