"""Treats `raft recover` and an accepted data loss of a store like a restore: open approvals end, and CRL numbers jump.

A *recovery* (`raft recover`) restarts a cluster that has lost its majority. An *accepted loss* is an operator's decision to
continue on an external store that has lost data.

Both can lose writes, but both happen without keys, so they cannot record that in the state. They leave other traces: a
recovery raises the Raft term by at least `TERM_STEP`, and an accepted loss changes the cluster id of the consensus layer. The
active node compares the term and the id with a record that is not replicated to secondaries (`core/state/local_records.py`).
It renews that record long before ordinary elections could add up to `TERM_STEP`.

Scheduled work in external systems waits only if a recovery has removed members, which may have had later writes.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Final

from msgspec import Struct

from conclave.cluster.errors import ClusterError
from conclave.cluster.membership.recovery import LOSSLESS_TERM_STEP, TERM_STEP
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.clock import note_restore
from conclave.core.state.local_records import CONSENSUS_KEY, read_fixed, store_fixed
from conclave.core.state.loss import Loss, read_loss, store_loss
from conclave.core.state.role import read_role
from conclave.core.state.view import StateView
from conclave.sdk.errors import Unavailable
from conclave.system.lifecycle.info import cluster_info_of

RENEWAL_TERMS: Final = TERM_STEP // 10
RETRY_SECONDS: Final = 0.1


class Consensus(Struct, array_like=True, frozen=True):
    """The record `CONSENSUS_KEY`. Without it, the values are those of the founding. New fields go last, with defaults."""

    cluster_id: str
    term: int = 0


def notice_lost_writes(node: LocalNode, scope: Scope, done: Callable[[], None]) -> Coroutine[Any, Any, None] | None:
    """Check for lost writes when this node becomes active, and propose the resulting records.

    The first attempt runs within this call, so that the records precede every request. The next leader repeats a
    lost proposal.

    Args:
        done: called when a proposal has its result.

    Returns:
        None, or a coroutine that retries if the first attempt has failed.
    """

    def attempt() -> bool:
        """Return False if this node cannot write at the moment."""
        with contextlib.suppress(ClusterError, Unavailable):
            view = node.writing(scope)
            has_changes = _compare_and_record(view, Consensus(node.membership.cluster_id, node.replica.term))
            if has_changes:
                node.propose(scope, view, lambda _: done())
            return True
        return False

    async def retry() -> None:
        while not attempt():  # noqa: ASYNC110  # rare, and without an event
            await asyncio.sleep(RETRY_SECONDS)

    return None if attempt() else retry()


def _compare_and_record(view: StateView, now: Consensus) -> bool:
    """Record a loss, or renew the stored term if that is due; return whether anything was written."""
    info = cluster_info_of(view)
    known = read_fixed(view, CONSENSUS_KEY, Consensus) or Consensus(info.id if info else now.cluster_id)
    is_lost = now.cluster_id != known.cluster_id or now.term >= known.term + TERM_STEP
    if not is_lost and now.term < known.term + RENEWAL_TERMS:
        return False
    store_fixed(view, CONSENSUS_KEY, now)
    if is_lost and not read_role(view).is_secondary:  # A secondary replays the lost writes.
        note_restore(view)
        # A recovery adds `TERM_STEP` (1,000) to the term if it removes members, and otherwise `LOSSLESS_TERM_STEP` (100,000).
        # The remainder ignores the latter: a rise of 100,002 means that no member was removed, and 101,002 that some were.
        has_removed = now.cluster_id == known.cluster_id and (now.term - known.term) % LOSSLESS_TERM_STEP >= TERM_STEP
        # A cluster that is known to lack archived writes may be stopped (`core/state/loss.py`). A recovery must not end that.
        if has_removed and not read_loss(view).lacks:
            store_loss(view, Loss(is_recovered=True, recovered_ns=view.now_ns))
    return True
