"""The write form of an inner request: a handler sends an update or a deletion with its client's token.

The write is planned, authorized, audited and run like the direct request. It differs in four ways:

* It counts as no further use of the token, and for no rate limit.
* If it needs an approval, it is denied instead of held.
* Its response is never wrapped.
* Each of its atomic steps runs within a step of the *outer* request, which is the one that the client has sent. So each step
  authorizes both requests again. The log entries also belong to the outer request: if the leader fails after one of them, no
  node concludes that the outer request has not happened.

For example, `sys/access/add-member` with the id `ID` writes a group. The audit log then has the request `ID`, the request
and the response `ID.1` at `identity/group/name/…`, and the response `ID`.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, Protocol, override

from msgspec import Struct, json, structs

from conclave.cluster.errors import ClusterError
from conclave.core.audit.broker import AuditBroker
from conclave.core.context.equivalents import permits
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.request.pipeline import Pipeline
from conclave.core.request.request_audit import RequestAudit
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Later, MountContext, Operation, Request, Response, Step
from conclave.sdk.errors import InternalError, InvalidRequest, PermissionDenied, RequestError, permission_denied


class Write(NamedTuple):
    """An update, or without fields a deletion.

    Attributes:
        path: starts in the namespace of the outer request.
        supplement: additional input for a handler of the core's own engines, which no client can send; for example, the one
            member that joins a large group. Policies and the audit log do not see it, so it must permit nothing beyond
            the fields.
    """

    path: str
    fields: Mapping[str, Any] | None = None
    supplement: Struct | None = None

    @property
    def operation(self) -> Operation:
        """The operation of its request."""
        return Operation.DELETE if self.fields is None else Operation.UPDATE


type Planned = Callable[[RequestContext], Write]
"""Works out a write from the current state.

It is called once, in the step that starts the write's handler, so no other request runs in between. For example, it can read
a group's members and add one, without losing a member that another request has just added.
"""


class Node(Protocol):
    """The part of `LocalNode` that an inner write needs."""

    pipeline: Pipeline
    audit_broker: AuditBroker


async def write(node: Node, ctx: RequestContext, planned: Planned) -> Response:
    """Make a write, and return its response after its commit and its audit records.

    Args:
        ctx: that of the outer handler, a coroutine with `writes=True`; not the context that one of its steps gets.

    Raises:
        RequestError: as for the direct request. A denial names the missing right.
    """
    assert ctx.attempt is not None, "a coroutine that changes state is declared with writes=True"
    ctx.inner_writes += 1
    request_id = f"{ctx.request.id}.{ctx.inner_writes}"
    audit = RequestAudit(node.audit_broker)
    with recording_failure(ctx, audit.recorded):
        response = await _Sending(node.pipeline, ctx, audit, request_id).run(planned)
    if isinstance(failure := audit.recorded(response), RequestError):
        raise failure
    return response


@contextmanager
def recording_failure(outer: RequestContext, record: Callable[[RequestError], object]) -> Iterator[None]:
    """Pass the error of a block to `record`, for the audit log, if the write has certainly failed. Always raise it again."""
    assert outer.attempt is not None, "only a write is recorded"
    try:
        yield
    except RequestError as error:
        # An uncertain write may still be committed, so no record may say that it has failed.
        if not outer.attempt.is_uncertain:
            record(error)
        raise
    except ClusterError:  # The outer request decides whether it is sent again.
        raise
    except Exception:  # The outer request reports the cause.
        record(InternalError("internal error"))
        raise


def fixed(known: Write) -> Planned:
    """Return a write whose fields do not depend on the state."""
    return lambda _: known


def is_permitted(ctx: RequestContext, wanted: Write) -> bool:
    """Tell whether the client's policies would permit a write now. This records nothing."""
    unwrapped = structs.replace(ctx.request, wrap_ttl_seconds=0)
    client = RequestContext(ctx.plan, unwrapped, ctx.view, ctx.token_record, ctx.runtime)
    return permits(client, wanted.path, wanted.operation, wanted.fields)


def require(ctx: RequestContext, wanted: Write) -> None:
    """Raise the `PermissionDenied` that names the missing right, unless a write `is_permitted`."""
    if not is_permitted(ctx, wanted):
        raise _denial(wanted)


def _denial(wanted: Write) -> PermissionDenied:
    return permission_denied(f"this needs {wanted.operation.value!r} on {wanted.path}")


class _Sending:
    """One write on its way through the pipeline."""

    def __init__(self, pipeline: Pipeline, outer: RequestContext, audit: RequestAudit, request_id: str) -> None:
        self._pipeline = pipeline
        self._outer = outer
        self._audit = audit
        self._request_id = request_id
        self._later: Later | None = None  # the handler's coroutine, if it has returned one

    async def run(self, planned: Planned) -> Response:
        try:
            result = await self._outer.atomically(partial(self._start, planned))
            return result if isinstance(result, Response) else await result
        finally:
            # If the step of `_start` was not committed, the coroutine that it has created was never awaited.
            if self._later is not None:
                self._later.close()

    def _start(self, planned: Planned, outer_step: MountContext) -> Response | Later:
        step = core_context(outer_step)
        assert step.token_record is not None, "the outer request needs a token"
        wanted = planned(step)
        plan, request, view = self._pipeline.planner.route(self._request_for(wanted, step), step.view.root)
        if plan.is_local or not plan.is_authenticated:
            raise plan.rejection() if plan.rejection else InvalidRequest(f"only a client can send {wanted.path}")
        self._authorize(wanted, plan, request, view, step.token_record)
        context = _Context(plan, request, view, step.token_record, self._pipeline, self._outer)
        context.supplement = wanted.supplement
        result = self._pipeline.run_handler(context)
        if not isinstance(result, Response):
            self._later = result
        return result

    def _request_for(self, wanted: Write, step: RequestContext) -> Request:
        """Return a request from the same client. It inherits no approval, snapshot or wrapping."""
        outer = self._outer.request
        return Request(
            self._request_id,
            wanted.operation,
            wanted.path,
            outer.token,
            b"" if wanted.fields is None else json.encode(wanted.fields),
            namespace=step.view.namespace.path,
            remote_address=outer.remote_address,
            remote_port=outer.remote_port,
            forwarded_by=outer.forwarded_by,
            headers=outer.headers,
            passed_headers=outer.passed_headers,
            client_certificates=outer.client_certificates,
            seconds_max=outer.seconds_max,
        )

    def _authorize(self, wanted: Write, plan: Plan, request: Request, view: StateView, token: TokenRecord) -> None:
        authorizer = self._pipeline.authorizer
        authorized = authorizer.authorize_inner(plan, request, view, token)
        describe = partial(authorizer.subject, plan, request, view, authorized)
        if authorized is None:
            denial = _denial(wanted)
            self._audit.denied(partial(describe, token), denial)
            raise denial
        self._audit.authorized(describe, token)


class _Context(RequestContext):
    """The context of an inner write's handler. Its last step is not the last one of the outer request."""

    def __init__(
        self,
        plan: Plan,
        request: Request,
        view: StateView,
        token: TokenRecord,
        pipeline: Pipeline,
        outer: RequestContext,
    ) -> None:
        super().__init__(plan, request, view, token, outer.runtime, outer.attempt)
        self._pipeline = pipeline
        self._outer = outer

    @override
    async def atomically[T](self, step: Callable[[MountContext], T]) -> T:
        # The pipeline expects a response from a step, so the result travels as the data of one.
        response = await self._perform(lambda inner: Response(step(inner)), is_last=False)
        result: T = response.data
        return result

    @override
    async def conclude(self, step: Step) -> Response:
        response = await self._perform(step, is_last=True)
        # The response already has the warnings. The pipeline cannot tell that it is complete, and would add them again.
        self.warnings = []
        return response

    async def _perform(self, step: Step, *, is_last: bool) -> Response:
        def within(outer_step: MountContext) -> Response:
            return self._pipeline.perform_step(step, self, core_context(outer_step).view.root, is_last=is_last)

        return await self._outer.atomically(within)
