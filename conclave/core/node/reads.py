"""The main process's side of `core/request/reading.py`: linearizable reads from the committed state, on any node.

A response may leave once it is certain that no newer write was acknowledged. The leader knows that from its read lease. Any
other node, and a leader without it, waits for a read barrier: one round of Raft's ReadIndex for all waiting reads, also
those of the workers. The next round begins before the reads of the last one are served, so its messages travel meanwhile.

`Reader`, the base class, runs the batches of reads, and documents the methods that are overridden here. A read is *confirmed*
once it has passed a barrier.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.core.core_node import CoreNode
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.node.writes import Writes
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.reading import Batch, Read, Reader, with_errors
from conclave.core.request.request_audit import RequestAudit
from conclave.sdk.engine import Later, Request, Response
from conclave.sdk.errors import RequestError, Unavailable, forget_frames
from conclave.storage.errors import is_corruption

type Passed = Callable[[RequestError | None], None]
"""Called once after a read barrier, with the client's error if it has failed."""


class Reads(Reader):
    """Serves the reads of one node's main process."""

    has_all_routes = True

    def __init__(
        self, node: CoreNode, runner: Runner, writes: Writes, dispatch: Callable[[Request, Done], None]
    ) -> None:
        super().__init__(node.pipeline, node.pacer, runner.slow_log, dispatch)
        self._node = node
        self._runner = runner
        self._writes = writes
        self._unconfirmed: list[Read] = []  # this process's reads that wait for the next barrier
        self._workers: list[Passed] = []  # the callbacks of the workers that wait for it
        self._barrier_task: asyncio.Task[None] | None = None

    @override
    def _begin(self) -> Batch | None:
        node = self._node
        store = self._node.store
        broker = self._runner.broker
        # The gates stop requests while the node's clock or its state is in doubt (`core/state/gate.py`). Without a batch,
        # each read goes to `dispatch`, which holds, forwards or rejects it.
        if node.is_stopping or store.clock_gate.holds() or not store.gate.is_serving:
            return None
        try:
            view = node.pipeline.committed(store.overlay, node.serving_keys().barrier, store.now_ns())
        except Exception:  # noqa: BLE001  # `dispatch` gets the same error, and rejects each read.
            return None
        is_current = node.replica.has_read_lease()
        return Batch(view, is_current, broker.styles if broker.has_devices else None)

    @override
    def _own_audit(self) -> RequestAudit:
        return RequestAudit(self._runner.broker)

    @override
    def _record(self, batch: Batch) -> list[tuple[Read, Outcome]]:
        try:
            return with_errors(batch.audited, self._runner.broker.write_batch(batch.lines, len(batch.audited)))
        except Exception as error:  # noqa: BLE001  # the edge of these requests
            return [(read, self._runner.error_of(error, read.request.id)) for read, _ in batch.audited]

    @override
    def _finish_alone(self, read: Read, result: Outcome | Later) -> None:
        # `done` is built from the last step to the first: the outcome is audited, then perhaps checked, and then sent.
        runner = self._runner
        subject = read.subject
        done = read.done
        if not (read.is_confirmed or isinstance(result, (Response, RequestError))):
            # The result is a coroutine, and has passed no barrier. It relies on the read lease, which may end meanwhile.
            done = partial(self._release, self._node.replica.term, read)
        audit = read.own_audit or self._own_audit()
        done = partial(runner.record, audit, done)
        try:
            # Within the batch, the read has only noted whether its token was authorized or denied (`DeferredAudit`).
            # That decision is now written as the audit record of the request.
            if read.describe is not None:
                audit.authorized(read.describe, None if subject is None else subject.token)
            elif read.denial is not None and subject is not None:
                audit.denied(lambda: subject, read.denial)
        except (Exception, SystemExit) as error:  # noqa: BLE001  # the edge of a request
            done = partial(_send_error_instead, runner.error_of(error, read.request.id), read.done)
        runner.respond(read.request, result, done)

    def _release(self, term: int, read: Read, outcome: Outcome) -> None:
        """Pass on a coroutine's outcome if the read lease has held without interruption; otherwise read again."""
        if self._node.replica.term == term and self._node.replica.has_read_lease():
            read.done(outcome)
        else:
            self._confirm([Read(read.request, read.done)])

    @override
    def _fail(self, read: Read, error: BaseException) -> None:
        if not isinstance(error, NeedsLeader):
            outcome = self._runner.error_of(error, read.request.id)
            # If a standby's copy of a record is corrupt, the leader can still serve the read from its own copy.
            can_leader_serve = not self._node.leads and read.plan is not None and is_corruption(error)
            if not can_leader_serve:
                self._finish_alone(read, outcome)
                return
        # The read takes the way of a write, which leads to the leader.
        assert read.plan is not None, "planning does not need the leader"
        self._runner.run(partial(self._writes.start, read.plan), read.request, read.done)

    # -- read barriers --

    def after_barrier(self, passed: Passed) -> None:
        """Let the reads of a worker share the next barrier."""
        self._workers.append(passed)
        self._start_barriers()

    @override
    def _confirm(self, reads: list[Read]) -> None:
        if self._node.is_stopping:
            # A new task would be cancelled before it starts, and the reads would get no response.
            asyncio.get_running_loop().call_soon(_reject, reads, [], partial(Unavailable, STOPPING))
        else:
            self._unconfirmed += reads
            self._start_barriers()

    def _start_barriers(self) -> None:
        if self._barrier_task is None:
            self._barrier_task = self._node.spawn(self._pass_barriers())

    def _take_waiting(self) -> tuple[list[Read], list[Passed]]:
        taken = self._unconfirmed, self._workers
        self._unconfirmed = []
        self._workers = []
        return taken

    async def _pass_barriers(self) -> None:
        """Run one round for all waiting reads; those that arrive meanwhile share the next."""
        try:
            while self._unconfirmed or self._workers:
                reads, workers = self._take_waiting()
                try:
                    await self._node.replica.read_barrier()
                except NoQuorum, NotLeader:
                    # If the external store is failing, the reads that have arrived meanwhile end now, too. Their own
                    # round would only double their wait.
                    if self._node.membership.store_fault:
                        self._without_leader(*self._take_waiting())
                    self._without_leader(reads, workers)
                    continue
                except BaseException:
                    stopping = partial(Unavailable, STOPPING)
                    _reject(reads, workers, stopping)
                    _reject(*self._take_waiting(), stopping)
                    raise
                for passed in workers:
                    passed(None)
                self.confirmed(reads)
        finally:
            self._barrier_task = None

    def _without_leader(self, reads: list[Read], workers: list[Passed]) -> None:
        # On an external store, a leader can be alive although this node has no connection to it. Then this process's reads
        # are redirected there. The workers always get the error.
        if self._node.peers.redirect_address:
            for read in reads:
                read.done(self._writes.redirect(read.request))
            reads = []
        _reject(reads, workers, partial(self._node.unavailable, NO_LEADER))


def _reject(reads: list[Read], workers: list[Passed], error: Callable[[], RequestError]) -> None:
    for read in reads:
        read.done(error())
    for passed in workers:
        passed(error())


def _send_error_instead(error: RequestError, done: Done, outcome: Outcome) -> None:
    if isinstance(outcome, Response) and outcome.download is not None:
        outcome.download.close()
    forget_frames(error)
    done(error)
