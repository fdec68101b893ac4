"""One import of Vault's or OpenBao's data on the leader, all or nothing.

`conclave operator import` sends the source's records as a stream. The leader *translates* them into Conclave's records, in a
temporary copy of its state (`Scratch`). That copy then replaces the state; `system/backup/staging.py` explains *freeze*,
*stage* and *swap*.

    receive ▸ freeze ▸ copy the state ▸ translate into the copy ▸ stage the copy through the log ▸ swap

* Nothing is translated before the stream's end has arrived. The records wait in an encrypted file (`spool.py`).
* From the freeze on, the cluster accepts no other write, so none is lost. The swap is that of a restore: every node has
  the old state or the new one. Nothing of the import is visible, expires or rotates before it.
* A dry run translates into a copy, too, and drops it. It freezes nothing.
* Files have no names, and staged records are dropped by the next leader. So an interrupted import leaves nothing behind.
* The swap includes a marker (`marker.py`), which tells the outcome, and prevents a second import.

See docs/internals/adr/0026-importing-into-a-copy.md.
"""

import asyncio
import contextlib
import logging
import os
import traceback
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.core.levels import Level
from conclave.core.node.vault import Vault
from conclave.core.state.clock import SLEWED_NS_MAX, shift_ns
from conclave.core.state.router_cache import new_router
from conclave.core.state.view import StateView
from conclave.formats import import_stream
from conclave.importing.context import AuditRules, Import
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, TooLarge, Unavailable
from conclave.sdk.importing import Source
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.errors import Full
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.scratch import Scratch, no_space
from conclave.system.backup.opening import has_space
from conclave.system.backup.staging import Staging, next_chunk, portions_of, replacing_state, without_events
from conclave.system.lifecycle.clocks.dates import note_import
from conclave.system.replication.importing.marker import require_first_import, shortened, write_marker
from conclave.system.replication.importing.spool import Spool
from conclave.system.replication.importing.translation import translate

log = logging.getLogger(__name__)


SILENCE_SECONDS_MAX: Final = 30
"""The longest pause in the stream, so that a stalled command does not block further imports."""
REPORT_BYTES_MAX: Final = 16 << 20
"""The response must fit into a frame to a standby."""
CLUSTER_ID_CHARACTERS_MAX: Final = 256

IMPORTING: Final = "a snapshot is being imported"
BROKEN_OFF: Final = (
    "the active node lost its leadership or was sealed during the import; nothing has changed, try again"
)
SILENT: Final = f"the command sent nothing of the import for {SILENCE_SECONDS_MAX} seconds; nothing has changed"
MALFORMED: Final = "the body is not a stream of `conclave operator import`; nothing has changed"
INCOMPLETE: Final = "the stream of the import is incomplete; nothing has changed"
OTHER_VERSION: Final = "the command and the server have different versions; import with the server's program"
NO_SPACE: Final = "there is no space on this node's disk for the import; nothing has changed"
SHIFTED: Final = "wrong clocks would falsify imported lifetimes; correct them, then write to sys/clock/reset"
FAILED: Final = "the import failed with an internal error, which the active node has logged; nothing has changed"


class Progress(NamedTuple):
    """A phase, and its records."""

    phase: str
    done: int
    total: int


class ImportJob:
    """Runs one import. Its methods run on the event loop, and its files are used by one thread.

    Args:
        directory: for its files.
        allows_audit_creation: whether the API may enable audit devices.

    Attributes:
        progress: returns the present progress.
    """

    def __init__(self, vault: Vault, directory: Path, *, allows_audit_creation: bool) -> None:
        self.progress: Callable[[], Progress] = lambda: Progress("receiving", 0, 0)
        self._vault = vault
        self._directory = directory
        self._audit_rules = AuditRules(allows_audit_creation, vault.audit_broker.forbidden)
        self._thread = ThreadPoolExecutor(1, "import")
        self._files = contextlib.ExitStack()  # of the thread
        # This timeout has no deadline until `_interrupt` gives it one, which cancels `run`.
        self._interruption = asyncio.timeout(None)
        self._is_swapping = False
        self._staged_count = 0

    async def run(self, upload: AsyncIterator[bytes], *, is_dry: bool) -> dict[str, Any]:
        """Import a stream, and return the report.

        Raises:
            InvalidRequest: the stream is invalid, or this cluster has something in its way; nothing has changed.
            TooLarge: the disk is full; nothing has changed.
            InternalError: an importer has a bug; nothing has changed.
            Unavailable: a restore is in progress, or this node is no longer active; the message tells the outcome.
        """
        try:
            async with self._interruption, contextlib.AsyncExitStack() as cleanup:
                # `_interrupt` is called when this node stops being active, or at once if it is not active.
                withdraw_interrupt = self._vault.scope(Level.ACTIVE).defer(self._interrupt)
                cleanup.callback(withdraw_interrupt)
                self._require_active()
                spool = await self._in_thread(partial(self._open, Spool))
                header = await self._receive(upload, spool)
                self.progress = lambda: Progress("translating", spool.read_count, spool.record_count)
                if is_dry:
                    _, report = await self._translate(header, spool)
                    return report
                return await self._import(header, spool)
        except (TimeoutError, ClusterError) as error:
            raise Unavailable(BROKEN_OFF) from error
        except (OSError, Full) as error:
            log.warning("cannot write the files of an import", extra={"reason": str(error)})
            raise TooLarge(NO_SPACE) from error
        finally:
            self._thread.submit(self._files.close)
            self._thread.shutdown(wait=False)

    def _interrupt(self) -> None:
        """End the import at once, unless the swap is proposed. Then `run` must wait for the outcome from the log."""
        if not self._is_swapping and not self._interruption.expired():
            self._interruption.reschedule(0)

    def _require_active(self) -> None:
        # A deadline means that `_interrupt` was called. Its cancellation may not have reached `run` yet.
        if self._interruption.when() is not None:
            raise NotLeader("this node is not active")

    def _require_space(self, needed_bytes: int) -> None:
        if not has_space(self._directory, needed_bytes):
            raise TooLarge(NO_SPACE)

    # -- receiving --

    async def _receive(self, upload: AsyncIterator[bytes], spool: Spool) -> import_stream.Header:
        frames = import_stream.FrameReader()
        header = None
        try:
            while (piece := await _next_piece(upload)) is not None:
                blocks = frames.take(piece)
                if header is None and blocks:
                    header = self._accept(blocks.pop(0), spool)
                await self._in_thread(partial(self._store, blocks, spool))
        except ValueError, msgspec.DecodeError:  # msgspec's messages may quote the stream
            raise InvalidRequest(MALFORMED) from None
        if header is None or not frames.has_ended:
            raise InvalidRequest(INCOMPLETE)
        return header

    def _accept(self, frame: bytes, spool: Spool) -> import_stream.Header:
        """Check the stream's first frame, and that this cluster can take an import."""
        if import_stream.version_of(frame) != import_stream.VERSION:
            raise InvalidRequest(OTHER_VERSION)
        header = import_stream.decode_header(frame)
        if header.product not in {"vault", "openbao"} or len(header.cluster_id) > CLUSTER_ID_CHARACTERS_MAX:
            raise InvalidRequest(MALFORMED)
        view = self._vault.reading()
        require_first_import(view)
        if abs(shift_ns(view)) > SLEWED_NS_MAX:  # The cluster's time and the wall clock are too far apart.
            raise InvalidRequest(SHIFTED)
        self.progress = lambda: Progress("receiving", spool.record_count, max(spool.record_count, header.record_count))
        return header

    def _store(self, blocks: list[bytes], spool: Spool) -> None:
        spool.append(blocks)
        self._require_space(3 * spool.size_bytes)  # in the copy, in the log, and beside the live state

    # -- translating --

    async def _translate(self, header: import_stream.Header, spool: Spool) -> tuple[Scratch, dict[str, Any]]:
        """Return a copy of the state with the import, and the report."""
        vault = self._vault
        pipeline = self._vault.pipeline
        scratch = await self._copy_state(spool.size_bytes)
        self._require_active()
        barrier = vault.reading().barrier
        view = StateView(
            scratch,
            Barrier(barrier.keyring),  # with caches of its own, for the thread
            now_ns=vault.store.now_ns(),
            ahead_ns=vault.store.ahead_ns,
            random=os.urandom,
            limits=pipeline.limits,
            engines=pipeline.engines,
            methods=pipeline.methods,
            router_of=new_router,
            namespace_keys={namespace_id: own.key for namespace_id, own in header.namespace_keys.items()},
        )
        # The importers convert all dates with the present offset between the cluster's time and the wall clock. This makes
        # that offset hold for all earlier times in the copy.
        note_import(view)
        run = Import(header, Source(spool), scratch, view, pipeline.runtime)
        run.audit_rules = self._audit_rules
        try:
            return scratch, await self._in_thread(partial(_translated, run))
        except RequestError, Full, OSError:
            raise
        except Exception as error:  # noqa: BLE001  # its message may quote a secret, so the log gets only its place
            place = "".join(traceback.format_tb(error.__traceback__))
            log.error("an importer failed", extra={"error": type(error).__name__, "place": place})  # noqa: TRY400  (see above)
            raise InternalError(FAILED) from None
        finally:
            run.must_stop.set()  # After a cancellation, the thread would otherwise go on translating.
            # Both barriers encrypt with the same key, whose number of uses is limited.
            barrier.encryption_count += view.barrier.encryption_count

    async def _copy_state(self, received_bytes: int) -> Scratch:
        store = self._vault.store
        scratch = await self._in_thread(partial(self._open, Scratch))
        await store.flush_up_to(await self._vault.replica.read_barrier())
        reader = store.overlay.open_reader()
        try:  # The store's own thread reads, because a stopping node waits for that one before it closes the state.
            records = await store.in_thread(reader.pairs)
            while chunk := await store.in_thread(partial(next_chunk, records)):
                await self._in_thread(partial(scratch.extend, without_events(chunk)))
                self._require_space(3 * received_bytes)
        finally:
            store.in_thread_later(reader.close)
        return scratch

    # -- committing --

    async def _import(self, header: import_stream.Header, spool: Spool) -> dict[str, Any]:
        self._require_active()
        with replacing_state(self._vault, reason=IMPORTING, broken_off=BROKEN_OFF) as staging:
            # The log is frozen now. Earlier writes must be applied before the state is copied, or the swap would drop them.
            await staging.settle()
            scratch, report = await self._translate(header, spool)
            await self._commit(scratch, staging)
        log.info("imported a snapshot", extra={"product": header.product, "records": spool.record_count})
        await self._share_namespace_keys(header)
        return report

    async def _share_namespace_keys(self, header: import_stream.Header) -> None:
        """Unseal the namespaces with their own seal. If this node was sealed meanwhile, their shares must do that."""
        with contextlib.suppress(ClusterError):
            for namespace_id, own in header.namespace_keys.items():
                if not own.is_sealed:
                    await self._vault.namespace_keys.share(namespace_id, own.key)

    async def _commit(self, scratch: Scratch, staging: Staging) -> None:
        count, size_bytes = await self._in_thread(lambda: (scratch.count, scratch.size_bytes))
        self._require_space(2 * size_bytes)  # in the log, and beside the live state
        self.progress = lambda: Progress("committing", self._staged_count, count)
        staging.before_swap = self._begin_swap
        # `own` is for the local records that a restore takes over from the live state. The copy has them already.
        await staging.run(portions_of(self._chunks_of(scratch), own={}))

    async def _chunks_of(self, scratch: Scratch) -> AsyncIterator[Pairs]:
        records = await self._in_thread(scratch.pairs)
        while chunk := await self._in_thread(partial(next_chunk, records)):
            yield chunk
            self._staged_count += len(chunk)

    def _begin_swap(self) -> None:
        self._require_active()
        self._is_swapping = True

    # -- the thread --

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        with no_space():
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _open[File: (Spool, Scratch)](self, kind: Callable[[Path], File]) -> File:
        file = kind(self._directory)
        self._files.callback(file.close)
        return file


async def _next_piece(upload: AsyncIterator[bytes]) -> bytes | None:
    try:
        async with asyncio.timeout(SILENCE_SECONDS_MAX):
            return await anext(upload, None)
    except TimeoutError:
        raise InvalidRequest(SILENT) from None


def _translated(run: Import) -> dict[str, Any]:
    """Translate all records, add the marker, and return the report."""
    require_first_import(run.view)  # again: a restore may have come in between
    translate(run)
    report = run.report.describe()
    write_marker(run.view, run.header.cluster_id, run.header.index, report)
    return shortened(report, REPORT_BYTES_MAX)
