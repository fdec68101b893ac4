"""Linearizable reads, on any node, from the committed state.

A response may leave once it is certain that no newer write was acknowledged. The leader knows that from its read lease. Any
other node, and a leader without it, waits for a read barrier: one round of Raft's ReadIndex for all waiting reads, also
those of the workers. The next round begins before the reads of the last one are served, so its messages travel meanwhile.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.core.context.plans import Plan
from conclave.core.local_node import LocalNode
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.node.writes import Writes
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.state.view import StateView
from conclave.sdk.engine import Later, Request, Response
from conclave.sdk.errors import RequestError, Unavailable
from conclave.storage.errors import is_corruption

SLICE_READS: Final = 64
"""Reads that are served in one iteration of the event loop after their barrier, so that heartbeats stay on time."""

Passed: TypeAlias = Callable[[RequestError | None], None]
"""Called once after a read barrier, with the client's error if it has failed."""


class _Read(NamedTuple):
    """A read that waits for a barrier."""

    request: Request
    done: Done
    route: tuple[Plan, Request, StateView] | None = None
    applied_index: int = 0  # of the state in which the route was found


class Reads:
    """Serves the reads of one node."""

    def __init__(self, node: LocalNode, runner: Runner, writes: Writes) -> None:
        self._node = node
        self._runner = runner
        self._writes = writes
        self._waiting: list[_Read] = []
        self._workers: list[Passed] = []
        self._barrier_task: asyncio.Task[None] | None = None

    def serve(self, plan: Plan, routed: Request, view: StateView, request: Request, done: Done) -> None:
        """Serve a read. `routed` is the request with its path within the namespace of `view`."""
        node = self._node
        if not node.replica.has_read_lease():
            self._wait(_Read(request, done, (plan, routed, view), node.store.overlay.applied_index))
            return
        node.pacer.read_count += 1
        if not self._read(plan, routed, view, request, done, lease_term=node.replica.term):
            self._writes.start(plan, request, done)

    def _read(
        self,
        plan: Plan,
        routed: Request,
        view: StateView,
        request: Request,
        done: Done,
        *,
        lease_term: int | None = None,
    ) -> bool:
        """Serve a request from `view`, after a barrier or under a term's read lease; return False if the leader must."""
        if not self._node.store.gate.is_open:
            return False
        runner, audit = self._runner, self._runner.audit_for_read(plan, routed)
        result: Outcome | Later
        try:
            result = self._node.pipeline.serve(plan, routed, view, audit)
        except NeedsLeader:
            return False
        except Exception as error:  # noqa: BLE001  # The audit log gets the response to any failure.
            result = runner.error_of(error, request.id)
            if is_corruption(error) and not self._node.leads:
                return False  # The leader has the same data.
        if lease_term is not None:
            # A later commit does not outdate a finished read that only waits for its audit records.
            is_confirmed = isinstance(result, (Response, RequestError)) and self._node.replica.has_read_lease()
            done = partial(self._release, lease_term, is_confirmed, request, done)
        runner.respond_to_read(request, result, audit, done)
        return True

    def _release(self, term: int, is_confirmed: bool, request: Request, done: Done, outcome: Outcome) -> None:
        """Pass on an outcome if the read lease has held without interruption, also after a seal; otherwise read again."""
        if self._node.replica.term == term and (is_confirmed or self._node.replica.has_read_lease()):
            done(outcome)
        else:
            self._wait(_Read(request, done))

    # -- read barriers --

    def after_barrier(self, passed: Passed) -> None:
        """Let the reads of a worker share the next barrier."""
        self._workers.append(passed)
        self._start_barriers()

    def _wait(self, read: _Read) -> None:
        self._waiting.append(read)
        self._start_barriers()

    def _start_barriers(self) -> None:
        if self._barrier_task is None:
            self._barrier_task = self._node.spawn(self._pass_barriers())

    def _take_waiting(self) -> tuple[list[_Read], list[Passed]]:
        taken = self._waiting, self._workers
        self._waiting, self._workers = [], []
        return taken

    async def _pass_barriers(self) -> None:
        """Run one round for all waiting reads; those that arrive meanwhile share the next."""
        try:
            while self._waiting or self._workers:
                reads, workers = self._take_waiting()
                try:
                    await self._node.replica.read_barrier()
                except (NoQuorum, NotLeader):
                    if self._node.membership.store_fault:  # Another round would only double their wait.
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
                asyncio.get_running_loop().call_soon(self._serve_all, reads)
        finally:
            self._barrier_task = None

    def _without_leader(self, reads: list[_Read], workers: list[Passed]) -> None:
        if self._node.peers.redirect_address:
            for read in reads:
                read.done(self._writes.redirect(read.request))
            reads = []
        _reject(reads, workers, partial(self._node.unavailable, NO_LEADER))

    def _serve_all(self, reads: list[_Read]) -> None:
        if len(reads) > SLICE_READS:
            asyncio.get_running_loop().call_soon(self._serve_all, reads[SLICE_READS:])
        for read in reads[:SLICE_READS]:
            self._runner.run(partial(self._serve_confirmed, read), read.request, read.done)

    def _serve_confirmed(self, read: _Read, request: Request, done: Done) -> None:
        node = self._node
        if node.is_stopping:
            raise Unavailable(STOPPING)
        keys, route = node.serving_keys(), read.route
        is_same_state = read.applied_index == node.store.overlay.applied_index
        # Mounts and tokens change only with an entry, but the keys of a namespace can come and go without one.
        if route is None or not is_same_state or route[2].barrier is not keys.barrier or route[2].namespace.seal_ids:
            root = node.pipeline.committed(node.store.overlay, keys.barrier, node.store.now_ns())
            route = node.pipeline.planner.route(request, root)
        plan, routed, view = route
        if plan.is_loading:
            self._runner.run_when_loaded(plan, partial(self._serve_confirmed, read), request, done)
        elif plan.writes or not self._read(plan, routed, view, request, done):
            self._writes.start(plan, request, done)


def _reject(reads: list[_Read], workers: list[Passed], error: Callable[[], RequestError]) -> None:
    for read in reads:
        read.done(error())
    for passed in workers:
        passed(error())
