"""Applied entries: hands committed entries to the state machine in order, and tracks the index and the membership.

The *core* here is the pure `Raft` object. A *repair* replaces this node's corrupt or lost state by a snapshot of another
member, and keeps the log (`cluster/node/repair.py`). It calls `hold`, waits until `can_skip_to` the snapshot's last entry,
replaces the state, and calls `skip` and `release`.

Rules enforced here:

* The state and the log must overlap; otherwise they are from different nodes or times.
* An entry counts as applied only after the state machine has accepted it.
* An impossible membership change has no effect, on every node alike; but its entry still uses its index.
* A leader that is removed resigns first, while its peers still accept its messages.
* Nothing is applied during a repair, or to a state that was lost. The entries that the new state includes are skipped.

The callback `changed` tells other parts of a membership change, so that they can adjust the read lease, the peers and
this node's role.
"""

import logging
from collections.abc import Callable, Iterable

from conclave.cluster.membership.records import MembershipRecord, apply_change, decode_record, encode_record
from conclave.cluster.raft import (
    NO_NODE,
    ConfChangeError,
    ConfChangeKind,
    ConfChangeV2,
    CorruptLog,
    Entry,
    EntryKind,
    Raft,
    Role,
    decode_conf_change,
)
from conclave.cluster.replica import LogPosition, StateMachine
from conclave.storage.wal.store import LogStore

log = logging.getLogger(__name__)


class AppliedLog:
    """The applied part of one node's log.

    Args:
        raft_id: this node.
        machine: receives committed entries.
        changed: called after each applied membership change; `record` is the new one, `index` still the old.
        corruption: why the state was found corrupt before the start; empty if it was not.

    Attributes:
        has_lost_state: the state is empty, because its file was unusable. This ends when a snapshot replaces it.
        index, term: of the last entry that the state machine has accepted; 0 before `begin`.
        record: the members of the cluster.
        last_change: the last membership change since the start of the process.
        last_addition: the index of the last added member since the start of the process; 0: none.
    """

    def __init__(
        self, raft_id: int, machine: StateMachine, changed: Callable[[ConfChangeV2], None], corruption: str = ""
    ) -> None:
        self.has_lost_state = bool(corruption) and machine.applied[0] == 0  # It has applied no entry.
        self.index = 0
        self.term = 0
        self.record = MembershipRecord()
        self.last_change = LogPosition(0, 0)
        self.last_addition = 0
        self._raft_id = raft_id
        self._machine = machine
        self._changed = changed
        self._is_held = False

    def begin(self, store: LogStore) -> None:
        """Start at the index of the state machine.

        Raises:
            CorruptLog: the log ends before that index, or begins after it.
        """
        self._store = store
        if self.has_lost_state:
            return
        index, _ = self._machine.applied
        if not store.first_index - 1 <= index <= store.last_index:
            raise CorruptLog(
                f"the state holds entry {index}, but the log reaches from {store.first_index} "
                f"to {store.last_index}: they are not of the same node and time"
            )
        self.reload()

    def attach(self, raft: Raft) -> None:
        """Set the core that was built after `begin`."""
        self._raft = raft
        self._tell_core()

    @property
    def log_index(self) -> int:
        """The lowest index that a new state may have."""
        # The new state must not be older than the applied one, and the log must have all entries after it. If the state was
        # lost, `index` is 0, so only the start of the log counts.
        return max(self.index, self._store.first_index - 1)

    def reload(self) -> None:
        """Start again at the index of the state machine, after its state was replaced."""
        self.index, self.term = self._machine.applied
        self.record = decode_record(self._machine.membership)
        if self.has_lost_state:
            self.has_lost_state = False
            self._tell_core()

    def apply(self, raft: Raft, entries: Iterable[Entry]) -> None:
        """Hand committed, stored entries to the state machine, and membership changes to the core as well."""
        machine = self._machine
        for entry in entries:
            if entry.kind is EntryKind.NORMAL:
                machine.apply(entry.index, entry.term, entry.data)
            else:
                self._apply_change(raft, entry)
            self.index = entry.index
            self.term = entry.term

    def _apply_change(self, raft: Raft, entry: Entry) -> None:
        change = decode_conf_change(entry)
        if raft.role is Role.LEADER and removes(change, self._raft_id):
            raft.resign()  # while peers still listen to it, so that nobody waits for a timeout
        try:
            conf_state = raft.apply_conf_change(change)
        except ConfChangeError as error:
            # Every node does the same: the entry has its index, and changes nothing.
            log.warning("a membership change is impossible", extra={"index": entry.index, "reason": str(error)})
            record = self.record
        else:
            record = apply_change(self.record, change, conf_state)
            if any(self.record.member(member.raft_id) is None for member in record.members):
                self.last_addition = entry.index
        self._machine.apply_membership(entry.index, entry.term, encode_record(record))
        self.last_change = LogPosition(entry.term, entry.index)
        self.record = record
        self._changed(change)

    # -- repairs --

    def hold(self) -> None:
        """Apply nothing, and start no campaign, until `release`."""
        self._is_held = True
        self._tell_core()

    def release(self) -> None:
        """End a `hold`."""
        self._is_held = False
        self._tell_core()

    def _tell_core(self) -> None:
        # While its log is held, the core hands out no entries to apply, and starts no campaign.
        self._raft.log.is_held = self._is_held or self.has_lost_state

    def can_skip_to(self, committed: LogPosition) -> bool:
        """Tell whether a new state may end at a committed entry: it is in the durable log, from `log_index` on."""
        raft_log = self._raft.log
        # `unstable` is the part of the log that is not durable yet: the entries from `offset` on, and perhaps a snapshot.
        return (
            raft_log.unstable.snapshot is None
            and self.log_index <= committed.index < raft_log.unstable.offset
            and raft_log.matches(committed.index, committed.term)
        )

    def skip(self) -> None:
        """Continue after the last entry of a new state, which the state machine already has; on a node that does not lead."""
        self.reload()
        raft = self._raft
        if raft.log.unstable.snapshot is not None:
            return  # The core has accepted a later snapshot meanwhile, with its configuration.
        if raft.role is not Role.FOLLOWER:
            raft.become_follower(raft.term, NO_NODE)  # Its votes were requested under the previous configuration.
        raft.log.commit_to(self.index)
        raft.log.applied_to(self.index, size=0)
        raft.restore_configuration(self.record.conf_state)


def removes(change: ConfChangeV2, raft_id: int) -> bool:
    """Tell whether a membership change removes this node."""
    return any(single.kind is ConfChangeKind.REMOVE and single.node == raft_id for single in change.changes)
