"""Accepts the loss of a store that has gone back in time. No node can check a token then, so the store's login counts."""

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path

from conclave.client.errors import CommandError, ServerError
from conclave.cluster.external import history
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.stores.store import StoreError
from conclave.cluster.external.timing import StoreTiming
from conclave.config.reader import ConfigError, load
from conclave.config.schema import ExternalStorage
from conclave.server.external_storage import open_store
from conclave.server.options import StartFailed
from conclave.storage.errors import StorageError


def lost_index(paths: Sequence[Path], environment: Mapping[str, str], *, accepted_index: int = 0) -> int:
    """Remove the store's mark if it is the accepted one. Return the last lost entry of the mark that is left, or 0."""
    try:
        settings = load(paths, environment).config.storage
        if not isinstance(settings, ExternalStorage):
            raise CommandError("-config is only for an external store; run the command without it")
        return asyncio.run(_lost_index(settings, accepted_index))
    except (ConfigError, StartFailed, StoreError, StorageError) as error:
        raise ServerError(f"Error using the store: {error}") from error


async def _lost_index(settings: ExternalStorage, accepted_index: int) -> int:
    store = open_store(settings)
    stored = StoredLog(store, StoreTiming().call_seconds)
    try:
        head = await stored.head()
        if head and await history.record_loss(stored, head, history.Position("", 0, None), accepted_index):
            head = await stored.head()
        return head.lost_index if head else 0
    finally:
        await store.close()
