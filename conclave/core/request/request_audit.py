"""The audit records of one request: one before it is served, and one before its response is sent.

If the request is denied, both records have the reason. Only this module decides which records a request gets.
`core/audit` has their format, and writes them to the devices.

A `Subject` is the data that both records share: the request, its token and its mount. A `Style` is the settings of one
device's records, such as its hashing. The `AuditBroker` passes a record to all devices of the node.
"""

import contextlib
import logging
from collections.abc import Callable
from typing import Protocol, override

from msgspec import Struct

from conclave.core.audit.broker import AuditBroker, Lines
from conclave.core.audit.records import Style, Subject, request_record, response_record
from conclave.core.request.outcomes import Outcome
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import RequestError, forget_frames

log = logging.getLogger(__name__)

type Describe = Callable[[TokenRecord | None], Subject]
"""Collects the data of a request's records. That costs time, so it is only called if there are audit devices."""


class Audit(Protocol):
    """Receives the decision on a request's token. An error of either method rejects the request."""

    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        """Record a request before its handler runs."""

    def denied(self, describe: Callable[[], Subject], error: RequestError) -> None:
        """Record a request whose token was denied, and its response."""


class DeferredAudit(Struct, kw_only=True):
    """The `Audit` of a read or a prepared write. Its handler has no effect, so both records can follow the handler.

    This class writes nothing. It keeps the decision until its owner asks for the `lines`.

    Attributes:
        is_audited: whether there are audit devices; the owner sets it. Without devices, `subject` and `denial` stay None.
        describe: set if the token was authorized, so that `core/node/reads.py` can pass the decision to a `RequestAudit`.
        denial: the error, if the token was denied.
    """

    is_audited: bool = False
    describe: Describe | None = None
    subject: Subject | None = None
    denial: RequestError | None = None

    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        self.describe = describe
        if self.is_audited:
            self.subject = describe(token)

    def denied(self, describe: Callable[[], Subject], error: RequestError) -> None:
        if self.is_audited:
            self.subject = describe()
            self.denial = error

    def lines(self, style: Style, outcome: Outcome, began_ns: int, ended_ns: int) -> tuple[bytes, bytes]:
        """Return both records for one device."""
        assert self.subject is not None, "the caller has checked that"
        first = request_record(self.subject, began_ns, style, self.denial)
        return first, response_record(self.subject, ended_ns, style, outcome, is_admitted=self.denial is None)


class RequestAudit(Audit):
    """Writes the records of one request to this node's devices.

    Attributes:
        subject: the data of its first record; None if it has none.
    """

    subject: Subject | None = None
    _describe: Describe | None = None  # set by `authorized`; without it, `recorded` writes no record

    def __init__(self, broker: AuditBroker) -> None:
        self._broker = broker

    @override
    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        self._describe = describe
        if self._broker.has_devices:
            self.subject = describe(token)
            self._broker.request(self.subject)

    @override
    def denied(self, describe: Callable[[], Subject], error: RequestError) -> None:
        if self._broker.has_devices:
            self._broker.request(subject := describe(), error)
            self._broker.response(subject, error, is_admitted=False)

    def limited(self, describe: Callable[[], Subject], error: RequestError) -> None:
        """Record a request beyond a rate limit, without its response."""
        if self._broker.has_devices:
            self._broker.request(describe(), error)

    def large_lines(self, response: Response) -> Lines:
        """Format the record of a large response for each device, as the `lines` for `recorded`. This runs in a thread."""
        assert self.subject is not None, "the caller has checked that"
        now_ns = self._broker.now_ns()
        styles = self._broker.styles.values()
        return {style: response_record(self.subject, now_ns, style, response) for style in styles}

    def recorded(self, outcome: Outcome, lines: Lines = frozendict()) -> Outcome:
        """Record an outcome, and return it; or return an error if no device has accepted the record.

        `lines` are the records of a large response, formatted in a thread.
        """
        if isinstance(outcome, RequestError):
            forget_frames(outcome)  # The traceback would keep the request in memory.
        if self._describe is None or not self._broker.has_devices:
            return outcome
        try:  # A request without a subject began before the first device was enabled.
            self._broker.response(self.subject or self._describe(None), outcome, lines=lines)
        except RequestError as error:
            if isinstance(outcome, Response) and outcome.download is not None:
                outcome.download.close()
            return error
        return outcome


class SecondaryAudit(RequestAudit):
    """The audit on a DR secondary, which has no open audit devices. Instead, the server's log names who writes.

    The request that promotes the secondary opens the devices while it runs. So that request gets both records at its end,
    and a failing device does not change its outcome.
    """

    @override
    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        self.subject = describe(token)
        request = self.subject.request
        if token is not None and request.operation in (Operation.UPDATE, Operation.DELETE):
            who = {"display_name": token.display_name, "remote_address": request.remote_address}
            log.info(
                "write to a DR secondary", extra={"operation": request.operation.value, "path": request.path} | who
            )

    @override
    def recorded(self, outcome: Outcome, lines: Lines = frozendict()) -> Outcome:
        if self.subject is not None and self._broker.has_devices:
            with contextlib.suppress(RequestError):
                self._broker.request(self.subject)
                self._broker.response(self.subject, outcome)
        return super().recorded(outcome)  # It writes no further record, because `_describe` is never set here.
