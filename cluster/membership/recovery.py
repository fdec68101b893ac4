"""Recovery of a lost quorum: makes one surviving node a cluster of its own. Offline.

When most voters of a cluster are permanently lost, no entry can be committed, not even one that removes them. An operator may
then decide to continue with one survivor's log. This module writes that decision to the log:

* Every entry of the survivor's log is applied, even uncommitted ones, because a client may have been told of them.
* The other members are removed by ordinary log entries, so nodes that join later learn the same membership.
* Former members are rejected for good, and told that they were removed. Their entries beyond this log are lost, and nobody
  else may build on them. The term jumps, so that no older message can look new.

`examine` reads the survivor's data and changes nothing. `recover` then writes the decision. An entry is *unsure* if it lies
after the commit index that the survivor knew, so that the lost members may or may not have committed it.

The procedure can be interrupted at any point and repeated. The node must not be running. This module cannot check that the
other members are really lost. See docs/internals/adr/0011-recovering-through-the-log.md; source of the procedure:
Vault's page "Recover from lost quorum".
"""

from collections.abc import Iterator
from typing import Final, Protocol

from msgspec import Struct, structs

from conclave.cluster.errors import RecoveryRejected
from conclave.cluster.membership.records import (
    Identity,
    Member,
    MembershipRecord,
    apply_change,
    change_for,
    decode_identity,
    decode_record,
    encode_record,
)
from conclave.cluster.raft import (
    ConfChangeKind,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryKind,
    decode_conf_change,
    encode_conf_change,
)
from conclave.storage.wal.store import EntryTuple, LogStore

TERM_STEP: Final = 1000
"""The jump of the term: more than the elections that the lost members can have held."""
LOSSLESS_TERM_STEP: Final = 100 * TERM_STEP
"""The jump of the term if the recovery removes no member, as when a single node moves.

A recovery has no keys, so it cannot record itself. `conclave/system/backup/lost_writes.py` infers it later from the
term's growth, which may include several recoveries. If that growth modulo this constant is at least `TERM_STEP`, a member was
removed: 101,003 means one recovery of each kind, and three elections.
"""
READ_BYTES: Final = 4 << 20
"""Size of the log entries read at a time."""


class Machine(Protocol):
    """The state machine: `Overlay` in `storage/state/overlay.py`. Its owner flushes the applied entries afterwards."""

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry."""

    @property
    def applied_term(self) -> int:
        """Its term."""

    @property
    def membership(self) -> bytes:
        """The membership record at that entry."""

    def apply(self, index: int, term: int, data: bytes) -> object:
        """Apply an entry."""

    def apply_membership(self, index: int, term: int, membership: bytes) -> None:
        """Apply a membership change."""


class Survivor(Struct, frozen=True):
    """The data of one surviving node. Of several, the one with the highest `last_term`, then `last_index`, is the newest.

    Attributes:
        commit_index: the highest one that this node knew.
        applied_index: of its state.
        record: the membership at the end of the log.
        sure_record: the membership at `commit_index`.
        unsure_changes: the number of membership changes among its `unsure_entries`.
    """

    identity: Identity
    term: int
    last_term: int
    last_index: int
    commit_index: int
    applied_index: int
    record: MembershipRecord
    sure_record: MembershipRecord
    unsure_changes: int = 0

    @property
    def unsure_entries(self) -> int:
        """The number of entries after `commit_index`. A recovery commits them, whether or not a client was told of them."""
        return max(self.last_index - self.commit_index, 0)

    @property
    def member(self) -> Member:
        """The survivor itself."""
        found = self.record.member(self.identity.raft_id)
        assert found is not None, "`examine` rejects a node that is no member"
        return found

    @property
    def others(self) -> list[Member]:
        """The other members at the end of the log."""
        return [member for member in self.record.members if member.raft_id != self.identity.raft_id]

    @property
    def removed(self) -> list[Member]:
        """The members that a recovery removes, including those removed by entries that may be uncommitted."""
        members = {member.raft_id: member for member in (*self.sure_record.members, *self.record.members)}
        return [member for raft_id, member in members.items() if raft_id != self.identity.raft_id]


def examine(log: LogStore, machine: Machine) -> Survivor:
    """Read the data of a node.

    Raises:
        RecoveryRejected: it cannot be used for a recovery; the message says why, and what to do.
        ValueError: its records are corrupt, or a newer version wrote them.
    """
    stored = log.get_identity()
    identity = decode_identity(stored) if stored else None
    if identity is None or not identity.raft_id:
        raise RecoveryRejected("this node has never belonged to a cluster")
    if identity.is_removed:
        raise RecoveryRejected(
            "this node has been removed from its cluster; wipe its data directory and let it join again"
        )
    if identity.installing != (0, 0):  # the index and term of that snapshot
        raise RecoveryRejected("a snapshot was being installed; start the node once, so that it finishes, then stop it")
    term, _, commit = log.hard_state
    commit_index = max(commit, machine.applied_index)
    record = sure_record = decode_record(machine.membership)
    unsure_changes = 0
    for entry in _entries_after(log, machine.applied_index):
        record = _membership_after(record, entry)
        if entry.index <= commit_index:
            sure_record = record
        elif entry.kind is not EntryKind.NORMAL:
            unsure_changes += 1
    if record.member(identity.raft_id) is None:
        raise RecoveryRejected("this node has not received its own admission yet, so it holds no data that others lack")
    last = log.last_index
    return Survivor(
        identity=identity,
        term=term,
        # If compaction has emptied the log, the last entry is the last applied one.
        last_term=log.term(last) if last >= log.first_index else machine.applied_term,
        last_index=last,
        commit_index=commit_index,
        applied_index=machine.applied_index,
        record=record,
        sure_record=sure_record,
        unsure_changes=unsure_changes,
    )


def recover(log: LogStore, machine: Machine, survivor: Survivor, cluster_address: str = "") -> None:
    """Make a survivor the only member: extend its log durably, and apply all of it to the state machine.

    Args:
        log: of the node.
        machine: its owner flushes it once after this call; only then is the recovery complete.
        survivor: from `examine`.
        cluster_address: the node's new cluster address, "host:port"; empty to keep the old one.
    """
    term = survivor.term + (TERM_STEP if survivor.removed else LOSSLESS_TERM_STEP)
    added: list[EntryTuple] = []
    for number, change in enumerate(changes(survivor, cluster_address), 1):
        kind, data = encode_conf_change(change)
        added.append((term, survivor.last_index + number, int(kind), data))
    # Only the added entries bring the new term. A sole voter that keeps its address normally needs none, and then its log
    # and its term stay as they are.
    if added:
        _, _, commit = log.hard_state
        vote = survivor.identity.raft_id
        log.append((term, vote, commit), added)
    record = decode_record(machine.membership)
    for entry in _entries_after(log, machine.applied_index):
        if entry.kind is EntryKind.NORMAL:
            machine.apply(entry.index, entry.term, entry.data)
        else:
            record = _membership_after(record, entry)
            machine.apply_membership(entry.index, entry.term, encode_record(record))


def changes(survivor: Survivor, cluster_address: str = "") -> list[ConfChangeV2]:
    """Return the membership changes that leave only the survivor, in the order in which to apply them."""
    address = cluster_address or survivor.member.cluster_address
    member = structs.replace(survivor.member, may_vote=True, cluster_address=address)
    found = [change_for(ConfChangeKind.REMOVE, other) for other in survivor.others]
    if not survivor.record.is_voter(member.raft_id):
        found.insert(0, change_for(ConfChangeKind.ADD_VOTER, member))  # first, because there must always be a voter
    elif member != survivor.member:  # It has a new address, or lacked `may_vote`.
        found.append(change_for(ConfChangeKind.UPDATE, member))
    return found


def _entries_after(log: LogStore, index: int) -> Iterator[Entry]:
    while index < log.last_index:
        for entry in log.read(index + 1, log.last_index + 1, READ_BYTES):
            term, index, kind, data = entry
            yield Entry(term, index, EntryKind(kind), data)


def _membership_after(record: MembershipRecord, entry: Entry) -> MembershipRecord:
    """Return the membership after an entry, as on a running node."""
    if entry.kind is EntryKind.NORMAL:
        return record
    change = decode_conf_change(entry)
    # Only a change of one member is supported. `voters_outgoing` is set during Raft's joint consensus, which changes several.
    if len(change.changes) != 1 or record.conf_state.voters_outgoing:
        raise RecoveryRejected("the log holds a membership change that this version does not know")
    (single,) = change.changes
    voters = set(record.conf_state.voters)
    learners = set(record.conf_state.learners)
    if single.kind is not ConfChangeKind.UPDATE:
        voters.discard(single.node)
        learners.discard(single.node)
    if single.kind is ConfChangeKind.ADD_VOTER:
        voters.add(single.node)
    elif single.kind is ConfChangeKind.ADD_LEARNER:
        learners.add(single.node)
    if not voters:
        return record  # impossible changes have no effect on a running node either
    return apply_change(record, change, ConfState(tuple(sorted(voters)), learners=tuple(sorted(learners))))
