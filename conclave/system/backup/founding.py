"""Founds a cluster whose first state is that of another one: from a snapshot, or from `operator migrate`.

    bootstrap ▸ stage through the log ▸ swap ▸ finish the bootstrap

The *bootstrap* makes this node the leader of an empty cluster. It then *freezes* the log against other writes, and *stages*
the records in many entries. One last entry, the *swap*, makes them the live state (`staging.py`).

Founding needs no keys, and is the same on every storage. The node stays sealed. When it first becomes active, it replaces the
other cluster's CA and adds a key term, as after a forced restore (docs/internals/adr/0012-forced-restore.md).

An interruption leaves no partial state. An external store is uninitialised again; a data directory has an identity without
keys, and must be wiped.
"""

import asyncio
import contextlib
import uuid
from collections.abc import AsyncIterator, Callable
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.replica import Membership
from conclave.core.state.state_machine import ReplicatedState
from conclave.sdk.errors import InvalidRequest
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.overlay import FLUSH_BYTES
from conclave.system.backup.staging import IN_FLIGHT_MAX, Staging, portions_of

UNFLUSHED_BYTES_MAX: Final = 2 * FLUSH_BYTES
"""Staging waits for the disk when this much is only in memory."""
UPLOAD_STEP_BYTES: Final = 1 << 20
UPLOAD_STEP_SECONDS_MAX: Final = 30.0
"""The time limit for each `UPLOAD_STEP_BYTES` of an upload. The upload needs no token, and a node takes one at a time. So a
stalled one must end."""

TOO_SLOW: Final = "the upload is too slow: less than 1 MiB in 30 seconds; nothing has changed"


async def found_with(
    store: ReplicatedState,
    membership: Membership,
    records: AsyncIterator[Pairs],
    time_ns: int,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> None:
    """Make a detached node the only member of a new cluster with these records. An exception of `records` prevents that.

    Args:
        time_ns: the cluster's time of the records. The log starts there, so that the first unseal is like one after a stop.
            The wall clock cannot be used instead: its offset from the cluster's time cannot be read without keys, and the
            log's time never goes back.

    Raises:
        JoinRejected: the storage holds a cluster; nothing has changed.
        ClusterError, RequestError, StorageError: it was interrupted.
    """
    await membership.bootstrap(str(uuid.uuid4()))
    try:
        freeze = store.freeze(changes_keys=True)
        freeze.time_ns = time_ns
        try:
            portions = portions_of(_flushing(store, records), own={})  # The new cluster keeps no records of its own.
            await Staging(store, freeze, in_flight_max).run(portions)
        finally:
            store.thaw(freeze)
        await membership.finish_bootstrap()  # at once: an automatic seal is about to let clients write
    except Exception:
        with contextlib.suppress(ClusterError):  # A founder that goes on leading would keep others from the store.
            await membership.step_down()
        raise


async def _flushing(store: ReplicatedState, records: AsyncIterator[Pairs]) -> AsyncIterator[Pairs]:
    """Pass the records on, and wait for the disk whenever too many are only in memory."""
    async for pairs in records:
        if store.overlay.pending_bytes > UNFLUSHED_BYTES_MAX:
            await store.flush_up_to(store.overlay.applied_index)
        yield pairs


async def bounded(upload: AsyncIterator[bytes], check: Callable[[], None]) -> AsyncIterator[bytes]:
    """Yield the pieces of an upload for as long as they arrive fast enough, and `check` does not raise.

    Raises:
        InvalidRequest: it is too slow.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + UPLOAD_STEP_SECONDS_MAX
    step_bytes = 0
    while True:
        try:
            async with asyncio.timeout_at(deadline):
                piece = await anext(upload, None)
        except TimeoutError:
            raise InvalidRequest(TOO_SLOW) from None
        if piece is None:
            return
        check()
        yield piece
        step_bytes += len(piece)
        if step_bytes >= UPLOAD_STEP_BYTES:
            deadline = loop.time() + UPLOAD_STEP_SECONDS_MAX
            step_bytes = 0
