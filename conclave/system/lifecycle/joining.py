"""Both sides of a join: the new node's requests, and the admission by the leader.

A new node becomes a member by proving that it has the cluster's unseal key, from key shares or from an automatic seal:

    begin              the new node contacts the cluster, and learns its seal, such as the number of shares
    create_challenge   the leader returns a secret that only the unseal key opens
    admit              the leader checks the new node's proof that it has opened the secret, and adds the member

`join/joiner.py` sends the new node's requests. A node is DETACHED until it has founded or joined a cluster. It is *invited*
if `setup -join` has written its configuration, and then joins only the cluster in its `retry_join` blocks.

Messages recorded from a real server; source: Vault's page "Integrated storage".
"""

import os
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from msgspec import structs

from conclave.cluster.errors import JoinRejected, NoQuorum
from conclave.cluster.replica import JoinTicket, NewMember, NodeState
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.seal import join_proofs
from conclave.core.state.state_machine import RESTORING
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.system.lifecycle.authority import ClusterAuthority
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.join.discovery import PeerDiscovery
from conclave.system.lifecycle.join.joiner import Joiner
from conclave.system.lifecycle.join.requests import JoinTarget, has_cluster
from conclave.system.lifecycle.unseal.opening import Opening
from conclave.system.lifecycle.unseal.unsealer import Unsealer

INVITED: Final = (
    "this node was invited, and only joins the cluster in its retry_join blocks; "
    "to use it for another cluster or a restore, remove these blocks and restart it"
)


class Joining:
    """The new node's side.

    Args:
        info: returns this node's current data for clients and peers.

    Attributes:
        inviters: members of the cluster that has invited this node. If there are any, it takes no other cluster's data.
    """

    def __init__(
        self, node: LocalNode, info: Callable[[], NodeInfo], joiner: Joiner, unsealer: Unsealer, opening: Opening
    ) -> None:
        self.inviters: Sequence[JoinTarget] = ()
        self._node = node
        self._info = info
        self._joiner = joiner
        self._unsealer = unsealer
        self._opening = opening
        self._discovery = PeerDiscovery(node.membership, node.spawn)

    async def begin(self, target: JoinTarget, *, is_voter: bool = True, keep_trying: bool = False) -> None:
        """Contact a cluster in order to join it.

        If this node is a member already, it only exchanges addresses with the target, and only while it cannot reach a voter
        (`join/discovery.py`).

        Raises:
            InvalidRequest: another cluster has invited this node.
            InternalError: the cluster did not respond, and no further attempts were requested.
            RequestError: likewise, if a node with an automatic seal could not become a member.
        """
        if self._node.replica.node_state is NodeState.DETACHED:
            targets = await self._inviters_with(target.leader_api_address) if self.inviters else [target]
            await self._joiner.begin(targets, is_voter=is_voter, keep_trying=keep_trying)
            # With an automatic seal, no key shares are needed. So the node joins within this request, or raises.
            if not keep_trying:
                await self._unsealer.join_now()
        else:
            await self._discovery.begin(target, keep_trying=keep_trying)

    async def _inviters_with(self, address: str) -> Sequence[JoinTarget]:
        """Return the nodes through which an invited node joins, after a client has asked it to join at this address.

        An address that is not an inviter's must prove to be a member's, with the inviter's TLS settings; a CA that the client
        has sent is not trusted. That works only if the cluster manages its own CA, because an operator's CA also signs
        for other servers.
        """
        named = structs.replace(self.inviters[0], leader_api_address=address.rstrip("/"))
        if any(each.leader_api_address == named.leader_api_address for each in self.inviters):
            return self.inviters
        # `has_cluster` connects with the TLS settings of `named`, so the handshake is that proof.
        if self._info().is_tls_managed and address.startswith("https://") and await has_cluster(named):
            return [named, *self.inviters]
        raise InvalidRequest(INVITED)

    def retry(self, targets: Sequence[JoinTarget], *, is_voter: bool = True) -> None:
        """Contact these nodes repeatedly: a new node until one responds, and a member whenever it cannot reach a voter."""
        self._joiner.retry(targets, is_voter=is_voter)
        self._discovery.look(targets)

    def resume(self, scope: Scope) -> None:
        """Report a join that a restart has interrupted."""
        # On an external store, nodes do not join.
        if self._info().takes_joins:
            scope.spawn(self._joiner.resume())

    @property
    def is_contacted(self) -> bool:
        """Whether a cluster has responded, so that this node will join it."""
        return self._joiner.contacted is not None

    @property
    def stage(self) -> str:
        """How far this node has come in joining a cluster, for `sys/storage/raft/join-status`."""
        if self._node.replica.node_state is not NodeState.DETACHED:
            return "catching-up" if self._opening.awaits_state else "member"
        if self.is_contacted:
            return "contacted"
        return "contacting" if self._joiner.is_contacting else "none"


class AdmittingNode(LocalNode, Protocol):
    """A node that counts its running admissions: a restore and a new authority must not overlap with one."""

    admitting: int


class Admission:
    """The leader's side."""

    def __init__(self, node: AdmittingNode, authority: ClusterAuthority) -> None:
        self._node = node
        self._authority = authority

    def create_challenge(self, node_id: str, now_ns: int) -> bytes:
        """Return a challenge that only a holder of the unseal key can open; on the leader."""
        return join_proofs.create_challenge(
            self._authority.join_keys(), node_id, now_seconds=now_ns // 1_000_000_000, random=os.urandom
        )

    async def admit(self, new: NewMember, proof: bytes, now_ns: int) -> JoinTicket:
        """Admit a node that has opened its challenge; on the leader.

        Raises:
            InvalidRequest: the proof is wrong, or the node cannot be a member; the message says why.
        """
        claims = join_proofs.JoinClaims(new.cluster_address, new.request_pem, new.incarnation, new.is_voter)
        now_seconds = now_ns // 1_000_000_000
        join_keys = self._authority.join_keys()
        if not join_proofs.is_proof(join_keys, new.node_id, proof, claims, now_seconds=now_seconds):
            raise InvalidRequest("invalid answer given: this node does not hold the cluster's unseal key")
        # The *authority* signs the new member's certificate. After a restore, the state may have the key of another cluster's
        # authority, so wait briefly until the leader has checked that.
        await self._authority.await_check()
        # The membership must not change while a state with other keys is being restored.
        if self._node.store.is_changing_keys:
            raise Unavailable(RESTORING)
        self._node.admitting += 1
        try:
            return await self._node.membership.admit(new, self._authority.required_key())
        except JoinRejected as error:
            raise InvalidRequest(str(error)) from error
        except NoQuorum as error:
            raise Unavailable(str(error)) from error
        finally:
            self._node.admitting -= 1
