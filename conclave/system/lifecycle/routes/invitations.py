"""sys/invitations: a new machine gets the cluster's settings and a certificate. It becomes a member only by unsealing.

1. An operator creates an invitation for the machine's address, and gets a secret.
2. On the machine, `conclave setup -join` accepts the invitation, with that secret and a public key of its own.
3. The active node connects to the invited address, to check that the machine with this key is there
   (`lifecycle/invitations/machine.py`). It then returns the settings, and a certificate for the key.

If a member already has the invited address, the new machine *replaces* it: that member is removed in step 3, and the machine
gets its id.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.cluster.errors import RemovalRejected
from conclave.cluster.membership.roster import RUNNING_CONTACT_SECONDS_MAX
from conclave.cluster.replica import Peer
from conclave.config.addresses import join, node_name
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.core_node import CoreNode
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import require_trusted_token
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.marks import MULTILINE, NOT_SECRET, normalized
from conclave.system.lifecycle.info import cluster_info_of
from conclave.system.lifecycle.invitations import machine
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.tls.records import ListenerCa, read_listener_ca
lazy from conclave.client.invitations import SECRET_BYTES
lazy from conclave.system.lifecycle.invitations.records import Invited, add_invitation, find_invitation, use_invitation
lazy from conclave.system.lifecycle.invitations.seal_settings import describe_seal
lazy from conclave.system.lifecycle.tls.issuing import fingerprint

TTL_SECONDS_MAX: Final = 3600
CERTIFICATE_LIFETIME: Final = timedelta(days=1)
"""Of the machine's first certificate. It can be short, because the node signs its own as soon as it is unsealed."""
BODY_BYTES_MAX: Final = 2048
REMOVAL: Final = "sys/storage/raft/remove-peer"


class Invite(Struct):
    address: Annotated[
        str,
        Meta(description="The new machine, as HOST:PORT, or HOST for port 8200. Its cluster port is one higher."),
        # A policy that denies a host denies it with every port. To be allowed, an address must match as it is written.
        normalized(machine.host_of, only_denies=True),
    ]
    ttl: Annotated[Seconds | None, Meta(description="The invitation's lifetime, at most an hour; `1h` by default.")] = (
        None
    )


class Acceptance(Struct):
    secret: Annotated[str, Meta(description="The invitation's secret.")]
    public_key: Annotated[str, Meta(description="The machine's P-256 key, in PEM."), MULTILINE, NOT_SECRET]


@dataclass
class InvitationOperations:
    """The part of `sys/` about invitations."""

    node: CoreNode
    lifecycle: Lifecycle

    @operation(
        "invitations", update=Invite, sudo=True, audited_in_clear=("address", "expires_at"), works=Works.ON_SECONDARY
    )
    def create_invitation(self, ctx: RequestContext, body: Invite) -> Response:
        """Invite one machine to join the cluster. This replaces an earlier invitation for its address."""
        # If the cluster is stopped because it has lost writes, only an operation token may invite (`core/state/loss.py`).
        require_trusted_token(ctx.view, ctx.token_record)
        host, port = machine.parse_address(body.address)
        ttl_ns = int((body.ttl or TTL_SECONDS_MAX) * NANOSECONDS)
        if not 0 < ttl_ns <= TTL_SECONDS_MAX * NANOSECONDS:
            raise InvalidRequest("ttl must be positive, and at most 1h")
        invited = Invited(host, port, end_ns=ctx.now_ns + ttl_ns, wall_end_ns=ctx.wall_ns + ttl_ns)
        ca = self._ca(ctx.view)
        replaced, others = self._members(invited)
        if replaced == self.node.node_id:
            raise InvalidRequest("this is the address of the active node; give that of the new machine")
        if replaced and not permits(ctx, REMOVAL, Operation.UPDATE, {"server_id": replaced}):
            raise PermissionDenied(f"permission denied: a member has this address, and replacing it needs {REMOVAL}")
        if replaced:
            ctx.warn(f"The machine at {join(host, port)} will replace the member {replaced}, which has this address.")
        for peer in others:
            if not _is_alive(peer):
                ctx.warn(
                    f"The member {peer.node_id} does not respond. If it is gone for good, run: "
                    f"conclave operator raft remove-peer {peer.node_id}"
                )
        secret = ctx.random(SECRET_BYTES).hex()
        add_invitation(ctx.view, secret, structs.replace(invited, replaces=replaced))
        data = {
            "address": join(host, port),
            "secret": secret,
            "expires_at": rfc3339(invited.wall_end_ns // NANOSECONDS * NANOSECONDS),
            "api_addresses": _urls(others),
            "fingerprint": fingerprint(ca.active.certificate) if ca else "",
        }
        return Response(data)

    @operation(
        "invitations/accept",
        update=Acceptance,
        authenticated=False,
        body_bytes_max=BODY_BYTES_MAX,
        audited_in_clear=("address",),
        storage_bound="the hash of one key for each invitation",
        works=Works.ON_SECONDARY,
    )
    async def accept_invitation(self, ctx: RequestContext, body: Acceptance) -> Response:
        """Use an invitation, for `conclave setup -join`. The cluster first connects to both ports of the invited address.

        Only the same key can repeat the request.
        """
        invited = await ctx.atomically(lambda it: find_invitation(core_context(it).view, body.secret, body.public_key))
        key = machine.parse_key(body.public_key)
        await machine.call_back(invited.host, invited.port, body.secret, body.public_key)
        seal = await ctx.in_thread(lambda: describe_seal(self.lifecycle.node.seal_blocks))
        replaced, _ = self._members(invited)
        # Remove only the member for which the inviter's permission was checked. If this machine has used the invitation
        # before, remove none: the member at this address may already be the new machine.
        is_repeat = bool(invited.key_hash)
        if replaced and replaced == invited.replaces and not is_repeat:
            await self._remove_replaced(replaced)

        def admit(view: StateView) -> Response:
            use_invitation(view, body.secret, body.public_key)
            ca = self._ca(view)
            now = datetime.fromtimestamp(view.wall_ns / NANOSECONDS, UTC)
            tls = {
                "ca_pem": ca.bundle if ca else "",
                "certificate_pem": ca.active.issue(key, [invited.host], now, CERTIFICATE_LIFETIME) if ca else "",
            }
            node_settings = {
                "node_id": replaced or self._other_name(invited),
                "audit_chain": any(each.is_chained for each in self.lifecycle.vault.audit_broker.blocks),
            }
            return Response(self._settings(view, invited) | node_settings | tls | seal)

        # `conclude` runs `admit` as the request's last atomic step, and returns its response after the commit.
        return await ctx.conclude(lambda step: admit(core_context(step).view))

    async def _remove_replaced(self, node_id: str) -> None:
        """Remove the member at the invited address. It is gone, because the new machine has responded at its ports."""
        try:
            await self.node.membership.remove(node_id)
        except RemovalRejected as error:
            raise InvalidRequest(f"the member {node_id} has this address: {error}") from error

    def _other_name(self, invited: Invited) -> str:
        """Return a free id for the new node if its usual one is taken; "" if it can use the usual one.

        `setup` names a node after its address. A member that has moved away from this address still has that name.
        """
        usual = node_name(invited.host, invited.port)
        taken = {peer.node_id for peer in self.node.membership.peers()}
        if usual not in taken:
            return ""
        names = (f"{usual}-{number}" for number in count(2))
        return next(each for each in names if each not in taken)

    def _settings(self, view: StateView, invited: Invited) -> dict[str, Any]:
        info = cluster_info_of(view)
        _, others = self._members(invited)
        alive = list(filter(_is_alive, others))
        return {
            "address": join(invited.host, invited.port),
            "cluster_name": info.name if info else "",
            "api_addresses": _urls(others),
            # The new machine checks that it can reach each of these.
            "required_addresses": [*_urls(alive), *(f"https://{peer.cluster_address}" for peer in alive)],
        }

    def _ca(self, view: StateView) -> ListenerCa | None:
        """Return the CA; None with the operator's own certificates. Raise `InvalidRequest` if this cluster cannot invite."""
        info = self.lifecycle.node
        if not info.takes_joins:
            raise InvalidRequest(
                f'invitations need storage "raft", not "{info.storage_type}"; '
                "with an external store, start the new node with the same storage block"
            )
        if not info.api_address.startswith("https://"):
            raise InvalidRequest("invitations need TLS, but the active node's api_addr does not start with https://")
        if not info.is_tls_managed:
            return None
        if (ca := read_listener_ca(view, self.node.serving_keys())) is None:
            raise InvalidRequest("this cluster has no CA yet; run `conclave operator tls enable`")
        return ca

    def _members(self, invited: Invited) -> tuple[str, list[Peer]]:
        """Return the id of the member at the invited address, or ""; and the other members.

        Among those, the leader comes first, and then the healthy ones.
        """
        peers = sorted(self.node.membership.peers(), key=lambda peer: (not peer.is_leader, not peer.is_healthy))
        address = join(invited.host, invited.port + 1)  # The cluster port is one above the API's.
        replaced = next((peer.node_id for peer in peers if peer.cluster_address.lower() == address), "")
        return replaced, [peer for peer in peers if peer.node_id != replaced]


def _is_alive(peer: Peer) -> bool:
    return peer.last_contact_seconds is not None and peer.last_contact_seconds <= RUNNING_CONTACT_SECONDS_MAX


def _urls(peers: list[Peer]) -> list[str]:
    return list(dict.fromkeys(peer.api_address for peer in peers if peer.api_address.startswith("https://")))
