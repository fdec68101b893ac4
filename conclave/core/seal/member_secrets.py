"""Keeps the *member secrets* from DR secondaries, by wrapping (encrypting) them with the root key.

Member secrets are the records in the core's directory `AREA_CLUSTER` whose reader could become a member, or get a listener's
certificate, key shares or the root key. `MEMBER_SECRETS` names them. The barrier's encryption is not enough for them: a
secondary has the keyring, and reads every record of its primary in the archive. But it lacks the root key.

The entry with a new root key wraps these records again. An older release has stored them unwrapped, and the active node wraps
those (`system/keys/members.py`). Such a value stays marked as *exposed*, because a secondary may have read it. A record is:

    marker (8 bytes) + whether the value was ever stored unwrapped (1) + the result of `wrap`
"""

import contextlib
from collections.abc import Iterable
from typing import Final

from conclave.core.seal.keys import Keys
from conclave.core.state.local_records import MEMBER_SECRETS
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.storage.barrier.keyring import unwrap, wrap
from conclave.storage.errors import WrongKey

_MARKER: Final = b"\xc1wrapped"
"""Neither PEM nor msgpack starts like this, and it is too long for a random key to do so."""
_NEVER_EXPOSED: Final = _MARKER + b"\0"
_ONCE_EXPOSED: Final = _MARKER + b"\1"
_PURPOSE: Final = b"conclave member secret under root key\0"


def read_secret(view: StateView, keys: Keys, name: str) -> bytes | None:
    """Return a member secret; None if it does not exist, or if none of this node's root keys opens it.

    The latter happens if a restore has brought back the record under an earlier root key, until `wrap_secrets` has run.
    """
    stored = view.area(AREA_CLUSTER).get(name)
    return None if stored is None else _opened(name, stored, keys.root_keys)


def store_secret(view: StateView, keys: Keys, name: str, value: bytes, *, is_exposed: bool = False) -> None:
    """Replace a member secret. Set `is_exposed` when storing a value again for which `was_exposed` is true."""
    assert name in MEMBER_SECRETS, "otherwise, the next root key would not wrap it again"
    root_key, _ = keys.stored_in(view.transaction)
    header = _ONCE_EXPOSED if is_exposed else _NEVER_EXPOSED
    view.area(AREA_CLUSTER).put(name, _wrapped(name, value, root_key, header))


def wrap_secrets(view: StateView, keys: Keys, earlier: Iterable[bytes] = ()) -> None:
    """Wrap each member secret with the root key of this transaction's state, unless that key wraps it already.

    `earlier` has former root keys, which are tried after this node's own. A record that no key opens stays as it is.
    """
    cluster = view.area(AREA_CLUSTER)
    root_key = keys.stored_in(view.transaction)[0]
    known = (*keys.root_keys, *earlier)
    for name in MEMBER_SECRETS:
        stored = cluster.get(name)
        if stored is None or (stored.startswith(_MARKER) and _opened(name, stored, [root_key]) is not None):
            continue
        if (value := _opened(name, stored, known)) is not None:
            header = _ONCE_EXPOSED if was_exposed(view, name) else _NEVER_EXPOSED
            cluster.put(name, _wrapped(name, value, root_key, header))


def was_exposed(view: StateView, name: str) -> bool:
    """Whether a record's value was ever stored unwrapped, so that a secondary may know it."""
    stored = view.area(AREA_CLUSTER).get(name)
    return stored is not None and not stored.startswith(_NEVER_EXPOSED)


def _wrapped(name: str, value: bytes, root_key: bytes, header: bytes) -> bytes:
    return header + wrap(root_key, _PURPOSE + header + name.encode(), value)


def _opened(name: str, stored: bytes, root_keys: Iterable[bytes]) -> bytes | None:
    """Return the value of a record, which may also be stored unwrapped; None if none of these keys opens it."""
    if not stored.startswith(_MARKER):
        return stored
    header = stored[: len(_NEVER_EXPOSED)]
    for root_key in root_keys:
        with contextlib.suppress(WrongKey):
            return unwrap(root_key, _PURPOSE + header + name.encode(), stored[len(header) :])
    return None
