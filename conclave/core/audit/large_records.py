"""Slow hashes for the audit log, computed in a thread before the record is written.

An audit record has a hash in place of each string of a request or response. A batch request can have tens of thousands of
strings, and each hash takes two microseconds, which would block the event loop. So a large request waits for its hashes
before it is served, and a large response before it is sent (`core/node/runner.py`). Small ones are hashed when they are
recorded. This module defines which requests and responses are large, and stores the hashes of large requests in progress.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Raw

from conclave.core.audit.hashing import hidden
from conclave.core.audit.records import Hashed, Style, request_data
from conclave.sdk.engine import Request, Response

LARGE_BODY_BYTES: Final = 64 << 10
"""Hashing this much takes about 3 ms."""
LARGE_MEMBERS: Final = 500
"""A response is large if its `data`, or a list or object directly within it, has more members than this."""
_CONTAINERS: Final = (dict, list)


class HashedRequests:
    """The hashed fields of large requests in progress, for each audit device.

    A `Style` stands for a device: it has the device's hash functions and the format of its records.
    """

    def __init__(self) -> None:
        self._fields: dict[str, dict[Style, Hashed]] = {}  # by the request's id

    def is_wanted(self, request: Request) -> bool:
        """Whether a request is large and was not hashed yet."""
        return len(request.body) > LARGE_BODY_BYTES and request.id not in self._fields

    def add(self, request: Request, styles: Iterable[Style]) -> None:
        """Hash a request. This is slow, and must run in a thread."""
        data = request_data(request)
        self._fields[request.id] = {style: style.encoded(hidden(data, style)) for style in styles}

    def get(self, request: Request, style: Style) -> Hashed | None:
        """Return the fields as hashed for a device; None if `add` has not hashed them."""
        return self._fields.get(request.id, {}).get(style)

    def forget(self, request: Request) -> None:
        """Drop the hashes of a finished request."""
        self._fields.pop(request.id, None)


def is_large_response(response: Response) -> bool:
    """Whether a response must be hashed in a thread."""
    data = response.data
    if isinstance(data, Raw):
        return memoryview(data).nbytes > LARGE_BODY_BYTES
    if isinstance(data, dict) and len(data) <= LARGE_MEMBERS:
        return any(len(each) > LARGE_MEMBERS for each in data.values() if isinstance(each, _CONTAINERS))
    return isinstance(data, _CONTAINERS) and len(data) > LARGE_MEMBERS
