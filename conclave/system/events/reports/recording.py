"""Moves the notes of a node into the replicated state.

A *note* says when a secret or role was last used, or created (`core/uses/notes.py`). A write for each read would be too
expensive, so notes collect in memory. The *resolution* is the time after a recorded use in which further ones are ignored.

At each interval, the node compares its notes with its own copy of the stored times, and sends the leader the notes that would
change a stored time, in small batches. So a secret that is read all the time costs one write for each period of the
resolution. Storing a note twice does no harm, so a batch is repeated until a leader confirms it.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Final

import msgspec

from conclave.cluster.errors import ClusterError
from conclave.core.levels import Level
from conclave.core.local_node import LocalNode
from conclave.core.node.forwarding import Forwarder, RpcKind
from conclave.core.state.view import StateView
from conclave.core.uses.notes import Note, Notes, Subject
from conclave.core.uses.times import changed_times, store_note
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import RequestError
from conclave.storage.errors import Corrupt, StorageError
from conclave.system.events.reports.settings import ReportSettings, read_settings

BATCH_NOTES_MAX: Final = 64
"""The notes in one entry: about 3 ms on the leader."""
RETRY_SECONDS: Final = 0.25
ATTEMPTS_MAX: Final = 8
"""For one batch. After that, the notes wait for the next interval."""

_decode = msgspec.msgpack.Decoder(list[Note]).decode


class Recorder:
    """The notes of one node, while reads are recorded.

    Attributes:
        notes: those since the last flush.
    """

    def __init__(self, node: LocalNode, forwarder: Forwarder, settings: ReportSettings) -> None:
        self._node = node
        self._forwarder = forwarder
        self._settings = settings
        self._wake = asyncio.Event()
        self._flushing = asyncio.Lock()
        # A note moves from `notes` to `_taken` when a flush begins, and from there to `_batch` if it must be sent.
        self._taken: dict[Subject, int] = {}
        self._batch: list[Note] = []  # kept until a leader confirms it
        self.notes = Notes(on_filling=self._wake.set, on_dropped=node.pipeline.metrics.dropped_reads.add)

    def configure(self, settings: ReportSettings) -> None:
        """Adopt new settings, and start a new interval."""
        self._settings = settings
        self._wake.set()

    async def run(self) -> None:
        """Flush at each interval, and when the memory fills up, until cancelled."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._settings.flush_interval_seconds):
                    await self._wake.wait()
            self._wake.clear()
            try:
                await self.flush()
            except Exception as error:  # noqa: BLE001  # the edge of the loop: the next notes may be stored
                self._node.failure(error)

    async def flush(self) -> None:
        """Store all notes. If no leader takes them, the rest stays for the next call."""
        async with self._flushing:
            has_sent_rest = await self._send_taken()  # of an earlier flush
            if has_sent_rest:
                self._taken = self.notes.take()
                await self._send_taken()

    async def _send_taken(self) -> bool:
        """Send the taken notes, until they are gone or the node is sealed. Return False if no leader confirms a batch."""
        while (self._taken or self._batch) and not self._node.is_sealed:
            await self._node.slices.run(self._fill_batch())
            if self._batch and not await self._send_batch():
                return False
            self._batch = []
        return True

    def _fill_batch(self) -> Iterator[None]:
        """Move notes to the batch, and drop those that change nothing. At each `yield`, `slices` may let requests run."""
        view = self._node.reading()
        resolution_ns = self._settings.resolution_seconds * NANOSECONDS
        while self._taken and len(self._batch) < BATCH_NOTES_MAX:
            note = self._taken.popitem()
            if changed_times(view, note, resolution_ns) is not None:
                self._batch.append(note)
            yield

    async def _send_batch(self) -> bool:
        node = self._node
        encoded = msgspec.msgpack.encode(self._batch)
        for _ in range(ATTEMPTS_MAX):
            with contextlib.suppress(ClusterError):
                sending = store(node, encoded) if node.leads else self._forwarder.submit(RpcKind.USES, encoded)
                if await sending:
                    return True
            await asyncio.sleep(RETRY_SECONDS)
        return False


async def store(node: LocalNode, encoded: bytes) -> bool:
    """Store a batch of notes as the leader; return False if it should be sent again."""

    def step(view: StateView) -> None:
        settings = read_settings(view)
        if not settings.recording_since_ns:  # The recording is switched off.
            return
        for note in _decode(encoded):
            store_note(view, note, settings.resolution_seconds * NANOSECONDS)

    try:
        return await node.commit(node.scope(Level.LEADING), step)
    except Corrupt as error:
        node.failure(error)
        return False
    except ClusterError, StorageError, RequestError:  # no longer the leader, overloaded, or restoring a snapshot
        return False
