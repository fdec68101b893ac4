"""The durations of leadership on an external store.

The *head* is the store's record of the leader and of the end of the log. The leader replaces it with each write, and with a
*heartbeat* when it has nothing to write. A follower that sees no new head for too long claims leadership. On etcd, an idle
leader sends *renewals* instead: heartbeats that only compare the head, and so add nothing to etcd's history.

A *checkpoint* is a snapshot in the store, which replaces the older log. A *registration* is the store's record of a running
node. See docs/internals/external-stores.md.
"""

from msgspec import Struct, structs

from conclave.cluster.timing import READ_LEASE_FRACTION


class StoreTiming(Struct, frozen=True):
    """All in seconds.

    Attributes:
        lease_seconds: no node takes over before the head has been the same for this long. A follower whose connection to
            the leader has just broken usually waits only this long after the break (`election.py`).
        silence_seconds: how long any other follower waits, from the leader's last sign of life.
        busy_heartbeat_seconds: between a leader's writes while it serves reads, or while a peer may suspect that it has died.
        idle_heartbeat_seconds: between its writes at other times; renewals are twice as frequent.
        fast_poll_seconds: between a follower's reads of the head while it expects a change.
        poll_seconds: between these reads at other times.
        call_seconds: the time limit of one call to the store.
        read_seconds: the time limit of a read barrier.
        round_seconds: between two rounds of housekeeping.
        registration_seconds: between two writes of a node's registration; it expires after three of these.
        retention_seconds: how long entries stay after a checkpoint includes them, for nodes that are reading them.
        checkpoint_seconds: the longest time until a checkpoint drops overwritten and deleted records.
        confirms_reads: whether the store confirms each read while this node leads, instead of a read lease.
    """

    lease_seconds: float = 0.4
    silence_seconds: float = 2.5
    busy_heartbeat_seconds: float = 0.1
    idle_heartbeat_seconds: float = 1.0
    fast_poll_seconds: float = 0.05
    poll_seconds: float = 0.5
    call_seconds: float = 3.0
    read_seconds: float = 2.0
    round_seconds: float = 1.0
    registration_seconds: float = 5.0
    retention_seconds: float = 5.0
    checkpoint_seconds: float = 6 * 3600.0
    confirms_reads: bool = False

    @property
    def read_lease_seconds(self) -> float:
        """How long a leader may serve reads without asking the store, counted from the sending of a successful write.

        No other node takes over within `lease_seconds`. This is shorter, because the rates of clocks may differ by a tenth.
        """
        return 0.0 if self.confirms_reads else READ_LEASE_FRACTION * self.lease_seconds

    def scaled(self, multiplier: float) -> StoreTiming:
        """Return all durations stretched, as by `performance_multiplier`."""
        durations = (name for name in self.__struct_fields__ if name.endswith("_seconds"))
        return structs.replace(self, **{name: getattr(self, name) * multiplier for name in durations})
