"""Opens a snapshot, or a bundle from an archive: for a restore, a loaded snapshot or a check.

    receive ▸ replay and verify ▸ stream the records, or keep them as a `StateCopy`

A *bundle* is a snapshot with the *segments* of later writes. To *replay* a file is to read the records of the state that it
ends with. The *clear* records are those for unsealing, which the keyring does not encrypt; the keyring is one of them.

Nothing of a file is used before it was read to its last byte, and authenticated if this node has its keys. The keyring of a
file is opened with the root key of its time, which the state still has. Temporary files have no names. Reading uses at most
half of one core.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Final

from msgspec import structs

from conclave.core.node.vault import Vault
from conclave.core.routing.router import Router
from conclave.core.seal.keys import Keys
from conclave.core.seal.reencryption import REENCRYPTION_KEY, Reencryption, is_before, reencrypted
from conclave.core.state.local_records import store_fixed
from conclave.core.state.router_cache import new_router
from conclave.core.state.state_machine import ReplicatedState
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest, TooLarge
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring, unwrap_keyring
from conclave.storage.barrier.seal import (
    CLEAR_KEYS,
    KEYRING_KEY,
    SEAL_CONFIG_KEY,
    SealConfig,
    authenticate,
    check_clear_records,
)
from conclave.storage.errors import Corrupt, Full, SnapshotMismatch, WrongKey
from conclave.storage.state.ranges import Pairs
from conclave.storage.state.writeset import KEY_BYTES_MIN
from conclave.system.lifecycle.unseal.root_key_rotation import earlier_root_keys
lazy from conclave.storage.archive.epochs import check_date, restored_tag
lazy from conclave.storage.archive.replay import Replay, Replayed
lazy from conclave.storage.snapshot.archive import new_spool
lazy from conclave.storage.state.scratch import Scratch, no_space

log = logging.getLogger(__name__)


DISK_RESERVE_BYTES: Final = 256 << 20
"""Disk space that a restore leaves free, because the log and the state continue to grow."""
SPACE_CHECK_BYTES: Final = 16 << 20
"""Number of uploaded bytes between two checks of the free space."""
KEY_BYTES_MAX: Final = 511
"""The longest key in the state."""
ROUTERS_MAX: Final = 64
"""Namespaces of a copy whose routers are cached."""

FOREIGN: Final = (
    "the snapshot was taken from a cluster with other keys, or after a rekey or root key rotation that this cluster lacks; "
    "stop this cluster, repeat the restore on a new node that is not initialized, and unseal that with the shares of the "
    'snapshot\'s time (see "Restore a lost cluster" in the manual). A cluster of one node also takes a file with '
    "`conclave operator raft snapshot restore -force` (snapshot-force), which replaces everything, including keys and shares"
)
NEWER: Final = (
    "a newer version wrote this snapshot; upgrade every node of this cluster, "
    "run `conclave operator upgrade finish`, then restore it"
)
NO_SPACE: Final = "there is no space on this node's disk for the snapshot"


class StateCopy:
    """The state of a verified file, with its own barrier and caches; for the event loop.

    Attributes:
        index, time_ns: of its last entry.
    """

    def __init__(self, vault: Vault, scratch: Scratch, keyring: Keyring, replayed: Replayed) -> None:
        self.scratch = scratch
        self.barrier = Barrier(keyring)
        self.index = replayed.index
        self.time_ns = replayed.time_ns
        self._vault = vault
        self._oldest_term = keyring.oldest_term
        self._routers: dict[str, Router] = {}

    def view(self) -> StateView:
        """Return its root namespace, at today's time. Writes change the copy; they must not change mounts that were read."""
        view = self._vault.pipeline.view(self.scratch, self.barrier, self._vault.store.now_ns())
        view.router_of = self._router
        return view

    def adopt(self, keyring: Keyring) -> None:
        """Write with the keyring of a restore from now on.

        That keyring may have *ended* earlier key terms, so that a barrier rejects their records. They still open in this
        copy, until `without_ended_terms` encrypts them again.
        """
        self.barrier.replace_keyring(keyring.with_oldest_term(self.barrier.keyring.oldest_term))
        self._oldest_term = keyring.oldest_term
        if keyring.full_term:
            # After a full rotation, this record tells how far the records are encrypted again. The file's own is replaced
            # with one that says: no record has an ended key term, and no re-encryption is running.
            store_fixed(self.view(), REENCRYPTION_KEY, Reencryption(keyring.oldest_term))

    def without_ended_terms(self, pairs: Pairs) -> Pairs:
        """Encrypt those records again that the adopted keyring would reject; raise `Corrupt` if one does not open."""
        term = self._oldest_term
        barrier = self.barrier
        return [
            (key, reencrypted(barrier, key, value) if is_before(term, key, value) else value) for key, value in pairs
        ]

    def _router(self, view: StateView) -> Router:
        if view.namespace.uuid not in self._routers:
            if len(self._routers) >= ROUTERS_MAX:
                self._routers.clear()
            self._routers[view.namespace.uuid] = new_router(view)
        return self._routers[view.namespace.uuid]

    def close(self) -> None:
        self.barrier.forget_plaintext()
        self._routers.clear()
        self.scratch.close()


async def open_copy(vault: Vault, file: IO[bytes], directory: Path) -> StateCopy:
    """Verify a file of this cluster, and return its state; raises like `rejecting`. The file may be closed afterwards."""
    with rejecting(), replaying(vault, file, directory) as replay:
        keyring = await verify(vault, replay, vault.serving_keys())
        assert keyring is not None, "other keys are rejected"
        return await copy_of(vault, replay, keyring, directory)


async def receive(vault: Vault, upload: AsyncIterator[bytes], directory: Path) -> IO[bytes]:
    """Store an upload in a file, which the caller closes with `in_thread_later`.

    Raises:
        TooLarge: the disk has no space for it and two more copies, as in the log and beside the live state.
    """
    spool = new_spool(directory)
    received_bytes = 0
    checked_bytes = 0
    with contextlib.ExitStack() as undo:
        undo.callback(vault.store.in_thread_later, spool.close)
        async for piece in upload:
            received_bytes += len(piece)
            if received_bytes - checked_bytes >= SPACE_CHECK_BYTES:
                checked_bytes = received_bytes
                require_space(directory, 2 * received_bytes)
            try:
                await vault.store.in_thread(partial(spool.write, piece))
            except OSError as error:
                raise TooLarge(f"the snapshot cannot be stored: {error.strerror}") from error
        require_space(directory, 2 * received_bytes)
        undo.pop_all()  # The upload has succeeded, so the file stays open.
    return spool


@contextlib.contextmanager
def rejecting(*, takes_other_keys: bool = False) -> Iterator[None]:
    """Translate the errors of a file for its client.

    Raises:
        InvalidRequest: it is not a snapshot, is corrupt, or has other keys.
        TooLarge: the disk is full.
    """
    try:
        yield
    except (Corrupt, SnapshotMismatch) as error:
        raise InvalidRequest(str(error)) from error
    except WrongKey as error:
        log.warning("rejected a snapshot", extra={"reason": str(error)})
        # `FOREIGN` advises a forced restore, which does not help if other keys were accepted already.
        raise InvalidRequest(str(error) if takes_other_keys else FOREIGN) from error
    except Full as error:
        raise TooLarge(NO_SPACE) from error


@contextlib.contextmanager
def replaying(vault: Vault, file: IO[bytes], directory: Path) -> Iterator[Replay]:
    """Yield the reader of a file, for the store's thread."""
    replay = Replay(file, directory)
    try:
        yield replay
    finally:
        vault.store.in_thread_later(replay.close)


async def verify(vault: Vault, replay: Replay, keys: Keys | None, *, takes_other_keys: bool = False) -> Keyring | None:
    """Read a whole file, and return the keyring of its records; None for an accepted one of another cluster.

    Args:
        keys: of this cluster; None if there is none yet.
        takes_other_keys: accept a file that these keys cannot open, as a forced restore and a new node do.

    Raises:
        Corrupt, SnapshotMismatch: it is corrupt, or contains invalid records.
        WrongKey: its keys are not those of this cluster, or its seal does not match them.
        Full: there is no space to replay it.
    """
    # A rotation may replace the present root key during the check, or may already have been proposed. So `keys.root_keys`
    # are noted now, together with the earlier root keys in the state.
    earlier = (*earlier_root_keys(vault.view(keys, vault.store.reading()), keys), *keys.root_keys) if keys else ()
    clear: dict[bytes, bytes] = {}
    async for pairs in paced(vault.store, replay.records()):
        for key, value in pairs:
            if not KEY_BYTES_MIN <= len(key) <= KEY_BYTES_MAX:
                raise Corrupt("snapshot: a record has a key of a wrong length")
            if key in CLEAR_KEYS:
                clear[key] = value
    if not clear.get(KEYRING_KEY):
        raise WrongKey("the snapshot has no keyring")
    # There are three kinds of files. This cluster's own has a keyring that one of its root keys opens. An earlier primary's
    # has another root key, but replication has given this cluster the keyring. Any other file cannot be authenticated.
    #
    #   file                    result without `takes_other_keys`           result with it
    #   this cluster's          the file's keyring                          the file's keyring
    #   an earlier primary's    this cluster's keyring on a primary;        this cluster's keyring after a full rotation;
    #                           otherwise `WrongKey`                        otherwise None
    #   any other               `WrongKey`                                  None
    keyring = _own_keyring(clear[KEYRING_KEY], keys, earlier) if keys else None
    if keyring is not None:
        await vault.store.in_thread(partial(replay.authenticate, keyring))
    elif takes_other_keys:
        check_clear_records(clear)  # Otherwise, no shares could unseal the state.
        # After a full rotation, an earlier primary's file must not pass as another cluster's. Its keys would replace this
        # cluster's, and so bring back those that the rotation has ended.
        if keys and keys.barrier.keyring.full_term:
            with contextlib.suppress(WrongKey, SnapshotMismatch):
                keyring = await _shared_keyring(vault.store, replay, keys.barrier.keyring.for_backups())
    elif keys and vault.role.is_primary:
        keyring = await _shared_keyring(vault.store, replay, keys.barrier.keyring.for_backups())
    else:
        raise WrongKey("the snapshot's keyring belongs to another root key than those of this cluster")
    if replay.result().version > vault.membership.cluster_version():
        raise SnapshotMismatch(NEWER)
    if keys and keyring and replay.last_segment and not takes_other_keys:
        # A bundle's last segment must be authenticated by a key of its date, not by one that had been replaced by then.
        check_date(replay.last_segment.tag(), replay.result().date_ns, keyring, keys.barrier.keyring.epochs)
    return keyring


def records_with_tag(replay: Replay) -> Iterator[Pairs]:
    """Yield the records of a verified file whose keys this node lacks, with the seal's configuration last.

    The *tag* of a bundle's last segment authenticates its segments, but cannot be checked without the keys. So it is added
    to the seal's configuration, and the node checks it when it is unsealed.
    """
    clear: dict[bytes, bytes] = {}
    for pairs in replay.records():
        clear.update((key, value) for key, value in pairs if key in CLEAR_KEYS)
        yield [(key, value) for key, value in pairs if key != SEAL_CONFIG_KEY]
    config = clear[SEAL_CONFIG_KEY]
    if replay.last_segment is not None:
        tag = restored_tag(replay.last_segment, replay.result().date_ns, clear[KEYRING_KEY])
        config = structs.replace(SealConfig.decode(config), restored_tag=tag).encode()
    yield [(SEAL_CONFIG_KEY, config)]


async def clear_records(vault: Vault, replay: Replay) -> dict[bytes, bytes]:
    """Return the records for unsealing a verified file."""
    clear: dict[bytes, bytes] = {}
    async for pairs in paced(vault.store, replay.records()):
        clear.update((key, value) for key, value in pairs if key in CLEAR_KEYS)
    return clear


async def _shared_keyring(store: ReplicatedState, replay: Replay, keyring: Keyring) -> Keyring:
    """Return this cluster's keyring if it opens all of an earlier primary's file, which has another root key."""
    await store.in_thread(partial(replay.authenticate, keyring))
    barrier = Barrier(keyring)
    async for pairs in paced(store, replay.records()):
        try:
            await store.in_thread(partial(authenticate, barrier, pairs))
        except Corrupt as error:
            raise WrongKey("the snapshot has a key term that this cluster lacks") from error
    return keyring


def _own_keyring(wrapped: bytes, keys: Keys, earlier: Sequence[bytes]) -> Keyring | None:
    # This returns the file's keyring if a present or earlier root key of this cluster opens it, and otherwise None.
    for root_key in (keys.root_key, *reversed(earlier)):
        try:
            keyring = unwrap_keyring(root_key, wrapped)
        except WrongKey:
            continue
        # The name key hashes the names of records. With another one, the file's records have other storage keys.
        if keyring.name_key != keys.barrier.keyring.name_key:
            raise WrongKey("the snapshot's keyring has another name key")
        return keyring
    return None


async def copy_of(vault: Vault, replay: Replay, keyring: Keyring, directory: Path) -> StateCopy:
    """Return the state of a verified file."""
    with no_space(), contextlib.ExitStack() as undo:
        scratch = Scratch(directory)
        undo.callback(vault.store.in_thread_later, scratch.close)
        async for pairs in paced(vault.store, replay.records()):
            await vault.store.in_thread(partial(scratch.extend, pairs))
            require_space(directory, needed_bytes=0)  # The disk must keep its reserve.
        undo.pop_all()
    return StateCopy(vault, scratch, keyring, replay.result())


def require_space(directory: Path, needed_bytes: int) -> None:
    """Raise `TooLarge` unless `has_space`."""
    if not has_space(directory, needed_bytes):
        raise TooLarge(NO_SPACE)


def has_space(directory: Path, needed_bytes: int) -> bool:
    """Whether a disk can take this much, and still has its reserve."""
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize >= DISK_RESERVE_BYTES + needed_bytes


async def paced[T](store: ReplicatedState, pieces: Iterator[T]) -> AsyncIterator[T]:
    """Iterate in the thread for reading, and pause after each piece for as long as it took: half of one core at most."""
    loop = asyncio.get_running_loop()
    while True:
        began = loop.time()
        piece = await store.in_thread(lambda: next(pieces, None))
        if piece is None:
            return
        seconds = loop.time() - began
        yield piece
        await asyncio.sleep(seconds)


async def unpaced[T](store: ReplicatedState, pieces: Iterator[T]) -> AsyncIterator[T]:
    """Iterate in the thread for reading, without pauses, because writers wait."""
    while (piece := await store.in_thread(lambda: next(pieces, None))) is not None:
        yield piece
