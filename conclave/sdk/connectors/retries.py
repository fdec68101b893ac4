"""Retries of calls to an HTTP API that throttles its clients or fails for a moment.

    reply = await with_retries(lambda: client.call("GET", "/user"), is_idempotent=True)

Rules it enforces:

* A call is never repeated earlier than the provider asks for (`Retry-After`, RFC 9110, section 10.2.3).
* Without such a header, the pauses double, with jitter.
* If a pause would exceed the request's deadline, the last response is returned at once, so that the client gets the cause.
* After a broken connection, only an idempotent call is repeated. A provider that is down is reported at once.
"""

import math
import random
import time
from collections.abc import Awaitable, Callable
from email.utils import mktime_tz, parsedate_tz
from typing import Final

from conclave.formats.backoff import backoff_seconds
from conclave.sdk.connectors.deadlines import clock, seconds_left
from conclave.sdk.connectors.http_client import ConnectionLost, NotSent, Reply
from conclave.sdk.errors import Unavailable

ATTEMPTS_MAX: Final = 4
UNTIL_DEADLINE: Final = 40
"""An `attempts_max` for conflicts, and for changes that a provider has not propagated yet.

So many attempts take about four minutes, unless the request's deadline ends them earlier.
"""
FIRST_PAUSE_SECONDS: Final = 0.2
PAUSE_SECONDS_MAX: Final = 8.0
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


def attempts_for(max_retries: int) -> int:
    """Return `attempts_max` for the setting `max_retries`, where a negative value stands for the default."""
    return ATTEMPTS_MAX if max_retries < 0 else max_retries + 1


async def with_retries(
    call: Callable[[], Awaitable[Reply]],
    *,
    when: Callable[[Reply], bool] = is_transient,
    pause: Callable[[Reply], float] = retry_after,
    attempts_max: int = ATTEMPTS_MAX,
    seconds_max: float = math.inf,
    is_idempotent: bool = False,
) -> Reply:
    """Repeat a call while it fails temporarily, and return the last response, whatever its status is.

    Args:
        call: sends the request once.
        when: whether to repeat it after a response; `is_throttled` for a call that is not idempotent.
        pause: the seconds that the provider asks for in a response.
        attempts_max: the limit of calls.
        seconds_max: no call starts later than this after the first.
        is_idempotent: whether to repeat it after a broken connection.

    Raises:
        NotSent: the first call was not sent.
        Unavailable: the last call has failed.
    """
    backoff = Backoff(attempts_max, seconds_max)
    while True:
        try:
            reply = await call()
        except NotSent as error:
            # `NotSent` promises that nothing has happened, but an earlier call may have had an effect.
            if backoff.failures:
                raise Unavailable(*error.messages) from None
            raise
        except ConnectionLost:
            if not is_idempotent:
                raise
            may_repeat = await backoff.pause()
            if not may_repeat:
                raise
        else:
            if not when(reply):
                return reply
            may_repeat = await backoff.pause(seconds_min=pause(reply))
            if not may_repeat:
                return reply


async def with_default_retries(
    call: Callable[[], Awaitable[Reply]],
    *,
    is_idempotent: bool,
    throttled: Callable[[Reply], bool] = is_throttled,
    transient: Callable[[Reply], bool] = is_transient,
) -> Reply:
    """Repeat a call for a mount that has no setting `max_retries`.

    A throttled call is repeated with `UNTIL_DEADLINE`. After other temporary failures, only an idempotent call is repeated,
    with `ATTEMPTS_MAX`.
    """

    async def call_while_throttled() -> Reply:
        return await with_retries(call, when=throttled, attempts_max=UNTIL_DEADLINE)

    def is_worth_repeating(reply: Reply) -> bool:
        # A throttled response gets here only after `call_while_throttled` has used up its attempts or its time.
        return is_idempotent and transient(reply) and not throttled(reply)

    return await with_retries(call_while_throttled, when=is_worth_repeating, is_idempotent=is_idempotent)


class Backoff:
    """The pauses between the attempts of one call, in any protocol. The arguments are those of `with_retries`."""

    def __init__(self, attempts_max: int = ATTEMPTS_MAX, seconds_max: float = math.inf) -> None:
        self.failures = 0
        self._attempts_max = attempts_max
        self._ends_at = clock.get().now() + min(seconds_max, seconds_left())

    async def pause(self, seconds_min: float = 0.0) -> bool:
        """Wait after a failed attempt. Return False at once if no attempt or no time is left."""
        self.failures += 1
        longest = backoff_seconds(self.failures, FIRST_PAUSE_SECONDS, PAUSE_SECONDS_MAX, jitter=0)
        # Clients that were throttled together get the same `Retry-After`, and must not return together.
        seconds = max(seconds_min, longest / 2) + random.uniform(0, longest / 2)
        if self.failures >= self._attempts_max or clock.get().now() + seconds >= self._ends_at:
            return False
        await clock.get().sleep(seconds)
        return True


def _seconds_until(reply: Reply, epoch_seconds: float) -> float:
    """Measure from the provider's `Date`, because its clock may differ from ours."""
    now_seconds = _epoch_seconds(reply.headers.get("date", "")) or time.time()
    return max(0.0, epoch_seconds - now_seconds)


def _epoch_seconds(date: str) -> float:
    try:
        parts = parsedate_tz(date)
        return float(mktime_tz(parts)) if parts else 0.0
    except ValueError, OverflowError:
        return 0.0
