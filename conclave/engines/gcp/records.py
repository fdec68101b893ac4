"""Rolesets and static accounts as they are stored, at `roleset/<name>` and `static-account/<name>`.

Both give IAM roles, their *bindings*, to a service account at Google, and issue its access tokens or keys. The engine creates
the service account of a *roleset*. A *static account* names one that exists already.

Several static accounts can name the same service account. If one of them gives up a role, the service account must keep that
role as long as another still wants it. So the index `holder/<email>/<name>` lists them by service account.
"""

from typing import Final

import msgspec
from msgspec import Struct

from conclave.engines.gcp.bindings import Bindings, by_resource
from conclave.engines.gcp.resources import Resource
from conclave.providers.google.api import ServiceAccount
from conclave.providers.google.credentials import Credentials
from conclave.providers.google.keys import Key
from conclave.sdk import Collection, Storage, names_in
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.reports import roles_in

ROLESET: Final = "roleset"
STATIC: Final = "static-account"
TOKENS: Final = "access_token"
KEYS: Final = "service_account_key"
REPORTED: Final = {kind: roles_in(f"{kind}/") for kind in (ROLESET, STATIC)}
"""Declares both kinds of records as roles, for the reports of unused ones."""


class TokenKey(Struct, frozen=True, array_like=True):
    """The key with which the engine requests an account's access tokens."""

    key: Key
    credentials: Credentials


class Account(Struct, frozen=True, array_like=True):
    """A roleset or a static account. New fields go last, with defaults.

    Attributes:
        secret_type: what it issues: `TOKENS` or `KEYS`.
        unique_id: Google's id of the service account; empty if the record was imported.
    """

    secret_type: str
    project: str = ""
    email: str = ""
    unique_id: str = ""
    bindings: Bindings = {}
    scopes: list[str] = []
    token_key: TokenKey | None = None

    @property
    def service_account(self) -> ServiceAccount:
        """Its account at Google."""
        return ServiceAccount(self.email, self.unique_id, self.project)

    @property
    def version(self) -> str:
        """A hash of the service account and its bindings. A lease stores it, and is renewed only while it is the same."""
        return hash_text(msgspec.json.encode((self.email, self.bindings), order="sorted").decode(), "gcp account")


ROLESETS: Final = Collection("roleset/{name}", ROLESET, Account)
STATIC_ACCOUNTS: Final = Collection("static-account/{name}", STATIC, Account)


def save(storage: Storage, path: str, account: Account) -> None:
    """Store a roleset or a static account."""
    storage.put(path, account)
    kind, _, name = path.partition("/")
    if kind == STATIC:
        storage.put(f"holder/{account.email}/{name}", b"1")


def forget(storage: Storage, path: str, account: Account) -> None:
    """Delete the record of a roleset or a static account."""
    storage.delete(path)
    kind, _, name = path.partition("/")
    if kind == STATIC:
        storage.delete(f"holder/{account.email}/{name}")


async def wanted_roles(storage: Storage, email: str) -> dict[Resource, set[str]]:
    """Return the roles that static accounts give a service account."""
    wanted: dict[Resource, set[str]] = {}
    async for name in names_in(storage, f"holder/{email}"):
        account = storage.get(STATIC_ACCOUNTS.path(name), Account)
        for resource, granted in by_resource(account.bindings if account else {}).items():
            wanted.setdefault(resource, set()).update(granted)
    return wanted
