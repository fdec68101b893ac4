"""Metrics as text: for Prometheus (text format 0.0.4), and as the JSON of Vault's `sys/metrics`.

Source: Prometheus' "Exposition formats"; the form of the JSON was recorded from a real server.
"""

import math
from collections.abc import Iterable, Iterator
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec

from conclave.telemetry.metrics import (
    Counter,
    Gauge,
    LabelledCounter,
    LabelledGauge,
    Metric,
    Metrics,
    Summary,
    prometheus_name,
)
from conclave.telemetry.prometheus_text import header, sample

_KINDS: Final = {
    "counter": (Counter, LabelledCounter),
    "gauge": (Gauge, LabelledGauge),
    "summary": (Summary,),
}
_LABELLED: Final = LabelledCounter, LabelledGauge
_LINES: Final[WeakKeyDictionary[Metric, tuple[object, str]]] = WeakKeyDictionary()
"""For each metric, its numbers at the last scrape, and the lines that were rendered from them."""
PROMETHEUS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def prometheus(metrics: Iterable[Metric]) -> bytes:
    """Return the page that a Prometheus server scrapes."""
    return "".join(map(_family, metrics)).encode()


def _family(metric: Metric) -> str:
    """Return the lines of a metric. Most metrics do not change between two scrapes, so their lines are kept."""
    numbers: Any
    if isinstance(metric, Summary):
        numbers = metric.count, metric.total
    elif isinstance(metric, _LABELLED):
        numbers = dict(metric.values)  # a copy, for the comparison at the next scrape
    else:
        numbers = metric.value
    if known := _LINES.get(metric):
        known_numbers, known_lines = known
        if known_numbers == numbers:
            return known_lines
    lines = _lines(metric, numbers)
    _LINES[metric] = numbers, lines
    return lines


def _lines(metric: Metric, numbers: Any) -> str:
    name = prometheus_name(metric.name)
    head = header(name, kind_of(metric), metric.help)
    if isinstance(metric, LabelledGauge):
        return head + "".join(sample(name, value, {metric.label: label}) for label, value in numbers.items())
    if isinstance(metric, LabelledCounter):
        return head + "".join(sample(name, value, labels) for labels, value in _series(metric))
    if not isinstance(metric, Summary):
        return head + sample(name, numbers)
    quantiles = "".join(sample(f'{name}{{quantile="{quantile}"}}', value) for quantile, value in metric.quantiles())
    return head + quantiles + sample(f"{name}_sum", metric.total) + sample(f"{name}_count", metric.count)


def kind_of(metric: Metric) -> str:
    """Return Prometheus' name for this type of metric."""
    for kind, types in _KINDS.items():
        if isinstance(metric, types):
            return kind
    raise AssertionError(f"{type(metric).__name__} has no kind")


def _series(metric: LabelledCounter) -> Iterator[tuple[dict[str, str], int]]:
    for values, count in sorted(metric.values.items()):
        yield dict(zip(metric.labels, values, strict=True)), count


def as_json(metrics: Metrics, timestamp: str) -> bytes:
    """Return the metrics as JSON.

    Args:
        timestamp: "2026-11-24 00:24:00 +0000 UTC".
    """
    page: dict[str, Any] = {
        "Timestamp": timestamp,
        "Gauges": [gauge for metric in metrics for gauge in _gauges(metric)],
        "Points": [],
        "Counters": [counter for metric in metrics for counter in _counters(metric)],
        "Samples": [_summary(metric) for metric in metrics if isinstance(metric, Summary)],
    }
    return msgspec.json.encode(page) + b"\n"


def _gauges(metric: Metric) -> list[dict[str, Any]]:
    values: list[tuple[dict[str, str], float]] = []
    if isinstance(metric, Gauge):
        values = [({}, metric.value)]
    elif isinstance(metric, LabelledGauge):
        values = [({metric.label: label}, value) for label, value in metric.values.items()]
    return [{"Name": f"vault.{metric.name}", "Value": float(value), "Labels": labels} for labels, value in values]


def _counters(metric: Metric) -> list[dict[str, Any]]:
    values: list[tuple[dict[str, str], int]] = []
    if isinstance(metric, Counter):
        values = [({}, metric.value)]
    elif isinstance(metric, LabelledCounter):
        values = list(_series(metric))
    return [
        {"Name": f"vault.{metric.name}", "Count": count, "Sum": float(count), "Labels": labels}
        for labels, count in values
    ]


def _summary(metric: Summary) -> dict[str, Any]:
    latest = metric.latest()  # the latest samples, sorted
    least = greatest = mean = deviation = 0.0
    if latest:
        least = latest[0]
        greatest = latest[-1]
        mean = math.fsum(latest) / len(latest)
        deviation = math.sqrt(math.fsum((each - mean) ** 2 for each in latest) / len(latest))
    return {
        "Name": f"vault.{metric.name}",
        "Count": metric.count,
        "Sum": metric.total,
        "Min": least,
        "Max": greatest,
        "Mean": mean,
        "Stddev": deviation,
        "Labels": {},
    }
