"""The hashing of secrets in audit records: HMAC-SHA256 with the device's own key. Pure.

Every string in the data of a request or response is replaced by its HMAC, as are tokens and accessors. An operator who knows
a value can get its hash from `sys/audit-hash`, and search the log for it. A hash does not reveal its value. The keys of JSON
objects, numbers, booleans, paths, names of policies and times remain readable. A mount or an operation can name keys whose
values stay *clear*, which means not hashed.
"""

import hmac
import re
from collections.abc import Callable, Collection
from itertools import repeat
from typing import Any, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC
from msgspec import Struct

Hide = Callable[[str], str]
"""A device's function for hashing strings."""
PREFIX: Final = "hmac-sha256:"
_SHORT_BYTES_MAX: Final = 4096
"""Longer texts are hashed with `hmac` of the standard library, which lets other threads run meanwhile."""
_TIME_KEYS: Final = frozenset(
    {
        *("created_time", "creation_time", "expiration_time", "expire_time", "issue_time", "last_renewal"),
        *("last_updated_time", "modified", "updated_time"),
    }
)
"""The keys under which this server returns times. Their values stay clear at any depth, if they look like a time."""
_TIME: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,9})?Z")
_ACCESSORS: Final = frozenset({"accessor", "wrapped_accessor", "secret_id_accessor"})
_SPECIAL_KEYS: Final = _TIME_KEYS | _ACCESSORS
_CONTAINERS: Final = (dict, list, tuple)


class Hashers(Struct, frozen=True, eq=False):
    """The hash functions of one device."""

    hide: Hide
    hide_accessor: Hide  # some devices do not hash accessors


def hasher(key: bytes) -> Hide:
    """Return a function that hashes strings with a device's key."""
    new_state = HMAC(key, SHA256()).copy  # Copying a state that has the key is faster than creating one for each text.
    of_empty = PREFIX + hmac.digest(key, b"", "sha256").hex()

    def hide(text: str) -> str:
        if not text:
            return of_empty
        data = text.encode("utf-8", "surrogatepass")
        if len(data) > _SHORT_BYTES_MAX:
            return PREFIX + hmac.digest(key, data, "sha256").hex()
        state = new_state()
        state.update(data)
        return PREFIX + state.finalize().hex()

    return hide


def hidden(value: Any, hashers: Hashers, clear: Collection[str] = ()) -> Any:
    """Return JSON data with every string hashed, except under the top-level keys in `clear`.

    `clear` does not apply further down. A nested key of the same name belongs to the client's data, and may hold a secret.
    """
    hide = hashers.hide
    if not isinstance(value, dict):
        if isinstance(value, _CONTAINERS):
            return list(map(hidden, value, repeat(hashers)))
        return hide(value) if isinstance(value, str) else value
    shown = value.copy()
    for key, member in value.items():
        if clear and key in clear:
            continue
        if isinstance(member, str):
            shown[key] = _hidden_special(key, member, hashers) if key in _SPECIAL_KEYS else hide(member)
        elif member and isinstance(member, _CONTAINERS):
            shown[key] = hidden(member, hashers)
    return shown


def _hidden_special(key: str, text: str, hashers: Hashers) -> str:
    if key in _ACCESSORS:
        return hashers.hide_accessor(text)
    return text if _TIME.fullmatch(text) else hashers.hide(text)  # A client may store a secret under a time's key.
