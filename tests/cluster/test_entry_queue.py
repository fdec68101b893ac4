"""Proposed entries leave the queue in order, and an open one takes writes until then."""

from typing import override

from conclave.cluster.entry_queue import EntryQueue, known_bytes
from conclave.cluster.replica import OpenEntry


class Growing(OpenEntry):
    """An entry of one byte for each write."""

    def __init__(self, count):
        self.count = count
        self.close_count = 0

    @override
    def close(self):
        self.close_count += 1
        return b"w" * self.count


def queue_of(*entries):
    queue = EntryQueue()
    for entry in entries:
        queue.add(entry)
    return queue


def test_an_open_entry_has_its_place_at_once_and_its_data_when_it_is_taken():
    entry = Growing(1)
    queue = queue_of(b"first", entry)

    entry.count = 3

    assert (len(queue), queue.write_count, queue.size_bytes, entry.close_count) == (2, 4, 5, 0)
    assert queue.take_all() == [b"first", b"www"]
    assert (len(queue), queue.write_count, queue.size_bytes, queue.take_all()) == (0, 4, 0, [])
    assert entry.close_count == 1


def test_any_later_entry_closes_the_open_one():
    first, second = Growing(2), Growing(1)

    queue = queue_of(first, second, b"last")

    assert (first.close_count, second.close_count, queue.size_bytes) == (1, 1, 7)
    assert queue.take_all() == [b"ww", b"w", b"last"]


def test_entries_are_taken_while_they_fit_with_their_overhead():
    queue = queue_of(b"aaaa", b"bbbb", Growing(2))

    assert queue.take(free_bytes=4, overhead_bytes=1) == []
    assert queue.take(free_bytes=10, overhead_bytes=1) == [b"aaaa", b"bbbb"]
    assert (len(queue), queue.size_bytes) == (1, 2)
    assert queue.take(free_bytes=3, overhead_bytes=1) == [b"ww"]
    assert not queue


def test_a_small_entry_does_not_pass_one_that_does_not_fit():
    queue = queue_of(b"a", b"much too large", b"c")

    assert queue.take(free_bytes=5, overhead_bytes=0) == [b"a"]
    assert queue.take_all() == [b"much too large", b"c"]


def test_the_size_of_an_open_entry_is_not_known():
    assert (known_bytes(b"abc"), known_bytes(Growing(3))) == (3, 0)
