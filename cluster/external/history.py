"""Decides whether a node may follow a store: one that has lost acknowledged writes must not be used without notice.

A store goes back in time when an asynchronous replica is promoted, or a backup is restored. Revoked tokens would work again,
and deleted secrets return. Only a running node can notice that: it has applied an entry that the store's *head*, the record
that says where the log ends (`records.py`), does not include. The node *marks* the head by setting `lost_index` to its own
applied index. All nodes then stop, also new ones, until an operator accepts the loss of that index (`accepted_index`).

After a failover of the database, its deposed primary also shows an old head, although nothing is lost. But that server cannot
commit the mark. So while an old head has no mark, a node only waits, and needs no operator.
"""

import logging
import uuid
from typing import Final

from msgspec import Struct, structs

from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Head, Term
from conclave.cluster.features import PROTOCOL

log = logging.getLogger(__name__)

REPLACED: Final = (
    "the store no longer holds the data that this node has loaded: it was emptied or replaced, or a loss of data was "
    "accepted; check the store, then restart this node"
)
BEHIND: Final = "the store lacks acknowledged writes; it may be a former primary, or have gone back in time"
NEWER: Final = "the nodes of this cluster run a newer version; upgrade this node"


class Position(Struct, frozen=True):
    """A node's last applied entry; `cluster_id` is empty without one."""

    cluster_id: str
    index: int
    term: Term | None


def objection(head: Head | None, applied: Position) -> str:
    """Return why a node must not follow a head; empty if it may. Pure.

    Args:
        head: None if the store is empty.
        applied: the node's position from before it read the head. The head may lack a later entry without any loss.
    """
    if applied.cluster_id and (head is None or head.cluster_id != applied.cluster_id):
        return REPLACED
    if head is None:
        return ""
    if head.version > PROTOCOL:
        return NEWER
    if lost_index := head.lost_index:
        return (
            f"the store has gone back in time and lacks acknowledged writes, up to entry {lost_index}; bring back its "
            "newer data, or run `conclave operator take-over` with a node's -config, and restart all nodes"
        )
    return BEHIND if _lost_index(head, applied) else ""


async def record_loss(stored: StoredLog, head: Head, applied: Position, accepted_index: int) -> bool:
    """Mark a head that lacks applied entries, or remove a mark whose loss an operator has accepted.

    Args:
        accepted_index: the `lost_index` that the operator has accepted; 0: none.

    Returns:
        Whether a write was tried. It has no effect if the head has changed meanwhile, so the caller reads the head again.
    """
    if head.version > PROTOCOL:  # It may have fields that this node would drop.
        return False
    if not head.lost_index and (lost_index := _lost_index(head, applied)):
        await stored.swap(head, structs.replace(head, lost_index=lost_index))
        return True
    if is_accepted(head, applied, accepted_index):
        # With a new id, nodes that still have the lost entries stop without marking the head again.
        if await stored.swap(head, structs.replace(head, lost_index=0, cluster_id=str(uuid.uuid4()))):
            log.warning("accepted the store's loss of data", extra={"index": head.index, "lost_index": accepted_index})
        return True
    return False


def is_accepted(head: Head, applied: Position, accepted_index: int) -> bool:
    """Tell whether this node may remove a head's mark. Pure."""
    is_loss_accepted = head.lost_index > 0 and head.lost_index == accepted_index
    has_applied_nothing = not applied.cluster_id  # Otherwise its state may contain the lost entries.
    return is_loss_accepted and head.version <= PROTOCOL and has_applied_nothing


def _lost_index(head: Head, applied: Position) -> int:
    """Return the index of the applied entry if the store has lost it; otherwise 0."""
    is_lost = head.cluster_id == applied.cluster_id and not head.includes(applied.index, applied.term)
    return applied.index if is_lost else 0
