"""Settings of one node's Raft core (`core.py`). All durations are in ticks, all sizes in bytes.

The core has no clock or disk. The *driver* is the code that runs it: it calls `tick` at regular intervals, and carries out
each `Ready`, the batch of messages, writes and committed entries that the core hands out (`__init__.py`).
"""

from enum import Enum
from typing import Final

import msgspec

NO_LIMIT: Final = 2**63 - 1


class ReadOnly(Enum):
    """How `read_index` confirms leadership.

    SAFE asks a quorum. LEASE asks nobody, and relies on `check_quorum`: no other leader can be elected while a quorum sticks
    to this one. LEASE needs clocks that run at the same rate, and has no safety margin. So a server uses SAFE, and has its
    own read lease (`Raft.confirmed_sequence`).
    """

    SAFE = "safe"
    LEASE = "lease"


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a core.

    Attributes:
        id: this node; never 0, and never reused after its removal.
        election_ticks: T; a follower campaigns after T to 2T-1 ticks without a leader.
        heartbeat_ticks: ticks between two heartbeats of a leader.
        read_lease_ticks: L, the leader stickiness; for this time after a leader's message, a node helps no other node
            to be elected. None: T.
        startup_sticky_ticks: for this time after its start, a node rejects requests for votes. It may have heard from a
            leader just before the restart, and that leader still relies on its stickiness.
        applied: the last entry that the state machine holds; 0: the snapshot's index.
        max_size_per_message: bytes of entries in one APPEND; one entry is always sent.
        max_inflight_messages: unacknowledged APPENDs to one peer.
        max_inflight_bytes: payload in unacknowledged APPENDs; the message that crosses the limit is still sent.
        max_uncommitted_bytes: payload of uncommitted entries on a leader; above it, proposals are dropped.
        max_committed_bytes_per_ready: size of unacknowledged entries handed out for applying; None: `max_size_per_message`.
        pre_vote: before a node raises its term to campaign, it asks whether a quorum would vote for it.
        check_quorum: a leader steps down if no quorum has responded for T. It also turns on the leader stickiness.
        step_down_on_removal: a leader that applies its own removal steps down.
        disable_conf_change_validation: accept membership changes in any order (for tests of the applying side).
        disable_proposal_forwarding: a follower drops proposals instead of forwarding them. Raft's forwarding may repeat a
            request; servers forward above the log.
        requests_votes_early: a candidate requests votes before its own vote is durable. Unsafe with disks that lose unsynced
            data; used to compare traces with cores that do this.
        synchronous_storage: the driver makes a `Ready` durable before it applies entries from the same `Ready`.
    """

    id: int
    election_ticks: int
    heartbeat_ticks: int
    read_lease_ticks: int | None = None
    startup_sticky_ticks: int = 0
    applied: int = 0
    max_size_per_message: int = 1024 * 1024
    max_inflight_messages: int = 64
    max_inflight_bytes: int = NO_LIMIT
    max_uncommitted_bytes: int = NO_LIMIT
    max_committed_bytes_per_ready: int | None = None
    pre_vote: bool = True
    check_quorum: bool = True
    read_only: ReadOnly = ReadOnly.SAFE
    step_down_on_removal: bool = True
    disable_conf_change_validation: bool = False
    disable_proposal_forwarding: bool = True
    requests_votes_early: bool = False
    synchronous_storage: bool = False

    def __post_init__(self) -> None:
        """Reject settings that cannot work.

        Raises:
            ValueError: a setting is out of range or contradicts another.
        """
        if self.id <= 0:
            raise ValueError("id must be positive")
        if self.heartbeat_ticks <= 0:
            raise ValueError("heartbeat_ticks must be positive")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ValueError("election_ticks must be greater than heartbeat_ticks")
        if self.read_lease_ticks is not None and not 0 < self.read_lease_ticks <= self.election_ticks:
            raise ValueError("read_lease_ticks must be between 1 and election_ticks")
        if self.max_inflight_messages <= 0:
            raise ValueError("max_inflight_messages must be positive")
        if self.max_inflight_bytes < self.max_size_per_message and self.max_size_per_message != NO_LIMIT:
            raise ValueError("max_inflight_bytes must be at least max_size_per_message")
        if self.read_only is ReadOnly.LEASE and not self.check_quorum:
            raise ValueError("lease reads need check_quorum")
