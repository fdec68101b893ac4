"""The public key of the current unseal key, part of the state: it wraps a new root key without key shares.

`storage/barrier/seal.py` derives it. It is stored with a hash of the join key, which is derived from
the same unseal key, so that the public key of earlier key shares is never used. It is written whenever the unseal key is
available: at the initialisation, with new key shares, and when a node is unsealed and the state has none.
"""

from hashlib import blake2b

from msgspec import Struct

from conclave.core.seal.join_proofs import join_key
from conclave.core.state.local_records import JOIN_KEY, UNSEAL_PUBLIC_KEY
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.storage.barrier.seal import unseal_public_key_of


class UnsealPublicKey(Struct, array_like=True, frozen=True):
    """A public key, and the identifier of its unseal key. New fields go last, with defaults."""

    public_key: bytes
    join_key_hash: bytes


def public_key_for(unseal_key: bytes) -> UnsealPublicKey:
    return UnsealPublicKey(unseal_public_key_of(unseal_key), _hash(join_key(unseal_key)))


def put_unseal_key(view: StateView, unseal_key: bytes) -> None:
    """Store the data derived from the unseal key: the join key for the proofs of joining nodes, and the public key."""
    cluster = view.area(AREA_CLUSTER)
    cluster.put(JOIN_KEY, join_key(unseal_key))
    cluster.put(UNSEAL_PUBLIC_KEY, public_key_for(unseal_key))


def current_public_key(view: StateView, known: UnsealPublicKey | None = None) -> bytes | None:
    """Return the public key of the current unseal key; None if neither the state nor this node has it.

    Args:
        view: with the state.
        known: the public key of the unseal key with which this node was unsealed.
    """
    stored = view.area(AREA_CLUSTER).get(UNSEAL_PUBLIC_KEY, UnsealPublicKey)
    return next((each.public_key for each in (stored, known) if each is not None and _is_current(view, each)), None)


def store_public_key(view: StateView, known: UnsealPublicKey | None) -> int:
    """Store the public key if the state has none, or an outdated one; return whether it did (0 or 1)."""
    if known is None or current_public_key(view) is not None or not _is_current(view, known):
        return 0
    view.area(AREA_CLUSTER).put(UNSEAL_PUBLIC_KEY, known)
    return 1


def _is_current(view: StateView, public_key: UnsealPublicKey) -> bool:
    current = view.area(AREA_CLUSTER).get(JOIN_KEY)
    return current is not None and public_key.join_key_hash == _hash(current)


def _hash(key: bytes) -> bytes:
    return blake2b(key, digest_size=16, person=b"conclave.joinkey").digest()
