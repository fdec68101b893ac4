"""Brings a write to the leader. The leader executes it (`execution.py`); a standby forwards it (`forwarding.py`).

A standby first tries to prepare it, so that the leader only has to commit it (`submissions.py`). If this node loses
leadership before the write is in the log, the write goes to the next leader.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import quote, urlencode

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.core.context.plans import Plan
from conclave.core.core_node import CoreNode
from conclave.core.local_node import VAULT_IS_SEALED
from conclave.core.node.commit_delay import CommitDelay, is_first_login
from conclave.core.node.execution import Execution
from conclave.core.node.forwarding import NO_LEADER, UNKNOWN_OUTCOME, Forwarder, Reply
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.node.staging import Ready, Stages, Staging
from conclave.core.node.submissions import Submissions, Submitted
from conclave.core.node.validation import Validation
from conclave.core.prepared.messages import PreparedWrite
from conclave.core.prepared.prefetch import Prefetcher
from conclave.core.prepared.preparer import Basis, Prepared, Preparer
from conclave.core.prepared.runtime import NeedsPrefetch
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Done, Outcome
from conclave.sdk.engine import Feature, Operation, Request, Response
from conclave.sdk.errors import Redirected, RequestError, Sealed, Unavailable
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.storage.errors import LimitExceeded

OLDER_LEADER: Final = "the active node has an older version, which cannot do this; try again once it is upgraded"
OLDER_MEMBER: Final = "loaded snapshots can be used once every node of the cluster is upgraded"


class Writes:
    """Starts the writes of one node's clients."""

    def __init__(
        self, node: CoreNode, runner: Runner, execution: Execution, forwarder: Forwarder, validation: Validation
    ) -> None:
        self._node = node
        self._runner = runner
        self._execution = execution
        self._forwarder = forwarder
        self._validation = validation
        self.submissions = Submissions(node, validation, forwarder)
        self.preparer = Preparer(node.pipeline, self.submissions.borrow)
        self._prefetcher = Prefetcher(node.spawn)
        self._own = Submissions(node, validation, forwarder, origin="leader")
        self._staging = Staging(runner.slow_log, self._own_stages, self._resume, self._commit_own)
        self._delay = CommitDelay()

    def start_all(self) -> None:
        """Start all waiting writes at once, so that a node that stops can reject them."""
        self._delay.start_all()
        self._staging.start_all()
        self.submissions.flush()

    def pace(self, plan: Plan, request: Request, done: Done) -> None:
        """Start a write now, or in a later iteration of the event loop if there is a burst of them."""
        pacer = self._node.pacer
        is_paced = plan.is_preparable or (plan.is_costly and self._node.leads)
        is_staged = plan.is_preparable and self._node.leads and self._node.pipeline.observer is None
        is_staged = is_staged and not (plan.is_costly and pacer.is_reading)
        if (
            is_staged
            and is_first_login(plan, request)
            and self._delay.hold(partial(self._staging.add, plan, request, done))
        ):
            return
        if not (is_staged and self._staging.is_crowded) and (not is_paced or pacer.admit(is_costly=plan.is_costly)):
            self.start(plan, request, done)
        elif is_staged:
            self._staging.add(plan, request, done)
        else:
            pacer.defer(partial(self._resume, plan, request, done), is_costly=plan.is_costly)

    def _resume(self, plan: Plan, request: Request, done: Done) -> None:
        if self._node.leads:
            self.start(plan, request, done)  # The execution is a step of the runner itself.
        else:
            self._runner.run(partial(self._start_if_unsealed, plan), request, done)

    def _start_if_unsealed(self, plan: Plan, request: Request, done: Done) -> None:
        if self._node.keys is None:
            raise Sealed(VAULT_IS_SEALED)
        self.start(plan, request, done)

    def start(self, plan: Plan, request: Request, done: Done) -> None:
        """Execute a request here if this node is active; otherwise prepare or forward it."""
        if self._node.is_stopping:
            done(Unavailable(STOPPING))
        elif self._node.leads:
            self._execution.execute(request, b"", partial(self._executed, plan, request, done))
        elif (prepared := self._prepare(plan, request)) is None:
            self._hand_over(plan, request, done)
        elif isinstance(prepared, NeedsPrefetch):
            self._prefetcher.start(prepared, request, partial(self._resume, plan, request, done))
        else:
            self.submissions.submit(prepared.write, partial(self._submitted, prepared, request, done))

    def _executed(self, plan: Plan, request: Request, done: Done, outcome: Outcome | Reply) -> None:
        if not isinstance(outcome, Reply):
            done(outcome)
        elif outcome is Reply.NOT_HAPPENED:
            self._hand_over(plan, request, done)
        else:
            done(self._node.unavailable(UNKNOWN_OUTCOME))

    # -- prepared writes --

    def submit(self, write: PreparedWrite, done: Submitted, *, may_wait: bool) -> None:
        """Have the leader commit the write of a worker. It `may_wait` if it `is_first_login`."""
        submit = partial(self.submissions.submit, write, done)
        if not (may_wait and self._node.leads and self._delay.hold(submit)):
            submit()

    def _prepare(self, plan: Plan, request: Request) -> Prepared | NeedsPrefetch | None:
        """Execute a write on this node's state; return None if the leader has to."""
        try:
            return next(filter(None, self._stages(plan, request)), None)
        except NeedsPrefetch as need:
            return need

    def _own_stages(self, plan: Plan, request: Request) -> Stages:
        """Do the same as `_stages` for a write that has waited on the leader."""
        try:
            yield from self._stages(plan, request) if self._node.leads else ()
        except NeedsPrefetch:  # The handler can make the call itself.
            self.preparer.wasted(request)

    def _stages(self, plan: Plan, request: Request) -> Stages:
        """Yield the stages of a preparation. They end without a result if the leader has to execute the write."""
        node, broker = self._node, self._runner.broker
        try:
            if not (node.store.gate.is_serving and self.preparer.wants(plan, request) and self.submissions.is_possible):
                return
            styles = broker.styles if broker.has_devices else None
            self.preparer.clock_shift_ns = self.submissions.clock_shift_ns
            barrier, rules_id = node.serving_keys().barrier, self._validation.rules_id()
            yield from self.preparer.stages(
                request, Basis(node.store.overlay, barrier, node.store.now_ns(), rules_id, styles)
            )
        except NeedsPrefetch:
            raise
        except (NeedsLeader, RequestError, LimitExceeded):  # This state may be outdated, so only the leader rejects.
            return
        except (Exception, SystemExit) as error:  # noqa: BLE001  # The leader may still succeed, e.g. if a record is corrupt here.
            node.failure(error, request.id)

    def _commit_own(self, ready: list[Ready]) -> None:
        for prepared, request, done in ready:
            self._own.submit(prepared.write, partial(self._submitted, prepared, request, done))
        self._own.flush()

    def _submitted(
        self, prepared: Prepared, request: Request, done: Done, result: bool | RequestError
    ) -> None:  # a callback
        if isinstance(result, RequestError):
            done(result)
        elif result:
            self.preparer.committed(prepared)
            done(prepared.response)
        elif self._node.is_stopping:
            done(Unavailable(STOPPING))
        else:
            self.preparer.refused(request, prepared)
            self._hand_over(prepared.plan, request, done)

    def _hand_over(self, plan: Plan, request: Request, done: Done) -> None:
        if self._node.peers.redirect_address or (request.is_forwarding_rejected and not self._node.leads):
            done(self.redirect(request))
        else:
            self._node.spawn(self._forward(plan, request, done))

    async def _forward(self, plan: Plan, request: Request, done: Done) -> None:
        node = self._node
        try:
            if request.operation is Operation.SCAN or request.namespace:
                self._check_leader_has(Feature.FORWARDING_EXTENSIONS)
            if request.needs_token:  # An older leader with an open listener would accept any token.
                self._check_leader_has(Feature.CEREMONY_TOKENS)
            if request.path.endswith(("/config", "/config/access")) and b'"keep_stored"' in request.body:
                self._check_leader_has(Feature.KEEP_STORED)  # An older leader would drop the stored secret.
            if request.path.startswith(("sys/rotate", "sys/rekey")) and b'"revoke_batch_tokens"' in request.body:
                self._check_leader_has(Feature.KEY_EPOCHS)  # An older leader would succeed, and revoke nothing.
            if request.snapshot and node.membership.cluster_version() < Feature.LOADED_SNAPSHOTS.version:
                raise Unavailable(OLDER_MEMBER)  # noqa: TRY301  # If it leads, it serves the live record instead.
            if len(request.body) > FIELDS_BYTES_MAX and node.store.gate.is_open:
                node.pipeline.reject_long(request, node.reading())
            seconds = plan.outside_seconds(request)
            outcome = await self._forwarder.forward(request, retry_here=lambda: node.leads, extra_seconds=seconds)
            if plan.declaration is not None and plan.declaration.applies_locally and isinstance(outcome, Response):
                with suppress(NoQuorum, NotLeader):
                    await node.replica.read_barrier()
        except (Exception, SystemExit) as error:  # noqa: BLE001  # the edge of a request
            outcome = self._runner.error_of(error, request.id)
        except asyncio.CancelledError:
            done(Unavailable(STOPPING))
            raise
        if outcome is None:  # This node has become the leader, or redirects.
            self.start(plan, request, done)
        else:
            done(outcome)

    def redirect(self, request: Request) -> RequestError:
        """Return the redirect to the leader, for a request that cannot or must not be forwarded, and has had no effect."""
        leader = self._node.replica.leader
        address = self._node.peers.redirect_address or (leader and leader.api_address)
        if not address:
            return self._node.unavailable(NO_LEADER)
        fields = request.query | ({request.operation.value: "true"} if request.operation.is_listing else {})
        if access := request.snapshot:
            is_recovery = request.operation is Operation.RECOVER
            fields["recover_snapshot_id" if is_recovery else "read_snapshot_id"] = access.snapshot_id
            fields |= {"recover_source_path": access.source_path} if access.source_path else {}
        paths = {"path": request.stream.paths} if request.stream and request.stream.paths else {}
        query = f"?{urlencode(fields | paths, doseq=True)}" if fields else ""
        return Redirected(f"{address}/v1/{quote(request.path)}{query}")

    def _check_leader_has(self, feature: Feature) -> None:
        """Reject a request that an older leader does not support, instead of repeating it."""
        leader = self._node.replica.leader
        if not self._node.leads and leader is not None and (leader.protocol or 0) < feature.version:
            raise Unavailable(OLDER_LEADER)

    async def wrap(self, request: Request, response: Response) -> Response:
        """Let the leader wrap a response of this node about itself, and return the wrapping token."""
        self._check_leader_has(Feature.FORWARDING_EXTENSIONS)
        outcome: Outcome | Reply | None
        outcome = await self._forwarder.forward(request, retry_here=lambda: self._node.leads, response=response)
        if outcome is None:
            settled: asyncio.Future[Outcome | Reply] = asyncio.get_running_loop().create_future()
            self._execution.wrap(request, response, b"", settled.set_result)
            outcome = await settled
        if isinstance(outcome, Reply):
            raise self._node.unavailable(NO_LEADER)
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome
