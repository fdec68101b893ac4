"""The Raft core. It has no clock, disk, network or random source of its own.

**Shape.** Each node has one `Raft` object. The driver reports events (`step`, `tick`, `propose`, `read_index` ...), and
`ready()` returns the resulting work. The output depends only on the order of inputs, the responses of the `LogStorage`
and the injected random source.

**What the driver must do**, for each `Ready`:

1. Send `messages` at once. They acknowledge nothing that is not durable, so a leader's entries travel while its own
   disk still writes.
2. Pass `append` to the storage: hard state (term, vote, commit), then snapshot or entries, in one durable step. Run these
   jobs in order; any number may be queued. When a job and all earlier ones are durable, `step` its `responses` that are
   addressed to this node, in order, and send the others. If `must_sync` is False, nothing has to be written, but the
   responses still wait for the earlier jobs.
3. Apply `apply.entries` in order, then `step` its responses. Call `apply_conf_change` for each entry with a membership
   change; if the application rejects the change, pass an empty one. After a snapshot, the state machine must hold the
   snapshot's state before later entries are applied.
4. Hand `reads` to their callers once the state is applied up to their index. A change of leader or term drops pending reads:
   the caller has a deadline and retries.

The transport must guarantee that a peer's messages come from that peer. Messages may be lost, repeated, late and out of
order. After a restart, `LogStorage.initial_state` returns the configuration at `RaftConfig.applied`.

Source: Ongaro's dissertation (2014); the documentation and the test data of etcd-io/raft.
"""

# Differences from etcd's Raft library:
#
# * There are two timers instead of one. For `read_lease_ticks` after a leader's message, a node helps no other node to be
#   elected; this is the leader's *stickiness*. After at least `election_ticks` without a leader, a follower campaigns.
# * One sequence of heartbeats serves reads, read leases and confirmation. `heartbeat_sequence` numbers the leader's last
#   round, and `confirmed_sequence` the newest one that a quorum has acknowledged.
# * With `resign`, a leader steps down and tells the others, so that they elect a new one without waiting.
# * After `leader_connection_lost`, a follower campaigns once the stickiness has expired, instead of after `election_ticks`.
# * The driver can add `handicap_ticks` to a node's election timeout, for example so that a healthier member campaigns first.

from conclave.cluster.raft.config import NO_LIMIT, RaftConfig, ReadOnly
from conclave.cluster.raft.core import Raft, RandomSource
from conclave.cluster.raft.errors import (
    Compacted,
    ConfChangeError,
    CorruptLog,
    DropReason,
    MalformedMessage,
    NotInLog,
    ProposalDropped,
    RaftError,
    SnapshotTemporarilyUnavailable,
    StepError,
    StorageError,
    UnknownPeer,
)
from conclave.cluster.raft.messages import (
    NO_NODE,
    ConfChange,
    ConfChangeKind,
    ConfChangeTransition,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
    Snapshot,
    SnapshotMeta,
    decode_conf_change,
    encode_conf_change,
    entry_size,
)
from conclave.cluster.raft.progress import ProgressState
from conclave.cluster.raft.ready import (
    AppendJob,
    ApplyJob,
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
    ConfigurationSwitched,
    Event,
    MessageIgnored,
    ReadState,
    Ready,
    Role,
    SoftState,
    VoteGranted,
    VoteRejected,
)
from conclave.cluster.raft.storage import LogStorage

__all__ = [
    "NO_LIMIT",
    "NO_NODE",
    "AppendJob",
    "ApplyJob",
    "BecameCandidate",
    "BecameFollower",
    "BecameLeader",
    "BecamePreCandidate",
    "Compacted",
    "ConfChange",
    "ConfChangeError",
    "ConfChangeKind",
    "ConfChangeTransition",
    "ConfChangeV2",
    "ConfState",
    "ConfigurationSwitched",
    "CorruptLog",
    "DropReason",
    "Entry",
    "EntryKind",
    "Event",
    "HardState",
    "LogStorage",
    "MalformedMessage",
    "Message",
    "MessageIgnored",
    "MessageKind",
    "NotInLog",
    "ProgressState",
    "ProposalDropped",
    "Raft",
    "RaftConfig",
    "RaftError",
    "RandomSource",
    "ReadOnly",
    "ReadState",
    "Ready",
    "Role",
    "Snapshot",
    "SnapshotMeta",
    "SnapshotTemporarilyUnavailable",
    "SoftState",
    "StepError",
    "StorageError",
    "UnknownPeer",
    "VoteGranted",
    "VoteRejected",
    "decode_conf_change",
    "encode_conf_change",
    "entry_size",
]
