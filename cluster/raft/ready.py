"""The output of the Raft core (`core.py`): `Ready` and its parts, and the events.

The Raft core has no disk and no network. It returns the work to do as a `Ready`, and the *driver*
(`cluster/replication/driver.py`) does that work, as the package's docstring describes. These types hold data only.
"""

from enum import Enum

import msgspec

from conclave.cluster.raft.messages import ConfState, Entry, HardState, Message, MessageKind, Snapshot


class Role(Enum):
    """The role of a node in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class SoftState(msgspec.Struct, frozen=True):
    """State that need not be stored: the leader (0: unknown) and this node's role."""

    leader: int
    role: Role


class ReadState(msgspec.Struct, frozen=True):
    """The response to `read_index(context)`: a state applied up to `index` is fresh enough."""

    index: int
    context: int


class AppendJob(msgspec.Struct, frozen=True):
    """One job for the storage. Jobs must run in the order in which they were handed out.

    Attributes:
        hard_state: the current term, vote and commit index, stored in the same transaction as the entries. (Membership
            changes would be unsafe if the commit index were lost while the entries of this job remain.)
        entries: to be appended at `entries[0].index`; stored entries from there on are replaced.
        snapshot: replaces the whole log (and the state). Any `entries` of the same job come after it.
        responses: once this and all earlier jobs are durable, those for this node go to `Raft.step` in order, and the others
            to their peers.
        must_sync: False if the job acknowledges nothing new; a commit index alone need not be written.
    """

    hard_state: HardState
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None
    responses: tuple[Message, ...]
    must_sync: bool


class ApplyJob(msgspec.Struct, frozen=True):
    """Committed entries, to be applied in order; afterwards `responses` go to `Raft.step`."""

    entries: tuple[Entry, ...]
    responses: tuple[Message, ...]


class BecameFollower(msgspec.Struct, frozen=True):
    """The node follows in this term; `leader` is 0 while the leader is unknown."""

    term: int
    leader: int


class BecamePreCandidate(msgspec.Struct, frozen=True):
    """The node checks whether it could win an election in term + 1."""

    term: int


class BecameCandidate(msgspec.Struct, frozen=True):
    """The node stands for election in this term."""

    term: int


class BecameLeader(msgspec.Struct, frozen=True):
    """The node won this term."""

    term: int


class VoteGranted(msgspec.Struct, frozen=True):
    """This node gave `candidate` its vote (or pre-vote) for `term`."""

    candidate: int
    term: int
    pre_vote: bool


class VoteRejected(msgspec.Struct, frozen=True):
    """This node did not give `candidate` its vote (or pre-vote) for `term`."""

    candidate: int
    term: int
    pre_vote: bool


class ConfigurationSwitched(msgspec.Struct, frozen=True):
    """This configuration has taken effect."""

    conf_state: ConfState


class MessageIgnored(msgspec.Struct, frozen=True):
    """A message or a request of the caller had no effect; `reason` is a short constant string."""

    kind: MessageKind | None  # None for a request that has no message, such as `Raft.campaign`
    source: int
    reason: str


Event = (
    BecameFollower
    | BecamePreCandidate
    | BecameCandidate
    | BecameLeader
    | VoteGranted
    | VoteRejected
    | ConfigurationSwitched
    | MessageIgnored
)
"""Events for operators and tests; nothing depends on them."""


class Ready(msgspec.Struct, frozen=True):
    """All pending work of the core, returned once.

    Attributes:
        soft: the new soft state, if it changed.
        messages: may be sent at once, before anything of this `Ready` is durable.
        append: for the storage.
        apply: for the state machine; only durable entries, unless `RaftConfig.synchronous_storage` is set.
        reads: confirmed reads.
        events: those since the last `Ready`.
    """

    soft: SoftState | None
    messages: list[Message]
    append: AppendJob | None
    apply: ApplyJob | None
    reads: list[ReadState]
    events: list[Event]
