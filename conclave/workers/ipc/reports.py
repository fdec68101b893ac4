"""A worker's metrics and log lines. The main process adds them to its own, so a node has one set of metrics and one log.

The main process polls each worker for a `Report` (`workers/pool/supervisor.py`). Log lines are sent as they occur.
"""

import asyncio
import logging
import traceback
from contextlib import suppress

from msgspec import Struct, structs

from conclave.api.load.capacity import Shortage
from conclave.caching import BUDGET
from conclave.core.state.http_settings import HttpRules, InFlight
from conclave.storage.timings import Timings
from conclave.telemetry import logs
from conclave.telemetry.metrics import Metrics, Samples
from conclave.workers.ipc.channel import Channel
from conclave.workers.ipc.messages import Log


class Report(Struct, array_like=True):
    """A worker's activity since its last report.

    `in_flight`, `shortage` and `cache_bytes` are current values instead. The supervisor keeps those for each worker.
    """

    samples: list[Samples]  # of its requests
    record_counts: dict[str, int]  # the operations on stored records, by the attribute of `Timings`
    in_flight: list[InFlight]  # its unfinished requests, without their bodies
    shed_count: int  # the requests that it has rejected for overload
    shortage: Shortage  # whether it lacks room for connections, or file descriptors
    audited: tuple[Samples, Samples]  # requests and responses
    cache_bytes: int
    cache_evictions: int
    slow_steps: list[tuple[tuple[str, ...], int]]  # by their labels


def take_report(metrics: Metrics, timings: Timings, rules: HttpRules, shortage: Shortage) -> Report:
    """Return a worker's report, and start counting again."""
    counts = {}
    for name in Timings.__slots__:
        timing = getattr(timings, name)
        counts[name] = timing.count
        timing.count = 0
    in_flight = [structs.replace(each, request=structs.replace(each.request, body=b"")) for each in rules.in_flight()]
    shed_count = metrics.requests_shed.value
    metrics.requests_shed.value = 0
    audited = metrics.audit_request.take(), metrics.audit_response.take()
    evictions = metrics.cache_evictions.value
    metrics.cache_evictions.value = 0
    slow_steps = list(metrics.slow_steps.values.items())
    metrics.slow_steps.values = {}
    return Report(
        samples=metrics.take_requests(),
        record_counts=counts,
        in_flight=in_flight,
        shed_count=shed_count,
        shortage=shortage,
        audited=audited,
        cache_bytes=BUDGET.used_bytes,
        cache_evictions=evictions,
        slow_steps=slow_steps,
    )


def add_report(report: Report, metrics: Metrics, timings: Timings) -> None:
    """Add a worker's report to the metrics of the main process."""
    metrics.add_requests(report.samples)
    audited_requests, audited_responses = report.audited
    metrics.audit_request.add(audited_requests)
    metrics.audit_response.add(audited_responses)
    metrics.requests_shed.add(report.shed_count)
    metrics.cache_evictions.add(report.cache_evictions)
    for labels, count in report.slow_steps:
        metrics.slow_steps.add(*labels, amount=count)
    for name, count in report.record_counts.items():
        getattr(timings, name).count += count


class LogSender(logging.Handler):
    """Sends a worker's log lines to the main process, from any thread."""

    def __init__(self, channel: Channel) -> None:
        super().__init__()
        self._channel = channel
        self._loop = asyncio.get_running_loop()

    def emit(self, record: logging.LogRecord) -> None:
        """Send one line."""
        fields = {
            name: value if isinstance(value, int | float | None) else _encodable(str(value))
            for name, value in logs.fields_of(record).items()
        }
        if record.exc_info:
            fields["error"] = _encodable("".join(traceback.format_exception(*record.exc_info)))
        line = Log(record.name, record.levelno, _encodable(record.getMessage()), {**fields, "worker": record.process})
        with suppress(RuntimeError):  # The loop is closed. A check before the call could be outdated.
            self._loop.call_soon_threadsafe(self._channel.tell, line)


def _encodable(text: str) -> str:
    # A text can contain lone surrogates, which UTF-8 cannot encode. They become escapes.
    return text.encode(errors="backslashreplace").decode()
