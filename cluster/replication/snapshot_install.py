"""Replaces this node's state by a snapshot, so that a crash between any two steps loses nothing.

The state and the log are separate stores, so no transaction can replace both. The steps are:

1. The caller fetches the snapshot into a second LMDB environment beside the state, called the *installation*.
2. The state machine finishes the flush that is in progress.
3. The snapshot's index and term are stored as an *intent*, in `Identity.installing`. The identity is this node's own record,
   which is kept with the log.
4. The installation replaces the state.
5. The log is reset to start after the snapshot. The same job clears the intent.

Until the log has been reset, nothing after the snapshot is written or applied. So if a node starts and finds an intent, its
state is either still the old one or exactly the snapshot. `recovery` then drops the intent, or performs the last step.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import structs

from conclave.cluster.membership.records import Identity, encode_identity
from conclave.cluster.raft import HardState, SnapshotMeta
from conclave.cluster.replica import StateMachine
from conclave.cluster.replication.persistence import Job, Reset, SaveIdentity, Writer
from conclave.storage.state.store import StateStore
from conclave.storage.wal.store import HardStateRecord

NOTHING: Final = (0, 0)
"""The value of `Identity.installing` when there is no intent."""
READER_POLL_SECONDS: Final = 0.05
SWAP_DESCRIPTORS: Final = 16
"""The swap starts only when this many file descriptors are free, because a failed swap cannot be repeated.

The swap itself needs only a few, but other threads may take some meanwhile.
"""


async def written(writer: Writer, job: Job) -> None:
    """Wait until a job is durable. If the disk fails, this never returns; the writer's owner learns of the fault."""
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(job, lambda: None if future.done() else future.set_result(None))
    await future


async def install(
    meta: SnapshotMeta,
    hard_state: HardState,
    *,
    identity: Identity,
    state: StateStore,
    machine: StateMachine,
    writer: Writer,
    close_readers: Callable[[], Awaitable[None]],
) -> None:
    """Replace state and log by a completely fetched snapshot.

    Args:
        meta: the log position of the snapshot.
        hard_state: stored with the new log.
        identity: this node's stored identity.
        state: holds the completed installation.
        machine: notified before and after.
        writer: of the log environment.
        close_readers: closes the open readers of the old state.
    """
    await machine.prepare_replacement()
    intent = structs.replace(identity, installing=(meta.index, meta.term))
    await written(writer, SaveIdentity(encode_identity(intent)))
    await swap_state(state, machine, close_readers)
    record = (hard_state.term, hard_state.vote, max(hard_state.commit, meta.index))
    await written(writer, _reset((meta.index, meta.term), record, identity))


async def swap_state(state: StateStore, machine: StateMachine, close_readers: Callable[[], Awaitable[None]]) -> None:
    """Make the completed installation the state, after `machine.prepare_replacement`."""
    await close_readers()
    # A reader stays open while the old state is being saved to a file. No event tells when it is closed, or when
    # descriptors become free, so this polls.
    while state.has_readers or not _has_free_descriptors():
        await asyncio.sleep(READER_POLL_SECONDS)
        await close_readers()  # A member may have asked for a snapshot meanwhile.
    # On the loop, although it blocks on the disk: no read may find the state missing or half replaced.
    state.install(is_copy=True)  # This marks the state as received from another member; see `StateStore.is_copy`.
    machine.state_replaced()


def recovery(identity: Identity, applied: tuple[int, int], hard_state: HardStateRecord) -> Job | None:
    """Return the job to write first after a crash in the middle of `install`; None if there was none.

    Args:
        identity: the stored one.
        applied: index and term of the state.
        hard_state: the stored one.
    """
    if identity.installing == NOTHING:
        return None
    finished = structs.replace(identity, installing=NOTHING)
    if applied != identity.installing:
        return SaveIdentity(encode_identity(finished))  # the old state is in place: nothing has happened
    index, snapshot_term = applied
    term, vote, commit = hard_state
    if term < snapshot_term:
        # This node knew of the snapshot's term, but had not stored it yet. The stored vote is of an earlier term.
        term = snapshot_term
        vote = 0
    return _reset(applied, (term, vote, max(commit, index)), finished)


def _has_free_descriptors() -> bool:
    with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
        for _ in range(SWAP_DESCRIPTORS):
            opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        return True
    return False


def _reset(place: tuple[int, int], hard_state: HardStateRecord, identity: Identity) -> Reset:
    return Reset(*place, hard_state, encode_identity(structs.replace(identity, installing=NOTHING)))
