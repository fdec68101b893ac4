"""The audit records of one request: written before the request is served, and before its answer is sent.

Each request has two records; if it is refused, both have the reason. Without audit devices, this module does nothing.
`core/audit/broker.py` has the format of the records, and the devices.
"""

import asyncio
from collections.abc import Callable
from types import MappingProxyType
from typing import Protocol, TypeVar

from conclave.core.audit.broker import Auditor, Lines
from conclave.core.audit.hashing import is_large_answer
from conclave.core.audit.records import Subject
from conclave.core.context.plans import Plan
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pipeline import Pipeline
from conclave.core.state.view import Services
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
    auditor: Auditor,
    in_thread: InThread,
    request: Request,
    serve: Callable[[Callable[[R], None]], None],
    done: Callable[[R], None],
    stopped: R,
) -> None:
    """Serve a large request after hashing it for the audit log.

    Args:
        auditor: this node's audit devices.
        in_thread: runs a function in a thread.
        request: one that is too large to hash on the event loop.
        serve: serves the request, and calls its argument with the outcome.
        done: gets the outcome.
        stopped: the outcome if this node stops before it serves the request.
    """

    def answered(outcome: R) -> None:
        auditor.forget(request)
        done(outcome)

    try:
        await in_thread(lambda: auditor.hash_ahead(request))
    except asyncio.CancelledError:
        answered(stopped)
        raise
    serve(answered)


class Trail:
    """The records of one request.

    Args:
        auditor: this node's audit devices.
        pipeline: admits the request.
        plan, request, services: the request, within its transaction.
    """

    __slots__ = ("_admission", "_auditor", "_is_admitted", "_plan", "_request", "_services", "_subject")

    def __init__(self, auditor: Auditor, pipeline: Pipeline, plan: Plan, request: Request, services: Services) -> None:
        self._auditor = auditor
        self._admission = pipeline.admission
        self._plan = plan
        self._request = request
        self._services = services
        self._subject: Subject | None = None
        self._is_admitted = False

    def admit(self) -> TokenRecord | None:
        """Check the request's token, record the result, and return the token's record.

        Raises:
            RequestError: it was refused, or could not be recorded.
            NeedsLeader: only the leader can check it; nothing was recorded.
        """
        try:
            token = self._admission.admit(self._plan, self._request, self._services)
        except RequestError as error:
            if not self._auditor.is_idle:
                known = self._admission.known_token(self._plan, self._request, self._services)
                self._auditor.refused(self._subject_of(known), error)
            raise
        self._is_admitted = True
        if not self._auditor.is_idle:
            self._subject = self._subject_of(token)
            self._auditor.request(self._subject)
        return token

    def has_to_hash(self, outcome: Outcome) -> bool:
        """Whether an answer is so large that `answered_later` must record it."""
        return (
            self._is_admitted
            and not self._auditor.is_idle
            and isinstance(outcome, Response)
            and is_large_answer(outcome)
        )

    async def answered_later(self, outcome: Outcome, in_thread: InThread) -> Outcome:
        """Do the same as `answered`, but hash the answer in a thread."""
        subject = self._subject
        if subject is None or not isinstance(outcome, Response):
            return self.answered(outcome)
        return self.answered(outcome, await in_thread(lambda: self._auditor.response_lines(subject, outcome)))

    def answered(self, outcome: Outcome, lines: Lines = MappingProxyType({})) -> Outcome:
        """Record an answer before it is sent; return the answer, or a refusal if it could not be recorded."""
        if isinstance(outcome, RequestError):
            forget_frames(outcome)
        if self._auditor.is_idle or not self._is_admitted:
            return outcome
        try:
            self._auditor.response(self._subject or self._subject_of(None), outcome, lines=lines)
        except RequestError as error:
            return error
        return outcome

    def _subject_of(self, token: TokenRecord | None) -> Subject:
        return self._admission.subject(self._plan, self._request, self._services, token)
