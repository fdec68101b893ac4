"""The writing side of `operator migrate`, which copies a stopped cluster's encrypted records to an empty storage.

A temporary node without listeners founds a new cluster in that storage, with the records from `source.py`. It does so as for
the restore of a backup (`system/backup/founding.py`), and is never unsealed.
"""

import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from conclave.cluster.membership.records import decode_identity
from conclave.cluster.replica import NodeState
from conclave.config.addresses import API_PORT, Addresses, join
from conclave.config.schema import AnyStorage, ExternalStorage, MigrationConfig, ServerConfig
from conclave.formats.files import exists
from conclave.server.moving.common import MigrationFailed, failing_as, new_machine, offline_store
from conclave.server.storages import open_node_storage, open_storage
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.overlay import Overlay
from conclave.system.backup.founding import found_with

BLOCK: Final = "storage_destination"  # of the configuration file; messages start with it
NOT_EMPTY: Final = f"{BLOCK} is not empty: it holds a cluster, which a migration never replaces"
UNFINISHED: Final = (
    f"{BLOCK} is not empty: it holds a node without data, as an interrupted migration leaves it; "
    "wipe {directory}, and run the command again"
)
NO_ADDRESS: Final = "operator-migrate:0"
"""The temporary node's address on an external store. It is no real one, so that it takes no running node's place there."""
LOOPBACK: Final = "127.0.0.1"


async def require_empty(settings: AnyStorage) -> None:
    """Check that a storage holds no cluster, without starting a node on it.

    Raises:
        MigrationFailed: it holds one, or cannot be opened.
    """
    with failing_as(BLOCK):
        if isinstance(settings, ExternalStorage):
            async with offline_store(settings) as store:
                if await store.founded_head() is not None:
                    raise MigrationFailed(NOT_EMPTY)
        else:
            _require_empty_directory(settings)


def _require_empty_directory(settings: AnyStorage) -> None:
    directory = settings.data_directory
    if directory is None or not exists(directory) or not any(directory.iterdir()):
        return
    log_store, state = open_storage(ServerConfig(storage=settings, listener=()))
    with contextlib.closing(log_store), contextlib.closing(state):
        if state.get(KEYRING_KEY) is not None:  # Every initialised cluster has a keyring.
            raise MigrationFailed(NOT_EMPTY)
        # A node has a Raft id once it has founded or joined a cluster.
        if (stored := log_store.get_identity()) and decode_identity(stored).raft_id:
            raise MigrationFailed(UNFINISHED.format(directory=directory))


async def write(config: MigrationConfig, records: AsyncIterator[Pairs], time_ns: int, in_flight_max: int) -> str:
    """Found a cluster with these records, and return the id of its node. After a failure, the destination is empty again.

    `time_ns` is the cluster's time of the records. `in_flight_max` limits the log entries in flight.

    Raises:
        MigrationFailed: it has failed.
    """
    settings = config.storage_destination
    # `stack` stops the node in any case. After that, `undo` removes the node's data, unless all has succeeded.
    with failing_as(BLOCK), contextlib.ExitStack() as undo:
        async with contextlib.AsyncExitStack() as stack:
            storage = open_node_storage(ServerConfig(storage=settings, listener=()), _addresses(config))
            stack.callback(storage.close)
            machine = new_machine(Overlay(storage.state))
            stack.push_async_callback(machine.stop)
            # The lambda authenticates records for a checkpoint. It accepts none: only an unsealed node writes checkpoints.
            node = storage.new_node(machine, lambda _index, _pairs: False)
            machine.connect(node)
            machine.start()
            stack.push_async_callback(node.stop, hand_over=False)
            await node.start()
            if node.node_state is not NodeState.DETACHED:  # A detached node belongs to no cluster yet.
                raise MigrationFailed(NOT_EMPTY)
            undo.callback(_remove_data, settings.data_directory)
            await found_with(machine, node, records, time_ns, in_flight_max)
            # The records were staged, and the entry at `swapped_at` has made them the state. Write that to the disk.
            await machine.flush_up_to(machine.overlay.swapped_at)
        undo.pop_all()
    return storage.node_id


def _addresses(config: MigrationConfig) -> Addresses:
    """Return the temporary node's addresses.

    With a data directory, its cluster address is `cluster_addr`. But it needs no peer, so it listens on any free port.
    """
    url = urlsplit(config.cluster_addr)
    own = join(url.hostname or LOOPBACK, url.port or API_PORT + 1)
    is_external = config.storage_destination.data_directory is None
    return Addresses(api="", cluster=NO_ADDRESS if is_external else own, cluster_listen=(LOOPBACK, 0))


def _remove_data(directory: Path | None) -> None:
    # An external store has no directory, and needs no removal: an interrupted `found_with` leaves it uninitialised.
    if directory is not None:
        for name in ("state", "log"):  # The identity in the log goes last; it marks the directory as unfinished.
            shutil.rmtree(directory / name)
