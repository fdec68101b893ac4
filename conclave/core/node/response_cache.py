"""Responses to forwarded requests without a log entry, kept in case the forwarding node did not get them.

A request that changes no record is not in the log, but may have had an effect: it entered a key share, or unlocked a user. If
the connection breaks before its response arrives, the forwarding node queries the outcome. The leader must not report
that it did not happen, because the request would be sent again.

These responses are only in the leader's memory, like the effects themselves. Responses of reads are not kept, because
reads may be repeated.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

KEPT_SECONDS: Final = 15.0
"""How long a response is kept: longer than a standby holds a request (`forwarding.HOLD_SECONDS_MAX`)."""
RESPONSES_MAX: Final = 1024
RESPONSE_BYTES_MAX: Final = 64 * 1024
"""With `RESPONSES_MAX`, this limits the memory; requests that change no record have short responses."""


class ResponseCache:
    """The leader's latest responses to forwarded requests without a log entry.

    Args:
        monotonic_seconds: the clock by which responses expire.
    """

    def __init__(self, monotonic_seconds: Callable[[], float]) -> None:
        self._now = monotonic_seconds
        # By request id: the time of expiry, and the encoded outcome. The oldest comes first.
        self._responses: OrderedDict[bytes, tuple[float, bytes]] = OrderedDict()

    def add(self, request_id: bytes, response: bytes) -> None:
        """Add an encoded outcome, unless it is longer than `RESPONSE_BYTES_MAX`."""
        now = self._now()
        # Drop the oldest response as long as it has expired.
        while self._responses and next(iter(self._responses.values()))[0] < now:
            self._responses.popitem(last=False)
        if len(response) <= RESPONSE_BYTES_MAX:
            self._responses[request_id] = (now + KEPT_SECONDS, response)
        if len(self._responses) > RESPONSES_MAX:
            self._responses.popitem(last=False)

    def get(self, request_id: bytes) -> bytes | None:
        """Return an encoded outcome; None if there is none, or it has expired."""
        until, response = self._responses.get(request_id, (0.0, b""))
        return response if response and self._now() <= until else None

    def clear(self) -> None:
        self._responses.clear()
