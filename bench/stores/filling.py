"""Fills the store of a stopped cluster with many secrets, much faster than the API would.

A real node writes two secrets. Their records are copied, with other names and passwords, and encrypted with the cluster's
keys: one version of each secret into a checkpoint, and second versions of random secrets into the log after it. Each entry is
a batch of its own, as under a light load, which makes the log slowest to read.
"""

import base64
import contextlib
import os
import random
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import structs

from bench.harness.clusters import Cluster
from conclave.cluster.external import records
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import DATA_KEYS, ROW_OVERHEAD_BYTES, Batch, Checkpoint, Head
from conclave.cluster.external.stores.store import Store
from conclave.core.state.view import AREA_LOGICAL
from conclave.storage.barrier.cipher import ROOT, Barrier
from conclave.storage.barrier.keyring import unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY, ROOT_KEY_KEY, unwrap_root_key
from conclave.storage.barrier.tree import Directory
from conclave.storage.snapshot.stream import SNAPSHOT_ID_BYTES, Stream
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import LmdbState
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet

LOG_SHARE: Final = 0.25
"""The size of the log, relative to the checkpoint. It is the mean, because the next checkpoint is due at a half."""
CHUNKS_AT_ONCE: Final = 4
BATCHES_AT_ONCE: Final = 120
"""Within etcd's limits for a request."""
CALL_SECONDS: Final = 60.0


class Originals(NamedTuple):
    """What is needed to find and decrypt the secrets that a real node wrote."""

    mount_uuid: str
    unseal_key: bytes


class Filled(NamedTuple):
    """The content of a store.

    Attributes:
        state_bytes: the size of the checkpoint.
        entries: in the log after it.
        last_changed, unchanged: the numbers of the secret in the last entry, and of one in no entry.
    """

    state_bytes: int
    entries: int
    last_changed: int
    unchanged: int


def path_of(number: int) -> str:
    """Return the API's path of a secret."""
    return f"secret/data/many/{number}"


def password_of(number: int, version: int) -> str:
    """Return the password in a version of a secret; all have 100 characters."""
    return f"{version}-{number:098}"


def write_originals(cluster: Cluster) -> Originals:
    """Write secret 0 with one version, and secret 1 with two."""
    for number, version in ((0, 1), (1, 1), (1, 2)):
        data = {"password": password_of(number, version), "username": "bench"}
        cluster.request("POST", path_of(number), {"data": data})
    uuid = cluster.request("GET", "sys/mounts/secret").json()["data"]["uuid"]
    return Originals(uuid, base64.b64decode(cluster.key))


async def fill(driver: Store, originals: Originals, count: int, scratch: Path) -> Filled:
    """Give a store secrets 0 to `count - 1`, and close its driver; `scratch` is a directory for the state."""
    try:
        with contextlib.closing(LmdbState(scratch)) as state:
            return await _fill(StoredLog(driver, CALL_SECONDS), state, originals, count)
    finally:
        await driver.close()


async def _fill(stored: StoredLog, state: LmdbState, originals: Originals, count: int) -> Filled:
    head, overlay = await stored.head(), Overlay(state)
    assert head is not None, "a node has founded the cluster"
    async for batch in stored.batches(1, head.index):
        for index, data in enumerate(batch.entries, batch.first_index):
            overlay.apply(index, batch.term.number, data)
    job = overlay.begin_flush()
    assert job is not None, "the log has entries"
    job.run()
    overlay.finish_flush(job)
    copier = _Copier(overlay, originals)
    state.flush(dict(copier.write_set(range(count), 1).puts), job.applied)

    head = await _swap(stored, head, head, deleted=DATA_KEYS)
    with contextlib.closing(state.open_reader()) as reader:
        chunks = enumerate(Stream(reader, os.urandom(SNAPSHOT_ID_BYTES)).chunks())
        pairs = ((records.chunk_key(number), chunk) for number, chunk in chunks)
        head, chunk_count, state_bytes = await _put(stored, head, pairs, CHUNKS_AT_ONCE)

    numbers = random.Random(1).sample(range(count), count)
    batches = _batches(head, (copier.write_set([number], 2) for number in numbers), LOG_SHARE * state_bytes)
    head, entries, log_bytes = await _put(stored, head, batches, BATCHES_AT_ONCE)
    filled = structs.replace(
        head,
        checkpoint=Checkpoint(head.index, 0, chunk_count, state_bytes),
        trimmed_index=head.index,
        index=head.index + entries,
        committed=head.index + entries,
        log_bytes=log_bytes + entries * ROW_OVERHEAD_BYTES,
    )
    await _swap(stored, head, filled)
    return Filled(state_bytes, entries, numbers[entries - 1], numbers[entries])


class _Copier:
    """Makes secrets from the records of the originals."""

    def __init__(self, overlay: Overlay, originals: Originals) -> None:
        root_key, keyring = (overlay.get(key, uncommitted=False) or b"" for key in (ROOT_KEY_KEY, KEYRING_KEY))
        self._overlay = overlay
        self._barrier = Barrier(unwrap_keyring(unwrap_root_key(originals.unseal_key, root_key), keyring))
        self._directory_id = self._barrier.descend(ROOT, f"{AREA_LOGICAL}/{originals.mount_uuid}/meta/many/")
        directory = Directory(Transaction(overlay, uncommitted=False), self._barrier, self._directory_id)
        self._records = [directory.get(name) for name in ("0", "1")]

    def write_set(self, numbers: Iterable[int], version: int) -> WriteSet:
        """Return the records of secrets with this many versions."""
        original, record = version - 1, self._records[version - 1]
        assert record is not None, "the kv engine keeps a secret in meta/PATH"
        digits = password_of(original, 1)[1:].encode()  # the same in each version
        transaction = Transaction(self._overlay, uncommitted=True)
        directory = Directory(transaction, self._barrier, self._directory_id)
        for number in numbers:
            directory.put(str(number), record.replace(digits, password_of(number, 1)[1:].encode()))
        write_set = transaction.write_set(self._overlay.now_ns)
        assert write_set is not None, "there is at least one number"
        return write_set


def _batches(head: Head, write_sets: Iterable[WriteSet], free_bytes: float) -> Iterator[tuple[str, bytes]]:
    """Yield the keys and values that continue a head's log, until it has this size."""
    for index, write_set in enumerate(write_sets, head.index + 1):
        batch = records.encode(Batch(head.term, index, [write_set.encode()]))
        free_bytes -= len(batch) + ROW_OVERHEAD_BYTES
        if free_bytes < 0:
            return
        yield records.batch_key(index), batch


async def _put(
    stored: StoredLog, head: Head, pairs: Iterator[tuple[str, bytes]], at_once: int
) -> tuple[Head, int, int]:
    """Store keys; return the new head, their number, and the size of their values."""
    count = size_bytes = 0
    while puts := list(islice(pairs, at_once)):
        head = await _swap(stored, head, head, puts)
        count, size_bytes = count + len(puts), size_bytes + sum(len(value) for _, value in puts)
    return head, count, size_bytes


async def _swap(
    stored: StoredLog,
    old: Head,
    new: Head,
    puts: Sequence[tuple[str, bytes]] = (),
    deleted: tuple[str, str] | None = None,
) -> Head:
    head = await stored.swap(old, new, puts, deleted)
    assert head is not None, "no node runs"
    return head
