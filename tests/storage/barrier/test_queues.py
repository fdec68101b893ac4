"""Many queues in one table, each in order of a time."""

import pytest

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.queues import Queues, queue_of, time_of
from conclave.storage.errors import Corrupt
from tests.storage.barrier.test_tree import DictView
from tests.support.keyrings import keyring_of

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


def test_a_row_is_encrypted_at_its_golden_storage_key():
    view, barrier = DictView(), Barrier(keyring_of(1))
    table = Queues(view, barrier, TABLE)

    table.put(table.queue_id("One"), 258, b"ident", b"value")

    ((key, record),) = view.records.items()
    assert (
        key.removeprefix(TABLE).hex()
        == "9a98853b5e9a0a753250f8698f6e7dea0000000000000102d31a43a8b1d0c07e07612fb1f5778a7f"
    )
    assert barrier.decrypt_record(key, record) == b"value"


def test_adjacent_queues_stay_apart_from_the_first_time_to_the_last():
    table, firsts = queues(), [(bytes(16), 2**64 - 1), (bytes(15) + b"\1", 0), (b"\xff" * 16, 5)]
    for queue, time_ns in firsts:
        table.put(queue, time_ns, b"x", queue)

    assert table.next_times(limit=9) == firsts
    assert table.next_times(bytes(16), limit=9) == firsts[1:]
    assert [table.first(queue, 9) for queue, _ in firsts] == [[(time_ns, queue)] for queue, time_ns in firsts]
