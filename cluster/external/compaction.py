"""Keeps the store as small as the live data: the leader writes its state as a checkpoint, and deletes the log before it.

`records.py` describes what the external store holds: the log in *batches*, a checkpoint in numbered *chunks*, and the *head*,
the one record that says who leads, where the log ends and which checkpoint is current.

Rules enforced here:

* A checkpoint is due when the log has half the size of the last one. So the work for each write stays constant, and the
  store holds at most about 2.5 times the state.
* A checkpoint is made from this node's cache of the state, and replaces the only other copy. So each record is authenticated
  first, and the state is compared with those of the other members. If none of them confirms or contradicts the state, the
  checkpoint is compared with the store.
* The head names a checkpoint only when it is complete. The next attempt overwrites the chunks of an interrupted one.
* Every change is a small write through `Leadership`. So it fails once another node leads, and delays entries only briefly.

The work runs in rounds. Each round pauses, deletes (*trims*) the batches and chunks that the current checkpoint has replaced,
and writes a new checkpoint if one is due. The pause gives other nodes time to finish reading the replaced records.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import structs

from conclave.cluster.errors import NotLeader
from conclave.cluster.external.leadership import Amendment, Leadership
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import NUMBER_MAX, Checkpoint, Head, batch_key, chunk_key
from conclave.cluster.external.stores.store import StoreError
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.external.verification import contradicts_store
from conclave.cluster.replica import StateMachine
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.waiting import to_the_end
from conclave.storage.errors import Corrupt, StorageError
from conclave.storage.snapshot.stream import SNAPSHOT_ID_BYTES, Pairs, Progress, Stream, advance
from conclave.storage.state.store import StateReader, StateStore

log = logging.getLogger(__name__)

LOG_BYTES_MIN: Final = 4 << 20
"""A shorter log is not worth a checkpoint."""
TRIMMED_ENTRIES_MAX: Final = 1024
"""The most log entries that one write to the store deletes."""
TRIMMED_CHUNKS_MAX: Final = 32
"""The most chunks that one write to the store deletes."""
ROUND_BYTES_MAX: Final = 128 << 20
"""A round ends early after this much log. The store holds about three rounds, and etcd's default quota is 2 GiB."""
ROUND_STEPS: Final = 5
"""How often in a round the pause checks the size of the log."""
RETRY_ROUNDS_MAX: Final = 128
"""The pause after a failed checkpoint doubles up to this many rounds, because an attempt may write the whole state."""

RecordCheck = Callable[[int, Pairs], bool]
"""Tells whether records of the state at an index are authentic."""


class Compaction:
    """The compaction during one term. `directory` is for temporary files."""

    def __init__(
        self,
        leadership: Leadership,
        stored: StoredLog,
        machine: StateMachine,
        state: StateStore,
        check: RecordCheck,
        *,
        directory: Path,
        timing: StoreTiming,
        runtime: NodeRuntime,
    ) -> None:
        self._leadership = leadership
        self._stored = stored
        self._directory = directory
        self._machine = machine
        self._state = state
        self._check = check
        self._timing = timing
        self._runtime = runtime
        self._written_at = runtime.clock()

    async def run(self) -> None:
        """Work until the term is over."""
        rounds = 1
        while True:
            await self._pause(rounds)
            rounds = min(2 * rounds, RETRY_ROUNDS_MAX)  # the next pause, unless this round succeeds
            try:
                await self._trim()
                if self._is_due(self._leadership.head):
                    await self._write_checkpoint()
                rounds = 1
            except NotLeader:
                return
            except (StorageError, StoreError) as error:
                log.warning("cannot write a checkpoint", extra={"reason": str(error)})
            except Exception:  # the edge of the loop: without it, the store would grow unnoticed
                log.exception("cannot write a checkpoint")

    async def _pause(self, rounds: int) -> None:
        limit_bytes = self._leadership.head.log_bytes + rounds * ROUND_BYTES_MAX
        for _ in range(rounds * ROUND_STEPS):
            await asyncio.sleep(self._timing.retention_seconds / ROUND_STEPS)
            if self._leadership.head.log_bytes >= limit_bytes:
                return

    def _is_due(self, head: Head) -> bool:
        if head.log_bytes >= max(LOG_BYTES_MIN, head.checkpoint.size_bytes // 2):
            return True
        return head.log_bytes > 0 and self._runtime.clock() - self._written_at >= self._timing.checkpoint_seconds

    async def _trim(self) -> None:
        while (head := self._leadership.head).trimmed_index < head.checkpoint.index:
            index = min(head.checkpoint.index, head.trimmed_index + TRIMMED_ENTRIES_MAX)
            deleted = batch_key(head.trimmed_index + 1), batch_key(index + 1)
            await self._leadership.amend(Amendment(partial(structs.replace, trimmed_index=index), deleted=deleted))
        while (head := self._leadership.head).trimmed_chunk < head.checkpoint.first_chunk:
            number = min(head.checkpoint.first_chunk, head.trimmed_chunk + TRIMMED_CHUNKS_MAX)
            deleted = chunk_key(head.trimmed_chunk), chunk_key(number)
            await self._leadership.amend(Amendment(partial(structs.replace, trimmed_chunk=number), deleted=deleted))

    async def _write_checkpoint(self) -> None:
        before = self._leadership.head
        # The checkpoint is read from the flushed state. Wait until that state includes all entries so far.
        while self._machine.durable_index < before.index:  # noqa: ASYNC110  # flushes have no event
            await asyncio.sleep(self._timing.fast_poll_seconds)
        with contextlib.closing(self._state.open_reader()) as reader:
            if reader.is_staging:  # A restore is building a second state, which the checkpoint would lack.
                return
            checkpoint = await self._write_chunks(reader, before.checkpoint.end_chunk)
        if not await self._machine.confirm_state(fallback=partial(self._compare_with_store, checkpoint)):
            raise Corrupt("the other members do not confirm this node's state")

        def published(head: Head) -> Head:
            # Entries were added while the chunks were written. Only those count towards the next checkpoint.
            return structs.replace(head, checkpoint=checkpoint, log_bytes=head.log_bytes - before.log_bytes)

        # An interrupted attempt may have written more chunks than this one.
        leftovers = chunk_key(checkpoint.end_chunk), chunk_key(NUMBER_MAX)
        await self._leadership.amend(Amendment(published, deleted=leftovers))
        self._written_at = self._runtime.clock()
        log.info("wrote a checkpoint", extra={"index": checkpoint.index, "size_bytes": checkpoint.size_bytes})

    async def _compare_with_store(self, checkpoint: Checkpoint) -> None:
        if await contradicts_store(checkpoint, self._stored, self._leadership.head, self._directory):
            error = Corrupt("its records differ from those in the store")
            self._machine.note_corruption(error)
            raise error

    async def _write_chunks(self, reader: StateReader, first: int) -> Checkpoint:
        """Store a state from a chunk number on; raise `Corrupt` if its records fail the check."""
        chunks = _verified(Stream(reader, self._runtime.random_bytes(SNAPSHOT_ID_BYTES)))
        index = reader.applied.index
        end = first
        size_bytes = 0
        while found := await self._read_next(chunks):
            chunk, pairs = found
            if not self._check(index, pairs):
                raise Corrupt("this node cannot authenticate the records of its state")
            await self._leadership.amend(Amendment(puts=[(chunk_key(end), chunk)]))
            end = end + 1
            size_bytes = size_bytes + len(chunk)
        return Checkpoint(index=index, first_chunk=first, end_chunk=end, size_bytes=size_bytes)

    async def _read_next(self, chunks: Iterator[tuple[bytes, Pairs]]) -> tuple[bytes, Pairs] | None:
        try:
            return await to_the_end(asyncio.to_thread(next, chunks, None))
        except Corrupt as error:
            self._machine.note_corruption(error)
            raise


def _verified(stream: Stream) -> Iterator[tuple[bytes, Pairs]]:
    """Yield the chunks with their records, after the checks that a loading node will make."""
    progress = Progress()
    for chunk in stream.chunks():
        progress, pairs = advance(progress, chunk)
        yield chunk, pairs
