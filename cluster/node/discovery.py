"""How two nodes that have lost each other exchange their addresses: one node's part, as requester and as responder.

If the cluster addresses of two members have changed, neither can dial the other to report its new one. But one of them may
still reach the other's API. Anybody can call that API, so each node signs its address with the key of its certificate. The
signature also covers a fresh value that the other node has chosen: the responder's *challenge*, or the requester's *nonce*.

    requester                                responder
      ── request for a challenge ────────────▶
      ◀─────────────────────── a challenge ──   the responder stores nothing
      ── signed address, over the challenge ▶   verified; the responder dials the requester's address
      ◀── signed address, over the nonce ────   verified; the requester dials the responder's address

The messages are opaque to their carrier (`core`, over the API). Rules, in addition to those of
`cluster/membership/signed_addresses.py`:

* A challenge is valid only for the process that issued it, and for a minute. Each signed address of a member needs a later
  challenge than the last one, so none is accepted twice. Clocks need not agree.
* This node tells its address only to proven members, and to nodes that it contacts itself.
* The responder also returns the addresses of other members that it knows. A member's own report takes precedence.
* The only result is an address to dial, and the node there must have the member's certificate. The log records an address
  only after the member has announced it over a cluster connection.
"""

import hmac
from collections.abc import Callable
from typing import Final, override

from conclave.cluster import replica
from conclave.cluster.errors import SignedAddressRejected
from conclave.cluster.membership.records import Identity
from conclave.cluster.membership.signed_addresses import (
    SIGNED_ADDRESS_VERSION,
    Side,
    SignedAddress,
    check_usable,
    encode_signed,
    read,
    signer_of,
)
from conclave.cluster.node.dispatch import Links
from conclave.cluster.runtime import NodeRuntime

CHALLENGE_SECONDS_MAX: Final = 60.0
_NUMBER_BYTES: Final = 8
_MAC_BYTES: Final = 32
_NONCE_BYTES: Final = 32


class Discovery(replica.Discovery):
    """One node's side of the exchange.

    Args:
        identity: of this node, at the moment of the call.
        links: the members, and how to dial them.
        address: this node's own cluster address.
        takes_part: whether this node is still a member.
        runtime: time and randomness.
    """

    def __init__(
        self,
        identity: Callable[[], Identity],
        links: Links,
        *,
        address: Callable[[], str],
        takes_part: Callable[[], bool],
        runtime: NodeRuntime,
    ) -> None:
        self._identity = identity
        self._links = links
        self._address = address
        self._takes_part = takes_part
        self._runtime = runtime
        self._secret = runtime.random_bytes(32)
        self._last_number = 0  # of the last challenge that this process has issued
        self._heard: dict[int, int] = {}  # for each member, the number of its last used challenge

    @property
    @override
    def is_needed(self) -> bool:
        return self._takes_part() and self._links.lacks_voters()

    @override
    def reaches_leader(self) -> bool:
        return self._links.reaches_leader()

    # -- the responder --

    @override
    def challenge(self) -> bytes:
        self._check_takes_part()
        # A challenge is a number with its MAC, so this node can recognise it without storing it. The number is the time in
        # microseconds, which tells the challenge's age. It always rises, which tells the later of two challenges.
        self._last_number = max(self._last_number + 1, int(self._runtime.clock() * 1e6))
        number = self._last_number.to_bytes(_NUMBER_BYTES, "big")
        return number + self._mac(number)

    def _mac(self, number: bytes) -> bytes:
        return hmac.digest(self._secret, b"challenge" + number, "sha256")

    def _verified_number(self, challenge: bytes) -> int:
        number = challenge[:_NUMBER_BYTES]
        if not hmac.compare_digest(challenge[_NUMBER_BYTES:], self._mac(number)):
            raise SignedAddressRejected("the signed address has no challenge of this process; request one")
        microseconds = int.from_bytes(number, "big")
        if self._runtime.clock() - microseconds / 1e6 > CHALLENGE_SECONDS_MAX:
            raise SignedAddressRejected("the signed address's challenge is too old; request another one")
        return microseconds

    @override
    def respond(self, signed: bytes) -> bytes:
        self._check_takes_part()
        claim = read(signed)
        number = self._verified_number(claim.peer_nonce)  # first, because it is cheap and anyone may call this
        requester = self._signer(signed, Side.REQUESTER)
        self._links.check_may_be_dialed(requester, claim.incarnation)
        if number <= self._heard.get(requester, -1):
            raise SignedAddressRejected("there is a newer signed address of this member; request another challenge")
        self._heard[requester] = number
        self._links.is_at(requester, claim.cluster_address)  # stores the address, and dials it
        return self._sign(Side.RESPONDER, peer_nonce=claim.nonce, others=self._links.heard_addresses(requester))

    # -- the requester --

    @override
    def sign_challenge(self, challenge: bytes) -> tuple[bytes, bytes]:
        self._check_takes_part()
        if len(challenge) != _NUMBER_BYTES + _MAC_BYTES:
            raise SignedAddressRejected("the response is not a challenge")  # nothing else is ever signed
        nonce = self._runtime.random_bytes(_NONCE_BYTES)
        return self._sign(Side.REQUESTER, peer_nonce=challenge, nonce=nonce), nonce

    @override
    def accept_response(self, signed: bytes, nonce: bytes) -> None:
        claim = read(signed)
        responder = self._signer(signed, Side.RESPONDER)
        if not hmac.compare_digest(claim.peer_nonce, nonce):
            raise SignedAddressRejected("the response belongs to another request")
        self._links.check_may_be_dialed(responder, claim.incarnation)
        self._links.is_at(responder, claim.cluster_address)
        for other, address in claim.others:
            check_usable(address)
            self._links.may_be_at(other, address)

    # -- both --

    def _check_takes_part(self) -> None:
        if not self._takes_part():
            raise SignedAddressRejected("this node is no longer part of a cluster")

    def _signer(self, signed: bytes, side: Side) -> int:
        identity = self._identity()
        return signer_of(
            signed,
            side=side,
            cluster_id=identity.cluster_id,
            authority_pem=identity.authority_pem,
            now=self._runtime.utc_now(),
        )

    def _sign(
        self, side: Side, peer_nonce: bytes, *, nonce: bytes = b"", others: tuple[tuple[int, str], ...] = ()
    ) -> bytes:
        identity = self._identity()
        claim = SignedAddress(
            version=SIGNED_ADDRESS_VERSION,
            side=side,
            cluster_id=identity.cluster_id,
            certificate_pem=identity.certificate_pem,
            incarnation=identity.incarnation,
            cluster_address=self._address(),
            peer_nonce=peer_nonce,
            nonce=nonce,
            others=others,
        )
        return encode_signed(claim, identity.private_key_pem)
