"""The CA of the listeners' certificates, as a local record. See docs/internals/adr/0053-setup.md."""

import contextlib
from typing import Final

from msgspec import Struct

from conclave.core.local_node import LocalNode
from conclave.core.state.local_records import read_fixed, replication_key
from conclave.core.state.view import StateView
from conclave.crypto.server_certificates import Ca
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError

LISTENER_CA_KEY: Final = replication_key("listener ca")


class ListenerCa(Struct, frozen=True, array_like=True):
    """The record `LISTENER_CA_KEY`. New fields go last, with defaults.

    Attributes:
        names: in every node's certificate, beside its own address.
        next: during a rotation. Clients should already trust it, but it signs nothing yet.
    """

    active: Ca
    names: tuple[str, ...] = ()
    next: Ca | None = None

    @property
    def bundle(self) -> str:
        """The certificates that clients should trust, in PEM."""
        return self.active.certificate + (self.next.certificate if self.next else "")


def read_listener_ca(view: StateView) -> ListenerCa | None:
    return read_fixed(view, LISTENER_CA_KEY, ListenerCa)


def known_listener_ca(node: LocalNode) -> ListenerCa | None:
    """Return the record as far as this node knows; None also while it is sealed, or cannot read its state."""
    with contextlib.suppress(RequestError, StorageError):
        return read_listener_ca(node.reading()) if node.store.gate.is_open else None
    return None
