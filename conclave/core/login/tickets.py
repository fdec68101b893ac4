"""Tickets: short-lived records that a client redeems once, such as unfinished logins and authorization codes.

The client gets a random *text*, and presents it to redeem the ticket. Only a hash of that text is stored. The hash also
covers the ticket's *kind*, which names its purpose, so a text for one purpose redeems nothing for another.

Tickets are replicated, so they survive a change of leaders. They are in the storage of the mount `identity/`, whose engine
sweeps the expired ones.
"""

from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.routing.mounts import IDENTITY_PATH
from conclave.core.state.clock import has_ended
from conclave.core.state.view import StateView
from conclave.crypto.primitives import hash_text
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Storage

DIRECTORY: Final = "tickets/"
LIFETIME_SECONDS: Final = 300
"""As in Vault, both for unfinished logins and for authorization codes."""


class _Ticket(Struct, frozen=True, array_like=True):
    expires_ns: int
    content: bytes

    @property
    def issued_ns(self) -> int:
        return self.expires_ns - LIFETIME_SECONDS * NANOSECONDS


def issue(view: StateView, kind: str, text: str, content: Struct) -> None:
    """Store a record for the holder of a random text; `kind` has at most 16 characters."""
    ticket = _Ticket(view.now_ns + LIFETIME_SECONDS * NANOSECONDS, msgspec.msgpack.encode(content))
    _storage(view).put(DIRECTORY + hash_text(text, kind), ticket)


def redeem[S: Struct](view: StateView, kind: str, text: str, as_type: type[S]) -> S | None:
    """Remove a ticket and return its record; None if it is unknown, used or expired."""
    storage = _storage(view)
    path = DIRECTORY + hash_text(text, kind)
    ticket = storage.get(path, _Ticket)
    if ticket is None or has_ended(view, ticket.expires_ns, ticket.issued_ns):
        return None
    storage.delete(path)
    return msgspec.msgpack.decode(ticket.content, type=as_type)


def keep_latest(view: StateView, earlier: list[str], kind: str, text: str, count_max: int) -> list[str]:
    """Limit a series of tickets, such as the unfinished logins of one entity, by removing its oldest ones.

    Args:
        earlier: the previous result for this series; empty at first.
        kind, text: those of the series' new ticket, which the caller issues.

    Returns:
        The storage paths of at most `count_max` remaining tickets, with the new one last.
    """
    storage = _storage(view)
    paths = [*filter(storage.exists, earlier), DIRECTORY + hash_text(text, kind)]
    for path in paths[:-count_max]:
        storage.delete(path)
    return paths[-count_max:]


def sweep(storage: Storage, path: str, now_ns: int) -> None:
    """Remove a ticket if it has expired."""
    ticket = storage.get(path, _Ticket)
    if ticket is not None and ticket.expires_ns <= now_ns:
        storage.delete(path)


def _storage(view: StateView) -> Storage:
    mount = view.router.locate(IDENTITY_PATH).mount
    assert mount is not None, "identity/ is always mounted"
    return view.mount_storage(mount.uuid)
