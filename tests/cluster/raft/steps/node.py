"""One core without peers, for tests that compare the whole output of a step.

The node has the id 1 and is in term 5. Its log has a snapshot at index 10, of term 2. Entries 11, 12 and 13 follow, of the
terms 3, 3 and 4. A leader has also appended entry 14. Every random choice is the largest one.
"""

from conclave.cluster.raft import (
    ConfChange,
    ConfChangeKind,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageKind,
    Raft,
    RaftConfig,
    Snapshot,
    SnapshotMeta,
    encode_conf_change,
)
from tests.support.raft_storage import MemoryStorage

ELECTION_TICKS, HEARTBEAT_TICKS, LEASE_TICKS = 40, 3, 16
SLOW_TICKS, FAST_TICKS = 2 * ELECTION_TICKS - 1, 2 * LEASE_TICKS - 1
TRIO, FIVE = ConfState((1, 2, 3)), ConfState((1, 2, 3, 4, 5))
LOG = (Entry(3, 11), Entry(3, 12), Entry(4, 13))
ADD_LEARNER = ConfChange(ConfChangeKind.ADD_LEARNER, 9)
LOG_WITH_CHANGE = (*LOG[:2], Entry(4, 13, *encode_conf_change(ADD_LEARNER)))


class LastChoice:
    def randrange(self, stop):
        return range(stop)[-1]


class Node(Raft):
    """A core that has just started. Tests apply membership changes themselves."""

    def __init__(self, members=TRIO, entries=LOG, *, term=5, commit=10, **settings):
        self.storage = MemoryStorage(Snapshot(SnapshotMeta(10, 2, members)))
        self.storage.append(entries)
        self.storage.set_hard_state(HardState(term, 0, commit))
        ticks = {"election_ticks": ELECTION_TICKS, "heartbeat_ticks": HEARTBEAT_TICKS, "read_lease_ticks": LEASE_TICKS}
        super().__init__(RaftConfig(**{"id": 1, **ticks, **settings}), self.storage, LastChoice())
        self.first_ready = self.ready()

    def output(self):
        """Do all pending work. Return the events, then the messages to peers, and then the reads."""
        events, messages, reads = [], [], []
        while True:
            ready = self.ready()
            events += ready.events
            messages += ready.messages
            reads += ready.reads
            if not ready.append and not ready.apply:
                return events + messages + reads
            if ready.append:
                messages += self.write(ready.append)
            if ready.apply:
                self.step(*ready.apply.responses)

    def write(self, job):
        """Make a job durable, and return its messages to peers."""
        if job.snapshot:
            self.storage.apply_snapshot(job.snapshot)
        self.storage.append(job.entries)
        for response in job.responses:
            if response.to == self.id:
                self.step(response)
        return [response for response in job.responses if response.to != self.id]

    def receive(self, kind, source, term=5, **fields):
        self.step(Message(kind, self.id, source, term, **fields))
        return self.output()

    def wait(self, ticks):
        for _ in range(ticks):
            self.tick()
        return self.output()


def to(peer, kind, term=5, **fields):
    return Message(kind, peer, 1, term, **fields)


def follower(*arguments, **settings):
    """Return a node that has just heard from its leader, node 2."""
    node = Node(*arguments, **settings)
    node.receive(MessageKind.HEARTBEAT, 2)
    return node


def candidate(*arguments, **settings):
    """Return a candidate that has only its own vote."""
    node = Node(*arguments, term=4, pre_vote=False, **settings)
    node.campaign()
    node.output()
    return node


def new_leader(*arguments, **settings):
    """Return a leader that has sent entry 14, and has no response yet."""
    node = candidate(*arguments, **settings)
    for peer in node.tracker.voters[1:]:
        node.receive(MessageKind.VOTE_RESPONSE, peer)
    return node


def leader(*arguments, **settings):
    """Return a leader whose peers have all acknowledged entry 14."""
    node = new_leader(*arguments, **settings)
    for peer in node.tracker.members[1:]:
        node.receive(MessageKind.APPEND_RESPONSE, peer, index=14)
    return node
