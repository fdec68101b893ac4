"""Decides which traces are recorded. The first process that sees a request decides, and the others follow it.

The ratio selects traces by their ids. But a client can choose its trace's id and `sampled` flag, and so could have all its
requests recorded. Therefore the number of traces per second is limited, too.
"""

from collections.abc import Callable
from typing import Any, Final, override

from opentelemetry.context import Context
from opentelemetry.sdk.trace.sampling import Decision, ParentBased, Sampler, SamplingResult, TraceIdRatioBased
from opentelemetry.trace import get_current_span

BURST_SECONDS: Final = 5
"""After a pause, the traces of this many seconds may be recorded at once."""
_RECORD: Final = SamplingResult(Decision.RECORD_AND_SAMPLE)
_DROP: Final = SamplingResult(Decision.DROP)


class LimitedSampler(Sampler):
    """Records a share of the traces, up to a rate.

    Args:
        follows_clients: whether the flag in a client's `traceparent` overrides the ratio.
    """

    def __init__(
        self, ratio: float, per_second_max: int, monotonic_seconds: Callable[[], float], *, follows_clients: bool
    ) -> None:
        self._wanted: Sampler = ParentBased(TraceIdRatioBased(ratio)) if follows_clients else TraceIdRatioBased(ratio)
        self._rate = per_second_max
        self._now = monotonic_seconds
        # A token bucket: the number of traces that may be recorded now. Time refills it, and each recorded trace takes one.
        self._allowance = float(per_second_max * BURST_SECONDS)
        self._refilled_seconds = monotonic_seconds()

    @override
    def should_sample(
        self, parent_context: Context | None, trace_id: int, name: str, *_more: Any, **_named: Any
    ) -> SamplingResult:
        parent = get_current_span(parent_context).get_span_context()
        if parent.is_valid and not parent.is_remote:  # A span of this server has already decided for the trace.
            return _RECORD if parent.trace_flags.sampled else _DROP
        is_wanted = self._wanted.should_sample(parent_context, trace_id, name).decision is Decision.RECORD_AND_SAMPLE
        return _RECORD if is_wanted and self._admit() else _DROP

    @override
    def get_description(self) -> str:
        return f"{self._wanted.get_description()}, at most {self._rate} a second"

    def _admit(self) -> bool:
        now = self._now()
        refilled = self._allowance + (now - self._refilled_seconds) * self._rate
        self._allowance = min(refilled, self._rate * BURST_SECONDS)
        self._refilled_seconds = now
        if self._allowance < 1:
            return False
        self._allowance -= 1
        return True
