"""Helpers of `operator migrate`, which copies a stopped cluster's state from one storage to another.

Both sides, `source.py` and `destination.py`, use them to report errors and progress, and to open an external store or a
state.
"""

import contextlib
import time
from collections.abc import AsyncIterator, Callable, Iterator

from conclave.cluster.errors import ClusterError
from conclave.cluster.external.offline import OfflineStore
from conclave.cluster.external.timing import StoreTiming
from conclave.config.schema import ExternalStorage
from conclave.core.state.state_machine import ReplicatedState
from conclave.sdk.errors import RequestError
from conclave.server.external_storage import open_store
from conclave.server.options import StartFailed
from conclave.storage.errors import StorageError
from conclave.storage.state.overlay import Overlay

type ShowProgress = Callable[[str, int, int], None]
"""Gets the name of a phase, the amount that is done, and the total. The total is 0 if it is unknown."""


class MigrationFailed(Exception):
    """The message says why, and what to do."""


@contextlib.contextmanager
def failing_as(block: str) -> Iterator[None]:
    """Turn an error into `MigrationFailed`, and name the configuration's block that it is about, such as "storage_source"."""
    try:
        yield
    except (ClusterError, RequestError, StartFailed, StorageError, OSError, ValueError) as error:
        raise MigrationFailed(f"{block}: {error}") from error


@contextlib.asynccontextmanager
async def offline_store(settings: ExternalStorage) -> AsyncIterator[OfflineStore]:
    """Yield a store for reading, and close its connections."""
    store = open_store(settings)
    try:
        yield OfflineStore(store, StoreTiming().scaled(settings.performance_multiplier or 1))
    finally:
        await store.close()


def new_machine(overlay: Overlay) -> ReplicatedState:
    """Return a state machine that is not started."""
    return ReplicatedState(overlay, wall_clock_ns=time.time_ns, monotonic_seconds=time.monotonic)
