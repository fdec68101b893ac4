"""What the old key of a namespace opens, for somebody who also has the cluster's present keys."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from conclave.core.seal.namespace_seals import unwrapped_key
from conclave.core.state.namespace_view import NamespaceCipher
from conclave.core.state.view import StateView
from conclave.sdk.errors import Sealed
from conclave.storage.barrier import shamir
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import CLEAR_KEYS
from conclave.storage.errors import UnsupportedFormat


def namespace_keys(root: StateView, name: str, shares: Sequence[str]) -> bytes:
    """Return the keys that shares in hex open in a state, or raise `WrongKey`."""
    namespace = root.namespaces.child(root.namespace, name)
    assert namespace is not None
    assert namespace.seal is not None
    given = [bytes.fromhex(share) for share in shares]
    return unwrapped_key(namespace.seal, given[0] if len(given) == 1 else shamir.combine(given))


def opened_values(keys: bytes, barrier: Barrier, state: Mapping[bytes, bytes]) -> list[bytes]:
    """Return all values of a state that these keys of a namespace open, except empty ones."""
    values = []
    for key in state.keys() - CLEAR_KEYS:
        record = barrier.decrypt_record(key, state[key])
        with suppress(Sealed, UnsupportedFormat):
            values.append(NamespaceCipher(keys).decrypt(key, record[2 + int.from_bytes(record[:2]) :]))
    return list(filter(None, values))
