"""Prepared and direct writes to one tree, in any order: the result is that of a serial execution, markers included."""

from collections import deque
from random import Random

import pytest

from conclave.core.prepared.read_set import ReadSetCheck, WatchedOverlay
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from tests.storage.barrier.test_tree import ROOT, DictView

BARRIER = Barrier(Keyring.generate(0))
PATHS = ["x", "a/x", "a/y", "a/b/x", "a/b/y", "a/b/c/x", "a/d/x", "e/f/x"]
DIRECTORIES = ["", "a/", "a/b/", "a/b/c/", "a/d/", "e/", "e/f/"]


def new_step(random):
    path, directory = random.choice(PATHS), random.choice(DIRECTORIES)
    value, limit = random.randbytes(4), random.choice([1, 2, 100])
    weights = {
        lambda tree: tree.put(path, value): 5,
        lambda tree: tree.delete(path): 5,
        lambda tree: tree.walk_delete(directory, limit=limit): 2,
        lambda tree: tree.list(directory): 0.5,
        lambda tree: tree.exists(directory or path): 0.5,
    }
    return random.choices(list(weights), list(weights.values()))[0]


def perform(steps, local):
    tree = Directory(local, BARRIER, ROOT)
    return [step(tree) for step in steps]


def content(local):
    tree = Directory(local, BARRIER, ROOT)
    for directory in DIRECTORIES[1:]:
        assert tree.exists(directory) == bool(tree.list(directory)), directory
    return [tree.get(path) for path in PATHS]


class Leader:
    """A main process, a worker that lags, and a dictionary that gets the accepted writes one after the other."""

    def __init__(self, random):
        self.random = random
        self.main, self.worker, self.serial = Overlay(MemoryState()), Overlay(MemoryState()), DictView()
        self.check = ReadSetCheck(self.main)
        self.log = []
        self.prepared = deque(maxlen=4)
        self.accepted = 0

    def new_steps(self):
        return [new_step(self.random) for _ in range(self.random.randint(1, 3))]

    def prepare(self):
        watched = WatchedOverlay(self.worker)
        steps, local = self.new_steps(), Transaction(watched, uncommitted=True)
        self.prepared.append((watched.read_set, steps, perform(steps, local), local.write_set(0)))

    def validate(self):
        self.random.shuffle(self.prepared)
        batch, all_steps, all_results = Transaction(self.main, uncommitted=True), [], []
        for _ in range(self.random.randint(0, len(self.prepared))):
            read_set, steps, results, changes = self.prepared.pop()
            if self.check.holds(read_set, batch):
                self.accepted += 1
                all_steps, all_results = all_steps + steps, all_results + results
                if changes is not None:
                    batch.adopt(changes.puts, changes.deletes, [])
        self.propose(all_steps, all_results, batch.write_set(0))

    def write(self):
        steps, local = self.new_steps(), Transaction(self.main, uncommitted=True)
        self.propose(steps, perform(steps, local), local.write_set(0))

    def propose(self, steps, results, changes):
        if changes is not None:
            self.log.append(changes.encode())
            self.main.propose(len(self.log), changes)
        assert results == perform(steps, self.serial)
        assert content(Transaction(self.main, uncommitted=True)) == content(self.serial)

    def commit(self):
        self.advance(self.main, len(self.log))

    def follow(self):
        self.advance(self.worker, self.main.applied_index)

    def advance(self, overlay, last):
        for index in range(overlay.applied_index, self.random.randint(overlay.applied_index, last)):
            overlay.apply(index + 1, 1, self.log[index])
        if self.random.random() < 0.2 and (job := overlay.begin_flush()):
            job.run()
            overlay.finish_flush(job)


@pytest.mark.parametrize("seed", range(5))
def test_prepared_writes_leave_the_tree_of_a_serial_execution(seed):
    leader = Leader(Random(seed))
    events = [leader.prepare, leader.validate, leader.write, leader.commit, leader.follow]

    for event in leader.random.choices(events, [3, 3, 1, 4, 4], k=600):
        event()

    assert leader.accepted > 20
