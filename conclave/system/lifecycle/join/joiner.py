"""The new node's side of joining: contact a cluster, then prove to it that this node holds the unseal key.

First, this node queries the cluster's number of shares; that changes nothing on either side. Once enough shares were
entered, it fetches a new challenge (the first may have expired) and opens it with the unseal key. Proving that makes
this node a member. With several nodes in `retry_join`, the first one that responds is used. With an automatic seal, the
challenge comes with the encrypted unseal key, and the node's key service replaces the shares.

The node has joined when its state arrives and it reaches the leader, which needs the cluster ports in both directions. Until
then, the node's health shows the last failure as the *condition* `join`, which is a failing check (`cluster/health.py`).

`system/lifecycle/join/requests.py` has the HTTP requests; `core/seal/join_proofs.py` verifies the proof.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from conclave.cluster.health import Check
from conclave.cluster.replica import JoinTicket, NodeState
from conclave.core.local_node import LocalNode
from conclave.core.seal import join_proofs
from conclave.formats.redaction import redacted
from conclave.sdk.errors import InternalError, InvalidRequest
from conclave.storage.barrier.seal import SealConfig
from conclave.system.lifecycle.join import requests
from conclave.system.lifecycle.join.requests import REASON_CHARACTERS_MAX, JoinFailed, JoinTarget

log = logging.getLogger(__name__)

CONTACT_AGAIN_SECONDS_MAX: Final = 3.0
"""How long entering a share waits for the cluster's current number of shares."""
CONNECT_SECONDS: Final = 2.0
"""How long an admitted node waits for the leader before it reports that. The response to the last share waits longer."""
POLL_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 2.0
"""Pause before the nodes of `retry_join` are contacted again."""
WRONG_KEY: Final = (
    "unable to retrieve stored keys: invalid key: failed to decrypt keys from storage: "
    "cipher: message authentication failed"
)
OTHER_SEAL: Final = "mismatching seal types between raft leader ({leader}) and follower ({own})"
NO_CHALLENGE: Final = "failed to join raft cluster: failed to get raft challenge"
NOT_REACHED: Final = (
    "this node is admitted, but no leader has reached it; check its cluster_addr, "
    "and open the cluster ports (usually 8201) between all nodes, in both directions"
)
NOT_CONNECTED: Final = (
    "this node is admitted, but cannot reach the leader, or still waits for its state; "
    "if that lasts, open the leader's cluster port (usually 8201) for this node"
)


class ContactedCluster(Struct, frozen=True):
    """A cluster that has responded, and that this node will join."""

    targets: tuple[JoinTarget, ...]  # the one that responded first, then the others
    seal_config: SealConfig
    is_voter: bool


class Joiner:
    """Brings one node into a cluster.

    Args:
        node_id: its name in the cluster.
        may_join: whether this node neither belongs to a cluster nor is founding one.
        seal_type: of this node's configuration; the cluster must have the same.

    Attributes:
        contacted: the cluster that has responded; None before that.
        on_contacted: called when a cluster may have responded, and this node should keep trying to join it. It wakes the
            automatic seal, which can then join without shares.
    """

    def __init__(self, node_id: str, node: LocalNode, may_join: Callable[[], bool], seal_type: str) -> None:
        self.contacted: ContactedCluster | None = None
        self.on_contacted: Callable[[], None] = lambda: None
        self._seal_type = seal_type
        self._retried: tuple[Sequence[JoinTarget], bool] | None = None  # the arguments of the last `retry`
        self._node_id = node_id
        self._node = node
        self._may_join = may_join
        self._completing: asyncio.Task[None] | None = None  # after the admission, waits for the state and the leader
        self._retrying: asyncio.Task[None] | None = None

    @property
    def is_contacting(self) -> bool:
        """Whether this node keeps trying to reach a cluster."""
        return self._retrying is not None and not self._retrying.done()

    async def begin(self, targets: Sequence[JoinTarget], *, is_voter: bool, keep_trying: bool) -> None:
        """Contact a cluster; see `Joining.begin` in `system/lifecycle/joining.py`."""
        try:
            await self._contact(targets, is_voter=is_voter)
        except JoinFailed as error:
            self._failed(str(error))
            if not keep_trying:
                raise InternalError(f"{NO_CHALLENGE}: {str(error)[:REASON_CHARACTERS_MAX]}") from error
            self.retry(targets, is_voter=is_voter)
        if keep_trying:
            self.on_contacted()

    def forget(self) -> None:
        """Give up on the cluster that has responded, and return to the nodes of `retry`, if there are any."""
        self.contacted = None
        if self._retried is not None:
            targets, is_voter = self._retried
            self.retry(targets, is_voter=is_voter)

    def retry(self, targets: Sequence[JoinTarget], *, is_voter: bool) -> None:
        """Contact these nodes in turn until one of them responds or this node belongs to a cluster."""
        if self._retrying is not None:
            self._retrying.cancel()
        self._retried = targets, is_voter
        self._retrying = self._node.spawn(self._keep_contacting(targets, is_voter=is_voter))

    async def _keep_contacting(self, targets: Sequence[JoinTarget], *, is_voter: bool) -> None:
        while self.contacted is None and self._may_join():
            try:
                await self._contact(targets, is_voter=is_voter)
            except JoinFailed as error:
                self._failed(str(error))
                await asyncio.sleep(RETRY_SECONDS)
        self.on_contacted()

    async def _contact(self, targets: Sequence[JoinTarget], *, is_voter: bool) -> None:
        """Contact these nodes until one responds.

        Raises:
            JoinFailed: none did; with the reason of each.
        """
        reasons = []
        for target in targets:
            try:
                challenge = await requests.fetch_challenge(target, self._node_id)
            except JoinFailed as error:
                # Each reason must tell which node it is about.
                is_named = not target.leader_api_address or target.leader_api_address in str(error)
                reasons.append(str(error) if is_named else f"{target.leader_api_address}: {error}")
                continue
            if challenge.seal_config.type != self._seal_type:
                reasons.append(OTHER_SEAL.format(leader=challenge.seal_config.type, own=self._seal_type))
                continue
            if self._may_join():
                reached = target.over_tls() if challenge.needs_tls else target
                if self.contacted is None:
                    self.clear_fault()
                    log.info(
                        "will join a cluster when unsealed", extra={"leader_api_address": reached.leader_api_address}
                    )
                others = (other for other in targets if other != target)
                self.contacted = ContactedCluster((reached, *others), challenge.seal_config, is_voter)
            return
        raise JoinFailed("; ".join(reasons) or "there is no node to contact")

    async def contact_again(self) -> None:
        """Query the cluster's number of shares again, which may have changed; without a response, keep the old one."""
        contacted = self.contacted
        # A *detached* node belongs to no cluster yet.
        assert contacted is not None, "a detached node that is initialized has contacted a cluster"
        with contextlib.suppress(JoinFailed, TimeoutError):
            async with asyncio.timeout(CONTACT_AGAIN_SECONDS_MAX):
                await self._contact(contacted.targets, is_voter=contacted.is_voter)

    async def prove(self, unseal_key: bytes) -> None:
        """Prove to the cluster that this node holds the unseal key, and become a member.

        Raises:
            InvalidRequest: the key is wrong, or the cluster rejects this node; the message says why.
            InternalError: none of its nodes could be reached.
        """
        contacted = self.contacted
        assert contacted is not None, "a detached node that is initialized has contacted a cluster"
        failed = JoinFailed("there is no node to contact")
        for target in contacted.targets:
            try:
                private_key_pem, ticket = await self._request_admission(target, unseal_key, is_voter=contacted.is_voter)
            except JoinFailed as error:
                failed = error
                if error.is_rejection:
                    break
                continue
            await self._node.membership.join(ticket, private_key_pem)
            log.info("admitted; waiting for the leader", extra={"cluster_id": ticket.cluster_id})
            self.clear_fault()
            self._completing = self._node.spawn(self._complete())
            return
        self._failed(str(failed))
        rejected = InvalidRequest if failed.is_rejection else InternalError
        raise rejected(f"failed to join raft cluster: {failed}") from failed

    async def _request_admission(
        self, target: JoinTarget, unseal_key: bytes, *, is_voter: bool
    ) -> tuple[bytes, JoinTicket]:
        """Return this node's new private key as PEM, and the leader's ticket with the certificate for it."""
        challenge = await requests.fetch_challenge(target, self._node_id)
        if challenge.needs_tls:
            target = target.over_tls()
        secret = join_proofs.open_challenge(unseal_key, self._node_id, challenge.challenge)
        if secret is None:
            self._failed("the unseal key is not that of the cluster")
            raise InvalidRequest(WRONG_KEY)
        request = self._node.membership.join_request()
        claims = join_proofs.JoinClaims(request.cluster_address, request.request_pem, request.incarnation, is_voter)
        proof = join_proofs.prove(secret, claims)
        return request.private_key_pem, await requests.send_proof(target, request, proof, is_voter=is_voter)

    # -- the condition `join` --

    async def resume(self) -> None:
        """Keep reporting a missing state, if this node was admitted before its start."""
        awaits_first_state = not (self._has_state() or self._node.store.is_corrupt)
        # `peers` includes this node, so more than one means that it knows other members.
        if awaits_first_state and len(self._node.membership.peers()) > 1:
            await self._complete()

    async def await_outcome(self) -> None:
        """Wait until this admitted node has joined, or its health reports why it has not."""
        if self._completing is not None and not self._node.health.message(Check.JOIN):
            await asyncio.wait([self._completing], timeout=CONNECT_SECONDS + 2 * POLL_SECONDS)

    def clear_fault(self) -> None:
        """End the condition: a step has succeeded, or this node has got a state in any way."""
        self._report("")

    def _has_state(self) -> bool:
        applied_index, _ = self._node.store.applied
        return applied_index != 0

    async def _complete(self) -> None:
        """Wait until this node has a state and reaches the leader. After `CONNECT_SECONDS`, report what is missing."""
        replica = self._node.replica
        clock = asyncio.get_running_loop().time
        deadline = clock() + CONNECT_SECONDS
        while replica.node_state is not NodeState.REMOVED:
            discovery = self._node.membership.discovery
            if self._has_state() and (discovery is None or discovery.reaches_leader()):
                log.info("joined", extra={"cluster_id": self._node.membership.cluster_id})
                break
            if clock() >= deadline:
                self._report(NOT_REACHED if replica.leader is None else NOT_CONNECTED)
            await asyncio.sleep(POLL_SECONDS)  # No event announces a connection to the leader.
        self.clear_fault()

    def _failed(self, reason: str) -> None:
        if self._may_join():  # It may have been initialized during the request.
            self._report(f"failed to join raft cluster: {redacted(reason)[:REASON_CHARACTERS_MAX]}")

    def _report(self, message: str) -> None:
        if message not in ("", self._node.health.message(Check.JOIN)):
            log.warning("cannot join yet", extra={"reason": message})
        self._node.health.report(Check.JOIN, message)
