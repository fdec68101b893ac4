"""Records a batch of a worker's reads: in the shared files, and through the main process on the other devices."""

import time
from collections.abc import Callable
from functools import partial

import msgspec

from conclave.core.audit.batches import Read, count_batch, lines_of, respond
from conclave.core.request import outcomes
from conclave.core.request.outcomes import Done
from conclave.sdk.engine import Request
from conclave.workers.ipc.channel import Channel
from conclave.workers.ipc.messages import Record, Reply, Verdict
from conclave.workers.worker.local_state import LocalState

_decode_errors = msgspec.msgpack.Decoder(dict[int, bytes]).decode


class WorkerRead(Read):
    """A read with its original request, and the configuration under which it was served."""

    request: Request
    generation: int


class Recording:
    """The audit log of one worker.

    Args:
        relay: has the main process serve a request again.
    """

    def __init__(self, local: LocalState, channel: Channel, relay: Callable[[Request, Done], None]) -> None:
        self._local = local
        self._channel = channel
        self._relay = relay

    def record(self, reads: list[WorkerRead]) -> list[WorkerRead]:
        """Return the reads if they are recorded; otherwise they get their responses later."""
        local = self._local
        if local.status() is None or local.recorder is None or reads[0].generation != local.generation:
            self._relay_all(reads)
            return []
        try:
            lines = lines_of(reads, local.recorder.styles, local.wall_ns())
        except Exception:  # noqa: BLE001  # The main process reports it for the read that causes it.
            self._relay_all(reads)
            return []
        began_seconds = time.perf_counter()
        if left := local.audit_files.write(lines, 2 * len(reads)):
            message = Record(local.generation, left, len(reads), is_taken=len(left) < len(lines))
            self._channel.request(message, partial(self._replied, reads))
            return []
        count_batch(local.pipeline.metrics, len(reads), began_seconds)
        return reads

    def _replied(self, reads: list[WorkerRead], reply: Reply) -> None:
        if reply.verdict is Verdict.REDO:
            self._relay_all(reads)
            return
        is_done = reply.verdict is Verdict.DONE
        errors = _decode_errors(reply.data) if is_done else dict.fromkeys(range(len(reads)), reply.data)
        for position, error in errors.items():
            reads[position].outcome = outcomes.decode(error)
        respond(reads)

    def _relay_all(self, reads: list[WorkerRead]) -> None:
        for read in reads:
            self._relay(read.request, read.done)
