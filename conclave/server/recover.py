"""Recovers a cluster that has lost its quorum permanently, from the data of one stopped survivor.

There are two ways. Both use `cluster/membership/recovery.py`, which explains the procedure and why it is safe. It also
defines the *unsure* entries: those after the survivor's commit index, which the lost members may or may not have committed.

* `conclave operator raft recover -path=DATA` shows what this survivor holds and what would be lost, and with `-apply` makes
  it the only member.
* A `peers.json` in the data directory, as in Vault, does the same when the node starts, and is renamed after that. It
  may name this node alone: several survivors that each continue their own log would diverge.
"""

import textwrap
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.errors import RecoveryRejected
from conclave.cluster.membership.recovery import Survivor, examine, recover
from conclave.formats.files import is_file
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import StateStore, require_unmarked
from conclave.storage.wal.store import LogStore

PEERS_FILES: Final = ("peers.json", "raft/peers.json")
"""Paths of that file in the data directory; the second is Vault's."""
USED_SUFFIX: Final = ".used"
SHOWN_COLUMNS: Final = 118
"""The report's lines are wrapped at this width, which is about that of `ADVICE`."""
ADVICE: Final = """
Nothing has been changed. If a majority of these members is gone for good:

1. Stop all nodes that are left, and run this command on each of them.
2. Choose the node with the highest last term and, among those, the highest last index.
3. Run the command with -apply on that node only. Start and unseal it.
4. Wipe the data directories of all others, and let them join again.
"""
DONE: Final = """
This node is the only member now. Start and unseal it. Wipe the data directories of all others, and let them join again.
Older leases do not expire in external systems until you restore a newer backup, or run `conclave operator take-over`.
"""
ALONE: Final = "\nThis node was the only member already, so nobody is removed. Start and unseal it.\n"


class _Peer(Struct):
    """One line of peers.json."""

    id: str
    address: str
    non_voter: bool = False


def recover_stores(log: LogStore, state: StateStore, *, is_dry: bool) -> str:
    """Make this survivor the only member, or only inspect it; return the report for its operator.

    Raises:
        RecoveryRejected: the cluster cannot be recovered from this node.
        StorageError: its data is corrupt, or could not be written.
        ValueError: its records are corrupt, or a newer version wrote them.
    """
    overlay = Overlay(state)
    survivor = examine(log, overlay)
    if is_dry:
        return describe(survivor) + "\n" + describe_outcome(survivor) + ADVICE
    _apply(log, overlay, survivor)
    return describe(survivor) + (DONE if survivor.removed else ALONE)


def use_peers_file(directory: Path, log: LogStore, state: StateStore) -> bool:
    """Apply a peers.json in the data directory, and rename it; return whether there was one.

    Raises:
        RecoveryRejected: its content is not supported; the message says what to do instead.
        OSError: it cannot be read or renamed.
        StorageError, ValueError: as for `recover_stores`.
    """
    files = (directory / name for name in PEERS_FILES)
    file = next((each for each in files if is_file(each)), None)
    if file is None:
        return False
    require_unmarked(directory / "state")  # A state that is marked as damaged must not become the only copy.
    try:
        peers = msgspec.json.decode(file.read_bytes(), type=list[_Peer])
    except msgspec.DecodeError as error:
        raise RecoveryRejected(f"{file} is no list of peers: {error}") from error
    overlay = Overlay(state)
    survivor = examine(log, overlay)
    node_id = survivor.identity.node_id
    is_only_voter = len(peers) == 1 and peers[0].id == node_id and not peers[0].non_voter
    if not is_only_voter:
        raise RecoveryRejected(
            f"{file} must name this node ({node_id!r}) alone, as a voter: several survivors would go on from different "
            "logs; recover the one with the highest last term and index, and let the others join again"
        )
    _apply(log, overlay, survivor, peers[0].address)
    file.rename(file.with_name(file.name + USED_SUFFIX))
    return True


def describe(survivor: Survivor) -> str:
    """Describe a survivor's log and membership for its operator."""
    identity = survivor.identity
    rows = [
        ("Node ID", identity.node_id),
        ("Cluster ID", identity.cluster_id),
        ("Last Term", survivor.last_term),
        ("Last Index", survivor.last_index),
        ("Commit Index", survivor.commit_index),
        ("Applied Index", survivor.applied_index),
    ]
    lines = [f"{name:<17}{value}" for name, value in rows]
    lines.append("Members")
    for member in survivor.record.members:
        vote = "voter" if survivor.record.is_voter(member.raft_id) else "non-voter"
        this = "  (this node)" if member.raft_id == identity.raft_id else ""
        lines.append(f"   {member.node_id}  {member.cluster_address}  {vote}{this}")
    return "\n".join(lines) + "\n"


def describe_outcome(survivor: Survivor) -> str:
    """Return what a recovery keeps, commits and loses, as exactly as this survivor can know.

    The survivor knows nothing of the other members' logs after its own commit index. They may hold more entries, or entries
    of a later term in place of the survivor's, and any of those may have been acknowledged.
    """
    commit_index = survivor.commit_index
    last_index = survivor.last_index
    removed_ids = ", ".join(member.node_id for member in survivor.removed)
    if removed_ids:
        removed = f"{removed_ids}; the cluster rejects them afterwards"
        lost = f"acknowledged writes after index {last_index}, which only the removed members hold"
        if survivor.unsure_entries:
            lost += f", and their entries of a later term instead of {_range(commit_index + 1, last_index)}"
        lost += ". This node cannot know how many"
    else:
        removed = "nobody: this node is the only member"
        lost = "nothing"
    if survivor.unsure_entries:
        committed = f"{_unsure(survivor)}, whether clients were told so or not"
    else:
        committed = "nothing else: this log ends there"
    kept = f"everything up to index {commit_index}"
    rows = [("Removed", removed), ("Kept", kept), ("Committed", committed), ("Lost", lost)]
    return "\n".join(["With -apply", *(_folded(name, text) for name, text in rows)]) + "\n"


def _folded(name: str, text: str) -> str:
    return textwrap.fill(
        text, SHOWN_COLUMNS, initial_indent=f"   {name:<14}", subsequent_indent=" " * 17, break_on_hyphens=False
    )


def _unsure(survivor: Survivor) -> str:
    count = survivor.unsure_entries
    changes = survivor.unsure_changes
    entries = "1 entry" if count == 1 else f"{count} entries"
    note = f", {changes} of the membership" if changes else ""
    span = _range(survivor.commit_index + 1, survivor.last_index)
    return f"{entries} of this log ({span}{note}) that may not have been committed"


def _range(first: int, last: int) -> str:
    return f"{first}" if first == last else f"{first} to {last}"


def _apply(log: LogStore, overlay: Overlay, survivor: Survivor, address: str = "") -> None:
    """Recover, and flush the applied entries from memory to the state on disk. An `address` replaces the node's own."""
    recover(log, overlay, survivor, address)
    job = overlay.begin_flush()
    if job is not None:
        job.run()
        overlay.finish_flush(job)
