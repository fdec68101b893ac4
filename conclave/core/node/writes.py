"""Brings a write to the leader. The leader executes it (`execution.py`); a standby forwards it (`forwarding.py`).

If this node loses leadership before the write is in the log, the write goes to the next leader.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import quote, urlencode

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.core.context.plans import Plan
from conclave.core.local_node import VAULT_IS_SEALED, LocalNode
from conclave.core.node.execution import Execution
from conclave.core.node.forwarding import NO_LEADER, UNKNOWN_OUTCOME, Forwarder, Reply
from conclave.core.node.runner import STOPPING, Runner
from conclave.core.request.outcomes import Done, Outcome
from conclave.sdk.engine import Feature, Operation, Request, Response
from conclave.sdk.errors import Redirected, RequestError, Sealed, Unavailable
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX

OLDER_LEADER: Final = "the active node has an older version, which cannot do this; try again once it is upgraded"


class Writes:
    """Starts the writes of one node's clients."""

    def __init__(self, node: LocalNode, runner: Runner, execution: Execution, forwarder: Forwarder) -> None:
        self._node = node
        self._runner = runner
        self._execution = execution
        self._forwarder = forwarder

    def pace(self, plan: Plan, request: Request, done: Done) -> None:
        """Start a write now, or in a later iteration of the event loop if the leader has a burst of them."""
        pacer = self._node.pacer
        is_paced = (plan.is_preparable or plan.is_costly) and self._node.leading_term
        if not is_paced or pacer.admit(is_costly=plan.is_costly):
            self.start(plan, request, done)
        else:
            pacer.defer(partial(self._runner.run, partial(self._resume, plan), request, done), is_costly=plan.is_costly)

    def _resume(self, plan: Plan, request: Request, done: Done) -> None:
        if self._node.keys is None:
            raise Sealed(VAULT_IS_SEALED)
        self.start(plan, request, done)

    def start(self, plan: Plan, request: Request, done: Done) -> None:
        """Execute a request here if this node is active; otherwise forward it."""
        if self._node.is_stopping:
            done(Unavailable(STOPPING))
        elif self._node.is_active:
            self._execution.execute(request, b"", partial(self._executed, plan, request, done))
        else:
            self._hand_over(plan, request, done)

    def _executed(self, plan: Plan, request: Request, done: Done, outcome: Outcome | Reply) -> None:
        if not isinstance(outcome, Reply):
            done(outcome)
        elif outcome is Reply.NOT_HAPPENED:
            self._hand_over(plan, request, done)
        else:
            done(self._node.unavailable(UNKNOWN_OUTCOME))

    # -- on a standby --

    def _hand_over(self, plan: Plan, request: Request, done: Done) -> None:
        if request.is_forwarding_rejected and not self._node.is_active:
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
            if len(request.body) > FIELDS_BYTES_MAX:
                node.pipeline.reject_long(request, node.view(node.serving_keys(), node.store.reading()))
            seconds = plan.declaration.person_seconds if plan.declaration is not None else 0
            outcome = await self._forwarder.forward(request, retry_here=lambda: node.is_active, person_seconds=seconds)
            if plan.declaration is not None and plan.declaration.applies_locally and isinstance(outcome, Response):
                with suppress(NoQuorum, NotLeader):
                    await node.replica.read_barrier()
        except Exception as error:  # noqa: BLE001  # the edge of a request
            outcome = self._runner.error_of(error, request.id)
        except asyncio.CancelledError:
            done(Unavailable(STOPPING))
            raise
        if outcome is None:  # This node has become the leader.
            self.start(plan, request, done)
        else:
            done(outcome)

    def redirect(self, request: Request) -> RequestError:
        """Return the redirect to the leader, for a client that does not want its request forwarded."""
        leader = self._node.replica.leader
        if leader is None or not leader.api_address:
            return self._node.unavailable(NO_LEADER)
        fields = request.query | ({request.operation.value: "true"} if request.operation.is_listing else {})
        query = f"?{urlencode(fields)}" if fields else ""
        return Redirected(f"{leader.api_address}/v1/{quote(request.path)}{query}")

    def _check_leader_has(self, feature: Feature) -> None:
        """Reject a request that an older leader does not support, instead of repeating it."""
        leader = self._node.replica.leader
        if not self._node.is_active and leader is not None and (leader.protocol or 0) < feature.version:
            raise Unavailable(OLDER_LEADER)

    async def wrap(self, request: Request, response: Response) -> Response:
        """Let the leader wrap a response of this node about itself, and return the wrapping token."""
        self._check_leader_has(Feature.FORWARDING_EXTENSIONS)
        outcome: Outcome | Reply | None
        outcome = await self._forwarder.forward(request, retry_here=lambda: self._node.is_active, response=response)
        if outcome is None:
            settled: asyncio.Future[Outcome | Reply] = asyncio.get_running_loop().create_future()
            self._execution.wrap(request, response, b"", settled.set_result)
            outcome = await settled
        if isinstance(outcome, Reply):
            raise self._node.unavailable(NO_LEADER)
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome
