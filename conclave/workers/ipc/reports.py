"""A worker's metrics and log lines. The main process adds them to its own, so a node has one table and one log."""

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
    """A worker's activity since its last report."""

    samples: list[Samples]
    record_counts: dict[str, int]  # by the attribute of `Timings`
    in_flight: list[InFlight]
    shed_count: int
    shortage: Shortage
    audited: tuple[Samples, Samples]  # requests and responses
    cache_bytes: int
    cache_evictions: int
    slow_steps: list[tuple[tuple[str, ...], int]]  # by their labels


def take_report(metrics: Metrics, timings: Timings, rules: HttpRules, shortage: Shortage) -> Report:
    """Return a worker's report, and start counting again."""
    counts = {}
    for name in Timings.__slots__:
        timing = getattr(timings, name)
        counts[name], timing.count = timing.count, 0
    in_flight = [structs.replace(each, request=structs.replace(each.request, body=b"")) for each in rules.in_flight()]
    shed_count, metrics.requests_shed.value = metrics.requests_shed.value, 0
    audited = metrics.audit_request.take(), metrics.audit_response.take()
    evictions, metrics.cache_evictions.value = metrics.cache_evictions.value, 0
    slow, metrics.slow_steps.values = list(metrics.slow_steps.values.items()), {}
    return Report(
        metrics.take_requests(), counts, in_flight, shed_count, shortage, audited, BUDGET.used_bytes, evictions, slow
    )


def add_report(report: Report, metrics: Metrics, timings: Timings) -> None:
    """Add a worker's report to the metrics of the main process."""
    metrics.add_requests(report.samples)
    metrics.audit_request.add(report.audited[0])
    metrics.audit_response.add(report.audited[1])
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
    return text.encode(errors="backslashreplace").decode()
