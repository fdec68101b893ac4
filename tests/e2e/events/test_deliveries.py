"""The judge of subscribers accepts what a correct cluster may deliver, and finds planted faults."""

import pytest

from tests.e2e.events.deliveries import Delivery, Inbox, judge_deliveries
from tests.simulator.linearizability import UNKNOWN, Kind, Operation

A1, A2, B1, B2 = ("a", 1), ("a", 2), ("b", 1), ("b", 2)
ALL = [A1, B1, A2, B2]
VERSIONS = {"a": ["a1", "a2"], "b": ["b1", "b2"]}
OPERATIONS = [
    Operation("a", Kind.WRITE, 0, 2, "a1"),
    Operation("b", Kind.WRITE, 1, 3, "b1"),
    Operation("a", Kind.CAS, 4, 5, "a2", "a1"),
    Operation("b", Kind.WRITE, 1, UNKNOWN, "b2"),
    Operation("a", Kind.WRITE, 6, UNKNOWN, "never happened"),
]


def inbox(writes, prefix="", name="one", at=10.0, cursors=""):
    return Inbox(name, prefix, [Delivery(write, f"{cursors}{write}", at) for write in writes])


def complaints(*inboxes, more=()):
    return judge_deliveries(inboxes, [*OPERATIONS, *more], VERSIONS)


@pytest.mark.parametrize("order", [ALL, [B1, A1, A2, B2], [B1, B2, A1, A2]])
def test_concurrent_writes_and_those_of_unknown_outcome_may_arrive_in_any_order(order):
    assert complaints(inbox(order), inbox(order), inbox([A1, A2], "a")) == []


@pytest.mark.parametrize(
    ("received", "expected"),
    [
        ([A1, B1, B2], "version 2 of a never arrived"),
        ([A1, B1, A2], "version 2 of b never arrived"),
        ([A1, B1, B1, A2, B2], "version 1 of b arrived 2 times"),
        ([*ALL, ("a", 3)], "version 3 of a arrived, but does not exist"),
        ([A1, B2, B1, A2], "version 1 of b arrived after version 2"),
        ([A1, A2, B1, B2], "version 1 of b arrived after version 2 of a, but was acknowledged before that was sent"),
    ],
)
def test_a_planted_fault_is_found(received, expected):
    assert complaints(inbox(received)) == [f"subscriber one: {expected}"]


def test_an_event_of_a_hidden_key_is_found():
    (found,) = complaints(inbox(ALL), inbox([A1, B1, A2], "a"))

    assert "version 1 of b arrived, but is not among its keys" in found


@pytest.mark.parametrize("other", [inbox([B1, A1, A2, B2], name="two"), inbox(ALL, name="two", cursors="other")])
def test_subscribers_must_agree_on_order_and_cursors(other):
    (found,) = complaints(inbox(ALL), other)

    assert found.startswith("subscriber two: it has version 1")


@pytest.mark.parametrize("value", [None, "a1"])
def test_a_read_after_an_event_must_not_be_older(value):
    read = Operation("a", Kind.READ, 11, 12, value)

    assert complaints(inbox(ALL, at=11.5), more=[read]) == []
    assert "had arrived before a read" in complaints(inbox(ALL), more=[read])[0]
