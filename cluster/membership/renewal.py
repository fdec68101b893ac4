"""Renews this node's certificate at half of its life, without a restart.

Members connect to each other with certificates from the cluster's own CA, its *authority*. An unsealed node has the
authority's key in its own state, and signs for itself. A sealed node calls the leader, over a connection with its current
certificate; the leader signs only for the member in that certificate.

If the certificate of a sealed node expires while the node is down or cut off, no peer accepts the node until it is unsealed.
So a disk that was not in use becomes worthless after the lifetime of one certificate, while a running cluster never waits for
its operator. A stolen disk that is started in time remains a member until it is removed.

The authority is replaced in two steps (`authority.py`): members first trust both the old and the new one, and then drop the
old one. Each step raises `Authority.serial` in the state. A node *follows* a step by signing a new certificate for itself, so
it must be unsealed. The leader signs for no other node until the old authority is dropped: a replacement must lock out
anybody with a stolen certificate, and the caller may be using one.

The authority's own certificate is renewed as well, for the same key and name, so that old and new verify the same members.
See docs/internals/adr/0010-certificates-that-renew-themselves.md.
"""

import contextlib
import datetime as dt
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from conclave.cluster.errors import ClusterError, JoinRejected
from conclave.cluster.membership.authority import Authority, Issued
from conclave.cluster.membership.records import Identity, MembershipRecord
from conclave.cluster.transport.certificates import check_issued, days_left, is_due, new_private_key, new_request
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

RETRY_SECONDS_MAX: Final = 600.0
"""The longest wait before a leader that could not sign is called again."""
RETRIES_A_LIFE: Final = 100
"""With short-lived certificates, the wait is shorter: their validity divided by this number."""
RESPONSE_SECONDS_MAX: Final = 10.0

CallLeader = Callable[[bytes, float], Awaitable[bytes]]
Adopt = Callable[[Issued, bytes], Awaitable[None]]


class Renewal:
    """The renewal of one node's certificate, and its responses to others' requests.

    Args:
        identity: this node's current identity.
        record: the current members, according to the log.
        authority_key: the encoded `Authority`; None while this node is sealed.
        call_leader: sends a request to the leader, with a timeout in seconds.
        adopt: stores and uses a new certificate and its private key.
        validity: of a certificate.
        clock: seconds, monotone.
        is_draining: whether a connection is still open that a dropped authority may have authenticated.

    Attributes:
        serial: the `Authority.serial` of the last step that this node has followed; it announces this number to its peers.
        has_news: whether the state may have a step that this node has not followed. `Node.authority_changed` sets it.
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
        is_draining: Callable[[], bool],
    ) -> None:
        self.serial = 0
        self.has_news = False
        self._is_draining = is_draining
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
        """Renew the certificate if it is due, or the state has a new authority."""
        if self.has_news:
            with contextlib.suppress(StorageError):  # `health` reports a corrupt state.
                await self._follow()
        if is_due(self._identity().certificate_pem, self._validity, self._utc_now()):
            await self._renew()

    async def _follow(self) -> None:
        """Adopt the state's authority. `has_news` stays set until that has succeeded and the old connections have ended."""
        authority = self._authority()
        if authority is not None:
            # `is_adopted` tells whether this node has a certificate of that authority, and trusts no dropped one.
            if not authority.is_adopted(self._identity().authority_pem):
                await self._renew()  # If it succeeds, `_identity()` returns the new certificate from now on.
            if not authority.is_adopted(self._identity().authority_pem) or self._is_draining():
                return
            self.serial = authority.serial
        # The state may have taken the next step during the renewal. On a sealed node, both sides are None, so `has_news`
        # is cleared. Unsealing sets it again.
        self.has_news = self._authority() != authority

    def _authority(self) -> Authority | None:
        """Return the authority in the state; None if this node is sealed.

        Also None if that authority is older than the one of this node's certificate, or belongs to another cluster.
        """
        stored = self._authority_key()
        if stored is None:
            return None
        authority = Authority.decode(stored)
        return authority if authority.continues(self._identity().authority_pem) else None

    async def _renew(self) -> None:
        identity = self._identity()
        key_pem = new_private_key()
        request_pem = new_request(key_pem, identity.node_id)
        if authority := self._authority():
            issued = self._issue(authority, identity.raft_id, identity.node_id, request_pem)
        elif received := await self._request_from_leader(request_pem):
            issued = received
            try:
                check_issued(
                    issued.certificate_pem, key_pem, issued.authority_pem, known_authority_pem=identity.authority_pem
                )
            except ValueError as error:
                log.error("the leader issued a certificate that cannot be used", extra={"reason": str(error)})  # noqa: TRY400  (the reason is enough)
                return
        else:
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
            self._warn("the leader is sealed, is replacing the authority, or holds another cluster's authority")
            return None
        return msgspec.msgpack.decode(response, type=Issued)

    def _warn(self, reason: str) -> None:
        days = days_left(self._identity().certificate_pem, self._utc_now())
        log.warning("cannot renew the certificate of this node yet; unseal it", extra={"days": days, "reason": reason})

    async def respond(self, request_pem: bytes, caller: str) -> bytes:
        """Sign the request of the member with the node id `caller`; return empty bytes if this node cannot sign."""
        member = self._record().named(caller)
        authority = self._authority()
        if member is None or authority is None:
            return b""
        # A replacement lasts while an old authority is still trusted (`replaced`), and until this node has followed the
        # last step.
        is_replacing_authority = authority.replaced or authority.serial != self.serial
        if is_replacing_authority:  # The caller's certificate may be the leaked one.
            return b""
        try:
            return msgspec.msgpack.encode(self._issue(authority, member.raft_id, caller, request_pem))
        except JoinRejected as error:
            log.warning("rejected the renewal of a certificate", extra={"node_id": caller, "reason": str(error)})
            return b""

    def _issue(self, authority: Authority, raft_id: int, node_id: str, request_pem: bytes) -> Issued:
        identity = self._identity()
        return authority.issue(
            request_pem,
            known_pem=identity.authority_pem,
            cluster_id=identity.cluster_id,
            raft_id=raft_id,
            node_id=node_id,
            now=self._utc_now(),
            validity=self._validity,
        )
