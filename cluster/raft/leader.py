"""How a leader replicates, commits, and keeps or gives up leadership.

These functions act on the `Raft` of `core.py`. The leader has a `Progress` for each member: `match` is the last index known
to be stored there, and `next` the next one to send. `progress.py` explains its states (probe, replicate, snapshot), and its
*window* of unacknowledged messages. A *joint* configuration is the step of a membership change in which the old and the new
voters each need a majority (`confchange.py`).

Rules:

* The commit index advances only over an entry of the leader's own term (dissertation, section 3.6.2), counted by the voters
  alone. The leader's own copy counts once it is durable.
* A peer's `next` always stays above its `match`.
* A lost message never stops replication for good.
* Reads are served only after the first commit of the term.
"""

from collections.abc import Sequence

from conclave.cluster.raft.confchange import leaves_joint
from conclave.cluster.raft.config import ReadOnly
from conclave.cluster.raft.errors import (
    Compacted,
    DropReason,
    NotInLog,
    ProposalDropped,
    SnapshotTemporarilyUnavailable,
)
from conclave.cluster.raft.log import payload_size
from conclave.cluster.raft.messages import (
    NO_NODE,
    ConfChangeV2,
    Entry,
    EntryKind,
    Message,
    MessageKind,
    decode_conf_change,
    encode_conf_change,
)
from conclave.cluster.raft.progress import Progress, ProgressState
from conclave.cluster.raft.ready import MessageIgnored, Role
lazy from conclave.cluster.raft.core import Raft


def tick(raft: Raft) -> None:
    """Advance the clock by one tick: check for a quorum every election timeout, and send heartbeats at their interval."""
    raft.heartbeat_elapsed += 1
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_ticks:
        raft.election_elapsed = 0
        if raft.config.check_quorum:
            _check_quorum(raft)
        raft.transferee = NO_NODE  # a transfer that takes longer than this has failed
    # The check of the quorum may have made this node a follower.
    if raft.role is Role.LEADER and raft.heartbeat_elapsed >= raft.config.heartbeat_ticks:
        raft.heartbeat_elapsed = 0
        broadcast_heartbeat(raft)


def _check_quorum(raft: Raft) -> None:
    """Step down unless a quorum has responded since the last check. Otherwise, start counting responses again."""
    if not raft.tracker.quorum_is_active(raft.id):
        raft.become_follower(raft.term, NO_NODE)
        return
    for peer, progress in raft.tracker.progress.items():
        if peer != raft.id:
            progress.recently_active = False


# -- proposals --


def propose(raft: Raft, entries: list[Entry]) -> int:
    """Append proposals and replicate them; return the first index.

    Raises:
        ProposalDropped: nothing was appended.
    """
    if raft.role is not Role.LEADER:
        raise ProposalDropped(DropReason.NOT_LEADER)
    if raft.id not in raft.tracker.progress:
        raise ProposalDropped(DropReason.REMOVED)
    if raft.transferee != NO_NODE:
        raise ProposalDropped(DropReason.TRANSFERRING)
    first = raft.log.last_index() + 1
    checked = [
        entry if entry.kind is EntryKind.NORMAL else _checked_change(raft, entry, first + offset)
        for offset, entry in enumerate(entries)
    ]
    if not append(raft, checked):
        raise ProposalDropped(DropReason.FULL)
    broadcast_append(raft)
    return first


def _propose_forwarded(raft: Raft, message: Message) -> None:
    try:
        propose(raft, list(message.entries))
    except ProposalDropped as dropped:  # its sender is not entitled to a response, and retries
        raft.ignored(message, dropped.reason.value)


def _checked_change(raft: Raft, entry: Entry, index: int) -> Entry:
    """Return a membership change, or an empty entry in its place if it is not allowed at this point."""
    rejection = _rejection(raft, decode_conf_change(entry))
    if rejection and not raft.config.disable_conf_change_validation:
        raft.note(MessageIgnored(MessageKind.PROPOSE, raft.id, rejection))
        return Entry(0, 0)  # `append` sets the term and the index.
    raft.pending_conf_index = index
    return entry


def _rejection(raft: Raft, change: ConfChangeV2) -> str:
    """Return why a membership change is not allowed now; empty if it is."""
    is_joint = raft.tracker.configuration.is_joint
    if raft.pending_conf_index > raft.log.applied:
        return "possible unapplied membership change"
    if is_joint and not leaves_joint(change):
        return "must leave the joint configuration first"
    if not is_joint and leaves_joint(change):
        return "not in a joint configuration"
    return ""


def append(raft: Raft, entries: Sequence[Entry]) -> bool:
    """Give entries their term and index, and append them; return False if there is too much uncommitted data.

    That limit never rejects empty entries, and accepts entries of any size while no data is uncommitted.
    """
    size = payload_size(entries)
    if raft.uncommitted_bytes > 0 and size > 0 and raft.uncommitted_bytes + size > raft.config.max_uncommitted_bytes:
        return False
    raft.uncommitted_bytes += size
    index = raft.log.last_index()
    numbered = [Entry(raft.term, index + i, entry.kind, entry.data) for i, entry in enumerate(entries, 1)]
    last = raft.log.append(numbered)
    # The leader's own copy is acknowledged like any other: by a message that waits for the disk.
    raft.send(Message(MessageKind.APPEND_RESPONSE, raft.id, raft.id, index=last))
    return True


def applied(raft: Raft, entries: Sequence[Entry]) -> None:
    """Handle applied entries: they no longer count as uncommitted, and a joint configuration may end."""
    raft.uncommitted_bytes = max(0, raft.uncommitted_bytes - payload_size(entries))
    if raft.tracker.configuration.auto_leave and raft.log.applied >= raft.pending_conf_index:
        kind, data = encode_conf_change(ConfChangeV2())  # An empty change leaves the joint configuration.
        try:
            propose(raft, [Entry(0, 0, kind, data)])
        except ProposalDropped as dropped:  # retried with the next applied entry
            raft.note(MessageIgnored(MessageKind.PROPOSE, raft.id, dropped.reason.value))


# -- sending --


def broadcast_append(raft: Raft) -> None:
    """Send every peer its missing entries, as far as its window allows."""
    for peer in raft.tracker.members:
        if peer != raft.id:
            send_append(raft, peer)


def send_append(raft: Raft, peer: int, *, send_if_empty: bool = True) -> bool:
    """Send a peer its next entries, or a snapshot if they are compacted; return whether anything was sent."""
    progress = raft.tracker.progress[peer]
    if progress.is_paused or (not send_if_empty and progress.next == raft.log.last_index() + 1):
        return False
    previous = progress.next - 1
    try:
        previous_term = raft.log.term(previous)
    except Compacted, NotInLog:
        return _send_snapshot(raft, peer, progress)
    entries: Sequence[Entry] = ()
    if progress.state is not ProgressState.REPLICATE or not progress.inflights.is_full:
        # Through a full window only empty appends are sent: they carry the commit index and detect losses.
        try:
            entries = raft.log.entries(progress.next, raft.config.max_size_per_message)
        except Compacted, NotInLog:
            return _send_snapshot(raft, peer, progress)
    if not entries and not send_if_empty:
        return False
    raft.send(
        Message(
            MessageKind.APPEND,
            peer,
            raft.id,
            log_term=previous_term,
            index=previous,
            commit=raft.log.committed,
            entries=tuple(entries),
        )
    )
    progress.sent_entries(len(entries), payload_size(entries))
    progress.sent_commit = raft.log.committed
    return True


def _send_snapshot(raft: Raft, peer: int, progress: Progress) -> bool:
    if not progress.recently_active:  # The snapshot waits until the peer responds again.
        return False
    try:
        snapshot = raft.log.snapshot()
    except SnapshotTemporarilyUnavailable:
        return False
    progress.become_snapshot(snapshot.meta.index)
    raft.send(Message(MessageKind.SNAPSHOT, peer, raft.id, snapshot=snapshot))
    return True


def broadcast_heartbeat(raft: Raft) -> None:
    """Start a new numbered round of heartbeats."""
    raft.heartbeat_sequence += 1
    for peer, progress in raft.tracker.progress.items():
        if peer != raft.id:
            # At most the known match of the peer: a heartbeat must not commit entries that may be missing there.
            commit = min(progress.match, raft.log.committed)
            raft.send(Message(MessageKind.HEARTBEAT, peer, raft.id, commit=commit, sequence=raft.heartbeat_sequence))
    _release_reads(raft)


# -- responses --


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term."""
    kind = message.kind
    if kind is MessageKind.APPEND_RESPONSE:
        _handle_append_response(raft, message)
    elif kind is MessageKind.HEARTBEAT_RESPONSE:
        _handle_heartbeat_response(raft, message)
    elif kind is MessageKind.READ_INDEX:
        read_index(raft, message)
    elif kind is MessageKind.TRANSFER_LEADER:
        transfer(raft, message)
    elif kind is MessageKind.PROPOSE:
        _propose_forwarded(raft, message)
    else:
        raft.ignored(message, "not for a leader")


def _handle_append_response(raft: Raft, message: Message) -> None:
    progress = raft.tracker.progress.get(message.source)
    if progress is None:
        return
    progress.recently_active = True
    if message.reject:
        _append_rejected(raft, message, progress)
    else:
        _append_accepted(raft, message, progress)


def _append_rejected(raft: Raft, message: Message, progress: Progress) -> None:
    # The peer's log does not match at `message.index`. `reject_hint` is the highest index at which it may still match, and
    # `log_term` is the term of the peer's entry there; 0 if that is unknown.
    hint = message.reject_hint
    if message.log_term > 0:
        # The leader's entries of a later term cannot match either, so they are skipped. The peer has skipped whole terms in
        # the same way, so the search takes at most one round trip per term.
        hint, _ = raft.log.find_conflict_by_term(message.reject_hint, message.log_term)
    if progress.maybe_decrease(message.index, hint):
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        send_append(raft, message.source)


def _append_accepted(raft: Raft, message: Message, progress: Progress) -> None:
    peer = message.source
    is_news = progress.maybe_update(message.index)
    # A response that does not advance `match` is ignored, unless it confirms the match of a probed peer: that ends the probe.
    if not is_news and not (progress.match == message.index and progress.state is ProgressState.PROBE):
        return
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT:
        # The peer stays in this state as long as its next entry is compacted.
        if progress.match + 1 >= raft.log.first_index():
            # The log can serve the peer again, wherever it got its state from.
            progress.become_probe()
            progress.become_replicate()
    else:
        progress.inflights.free_up_to(message.index)
    if maybe_commit(raft):
        _release_postponed(raft)
        broadcast_append(raft)
    elif peer != raft.id and progress.may_lack_commit(raft.log.committed):
        send_append(raft, peer)
    if peer != raft.id:  # The window may have room now, so fill it.
        while send_append(raft, peer, send_if_empty=False):
            pass
    if peer == raft.transferee and progress.match == raft.log.last_index():
        _send_timeout_now(raft, peer)


def maybe_commit(raft: Raft) -> bool:
    """Advance the commit index as far as a quorum allows; return whether it moved."""
    index = raft.tracker.committed_index()
    if index <= raft.log.committed or not raft.log.matches(index, raft.term):
        return False
    raft.log.commit_to(index)
    return True


def _handle_heartbeat_response(raft: Raft, message: Message) -> None:
    peer = message.source
    progress = raft.tracker.progress.get(peer)
    if progress is None:
        return
    progress.recently_active = True
    progress.flow_paused = False  # The appends that the leader waits for may be lost, so it may send another one.
    if progress.match < raft.log.last_index() or progress.state is ProgressState.PROBE:
        send_append(raft, peer)
    raft.reads.acknowledge(peer, message.sequence)
    _release_reads(raft)


def unreachable(raft: Raft, peer: int) -> None:
    """Handle a lost message: wait for each response before sending more."""
    progress = raft.tracker.progress.get(peer)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def snapshot_done(raft: Raft, peer: int, *, ok: bool) -> None:
    """Handle the end of a snapshot transfer; the next response of the peer restarts replication."""
    progress = raft.tracker.progress.get(peer)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    if not ok:  # The probe then starts after `match`, and not after the snapshot.
        progress.pending_snapshot = 0
    progress.become_probe()
    progress.flow_paused = True


# -- reads --


def read_index(raft: Raft, request: Message) -> None:
    """Respond to a read with the commit index, once this node's leadership is confirmed.

    Usually, a quorum confirms it by acknowledging the next round of heartbeats (`reads.py`).
    """
    if raft.tracker.is_singleton and raft.id in raft.tracker.configuration.incoming:
        # A single voter is its own quorum. It still waits for its first commit, see below.
        if raft.has_committed_own_term():
            raft.respond_to_read(request, raft.log.committed)
        else:
            raft.reads.postpone(request)
    elif not raft.has_committed_own_term():
        # An earlier leader may have committed entries that this node does not know to be committed.
        raft.reads.postpone(request)
    elif raft.config.read_only is ReadOnly.LEASE:
        raft.respond_to_read(request, raft.log.committed)
    # `add` queues the read for the next round. It returns True for that round's first read, which must start the round.
    elif raft.reads.add(request, raft.log.committed, raft.heartbeat_sequence + 1):  # pragma: no branch  (a new round)
        broadcast_heartbeat(raft)


def _release_postponed(raft: Raft) -> None:
    if raft.has_committed_own_term():  # pragma: no branch  (it is called after a commit, which is of this term)
        for request in raft.reads.take_postponed():
            read_index(raft, request)


def _release_reads(raft: Raft) -> None:
    if raft.reads.is_waiting:
        for index, request in raft.reads.release(raft.confirmed_sequence):
            raft.respond_to_read(request, index)


# -- leadership and membership --


def transfer(raft: Raft, message: Message) -> None:
    """Start a transfer of leadership to `message.source`; it replaces one in progress."""
    target = message.source
    progress = raft.tracker.progress.get(target)
    if progress is None or raft.tracker.is_learner(target) or target in (raft.transferee, raft.id):
        raft.ignored(message, "cannot take leadership over")
        return
    raft.election_elapsed = 0  # the transfer has one election timeout
    raft.transferee = target
    if progress.match == raft.log.last_index():
        _send_timeout_now(raft, target)
    else:
        send_append(raft, target)


def _send_timeout_now(raft: Raft, target: int) -> None:
    # This disables the read lease for the rest of the term, because the target may be elected before the lease expires.
    raft.has_sent_timeout_now = True
    raft.send(Message(MessageKind.TIMEOUT_NOW, target, raft.id))


def configuration_switched(raft: Raft) -> None:
    """Adjust to a new configuration: it may exclude this node, or have a quorum for further entries and reads."""
    is_member = raft.id in raft.tracker.progress
    if not is_member or raft.tracker.is_learner(raft.id):
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.term, NO_NODE)
        return
    if not raft.tracker.voters:  # pragma: no cover  (this node is a voter)
        return
    if maybe_commit(raft):
        _release_postponed(raft)
        broadcast_append(raft)
    else:
        for peer in raft.tracker.members:
            if peer != raft.id:
                send_append(raft, peer, send_if_empty=False)
    if raft.transferee not in raft.tracker.voters:
        raft.transferee = NO_NODE
    _release_reads(raft)
