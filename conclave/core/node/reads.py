"""Linearizable reads, on any node, from the committed state.

A response may leave once it is certain that no newer write was acknowledged. The leader knows that from its read lease. Any
other node, and a leader without it, waits for a read barrier: one round of Raft's ReadIndex for all waiting reads.
"""

import asyncio
from functools import partial

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.core.context.plans import Plan
from conclave.core.local_node import LocalNode
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.node.writes import Writes
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.request_audit import RequestAudit
from conclave.core.state.view import StateView
from conclave.sdk.engine import Later, Request
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import is_corruption


class Reads:
    """Serves the reads of one node."""

    def __init__(self, node: LocalNode, runner: Runner, writes: Writes) -> None:
        self._node = node
        self._runner = runner
        self._writes = writes
        self._waiting: list[tuple[Request, Done]] = []
        self._barrier_task: asyncio.Task[None] | None = None

    def serve(self, plan: Plan, routed: Request, view: StateView, request: Request, done: Done) -> None:
        """Serve a read. `routed` is the request with its path within the namespace of `view`."""
        node, term = self._node, self._node.leading_term
        if not node.replica.has_read_lease():
            self._wait(request, done)
            return

        def release(outcome: Outcome) -> None:
            if node.leading_term == term and node.replica.has_read_lease():  # This node has led without interruption.
                done(outcome)
            else:
                self._wait(request, done)

        node.pacer.read_count += 1
        if not self._read(plan, routed, view, request, release):
            self._writes.start(plan, request, done)

    def _read(self, plan: Plan, routed: Request, view: StateView, request: Request, done: Done) -> bool:
        """Serve a request from `view`; return False if the leader must do that instead."""
        runner, audit = self._runner, RequestAudit(self._runner.broker)
        result: Outcome | Later
        try:
            result = self._node.pipeline.serve(plan, routed, view, audit)
        except NeedsLeader:
            return False
        except Exception as error:  # noqa: BLE001  # The audit log gets the response to any failure.
            result = runner.error_of(error, request.id)
            if is_corruption(error) and not self._node.is_active:
                return False  # The leader has the same data.
        runner.respond(request, result, partial(runner.record, audit, done))
        return True

    # -- read barriers --

    def _wait(self, request: Request, done: Done) -> None:
        self._waiting.append((request, done))
        if self._barrier_task is None:
            self._barrier_task = self._node.spawn(self._pass_barriers())

    async def _pass_barriers(self) -> None:
        """Run one round for all waiting reads; those that arrive meanwhile share the next."""
        try:
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                try:
                    await self._node.replica.read_barrier()
                except (NoQuorum, NotLeader):
                    if self._node.membership.store_fault:  # Another round would only double their wait.
                        waiting, self._waiting = waiting + self._waiting, []
                    for _, done in waiting:
                        done(self._node.unavailable(NO_LEADER))
                    continue
                except BaseException:
                    waiting, self._waiting = waiting + self._waiting, []
                    for _, done in waiting:
                        done(Unavailable(STOPPING))
                    raise
                for request, done in waiting:
                    self._runner.run(self._after_barrier, request, done)
        finally:
            self._barrier_task = None

    def _after_barrier(self, request: Request, done: Done) -> None:
        """Plan a read again, because mounts and tokens may have changed, and serve it."""
        node = self._node
        plan, routed, view = node.pipeline.planner.route(request, node.view(node.serving_keys(), node.store.reading()))
        if plan.is_loading:
            self._runner.run_when_loaded(plan, self._after_barrier, request, done)
        elif plan.writes or not self._read(plan, routed, view, request, done):
            self._writes.start(plan, request, done)
