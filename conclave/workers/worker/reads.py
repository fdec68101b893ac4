"""A worker's side of `core/request/reading.py`: its mirror, the main process's barriers, and the shared audit files.

`Reader` takes a batch of reads through its steps, and calls the methods here for the parts that differ in a worker:

* The state is the *mirror*, the worker's copy of the records (`mirror.py`).
* Without the read lease, the worker asks the main process to pass a read barrier. That is the message `Barrier`, which has
  nothing to do with encryption.
* The worker writes the audit records to the files that it may write, and sends the other records to the main process.

The verdict `REDO` means that the whole request must be relayed to the main process. That happens, for example, if a new
configuration with other audit devices arrives before a read is audited.
"""

import asyncio
import time
from collections.abc import Coroutine, Iterable
from functools import partial
from typing import Any, Final, Protocol, override

import msgspec

from conclave.core.audit.broker import count_batch
from conclave.core.request import outcomes
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.pacing import Pacer
from conclave.core.request.reading import Batch, Read, Reader, fits_batch, respond, with_errors
from conclave.core.request.slow_log import SlowLog
from conclave.sdk.engine import Later, Request, Response
from conclave.sdk.errors import RequestError, forget_frames
from conclave.workers.ipc.channel import Channel
from conclave.workers.ipc.messages import REDO, Barrier, Record, Reply, Verdict
from conclave.workers.worker.local_state import LocalState

APPLY_SECONDS: Final = 0.001
"""How long reads on the leader wait for committed entries that the main process is applying. A barrier would take longer."""
_decode_errors = msgspec.msgpack.Decoder(dict[int, bytes]).decode


class Worker(Protocol):
    """`serving.Serving`, which documents these members."""

    pacer: Pacer
    slow_log: SlowLog

    def dispatch(self, request: Request, done: Done) -> None: ...
    def relay(self, request: Request, done: Done) -> None: ...
    def give_up(self, request: Request, done: Done, error: BaseException) -> None: ...
    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...


class WorkerReads(Reader):
    """The reads of one worker. If the worker cannot finish a read, the main process serves it from the start."""

    # The main process may have a route that a worker lacks. So a read whose plan is a rejection goes to `dispatch`.
    has_all_routes = False

    def __init__(self, worker: Worker, local: LocalState, channel: Channel) -> None:
        super().__init__(local.pipeline, worker.pacer, worker.slow_log, worker.dispatch)
        self._worker = worker
        self._local = local
        self._channel = channel
        # The configuration's generation and the mirror's count of resets, when the last batch began. The first changes with
        # the keys or the audit devices, and the second when the state is replaced. A read must not outlast either change.
        self._version = 0, 0

    @override
    def _begin(self) -> Batch | None:
        local = self._local
        try:
            view = local.view()
        except Exception:  # noqa: BLE001  # `dispatch` meets the same error, and relays each read.
            return None
        self._version = local.generation, local.mirror.resets
        return Batch(view, local.has_read_lease, local.styles)

    @override
    def _confirm(self, reads: list[Read]) -> None:
        # `is_leading` means that this node has the read lease. The worker's own `has_read_lease` also requires that the
        # mirror has every committed entry. So on the leader, a short wait can make the barrier unnecessary.
        if self._local.is_leading:
            asyncio.get_running_loop().call_later(APPLY_SECONDS, self._confirm_now, reads)
        else:
            self._confirm_now(reads)

    def _confirm_now(self, reads: list[Read]) -> None:
        # `follow` applies the new entries to the mirror, so it must run before `has_read_lease` is checked.
        if self._local.is_leading and self._local.follow() and self._local.has_read_lease:
            self.confirmed(reads)
        else:
            self._channel.request(Barrier(), partial(self._passed_barrier, reads))
            self._channel.flush()

    def _passed_barrier(self, reads: list[Read], reply: Reply) -> None:
        if reply.verdict is Verdict.DONE:
            self.confirmed(reads)
        else:
            self._refused(reads, reply)

    def _refused(self, reads: Iterable[Read], reply: Reply) -> None:
        for read in reads:
            if reply.verdict is Verdict.REDO:
                self._worker.relay(read.request, read.done)
            else:
                respond([(read, outcomes.decode(reply.data))])

    @override
    def _own_audit(self) -> None:
        # An own audit would record a request before its handler runs. A worker records only in batches, after the handlers.
        return None

    @override
    def _record(self, batch: Batch) -> Iterable[tuple[Read, Outcome]]:
        # `Reader` sends the returned outcomes. If none are returned, `_recorded` responds to the reads or relays them.
        local = self._local
        count = len(batch.audited)
        began_seconds = time.perf_counter()
        status = local.status()  # This adopts a new configuration, if there is one.
        batch_generation, _ = self._version
        if status is None or local.generation != batch_generation:
            # The lines may be for other audit devices than the present ones, so each read is relayed.
            self._recorded(batch.audited, REDO)
            return ()
        unwritten = local.audit_files.write(batch.lines, 2 * count)  # A read has a request and a response record.
        if unwritten:  # The main process writes these lines, and `_recorded` sends the responses after its reply.
            # Both have the lines by device. One device that accepts a record is enough, so the main process must know
            # whether this worker has already written to one.
            is_taken = len(unwritten) < len(batch.lines)
            message = Record(local.generation, unwritten, count, is_taken=is_taken)
            self._channel.request(message, partial(self._recorded, batch.audited))
            return ()
        count_batch(local.pipeline.metrics, count, began_seconds)
        return batch.audited

    def _recorded(self, audited: list[tuple[Read, Outcome]], reply: Reply) -> None:
        if reply.verdict is Verdict.DONE:
            # A read whose records no device has accepted gets an error instead of its outcome.
            errors = {position: outcomes.decode(error) for position, error in _decode_errors(reply.data).items()}
            respond(with_errors(audited, errors))
        else:
            self._refused((read for read, _ in audited), reply)

    @override
    def _finish_alone(self, read: Read, result: Outcome | Later) -> None:
        self._worker.spawn(self._slow_log.watch(self._finish(read, result, self._version), read.request))

    async def _finish(self, read: Read, result: Outcome | Later, version: tuple[int, int]) -> None:
        """Wait for an outcome, and audit and send it in a batch of its own. A thread builds the records of a large one.

        `version` is the `_version` with which the read began.
        """
        try:
            outcome = await _outcome_of(result)
            batch = self._begin_in(version)
            add = partial(batch.add, read, outcome, batch.view.wall_ns)
            if fits_batch(outcome, read):
                add()
            else:
                await self._pipeline.runtime.in_thread(add)
                self._begin_in(version)  # only to check that nothing has changed while the thread ran
        except (Exception, SystemExit) as error:  # noqa: BLE001  # the edge of a request
            # After a change, the error may be a mere result of it. `NeedsLeader` lets the main process serve the read.
            is_same_state = version == (self._local.generation, self._local.mirror.resets)
            self._fail(read, error if is_same_state else NeedsLeader())
        else:
            self._end(batch)

    def _begin_in(self, version: tuple[int, int]) -> Batch:
        """Return an empty batch; raise `NeedsLeader` if keys or audit devices have changed, or the state was replaced."""
        batch = self._begin()  # This also updates `_version`.
        if batch is None or self._version != version:
            raise NeedsLeader
        return batch

    @override
    def _fail(self, read: Read, error: BaseException) -> None:
        self._worker.give_up(read.request, read.done, error)


async def _outcome_of(result: Outcome | Later) -> Outcome:
    try:
        outcome = result if isinstance(result, (Response, RequestError)) else await result
    except RequestError as error:
        forget_frames(error)
        return error
    if isinstance(outcome, Response) and outcome.download is not None:  # Only the main process streams.
        outcome.download.close()
        raise NeedsLeader
    return outcome
