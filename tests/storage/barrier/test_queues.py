"""Many queues in one table, each in order of a time."""

import pytest

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.queues import Queues, queue_of, time_of
from conclave.storage.errors import Corrupt
from tests.storage.barrier.test_tree import DictView

TABLE = b"t" * 16


def queues(view: DictView | None = None) -> Queues:
    return Queues(view or DictView(), Barrier(Keyring.generate(0)), TABLE)


def test_rows_of_a_queue_come_in_order_of_their_time_and_without_those_of_others() -> None:
    table = queues()
    one, other = table.queue_id("one"), table.queue_id("other")
    for time_ns in (30, 10, 20):
        table.put(one, time_ns, b"x", str(time_ns).encode())
        table.put(other, time_ns + 1, b"x", b"")

    assert table.first(one, 2) == [(10, b"10"), (20, b"20")]
    assert table.first(one, 10) == [(10, b"10"), (20, b"20"), (30, b"30")]


def test_each_queue_is_found_with_its_first_time() -> None:
    table = queues()
    names = {table.queue_id(str(number)): number for number in range(10)}
    for queue, number in names.items():
        table.put(queue, 100 + number, b"x", b"")
        table.put(queue, 200 + number, b"y", b"")

    first = table.next_times(limit=4)
    rest = table.next_times(first[-1][0], limit=100)

    assert len(first) == 4
    assert dict(first + rest) == {queue: 100 + number for queue, number in names.items()}


def test_an_empty_queue_is_not_found() -> None:
    table = queues()
    queue = table.queue_id("one")
    table.put(queue, 10, b"x", b"")

    table.delete(queue, 10, b"x")

    assert (table.first(queue, 1), table.next_times(limit=1)) == ([], [])


def test_a_key_tells_its_queue_and_time_to_who_follows_the_table() -> None:
    view = DictView()
    table = queues(view)
    table.put(table.queue_id("one"), 10, b"x", b"")

    (key,) = view.records

    assert (queue_of(key), time_of(key)) == (table.queue_id("one"), 10)


def test_a_corrupt_row_is_noticed() -> None:
    view = DictView()
    table = queues(view)
    queue = table.queue_id("one")
    table.put(queue, 10, b"x", b"")
    (key,) = view.records
    view.records[key] = bytes(len(view.records[key]))

    with pytest.raises(Corrupt):
        table.first(queue, 1)
