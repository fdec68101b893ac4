"""Keeps the public key of the current unseal key in the state, so that a new root key can be wrapped without key shares.

The unseal key is what the key shares combine to, and it opens the root key. `storage/barrier/seal.py` derives a public key
from it. That public key is written whenever the unseal key is available: at the initialisation, with new key shares, and when
a node is unsealed and the state has none. A node also remembers the public key from its own unsealing (`Keys.public_key`).

After a change of the key shares, an earlier public key must never be used. The *join key* (`join_proofs.py`) tells which one
is current: it is derived from the unseal key, too, and the state has the current one. So each public key is kept with a hash
of its join key, and counts only if that hash matches.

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
    """Store this node's public key if it is current, and the state lacks it; return 1 if it was stored, and else 0."""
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
