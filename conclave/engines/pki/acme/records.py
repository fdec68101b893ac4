"""The accounts and orders of the ACME server, as they are stored. New fields go last, with defaults.

A client's *account* places an *order* for a certificate. The order has an *authorization* for each of its names, which the
client proves by passing a *challenge*. An account belongs to one *directory*, an ACME endpoint such as `roles/web/acme/`. A
*binding* (external account binding) is a key that only a client with a token can get, and with which it registers an account.

An order contains its authorizations, and its status follows from theirs (RFC 8555, section 7.1.6). As in Vault, orders do not
share authorizations: every renewal proves its names again.
"""

import re
from enum import StrEnum
from hashlib import sha256
from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme.identifiers import Identifier
from conclave.engines.pki.acme.jws import Key
from conclave.sdk import Storage

ACCOUNTS: Final = "acme/accounts/"
ORDERS: Final = "acme/orders/"
BINDINGS: Final = "acme/bindings/"
SERIALS: Final = "acme/serials/"
"""The id of the order for each issued certificate."""
UNFINISHED: Final = "acme/unfinished/"
"""A directory for each account, with an empty record for each order without a certificate. Older data lacks it."""
UNBOUND: Final = "unbound"
PROVEN: Final = "proven"
BOUND: Final = "bound"
"""The three groups of accounts, which have separate limits and queues (`limits.py`).

`UNBOUND` has the *strangers*, whose accounts anybody can register. They are *promoted* to `PROVEN` when they prove a name, if
that group has room. `BOUND` has the accounts with a binding.
"""
_ID: Final = re.compile(r"[0-9a-f-]{36}")


class Status(StrEnum):
    """The states of accounts, orders, authorizations and challenges."""

    PENDING = "pending"
    PROCESSING = "processing"
    READY = "ready"
    VALID = "valid"
    INVALID = "invalid"
    DEACTIVATED = "deactivated"
    EXPIRED = "expired"
    REVOKED = "revoked"


class Account(Struct, array_like=True):
    """An account. It belongs to one directory."""

    id: str
    directory: str  # "roles/web/acme/"
    key: Key
    created_ns: int
    since_ns: int  # when it got its status
    contact: list[str] = []
    binding_id: str = ""
    status: Status = Status.VALID
    recent_orders: list[str] = []
    order_count: int = 0
    open_names: int = 0  # the number of names in its orders without a certificate
    is_promoted: bool = False  # from `UNBOUND` to `PROVEN`

    @property
    def group(self) -> str:
        """The group in which the account and its new orders count."""
        if self.binding_id:
            return BOUND
        return PROVEN if self.is_promoted else UNBOUND

    def orders(self, storage: Storage) -> list[Order]:
        """Return its latest orders."""
        stored = (storage.get(ORDERS + order_id, Order) for order_id in self.recent_orders)
        return [order for order in stored if order is not None]

    def save(self, storage: Storage) -> None:
        storage.put(ACCOUNTS + self.id, self)


class Authorization(Struct, array_like=True):
    """The proof for one identifier, and the challenge that the client has chosen."""

    identifier: Identifier
    token: str
    status: Status = Status.PENDING
    challenge: str = ""
    attempts: int = 0
    error: tuple[str, str] | None = None  # kind and detail of the last failure
    validated_ns: int = 0


class Order(Struct, array_like=True):
    """An order, and its certificate once that is issued."""

    id: str
    account_id: str
    expires_ns: int
    authorizations: list[Authorization]
    serial: str = ""
    issuer_id: str = ""
    certificate_expires_seconds: int = 0
    is_promoted: bool = False  # from `UNBOUND` to `PROVEN`

    @property
    def has_proof(self) -> bool:
        """Whether one of its names was proved."""
        return bool(self.serial) or any(each.validated_ns for each in self.authorizations)

    @property
    def identifiers(self) -> list[Identifier]:
        """The ordered names and addresses."""
        return [each.identifier for each in self.authorizations]

    @property
    def unfinished_path(self) -> str:
        """The path of its record below `UNFINISHED`."""
        return f"{UNFINISHED}{self.account_id}/{self.id}"

    def status(self, now_ns: int) -> Status:
        if self.serial:
            return Status.VALID
        unproven = {self.status_of(each, now_ns) for each in self.authorizations} - {Status.VALID}
        if not unproven:
            return Status.READY
        return Status.PENDING if unproven == {Status.PENDING} else Status.INVALID

    def status_of(self, authorization: Authorization, now_ns: int) -> Status:
        """Return the status of an authorization, which expires with its order."""
        is_expired = now_ns >= self.expires_ns and authorization.status in (Status.PENDING, Status.VALID)
        return Status.EXPIRED if is_expired else authorization.status

    def owner(self, storage: Storage) -> Account | None:
        """Return its account; None if that was a stranger's, and was dropped."""
        return storage.get(ACCOUNTS + self.account_id, Account)

    def group(self, owner: Account | None) -> str:
        """Return the group in which its names count."""
        if owner and owner.binding_id:
            return BOUND
        return PROVEN if self.is_promoted else UNBOUND

    def save(self, storage: Storage) -> None:
        storage.put(ORDERS + self.id, self)


class Binding(Struct, frozen=True, array_like=True):
    """An unused key for external account binding."""

    directory: str
    key: bytes
    created_ns: int


def find[T](storage: Storage, directory: str, record_id: str, as_type: type[T]) -> T | None:
    """Return a record by an id that may come from a client. Here, `directory` is one of the storage, such as `ORDERS`."""
    return storage.get(directory + record_id, as_type) if _ID.fullmatch(record_id) else None


def key_path(directory: str, key: Key) -> str:
    """Return the storage path of the record that leads from a key to the id of its account in an ACME directory."""
    return "acme/keys/" + sha256(directory.encode() + key.json).hexdigest()
