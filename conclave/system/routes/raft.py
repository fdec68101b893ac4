"""sys/ha-status, step-down and sys/storage/raft: the members of the cluster, leadership, joining and removal.

A new node joins in three requests. The operator sends it `join`. The node then gets a `bootstrap/challenge` from the cluster,
which it can decrypt only with the unseal key, and proves that in `bootstrap/answer`.

A read with `writes=True` changes nothing here; the option makes it run on the leader, whose view it shows. `Works` explains
the flags of each route. `lifecycle.vault` is this node's core, a `Vault`.

Source: JSON recorded from a real server. An operation says where that server's consensus differs; for instance, its
standbys may return outdated state.
"""

import base64
import binascii
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.cluster.errors import RemovalRejected, SignedAddressRejected
from conclave.cluster.replica import NewMember, Peer, failure_tolerance
from conclave.core.context.request_context import RequestContext
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.state.autopilot_rules import change_rules, read_rules
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import require_trusted_token
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS, format_duration
from conclave.formats.pem import certificates, private_key
from conclave.formats.text import TextError, clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError
from conclave.sdk.fields.marks import HIDDEN, MULTILINE, keeps_omitted
from conclave.sdk.hints import hints
from conclave.system.backup.archiving.service import summaries
from conclave.system.lifecycle.join.requests import JoinTarget
from conclave.system.lifecycle.node import Lifecycle

PROTOCOL_VERSION: Final = "3"
"""The value that Vault's clients expect in the peer list: the Raft protocol version of its library."""
NODE_ID_CHARACTERS_MAX: Final = 255
"""The longest accepted node id. Anyone may request a challenge, so longer ones are rejected before any cryptography."""

STATEMENT_CHARACTERS_MAX: Final = 128 * 1024
"""Anyone may send a signed address; longer ones are rejected before decoding."""

SHARED_STORE: Final = "every node with the same storage block is a member while it runs"
ALONE: Final = "this node runs on its own"


class Join(Struct):
    leader_api_addr: Annotated[str, Meta(description="Required. API address of a node of the cluster.")] = ""
    leader_ca_cert: Annotated[str, Meta(description="PEM of the CA of that node's API certificate."), MULTILINE] = ""
    leader_client_cert: Annotated[str, Meta(description="PEM of a client certificate for that API."), MULTILINE] = ""
    leader_client_key: Annotated[str, Meta(description="PEM of that certificate's key."), MULTILINE] = ""
    leader_tls_servername: Annotated[str, Meta(description="Name to expect in that node's certificate.")] = ""
    retry: Annotated[bool, Meta(description="Keep trying in the background if the cluster does not respond.")] = False
    non_voter: Annotated[bool, Meta(description="Replicate the data, but neither vote nor lead.")] = False
    auto_join: Annotated[str, Meta(description="Not supported: must be empty."), HIDDEN] = ""


class StepDown(Struct):
    """The node that must step down."""

    leader: Annotated[
        str, Meta(description="A node id: step down only if that node is the leader; any leader by default.")
    ] = ""


class Challenge(Struct):
    """The joining node."""

    server_id: Annotated[str, Meta(description="Required. The joining node's id.")] = ""


class ChallengeResponse(Struct):
    """The proof, and the data for the node's admission."""

    server_id: Annotated[str, Meta(description="Required. The joining node's id.")] = ""
    answer: Annotated[
        str, Meta(description="The proof, base64: a hash of the other fields, keyed with the secret of the challenge.")
    ] = ""
    cluster_addr: Annotated[str, Meta(description="Where peers reach the joining node.")] = ""
    non_voter: Annotated[bool, Meta(description="Stay a non-voter.")] = False
    certificate_request: Annotated[
        str, Meta(description="PEM of a certificate request of the node's own key."), MULTILINE
    ] = ""
    incarnation: Annotated[str, Meta(description="Id of the node's data directory, base64.")] = ""
    protocol: Annotated[int, Meta(description="The node's version of the protocol between nodes.")] = 0


class MemberAddress(Struct):
    statement: Annotated[
        str,
        Meta(
            description="The member's signed response to a challenge, base64; without it, a new challenge is returned."
        ),
    ] = ""


class ServerId(Struct):
    server_id: Annotated[str, Meta(description="Required. The member's node id.")] = ""


@keeps_omitted
class Autopilot(Struct):
    """The changed rules; missing fields stay unchanged."""

    cleanup_dead_servers: Annotated[bool | None, Meta(description="Whether to remove dead members.")] = None
    dead_server_last_contact_threshold: Annotated[
        Seconds | None,
        Meta(
            description="Time without contact after which a member counts as dead, at least 1m; `24h0m0s` by default."
        ),
    ] = None
    last_contact_threshold: Annotated[
        Seconds | None,
        Meta(description="Time without contact after which a member counts as unhealthy; `10s` by default."),
    ] = None
    max_trailing_logs: Annotated[
        int | None, Meta(description="Number of entries that a healthy member may lag behind; `1000` by default.")
    ] = None
    min_quorum: Annotated[
        int | None,
        Meta(description="Minimum number of voters after clean-up; `cleanup_dead_servers` requires at least 3."),
    ] = None
    server_stabilization_time: Annotated[
        Seconds | None,
        Meta(description="Time for which a new member must be healthy before it becomes a voter; `10s` by default."),
    ] = None
    disable_upgrade_migration: Annotated[
        bool | None, Meta(description="Only stored: there are no automated upgrades.")
    ] = None


@dataclass
class RaftOperations:
    """The consensus part of `sys/`."""

    lifecycle: Lifecycle
    # The web interface offers no generated page for the paths that start like these (`Engine.unlisted`).
    unlisted = (
        "ha-status",
        "step-down",
        "storage/raft/autopilot/state",
        "storage/raft/configuration",
        "storage/raft/demote",
        "storage/raft/promote",
        "storage/raft/remove-peer",
    )

    @operation("ha-status", read=True, writes=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    def ha_status(self, ctx: Context) -> Response:
        """List the nodes, with the leader's last contact to each."""
        nodes = [self._ha_node(peer, ctx.wall_ns) for peer in self.lifecycle.vault.membership.peers()]
        # `is_doubled` repeats `nodes` at the top level of the response, beside `data`.
        return Response({"nodes": nodes}, is_doubled=True)

    @staticmethod
    def _ha_node(peer: Peer, now_ns: int) -> dict[str, Any]:
        heard = None if peer.last_contact_seconds is None else now_ns - int(peer.last_contact_seconds * 1e9)
        return {
            "hostname": peer.hostname,
            "api_address": peer.api_address,
            "cluster_address": f"https://{peer.cluster_address}",
            "active_node": peer.is_leader,
            "last_echo": None if peer.is_leader or heard is None else rfc3339(heard),
            "version": peer.version,
            "upgrade_version": peer.version,
        }

    # With `is_local`, the core never forwards the request. The handler does that itself, so that it can name the leader.
    @operation(
        "step-down",
        update=StepDown,
        sudo=True,
        is_local=True,
        works=Works.ON_SECONDARY
        | Works.ON_UNCHECKED_STATE
        | Works.UNDER_OVERLOAD
        | Works.WITH_FAILED_AUDIT
        | Works.BY_REDIRECT
        | Works.REJECTING_HEADER,
    )
    async def step_down(self, ctx: Context, body: StepDown) -> Response:
        """Let the active node hand leadership over; any node accepts the request."""
        vault = self.lifecycle.vault
        if vault.leads:
            if body.leader in ("", self.lifecycle.node.node_id):
                await vault.membership.step_down()
            return Response()
        leader = vault.replica.leader
        if leader is None:
            raise vault.unavailable(NO_LEADER)
        # The response may get lost with the leader's connection; a client that names the leader can safely repeat the
        # request.
        named = msgspec.json.encode({"leader": body.leader or leader.node_id})
        request = msgspec.structs.replace(ctx.request, body=named)
        outcome = await vault.forwarder.forward(request, retry_here=lambda: vault.leads)
        # None means that nothing was forwarded. Either this node has become the leader meanwhile, so the former one is gone
        # already, or this node redirects its clients instead of forwarding.
        if outcome is None and not vault.leads:
            raise vault.writes.redirect(ctx.request)
        if isinstance(outcome, RequestError):
            raise outcome
        return Response()

    def _require_joins(self) -> None:
        """Reject an operation on members and their votes, if this node's storage has none."""
        node = self.lifecycle.node
        if not node.takes_joins:
            instead = SHARED_STORE if node.is_ha else ALONE
            raise InvalidRequest(f'joins, votes and autopilot do not apply to storage "{node.storage_type}": {instead}')

    @operation("storage/raft/join", update=Join, authenticated=False, while_sealed=True, works=Works.REJECTING_HEADER)
    async def join(self, ctx: Context, body: Join) -> Response:
        """Join a cluster; this node becomes a member when it is unsealed.

        A member that cannot reach all others exchanges addresses with the node at that address.
        """
        del ctx
        self._require_joins()
        if body.auto_join:
            raise InvalidRequest("auto_join is not supported; give the address of a node as leader_api_addr")
        if not clean_value(body.leader_api_addr):
            raise InvalidRequest("leader_api_addr must be the address of a node of the cluster to join")
        target = JoinTarget(
            leader_api_address=clean_value(body.leader_api_addr),
            authority_pem=_pem(certificates, body.leader_ca_cert, "leader_ca_cert"),
            client_certificate_pem=_pem(certificates, body.leader_client_cert, "leader_client_cert"),
            client_key_pem=_pem(private_key, body.leader_client_key, "leader_client_key"),
            server_name=body.leader_tls_servername,
        )
        await self.lifecycle.joining.begin(target, is_voter=not body.non_voter, keep_trying=body.retry)
        # `is_bare` sends the data as the whole body, without the envelope.
        return Response({"joined": True}, is_bare=True)

    @operation(
        "storage/raft/join-status", read=True, authenticated=False, while_sealed=True, works=Works.REJECTING_HEADER
    )
    def join_status(self, ctx: Context) -> Response:
        """Show how far this node has come in joining a cluster.

        `stage` is `none`, `contacting` (no node has responded yet), `contacted` (it needs the unseal key), `catching-up` (it
        has the key, and waits for the state) or `member`.
        """
        del ctx
        return Response({"stage": self.lifecycle.joining.stage}, is_bare=True)

    @operation(
        "storage/raft/bootstrap/challenge",
        update=Challenge,
        authenticated=False,
        writes=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    def challenge(self, ctx: Context, body: Challenge) -> Response:
        """Give a joining node a challenge that only a holder of the unseal key can decrypt."""
        self._require_joins()
        if not body.server_id:
            raise InvalidRequest("no server id provided")
        if len(body.server_id) > NODE_ID_CHARACTERS_MAX:
            raise InvalidRequest(f"a node id has 1 to {NODE_ID_CHARACTERS_MAX} characters")
        challenge = self.lifecycle.admission.create_challenge(body.server_id, ctx.now_ns)
        config = self.lifecycle.status.seal_config()
        assert config is not None, "an unsealed leader knows it"
        data = {
            "challenge": base64.b64encode(challenge).decode(),
            "seal_config": {
                "type": config.type,
                "secret_shares": config.secret_shares,
                "secret_threshold": config.secret_threshold,
                "pgp_keys": None,
                "nonce": "",
                "backup": False,
            },
        }
        if config.is_automatic:
            data["automatic_seal"] = base64.b64encode(config.encode()).decode()
        return Response(data)

    @operation(
        "storage/raft/bootstrap/answer",
        update=ChallengeResponse,
        authenticated=False,
        writes=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    async def respond(self, ctx: Context, body: ChallengeResponse) -> Response:
        """Admit a node that has decrypted its challenge: sign its certificate, and add it as a learner."""
        self._require_joins()
        try:
            proof = base64.b64decode(body.answer, validate=True)
            incarnation = base64.b64decode(body.incarnation, validate=True)
        except binascii.Error, ValueError:
            raise InvalidRequest("'answer' and 'incarnation' must be base64") from None
        new = NewMember(
            node_id=body.server_id,
            cluster_address=body.cluster_addr,
            request_pem=body.certificate_request.encode(),
            incarnation=incarnation,
            protocol=body.protocol,
            is_voter=not body.non_voter,
        )
        ticket = await self.lifecycle.admission.admit(new, proof, ctx.now_ns)
        data = {
            "cluster_id": ticket.cluster_id,
            "raft_id": str(ticket.raft_id),
            "certificate": ticket.certificate_pem.decode(),
            "authority": ticket.authority_pem.decode(),
            "membership": base64.b64encode(ticket.membership).decode(),
        }
        return Response(data)

    @operation(
        "storage/raft/bootstrap/address",
        update=MemberAddress,
        authenticated=False,
        while_sealed=True,
        works=Works.ON_SECONDARY | Works.REJECTING_HEADER,
    )
    def address(self, ctx: Context, body: MemberAddress) -> Response:
        """Exchange addresses with a member that has moved; only signed requests of members are served."""
        del ctx
        self._require_joins()
        discovery = self.lifecycle.vault.membership.discovery
        if discovery is None:
            raise InvalidRequest("this node is not part of a cluster")
        try:
            if not body.statement:
                return Response({"challenge": base64.b64encode(discovery.challenge()).decode()})
            if len(body.statement) > STATEMENT_CHARACTERS_MAX:
                raise InvalidRequest(f"a statement has at most {STATEMENT_CHARACTERS_MAX} characters")
            response = discovery.respond(base64.b64decode(body.statement, validate=True))
        except binascii.Error, ValueError:
            raise InvalidRequest("'statement' must be base64") from None
        except SignedAddressRejected as error:
            raise InvalidRequest(str(error)) from error
        return Response({"statement": base64.b64encode(response).decode()})

    @operation(
        "storage/raft/configuration",
        read=True,
        writes=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.REJECTING_HEADER,
    )
    def configuration(self, ctx: Context) -> Response:
        """List the members, as seen by the leader."""
        del ctx
        servers = [
            {
                "node_id": peer.node_id,
                "address": peer.cluster_address,
                "leader": peer.is_leader,
                "protocol_version": PROTOCOL_VERSION,
                "voter": peer.is_voter,
            }
            for peer in self.lifecycle.vault.membership.peers()
        ]
        return Response({"config": {"servers": servers, "index": 0}})

    @operation(
        "storage/raft/members",
        read=True,
        is_local=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    def members(self, ctx: RequestContext) -> Response:
        """List the members as this node sees them, with their seal state, health, lag, version and backups."""
        return Response(self.describe_members(ctx.view))

    def describe_members(self, view: StateView) -> dict[str, Any]:
        """Return the data of `members`."""
        members = [self._member(peer) for peer in self.lifecycle.vault.membership.peers()]
        archives = [
            {"name": each.name, "state": each.state, "newest_time": _time(each.newest_seconds)}
            for each in summaries(self.lifecycle.vault, view)
        ]
        return {"node_id": self.lifecycle.node.node_id, "members": members, "archives": archives}

    def _member(self, peer: Peer) -> dict[str, Any]:
        contact = peer.last_contact_seconds
        saved = peer.snapshots
        return {
            "node_id": peer.node_id,
            "api_address": peer.api_address,
            "leader": peer.is_leader,
            "voter": peer.is_voter,
            "sealed": peer.is_sealed,
            "reachable": self._is_heard(peer),
            "last_contact_ms": None if contact is None else round(contact * 1000),
            "lag": peer.lag,
            "lagging": peer.lag > self.lifecycle.autopilot.rules.max_trailing_logs,
            "version": peer.version,
            "conditions": [each.document() for each in peer.conditions],
            "snapshots": {
                "last_downloaded": _time(saved.downloaded_seconds),
                "last_scheduled": _time(saved.scheduled_seconds),
                "interval": saved.interval_seconds,
                "failing": saved.is_failing,
            },
        }

    @operation(
        "storage/raft/remove-peer",
        update=ServerId,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.REJECTING_HEADER,
    )
    async def remove_peer(self, ctx: RequestContext, body: ServerId) -> Response:
        """Remove a member; it rejects all requests afterwards. An unknown name is an error."""
        # In a cluster that has stopped after a loss of writes, any ordinary token may be one that those writes revoked. Here
        # and in the other changes below, only an operation token, which comes from key shares, is then accepted.
        require_trusted_token(ctx.view, ctx.token_record)
        self._require_joins()
        _check_is_named(body)
        if not await _changed(self.lifecycle.vault.membership.remove(body.server_id)):
            raise InvalidRequest(f'no member is named "{body.server_id}"; `operator raft list-peers` shows the names')
        return Response()

    @operation("storage/raft/promote", update=ServerId, works=Works.ON_SECONDARY | Works.REJECTING_HEADER)
    async def promote(self, ctx: RequestContext, body: ServerId) -> Response:
        """Promote a member: it votes as soon as it has caught up."""
        require_trusted_token(ctx.view, ctx.token_record)
        self._require_joins()
        _check_is_named(body)
        if not await _changed(self.lifecycle.vault.membership.promote(body.server_id)):
            raise _no_server(body)
        return Response()

    @operation("storage/raft/demote", update=ServerId, works=Works.ON_SECONDARY | Works.REJECTING_HEADER)
    async def demote(self, ctx: RequestContext, body: ServerId) -> Response:
        """Demote a member: it keeps up, and has no vote until it is promoted."""
        require_trusted_token(ctx.view, ctx.token_record)
        self._require_joins()
        _check_is_named(body)
        if not await _changed(self.lifecycle.vault.membership.demote(body.server_id)):
            raise _no_server(body)
        return Response()

    @operation(
        "storage/raft/autopilot/state",
        read=True,
        writes=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.REJECTING_HEADER,
    )
    def autopilot_state(self, ctx: Context) -> Response:
        """Show the health of every member, as seen by the leader."""
        self._require_joins()
        peers = self.lifecycle.vault.membership.peers()
        voters = [peer for peer in peers if peer.is_voter]
        data = {
            "failure_tolerance": failure_tolerance(peers),
            "healthy": all(peer.is_healthy for peer in peers),
            "leader": next((peer.node_id for peer in peers if peer.is_leader), ""),
            "servers": {peer.node_id: self._autopilot_server(peer, ctx.wall_ns) for peer in peers},
            "voters": [peer.node_id for peer in voters],
        }
        return Response(data)

    def _autopilot_server(self, peer: Peer, now_ns: int) -> dict[str, Any]:
        contact = peer.last_contact_seconds or 0.0
        if peer.is_leader:
            status = "leader"
        elif peer.is_voter:
            status = "voter"
        else:
            status = "non-voter"
        stable_since = peer.stable_since_ns if peer.stable_since_ns is not None else now_ns
        server: dict[str, Any] = {
            "id": peer.node_id,
            "name": peer.node_id,
            "address": peer.cluster_address,
            "node_status": "alive" if self._is_heard(peer) else "failed",
            "last_contact": format_duration(0 if peer.is_leader else contact),
            "last_term": peer.last_term,
            "last_index": peer.last_index,
            "healthy": peer.is_healthy,
            "stable_since": datetime.fromtimestamp(stable_since / 1e9, UTC).isoformat().replace("+00:00", "Z"),
            "status": status,
            "version": peer.version,
            # `status` tells whether it votes now, and this whether it is meant to, once it has caught up.
            "node_type": "voter" if peer.may_vote else "non-voter",
        }
        if peer.conditions:
            server["conditions"] = [each.document() for each in peer.conditions]
        return server

    def _is_heard(self, peer: Peer) -> bool:
        contact = peer.last_contact_seconds
        return contact is not None and contact <= self.lifecycle.autopilot.rules.last_contact_threshold_seconds

    @operation("storage/raft/autopilot/configuration", read=True, works=Works.ON_SECONDARY | Works.REJECTING_HEADER)
    @hints(title="Autopilot")
    def autopilot_configuration(self, ctx: RequestContext) -> Response:
        """Show the rules of autopilot."""
        self._require_joins()
        rules = read_rules(ctx.view)
        return Response(
            {
                "cleanup_dead_servers": rules.cleanup_dead_servers,
                "dead_server_last_contact_threshold": format_duration(rules.dead_server_last_contact_threshold_seconds),
                "disable_upgrade_migration": rules.disable_upgrade_migration,
                "last_contact_threshold": format_duration(rules.last_contact_threshold_seconds),
                "max_trailing_logs": rules.max_trailing_logs,
                "min_quorum": rules.min_quorum,
                "server_stabilization_time": format_duration(rules.server_stabilization_time_seconds),
            }
        )

    @operation(
        "storage/raft/autopilot/configuration", update=Autopilot, works=Works.ON_SECONDARY | Works.REJECTING_HEADER
    )
    def configure_autopilot(self, ctx: RequestContext, body: Autopilot) -> Response:
        """Change the rules of autopilot."""
        require_trusted_token(ctx.view, ctx.token_record)
        self._require_joins()
        given = {
            "cleanup_dead_servers": body.cleanup_dead_servers,
            "dead_server_last_contact_threshold_seconds": body.dead_server_last_contact_threshold,
            "disable_upgrade_migration": body.disable_upgrade_migration,
            "last_contact_threshold_seconds": body.last_contact_threshold,
            "max_trailing_logs": body.max_trailing_logs,
            "min_quorum": body.min_quorum,
            "server_stabilization_time_seconds": body.server_stabilization_time,
        }
        change_rules(ctx.view, {name: value for name, value in given.items() if value is not None})
        return Response()


async def _changed(change: Awaitable[bool]) -> bool:
    """Wait for a membership change, and return whether the member exists."""
    try:
        return await change
    except RemovalRejected as error:
        raise InvalidRequest(str(error)) from error


def _pem(read: Callable[[bytes, str], str], text: str, field: str) -> str:
    """Return a field's PEM text in OpenSSL's form; empty if there is none."""
    try:
        return read(text.encode(), field) if clean_value(text) else ""
    except TextError as error:
        raise InvalidRequest(str(error)) from None


def _time(seconds: int) -> str | None:
    return rfc3339(seconds * NANOSECONDS) if seconds else None


def _check_is_named(body: ServerId) -> None:
    if not body.server_id:
        raise InvalidRequest("no server id provided")


def _no_server(body: ServerId) -> InternalError:
    return InternalError(f"1 error occurred:\n\t* server {body.server_id} not found in raft configuration\n\n")
