"""A *drill* proves that a backup can be restored. It runs a temporary node inside the command's own process.

The node restores the backup as a new cluster would:

    restore ▸ unseal ▸ authenticate the file ▸ decrypt each record ▸ count

The restored state has production's leases, audit devices and archives. So the node has no socket, and starts no work that
could use them. Its only call is that to the key service of an automatic seal, for one decryption.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Final, override

from conclave.cluster.errors import ClusterError
from conclave.config.addresses import Addresses
from conclave.config.schema import FileStorage, ServerConfig
from conclave.config.seals import Seal
from conclave.core.levels import Level, Work
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.migration.errors import Unreadable
from conclave.migration.shares import ShareSeal
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.server.drill.contents import Contents, contents_of
from conclave.server.options import StartFailed
from conclave.server.storages import NodeStorage, open_node_storage
from conclave.storage.barrier.seal import SealConfig
from conclave.storage.errors import SnapshotMismatch, StorageError
from conclave.system.assembly import NodeOptions, VaultNode
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.seals import load_service
from conclave.system.lifecycle.unseal.opening import Opening

PIECE_BYTES: Final = 1 << 20
WRONG_KEYS: Final = (
    "these keys do not open the backup; it needs those of its time, and of the cluster that was the primary then"
)
NO_SEAL: Final = (
    'the backup has seal "{type}", and recovery keys do not open it; pass a file with that block as -seal-config'
)
_UNUSED_ADDRESSES: Final = Addresses("", "backup-drill:0", ("127.0.0.1", 0))


class DrillFailed(Exception):
    """The backup cannot be restored or opened; the message says why."""


def drill(file: Path, directory: Path, seals: Sequence[Seal], shares: Callable[[int], Sequence[bytes]]) -> Contents:
    """Restore a file into a new directory, which the caller deletes; raises `DrillFailed`.

    Args:
        seals: the configured `seal` blocks, for a backup with an automatic seal.
        shares: called if the backup needs key shares; it gets the threshold, and returns the shares. It is called outside
            the event loop, so it may prompt.
    """
    config = ServerConfig(storage=FileStorage(path=str(directory)), listener=())
    try:
        with (
            _without_log(),
            file.open("rb") as source,
            contextlib.closing(open_node_storage(config, _UNUSED_ADDRESSES)) as storage,
            asyncio.Runner() as runner,
        ):
            node = runner.run(_new_node(storage))
            try:
                seal = runner.run(_restore(node, source))
                if seal.is_automatic:
                    key = runner.run(_stored_key(seal, seals))
                else:
                    key = ShareSeal(shares(seal.secret_threshold), seal.secret_threshold, "the backup").unseal_key
                return runner.run(_examine(node, source, key))
            finally:
                runner.run(node.stop())
    except (ClusterError, RequestError, StartFailed, StorageError, Unreadable) as error:
        raise DrillFailed(str(error)) from error


class _IdleNode(VaultNode):
    """A node whose only work is to hold its keys. Work that is later added to `VaultNode.work` does not start here."""

    @override
    def work(self) -> list[Work]:
        return [Work(Level.UNSEALED, "keys", self.vault.hold_keys)]


async def _new_node(storage: NodeStorage) -> VaultNode:
    info = NodeInfo(storage.node_id, "", takes_joins=False)
    options = NodeOptions(info=info, engines=ENGINES, methods=METHODS, directory=storage.directory, is_paused=True)
    return _IdleNode(options, storage.state, storage.new_node)


async def _restore(node: VaultNode, source: IO[bytes]) -> SealConfig:
    async def pieces() -> AsyncIterator[bytes]:
        while piece := source.read(PIECE_BYTES):
            yield piece

    await node.start()
    await node.snapshots.found(pieces(), node.lifecycle)
    seal = node.lifecycle.status.seal_config()
    assert seal is not None, "a restore checks the records of the seal"
    return seal


async def _stored_key(seal: SealConfig, blocks: Sequence[Seal]) -> bytes:
    """Return the unseal key from the key service of an automatic seal.

    Disabled blocks count, too, because a backup from before a seal migration needs the old seal.
    """
    stored = seal.stored_key
    services = [load_service(block) for block in blocks if block.type == seal.type]
    if stored is None or not services:
        raise DrillFailed(NO_SEAL.format(type=seal.type))
    matching = (each for each in services if each.fingerprint == stored.fingerprint)
    service = next(matching, services[0])
    return await service.fetch(stored)


async def _examine(node: VaultNode, source: IO[bytes], unseal_key: bytes) -> Contents:
    vault = node.vault
    try:
        await Opening(vault, opens=lambda: None, compares=False).open(unseal_key)
    except InvalidRequest as error:
        vault.store.gate.require_intact()  # If the state is corrupt, this raises that error, so the keys are not blamed.
        cause = error.__cause__
        raise DrillFailed(str(cause) if isinstance(cause, SnapshotMismatch) else WRONG_KEYS) from error
    source.seek(0)
    record_count = await node.snapshots.check(source)
    # The scrubber decrypts each record, a few in each step, and raises for a damaged one. A step returns 0 at the end.
    while vault.scrubber.step():  # noqa: ASYNC110  (the sleep only lets Ctrl-C in)
        await asyncio.sleep(0)
    return await contents_of(vault.reading(), record_count)


@contextlib.contextmanager
def _without_log() -> Iterator[None]:
    """Keep the node's warnings from the terminal, where they would seem to be about production."""
    # `logging` prints warnings to standard error only if it finds no handler at all, so one that does nothing suffices.
    root = logging.getLogger()
    handler = logging.NullHandler()
    root.addHandler(handler)
    try:
        yield
    finally:
        root.removeHandler(handler)
