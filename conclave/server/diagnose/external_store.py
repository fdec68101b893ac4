"""The checks of `operator diagnose` for an external store, and for the directory in which a node caches its state.

They read only the store's *head*, its record of the cluster and of the end of the log, and its state of compaction. They
change no record.
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from conclave.cluster.external import history
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Head
from conclave.cluster.external.stores.store import StoreError
from conclave.config.schema import ExternalStorage
from conclave.server.diagnose.machine import write_problem
from conclave.server.diagnose.results import Result, Status
from conclave.server.directories import CACHE_PREFIX, cache_parent
from conclave.server.external_storage import open_store
from conclave.server.options import StartFailed
from conclave.storage.errors import StorageError

READ_SECONDS_MAX: Final = 5.0


def check(settings: ExternalStorage, name: str) -> Iterator[Result]:
    """Check that a node with these settings could create its cache, and follow the store. `name` labels the results."""
    if problem := write_problem(cache_parent(settings.cache_path) / CACHE_PREFIX, creates_directories=True):
        yield Result(name, Status.FAIL, problem, "Set cache_path to a directory that the server's user can write.")
    try:
        head, compaction_problem = asyncio.run(_read(settings))
    except (StartFailed, StoreError, StorageError) as error:
        yield Result(name, Status.FAIL, f'storage "{settings.name}": {error}')
        return
    nothing_applied = history.Position(cluster_id="", index=0, term=None)  # as on a new node
    if head is None or not head.is_founded:
        yield Result(name, Status.OK, "the store is reachable, and has no data of a cluster yet")
    elif head.lost_index and head.lost_index == settings.accept_data_loss:
        # A node has found that the store lost entries. That stops all nodes, unless the configuration accepts this loss.
        yield Result(name, Status.WARN, f"the store lacks writes up to entry {head.lost_index}, as accepted")
    elif objection := history.objection(head, nothing_applied):
        yield Result(name, Status.FAIL, objection)
    else:
        yield Result(name, Status.OK, f"the store is reachable, and holds a cluster up to entry {head.index}")
    if compaction_problem:
        yield Result(name, Status.WARN, compaction_problem)


async def _read(settings: ExternalStorage) -> tuple[Head | None, str]:
    store = open_store(settings)
    stored = StoredLog(store, READ_SECONDS_MAX)
    # `StoredLog` logs a failed call. The report has that fault already, so the log line must not be printed as well.
    logging.getLogger(StoredLog.__module__).addHandler(logging.NullHandler())
    try:
        return await stored.head(), await asyncio.wait_for(store.compaction_problem(), READ_SECONDS_MAX)
    except (StoreError, TimeoutError) as error:
        raise StoreError(stored.fault or str(error) or "no response") from error
    finally:
        await store.close()
