"""The stored certificate authority (CA) with which a cluster issues the TLS certificates of its own listeners.

The record has the CA's private key. So it is a *member secret*: the root key encrypts it, and DR secondaries cannot read it
(`core/seal/member_secrets.py`). See docs/internals/adr/0053-setup.md.
"""

import contextlib

from msgspec import Struct, msgpack

from conclave.core.core_node import CoreNode
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret
from conclave.core.state.local_records import LISTENER_CA
from conclave.core.state.view import StateView
from conclave.crypto.server_certificates import Ca
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError


class ListenerCa(Struct, frozen=True, array_like=True):
    """The record `LISTENER_CA`. New fields go last, with defaults.

    Attributes:
        active: the CA that signs.
        names: the host names and IP addresses that every node's certificate has, beside that node's own address.
        next: the successor of `active`, during a rotation. Clients should already trust it, but it signs nothing yet.
    """

    active: Ca
    names: tuple[str, ...] = ()
    next: Ca | None = None

    @property
    def bundle(self) -> str:
        """The certificates that clients should trust, in PEM."""
        return self.active.certificate + (self.next.certificate if self.next else "")


def read_listener_ca(view: StateView, keys: Keys) -> ListenerCa | None:
    stored = read_secret(view, keys, LISTENER_CA)
    return None if stored is None else msgpack.decode(stored, type=ListenerCa)


def store_listener_ca(view: StateView, keys: Keys, record: ListenerCa) -> None:
    store_secret(view, keys, LISTENER_CA, msgpack.encode(record))


def known_listener_ca(node: CoreNode) -> ListenerCa | None:
    """Return the record as far as this node knows; None also while it is sealed, or cannot read its state."""
    # A sealed node raises a `RequestError`, and a damaged state a `StorageError`.
    with contextlib.suppress(RequestError, StorageError):
        # The gate is closed while the state is being checked, is corrupt, or differs from another member's.
        if node.store.gate.is_open:
            return read_listener_ca(node.reading(), node.serving_keys())
    return None
