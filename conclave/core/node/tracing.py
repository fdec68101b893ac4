"""Wraps the parts of a node in spans. Only a node with a `traces` block imports this; the parts do not know of it.

    request ─┬─ policy
             ├─ engine ── external call
             ├─ commit
             └─ forward ── request on the leader ─┬─ policy …

Spans describe a request by its operation, the type of its mount and the declared pattern of its path. All three come from the
program, so no client can put text into a span. `Request.trace_parent` takes the trace to the main process and to the leader.
"""

import logging
import os
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import conclave
from conclave.config.schema import Traces
from conclave.core.context.plans import Plan
from conclave.core.node.forwarding import Reply
from conclave.core.node.vault import Vault
from conclave.core.prepared.preparer import Preparer
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pipeline import SYSTEM_ENGINE, Pipeline
from conclave.core.state.http_settings import TRACE_HEADER
from conclave.core.state.state_machine import ProposalResult
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.connectors import external_calls
from conclave.sdk.engine import Declaration, Engine, Match, Request, Response
from conclave.sdk.errors import InternalError, RequestError, Sealed, Unavailable, kind_of
from conclave.storage.state.transaction import Transaction
from conclave.telemetry.traces import spans
from conclave.telemetry.traces.export import Collector, Export
from conclave.telemetry.traces.sampling import LimitedSampler
from conclave.telemetry.traces.spans import Span, SpanKind

log = logging.getLogger(__name__)

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

_FAILURES: Final = (InternalError, Sealed, Unavailable)
"""The request errors that are the server's fault."""


class Tracing:
    """The traces of one process.

    Raises:
        ValueError: a TLS file cannot be used, or an `OTEL_` variable is invalid.
    """

    def __init__(self, settings: Traces, node_id: str) -> None:
        sampler = LimitedSampler(
            1.0 if settings.sample_ratio is None else settings.sample_ratio,
            settings.max_traces_per_second,
            time.monotonic,
            follows_clients=settings.follow_clients is not False,
        )
        collector = Collector(
            settings.endpoint, settings.headers, settings.tls_ca_file, settings.tls_cert_file, settings.tls_key_file
        )
        process: dict[str, str | int] = {
            "service.name": "conclave",
            "service.version": conclave.__version__,
            "service.instance.id": node_id,
            "process.pid": os.getpid(),
        }
        self._export = Export(collector, sampler, settings.service_name, process)
        self._open: dict[str, Span] = {}  # by request id
        external_calls.observers.append(self._external)
        for handler in logging.getLogger().handlers:
            handler.addFilter(spans.add_ids)

    async def stop(self) -> None:
        """Send the remaining spans."""
        external_calls.observers.remove(self._external)
        await self._export.stop()

    def wrap_node(self, vault: Vault) -> None:
        """Trace the requests of a node's main process."""
        vault.own_headers |= {TRACE_HEADER}
        vault.http_rules.passed_headers = vault.own_headers
        vault.handle = self.entry(vault.handle)
        replace(vault.runner.run, self.resuming(vault.runner.run))
        self.wrap_pipeline(vault.pipeline)
        self._wrap_forwarding(vault)
        self.keep_on_leader(vault.writes.preparer, lambda: False)
        _wrap_commit(vault)

    # -- requests --

    def entry(self, handle: Callable[[Request, Callable[[Outcome], None]], None]) -> Any:
        """Return a handler that gives each request a span."""
        return lambda request, done: handle(request, self._begin(request, done))

    def resuming(self, run: Callable[..., None]) -> Callable[..., None]:
        """Return a runner of steps that makes the request's span the current one."""

        def resumed(step: object, request: Request, *more: object) -> None:
            span = self._open.get(request.id)
            if span is None:
                run(step, request, *more)
            else:
                with span.entered():
                    run(step, request, *more)

        return resumed

    def _begin(self, request: Request, done: Callable[[T], None]) -> Callable[[T], None]:
        """Start the span of a request, and return a `done` that ends it."""
        if request.trace_parent:
            parent = spans.parent_in(request.trace_parent, is_from_client=False)
        else:
            given = request.passed_headers.get(TRACE_HEADER, ())
            parent = spans.parent_in(given[0], is_from_client=True) if len(given) == 1 else None
        operation, began_seconds = request.operation.value, time.perf_counter()
        span = self._open[request.id] = spans.begin(self._export.tracer, operation, SpanKind.SERVER, parent, request.id)
        span.describe({"conclave.operation": operation})
        request.trace_parent = span.traceparent

        def ended(outcome: T) -> None:
            self._open.pop(span.request_id, None)
            if isinstance(outcome, Reply):
                span.describe({"conclave.result": outcome.name.lower()})
            _end(span, outcome if isinstance(outcome, RequestError) else None)
            if log.isEnabledFor(logging.DEBUG):
                fields = {"request_id": span.request_id, "trace_id": span.trace_id, "operation": operation}
                milliseconds = round((time.perf_counter() - began_seconds) * 1e3, 1)
                log.debug("completed a request", extra={**fields, "milliseconds": milliseconds})
            done(outcome)

        return ended

    def _name(self, request: Request, mount_type: str, declaration: Declaration | None) -> None:
        span = self._open.get(request.id)
        if span is not None and span.is_recorded:
            pattern = "" if declaration is None else declaration.pattern
            name = f"{request.operation.value} {mount_type} {pattern}".rstrip()
            span.describe({"conclave.mount.type": mount_type, "conclave.pattern": pattern}, name)

    # -- policies and engines --

    def wrap_pipeline(self, pipeline: Pipeline) -> None:
        """Name the spans of requests, and add those for policies and engines."""
        route, perform_sealed = pipeline.planner.route, pipeline.perform_sealed
        authorize, call_handler = pipeline.authorizer.authorize, pipeline.call_handler

        def routed(request: Request, root: StateView) -> tuple[Plan, Request, StateView]:
            plan, local, view = route(request, root)
            if (
                plan.engine is not None and plan.location.mount is not None
            ):  # Only then is the type one of the program's.
                self._name(request, plan.location.mount.type, plan.declaration)
            return plan, local, view

        def performed(match: Match, request: Request, now_ns: int) -> Any:
            self._name(request, SYSTEM_ENGINE, match.declaration)
            return perform_sealed(match, request, now_ns)

        def authorized(plan: Plan, request: Request, view: StateView) -> TokenRecord | None:
            span = self._child(request, "policy")
            if span is None:
                return authorize(plan, request, view)
            with _ending(span):
                return authorize(plan, request, view)

        def called(engine: Engine, declaration: Declaration, arguments: Any, request: Request, context: Any) -> Any:
            span = self._child(request, "engine")
            if span is None:
                return call_handler(engine, declaration, arguments, request, context)
            span.describe({"code.function.name": f"{type(engine).__name__}.{declaration.handler_name}"})
            with _ending_on_error(span), span.entered():
                result = call_handler(engine, declaration, arguments, request, context)
            if isinstance(result, Coroutine):
                return spans.Within(span, result, lambda error: _end(span, error))
            span.end()
            return result

        replace(route, routed)
        replace(perform_sealed, performed)
        replace(authorize, authorized)
        pipeline.call_handler = called

    def _child(self, request: Request, name: str, kind: SpanKind = SpanKind.INTERNAL) -> Span | None:
        span = self._open.get(request.id)
        return span.child(name, kind) if span is not None and span.is_recorded else None

    # -- other nodes and systems --

    def keep_on_leader(self, preparer: Preparer, is_leading: Callable[[], bool]) -> None:
        """Let a standby forward the writes whose spans are recorded: a batch of prepared writes belongs to no trace."""
        wants = preparer.wants

        def wanted(plan: Plan, request: Request) -> bool:
            span = self._open.get(request.id)
            return (span is None or not span.is_recorded or is_leading()) and wants(plan, request)

        replace(wants, wanted)

    def _wrap_forwarding(self, vault: Vault) -> None:
        forward, execute, wrap = vault.forwarder.forward, vault.execution.execute, vault.execution.wrap

        async def forwarded(request: Request, **more: Any) -> Outcome | None:
            span = self._child(request, "forward", SpanKind.CLIENT)
            if span is None:
                return await forward(request, **more)
            request.trace_parent = span.traceparent
            with _ending(span):
                return await forward(request, **more)

        def received(request: Request, done: Callable[[Outcome | Reply], None]) -> Callable[[Outcome | Reply], None]:
            return done if request.id in self._open else self._begin(request, done)

        def executed(request: Request, request_id: bytes, done: Callable[[Outcome | Reply], None]) -> None:
            execute(request, request_id, received(request, done))

        def wrapped(
            request: Request, response: Response, request_id: bytes, done: Callable[[Outcome | Reply], None]
        ) -> None:
            wrap(request, response, request_id, received(request, done))

        replace(forward, forwarded)
        replace(execute, executed)
        replace(wrap, wrapped)

    @contextmanager
    def _external(self, call: external_calls.ExternalCall) -> Iterator[None]:
        """Record a call to an external system. Without a request, it begins a trace."""
        name, parent = f"external {call.system} {call.operation}", spans.current()
        span = (
            parent.child(name, SpanKind.CLIENT) if parent else spans.begin(self._export.tracer, name, SpanKind.CLIENT)
        )
        span.describe({"conclave.external.system": call.system, "conclave.external.operation": call.operation})
        try:
            with span.entered():
                yield
        except BaseException as error:
            span.end(type(error), has_failed=True)
            raise
        if call.http_status:
            span.describe({"http.response.status_code": call.http_status})
        span.end(has_failed=call.http_status >= 500)


def _wrap_commit(vault: Vault) -> None:
    commit = vault.store.commit

    def committed(transaction: Transaction, done: Callable[[ProposalResult], None], **more: Any) -> None:
        parent = spans.current()
        if parent is None or not transaction.has_changes:
            commit(transaction, done, **more)
            return
        span = parent.child("commit")

        def settled(result: ProposalResult) -> None:
            span.describe({"conclave.result": result.name.lower()})
            span.end(has_failed=result in (ProposalResult.LOST, ProposalResult.UNKNOWN))
            with parent.entered():
                done(result)

        with _ending_on_error(span):
            commit(transaction, settled, **more)

    replace(commit, committed)


def replace(method: F, replacement: F) -> None:
    """Replace a method of one object."""
    setattr(method.__self__, method.__name__, replacement)  # type: ignore[attr-defined]  # bound methods have no type


def _end(span: Span, error: BaseException | None) -> None:
    if error is None or isinstance(error, NeedsLeader):
        span.end()
    elif isinstance(error, RequestError):
        span.end(kind_of(error), has_failed=isinstance(error, _FAILURES))
    else:
        span.end(type(error), has_failed=True)


@contextmanager
def _ending_on_error(span: Span) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        _end(span, error)
        raise


@contextmanager
def _ending(span: Span) -> Iterator[None]:
    with _ending_on_error(span):
        yield
    span.end()
