"""Which process accepts the next connection."""

import math

import pytest

from conclave.api.load.balance import DEFERRALS_MAX, TABLE_BYTES, Balance
from conclave.api.load.capacity import Capacity


def processes(counts, main_max=math.inf):
    """A count of None stands for a process that cannot accept."""
    table = bytearray(TABLE_BYTES)
    found = [Balance(table, number, len(counts), math.inf if number else main_max) for number in range(len(counts))]
    for each, count in zip(found, counts, strict=True):
        each.show(count or 0, is_able=count is not None)
    return found


@pytest.mark.parametrize(
    ("counts", "main_max", "expected"),
    [
        ((0, 0, 0), math.inf, [0]),
        ((1, 0, 0), math.inf, [1, 2]),
        ((105, 100), math.inf, [0, 1]),
        ((100, 120), math.inf, [0]),
        ((9, None), math.inf, [0]),
        ((None, None), math.inf, [0, 1]),
        ((0, 0), 1, [0]),
        ((1, 9), 1, [1]),
        ((1, None), 1, [0, 1]),
    ],
)
def test_the_processes_with_few_connections_accept(counts, main_max, expected):
    assert [number for number, each in enumerate(processes(counts, main_max)) if each.take_turn()] == expected


def test_a_hung_process_is_waited_for_once_and_counts_again_when_it_continues():
    main, worker = processes((5, 0))

    turns = [main.take_turn() for _ in range(DEFERRALS_MAX + 4)]
    worker.show(0, is_able=True)

    assert turns == [False] * (DEFERRALS_MAX + 1) + [True] * 3
    assert not main.take_turn()


def test_a_process_that_accepts_keeps_its_turn():
    main, worker = processes((5, 0))

    assert {(main.take_turn(), worker.take_turn()) for _ in range(2 * DEFERRALS_MAX)} == {(False, True)}


def test_a_lone_client_returns_to_the_main_process():
    capacity = Capacity()
    capacity.balance, worker = processes((1, 0))

    capacity.release(object())

    assert not worker.take_turn()
