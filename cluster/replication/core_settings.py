"""Settings of a node's Raft core: times in ticks, and limits for unacknowledged messages to one peer.

These limits bound a node's memory: the messages and bytes in transit to each peer, and the entries that are applied in
one iteration.
"""

from typing import Final

from conclave.cluster.raft import RaftConfig
from conclave.cluster.timing import ELECTION_TICKS, HEARTBEAT_TICKS, READ_LEASE_TICKS

APPEND_BYTES_MAX: Final = 256 * 1024
"""Size of the entries in one APPEND, and of those applied in one iteration; a larger entry goes alone."""
INFLIGHT_MESSAGES_MAX: Final = 64
INFLIGHT_BYTES_MAX: Final = 4 << 20


def core_settings(raft_id: int, applied_index: int) -> RaftConfig:
    """Return the settings of a core whose state machine holds everything up to `applied_index`.

    For `READ_LEASE_TICKS` after a leader's message, a node is *sticky*: it helps no other node to be elected, and the
    leader's read lease relies on that. The previous process may have heard from a leader just before it stopped, so the core
    starts sticky for that time.
    """
    return RaftConfig(
        id=raft_id,
        election_ticks=ELECTION_TICKS,
        heartbeat_ticks=HEARTBEAT_TICKS,
        read_lease_ticks=READ_LEASE_TICKS,
        startup_sticky_ticks=READ_LEASE_TICKS,
        applied=applied_index,
        max_size_per_message=APPEND_BYTES_MAX,
        max_inflight_messages=INFLIGHT_MESSAGES_MAX,
        max_inflight_bytes=INFLIGHT_BYTES_MAX,
    )
