"""The challenge by which a joining node proves that it has the unseal key. Pure.

1. The leader sends a *challenge*: an encrypted secret, which the code calls `response` (`create_challenge`). The secret is a
   hash of the node id and the time slot, keyed by the root key. So the leader stores nothing, and can compute it again.
2. The node decrypts the secret with the unseal key (`open_challenge`).
3. The node sends its *claims*, such as its address, and a *proof*: a hash of all claims, keyed by the secret (`prove`). The
   secret itself is never sent back, so someone who overhears a proof can only repeat the same claims.
4. The leader checks the proof (`is_proof`).

`system/lifecycle/join/joiner.py` is the node's side. The secret is encrypted twice:

* First for the *unseal public key*. Its private half is derived from the unseal key, and never stored. So the keys in an
  earlier copy of the state, which include the join key, do not open the challenge.
* Then with the *join key*, which is also derived from the unseal key (HKDF, RFC 5869). Only a cluster with the node's unseal
  key has that key, so the node recognises its cluster.
"""

import hmac
from collections.abc import Callable
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Struct

from conclave.storage.barrier.seal import unseal_private_key_of, unwrap_with, wrap_for
from conclave.storage.errors import WrongKey

CHALLENGE_SLOT_SECONDS: Final = 300
"""A proof is valid in the time slot of its challenge and in the next one: 5 to 10 minutes."""

_NONCE_BYTES: Final = 12
_PURPOSE: Final = b"conclave join challenge v2"


class JoinKeys:
    """A leader's keys for challenges."""

    def __init__(self, join_key: bytes, root_key: bytes, public_key: bytes) -> None:
        self.join_key = join_key
        self.public_key = public_key
        self.response_key = hmac.digest(root_key, _PURPOSE, "sha256")


class JoinClaims(Struct, frozen=True, array_like=True):
    """A joining node's claims, which its proof covers, apart from its node id. The order of fields never changes."""

    cluster_address: str
    request_pem: bytes  # the signing request for the node's certificate
    incarnation: bytes  # tells the node's data directory from any earlier one
    is_voter: bool


def join_key(unseal_key: bytes) -> bytes:
    """Return the 32-byte key under which challenges for joining nodes are encrypted (HKDF-SHA256)."""
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=b"conclave join challenge v1").derive(unseal_key)


def expected_response(key: bytes, node_id: str, slot: int) -> bytes:
    """Return the secret in the challenge of a time slot for a node. `key` is `JoinKeys.response_key`."""
    return hmac.digest(
        key, b"conclave join answer v1\0" + slot.to_bytes(8, "big", signed=True) + node_id.encode(), "sha256"
    )


def create_challenge(keys: JoinKeys, node_id: str, *, now_seconds: int, random: Callable[[int], bytes]) -> bytes:
    """Return a challenge that only a holder of the unseal key can open."""
    nonce = random(_NONCE_BYTES)
    response = expected_response(keys.response_key, node_id, now_seconds // CHALLENGE_SLOT_SECONDS)
    response = wrap_for(keys.public_key, _PURPOSE, response)
    return nonce + AESGCM(keys.join_key).encrypt(nonce, response, node_id.encode())


def open_challenge(unseal_key: bytes, node_id: str, challenge: bytes) -> bytes | None:
    """Return the secret in a challenge; None if the key belongs to another cluster."""
    cipher = AESGCM(join_key(unseal_key))
    try:
        inner = cipher.decrypt(challenge[:_NONCE_BYTES], challenge[_NONCE_BYTES:], node_id.encode())
        return unwrap_with(unseal_private_key_of(unseal_key), _PURPOSE, inner)
    except InvalidTag, ValueError, WrongKey:
        return None


def prove(response: bytes, claims: JoinClaims) -> bytes:
    """Return the proof that the sender of these claims has opened the challenge with `response`."""
    return hmac.digest(response, b"conclave join proof v1\0" + msgspec.msgpack.encode(claims), "sha256")


def is_proof(keys: JoinKeys, node_id: str, proof: bytes, claims: JoinClaims, *, now_seconds: int) -> bool:
    """Whether a proof is valid for these claims, in the current time slot or the previous one."""
    slot = now_seconds // CHALLENGE_SLOT_SECONDS
    responses = (expected_response(keys.response_key, node_id, each) for each in (slot, slot - 1))
    return any(hmac.compare_digest(proof, prove(response, claims)) for response in responses)
