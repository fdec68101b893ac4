"""The audit records of one request: written before the request is served, and before its response is sent.

Each request has two records; if it is rejected, both have the reason. Without audit devices, this module does nothing.
`core/audit/broker.py` has the format of the records, and the devices.
"""

import asyncio
from collections.abc import Callable
from types import MappingProxyType
from typing import Protocol, TypeVar

from conclave.core.audit.broker import AuditBroker, Lines
from conclave.core.audit.large_records import is_large_response
from conclave.core.audit.records import Subject
from conclave.core.context.plans import Plan
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pipeline import Pipeline
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Request, Response
from conclave.sdk.errors import RequestError, forget_frames

T = TypeVar("T")
R = TypeVar("R")


class InThread(Protocol):
    """Runs a function in a thread."""

    async def __call__(self, work: Callable[[], T]) -> T:
        """Return the result of the function."""


async def hash_first(
    audit_broker: AuditBroker,
    in_thread: InThread,
    request: Request,
    serve: Callable[[Callable[[R], None]], None],
    done: Callable[[R], None],
    stopped: R,
) -> None:
    """Serve a large request after hashing it for the audit log.

    Args:
        audit_broker: this node's audit devices.
        in_thread: runs a function in a thread.
        request: one that is too large to hash on the event loop.
        serve: serves the request, and calls its argument with the outcome.
        done: gets the outcome.
        stopped: the outcome if this node stops before it serves the request.
    """

    def answered(outcome: R) -> None:
        audit_broker.forget(request)
        done(outcome)

    try:
        await in_thread(lambda: audit_broker.hash_ahead(request))
    except asyncio.CancelledError:
        answered(stopped)
        raise
    serve(answered)


class RequestAudit:
    """The records of one request.

    Args:
        audit_broker: this node's audit devices.
        pipeline: admits the request.
        plan, request, services: the request, within its transaction.
    """

    __slots__ = ("_audit_broker", "_authorizer", "_is_admitted", "_plan", "_request", "_subject", "_view")

    def __init__(
        self, audit_broker: AuditBroker, pipeline: Pipeline, plan: Plan, request: Request, view: StateView
    ) -> None:
        self._audit_broker = audit_broker
        self._authorizer = pipeline.authorizer
        self._plan = plan
        self._request = request
        self._view = view
        self._subject: Subject | None = None
        self._is_admitted = False

    def admit(self) -> TokenRecord | None:
        """Check the request's token, record the result, and return the token's record.

        Raises:
            RequestError: it was rejected, or could not be recorded.
            NeedsLeader: only the leader can check it; nothing was recorded.
        """
        try:
            token = self._authorizer.admit(self._plan, self._request, self._view)
        except RequestError as error:
            if self._audit_broker.has_devices:
                known = self._authorizer.known_token(self._plan, self._request, self._view)
                self._audit_broker.rejected(self._subject_of(known), error)
            raise
        self._is_admitted = True
        if self._audit_broker.has_devices:
            self._subject = self._subject_of(token)
            self._audit_broker.request(self._subject)
        return token

    def has_to_hash(self, outcome: Outcome) -> bool:
        """Whether a response is so large that `answered_later` must record it."""
        return (
            self._is_admitted
            and self._audit_broker.has_devices
            and isinstance(outcome, Response)
            and is_large_response(outcome)
        )

    async def answered_later(self, outcome: Outcome, in_thread: InThread) -> Outcome:
        """Do the same as `answered`, but hash the response in a thread."""
        subject = self._subject
        if subject is None or not isinstance(outcome, Response):
            return self.answered(outcome)
        return self.answered(outcome, await in_thread(lambda: self._audit_broker.response_lines(subject, outcome)))

    def answered(self, outcome: Outcome, lines: Lines = MappingProxyType({})) -> Outcome:
        """Record a response before it is sent; return the response, or a rejection if it could not be recorded."""
        if isinstance(outcome, RequestError):
            forget_frames(outcome)
        if not self._audit_broker.has_devices or not self._is_admitted:
            return outcome
        try:
            self._audit_broker.response(self._subject or self._subject_of(None), outcome, lines=lines)
        except RequestError as error:
            return error
        return outcome

    def _subject_of(self, token: TokenRecord | None) -> Subject:
        return self._authorizer.subject(self._plan, self._request, self._view, token)
