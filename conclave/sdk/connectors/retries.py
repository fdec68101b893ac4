"""Retries of calls to an HTTP API that throttles its clients or fails for a moment.

    reply = await with_retries(lambda: client.call("GET", "/user"))

Rules it enforces:

* A call is never repeated earlier than the provider asks for (`Retry-After`, RFC 9110, section 10.2.3).
* Without such a header, the pauses double, with jitter.
* If a pause would exceed the time limit, the last response is returned at once, so that the client gets the cause.
* A call that raises is not repeated: it has timed out, or the provider is down.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from email.utils import mktime_tz, parsedate_tz
from typing import Final

from conclave.formats.backoff import backoff_seconds
from conclave.sdk.connectors.http_client import Reply

ATTEMPTS_MAX: Final = 4
FIRST_PAUSE_SECONDS: Final = 0.2
RETRY_SECONDS_MAX: Final = 5.0
"""No attempt starts later than this after the first; half of `sdk.CALL_SECONDS_MAX`."""
_TRANSIENT: Final = frozenset({429, 500, 502, 503, 504})


def is_transient(reply: Reply) -> bool:
    """Tell whether a call may succeed later. After a 5xx, it may have had an effect."""
    return reply.status in _TRANSIENT


def is_throttled(reply: Reply) -> bool:
    """Tell whether a call was refused without an effect, so that even one that creates something can be repeated."""
    return reply.status == 429


def retry_after(reply: Reply) -> float:
    """Return the seconds that `Retry-After` asks for, as a number or a date; 0 if it is missing or invalid."""
    text = reply.headers.get("retry-after", "").strip()
    if text.isascii() and text.isdigit():
        return float(text)
    return _seconds_until(reply, _epoch_seconds(text))


def reset_after(reply: Reply, header: str) -> float:
    """Return the seconds until the Unix time in a header, such as `x-ratelimit-reset`; 0 if it is missing or invalid."""
    text = reply.headers.get(header, "").strip()
    return _seconds_until(reply, float(text) if text.isascii() and text.isdigit() else 0.0)


async def with_retries(
    call: Callable[[], Awaitable[Reply]],
    *,
    when: Callable[[Reply], bool] = is_transient,
    pause: Callable[[Reply], float] = retry_after,
    attempts_max: int = ATTEMPTS_MAX,
    seconds_max: float = RETRY_SECONDS_MAX,
) -> Reply:
    """Repeat a call while it fails temporarily, and return the last response, whatever its status is.

    Args:
        call: sends the request once.
        when: whether to repeat it after a response; `is_throttled` for a call that is not idempotent.
        pause: the seconds that the provider asks for in a response.
        attempts_max: the limit of calls.
        seconds_max: no call starts later than this after the first.
    """
    deadline = time.monotonic() + seconds_max
    reply = await call()
    for failures in range(1, attempts_max):
        if not when(reply):
            break
        # With less jitter, six attempts would rarely fit into `RETRY_SECONDS_MAX`.
        seconds = max(pause(reply), backoff_seconds(failures, FIRST_PAUSE_SECONDS, jitter=0) * random.uniform(0.5, 1))
        if time.monotonic() + seconds > deadline:
            break
        await asyncio.sleep(seconds)
        reply = await call()
    return reply


def _seconds_until(reply: Reply, epoch_seconds: float) -> float:
    """Measure from the provider's `Date`, because its clock may differ from ours."""
    return max(0.0, epoch_seconds - (_epoch_seconds(reply.headers.get("date", "")) or time.time()))


def _epoch_seconds(date: str) -> float:
    try:
        parts = parsedate_tz(date)
        return float(mktime_tz(parts)) if parts else 0.0
    except (ValueError, OverflowError):
        return 0.0
