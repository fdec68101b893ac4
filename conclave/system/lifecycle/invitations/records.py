"""Stores invitations. An *invitation* is a secret that gets one new machine the cluster's settings and a certificate.

The machine sends the secret with its public key (`lifecycle/routes/invitations.py`). The first use binds the invitation to
that key, so only the same machine can repeat its request.

All invitations are in one record, by the hashes of their secrets; the secrets themselves are not stored. The record is
*local* (`core/state/local_records.py`), so no restore revives an invitation, and a secondary has its own.
"""

import hashlib
from typing import Final

from msgspec import Struct, structs

from conclave.core.state.local_records import read_fixed, replication_key, store_fixed
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest

INVITATIONS_KEY: Final = replication_key("invitations")
INVITATIONS_MAX: Final = 64
_AGAIN: Final = "get a new one with `conclave operator invite`"


class Invited(Struct, frozen=True, array_like=True):
    """One invitation. New fields go last, with defaults.

    Attributes:
        end_ns, wall_end_ns: it expires by the cluster's time or by the wall clock, whichever is first.
        key_hash: of the public key that has used it; empty while it is unused.
        replaces: the member that had the address when the invitation was created.
    """

    host: str
    port: int
    end_ns: int
    wall_end_ns: int
    key_hash: bytes = b""
    replaces: str = ""

    def has_expired(self, view: StateView) -> bool:
        return view.now_ns >= self.end_ns or view.wall_ns >= self.wall_end_ns


def add_invitation(view: StateView, secret: str, new: Invited) -> None:
    """Store an invitation, and drop the expired ones and an earlier one for its address."""
    kept = {
        name: each
        for name, each in _read(view).items()
        if not each.has_expired(view) and (each.host, each.port) != (new.host, new.port)
    }
    if len(kept) >= INVITATIONS_MAX:
        raise InvalidRequest(f"there are {INVITATIONS_MAX} invitations already; wait until one expires")
    store_fixed(view, INVITATIONS_KEY, kept | {_hash(secret): new})


def find_invitation(view: StateView, secret: str, public_key: str) -> Invited:
    """Return an invitation that this key may use, or raise `InvalidRequest`."""
    found = _read(view).get(_hash(secret))
    if found is None:
        raise InvalidRequest(f"this invitation is unknown: it is old, replaced, or from another cluster; {_AGAIN}")
    if found.key_hash and found.key_hash != _hash(public_key):
        raise InvalidRequest(f"this invitation was already used; {_AGAIN}")
    if found.has_expired(view):
        raise InvalidRequest(f"this invitation has expired; {_AGAIN}")
    return found


def use_invitation(view: StateView, secret: str, public_key: str) -> None:
    """Bind an invitation to a key; raises like `find_invitation`."""
    found = find_invitation(view, secret, public_key)
    if not found.key_hash:
        used = structs.replace(found, key_hash=_hash(public_key))
        store_fixed(view, INVITATIONS_KEY, _read(view) | {_hash(secret): used})


def _read(view: StateView) -> dict[bytes, Invited]:
    return read_fixed(view, INVITATIONS_KEY, dict[bytes, Invited]) or {}


def _hash(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()
