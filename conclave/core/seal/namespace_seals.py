"""Wraps and unwraps the keys of a namespace that has its own seal. Pure.

Such a namespace encrypts its records with its own key. Its operators have shares that combine to the *unseal key*, and its
`NamespaceSeal` stores the namespace's keys *wrapped* (encrypted), so that only the unseal key opens them.

A namespace keeps every key that it has had. `keys` is their concatenation, the oldest first, so `keys[-KEY_BYTES:]` is the
newest.

The unseal key wraps the first key directly. A rotation adds a key while nobody enters shares, so it lacks the unseal key.
It wraps the new `keys` for the *unseal public key* instead, whose private half is derived from the unseal key. So somebody
who has an earlier key of the namespace cannot unwrap the new one.
`NamespaceSeal.fingerprint` tells the two forms apart: it is empty until the first rotation.

The public key is itself stored wrapped, by the namespace's newest key. Otherwise somebody with the cluster's keys could put
their own public key there, and receive the namespace's keys at the next rotation.
"""

from hashlib import blake2b
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import structs

from conclave.core.routing.namespaces import NamespaceSeal
from conclave.core.state.namespace_view import fingerprint, keys_for
from conclave.storage.barrier.keyring import KEY_BYTES, unwrap, wrap
from conclave.storage.barrier.seal import unwrap_with, wrap_for

SHARES_MAX: Final = 32
"""Splitting a key takes time proportional to the square of this number, on the event loop."""

_PURPOSE: Final = b"conclave namespace key under unseal key"
_PUBLIC_KEY_PURPOSE: Final = b"conclave unseal public key under namespace key"


def wrapped_seal(shares: int, threshold: int, unseal_key: bytes, key: bytes) -> NamespaceSeal:
    """Return the seal of a new namespace."""
    return with_public_key(NamespaceSeal(shares, threshold, wrap(unseal_key, _PURPOSE, key)), unseal_key, key)


def unwrapped_key(seal: NamespaceSeal, unseal_key: bytes) -> bytes:
    """Return the namespace's keys.

    Raises:
        WrongKey: this is not the seal's unseal key.
    """
    if seal.fingerprint:
        return unwrap_with(_private_key(unseal_key), _PURPOSE, seal.wrapped_key)
    return unwrap(unseal_key, _PURPOSE, seal.wrapped_key)


def with_public_key(seal: NamespaceSeal, unseal_key: bytes, keys: bytes) -> NamespaceSeal:
    """Return a seal whose next key will be wrapped for this unseal key."""
    wrapped = wrap(keys[-KEY_BYTES:], _PUBLIC_KEY_PURPOSE, _private_key(unseal_key).public_key().public_bytes_raw())
    return structs.replace(seal, public_key=wrapped)


def with_new_key(seal: NamespaceSeal, keys: bytes, new_key: bytes, *, term: int, now_ns: int) -> NamespaceSeal:
    """Return a seal with one more key after its present `keys`. `term` is the current key term of the cluster's barrier."""
    public_key = unwrap(keys[-KEY_BYTES:], _PUBLIC_KEY_PURPOSE, seal.public_key)
    return structs.replace(
        seal,
        wrapped_key=wrap_for(public_key, _PURPOSE, keys + new_key),
        public_key=wrap(new_key, _PUBLIC_KEY_PURPOSE, public_key),
        fingerprint=fingerprint(keys + new_key),
        predecessors=(*seal.predecessors, _id_of(seal)),
        term=term,
        rotated_ns=now_ns,
        has_old_values=True,
    )


def succeeds(seal: NamespaceSeal, other: NamespaceSeal) -> bool:
    """Tell whether a seal has all keys of another one, and more."""
    return _id_of(other) in seal.predecessors


def keys_of(seal: NamespaceSeal | None, held: bytes) -> bytes | None:
    """Return the keys of a seal from a snapshot, out of the namespace's keys that the node has now; None if it lacks one.

    The snapshot may be from before a rotation, so its keys are the start of `held`. Without a fingerprint, that is the
    first key alone.
    """
    return keys_for(held, seal.fingerprint) if seal and seal.fingerprint else held[:KEY_BYTES] or None


def _private_key(unseal_key: bytes) -> X25519PrivateKey:
    derived = blake2b(unseal_key, digest_size=KEY_BYTES, person=b"conclave.ns.pair").digest()
    return X25519PrivateKey.from_private_bytes(derived)


def _id_of(seal: NamespaceSeal) -> bytes:
    return blake2b(seal.wrapped_key, digest_size=16, person=b"conclave.ns.seal").digest()
