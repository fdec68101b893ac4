"""Judges what subscribers received, against the clients' history and the versions that the cluster holds at the end.

* Each subscriber gets one event for each version of its keys, and no other. `history.judge` checks that these versions are
  the acknowledged writes, and some of those whose outcome is unknown.
* The versions of a key arrive in ascending order, and a write that ended before another began arrives first.
* All subscribers get their events in one order, with the same cursors.
* A read that begins after an event has arrived returns that version or a later one.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from tests.e2e.processes.history import SHOWN_MAX
from tests.simulator.linearizability import Kind, Operation

type Write = tuple[str, int]
"""A key and a version."""


class Delivery(NamedTuple):
    """An event of a write, and when it arrived, in seconds of `time.monotonic`."""

    write: Write
    cursor: str
    at: float


class Inbox(NamedTuple):
    """What a subscriber of the keys that start with `prefix` has received."""

    name: str
    prefix: str
    deliveries: list[Delivery]


def judge_deliveries(
    inboxes: Sequence[Inbox], operations: Sequence[Operation], versions: Mapping[str, Sequence[str]]
) -> list[str]:
    """Return what is wrong; empty if nothing is. The first inbox must be one of all keys.

    Args:
        versions: the values of each key, oldest first.
    """
    made = {(key, value): (key, number) for key, values in versions.items() for number, value in enumerate(values, 1)}
    writes = {
        made[each.key, each.value]: each
        for each in operations
        if each.kind in (Kind.WRITE, Kind.CAS) and each.value is not None and (each.key, each.value) in made
    }
    return [
        f"subscriber {inbox.name}: {complaint}"
        for inbox in inboxes
        for found in (
            _not_exactly_once(inbox, set(made.values())),
            _out_of_order(inbox, writes),
            _disagreements(inbox, inboxes[0]),
            _stale_reads(inbox, operations, made),
        )
        for complaint in islice(found, SHOWN_MAX)
    ]


def _named(write: Write) -> str:
    return f"version {write[1]} of {write[0]}"


def _not_exactly_once(inbox: Inbox, made: set[Write]) -> Iterator[str]:
    due = {write for write in made if write[0].startswith(inbox.prefix)}
    counts = Counter(each.write for each in inbox.deliveries)
    for write, count in counts.items():
        if write not in due:
            yield f"{_named(write)} arrived, but {'is not among its keys' if write in made else 'does not exist'}"
        elif count > 1:
            yield f"{_named(write)} arrived {count} times"
    yield from (f"{_named(write)} never arrived" for write in sorted(due - counts.keys()))


def _out_of_order(inbox: Inbox, writes: Mapping[Write, Operation]) -> Iterator[str]:
    newest: dict[str, int] = {}
    latest_begin, latest = -math.inf, ("", 0)
    for write in (each.write for each in inbox.deliveries):
        key, version = write
        if version < newest.get(key, 0):
            yield f"{_named(write)} arrived after version {newest[key]}"
        newest[key] = version
        if (operation := writes.get(write)) is None:
            continue
        if operation.end < latest_begin:
            yield f"{_named(write)} arrived after {_named(latest)}, but was acknowledged before that was sent"
        latest_begin, latest = max((latest_begin, latest), (operation.begin, write))


def _disagreements(inbox: Inbox, first: Inbox) -> Iterator[str]:
    """Yield the first difference among the events that both have."""
    shared = {each.write for each in inbox.deliveries} & {each.write for each in first.deliveries}
    ours, theirs = (
        {each.write: each.cursor for each in side.deliveries if each.write in shared} for side in (inbox, first)
    )
    for own, other in zip(ours.items(), theirs.items(), strict=True):
        if own != other:
            yield f"it has {_named(own[0])} at {own[1]}, where {first.name} has {_named(other[0])} at {other[1]}"
            return


def _stale_reads(inbox: Inbox, operations: Sequence[Operation], made: Mapping[tuple[str, str], Write]) -> Iterator[str]:
    arrived = {each.write: each.at for each in inbox.deliveries}
    for read in (each for each in operations if each.kind is Kind.READ):
        key, version = made.get((read.key, read.value or ""), (read.key, 0))
        if arrived.get((key, version + 1), math.inf) < read.begin:
            yield f"{_named((key, version + 1))} had arrived before a read returned version {version}"
