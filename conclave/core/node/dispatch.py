"""Plans a request, counts it for rate limits, and chooses who serves it.

    about this node (seal, health)   this node, in any state                              local.py
    cannot write                     this node, from the committed state                  reads.py
    may write                        the leader, as one atomic step; standbys forward     writes.py

A node must not serve from its own state while that is being checked or is corrupt. Its *gate* is then closed
(`core/state/gate.py`), and it treats reads like writes.

This package does not know HTTP, LMDB or Raft messages.
"""

from collections.abc import Mapping
from functools import partial

from msgspec import structs

from conclave.core.context.plans import Plan
from conclave.core.core_node import CoreNode
from conclave.core.local_node import VAULT_IS_SEALED
from conclave.core.node.local import LocalOperations
from conclave.core.node.reads import Reads
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.node.writes import Writes
from conclave.core.quotas.rate_limits import RateLimiter
from conclave.core.request.outcomes import Done, with_headers
from conclave.core.request.reading import Read
from conclave.core.request.request_audit import RequestAudit
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import take_token_field
from conclave.sdk.engine import Match, Request
from conclave.sdk.errors import Sealed, TooManyRequests, Unavailable
from conclave.storage.barrier.seal import KEYRING_KEY


class Dispatcher:
    """Dispatches the requests of one node's clients."""

    def __init__(self, node: CoreNode, runner: Runner, rate_limiter: RateLimiter, writes: Writes) -> None:
        self._node = node
        self._runner = runner
        self._rate_limiter = rate_limiter
        node.pipeline.rate_limiter = rate_limiter
        self._writes = writes
        self.reads = Reads(node, runner, writes, self.handle)
        self._local = LocalOperations(node, runner, writes)

    def handle(self, request: Request, done: Done) -> None:
        """Serve a request: `done` gets its outcome exactly once, before this returns or later on the event loop."""
        self._runner.run(self._dispatch, request, done)

    def _dispatch(self, request: Request, done: Done) -> None:
        node = self._node
        planner = self._node.pipeline.planner
        # A few routes work in any state of the node, even while it is sealed. They need no plan from the state.
        match = self._plan_without_keys(request) if node.keys is None else planner.plan_sealed(request)
        if match is not None:
            self._local.serve_sealed(match, request, done)
            return
        # Just after the wall clock was set, requests wait, and are then dispatched again.
        if node.store.clock_gate.holds():
            node.store.clock_gate.hold(partial(self.handle, request, done))
            return
        # A cluster with replication, or one that has stopped because it lacks writes, accepts a DR operation token in the
        # body (`core/tokens/operation_tokens.py`).
        if node.role.archive or planner.is_stopped:
            take_token_field(request, planner.places)
        keys = node.serving_keys()  # raises if this node is sealed or removed
        root = node.pipeline.committed(node.store.overlay, keys.barrier, node.store.now_ns())
        # A request that was read before the unseal lacks its audited headers, because their names were not known yet.
        if request.arrived_sealed:
            raise Sealed(VAULT_IS_SEALED)
        # `routed` is the request with its path within its namespace, and `view` has the records of that namespace.
        plan, routed, view = planner.route(request, root)
        if node.pipeline.observer is not None:
            node.pipeline.observer.planned(plan, request)
        if plan.is_loading:  # The mount's engine is still being imported.
            self._runner.run_when_loaded(plan, self._dispatch, request, done)
            return
        # No other node can serve a request about this one, so it waits at a closed gate.
        if plan.is_local and not node.store.gate.admits(routed, planner.places):
            node.store.gate.hold(partial(self.handle, request, done))
            return
        if self._rate_limiter.has_limits and not request.is_counted:
            done = with_headers(done, self._within_limits(plan, routed, view))
        if plan.is_local:
            self._local.serve(plan, request, view, done)
        elif plan.writes or not node.store.gate.is_serving:
            self._writes.pace(plan, request, done)
        elif node.is_stopping:
            raise Unavailable(STOPPING)
        else:  # The batch of reads may dispatch the request again, which must not count it twice.
            counted = structs.replace(request, is_counted=True) if self._rate_limiter.has_limits else request
            self.reads.add(Read(counted, done, route=(plan, routed, view), revision=view.transaction.revision.number))

    def _plan_without_keys(self, request: Request) -> Match | None:
        """Return the route of a request that a sealed node serves. One that was never initialised serves a few more."""
        planner = self._node.pipeline.planner
        match = planner.plan_sealed(request)
        if match is not None:
            return match
        match = planner.plan_before_init(request)
        if match is None:
            return None
        is_initialized = self._node.store.overlay.get(KEYRING_KEY, uncommitted=False) is not None
        return None if is_initialized else match

    def count(self, request: Request) -> Mapping[str, str]:
        """Count a request that a worker serves; see `_within_limits`."""
        return self._within_limits(*self._node.pipeline.planner.route(request, self._node.reading()))

    def _within_limits(self, plan: Plan, request: Request, view: StateView) -> Mapping[str, str]:
        """Count a request, and return headers with the client's remaining rate.

        Raises:
            TooManyRequests: the address has exceeded its limit.
        """
        pipeline = self._node.pipeline
        limiter = self._rate_limiter
        broker = self._runner.broker
        role = pipeline.login_role(plan, request, view) if limiter.has_roles else ""
        try:
            return limiter.admit(request, view.now_ns, role, plan.location.mount_path)
        except TooManyRequests as error:
            if limiter.settings.is_rejection_audited:
                RequestAudit(broker).limited(partial(pipeline.authorizer.rejected_subject, plan, request, view), error)
            raise
