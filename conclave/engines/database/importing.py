"""Imports the connections, roles and leases of a database mount from a snapshot of Vault or OpenBao (the *source*).

No password changes during the import. If the source was in the middle of a rotation, the database may have the old password
or the new one. Both are imported then, and a task finishes the rotation later.

Two kinds of `with` block swallow errors here. `ctx.item` imports one object: after an error such as `Unsupported`, it leaves
the object out, and reports that. `noting_rejection` runs a check: after a failure, it keeps the object, and adds a note to
the report. The report also names each field that was not read, unless `Record.ignore` drops it on purpose.
"""

from typing import Final, override

from msgspec import structs

from conclave.engines import DATABASES
from conclave.engines.database.accounts import account_name
from conclave.engines.database.calls import settings_of
from conclave.engines.database.fields import (
    OWN_FIELDS,
    TLS_FIELDS,
    WriteConnection,
    WriteStaticRole,
    changed_connection,
    changed_static_role,
)
from conclave.engines.database.plugins import check_driver, open_plugin, plugin_class
from conclave.engines.database.records import CONNECTIONS, ROLES, STATIC_ROLES, Account, Connection, Role, StaticRole
from conclave.engines.database.rotation import ROOT_TASK, STATIC_TASK, RootPassword
from conclave.engines.database.unfilled import check, check_role
from conclave.sdk.databases import Plugin, Purpose
from conclave.sdk.databases.statements import statement_list
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.fields.cron import next_ns
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import (
    import_root_schedule,
    noting_rejection,
    pending_password,
    unfinished_rotations,
)

_DETAILS: Final = ("password", *(name for name in WriteConnection.__struct_fields__ if name not in OWN_FIELDS))
"""The fields of a connection that the source stores within `connection_details`."""
_KEEP_SOURCE: Final = "keep the old server for this database"


class DatabaseImporter(Importer):
    known_paths = ("config/", "role/", "static-role/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        for name, record in ctx.source.records("config/"):
            with ctx.item(f"config/{name}", "database_connections", record):
                _import_connection(ctx, name, record)
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"roles/{name}", "database_roles", record):
                role = _role(ctx, record)
                ctx.storage.put(ROLES.path(name), role)
                with noting_rejection(ctx, f"roles/{name}"):
                    check_role(role, _plugin(ctx, role.db_name))
        for name, record in ctx.source.records("static-role/"):
            with ctx.item(f"static-roles/{name}", "database_static_roles", record):
                _import_static_role(ctx, name, record)
        for name, rotation in unfinished_rotations(ctx, "rotateRootWALKey", "ConnectionName"):
            with ctx.item(f"rotate-root/{name}"):
                _resume_root_rotation(ctx, name, rotation)
        for name, rotation in unfinished_rotations(ctx, "staticRotationKey", "role_name"):
            with ctx.item(f"rotate-role/{name}"):
                _resume_rotation(ctx, name, rotation)

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        held = Record(lease.internal_data)  # what the source has stored in order to revoke the lease
        username = held.text("username")
        role_name = held.text("role")
        role = ctx.source.record(f"role/{role_name}") or Record({})
        db_name = held.text("db_name") or role.text("db_name")  # old leases name only their role
        remedy = f"revoke the lease before the snapshot, or delete the account {username!r} yourself"
        if not (username and db_name):
            raise Unsupported("it does not say which account in which database it has", remedy)
        connection = _connection(ctx, db_name, remedy)
        # In MySQL and MongoDB, the user name alone does not identify an account. Only the role's creation statements have
        # the rest (`hosts_of`), and they tell nothing if the role now uses another connection.
        creation = _statements(role, "creation") if role.text("db_name") == db_name else []
        hosts = plugin_class(connection.plugin).hosts_of(creation) if connection else []
        statements = statement_list(held.get("revocation_statements"), "revocation_statements")
        return ImportedLease(Account(db_name, username, role_name, statements, hosts), target=db_name)


def _import_connection(ctx: ImportContext, name: str, record: Record) -> None:
    path = CONNECTIONS.path(name)
    plugin = record.text("plugin_name")
    if plugin not in DATABASES:
        raise Unsupported(f"Conclave has no plugin {plugin}", _KEEP_SOURCE)
    details = record.child("connection_details")
    # The source stores any field that it was sent, even a TLS setting that only other plugins use. Those are not taken.
    unused = set(TLS_FIELDS) - set(plugin_class(plugin).tls_fields)
    fields = details.take(*(field for field in _DETAILS if field not in unused))
    fields |= record.take(
        "plugin_name",
        "allowed_roles",
        "password_policy",
        "verify_connection",
        "skip_static_role_import_rotation",
        "disable_automated_rotation",
        root_rotation_statements="root_credentials_rotate_statements",
    )
    record.ignore("plugin_version")
    details.ignore("backend", "name")  # Terraform sends them
    connection = changed_connection(None, convert_fields(WriteConnection, fields))
    ctx.storage.put(path, connection)
    import_root_schedule(ctx, RootPassword(name), record)
    # The following calls are only checks, so their results are not used.
    with noting_rejection(ctx, path):
        open_plugin(structs.replace(settings_of(ctx, connection), is_new=True))  # this does not connect
        account_name(ctx, connection, role="role", display_name="name")  # a trial of the username template
    with noting_rejection(ctx, path):
        check_driver(plugin)
    with noting_rejection(ctx, path):
        check(plugin_class(plugin), Purpose.ROTATION, connection.root_rotation_statements)


def _plugin(ctx: ImportContext, name: str) -> type[Plugin]:
    """Return the plugin of the connection with this name; the base class if there is no such connection."""
    connection = CONNECTIONS.get(ctx, name)
    return Plugin if connection is None else plugin_class(connection.plugin)


def _connection(ctx: ImportContext, name: str, remedy: str) -> Connection | None:
    """Return an imported connection; None if the source lacks it, too.

    Raises:
        Unsupported: it was left out.
    """
    connection = ctx.storage.get(CONNECTIONS.path(name), Connection)
    if connection is None and ctx.source.get(CONNECTIONS.path(name)) is not None:
        raise Unsupported(f"its connection {name!r} is not imported", remedy)
    return connection


def _role(ctx: ImportContext, record: Record) -> Role:
    """Convert a dynamic role, or those fields of a static role that a dynamic one has, too."""
    record.ignore("name")
    _connection(ctx, record.text("db_name"), _KEEP_SOURCE)  # It raises if the role's connection was left out.
    if record.integer("credential_type"):  # 0 is a password
        remedy = "create the role again with credential_type=password, or keep the old server for it"
        raise Unsupported("Conclave's database accounts have passwords, and no keys or certificates", remedy)
    return Role(
        record.text("db_name"),
        creation_statements=_statements(record, "creation"),
        revocation_statements=_statements(record, "revocation"),
        renew_statements=_statements(record, "renewal", "renew"),
        rollback_statements=_statements(record, "rollback"),
        default_ttl=record.seconds("default_ttl"),
        max_ttl=record.seconds("max_ttl"),
        credential_config=record.text_map("credential_config"),
    )


def _statements(role: Record, kind: str, older_kind: str = "") -> list[str]:
    """Return a role's statements of one kind, such as "creation".

    The source has a list under the name `kind`. Its old versions stored one text under `<kind>_statements` instead, and some
    versions store both. Pass `older_kind` if that older name starts with another word.
    """
    statements = role.child("statements")
    field = f"{older_kind or kind}_statements"
    older = statements.get(field)
    return statement_list(statements.get(kind) or older, field)


def _import_static_role(ctx: ImportContext, name: str, record: Record) -> None:
    common = _role(ctx, record)
    account = record.child("static_account")
    account.ignore("schedule")  # the parsed `rotation_schedule`
    sent = WriteStaticRole(
        db_name=common.db_name,
        username=account.text("username"),
        rotation_period=account.seconds("rotation_period"),
        rotation_schedule=account.text("rotation_schedule"),
        rotation_window=account.seconds("rotation_window"),
        rotation_statements=_statements(record, "rotation"),
        skip_import_rotation=record.flag("skip_import_rotation"),
        credential_config=common.credential_config,
    )
    role = changed_static_role(None, sent)
    planned_ns = account.time_ns("next_vault_rotation")
    # For an account that was never rotated, the time counts from one period before the planned rotation, or else from now.
    if planned_ns and not role.schedule:
        created_ns = planned_ns - role.period_seconds * NANOSECONDS
    else:
        created_ns = ctx.wall_ns
    rotated_ns = ctx.from_wall(account.time_ns("last_vault_rotation") or created_ns)
    role = structs.replace(role, password=account.text("password"), rotated_ns=rotated_ns)
    ctx.storage.put(STATIC_ROLES.path(name), role)
    ctx.schedule(STATIC_TASK + name, role.timing.due_ns(ctx, role.rotated_ns), target=role.db_name)
    with noting_rejection(ctx, f"static-roles/{name}"):
        check(_plugin(ctx, role.db_name), Purpose.ROTATION, role.rotation_statements)
    if role.schedule and planned_ns and not _is_on_schedule(role.schedule, planned_ns):
        text = "the old server read its schedule in another time zone; Conclave reads it in UTC"
        ctx.note(f"static-roles/{name}", text, "put the zone in front of rotation_schedule: CRON_TZ=Europe/Berlin")


def _is_on_schedule(schedule: str, time_ns: int) -> bool:
    """Tell whether a schedule, as Conclave reads it, has a rotation at exactly this time."""
    just_before_ns = time_ns - 1
    return next_ns(schedule, just_before_ns) == time_ns


def _resume_root_rotation(ctx: ImportContext, name: str, rotation: Record) -> None:
    connection = ctx.storage.get(CONNECTIONS.path(name), Connection)
    # The rotation is unfinished only if the connection still has the password from before it.
    if connection is not None and connection.password == rotation.text("OldPassword"):
        ctx.storage.put(CONNECTIONS.path(name), structs.replace(connection, next_password=rotation.text("NewPassword")))
        ctx.schedule(ROOT_TASK + name, ctx.now_ns, target=name)


def _resume_rotation(ctx: ImportContext, name: str, rotation: Record) -> None:
    role = ctx.storage.get(STATIC_ROLES.path(name), StaticRole)
    if role is not None and (password := pending_password(rotation, role.username, ctx.to_wall(role.rotated_ns))):
        ctx.storage.put(STATIC_ROLES.path(name), structs.replace(role, next_password=password))
        ctx.schedule(STATIC_TASK + name, ctx.now_ns, target=role.db_name)
