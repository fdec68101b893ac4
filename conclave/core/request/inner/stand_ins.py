"""Inner requests that are authorized and audited like direct ones, but run no handler: the caller does their work.

This is for work that no sequence of direct requests can do, such as moving a deleted version. The *outer* request is the
one that the client has sent, here `sys/move-secret`. Its handler calls `require` for each direct request that it stands in
for, and does the work within `recording`, which audits their responses.

As with an inner write (`writes.py`), a request that needs an approval is denied, and the audit log has it under the outer
request's id and a number. An outer request may require the same operation on the same path in each of its steps. It is
authorized each time, but recorded only once, with the fields of the first time.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from msgspec import json, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.request.inner.writes import Node, recording_failure
from conclave.core.request.outcomes import Outcome
from conclave.core.request.request_audit import RequestAudit
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import InvalidRequest, RequestError, permission_denied

_DONE: Final = {"stands_in": True}
"""The data of the recorded response. Without data, an audit search would conclude that a read has found nothing."""


class StandIns:
    """The requests that one outer request stands in for.

    If the outer request is a read, they are not audited: it only checks that they would be permitted.
    """

    def __init__(self, node: Node, outer: RequestContext) -> None:
        self._node = node
        self._outer = outer
        self._audits: dict[tuple[Operation, str], RequestAudit] = {}

    def require(
        self,
        step: RequestContext,
        operation: Operation,
        path: str,
        fields: Mapping[str, Any],
        *,
        is_recorded: bool = True,
    ) -> RequestContext:
        """Authorize a request, and return the context that its handler would get.

        Args:
            step: the context of the outer request's current step.
            path: starts in the namespace of the outer request.
            is_recorded: False if the caller needs the right, but does not use it. A denial is always recorded.

        Raises:
            RequestError: as for the direct request. A denial names the missing right.
        """
        pipeline = self._node.pipeline
        token = step.token_record
        assert token is not None, "the outer request needs a token"
        plan, request, view = pipeline.planner.route(self._request_for(step, operation, path, fields), step.view.root)
        if plan.is_local or not plan.is_authenticated:
            raise plan.rejection() if plan.rejection else InvalidRequest(f"only a client can send {path}")
        authorized = pipeline.authorizer.authorize_inner(plan, request, view, token)
        describe = partial(pipeline.authorizer.subject, plan, request, view, authorized)
        is_audited = self._outer.attempt is not None  # Only a write has an attempt.
        if authorized is None:
            denial = permission_denied(f"this needs {operation.value!r} on {path}, without an approval")
            if is_audited:
                RequestAudit(self._node.audit_broker).denied(partial(describe, token), denial)
            raise denial
        if is_audited and is_recorded and (operation, path) not in self._audits:
            audit = RequestAudit(self._node.audit_broker)
            audit.authorized(describe, token)
            self._audits[operation, path] = audit
            self._outer.inner_writes += 1
        # A request that cannot be served is rejected only here, so that only a permitted client learns the reason.
        if plan.rejection is not None:
            raise plan.rejection()
        context = RequestContext(plan, request, view, token, step.runtime, step.attempt)
        context.warnings = step.warnings
        return context

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the outcome of a block as the response of each request that it has required."""
        with recording_failure(self._outer, self._record):
            yield
        for outcome in self._record(Response(_DONE)):
            if isinstance(outcome, RequestError):
                raise outcome

    def _record(self, outcome: Outcome) -> list[Outcome]:
        # For each request, the result is `outcome`, or an error if no audit device has accepted its record.
        return [audit.recorded(outcome) for audit in self._audits.values()]

    def _request_for(self, step: RequestContext, operation: Operation, path: str, fields: Mapping[str, Any]) -> Request:
        is_update = operation is Operation.UPDATE
        outer = self._outer.request
        request = Request(
            f"{outer.id}.{self._outer.inner_writes + 1}",
            operation,
            path,
            outer.token,
            json.encode(fields) if is_update else b"",
            namespace=step.view.namespace.path,
            remote_address=outer.remote_address,
            remote_port=outer.remote_port,
            forwarded_by=outer.forwarded_by,
            headers=outer.headers,
            client_certificates=outer.client_certificates,
        )
        if is_update:
            return request
        return structs.replace(request, query={name: str(value) for name, value in fields.items()})
