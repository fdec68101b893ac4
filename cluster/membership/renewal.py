"""Renews this node's certificate at half of its life, without a restart.

An unsealed node has the authority's key in its own state, and signs for itself. A sealed node calls the leader, over a
connection with its current certificate; the leader signs only for the member in that certificate. If the certificate of a
sealed node expires while it is away, no peer accepts it until it is unsealed. So a disk that was not in use becomes worthless
after one such lifetime, while a running cluster never waits for its operator. A stolen disk that is started in time remains a
member until it is removed.

The authority's own certificate is renewed as well, for the same key and name, so that old and new verify the same members.
See docs/internals/adr/0010-certificates-that-renew-themselves.md.
"""

import datetime as dt
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.errors import ClusterError, JoinRejected
from conclave.cluster.membership.records import Identity, MembershipRecord
from conclave.cluster.transport.certificates import (
    check_issued,
    days_left,
    is_authority_key,
    is_due,
    new_private_key,
    new_request,
    renewed_authority,
    sign_request,
)

log = logging.getLogger(__name__)

RETRY_SECONDS_MAX: Final = 600.0
"""The longest wait before a leader that could not sign is called again."""
RETRIES_A_LIFE: Final = 100
RESPONSE_SECONDS_MAX: Final = 10.0

CallLeader = Callable[[bytes, float], Awaitable[bytes]]
Adopt = Callable[["Issued", bytes], Awaitable[None]]


class Issued(Struct, array_like=True, frozen=True):
    """The response to a certificate request: the new certificate, and the authority's, PEM each. Sent from node to node."""

    certificate_pem: bytes
    authority_pem: bytes


class Renewal:
    """The renewal of one node's certificate, and its responses to others' requests.

    Args:
        identity: this node's current identity.
        record: the current members, according to the log.
        authority_key: the authority's private key, PEM; None while this node is sealed.
        call_leader: sends a request to the leader, with a timeout in seconds.
        adopt: stores and uses a new certificate and its private key.
        validity: of a certificate.
        clock: seconds, monotone.
    """

    def __init__(
        self,
        identity: Callable[[], Identity],
        *,
        record: Callable[[], MembershipRecord],
        authority_key: Callable[[], bytes | None],
        call_leader: CallLeader,
        adopt: Adopt,
        validity: dt.timedelta,
        clock: Callable[[], float],
        utc_now: Callable[[], dt.datetime],
    ) -> None:
        self._identity = identity
        self._record = record
        self._authority_key = authority_key
        self._call_leader = call_leader
        self._adopt = adopt
        self._validity = validity
        self._clock = clock
        self._utc_now = utc_now
        self._retry_at = 0.0

    async def attempt(self) -> None:
        """Renew the certificate if it is due."""
        identity = self._identity()
        if not is_due(identity.certificate_pem, self._validity, self._utc_now()):
            return
        key_pem = new_private_key()
        request_pem = new_request(key_pem, identity.node_id)
        issued = self._issue(identity.raft_id, identity.node_id, request_pem) or await self._request_from_leader(
            request_pem
        )
        if issued is None:
            return
        try:
            check_issued(
                issued.certificate_pem, key_pem, issued.authority_pem, known_authority_pem=identity.authority_pem
            )
        except ValueError as error:
            log.error("the leader issued a certificate that cannot be used", extra={"reason": str(error)})  # noqa: TRY400
            return
        await self._adopt(issued, key_pem)
        log.info(
            "renewed the certificate of this node", extra={"days": days_left(issued.certificate_pem, self._utc_now())}
        )

    async def _request_from_leader(self, request_pem: bytes) -> Issued | None:
        now = self._clock()
        if now < self._retry_at:
            return None
        self._retry_at = now + min(RETRY_SECONDS_MAX, self._validity.total_seconds() / RETRIES_A_LIFE)
        try:
            response = await self._call_leader(request_pem, RESPONSE_SECONDS_MAX)
        except ClusterError as error:
            self._warn(str(error))
            return None
        if not response:
            self._warn("the leader is sealed, or holds another cluster's authority")
            return None
        return msgspec.msgpack.decode(response, type=Issued)

    def _warn(self, reason: str) -> None:
        days = days_left(self._identity().certificate_pem, self._utc_now())
        log.warning("cannot renew the certificate of this node yet; unseal it", extra={"days": days, "reason": reason})

    async def respond(self, request_pem: bytes, caller: str) -> bytes:
        """Sign the request of a member; return nothing if this node cannot sign."""
        member = self._record().named(caller)
        issued = self._issue(member.raft_id, caller, request_pem) if member is not None else None
        return msgspec.msgpack.encode(issued) if issued is not None else b""

    def _issue(self, raft_id: int, node_id: str, request_pem: bytes) -> Issued | None:
        """Sign, if this node is unsealed and its state has the authority of this cluster."""
        identity, now = self._identity(), self._utc_now()
        authority_key_pem = self._authority_key()
        if authority_key_pem is None or not is_authority_key(identity.authority_pem, authority_key_pem):
            return None
        authority_pem = renewed_authority(identity.authority_pem, authority_key_pem, now)
        try:
            certificate_pem = sign_request(
                request_pem,
                cluster_id=identity.cluster_id,
                raft_id=raft_id,
                node_id=node_id,
                authority_pem=authority_pem,
                authority_key_pem=authority_key_pem,
                now=now,
                validity=self._validity,
            )
        except JoinRejected as error:
            log.warning("rejected the renewal of a certificate", extra={"node_id": node_id, "reason": str(error)})
            return None
        return Issued(certificate_pem, authority_pem)
