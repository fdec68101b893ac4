"""Imports the configuration, accounts, leases and unfinished removals of a gcp mount of Vault or OpenBao, the *source*.

The mount creates a service account for each *roleset*, whereas a *static account* exists already. Either has *bindings*: the
IAM roles of its service account, by resource. Below `wal/`, the source logs the service accounts, keys and bindings that it
may have to remove at Google. Conclave takes these removals over.

An error in a `with ctx.item(…)` block undoes only that block, and is reported; the import goes on.
"""

import base64
import hashlib
from typing import Final, override

from conclave.engines.gcp import cleanups, records
from conclave.engines.gcp.bindings import by_resource
from conclave.engines.gcp.impersonated import IMPERSONATED, IMPERSONATED_ACCOUNTS, Impersonated
from conclave.engines.gcp.issuing import KeyLease
from conclave.engines.gcp.records import ROLESET, STATIC, Account, TokenKey
from conclave.engines.gcp.settings import Config
from conclave.providers.google.api import TARGET
from conclave.providers.google.credentials import read_credentials
from conclave.providers.google.importing import import_access
from conclave.providers.google.keys import Key, retire
from conclave.sdk import InvalidRequest
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported

_LEASE_FIELDS: Final = {ROLESET: "role_set", STATIC: "static_account"}
"""The field of the source's lease that names its owner, by the owner's kind."""
_NO_VERSION: Final = ""
"""Equals no `Account.version`, so a lease with it is never renewed."""


class GcpImporter(Importer):
    known_paths = ("config", f"{ROLESET}/", f"{STATIC}/", f"{IMPERSONATED}/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                import_access(ctx, record, record.text("CredentialsRaw"), {})
                is_disabled = record.flag("disable_automated_rotation")
                ctx.storage.put("config", Config(record.seconds("TTL"), record.seconds("MaxTTL"), is_disabled))
        # `ctx.item` takes the object's API path, the heading under which the report counts it, and the source's record. The
        # report names the record's fields that have a value but were not read, unless `record.ignore` drops them on purpose.
        for kind, counted in ((ROLESET, "gcp_rolesets"), (STATIC, "gcp_static_accounts")):
            for name, record in ctx.source.records(f"{kind}/"):
                with ctx.item(f"{kind}/{name}", counted, record):
                    records.save(ctx.storage, f"{kind}/{name}", _account(record, kind))
        for name, record in ctx.source.records(f"{IMPERSONATED}/"):
            with ctx.item(f"{IMPERSONATED}/{name}", "gcp_impersonated_accounts", record):
                record.ignore("Name")
                email = record.text("EmailOrId")
                project = record.text("Project")
                account = Impersonated(email, project, record.texts("TokenScopes"), record.integer("Ttl"))
                ctx.storage.put(IMPERSONATED_ACCOUNTS.path(name), account)
        for name, record in ctx.source.records("wal/"):
            with ctx.item(f"wal/{name}"):
                _import_removal(ctx, record.text("type"), record.child("data"))

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        """Convert the lease of a service account key, so that it is renewable only if its bindings are unchanged.

        The source's lease holds a digest of the bindings that its owner, a roleset or a static account, had when the key
        was issued. Conclave's lease holds the owner's `Account.version` instead. For example, if a roleset got another
        role after the key was issued, the digests differ, and the lease gets no version. The same holds if the owner was
        deleted or not imported. Such a lease can be revoked, but not renewed.
        """
        data = Record(lease.internal_data)
        if not data.text("key_name"):
            raise Unsupported("the lease is that of an access token, which Google cannot revoke", "let it expire")
        kind = ROLESET if data.text("role_set") else STATIC
        owner = f"{kind}/{data.text(_LEASE_FIELDS[kind])}"
        key = _key(data.text("key_name"))
        source = ctx.source.record(owner)
        account = ctx.storage.get(owner, Account)
        digest = hashlib.sha256(source.text("RawBindings").encode()).digest() if source else b""
        has_same_bindings = base64.b64encode(digest).decode() == data.text(f"{_LEASE_FIELDS[kind]}_bindings")
        version = account.version if account and has_same_bindings else _NO_VERSION
        return ImportedLease(KeyLease(key, owner, version), target=TARGET)


def _key(name: str) -> Key:
    account, _, key_id = name.rpartition("/keys/")
    return Key(account, key_id)


def _account(record: Record, kind: str) -> Account:
    record.ignore("Name", "RawBindings")
    identity = record.child("AccountId") if kind == ROLESET else record
    generator = record.child("TokenGen")
    bindings = {name: sorted(roles or ()) for name, roles in (record.get("Bindings") or {}).items()}
    try:
        by_resource(bindings)  # It raises if the name of a resource is invalid.
    except InvalidRequest as error:
        raise Unsupported(str(error), "delete it in the source, and write it again in Conclave") from None
    token_key = None  # the key with which it issues access tokens
    if name := generator.text("KeyName"):
        token_key = TokenKey(_key(name), read_credentials(generator.data("B64KeyJSON").decode()))
    email = identity.text("EmailOrId")
    project = identity.text("Project")
    return Account(
        secret_type=record.text("SecretType"),
        project=project,
        email=email,
        unique_id="",
        bindings=bindings,
        scopes=generator.texts("Scopes"),
        token_key=token_key,
    )


def _import_removal(ctx: ImportContext, kind: str, entry: Record) -> None:
    """Continue a removal that the source has logged, unless a roleset or static account still uses the object.

    `kind` is "account_key" for a key, and "account" for a service account. Any other entry is about roles on one resource.
    """
    owners = _owners(ctx, entry)
    if kind == "account_key":
        name = entry.text("KeyName")
        if not name:
            account = entry.text("ServiceAccountName")
            raise Unsupported(f"the source was creating a key of {account}", "delete that key if nobody uses it")
        is_in_use = any(owner.child("TokenGen").text("KeyName") == name for owner in owners)
        if not is_in_use:
            retire(ctx, _key(name))
        return
    identity = entry.child("Id" if kind == "account" else "AccountId")
    email = identity.text("EmailOrId")
    # Only a roleset has `AccountId` (see `_account`). A static account is protected later: a cleanup that keeps the
    # service account also keeps the roles that static accounts give it.
    if any(owner.child("AccountId").text("EmailOrId") == email for owner in owners):
        return
    # A cleanup with a `project` deletes the service account. One without it only removes the roles in `bindings`.
    if kind == "account":
        cleanup = cleanups.Cleanup(email, bindings={}, project=identity.text("Project"))
    else:
        roles = entry.texts("Roles") + entry.texts("RolesAdded") + entry.texts("RolesRemoved")
        cleanup = cleanups.Cleanup(email, bindings={entry.text("Resource"): sorted(roles)})
        by_resource(cleanup.bindings)  # It raises if the name of the resource is invalid.
    cleanups.plan(ctx, cleanups.new_task(ctx), cleanup)


def _owners(ctx: ImportContext, entry: Record) -> list[Record]:
    """Return the source's rolesets and static accounts that a logged removal names."""
    paths = [
        f"{ROLESET}/{entry.text('RoleSet')}",
        f"{STATIC}/{entry.text('StaticAccount')}",
        f"{STATIC}/{entry.text('RoleSet')}",  # The rotation of a static account's key logs its name as `RoleSet`.
    ]
    owners = []
    for path in paths:
        if path.endswith("/"):  # The field is empty.
            continue
        if record := ctx.source.record(path):
            owners.append(record)
    return owners
