"""Operations about the addressed node, such as health, seal and step-down. They are never forwarded."""

import asyncio
from functools import partial
from typing import Final

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.cluster.health import NO_LEADER
from conclave.core.context.plans import Plan
from conclave.core.local_node import LocalNode
from conclave.core.node.runner import Runner
from conclave.core.node.writes import Writes
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.request_audit import RequestAudit, SecondaryAudit
from conclave.core.request.wrapping import is_wrappable
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import FOR_REPAIRS
from conclave.sdk.engine import Later, Match, Request, Response, Works
from conclave.sdk.errors import PermissionDenied, RequestError, Unavailable

CUT_OFF: Final = "this node cannot reach a majority of the cluster, which this operation needs"
NOT_WITH_A_USE_LIMIT: Final = (
    "an operation on one node needs a token without a use limit, because only the leader counts uses"
)


class LocalOperations:
    """Serves the operations about one node."""

    def __init__(self, node: LocalNode, runner: Runner, writes: Writes) -> None:
        self._node = node
        self._runner = runner
        self._writes = writes

    def serve_sealed(self, match: Match, request: Request, done: Done) -> None:
        """Serve an operation that also works while the node is sealed."""
        result = self._node.pipeline.perform_sealed(match, request, self._node.store.now_ns())
        self._runner.respond(request, result, done)

    def serve(self, plan: Plan, request: Request, view: StateView, done: Done) -> None:
        """Serve an operation of an unsealed node. One without a token has no audit records."""
        runner = self._runner
        if plan.is_authenticated:
            audit = (SecondaryAudit if self._node.role.is_secondary else RequestAudit)(runner.broker)
            runner.respond(request, self._serve_latest(plan, request, audit), partial(runner.record, audit, done))
        else:
            runner.respond(request, self._node.pipeline.perform(plan, request, view, None), done)

    async def _serve_latest(self, plan: Plan, request: Request, audit: RequestAudit) -> Response:
        """Serve an operation on the latest state.

        A node without a quorum has only its last known state, in which a revoked token may still be valid. So it serves only
        the operations with `needs_quorum=False`, such as sealing and metrics.
        """
        node = self._node
        try:
            await node.replica.read_barrier()
        except NoQuorum, NotLeader:
            # `redirect_address` is set only on an external store, if the leader is alive but this node has no connection to
            # it. `BY_REDIRECT` marks the operations that mean the same on every node, so that the leader can serve them.
            is_redirectable = plan.declaration is not None and Works.BY_REDIRECT in plan.declaration.works
            if is_redirectable and node.peers.redirect_address:
                raise self._writes.redirect(request) from None
            if plan.declaration is None or plan.declaration.needs_quorum:
                reason = NO_LEADER if node.peers.redirect_address else CUT_OFF
                raise Unavailable(node.membership.store_fault or reason) from None
        # The gate tells whether the state may be used (`core/state/gate.py`). After a start, the disk may be an old copy, so
        # requests wait until the node has read its backup archives. The routes that repair a cluster do not wait.
        while node.store.gate.is_looking and not (plan.declaration and plan.declaration.works & FOR_REPAIRS):
            changed = asyncio.Event()
            node.store.gate.hold(changed.set)
            await changed.wait()
        plan, routed, view = self._route(request)  # again, because the state may have changed during the waits
        # Routes with `Works.ON_UNCHECKED_STATE` are always admitted. The others are rejected if the state has a fault, but
        # are served while it is only being checked.
        if not node.store.gate.admits(routed, node.pipeline.planner.places):
            node.store.gate.require_intact()
        try:
            result = node.pipeline.serve(plan, routed, view, audit)
        except NeedsLeader:  # as for a token with a use limit, because counting a use is a write
            # Only an operation with `counts_uses` accepts such a token.
            if plan.declaration is None or not plan.declaration.counts_uses:
                raise PermissionDenied(NOT_WITH_A_USE_LIMIT) from None
            result = await self._after_the_leader(plan, request)
        response = result if isinstance(result, Response) else await result
        if request.wrap_ttl_seconds and is_wrappable(response):
            return await self._writes.wrap(request, response)
        return response

    async def _after_the_leader(self, plan: Plan, request: Request) -> Response | Later:
        """Serve a request whose token has a use limit. The leader authorizes and audits it, and counts the use."""
        admitted: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

        def settle(result: Outcome) -> None:
            if not admitted.done():  # The wait may have been cancelled.
                admitted.set_result(result)

        self._writes.start(plan, request, settle)
        outcome = await admitted
        if isinstance(outcome, RequestError):
            raise outcome
        plan, routed, view = self._route(request)
        # The leader has admitted the request, so this node only runs the handler: `perform` neither authorizes nor audits.
        return self._node.pipeline.perform(plan, routed, view, token=None)

    def _route(self, request: Request) -> tuple[Plan, Request, StateView]:
        return self._node.pipeline.planner.route(request, self._node.reading())
