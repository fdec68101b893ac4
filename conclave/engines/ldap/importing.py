"""Imports the configuration, roles, library sets and leases of an ldap mount from a snapshot of Vault, the *source*.

A static role rotates the password of one existing account. A *library* set lends existing accounts to one client at a time;
a check-out begins such a *loan*, and a check-in ends it. Both kinds become `Account` records (`accounts.py`). The other roles
are dynamic: they create an account for each lease. No password changes during the import.

`sdk/importing/importer.py` explains `ctx.item`, which reports the error of one object and lets the import go on.
"""

from typing import Final, override

import msgspec
from msgspec.structs import replace

from conclave.engines.ldap.accounts import Account, Loan, check_free, find, save
from conclave.engines.ldap.config import ONLY_SHOWN, ROOT_ROTATION, Config, WriteConfig, changed_config, check_config
from conclave.engines.ldap.dynamic_roles import DynamicLease, Role, TemplateData, check_role, deletion_hash
from conclave.engines.ldap.library import Library, LibraryLease
from conclave.engines.ldap.names import checked
from conclave.engines.ldap.static_roles import STATIC_ROLES, StaticRole
from conclave.providers.ldap.sessions import TARGET
from conclave.sdk import InvalidRequest
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import (
    import_root_schedule,
    noting_rejection,
    pending_password,
    unfinished_rotations,
)

_CREDENTIAL_TYPES: Final = ("password", "password", "phrase")
"""The values of `credential_type`, by the number that Vault stores. 0 means that it is not set."""
_CONNECTION_FIELDS: Final = (
    *("url", "userdn", "userattr", "binddn", "bindpass", "upndomain", "starttls", "insecure_tls", "certificate"),
    *("tls_min_version", "tls_max_version", "request_timeout", "connection_timeout"),
)


class LdapImporter(Importer):
    known_paths = ("checkout/", "config", "library/", "password/", "role/", "static-role/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if config := ctx.source.record("config"):
            with ctx.item("config", "", config):
                _import_config(ctx, config)
        for prefix, kind, import_one in (
            ("static-role/", "ldap_static_roles", _import_static_role),
            ("role/", "ldap_roles", _import_role),
            ("library/", "ldap_library_sets", _import_library),
        ):
            for name, record in ctx.source.records(prefix):
                with ctx.item(prefix + name, kind, record):
                    if checked(name) != name:  # `checked` returns a valid name in lower case.
                        reason = "its name has capital letters, so the old server issued no credentials for it"
                        raise Unsupported(reason, "create it again in lower case if you need it")
                    import_one(ctx, name, record)
        for name, rotation in unfinished_rotations(ctx, "staticRotationKey", "role_name"):
            with ctx.item(f"rotate-role/{name}"):
                _resume_rotation(ctx, name, rotation)

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        held = Record(lease.internal_data)
        # Only the lease of a check-out names a library set.
        leased = _library_lease(ctx, held, lease) if "set_name" in held.fields else _dynamic_lease(held)
        # With `TARGET`, the lease's revocation waits while the directory is unreachable.
        return ImportedLease(leased, target=TARGET)


def _import_config(ctx: ImportContext, record: Record) -> None:
    ldap = record.child("LDAP")
    # `take` returns stored fields by the names of the API. In a keyword argument, the value is the name that Vault stores.
    fields = ldap.take(
        *_CONNECTION_FIELDS,
        # These are the fields that Vault's engine stores without using them.
        *ONLY_SHOWN,
        case_sensitive_names="CaseSensitiveNames",
        enable_samaccountname_login="EnableSamaccountnameLogin",
        client_tls_cert="ClientTLSCert",
        client_tls_key="ClientTLSKey",
    ) | record.take("password_policy", "length", "skip_static_role_import_rotation", "disable_automated_rotation")
    fields["schema"] = ldap.text("schema") or "openldap"
    fields["credential_type"] = _CREDENTIAL_TYPES[ldap.integer("credential_type")]
    config = replace(
        changed_config(Config(), convert_fields(WriteConfig, fields)),
        last_password=ldap.text("last_bind_password"),
        rotated_ns=ctx.from_wall(ldap.time_ns("last_bind_password_rotation")),
    )
    ctx.storage.put("config", config)
    # This copies the schedule for rotating `bindpass`, but does not start it, because the source may still use the password.
    import_root_schedule(ctx, ROOT_ROTATION, record)
    # A failed check only adds a note to the import's report. The object stays imported.
    with noting_rejection(ctx, "config"):
        check_config(ctx, config)


def _import_static_role(ctx: ImportContext, name: str, record: Record) -> None:
    stored = record.child("static_account")
    period_seconds = stored.seconds("rotation_period")
    if not period_seconds:
        raise Unsupported("it has no rotation_period", "create it again with one")
    rotated_ns = stored.time_ns("last_vault_rotation")
    planned_ns = stored.time_ns("next_vault_rotation")
    # An account stores the start of its period. Counting back from the planned rotation keeps that rotation's time.
    period_start_ns = planned_ns - period_seconds * NANOSECONDS if planned_ns else rotated_ns
    account = Account(
        username=stored.text("username"),
        owner=f"static-role/{name}",
        dn=stored.text("dn"),
        password=stored.text("password"),
        last_password=stored.text("last_password"),
        period_seconds=period_seconds,
        # `counted_ns` is in the cluster's time, and `rotated_ns` is a date. Without a known start, the period begins now.
        counted_ns=ctx.from_wall(period_start_ns) or ctx.now_ns,
        rotated_ns=rotated_ns,
        password_policy=stored.text("password_policy") or record.text("password_policy"),
    )
    check_free(ctx, account.username, account.owner)
    ctx.storage.put(account.owner, StaticRole(account.username))
    save(ctx, account)


def _resume_rotation(ctx: ImportContext, name: str, rotation: Record) -> None:
    """Keep the new password of a rotation that the source has not finished: the directory may already have it."""
    role = ctx.storage.get(STATIC_ROLES.path(name), StaticRole)
    account = None if role is None else find(ctx.storage, role.username)
    if account is not None and (password := pending_password(rotation, account.username, account.rotated_ns)):
        save(ctx, replace(account, next_password=password))


def _import_role(ctx: ImportContext, name: str, record: Record) -> None:
    record.ignore("name")
    role = Role(
        creation_ldif=record.text("creation_ldif"),
        deletion_ldif=record.text("deletion_ldif"),
        rollback_ldif=record.text("rollback_ldif"),
        username_template=record.text("username_template"),
        default_ttl=record.seconds("default_ttl"),
        max_ttl=record.seconds("max_ttl"),
        password_policy=record.text("password_policy"),
    )
    ctx.storage.put(f"role/{name}", role)
    with noting_rejection(ctx, f"role/{name}"):
        check_role(ctx, role)


def _dynamic_lease(held: Record) -> DynamicLease:
    """Return the data of a dynamic role's lease, with the changes that delete its account, from the template in the lease."""
    values = held.child("template_data")
    ldif = held.text("deletion_ldif")
    subject = TemplateData(
        username=values.text("Username"),
        password=values.text("Password"),
        display_name=values.text("DisplayName"),
        role=values.text("RoleName"),
        issued_ns=values.integer("IssueTimeSeconds") * NANOSECONDS,
        expires_ns=values.integer("ExpirationTimeSeconds") * NANOSECONDS,
        # The seed makes the random letters in templates repeatable. The source has none, so it cannot repeat them either.
        seed=b"",
        # The source has created the entries without escaping the names in their DNs.
        escapes_names=False,
    )
    try:
        deletion = subject.changes(ldif)
    except InvalidRequest:  # its message may quote the password
        remedy = f"revoke the lease before the snapshot, or delete the entries of {subject.username!r} yourself"
        raise Unsupported("Conclave cannot use its deletion_ldif", remedy) from None
    return DynamicLease(held.text("name"), deletion, deletion_hash(ldif), replace(subject, password=""))


def _import_library(ctx: ImportContext, name: str, record: Record) -> None:
    usernames = list(dict.fromkeys(record.texts("service_account_names")))
    for username in usernames:
        check_free(ctx, username, f"library/{name}")
        password = msgspec.json.decode(ctx.source.get(f"password/{username}") or b'""', type=str)
        loan = _loan(ctx, username)
        save(ctx, Account(username, f"library/{name}", password=password, loan=loan, counted_ns=ctx.now_ns))
    library = Library(
        usernames,
        disable_check_in_enforcement=record.flag("disable_check_in_enforcement"),
        ttl=record.seconds("ttl"),
        max_ttl=record.seconds("max_ttl"),
    )
    ctx.storage.put(f"library/{name}", library)


def _loan(ctx: ImportContext, username: str) -> Loan | None:
    state = ctx.source.record(f"checkout/{username}")
    if state is None or state.flag("is_available"):
        return None
    return Loan(
        id=ctx.random(16).hex(), token=state.text("borrower_client_token"), entity_id=state.text("borrower_entity_id")
    )


def _library_lease(ctx: ImportContext, held: Record, lease: SourceLease) -> LibraryLease:
    """Return the data of a check-out's lease, and tie the lease to the account's loan if it belongs to that.

    A lease remains after its check-in, so an account can have the leases of earlier loans, too. The lease of the present
    loan is the one that has handed out the present password.
    """
    library = held.text("set_name")
    username = held.text("service_account_name")
    if not ctx.storage.exists(f"library/{library}") and ctx.source.get(f"library/{library}") is not None:
        raise Unsupported(f"its library set {library!r} is not imported", f"change the password of {username!r}")
    account = find(ctx.storage, username)
    if account is None or account.loan is None or account.password != lease.data.get("password"):
        # No loan has an empty id. So this lease cannot be renewed, and its revocation checks nothing in.
        return LibraryLease(library, username, loan="")
    save(ctx, replace(account, loan=replace(account.loan, accessor=lease.token_accessor)))
    return LibraryLease(library, username, account.loan.id)
