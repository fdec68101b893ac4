"""Finds the periods that the rotated files of a log lack. Pure.

A search of an audit log is incomplete if one of the log's rotated files is missing. So each file's last record is compared
with the next file's first, in the first of these ways that applies:

1. With an audit chain, each record has a *link* (`core/audit/chain/links.py`). The link names the record's *run*, which is
   an uninterrupted series of records of one node, and its number in that run, from 1. A skipped number proves a gap.
2. A missing number in the files' names also proves a gap, such as audit.log.2 between audit.log.3 and audit.log.1.
3. Otherwise, only a long silence suggests a gap.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from conclave.core.audit.chain.links import Link
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339

SILENCE_NS_MAX: Final = 20 * 3600 * NANOSECONDS
"""A longer silence between two files suggests a gap. It is somewhat less than a daily file covers."""
ROTATION: Final = r"(?:[._-](?:\d[\dT_.:-]*|old|bak))?"
"""The optional suffix of a rotated file, such as `.2`, `-20270301` or `.old`."""
COMPRESSION: Final = r"(?:\.(?:gz|bz2|xz|zst|zip|lz4))?"
_SUFFIX: Final = re.compile(rf"{ROTATION}{COMPRESSION}$")
_NUMBER: Final = re.compile(rf"(?:\.(\d{{1,4}}))?{COMPRESSION}")


class Edge(NamedTuple):
    """The first or last record of a file."""

    time_ns: int
    link: Link | None  # None without an audit chain
    is_test: bool  # whether it is, or directly follows, the record with which a server tries a new audit device


class Period(NamedTuple):
    """What one file covers."""

    name: str
    first: Edge
    last: Edge


def gaps(periods: Iterable[Period], names: Iterable[str], since_ns: int) -> Iterator[str]:
    """Describe each gap after a time. `names` are those of all files, also of the empty ones, which have no period."""
    logs: dict[str, list[Period]] = {}
    for period in sorted(periods, key=lambda each: each.first.time_ns):
        log, _ = _log_and_number(period.name)
        logs.setdefault(log, []).append(period)
    existing_files = set(map(_log_and_number, names))
    for log, files in logs.items():
        oldest = files[0].first
        starts_within_run = oldest.link is not None and oldest.link.number > 1
        if starts_within_run and oldest.time_ns > since_ns:
            yield f"lacks records before {to_second(oldest.time_ns)}"
        for older, newer in pairwise(files):
            if newer.first.time_ns <= since_ns:
                continue
            between = f"between {to_second(older.last.time_ns)} and {to_second(newer.first.time_ns)}"
            end = older.last.link
            start = newer.first.link
            if end and start and (end.log, end.node) == (start.log, start.node):
                if _has_records_between(end, start):
                    yield f"lacks records {between}"
            elif any((log, number) not in existing_files for number in _numbers_between(older, newer)):
                yield f"lacks a file {between}"
            elif newer.first.time_ns - older.last.time_ns > SILENCE_NS_MAX:
                yield f"has no records {between}; a file may be missing"


def _has_records_between(end: Link, start: Link) -> bool:
    """Tell whether the record that precedes `start` in its chain is later than `end`."""
    # A pair of run and number orders the records of a node, because the ids of its runs ascend. Only the first record of a
    # run has `previous_run`, which is the pair of the last record in the run before.
    predecessor = start.previous_run or (start.run, start.number - 1)
    return predecessor > (end.run, end.number)


def _numbers_between(older: Period, newer: Period) -> range:
    """Return the numbers in the names of the files between two files. Rotation gives older files higher numbers."""
    _, older_number = _log_and_number(older.name)
    _, newer_number = _log_and_number(newer.name)
    return range(newer_number + 1, older_number)


def to_second(time_ns: int) -> str:
    return rfc3339(time_ns - time_ns % NANOSECONDS)


def _log_and_number(name: str) -> tuple[str, int]:
    """Return ("audit.log", 2) for "audit.log.2.gz". The number is 0 for the current file, and for a suffix such as a date."""
    log = _SUFFIX.sub("", name)
    numbered = _NUMBER.fullmatch(name, len(log))
    if numbered and numbered[1]:
        return log, int(numbered[1])
    return log, 0
