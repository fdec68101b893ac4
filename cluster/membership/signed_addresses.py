"""Signed addresses: a node's address, signed with its own key, for a peer that has lost it. Pure.

Nodes exchange their addresses over authenticated connections. If all of them have moved, no such connection is left, and two
nodes exchange their addresses over their APIs, which do not authenticate nodes. So each message is signed and includes the
node's certificate. The receiver verifies both as TLS would, and uses only the address.

A signed address is valid for one exchange, because it contains the other side's nonce. It also contains the sender's
role in the exchange, so that a request cannot be replayed as a response.

    msgpack [payload, signature];  signature: ECDSA over a purpose string and the payload, an encoded `SignedAddress`
"""

import datetime as dt
from enum import IntEnum
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.errors import JoinRejected, SignedAddressRejected
from conclave.cluster.membership.join import check_address
from conclave.cluster.transport.certificates import check_signature, issued_to, sign

SIGNED_ADDRESS_VERSION: Final = 1
SIGNED_ADDRESS_BYTES_MAX: Final = 64 * 1024
"""About 2 KiB, plus the addresses of the other members."""
ADDRESS_CHARACTERS_MAX: Final = 300
"""Host names have at most 253."""
_DOMAIN: Final = b"conclave statement\0"
"""The purpose string. It is signed with the payload, so that a signature for another purpose is not valid here."""


class Side(IntEnum):
    """The sender's role in an exchange."""

    REQUESTER = 0
    RESPONDER = 1


class SignedAddress(Struct, array_like=True, frozen=True):
    """A node's signed data about itself. New fields go last, with defaults.

    Attributes:
        peer_nonce: the other side's nonce.
        incarnation: the id of the node's data directory.
        nonce: only from a requester. The response must have it as its `peer_nonce`.
        others: only from a responder. The Raft ids and addresses that members have reported to it since it started.
    """

    version: int
    side: Side
    cluster_id: str
    certificate_pem: bytes
    incarnation: bytes
    cluster_address: str
    peer_nonce: bytes
    nonce: bytes = b""
    others: tuple[tuple[int, str], ...] = ()


class _Signed(Struct, array_like=True, frozen=True):
    payload: bytes
    signature: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode_signed = msgspec.msgpack.Decoder(_Signed).decode
_decode_signed_address = msgspec.msgpack.Decoder(SignedAddress).decode


def encode_signed(claim: SignedAddress, private_key_pem: bytes) -> bytes:
    encoded = _encode(claim)
    return _encode(_Signed(encoded, sign(private_key_pem, _DOMAIN + encoded)))


def read(signed: bytes) -> SignedAddress:
    """Decode a signed address, without verifying its sender.

    Raises:
        SignedAddressRejected: the bytes are not a signed address.
    """
    if len(signed) > SIGNED_ADDRESS_BYTES_MAX:
        raise SignedAddressRejected(f"a signed address has at most {SIGNED_ADDRESS_BYTES_MAX} bytes")
    try:
        claim = _decode_signed_address(_decode_signed(signed).payload)
    except ValueError as error:  # msgspec's own errors, or text that is not UTF-8
        raise SignedAddressRejected("the signed address is malformed") from error
    if claim.version != SIGNED_ADDRESS_VERSION:
        raise SignedAddressRejected(f"signed address version {claim.version} is not {SIGNED_ADDRESS_VERSION}")
    return claim


def signer_of(signed: bytes, *, side: Side, cluster_id: str, authority_pem: bytes, now: dt.datetime) -> int:
    """Verify a signed address's signature and certificate.

    Returns:
        the Raft id in the certificate. The caller checks whether that is a member.

    Raises:
        SignedAddressRejected: it is malformed, for another cluster or side, or not signed by a node of this cluster.
    """
    claim = read(signed)
    if claim.cluster_id != cluster_id:
        raise SignedAddressRejected("this node belongs to another cluster")
    if claim.side is not side:
        raise SignedAddressRejected("the signed address is for the other side")
    try:
        named_cluster, raft_id = issued_to(claim.certificate_pem, authority_pem, now)
        outer = _decode_signed(signed)
        check_signature(claim.certificate_pem, outer.signature, _DOMAIN + outer.payload)
    except ValueError as error:
        raise SignedAddressRejected(f"the signed address does not come from a node of this cluster: {error}") from error
    if named_cluster != cluster_id:
        raise SignedAddressRejected("this node belongs to another cluster")
    check_usable(claim.cluster_address)
    return raft_id


def check_usable(address: str) -> None:
    """Check that an address can be dialed.

    Raises:
        SignedAddressRejected: it cannot.
    """
    if len(address) > ADDRESS_CHARACTERS_MAX:
        raise SignedAddressRejected(f"an address has at most {ADDRESS_CHARACTERS_MAX} characters")
    try:
        check_address(address)
    except JoinRejected as error:
        raise SignedAddressRejected(str(error)) from error
