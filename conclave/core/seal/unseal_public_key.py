"""The public key of the current unseal key, part of the state: it wraps a new root key without key shares.

`storage/barrier/seal.py` derives it. It is stored with a hash of the join key, which is derived from
the same unseal key, so that the public key of earlier key shares is never used. It is written whenever the unseal key is
available: at the initialisation, with new key shares, and when a node is unsealed and the state has none.

Despite its name, it is a secret: its holder can wrap a root key of their own, which the key shares then open.
"""

from hashlib import blake2b

from msgspec import msgpack

from conclave.core.seal.join_proofs import join_key
from conclave.core.seal.keys import Keys, UnsealPublicKey
from conclave.core.seal.member_secrets import read_secret, store_secret
from conclave.core.state.local_records import JOIN_KEY, UNSEAL_PUBLIC_KEY
from conclave.core.state.view import StateView
from conclave.storage.barrier.seal import unseal_public_key_of


def public_key_for(unseal_key: bytes) -> UnsealPublicKey:
    return UnsealPublicKey(unseal_public_key_of(unseal_key), _hash(join_key(unseal_key)))


def put_unseal_key(view: StateView, keys: Keys, unseal_key: bytes) -> None:
    """Store the data derived from the unseal key: the join key for the proofs of joining nodes, and the public key."""
    store_secret(view, keys, JOIN_KEY, join_key(unseal_key))
    store_secret(view, keys, UNSEAL_PUBLIC_KEY, msgpack.encode(public_key_for(unseal_key)))


def current_public_key(view: StateView, keys: Keys) -> bytes | None:
    """Return the public key of the current unseal key; None if neither this node nor the state has it."""
    candidates = keys.public_key, _stored(view, keys)
    return next((each.public_key for each in candidates if each is not None and _is_current(view, keys, each)), None)


def store_public_key(view: StateView, keys: Keys) -> int:
    """Store this node's public key if it is current, and the state lacks it; return whether it did (0 or 1)."""
    known = keys.public_key
    if known is None or known == _stored(view, keys) or not _is_current(view, keys, known):
        return 0
    store_secret(view, keys, UNSEAL_PUBLIC_KEY, msgpack.encode(known))
    return 1


def _stored(view: StateView, keys: Keys) -> UnsealPublicKey | None:
    encoded = read_secret(view, keys, UNSEAL_PUBLIC_KEY)
    return None if encoded is None else msgpack.decode(encoded, type=UnsealPublicKey)


def _is_current(view: StateView, keys: Keys, public_key: UnsealPublicKey) -> bool:
    current = read_secret(view, keys, JOIN_KEY)
    return current is not None and public_key.join_key_hash == _hash(current)


def _hash(key: bytes) -> bytes:
    return blake2b(key, digest_size=16, person=b"conclave.joinkey").digest()
