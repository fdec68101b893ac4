"""A mount's own account in Azure, the addresses of its cloud, and their fields in `config`.

The azure secrets engine and the azure auth method share this. The *account* is the application in Entra ID as which the mount
calls Azure. To log in, the mount sends its client secret to the *authority*, the login service of Entra ID. `authority_host`
replaces Microsoft's address for that service, so a client who may write `config` could use it to receive the secret.

Rules it enforces:

* A stored client secret is never sent to another `authority_host` than the one that it was written with.
* The node's `AZURE_…` variables fill empty fields, but only in the root namespace.
* The node's `AZURE_CLIENT_SECRET` goes only to Microsoft: it is not used if `authority_host` is set.

Source: Microsoft Entra, "National clouds"; Microsoft Graph, "National cloud deployments".
"""

import os
import re
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.sdk import one_of
from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.engine import Context
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN, NOT_SECRET, confidential
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import Seconds, clean_value, rfc3339

ACCOUNT_PATH: Final = "account"
ROTATIONS: Final = "rotations/"
"""The directory of unfinished rotations. The path of each is also the name of its task."""
PASSWORD_SECONDS: Final = 4380 * 3600
"""Default lifetime of a rotated password: six months."""
PASSWORD_SECONDS_MAX: Final = 100 * 365 * 86_400
FIELD_CHARACTERS_MAX: Final = 1024
_GUID_OR_DOMAIN: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z.-]{0,252}")
_ADDRESS_FIELDS: Final = ("authority_host", "graph_endpoint", "resource_manager_endpoint")
_ONLY_EMPTY: Final = Meta(description="Must be empty: Conclave issues no identity tokens for its own mounts.")


class Cloud(Struct, frozen=True):
    """The addresses of a cloud's services."""

    authority: str
    graph: str
    resource_manager: str


_CLOUDS: Final = {
    "azurepubliccloud": Cloud(
        "https://login.microsoftonline.com", "https://graph.microsoft.com", "https://management.azure.com"
    ),
    "azureusgovernmentcloud": Cloud(
        "https://login.microsoftonline.us", "https://graph.microsoft.us", "https://management.usgovcloudapi.net"
    ),
    "azurechinacloud": Cloud(
        "https://login.chinacloudapi.cn",
        "https://microsoftgraph.chinacloudapi.cn",
        "https://management.chinacloudapi.cn",
    ),
}


class Account(Struct, frozen=True, array_like=True):
    """The stored account. New fields come last, with defaults."""

    tenant_id: str = ""
    client_id: str = ""
    client_secret: str = ""
    environment: str = ""
    authority_host: str = ""
    graph_endpoint: str = ""
    resource_manager_endpoint: str = ""
    root_password_ttl: int = PASSWORD_SECONDS
    disable_automated_rotation: bool = False
    expires_ns: int = 0  # of a rotated password

    def __repr__(self) -> str:
        return f"Account({self.tenant_id!r}, {self.client_id!r})"

    @property
    def cloud(self) -> Cloud:
        """The addresses of its environment, or those that replace them."""
        usual = _CLOUDS[self.environment.lower() or "azurepubliccloud"]
        return Cloud(
            self.authority_host or usual.authority,
            self.graph_endpoint or usual.graph,
            self.resource_manager_endpoint or usual.resource_manager,
        )


class AccountFields(ScheduleFields):
    """The base of the fields of `config`. Fields that are left out keep their values."""

    tenant_id: Annotated[
        str | None, Meta(description="The tenant of Entra ID; required without the node's `AZURE_TENANT_ID`.")
    ] = None
    client_id: Annotated[str | None, Meta(description="The application that the mount acts as.")] = None
    client_secret: Annotated[
        str | None,
        Meta(description="The application's password; without one, the node's managed identity is used."),
        confidential(),
    ] = None
    environment: Annotated[
        str | None,
        Meta(description="`AzurePublicCloud` (the default), `AzureUSGovernmentCloud` or `AzureChinaCloud`."),
        one_of("AzurePublicCloud", "AzureUSGovernmentCloud", "AzureChinaCloud"),
    ] = None
    authority_host: Annotated[str | None, Meta(description="Replaces the environment's address of Entra ID.")] = None
    graph_endpoint: Annotated[
        str | None, Meta(description="Replaces the environment's address of Microsoft Graph.")
    ] = None
    resource_manager_endpoint: Annotated[
        str | None, Meta(description="Replaces the environment's address of Resource Manager.")
    ] = None
    root_password_ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of a password from `rotate-root`; `4380h` by default."), NOT_SECRET
    ] = None
    identity_token_audience: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    identity_token_ttl: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None


def write_account(ctx: Context, sent: AccountFields) -> Account:
    """Store the account with the written fields, and return it.

    Raises:
        InvalidRequest: a field is invalid, or the tenant is missing.
    """
    if sent.identity_token_audience or sent.identity_token_ttl:
        raise InvalidRequest(
            "identity_token_audience and identity_token_ttl are not supported, as in Vault's community edition; "
            "set client_secret, or leave it out to use the node's managed identity"
        )
    before = ctx.storage.get(ACCOUNT_PATH, Account) or Account()
    # The fields of `Account` have the names of the API. The exception is `expires_ns`, which no client can send.
    given = {name: value for name in Account.__struct_fields__ if (value := getattr(sent, name, None)) is not None}
    for name, value in structs.asdict(sent).items():
        if isinstance(value, str) and len(value) > FIELD_CHARACTERS_MAX:
            raise InvalidRequest(f"{name} has at most {FIELD_CHARACTERS_MAX} characters")
    account = checked(structs.replace(before, **given))
    keeps_stored_secret = sent.client_secret is None and account.client_secret != ""
    if keeps_stored_secret and account.authority_host != before.authority_host:
        raise InvalidRequest("write client_secret again together with a new authority_host")
    if account.client_secret != before.client_secret:  # The stored expiry was that of the former secret.
        account = structs.replace(account, expires_ns=0)
    completed(ctx, account)  # only as a check: the node's variables are not stored
    ctx.storage.put(ACCOUNT_PATH, account)
    return account


def checked(account: Account) -> Account:
    """Return an account with clean values.

    Raises:
        InvalidRequest: one is invalid.
    """
    tenant = clean_value(account.tenant_id)
    environment = clean_value(account.environment)
    if tenant and not _GUID_OR_DOMAIN.fullmatch(tenant):
        raise InvalidRequest("tenant_id must be a GUID or a domain name")
    client = clean_value(account.client_id)
    if client and not _GUID_OR_DOMAIN.fullmatch(client):  # Vault takes any text, but this id goes into URLs.
        raise InvalidRequest("client_id must be a GUID, such as 00000000-0000-0000-0000-000000000000")
    if environment and environment.lower() not in _CLOUDS:
        raise InvalidRequest(
            f'no cloud configuration matching the name "{environment}"; '
            "use AzurePublicCloud, AzureUSGovernmentCloud or AzureChinaCloud"
        )
    if not 0 <= account.root_password_ttl <= PASSWORD_SECONDS_MAX:
        raise InvalidRequest("root_password_ttl must be between 0 and 100 years")
    return structs.replace(
        account,
        tenant_id=tenant,
        environment=environment,
        client_id=client,
        client_secret=clean_value(account.client_secret),
        **{name: _address(getattr(account, name), name) for name in _ADDRESS_FIELDS},
    )


def _address(text: str, field: str) -> str:
    given = clean_value(text)
    if not given:
        return ""
    address = check_address(given, field)
    if any(character in address for character in "@?#"):
        raise InvalidRequest(f"{field} must not have a login, a query or a fragment")
    return address


def described_account(account: Account) -> dict[str, Any]:
    """Return the fields for a read, without the secret. Vault's clients see the addresses only if they are set."""
    shown: dict[str, Any] = {
        "client_id": account.client_id,
        "environment": account.environment,
        "identity_token_audience": "",
        "identity_token_ttl": 0,
        "root_password_ttl": account.root_password_ttl,
        "tenant_id": account.tenant_id,
    }
    if account.expires_ns:
        shown["root_password_expiration_date"] = rfc3339(account.expires_ns)
    for name in _ADDRESS_FIELDS:
        if address := getattr(account, name):
            shown[name] = address
    return shown | described_rotation(is_disabled=account.disable_automated_rotation)


def account_of(ctx: Context) -> Account:
    """Return the account that a mount acts as.

    Raises:
        InvalidRequest: the mount is not configured.
    """
    return completed(ctx, ctx.storage.recall(ACCOUNT_PATH, Account) or Account())


def client_id_of(ctx: Context) -> str:
    """Return the client id that a mount acts as, even if its account is incomplete; empty if it has none."""
    stored = ctx.storage.recall(ACCOUNT_PATH, Account) or Account()
    return stored.client_id or node_variable(ctx, "AZURE_CLIENT_ID")


def node_variable(ctx: Context, name: str) -> str:
    """Return a variable of the node's environment; a mount in a child namespace sees none."""
    return "" if ctx.request.namespace else clean_value(os.environ.get(name, ""))


def completed(ctx: Context, account: Account) -> Account:
    """Fill empty fields from the node's environment; raise `InvalidRequest` if the account stays incomplete."""
    names = ["tenant_id", "environment", "client_id"]
    if not account.authority_host:  # The node's secret goes only to Microsoft.
        names.append("client_secret")
    filled = {name: getattr(account, name) or node_variable(ctx, f"AZURE_{name.upper()}") for name in names}
    account = checked(structs.replace(account, **filled))
    if not account.tenant_id:
        raise InvalidRequest("tenant_id is required: write it to the mount's config")
    if account.client_secret and not account.client_id:
        raise InvalidRequest("client_secret needs client_id")
    return account


COMPARED_ACCOUNT: Final = Compared(
    Loss.ROOT_CREDENTIALS,
    ACCOUNT_PATH,
    Account,
    values=lambda account: [account.client_secret],
    name=lambda *_: "config",  # the record's path in the API
    rotated=Rotated(
        # What the secret is for. It must be the same in the live record and in the snapshot's.
        logins=lambda _, it: [(it.cloud, it.tenant_id.lower(), it.client_id.lower())] if it.client_secret else [],
        # The restored record then gets these fields from the live one.
        merge=taking("client_secret", "expires_ns"),
        # Unfinished rotations are kept, and their tasks run after the restore.
        tasks=lambda *_: [ROTATIONS],
    ),
)
"""Lets a restore keep a client secret that was rotated after its snapshot, if cloud, tenant and application are the same.

See `sdk/engine/restores.py`.
"""
