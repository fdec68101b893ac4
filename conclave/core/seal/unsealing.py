"""Collects key shares, and handles the challenge by which a joining node proves that it has the unseal key.

Pure: it combines shares and verifies proofs; `system/lifecycle.py` and `system/join/joiner.py` do the rest.

The join key is derived from the unseal key (HKDF, RFC 5869) and stored in the encrypted state, so every leader can create a
challenge that only a holder of the unseal key can read. The challenge contains a keyed hash of the node id and the time slot,
so the leader stores nothing for it. This secret is never sent back: it is the key of a hash of all of the node's claims, so
someone who overhears a proof can only repeat the same claims.
"""

import base64
import binascii
import hmac
import re
import uuid
from collections.abc import Callable
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Struct

from conclave.formats.text import one_word
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier import shamir
from conclave.storage.errors import InvalidShares

JOIN_KEY: Final = "join-key"
"""The name of the join key in the encrypted records of the cluster."""
SHARE_BYTES_MIN: Final = 16
CHALLENGE_SLOT_SECONDS: Final = 300
"""A proof is valid in the time slot of its challenge and in the next one: 5 to 10 minutes."""

_NONCE_BYTES: Final = 12
_LABEL: Final = re.compile(r"^[\"']?(?:unseal|recovery)?key(?:share)?\d{0,3}[\"']?:", re.IGNORECASE)
"""The label before a share in the output of `operator init`, without white space: "Unseal Key 1: "."""
_FOR_ADDRESSES: Final = str.maketrans("-_", "+/")


def parse_share(text: str) -> bytes:
    """Decode a share in hex or base64, as people copy it.

    It may be the complete line of `operator init`, with quotes and a comma, and white space anywhere; base64 may use the
    URL-safe alphabet, and lack its padding.

    Raises:
        InvalidRequest: it has neither form, or is too short.
    """
    word = _LABEL.sub("", one_word(text)).strip("\"',")
    try:
        share = binascii.unhexlify(word)
    except (binascii.Error, ValueError):
        is_long = len(word) * 3 // 4 >= SHARE_BYTES_MIN
        padding = "=" * (-len(word) % 4) if is_long else ""
        try:
            share = base64.b64decode(word.translate(_FOR_ADDRESSES) + padding, validate=True)
        except (binascii.Error, ValueError):
            raise InvalidRequest("'key' must be a valid hex or base64 string") from None
    if len(share) < SHARE_BYTES_MIN:
        raise InvalidRequest(f"invalid key: key is shorter than minimum {SHARE_BYTES_MIN} bytes")
    return share


def encode_share(share: bytes) -> str:
    """Return a share in base64."""
    return base64.b64encode(share).decode()


class JoinClaims(Struct, frozen=True, array_like=True):
    """A joining node's claims, which its proof covers, apart from its node id. The order of fields never changes."""

    cluster_address: str
    request_pem: bytes
    incarnation: bytes
    is_voter: bool


class Progress:
    """The entered shares; a repeated share counts once."""

    def __init__(self) -> None:
        self.nonce = ""
        self._shares: list[bytes] = []

    @property
    def count(self) -> int:
        """The number of different shares."""
        return len(self._shares)

    def reset(self) -> None:
        """Discard all shares."""
        self.nonce = ""
        self._shares = []

    def add(self, share: bytes, *, threshold: int) -> bytes | None:
        """Add one share; return the unseal key once the threshold is reached (and discard the shares), else None.

        Raises:
            InvalidRequest: the shares do not belong together; all are discarded.
        """
        if share in self._shares:
            return None
        if not self._shares:
            self.nonce = str(uuid.uuid4())
        self._shares.append(share)
        if len(self._shares) < threshold:
            return None
        shares = self._shares
        self.reset()
        if threshold == 1:
            return shares[0]
        try:
            return shamir.combine(shares)
        except InvalidShares as error:
            raise InvalidRequest(f"unable to retrieve stored keys: invalid key: {error}") from error


def join_key(unseal_key: bytes) -> bytes:
    """Return the 32-byte key under which challenges for joining nodes are encrypted (HKDF-SHA256)."""
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=b"conclave join challenge v1").derive(unseal_key)


def expected_response(key: bytes, node_id: str, slot: int) -> bytes:
    """Return the secret in the challenge of a time slot for a node."""
    return hmac.digest(
        key, b"conclave join answer v1\0" + slot.to_bytes(8, "big", signed=True) + node_id.encode(), "sha256"
    )


def create_challenge(key: bytes, node_id: str, *, now_seconds: int, random: Callable[[int], bytes]) -> bytes:
    """Return a challenge that only a holder of the unseal key can open."""
    nonce = random(_NONCE_BYTES)
    response = expected_response(key, node_id, now_seconds // CHALLENGE_SLOT_SECONDS)
    return nonce + AESGCM(key).encrypt(nonce, response, node_id.encode())


def open_challenge(key: bytes, node_id: str, challenge: bytes) -> bytes | None:
    """Return the secret in a challenge; None if the key belongs to another cluster."""
    try:
        return AESGCM(key).decrypt(challenge[:_NONCE_BYTES], challenge[_NONCE_BYTES:], node_id.encode())
    except (InvalidTag, ValueError):
        return None


def prove(response: bytes, claims: JoinClaims) -> bytes:
    """Return the proof that the sender of these claims has opened the challenge with `response`."""
    return hmac.digest(response, b"conclave join proof v1\0" + msgspec.msgpack.encode(claims), "sha256")


def is_proof(key: bytes, node_id: str, proof: bytes, claims: JoinClaims, *, now_seconds: int) -> bool:
    """Whether a proof is valid for these claims, in the current time slot or the previous one."""
    slot = now_seconds // CHALLENGE_SLOT_SECONDS
    responses = (expected_response(key, node_id, each) for each in (slot, slot - 1))
    return any(hmac.compare_digest(proof, prove(response, claims)) for response in responses)
