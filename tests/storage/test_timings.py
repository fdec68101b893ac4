"""Every operation on the tree is counted, the first and then one in 64 is timed."""

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from conclave.storage.timings import TIMED_MASK


def test_operations_are_counted_and_some_of_them_timed() -> None:
    barrier = Barrier(Keyring.generate(0))
    tree = Directory(Transaction(Overlay(MemoryState()), uncommitted=True), barrier, bytes(16))
    tree.put("a/b", b"1")

    for _ in range(TIMED_MASK + 2):
        assert tree.get("a/b") == b"1"
    assert tree.list("a") == ["b"]
    assert tree.delete("a/b")
    assert not tree.delete("a/b")

    timings = barrier.timings
    assert [each.count for each in (timings.get, timings.put, timings.list, timings.delete)] == [65, 1, 1, 2]
    assert [len(each.latest_seconds) for each in (timings.get, timings.put)] == [2, 1]
    assert timings.get.total_seconds > sum(timings.get.latest_seconds)
