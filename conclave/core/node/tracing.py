"""Records the OpenTelemetry spans of requests. Only a node with a `traces` block imports this.

The code that serves a request hands each stage to an `Observer` (`core/request/observer.py`), if the process has one.
`Tracing` is that observer. It runs each stage within a span:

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
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, override

import conclave
from conclave.config.schema import Traces
from conclave.core.context.node_context import NodeContext
from conclave.core.context.plans import Plan
from conclave.core.node.forwarding import Reply
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.handlers import call_handler
from conclave.core.request.observer import Handled, Observer
from conclave.core.request.pipeline import SYSTEM_ENGINE
from conclave.core.state.http_settings import TRACE_HEADER
from conclave.sdk.connectors import external_calls
from conclave.sdk.engine import Declaration, Engine, Request
from conclave.sdk.errors import InternalError, RequestError, Sealed, Unavailable, kind_of
from conclave.telemetry.traces import spans
from conclave.telemetry.traces.export import Collector, Export
from conclave.telemetry.traces.sampling import LimitedSampler
from conclave.telemetry.traces.spans import Span, SpanKind

log = logging.getLogger(__name__)


_FAILURES: Final = (InternalError, Sealed, Unavailable)
"""The request errors that are the server's fault."""


class Tracing(Observer):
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
        self._open: dict[str, Span] = {}  # the span of each unfinished request, sampled or not, by request id
        external_calls.observers.append(self._external)
        for handler in logging.getLogger().handlers:
            handler.addFilter(spans.add_ids)  # Log lines get the ids of the current span.

    async def stop(self) -> None:
        """Send the remaining spans."""
        external_calls.observers.remove(self._external)
        await self._export.stop()

    # -- requests --

    @override
    def run[T](self, step: Callable[..., None], request: Request, done: Callable[[T], None]) -> None:
        if request.id not in self._open:  # Otherwise this step resumes a request whose span has begun.
            done = self._begin(request, done)
        with self._open[request.id].entered():
            step(request, done)

    @override
    def is_running(self, request: Request) -> bool:
        return request.id in self._open and spans.current() is self._open[request.id]

    @override
    def is_recording(self, request: Request) -> bool:
        return request.id in self._open and self._open[request.id].is_recorded

    def _begin[T](self, request: Request, done: Callable[[T], None]) -> Callable[[T], None]:
        """Start the span of a request, and return a `done` that ends it."""
        if request.trace_parent:  # A worker or a standby has begun the trace.
            parent = spans.parent_in(request.trace_parent, is_from_client=False)
        else:  # The client may have begun one. A repeated header is ignored.
            given = request.passed_headers.get(TRACE_HEADER, ())
            parent = spans.parent_in(given[0], is_from_client=True) if len(given) == 1 else None
        operation = request.operation.value
        began_seconds = time.perf_counter()
        span = self._open[request.id] = spans.begin(self._export.tracer, operation, SpanKind.SERVER, parent, request.id)
        span.describe({"conclave.operation": operation})
        request.trace_parent = span.traceparent

        def ended(outcome: T) -> None:
            self._open.pop(span.request_id, None)
            # A `Reply` replaces the response. It says that nothing has happened, or that the outcome is unknown.
            if isinstance(outcome, Reply):
                span.describe({"conclave.result": outcome.name.lower()})
            _end(span, outcome if isinstance(outcome, RequestError) else None)
            if log.isEnabledFor(logging.DEBUG):
                fields = {"request_id": span.request_id, "trace_id": span.trace_id, "operation": operation}
                milliseconds = round((time.perf_counter() - began_seconds) * 1e3, 1)
                log.debug("completed a request", extra={**fields, "milliseconds": milliseconds})
            done(outcome)

        return ended

    @override
    def planned(self, plan: Plan, request: Request) -> None:
        # A span may have only text from the program. A mount's type is such text only if it has an engine.
        if plan.engine is not None and plan.location.mount is not None:
            self._name(request, plan.location.mount.type, plan.declaration)

    def _name(self, request: Request, mount_type: str, declaration: Declaration | None) -> None:
        if self.is_recording(request):
            pattern = "" if declaration is None else declaration.pattern
            name = f"{request.operation.value} {mount_type} {pattern}".rstrip()
            self._open[request.id].describe({"conclave.mount.type": mount_type, "conclave.pattern": pattern}, name)

    # -- policies and engines --

    @override
    def authorize[T](self, plan: Plan, request: Request, check: Callable[[], T]) -> T:
        if not self.is_recording(request):
            return check()
        self.planned(plan, request)
        with _ending(self._open[request.id].child("policy")):
            return check()

    @override
    def call_handler(
        self, engine: Engine, declaration: Declaration, arguments: Mapping[str, str], request: Request, context: Any
    ) -> Handled:
        if not self.is_recording(request):
            return call_handler(engine, declaration, arguments, request, context)
        # The operations of sealed nodes have no plan, so `planned` has not named their span.
        if isinstance(context, NodeContext):
            self._name(request, SYSTEM_ENGINE, declaration)
        span = self._open[request.id].child("engine")
        span.describe({"code.function.name": f"{type(engine).__name__}.{declaration.handler_name}"})
        with _ending_on_error(span), span.entered():
            result = call_handler(engine, declaration, arguments, request, context)
        if isinstance(result, Coroutine):  # The handler has yet to run, so the span ends together with the coroutine.
            return spans.Within(span, result, lambda error: _end(span, error))
        span.end()
        return result

    # -- other nodes and systems --

    @override
    async def forward[T](self, request: Request, exchange: Awaitable[T]) -> T:
        if not self.is_recording(request):
            return await exchange
        span = self._open[request.id].child("forward", SpanKind.CLIENT)
        request.trace_parent = span.traceparent
        with _ending(span):
            return await exchange

    @override
    def commit[T](self, propose: Callable[..., None], done: Callable[[T], None], name_of: Callable[[T], str]) -> None:
        parent = spans.current()
        if parent is None:
            propose(done)
            return
        span = parent.child("commit")

        def settled(result: T) -> None:
            span.describe({"conclave.result": name_of(result)})
            span.end(has_failed=name_of(result) in ("lost", "unknown", "rejected"))
            with parent.entered():
                done(result)

        with _ending_on_error(span):
            propose(settled)

    @contextmanager
    def _external(self, call: external_calls.ExternalCall) -> Iterator[None]:
        """Record a call to an external system. Without a request, it begins a trace."""
        name = f"external {call.system} {call.operation}"
        parent = spans.current()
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


def _end(span: Span, error: BaseException | None) -> None:
    """End a span. `NeedsLeader` is no error: it only passes the request on to the leader."""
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
