"""An open mirror has exactly the state at one index."""

import copy
from random import Random

import pytest

from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import Applied
from conclave.storage.state.writeset import Stage, WriteSet
from conclave.workers.ipc.lease_page import PAGE_BYTES
from conclave.workers.pool.feed import Feed
from conclave.workers.worker.mirror import LARGE_FLUSH_ENTRIES, STEP_BYTES, STEP_ENTRIES, Mirror
from tests.simulator.nodes.sharing import Directory, GuestState

PREFIX = bytes(16)
LEASE_UNTIL = 10.0


def key(number):
    return PREFIX + number.to_bytes(16)


def content(overlay):
    return {each: overlay.get(each, uncommitted=False) for each in overlay.keys(PREFIX, uncommitted=False)}


class Pair:
    """A main process and one mirror."""

    def __init__(self, ring_bytes=1000):
        memory = bytearray(PAGE_BYTES + ring_bytes)
        self.state = MemoryState()
        self.directory = Directory(self.state)
        self.overlay = Overlay(self.state)
        self.feed = Feed(memory, self.overlay, lambda: (0, 0))
        self.mirror = Mirror(memory, self.open_state)
        self.opened = 0
        self.truth = {0: {}}

    def open_state(self):
        self.opened += 1
        if self.directory is None:
            raise FileNotFoundError
        return GuestState(self.directory)

    def apply(self, **fields):
        index, data = self.overlay.applied_index + 1, WriteSet(1, **fields).encode()
        self.overlay.apply(index, 1, data)
        self.feed.applied(index, data)
        self.truth[index] = content(self.overlay)

    def write(self, count=1):
        for _ in range(count):
            index = self.overlay.applied_index
            self.apply(puts=[(key(index % 7), b"%d" % index)])
        self.publish()

    def restore(self):
        self.apply(stage=Stage.BEGIN)
        self.apply(stage=Stage.PUTS, puts=[(key(8), b"%d" % self.overlay.applied_index)])
        self.publish()
        self.apply(stage=Stage.SWAP, stage_count=1)

    def publish(self):
        self.feed.show_read_lease(LEASE_UNTIL, self.overlay.applied_index)

    def flush(self):
        if job := self.overlay.begin_flush():
            job.run()
            self.overlay.finish_flush(job)
            self.directory.flushed = copy.copy(self.state)

    def install_snapshot(self):
        self.state = MemoryState()
        self.state.flush({key(9): b"snapshot"}, Applied(self.overlay.applied_index + 5, 1))
        self.state.refresh()
        self.directory = Directory(self.state)
        self.overlay.reload(self.state)
        self.truth[self.overlay.applied_index] = content(self.overlay)

    @property
    def status(self):
        return self.mirror.page.read()

    def keep_up(self, status=None):
        status = status or self.status
        if self.mirror.follow(status):
            self.mirror.trim(status)

    def is_exact(self):
        overlay = self.mirror.overlay
        return not self.mirror.is_open or content(overlay) == self.truth[overlay.applied_index]

    def is_current(self):
        return self.mirror.follow(self.status) and content(self.mirror.overlay) == content(self.overlay)


@pytest.fixture
def pair():
    """A pair whose mirror is open, with one unflushed entry."""
    made = Pair()
    made.write()
    made.keep_up()
    return made


def test_the_lease_ends_at_its_time(pair):
    assert pair.mirror.has_read_lease(pair.status, LEASE_UNTIL - 0.001)
    assert not pair.mirror.has_read_lease(pair.status, LEASE_UNTIL)


def test_there_is_no_lease_while_a_committed_entry_is_not_applied(pair):
    pair.feed.show_read_lease(LEASE_UNTIL, 2)

    assert pair.mirror.follow(pair.status)
    assert not pair.mirror.has_read_lease(pair.status, 0.0)


def test_a_long_backlog_is_applied_in_steps():
    pair = Pair(ring_bytes=100_000)
    pair.write(STEP_ENTRIES + 1)

    assert not pair.mirror.follow(pair.status)
    assert pair.mirror.overlay.applied_index == STEP_ENTRIES
    assert pair.is_current()


def test_large_entries_are_applied_in_smaller_steps():
    pair = Pair(ring_bytes=4 * STEP_BYTES)
    for number in range(2):
        pair.apply(puts=[(key(number), bytes(STEP_BYTES))])
        pair.publish()

    assert not pair.mirror.follow(pair.status)
    assert pair.mirror.overlay.applied_index == 1
    assert pair.is_current()


def test_flushed_entries_leave_the_memory(pair):
    assert pair.mirror.overlay.pending_bytes > 0
    pair.flush()
    pair.publish()

    pair.keep_up()

    assert (pair.mirror.overlay.pending_bytes, pair.mirror.resets) == (0, 0)
    assert pair.is_current()


def test_too_many_unflushed_entries_close_the_mirror(pair, monkeypatch):
    monkeypatch.setattr("conclave.workers.worker.mirror.PENDING_BYTES_MAX", 1)

    pair.keep_up()

    assert not pair.mirror.is_open


def test_a_gap_between_state_and_ring_is_not_tried_again_before_the_next_flush():
    pair = Pair()
    pair.write(100)
    assert not any(pair.is_current() for _ in range(5))
    assert pair.opened == 1

    pair.flush()
    pair.publish()

    assert pair.is_current()


def test_an_overtaken_mirror_starts_again_without_further_writes(pair):
    pair.write(100)
    pair.flush()
    pair.publish()

    pair.keep_up()

    assert pair.mirror.resets == 1
    assert pair.is_current()


def test_a_state_that_cannot_be_opened_is_tried_again_in_the_next_epoch():
    pair = Pair()
    pair.directory = None
    assert not pair.is_current()

    pair.install_snapshot()
    pair.feed.reloaded()

    assert pair.is_current()


def test_the_index_of_a_snapshot_does_not_trim_entries_above_the_old_state(pair):
    pair.install_snapshot()
    pair.feed.publish()  # a briefing, before the new epoch

    pair.keep_up()

    assert pair.is_exact()


def test_a_restore_invalidates_the_caches(pair):
    calls = []
    pair.mirror.on_reset = lambda: calls.append("reset")

    pair.restore()
    pair.publish()

    assert pair.is_current()
    assert calls == ["reset"]


@pytest.mark.parametrize("seed", range(10))
def test_a_mirror_is_exact_in_any_order_of_events(seed):
    random = Random(seed)
    pair = Pair(random.choice([200, 1000, 10_000]))
    weights = {
        lambda: pair.write(random.randint(1, 4)): 8,
        lambda: pair.apply(deletes=[key(random.randrange(10))]): 4,
        lambda: (pair.install_snapshot(), pair.feed.reloaded()): 0.3,
        pair.restore: 1,
        pair.flush: 5,
        pair.publish: 4,
    }

    for _ in range(300):
        status = pair.status  # outdated by the time of its use
        for event in random.choices(list(weights), list(weights.values()), k=random.randrange(5)):
            event()
        pair.keep_up(status)
        assert pair.is_exact()

    pair.flush()
    pair.publish()
    pair.keep_up()
    assert pair.is_current()


def unflushed_after_each_flush(periods):
    """Write in tenths of each period, and return the number of entries that the mirror keeps after each flush."""
    pair, kept = Pair(1 << 20), []

    def keep_up():
        pair.publish()
        assert pair.mirror.follow(pair.status)
        pair.mirror.trim(pair.status)
        assert content(pair.mirror.overlay) == content(pair.overlay)

    for entries in periods:
        for _ in range(10):
            pair.write(entries // 10)
            keep_up()
        pair.flush()
        keep_up()
        kept.append(pair.mirror.overlay.applied_index - pair.mirror.overlay.durable_index)
    assert pair.opened == 1
    return kept


def test_under_steady_writes_a_mirror_keeps_a_small_part_of_a_flush():
    entries = 2 * LARGE_FLUSH_ENTRIES

    assert max(unflushed_after_each_flush([entries] * 6)[2:]) <= entries // 4


def test_a_mirror_drops_all_entries_when_a_burst_of_writes_has_ended():
    assert unflushed_after_each_flush([8 * LARGE_FLUSH_ENTRIES] * 3 + [2 * LARGE_FLUSH_ENTRIES, 0, 0])[-1] == 0
