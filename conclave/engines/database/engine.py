"""The operations of the database engine."""

from typing import Final

from msgspec import structs
from typing_extensions import override

from conclave.engines import DATABASES
from conclave.engines.database import rotation
from conclave.engines.database.fields import (
    WriteConnection,
    WriteRole,
    WriteStaticRole,
    changed_connection,
    changed_role,
    changed_static_role,
    described_connection,
    described_role,
    described_static_role,
    has_password_in_address,
    is_allowed,
)
from conclave.engines.database.plugins import check_name, load_plugin, open_plugin, plugin_class
from conclave.engines.database.records import (
    CONNECTIONS,
    ROLES,
    STATIC_ROLES,
    Account,
    Connection,
    PreexistingAccount,
    Role,
)
from conclave.engines.database.rotation import database, settings_of
from conclave.sdk import (
    Context,
    Engine,
    Feature,
    HeldLease,
    InternalError,
    InvalidRequest,
    Lease,
    MountContext,
    RequestError,
    Response,
    Step,
    Storage,
    hints,
    operation,
)
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.databases import NameTaken, Plugin, scanned
from conclave.sdk.databases.pool import OPEN_MAX
from conclave.sdk.databases.statements import has_statements, plain_name, takes_any_name
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.fields.cron import is_new_form
from conclave.sdk.formats import NANOSECONDS

UNIQUE = "Role and Static Role names must be unique"
PREEXISTING_SECONDS: Final = 30 * 86_400
"""How long a `PreexistingAccount` record stays. It is needed for seconds, unless the cluster stops just then."""
REPORTED_ROLES: Final = roles_in("role/", area="roles/")
REPORTED_STATIC_ROLES: Final = roles_in("static-role/", area="static-roles/")


class Database(Engine):
    """Accounts in PostgreSQL, MySQL, MariaDB, MongoDB, Redis and Valkey."""

    type = "database"
    reported = (REPORTED_ROLES, REPORTED_STATIC_ROLES)
    importer = "conclave.engines.database.importing:DatabaseImporter"
    calls_outside = True
    swept = "spared/"
    plugins = DATABASES

    # -- connections --

    @operation("config/{name}", update=WriteConnection)
    async def configure(self, ctx: MountContext, name: str, body: WriteConnection) -> Response:
        """Create or change a connection."""
        async with rotation.lock(ctx, CONNECTIONS.path(name)):
            return await self._configure(ctx, name, body)

    async def _configure(self, ctx: MountContext, name: str, body: WriteConnection) -> Response:
        before = CONNECTIONS.get(ctx, name)
        await DATABASES.load(body.plugin_name or (before.plugin if before else ""))
        connection = changed_connection(before, body)
        if (feature := plugin_class(connection.plugin).feature) is not None:
            ctx.require(feature)
        try:
            opened = open_plugin(structs.replace(settings_of(ctx, connection), is_new=True))
        except InvalidRequest as error:
            raise InvalidRequest(f"error creating database object: {error}") from None
        if opened.needs_upgrade or not 0 <= (body.max_open_connections or 0) <= OPEN_MAX:
            ctx.require(Feature.VAULT_FIELDS)
        if connection.password_policy:
            ctx.password(connection.password_policy)
        account_name(ctx, connection, "role", "name")
        try:
            if connection.is_verified:
                async with external_call("database", "verify"):
                    await opened.verify()
        except RequestError as error:
            raise InvalidRequest(f"error creating database object: error verifying connection: {error}") from None
        finally:
            await opened.aclose()
        if has_password_in_address(connection):
            ctx.warn(
                "Password found in connection_url, use a templated url to enable root rotation and prevent read access to "
                "password information."
            )

        def keep(step: MountContext) -> Response:
            step.storage.put(CONNECTIONS.path(name), connection)
            step.emit("database/config-write", f"config/{name}", name=name)
            return Response()

        return await ctx.atomically(keep)

    read_connection = CONNECTIONS.reader("Return a connection without its password.", described_connection)

    @operation("config/{name}", delete=True)
    async def delete_connection(self, ctx: MountContext, name: str) -> Response:
        """Delete a connection. Accounts that were created through it cannot be deleted any more."""

        def delete(step: MountContext) -> Response:
            if step.storage.delete(CONNECTIONS.path(name)):
                step.emit("database/config-delete", f"config/{name}", name=name)
            return Response()

        async with rotation.lock(ctx, CONNECTIONS.path(name)):
            return await ctx.atomically(delete)

    list_connections = CONNECTIONS.lister("List the connections.", title="Connections")

    @operation("reset/{name}", update=True)
    @hints(title="Reconnect", belongs_to="config", destroys="")
    def reset(self, ctx: Context, name: str) -> Response:
        """Close a connection and open it again."""
        connection = CONNECTIONS.get(ctx, name)
        if connection is None:
            raise InvalidRequest(f"failed to find entry for connection with name: {name!r}")
        ctx.storage.put(CONNECTIONS.path(name), structs.replace(connection, opened=connection.opened + 1))
        ctx.emit("database/reset", f"config/{name}", name=name)
        return Response()

    @operation("reload/{plugin}", update=True)
    def reload(self, ctx: Context, plugin: str) -> Response:
        """Close all connections of a plugin and open them again."""
        check_name(plugin)
        names = []
        for name in ctx.storage.list("config"):
            connection = CONNECTIONS.get(ctx, name)
            if connection is not None and connection.plugin == plugin:
                self.reset(ctx, name)
                names.append(name)
        if names:
            ctx.emit("database/reload", f"reload/{plugin}", plugin_name=plugin)
        return Response({"connections": names, "count": len(names)})

    @override
    def reload_plugin(self, ctx: MountContext, plugin: str) -> int:
        return int(self.reload(ctx, plugin).data["count"])

    @operation("rotate-root/{name}", update=True)
    @hints(
        title="Rotate the root password",
        belongs_to="config",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext, name: str) -> Response:
        """Rotate the password of the engine's own account. Nobody can read the new one."""
        async with rotation.lock(ctx, CONNECTIONS.path(name)):
            return await rotation.rotate_root(ctx, name)

    # -- dynamic accounts --

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        if ctx.storage.exists(STATIC_ROLES.path(name)):
            raise InvalidRequest(UNIQUE)
        before = ROLES.get(ctx, name)
        role = changed_role(before, body)
        _check_creation(ctx, role, body)
        ctx.storage.put(ROLES.path(name), role)
        ctx.emit("database/role-create" if before is None else "database/role-update", f"roles/{name}", name=name)
        return Response()

    read_role = ROLES.reader("Return a role.", described_role)

    @operation("roles/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Delete a role. Its accounts stay until their leases expire or are revoked."""
        if ctx.storage.delete(ROLES.path(name)):
            ctx.emit("database/role-delete", f"roles/{name}", name=name)
        return Response()

    list_roles = ROLES.lister("List the roles.")

    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate credentials", belongs_to="roles")
    async def credentials(self, ctx: MountContext, name: str) -> Step:
        """Create an account for a role; it is deleted when its lease expires or is revoked."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f"unknown role: {name}")
        ctx.note_use(REPORTED_ROLES, name)
        connection = rotation.connection_of(ctx, role.db_name, name)
        if role.credential_type != "password":
            raise InvalidRequest(f'unsupported credential_type: "{role.credential_type}"')
        plugin = await load_plugin(connection.plugin)
        statements = role.creation_statements if has_statements(role.creation_statements) else plugin.default_creation
        if not statements:
            raise InternalError("empty creation statements")
        username = account_name(ctx, connection, name, await _display_name(ctx, connection, role))
        hosts = await scanned(statements, lambda: plugin.hosts_of(statements))
        account = Account(role.db_name, username, name, role.revocation_statements, hosts)
        password = ctx.password(role.credential_config.get("password_policy") or connection.password_policy)
        lease = await ctx.begin_lease(
            account, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl, target=role.db_name
        )
        # Settings from before a rotation would close the connections that the rotation uses.
        opened = await self._open(ctx, role.db_name)
        try:
            async with external_call("database", "create"):
                await opened.create(account.name, password, ctx.to_wall(lease.expires_ns), statements)
        except NameTaken:
            await ctx.atomically(lambda step: _mark_preexisting(step, lease.lease_id))
            raise

        def respond(step: MountContext) -> Response:
            step.emit("database/creds-create", f"creds/{name}", name=name)
            return Response({"password": password, "username": account.name}, lease=lease)

        return respond

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Delete the account, with the current statements of its role."""
        if ctx.storage.exists(_preexisting_path(lease.id)):
            return
        account = lease.read(Account)
        role = ROLES.get(ctx, account.role)
        if role is None or role.db_name != account.db_name:  # statements for another database do not count
            role = Role(account.db_name, revocation_statements=account.revocation_statements)
        opened, creation = await self._open(ctx, account.db_name), role.creation_statements
        # The leases of older programs have no hosts.
        hosts = account.hosts or await scanned(creation, lambda: opened.hosts_of(creation))
        async with external_call("database", "delete"):
            await opened.delete(account.name, role.revocation_statements, hosts)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        account = lease.read(Account)
        role = ROLES.get(ctx, account.role)
        if role is None:
            raise InvalidRequest(f'error during renew: could not find role with name "{account.role}"')
        renewed = ctx.renewed(lease, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl)
        statements = role.renew_statements if role.db_name == account.db_name else []
        opened = await self._open(ctx, account.db_name)
        async with external_call("database", "renew"):
            await opened.renew(account.name, ctx.to_wall(renewed.expires_ns), statements)
        return renewed

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        marker = storage.get(path, PreexistingAccount)
        if marker is not None and marker.expires_ns <= now_ns:
            storage.delete(path)

    async def _open(self, ctx: MountContext, name: str) -> Plugin:
        connection = CONNECTIONS.get(ctx, name)
        if connection is None:
            raise InvalidRequest(f"failed to find entry for connection with name: {name!r}")
        await load_plugin(connection.plugin)
        return database(ctx, name, connection)

    # -- existing accounts --

    @operation("static-roles/{name}", update=WriteStaticRole)
    async def write_static_role(self, ctx: MountContext, name: str, body: WriteStaticRole) -> Response:
        """Create a static role, which takes over an account's password, or change it."""
        async with rotation.lock(ctx, STATIC_ROLES.path(name)):
            if ctx.storage.exists(ROLES.path(name)):
                raise InvalidRequest(UNIQUE)
            before = STATIC_ROLES.get(ctx, name)
            role = changed_static_role(before, body)
            if is_new_form(body.rotation_schedule or ""):
                ctx.require(Feature.VAULT_FIELDS)
            if before is not None and before.rotated_ns:
                return await ctx.atomically(lambda step: rotation.keep_changed(step, name, role))
            skips = rotation.connection_of(ctx, role.db_name, name).skips_import_rotation
            if before is None and (skips if body.skip_import_rotation is None else body.skip_import_rotation):
                return await ctx.atomically(lambda step: rotation.keep_imported(step, name, role))
            return await rotation.rotate(ctx, name, new_role=role)

    @operation("static-roles/{name}", read=True)
    def read_static_role(self, ctx: Context, name: str) -> Response:
        """Return a static role."""
        return Response(described_static_role(ctx, rotation.static_role(ctx, name)))

    @operation("static-roles/{name}", delete=True)
    async def delete_static_role(self, ctx: MountContext, name: str) -> Response:
        """Delete a static role. The account stays, with its last password."""

        def delete(step: MountContext) -> Response:
            step.unschedule(rotation.STATIC_TASK + name)
            if step.storage.delete(STATIC_ROLES.path(name)):
                step.emit("database/static-role-delete", f"static-roles/{name}", name=name)
            return Response()

        async with rotation.lock(ctx, STATIC_ROLES.path(name)):
            return await ctx.atomically(delete)

    list_static_roles = STATIC_ROLES.lister("List the static roles.")

    @operation("static-creds/{name}", read=True)
    @hints(title="Show the credentials", belongs_to="static-roles")
    def static_credentials(self, ctx: Context, name: str) -> Response:
        """Return the current password of an account."""
        role = STATIC_ROLES.get(ctx, name)
        if role is None or not role.rotated_ns:
            raise InvalidRequest(f"unknown role: {name}")
        ctx.note_use(REPORTED_STATIC_ROLES, name)
        return Response(rotation.shown_credentials(ctx, role))

    @operation("rotate-role/{name}", update=True)
    @hints(
        title="Rotate the password", belongs_to="static-roles", destroys="The account's current password stops working."
    )
    async def rotate_role(self, ctx: MountContext, name: str) -> Response:
        """Rotate the password of a static role now."""
        async with rotation.lock(ctx, STATIC_ROLES.path(name)):
            role = STATIC_ROLES.get(ctx, name)
            if role is None or not role.rotated_ns:
                raise InvalidRequest("no static role found for role name")
            return await rotation.rotate(ctx, name)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Change a password that is due, or finish what was interrupted."""
        await rotation.run_task(ctx, task)


def _preexisting_path(lease_id: str) -> str:
    return f"spared/{lease_id.rpartition('/')[2]}"


def _mark_preexisting(ctx: Context, lease_id: str) -> None:
    ctx.storage.put(_preexisting_path(lease_id), PreexistingAccount(ctx.now_ns + PREEXISTING_SECONDS * NANOSECONDS))


def _check_creation(ctx: Context, role: Role, sent: WriteRole) -> None:
    """Reject statements that were sent but are empty, as an empty file gives them."""
    if sent.creation_statements is None or has_statements(role.creation_statements):
        return
    connection = CONNECTIONS.get(ctx, role.db_name)
    has_default = connection is not None and plugin_class(connection.plugin).default_creation
    if not has_default and (connection is not None or sent.creation_statements != []):
        raise InvalidRequest("empty creation statements: creation_statements contains no statement")


async def _display_name(ctx: Context, connection: Connection, role: Role) -> str:
    """Return the client's name, without the characters that the role's statements might not keep as text."""
    name, syntax = ctx.token.display_name if ctx.token else "", plugin_class(connection.plugin).syntax
    if syntax is None:
        return "-".join(name.split())
    if name == plain_name(name):
        return name
    statements = [*role.creation_statements, *role.renew_statements, *role.revocation_statements]
    is_pattern = "%" in name  # in the name of a database in MySQL's grants
    is_kept = (
        name.isprintable() and not is_pattern and await scanned(statements, lambda: takes_any_name(statements, syntax))
    )
    return name if is_kept else plain_name(name)


def account_name(ctx: Context, connection: Connection, role: str, display_name: str) -> str:
    plugin = plugin_class(connection.plugin)
    template = connection.details.get("username_template") or plugin.name_template
    try:
        name = account_text(template, {"DisplayName": display_name, "RoleName": role}, ctx.wall_ns, ctx.random)
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid username template: {error}") from None
    if not name:
        raise InvalidRequest("invalid username template: it gives an empty name")
    return name.encode()[: plugin.name_bytes_max or None].decode(errors="ignore")


__all__ = ["Database", "is_allowed"]
