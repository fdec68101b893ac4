"""The key of a namespace with its own seal, wrapped by the unseal key that its shares combine to."""

from typing import Final

from conclave.core.routing.namespaces import NamespaceSeal
from conclave.storage.barrier.keyring import unwrap, wrap

_PURPOSE: Final = b"conclave namespace key under unseal key"


def wrapped_seal(shares: int, threshold: int, unseal_key: bytes, key: bytes) -> NamespaceSeal:
    return NamespaceSeal(shares, threshold, wrap(unseal_key, _PURPOSE, key))


def unwrapped_key(seal: NamespaceSeal, unseal_key: bytes) -> bytes:
    """Return the namespace's key.

    Raises:
        WrongKey: the unseal key is another.
    """
    return unwrap(unseal_key, _PURPOSE, seal.wrapped_key)
