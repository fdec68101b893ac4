"""ACME accounts: registration, contacts, deactivation and key changes (RFC 8555, section 7.3).

A client signs each request with its account's key, and a handler gets the verified request as a `Call`. An account belongs to
one *directory*, an ACME endpoint of the mount such as `roles/web/acme/`. A second record, at `key_path`, leads from the key
to the account's id.

A *binding* is a one-time key for a registration, which a client with a token has obtained (`bindings.py`). Anybody can
register without one, unless the mount requires it, so `strangers.py` limits such accounts.
"""

import re
from typing import Any, Final

from msgspec import Struct

from conclave.engines.pki.acme import bindings, cleanup, jws, strangers
from conclave.engines.pki.acme.exchange import Call, check_usable, respond
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import ACCOUNTS, BINDINGS, Account, Status, key_path
from conclave.sdk import Response, Storage
from conclave.sdk.crypto import new_uuid

CONTACTS_MAX: Final = 10
CONTACTS_BYTES_MAX: Final = 1024
"""For all contacts of an account together."""
_CONTACT: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:\S*")


class _Registration(Struct, rename="camel"):
    contact: list[str] | None = None
    only_return_existing: bool = False
    external_account_binding: jws.Signed | None = None


class _Update(Struct):
    contact: list[str] | None = None
    status: str | None = None


class _KeyChange(Struct, rename="camel"):
    account: str
    old_key: dict[str, Any]


def register(call: Call) -> Response:
    """Create an account, or return the one that has the request's key."""
    ctx = call.ctx
    requested = call.message.read(_Registration)
    account = _with_key(call, call.key)
    if account is not None:
        check_usable(account, call.directory)
        return _shown(call, account)
    if requested.only_return_existing:
        raise Problem("accountDoesNotExist", "no account has this key")
    binding_id = bindings.verified_id(call, requested.external_account_binding)
    contact = _checked(requested.contact or [])
    account = Account(
        id=new_uuid(ctx.random),
        directory=call.directory.path,
        key=call.key,
        created_ns=ctx.wall_ns,
        since_ns=ctx.wall_ns,
        contact=contact,
        binding_id=binding_id,
    )
    strangers.admit_account(ctx, account)
    add(ctx.storage, account)
    if binding_id:
        ctx.storage.delete(BINDINGS + binding_id)
    return _shown(call, account, status=201, binding=requested.external_account_binding)


def add(storage: Storage, account: Account) -> None:
    """Store a new account. The caller must already have counted it against the mount's limits (`limits.py`)."""
    account.save(storage)
    storage.put(key_path(account.directory, account.key), account.id.encode())


def update(call: Call, account_id: str) -> Response:
    """Return an account, after changing its contacts or deactivating it on request."""
    account = call.account
    requested = call.message.read(_Update)
    if account.id != account_id:
        raise Problem("unauthorized", "the request is signed by another account")
    if requested.contact is not None:
        account.contact = _checked(requested.contact)
    if requested.status == Status.DEACTIVATED:
        cleanup.close_account(call.ctx, account, Status.DEACTIVATED)
    elif call.message.payload:  # A request without a payload only reads.
        account.save(call.ctx.storage)
    return _shown(call, account)


def change_key(call: Call) -> Response:
    """Replace the key of an account. The payload is a second message, signed by the new key."""
    account = call.account
    storage = call.ctx.storage
    inner = jws.parse(call.message.read(jws.Signed), call.message.header.url)
    if inner.header.jwk is None:
        raise Problem("malformed", "the inner message needs the new key as 'jwk'")
    key = jws.Key.of(inner.header.jwk)
    inner.verify(key)
    requested = inner.read(_KeyChange)
    if requested.account != call.message.header.kid or jws.Key.of(requested.old_key) != account.key:
        raise Problem("malformed", "'account' and 'oldKey' must be those of the signing account")
    if (other := _with_key(call, key)) is not None:
        raise Problem("malformed", "an account already has the new key", status=409, location=_url(call, other))
    storage.delete(key_path(account.directory, account.key))
    storage.put(key_path(account.directory, key), account.id.encode())
    account.key = key
    account.save(storage)
    return _shown(call, account)


def _with_key(call: Call, key: jws.Key) -> Account | None:
    account_id = call.ctx.storage.get(key_path(call.directory.path, key))
    return None if account_id is None else call.ctx.storage.get(ACCOUNTS + account_id.decode(), Account)


def _checked(contacts: list[str]) -> list[str]:
    if len(contacts) > CONTACTS_MAX or len("".join(contacts).encode()) > CONTACTS_BYTES_MAX:
        raise Problem(
            "invalidContact", f"the limit is {CONTACTS_MAX} contacts with {CONTACTS_BYTES_MAX} bytes in total"
        )
    if not all(map(_CONTACT.fullmatch, contacts)):
        raise Problem("invalidContact", "a contact must be a URL, such as mailto:admin@example.com")
    return contacts


def _url(call: Call, account: Account) -> str:
    return call.directory.url(f"account/{account.id}")


def _shown(call: Call, account: Account, *, status: int = 200, binding: jws.Signed | None = None) -> Response:
    document = {"status": account.status, "contact": account.contact, "orders": call.directory.url("orders")}
    echoed = {} if binding is None else {"externalAccountBinding": binding}
    return respond({**document, **echoed}, status=status, location=_url(call, account))
