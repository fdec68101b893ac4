"""Replaces a secondary's state by that of its archive, and compares the two.

The *archive* is the primary's continuous backup: snapshots, called *bases*, and numbered *segments* with the log entries
after them. A *reload* replays these, *stages* the resulting records through this cluster's log, and then *swaps* them in
with one entry (`system/backup/staging.py`):

    fetch a base and its segments ▸ authenticate ▸ stage them with this cluster's local records ▸ swap

Unlike a restore, a reload keeps the rows of the event log, and adds no key term and no revocations. An interrupted one
changes nothing. The coroutines run on the leader, and raise `StorageError`, `RequestError` or `ClusterError`.

*Local records*, such as the role and the pairing, belong to this cluster, and must change together with the swap. So they are
changed in a *draft*: a view of the old state that is never proposed. `own_records` then copies them into the new state.

The cluster's time never goes back, except with a swap that *rewinds*. `primary_time.py` explains when a secondary needs one.
"""

import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.seal.reencryption import REENCRYPTION_KEY, Reencryption
from conclave.core.state.clock import ACCEPTED
from conclave.core.state.local_records import ARCHIVES_KEY, LocalKeys, cluster_key
from conclave.core.state.state_machine import ReplicatedState
from conclave.core.state.view import StateView
from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive, Plan
from conclave.storage.archive.replay import Replay
from conclave.storage.archive.segment import Segment
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.errors import Corrupt, UnsupportedFormat
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.store import StateReader
from conclave.system.backup.archiving.history import abandon_history
from conclave.system.backup.opening import paced, receive, replaying, unpaced
from conclave.system.backup.staging import (
    flush_new_state,
    next_chunk,
    own_records,
    portions_of,
    replacing_state,
    require_alone,
)
from conclave.system.replication.primary_time import adopt_time, receive_time
from conclave.system.replication.settings import receive_settings

log = logging.getLogger(__name__)

RELOADING: Final = "this cluster is loading its primary's state; try again"
BROKEN_OFF: Final = "leadership was lost while the primary's state was being loaded; nothing has changed, try again"
NEWER: Final = (
    "the primary runs a newer version; upgrade every node of this cluster first, "
    "and run `conclave operator upgrade finish`"
)
NOT_ALONE: Final = "only a cluster of one node can become a DR secondary; let the other nodes join afterwards"


class Fetched(NamedTuple):
    """An authenticated state from the archive, and some of its encrypted records by key; None for one that it lacks."""

    replay: Replay
    records: dict[bytes, bytes | None]


async def reload(
    vault: Vault,
    directory: Path,
    archive: Archive,
    last: Segment,
    keyring: Keyring,
    finish: Callable[[StateView], None],
) -> None:
    """Replace the state by the archive's at the end of a segment.

    Args:
        directory: for temporary files.
        keyring: the primary's, from that segment or a later one.
        finish: changes local records, which take effect with the new state.
    """
    store = vault.store
    local = LocalKeys(Barrier(keyring))
    # At its first load, a new secondary still has the keyring of its own initialization, with another name key.
    is_first = keyring.name_key != vault.serving_keys().barrier.keyring.name_key
    # `consulted` has three of the primary's encrypted records, by storage key, from which local records and the keyring
    # of the new state are derived below.
    async with fetched_with(consulted_keys(keyring), vault, directory, archive, last, keyring) as (replay, consulted):
        with replacing_state(
            vault, changes_keys=is_first, is_reload=True, reason=RELOADING, broken_off=BROKEN_OFF
        ) as staging:
            # No other write can be proposed within this block. `settle` waits until the earlier ones are applied.
            await staging.settle()
            primary_time_ns = replay.result().time_ns

            draft = vault.view(vault.serving_keys(), store.writing())
            finish(draft)
            # `for_backups` also has the key terms that have ended, which the archive's records may still use.
            primary_barrier = Barrier(keyring.for_backups())
            receive_settings(draft, primary_barrier, consulted)
            receive_time(draft, primary_barrier, consulted, primary_time_ns)
            if is_first:  # This uses the offset that `receive_time` has just stored.
                staging.rewinds = _prepare_rewind(draft, primary_time_ns)

            new_keyring = _keyring_for(keyring, consulted[REENCRYPTION_KEY])
            local_records = own_records(vault, draft.transaction, new_keyring)
            # `unpaced` reads the records in a thread without pauses, because writes are rejected until the swap.
            portions = portions_of(unpaced(store, _replicated(replay.records(), local)), local_records)
            staging.time_ns = lambda: primary_time_ns
            if is_first:
                # The first load changes the keys, which only a cluster of one node may do.
                staging.before_swap = partial(require_alone, vault, NOT_ALONE)
                with vault.changing_keyring(new_keyring):
                    await staging.run(portions)
            else:
                await staging.run(portions)
        await flush_new_state(store)
        log.info("loaded the primary's state", extra={"segment": last.header.number, "records": replay.result().count})


async def rewind(vault: Vault, time_ns: int) -> None:
    """Set this cluster's time back to the primary's, `time_ns`, if `primary_time.py` confirms that the primary was paused.

    Only a swap can set the time back, so the present state is staged again, as if it were a new one.
    """
    store = vault.store
    # A first draft, which is dropped, tells whether it is worth stopping all writes.
    is_needed = _prepare_rewind(vault.view(vault.serving_keys(), store.writing()), time_ns)
    if not is_needed:
        return
    with replacing_state(vault, is_reload=True, reason=RELOADING, broken_off=BROKEN_OFF) as staging:
        await staging.settle()
        draft = vault.view(vault.serving_keys(), store.writing())
        staging.rewinds = _prepare_rewind(draft, time_ns)
        staging.time_ns = lambda: time_ns
        local_records = own_records(vault, draft.transaction, draft.barrier.keyring)
        reader = await open_state(store)
        try:
            records = _replicated(_chunks_of(reader), LocalKeys(draft.barrier))
            await staging.run(portions_of(unpaced(store, records), local_records))
        finally:
            store.in_thread_later(reader.close)
    await flush_new_state(store)
    log.info("took the primary's time")


def _prepare_rewind(draft: StateView, time_ns: int) -> bool:
    """Prepare the local records for the primary's time, if that is behind as after a pause; return whether it is."""
    if not adopt_time(draft, time_ns):
        return False
    # After the rewind, this cluster's own archived segments would be from the future, and look like lost writes.
    abandon_history(draft)
    return True


def _keyring_for(keyring: Keyring, reencryption: bytes | None) -> Keyring:
    """Return the keyring for a loaded state. `reencryption` is that state's encrypted record `Reencryption`, if it has one.

    The primary's keyring can be later than the state, and may have ended key terms that the state's records still use. So
    the state's own record decides which key terms have ended.
    """
    with_all_terms = keyring.for_backups()
    if reencryption is None:
        return with_all_terms
    plaintext = Barrier(with_all_terms).decrypt_record(REENCRYPTION_KEY, reencryption)
    return with_all_terms.with_oldest_term(msgpack.decode(plaintext, type=Reencryption).oldest_term)


async def compare(
    vault: Vault, scope: Scope, directory: Path, archive: Archive, last: Segment
) -> Coroutine[Any, Any, bool]:
    """Begin to compare this cluster's state, which must be at the end of the segment `last`, with the archive's.

    When this returns, a reader has pinned the state, so the caller may apply further segments. The returned coroutine does
    the slow part, and tells whether the two states are equal apart from their local records.
    """
    store = vault.store
    barrier = vault.serving_keys().barrier
    local = LocalKeys(barrier)
    reader = await open_state(store)
    hashing = scope.spawn(_digest(store, _chunks_of(reader), local))
    hashing.add_done_callback(lambda _: store.in_thread_later(reader.close))  # also if the coroutine never starts

    async def is_equal() -> bool:
        digest: bytes = await hashing
        async with fetched(vault, directory, archive, last, barrier.keyring) as replay:
            return digest == await _digest(store, replay.records(), local)

    return is_equal()


def consulted_keys(keyring: Keyring) -> tuple[bytes, ...]:
    """Return the storage keys of the primary's records about its archives, its ended key terms and its clock's offset."""
    return ARCHIVES_KEY, REENCRYPTION_KEY, cluster_key(Barrier(keyring), ACCEPTED)


@contextlib.asynccontextmanager
async def fetched(
    vault: Vault, directory: Path, archive: Archive, last: Segment, keyring: Keyring
) -> AsyncIterator[Replay]:
    """Yield the authenticated state at the end of a segment."""
    async with fetched_with((), vault, directory, archive, last, keyring) as state:
        yield state.replay


@contextlib.asynccontextmanager
async def fetched_with(
    wanted_keys: Collection[bytes], vault: Vault, directory: Path, archive: Archive, last: Segment, keyring: Keyring
) -> AsyncIterator[Fetched]:
    """Like `fetched`, and pick the records with some storage keys on the way."""
    store = vault.store
    header = last.header
    picked: dict[bytes, bytes | None] = dict.fromkeys(wanted_keys)
    # The replay authenticates only its own download of this segment. The caller's copy, `last`, needs a check of its own.
    if not last.is_authentic(keyring):
        raise Corrupt(f"segment {header.number} has a wrong tag: it was changed, or written with other keys")
    async with contextlib.aclosing(fetch(archive, Plan(header, header.until_ns, header.last.index))) as pieces:
        file = await receive(vault, pieces, directory)
    try:
        with replaying(vault, file, directory) as replay:
            async for pairs in unpaced(store, replay.records()):  # A replay has its result only after a full pass.
                if wanted_keys:
                    picked.update((key, value) for key, value in pairs if key in picked)
            await store.in_thread(partial(replay.authenticate, keyring))
            if replay.result().version > vault.membership.cluster_version():
                raise UnsupportedFormat(NEWER)
            yield Fetched(replay, picked)
    finally:
        store.in_thread_later(file.close)


async def open_state(store: ReplicatedState) -> StateReader:
    """Return the applied state, which the caller closes with `in_thread_later`."""
    await store.flush_up_to(store.overlay.applied_index)
    return store.overlay.open_reader()


def _chunks_of(reader: StateReader) -> Iterator[Pairs]:
    """Return all records of a state, in chunks; `next_chunk` returns an empty one at the end."""
    return iter(partial(next_chunk, reader.pairs()), [])


async def _digest(store: ReplicatedState, records: Iterator[Pairs], local: LocalKeys) -> bytes:
    digest = hashlib.sha256()
    # `paced` reads in a thread, and pauses so that it takes half of one core at most.
    async for encoded in paced(store, (b"".join(map(msgpack.encode, it)) for it in _replicated(records, local))):
        digest.update(encoded)
    return digest.digest()


def _replicated(records: Iterator[Pairs], local: LocalKeys) -> Iterator[Pairs]:
    """Return the chunks of records without those that are local to a cluster."""
    return ([pair for pair in pairs if pair[0] not in local] for pairs in records)  # `pair[0]` is the storage key
