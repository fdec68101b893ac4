"""Spans, their nesting, and the `traceparent` header that connects them across processes.

A span is one timed piece of a request's work, and `Span` wraps OpenTelemetry's. Spans are exported, so they must reveal
nothing secret. A span has only the attributes that its creator passes, and of an error only the name of its class. Callers
must pass no text that a client has sent.

The current span is a context variable, which tasks inherit. A task may outlive the request that started it, so a span counts
as current only while its request is open.

Source: W3C Trace Context, section 3.2.
"""

import logging
import re
from collections.abc import Callable, Coroutine, Generator, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, override

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import NonRecordingSpan, SpanContext, StatusCode, TraceFlags, Tracer
from opentelemetry.trace import SpanKind as SpanKind  # noqa: PLC0414  (part of the interface)

type Attributes = Mapping[str, str | int | bool]

CHILDREN_MAX: Final = 128
"""Limit of the spans below a request in one process. Revoking many leases makes a call for each."""
# Version (never "ff"), trace id, span id and flags. The last group is a dash if further fields follow.
_TRACEPARENT: Final = re.compile(r"(?!ff)([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-|\Z)")

_current: Final[ContextVar[Span | None]] = ContextVar("span", default=None)


class Span:
    """A piece of work. One that is not recorded still has the ids for log lines and for other processes.

    Attributes:
        root: the first span of its request in this process.
    """

    __slots__ = ("_children", "_inner", "_tracer", "is_open", "request_id", "root")

    def __init__(self, tracer: Tracer, inner: trace.Span, request_id: str, root: Span | None = None) -> None:
        self.root: Span = root or self
        self.request_id = request_id
        self.is_open = True
        self._tracer = tracer
        self._inner = inner
        self._children = 0
        if request_id:
            inner.set_attribute("conclave.request.id", request_id)

    @property
    def is_recorded(self) -> bool:
        return self._inner.is_recording()

    @property
    def trace_id(self) -> str:
        return f"{self._inner.get_span_context().trace_id:032x}"

    @property
    def traceparent(self) -> str:
        """The header that makes this span the parent of another process's."""
        ids = self._inner.get_span_context()
        return f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags.sampled:02x}"

    def child(self, name: str, kind: SpanKind = SpanKind.INTERNAL) -> Span:
        """Start a span within this one. It is not recorded if its request is not, or has reached `CHILDREN_MAX`."""
        self.root._children += 1  # noqa: SLF001  (the same class)
        inner: trace.Span
        if self.root.is_recorded and self.root._children <= CHILDREN_MAX:  # noqa: SLF001
            inner = self._tracer.start_span(name, trace.set_span_in_context(self._inner, Context()), kind)
        else:
            inner = NonRecordingSpan(self._inner.get_span_context())
        return Span(self._tracer, inner, self.request_id, self.root)

    def describe(self, attributes: Attributes, name: str = "") -> None:
        """Add attributes, and perhaps change the name."""
        if self.is_recorded:
            self._inner.set_attributes(attributes)
            if name:
                self._inner.update_name(name)

    def end(self, error: type[BaseException] | None = None, *, has_failed: bool = False) -> None:
        """End this span, unless it has ended.

        `error` is only named in an attribute, because it may be the right response. `has_failed` marks the span as failed.
        """
        self.is_open = False
        if not self.is_recorded:
            return
        if error is not None:
            self._inner.set_attribute("error.type", error.__name__)
        if has_failed:
            self._inner.set_status(StatusCode.ERROR)
        self._inner.end()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make this the current span."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


def begin(tracer: Tracer, name: str, kind: SpanKind, parent: SpanContext | None = None, request_id: str = "") -> Span:
    """Start the first span of a trace in this process."""
    context = Context() if parent is None else trace.set_span_in_context(NonRecordingSpan(parent), Context())
    return Span(tracer, tracer.start_span(name, context, kind), request_id)


def current() -> Span | None:
    """Return the span of the running code."""
    span = _current.get()
    return span if span is not None and span.root.is_open else None


def parent_in(traceparent: str, *, is_from_client: bool) -> SpanContext | None:
    """Return the span that a header names; None if it is malformed. Later versions may have more fields.

    The header also says whether the parent is recorded. `sampling.py` follows that decision if the parent is from another
    process or node of the cluster, but applies its rate limit to a client's. So that it can tell them apart, only a client's
    span is marked as remote.
    """
    found = _TRACEPARENT.match(traceparent)
    if found is None:
        return None
    version, trace_id, span_id, flag_digits, next_separator = found.groups()
    if version == "00" and next_separator:
        return None
    flags = TraceFlags(int(flag_digits, 16) & TraceFlags.SAMPLED)
    parent = SpanContext(int(trace_id, 16), int(span_id, 16), is_remote=is_from_client, trace_flags=flags)
    return parent if parent.is_valid else None


class Within[T](Coroutine[Any, Any, T], Generator[Any, Any, T]):
    """Wraps a coroutine, so that a span is current whenever the coroutine runs.

    An `async def` wrapper that is closed before it starts never runs its body. It would neither close the inner coroutine nor
    call `ended`. This class does both.

    Args:
        ended: called with the coroutine's exception, or None.
    """

    def __init__(self, span: Span, work: Coroutine[Any, Any, T], ended: Callable[[BaseException | None], None]) -> None:
        self._span = span
        self._work = work
        self._ended = ended

    @override
    def __await__(self) -> Generator[Any, Any, T]:
        return self

    @override
    def send(self, value: Any, /) -> Any:
        return self._step(self._work.send, value)

    @override
    def throw(self, *error: Any) -> Any:
        return self._step(self._work.throw, *error)

    @override
    def close(self) -> None:
        self._work.close()
        self._ended(None)

    def _step(self, step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            with self._span.entered():
                return step(*arguments)
        except BaseException as error:
            self._ended(None if isinstance(error, StopIteration) else error)
            raise


def add_ids(record: logging.LogRecord) -> bool:
    """Add the ids of the current request and trace to a log line. It is a filter for handlers that keeps every line."""
    span = current()
    if span is None or not span.request_id:
        return True
    is_about_other_request = getattr(record, "request_id", span.request_id) != span.request_id
    if not is_about_other_request:
        record.__dict__ |= {"request_id": span.request_id, "trace_id": span.trace_id}
    return True
