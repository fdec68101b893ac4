"""The section of docs/reference/performance.md about worker processes, from the results of `bench.workers`."""

import textwrap
from collections.abc import Mapping
from typing import Any, Final

from bench.reporting.tables import Table

READ: Final = "kv-v2 read, leader"
WRITE: Final = "kv-v2 write, 64 connections"


def section(figures: Mapping[str, Any]) -> str:
    """Return the section."""
    published, applied = figures["entry_microseconds"]
    paragraphs = (
        "One node with two [workers](../guides/operate/workers.md), against two nodes with one each that run side by side:",
        _pairs(figures["pairs"]),
        (
            "One node with more workers on the same cores, and 16 connections for each, 64 at least. CPU is that of all "
            "processes for one kv-v2 request. A worker's own memory is the part that it shares with no other process."
        ),
        _scaling(figures),
        (
            f"The main process publishes an entry in {published:.1f} µs, for any number of workers. Each worker with "
            f"clients applies it in {applied:.1f} µs; one without requests stops following."
        ),
    )
    return "\n".join(each if each.startswith("|") else textwrap.fill(each, 125) + "\n" for each in paragraphs)


def _pairs(pairs: Mapping[str, Any]) -> str:
    rows = [
        (name, *_compared(one, two, "rate"), *_compared(one, two, "cpu_microseconds"))
        for name, (one, two) in pairs.items()
    ]
    return Table(("operation", "requests/s", "two nodes", "ratio", "CPU, µs", "two nodes", "ratio"), rows).as_markdown()


def _compared(one: Mapping[str, float], two: Mapping[str, float], name: str) -> tuple[str, ...]:
    return f"{one[name]:,.0f}", f"{two[name]:,.0f}", f"**{one[name] / two[name]:.2f}**"


def _scaling(figures: Mapping[str, Any]) -> str:
    columns = (figures["counts"], figures["idle_bytes"], figures["scaling"][READ], figures["scaling"][WRITE])
    rows = [
        (
            str(count),
            f"{read['cpu_microseconds']:.0f}",
            f"{write['cpu_microseconds']:.0f}",
            f"{write['main_microseconds']:.0f}",
            f"{idle_bytes / 1e6:.0f}",
            *(f"{each['worker_bytes'] / 1e6:.0f}" if each["worker_bytes"] else "-" for each in (read, write)),
        )
        for count, idle_bytes, read, write in zip(*columns, strict=True)
    ]
    heads = ("workers", "read, µs", "write, µs", "of it in the main process", "idle node, MB")
    return Table((*heads, "a worker's own MB after reads", "after writes"), rows).as_markdown()
