"""The steps of `operator migrate`, which copies the state of a stopped cluster to an empty storage.

    check the destination ▸ read the source ▸ stage its records ▸ check the source again ▸ swap

`destination.write` founds a new cluster. It *stages* the records beside that cluster's empty state, and one last entry, the
*swap*, makes them live. So the destination gets the whole state or none. The second check makes sure that the source is still
stopped. No record is decrypted, and at most a few chunks are in memory.
"""

import asyncio
import logging
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final, NamedTuple

from conclave.cluster.waiting import to_the_end
from conclave.config.reader import ConfigError, load_migration
from conclave.config.schema import MigrationConfig
from conclave.server.moving import destination, source
from conclave.server.moving.common import MigrationFailed, ShowProgress, failing_as
from conclave.storage.snapshot.stream import SNAPSHOT_ID_BYTES, Pairs, Progress, Stream, advance
from conclave.system.backup.staging import IN_FLIGHT_MAX
from conclave.telemetry import logs

log = logging.getLogger(__name__)

WRITING: Final = "Writing the destination"
INTERRUPTED: Final = "interrupted; the source is unchanged. Run the command again"


class Migrated(NamedTuple):
    """The result; `node_id` is that of the destination's data directory, and empty for an external store."""

    records: int
    node_id: str


def migrate(file: Path, *, log_level: str, parallel_max: int, show: ShowProgress) -> Migrated:
    """Run the migration that a file describes.

    Args:
        parallel_max: the limit of simultaneous writes.

    Raises:
        MigrationFailed: the configuration is invalid, one side is unusable, or a signal has stopped it.
    """
    logs.configure(log_level, "standard")
    try:
        config, warnings = load_migration(file, os.environ)
    except ConfigError as error:
        raise MigrationFailed(str(error)) from error
    for warning in warnings:
        log.warning("configuration", extra={"problem": warning})
    try:
        return asyncio.run(_run(config, min(parallel_max, IN_FLIGHT_MAX), show))
    except asyncio.CancelledError:
        raise MigrationFailed(INTERRUPTED) from None


async def _run(config: MigrationConfig, in_flight_max: int, show: ShowProgress) -> Migrated:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    await destination.require_empty(config.storage_destination)
    async with source.open_source(config.storage_source, show) as opened:
        count = opened.reader.count
        log.info("copying the records", extra={"records": count})
        node_id = await destination.write(config, _records(opened, show), opened.reader.applied.time_ns, in_flight_max)
    is_external = config.storage_destination.data_directory is None
    return Migrated(records=count, node_id="" if is_external else node_id)


async def _records(opened: source.Source, show: ShowProgress) -> AsyncIterator[Pairs]:
    """Yield the source's records. They pass through a snapshot's stream, so that `advance` checks their order and count."""
    chunks = Stream(opened.reader, os.urandom(SNAPSHOT_ID_BYTES)).chunks()
    progress = Progress()
    with failing_as(source.BLOCK):
        # A cancellation must wait for the thread, which still reads the source.
        while chunk := await to_the_end(asyncio.to_thread(next, chunks, None)):
            progress, pairs = advance(progress, chunk)
            show(WRITING, progress.position.count, opened.reader.count)
            yield pairs
        await opened.require_stopped()  # the second check; the swap waits for the end of this generator
