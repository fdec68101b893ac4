"""Audit records that follow the handler: those of a prepared write, which the leader writes.

Both records of a request travel together. Before they are written, the request has had no effect and no response has left.
"""

from collections.abc import Callable, Mapping

from msgspec import Struct
from typing_extensions import override

from conclave.core.audit.large_records import LARGE_BODY_BYTES, is_large_response
from conclave.core.audit.records import Style, Subject, record_pairs
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Outcome
from conclave.core.request.request_audit import Audit, Describe
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Request, Response
from conclave.sdk.errors import RequestError


class RecordPair(Struct, array_like=True, gc=False):
    """The two records of a request, each in the format of every device, by the device's path."""

    request: dict[str, bytes]
    response: dict[str, bytes]


class DeferredAudit(Audit):
    """Keeps the data of a request for a `Recorder`, if there is one."""

    subject: Subject | None = None

    def __init__(self, *, has_devices: bool) -> None:
        self.has_devices = has_devices

    @override
    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        if self.has_devices:
            self.subject = describe(token)

    @override
    def denied(self, describe: Callable[[], Subject], error: RequestError) -> None:
        """Record nothing: the writer of the log gets the request, and denies it again."""


class Recorder:
    """The audit devices of one configuration."""

    def __init__(self, styles: Mapping[str, Style]) -> None:
        self.styles = styles

    @staticmethod
    def is_too_large(request: Request) -> bool:
        """Tell whether a request is left to the writer of the log, which hashes it in a thread."""
        return len(request.body) > LARGE_BODY_BYTES

    def record(self, subject: Subject, outcome: Outcome, began_ns: int, ended_ns: int) -> RecordPair:
        """Return the records of an authorized request.

        Raises:
            NeedsLeader: the response is too large to hash on the event loop.
        """
        if isinstance(outcome, Response) and is_large_response(outcome):
            raise NeedsLeader
        records = RecordPair({}, {})
        for path, pair in record_pairs(self.styles, subject, outcome, began_ns, ended_ns):
            records.request[path], records.response[path] = pair
        return records
