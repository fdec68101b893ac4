"""Lets an operator accept that an external store has lost writes, as after the restore of a database backup.

A node that notices the loss *marks* the store's *head*, the record that says where the log ends: it sets `lost_index` to the
last lost entry (`cluster/external/history.py`). All nodes then stop, so none can check a token. This module therefore works
on the store directly, and the store's credentials in the configuration are the operator's authorization.
"""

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
    """Return the index in the store's mark; 0 without a mark. With `accepted_index`, first remove a mark with that index.

    `paths` are the configuration files of a node.
    """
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
        # This command has applied no entries. So `record_loss` can only remove a mark, never set one.
        nothing_applied = history.Position(cluster_id="", index=0, term=None)
        if head and await history.record_loss(stored, head, nothing_applied, accepted_index):
            head = await stored.head()
        return head.lost_index if head else 0
    finally:
        await store.close()
