"""The reading side of `operator migrate`, which copies a stopped cluster's encrypted records to an empty storage.

The source is a node's data directory, or an external store. Its log may have entries that its state lacks, but the source
must never be written. So it is read into a temporary state, and the whole log is applied there.

A node that ran meanwhile could accept writes that the copy lacks. So a data directory stays locked, and its node cannot
start. Nothing can lock out the other members of a Raft cluster, or the nodes of a store: they are looked for at the start,
and again before the destination takes the records.
"""

import asyncio
import contextlib
import logging
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, override

from conclave.cluster.membership.records import Identity, Member
from conclave.cluster.membership.recovery import Survivor, examine, recover
from conclave.cluster.transport.certificates import client_context
from conclave.cluster.waiting import to_the_end
from conclave.config.addresses import split
from conclave.config.schema import ExternalStorage, Storage
from conclave.formats.files import is_directory, is_file
from conclave.server.moving.common import MigrationFailed, ShowProgress, failing_as, new_machine, offline_store
from conclave.storage.barrier.seal import CLEAR_KEYS, check_clear_records
from conclave.storage.environment import lock_directory
from conclave.storage.errors import InUse
from conclave.storage.state.overlay import FLUSH_BYTES, Overlay
from conclave.storage.state.store import LmdbState, StateReader, require_unmarked
from conclave.storage.state.writeset import WriteSet
from conclave.storage.wal.file_log import FileLog
from conclave.tasks import together

log = logging.getLogger(__name__)

BLOCK: Final = "storage_source"  # of the configuration file; messages start with it
PROBE_SECONDS_MAX: Final = 3.0
"""How long another member of a Raft cluster may take to show that it runs."""
READING: Final = "Reading the source"
NO_DATA: Final = (
    f"{BLOCK} holds no data of Conclave. If it is that of Vault or OpenBao, whose records differ, use "
    "`conclave operator import` instead"
)


class Source(NamedTuple):
    """The state of a stopped cluster.

    Attributes:
        require_stopped: raises if a node of that cluster has started.
    """

    reader: StateReader
    require_stopped: Callable[[], Awaitable[None]]


@contextlib.asynccontextmanager
async def open_source(settings: Storage, show: ShowProgress) -> AsyncIterator[Source]:
    """Yield the source's state.

    Raises:
        MigrationFailed: it is empty, in use, damaged or unreachable.
    """
    async with contextlib.AsyncExitStack() as stack:
        with failing_as(BLOCK):
            if isinstance(settings, ExternalStorage):
                overlay, require_stopped = await _from_store(settings, stack, show)
            else:
                assert settings.data_directory is not None, "the configuration has no other storage"
                overlay, require_stopped = await _from_directory(settings.data_directory, stack, show)
            overlay.flush()
            # The *clear* records are the few that unsealing reads, such as the seal's configuration. Every initialised
            # cluster has them.
            records = {key: overlay.get(key, uncommitted=False) for key in CLEAR_KEYS}
            clear = {key: value for key, value in records.items() if value}
            if not clear:
                raise MigrationFailed(NO_DATA)
            check_clear_records(clear)
            reader = stack.enter_context(contextlib.closing(overlay.open_reader()))
        yield Source(reader, require_stopped)


class _FlushingOverlay(Overlay):
    """An overlay that flushes by itself, so that a log of any length needs little memory."""

    @override
    def apply(self, index: int, term: int, data: bytes) -> WriteSet | None:
        write_set = super().apply(index, term, data)
        if self.pending_bytes >= FLUSH_BYTES:
            self.flush()
        return write_set

    def flush(self) -> None:
        if job := self.begin_flush():
            job.run()
            self.finish_flush(job)


# The temporary state with the whole log applied, and the function for `Source.require_stopped`.
_Read = tuple[_FlushingOverlay, Callable[[], Awaitable[None]]]


async def _from_store(settings: ExternalStorage, stack: contextlib.AsyncExitStack, show: ShowProgress) -> _Read:
    store = await stack.enter_async_context(offline_store(settings))
    head = await store.founded_head()  # the end of the store's log; None if the store holds no cluster
    if head is None:
        raise MigrationFailed(NO_DATA)
    log.info("checking that the source's nodes have stopped")
    await store.require_stopped(head)
    copy = _temporary_directory(stack, settings.cache_path)
    state = stack.enter_context(contextlib.closing(LmdbState(copy / "state")))
    overlay = _FlushingOverlay(state, keeps_outcomes=False)
    machine = new_machine(overlay)
    stack.push_async_callback(machine.stop)
    show(READING, 0, head.index)
    await store.load(head, machine, state, lambda: show(READING, overlay.applied_index, head.index))
    return overlay, partial(store.require_unchanged, head)


async def _from_directory(directory: Path, stack: contextlib.AsyncExitStack, show: ShowProgress) -> _Read:
    require_unmarked(directory / "state")  # It raises if the node has marked its state as corrupt.
    copy = await _copy_locked(directory, stack, show)
    log_store = stack.enter_context(contextlib.closing(FileLog(copy / "log", fill_ahead_bytes=0)))
    state = stack.enter_context(contextlib.closing(LmdbState(copy / "state")))
    overlay = _FlushingOverlay(state, keeps_outcomes=False)
    # The copy is treated as in `operator raft recover`, whose *survivor* is the one node that keeps its data.
    survivor = examine(log_store, overlay)
    await _require_others_stopped(survivor)
    if survivor.others:
        log.warning(
            "the source is one of several members; it has all writes only if no other has a newer log "
            "(`conclave operator raft recover -path=DIRECTORY` shows each)",
            extra={
                "node_id": survivor.identity.node_id,
                "last_term": survivor.last_term,
                "last_index": survivor.last_index,
            },
        )
    # This also applies the entries that the node does not know as committed: their writes may have been acknowledged.
    recover(log_store, overlay, survivor)
    return overlay, partial(_require_others_stopped, survivor)


async def _copy_locked(directory: Path, stack: contextlib.AsyncExitStack, show: ShowProgress) -> Path:
    """Lock a data directory, and return a copy of it, because even opening a log writes to it."""
    parts = _parts_of(directory)
    try:
        for part in parts:
            stack.callback(os.close, lock_directory(part))
    except InUse:
        raise MigrationFailed(f"{BLOCK}: a node or another migration is using {directory}; stop it first") from None
    copy = _temporary_directory(stack)
    files = [file for part in parts for file in part.iterdir() if is_file(file)]
    done_bytes = 0
    total_bytes = sum(file.stat().st_size for file in files)
    for file in files:
        show(READING, done_bytes, total_bytes)
        target = copy / file.relative_to(directory)
        target.parent.mkdir(exist_ok=True)
        await to_the_end(asyncio.to_thread(shutil.copyfile, file, target))
        done_bytes += target.stat().st_size
    return copy


def _parts_of(directory: Path) -> list[Path]:
    if not is_directory(directory):
        raise MigrationFailed(f"{BLOCK}: there is no directory {directory}")
    parts = [directory / "log", directory / "state"]
    if not all(map(is_directory, parts)):
        raise MigrationFailed(NO_DATA)
    return parts


def _temporary_directory(stack: contextlib.AsyncExitStack, parent: str = "") -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="conclave-migrate-", dir=parent or None)))


async def _require_others_stopped(survivor: Survivor) -> None:
    others = survivor.others
    found = await together(_is_running(member, survivor.identity) for member in others)
    running = [member.node_id for member, is_running in zip(others, found, strict=True) if is_running]
    if running:
        raise MigrationFailed(
            f"{BLOCK}: other members of its cluster are still running; stop {', '.join(running)} first"
        )


async def _is_running(member: Member, identity: Identity) -> bool:
    """Tell whether a member's address shows a certificate of its cluster; another program may have the port by now."""
    context = client_context(
        certificate_pem=identity.certificate_pem,
        private_key_pem=identity.private_key_pem,
        authority_pem=identity.authority_pem,
    )
    try:
        async with asyncio.timeout(PROBE_SECONDS_MAX):
            _, writer = await asyncio.open_connection(*split(member.cluster_address), ssl=context)
    except OSError:  # includes a timeout and a failed handshake
        return False
    writer.transport.abort()
    return True
