"""The operations of the database engine.

They manage three kinds of records (`records.py`):

* A *connection* says how a database is reached, and has the login of the engine's *own account* there. Its password is also
  called the root password.
* A *role* has the statements that create a new account for each lease (`accounts.py`).
* A *static role* names an existing account, whose password the engine rotates and shows (`rotation.py`). It is *complete*
  once its first rotation has succeeded or was skipped. Until then, its `rotated_ns` is 0, and reads treat it as missing.

A write or deletion of a connection or a static role holds the lock of its password, so that no rotation overlaps it.
"""

from contextlib import suppress
from functools import partial
from typing import Final, override

from msgspec import structs

from conclave.engines import DATABASES
from conclave.engines.database import accounts, rotation
from conclave.engines.database.calls import call, connection_of, settings_of, stored_connection, try_out
from conclave.engines.database.exposure import (
    advice_about_tls,
    check_switch_to_scram,
    recovered_role,
    risks_of_connection,
    risks_of_role,
    with_safe_defaults,
)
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
from conclave.engines.database.own_account import read_unless_own, risks_of_static_role
from conclave.engines.database.plugins import (
    check_name,
    load_plugin,
    open_plugin,
    plugin_class,
    plugin_or_base,
    plugins_in,
)
from conclave.engines.database.records import (
    CONNECTIONS,
    ROLES,
    STATIC_ROLES,
    Account,
    PreexistingAccount,
    Role,
    StaticRole,
    check_path,
)
from conclave.engines.database.restores import COMPARED
from conclave.engines.database.rotation import ROOT_TASK, STATIC_TASK, RootPassword, StaticPassword
from conclave.engines.database.unfilled import check_statements, plugin_of, renewal_statements
from conclave.engines.database.upgrades import CHECKED
from conclave.sdk import (
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Later,
    Lease,
    MountContext,
    Page,
    RequestError,
    Response,
    Step,
    Storage,
    hints,
    operation,
    or_not_found,
    read_page,
)
from conclave.sdk.connectors.deletions import ConnectionDeletion
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.databases import NotAdmitted, NotReached, Purpose
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import OWNS_ACCOUNT, Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.fields.password_policies import advise_if_missing
from conclave.sdk.listing import VISITED_AT_ONCE, names_in
from conclave.sdk.registry import NotLoaded
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES, RootSchedule
from conclave.sdk.rotation import UNVERIFIED

UNIQUE = "Role and Static Role names must be unique"
REPORTED_ROLES: Final = roles_in("role/", area="roles/")
REPORTED_STATIC_ROLES: Final = roles_in("static-role/", area="static-roles/")


def _state_of(ctx: Context, name: str) -> object:
    """Return the state of a connection that must not change while a write to it waits for approval."""
    connection = CONNECTIONS.get(ctx, name)
    schedule = ctx.storage.get(f"{ROOT_SCHEDULES}config/{name}", RootSchedule) or RootSchedule()
    if connection is None:
        return None
    # Two things may happen during the wait, so their fields are blanked. A scheduled rotation changes the passwords; they
    # count only if the waiting write may replace them. A reset raises `opened`.
    if schedule.is_active and {"password", "connection_url"}.isdisjoint(ctx.request.parameters()):
        connection = structs.replace(connection, password="", next_password="")
    return structs.replace(connection, opened=0), schedule.timing


class Database(Engine):
    """Accounts in PostgreSQL, MySQL, MariaDB, MongoDB, Redis and Valkey."""

    type = "database"
    # What `access grant` offers: the use of a role, which is the right to read its credentials.
    grantable = (
        usable("roles/{name}", {"creds/{name}": "read"}),
        usable("static-roles/{name}", {"static-creds/{name}": "read"}),
    )
    # A role can be copied back from a loaded snapshot. A static role and its credentials can only be read there.
    recoverable = (
        Recoverable("roles/{name}", fields=recovered_role),
        Recoverable("static-roles/{name}", obstacle=OWNS_ACCOUNT),
    )
    snapshot_reads = ("static-creds/*",)
    # The records that reports list, and the functions that find unsafe settings in them.
    reported = (REPORTED_ROLES, REPORTED_STATIC_ROLES, *CHECKED)
    reviewed = (
        Reviewed(roles_in("config/"), risks_of_connection),
        Reviewed(REPORTED_ROLES, risks_of_role),
        Reviewed(REPORTED_STATIC_ROLES, risks_of_static_role),
    )
    # What must stay unchanged while a request waits for an approval: the connection, or the role of the credentials.
    subjects = (
        Subject("config/{name}", _state_of),
        Subject("creds/{name}", role="roles/"),
        Subject("static-creds/{name}", role="static-roles/"),
    )
    importer = "conclave.engines.database.importing:DatabaseImporter"
    calls_outside = True
    # Lets a restore keep the passwords that were rotated after its snapshot.
    compared = COMPARED
    # `sweep` is called for the records in this directory: the `PreexistingAccount` markers of `accounts.py`.
    swept = "spared/"
    plugins = DATABASES

    @override
    async def load_libraries(self, storage: Storage) -> None:
        async for name in cooperatively(plugins_in(storage), VISITED_AT_ONCE):
            with suppress(NotLoaded):  # The requests of that connection report it.
                await load_plugin(name)

    # -- connections --

    @operation("config/{name}", update=WriteConnection)
    async def configure(self, ctx: MountContext, name: str, body: WriteConnection) -> Response:
        """Create or change a connection."""
        check_path(ctx, CONNECTIONS, name, may_create=True)
        async with RootPassword(name).lock(ctx):
            return await self._configure(ctx, name, body)

    async def _configure(self, ctx: MountContext, name: str, body: WriteConnection) -> Response:
        before = CONNECTIONS.get(ctx, name)
        stored_plugin = before.plugin if before else ""
        plugin = body.plugin_name or stored_plugin
        if plugin in DATABASES:
            await load_plugin(plugin)
        # A tool such as Terraform sends the original password with each write, even after a rotation has replaced it.
        # *Screening* drops such a password from the fields (`sdk/root_credentials/credential.py`).
        root = RootPassword(name)
        body = await root.screened_address(ctx, body)
        body = await root.screened(ctx, body)
        before = CONNECTIONS.get(ctx, name)  # Screening may also have dropped one of two stored passwords.
        connection = with_safe_defaults(ctx, before, changed_connection(before, body))
        # The connection must not log in with an account whose password a static role rotates.
        await root.check_unmanaged(ctx, connection)
        await check_switch_to_scram(ctx, name, before, connection)
        if (feature := plugin_class(connection.plugin).feature) is not None:
            ctx.require(feature)
        try:
            opened = open_plugin(structs.replace(settings_of(ctx, connection), is_new=True))
        except InvalidRequest as error:
            raise InvalidRequest(f"error creating database object: {error}") from None
        if body.root_rotation_statements is not None:
            await check_statements(type(opened), Purpose.ROTATION, connection.root_rotation_statements)
        advise_if_missing(ctx, connection.password_policy)
        accounts.account_name(ctx, connection, "role", "name")  # A trial name, to reject an invalid template.
        try:
            if connection.is_verified:
                await try_out(ctx, opened)
        except RequestError as error:
            cause = str(error)
            if isinstance(error, NotAdmitted):
                cause += advice_about_tls(ctx, connection)
            raise InvalidRequest(f"error creating database object: error verifying connection: {cause}") from None
        finally:
            await opened.aclose()
        if has_password_in_address(connection):
            ctx.warn(
                "Password found in connection_url, use a templated url to enable root rotation and prevent read access to "
                "password information."
            )

        def keep(step: MountContext) -> None:
            with root.storing(step, body):  # Afterwards, this keeps or drops a second password for logins to try.
                step.storage.put(CONNECTIONS.path(name), connection)
            root.save(step, body, is_disabled=connection.is_rotation_disabled)  # the schedule of its rotations
            step.emit("database/config-write", f"config/{name}", name=name)

        await ctx.atomically(keep)
        return Response()

    @operation("config/{name}", read=True)
    def read_connection(self, ctx: Context, name: str) -> Response:
        """Return a connection without its password."""
        connection = or_not_found(CONNECTIONS.get(ctx, name))
        return Response(described_connection(connection) | RootPassword(name).described(ctx))

    @operation("config/{name}", delete=ConnectionDeletion)
    async def delete_connection(self, ctx: MountContext, name: str, body: ConnectionDeletion) -> Response:
        """Revoke the accounts of a connection, and then delete it. If a revocation fails, the connection stays."""
        check_path(ctx, CONNECTIONS, name)

        def delete(step: MountContext) -> Response:
            if step.storage.delete(CONNECTIONS.path(name)):
                RootPassword(name).forget(step)
                step.emit("database/config-delete", f"config/{name}", name=name)
            return Response()

        async with RootPassword(name).lock(ctx):
            if not ctx.storage.exists(CONNECTIONS.path(name)):
                return Response()
            async with body.revoking(ctx, name):
                return await ctx.atomically(delete)

    list_connections = CONNECTIONS.lister("List the connections.", title="Connections")

    @operation("reset/{name}", update=True)
    @hints(title="Reconnect", belongs_to="config", destroys="")
    def reset(self, ctx: Context, name: str) -> Response:
        """Close a connection and open it again."""
        check_path(ctx, CONNECTIONS, name)
        connection = stored_connection(ctx, name)
        # `opened` is part of the plugin's settings, and the next call opens a new plugin if those have changed.
        ctx.storage.put(CONNECTIONS.path(name), structs.replace(connection, opened=connection.opened + 1))
        ctx.emit("database/reset", f"config/{name}", name=name)
        return Response()

    @operation("reload/{plugin}", update=True)
    async def reload(self, ctx: Context, plugin: str) -> Response:
        """Close and reopen all connections whose `plugin_name` is `{plugin}`."""
        check_name(plugin)
        names: list[str] = []
        page = Page(limit=VISITED_AT_ONCE)
        while piece := list(await read_page(ctx.storage, "config", page, str)):
            names += await ctx.atomically(partial(self._reset_with_plugin, plugin, piece))
            page.after = piece[-1]
        if names:
            await ctx.atomically(lambda step: step.emit("database/reload", f"reload/{plugin}", plugin_name=plugin))
        return Response({"connections": names, "count": len(names)})

    def _reset_with_plugin(self, plugin: str, names: list[str], step: Context) -> list[str]:
        """Reset those of the named connections that use a plugin, and return their names."""
        matching = []
        for name in names:
            connection = CONNECTIONS.get(step, name)
            if connection and connection.plugin == plugin:
                matching.append(name)
        for name in matching:
            self.reset(step, name)
        return matching

    @override
    async def reload_plugin(self, ctx: MountContext, plugin: str) -> int:
        return int((await self.reload(ctx, plugin)).data["count"])

    @operation("rotate-root/{name}", update=True)
    @hints(
        title="Rotate the root password",
        belongs_to="config",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext, name: str) -> Response:
        """Rotate the password of the engine's own account. Nobody can read the new one."""
        check_path(ctx, CONNECTIONS, name)
        return await RootPassword(name).rotate_root(ctx)

    # -- dynamic accounts --

    @operation("roles/{name}", update=WriteRole)
    async def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Step:
        """Create or change a role."""
        check_path(ctx, ROLES, name, may_create=True)
        await _check_placeholders(ctx, changed_role(ROLES.get(ctx, name), body), body)

        def save(step: MountContext) -> Response:
            if step.storage.exists(STATIC_ROLES.path(name)):
                raise InvalidRequest(UNIQUE)
            before = ROLES.get(step, name)
            role = changed_role(before, body)
            _check_creation(step, role, body)
            if role.credential_type != "password":
                step.advise('this role cannot create accounts: only the credential_type "password" is supported')
            step.storage.put(ROLES.path(name), role)
            step.emit("database/role-create" if before is None else "database/role-update", f"roles/{name}", name=name)
            return Response()

        return save

    read_role = ROLES.reader("Return a role.", described_role)

    @operation("roles/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Delete a role. Its accounts stay until their leases expire or are revoked."""
        check_path(ctx, ROLES, name)
        if ctx.storage.delete(ROLES.path(name)):
            ctx.emit("database/role-delete", f"roles/{name}", name=name)
        return Response()

    list_roles = ROLES.lister("List the roles.")

    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate credentials", belongs_to="roles")
    async def credentials(self, ctx: MountContext, name: str) -> Step:
        """Create an account for a role; it is deleted when its lease expires or is revoked."""
        check_path(ctx, ROLES, name)
        role = ctx.storage.recall(ROLES.path(name), Role)
        if role is None:
            raise InvalidRequest(f"unknown role: {name}")
        ctx.note_use(REPORTED_ROLES, name)
        response = await accounts.issue(ctx, name, role)

        def respond(step: MountContext) -> Response:
            step.emit("database/creds-create", f"creds/{name}", name=name)
            return response

        return respond

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Delete the account, with the current statements of its role."""
        await accounts.revoke(ctx, lease)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        account = lease.read(Account)
        role = ctx.storage.recall(ROLES.path(account.role), Role)
        if role is None:
            raise InvalidRequest(f'error during renew: could not find role with name "{account.role}"')
        renewed = ctx.renewed(lease, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl)
        # If the role has moved to another connection since, its statements are not meant for this account's database.
        written = role.renew_statements if role.db_name == account.db_name else []
        statements = await renewal_statements(ctx, await plugin_of(ctx, account.db_name), written)
        expires_ns = ctx.to_wall(renewed.expires_ns)
        await call(ctx, account.db_name, "renew", lambda db: db.renew(account.name, expires_ns, statements))
        return renewed

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        marker = storage.get(path, PreexistingAccount)
        if marker is not None and marker.expires_ns <= now_ns:
            storage.delete(path)

    # -- existing accounts --

    @operation("static-roles/{name}", update=WriteStaticRole)
    async def write_static_role(self, ctx: MountContext, name: str, body: WriteStaticRole) -> Response:
        """Create or change a static role, which rotates an existing account's password."""
        check_path(ctx, STATIC_ROLES, name, may_create=True)
        password = StaticPassword(name)

        def save(step: MountContext, role: StaticRole, *, is_new: bool) -> Response:
            password.save(step, role)
            step.emit(
                "database/static-role-create" if is_new else "database/static-role-update",
                f"static-roles/{name}",
                name=name,
            )
            return Response()

        async with password.lock(ctx):
            if ctx.storage.exists(ROLES.path(name)):
                raise InvalidRequest(UNIQUE)
            before = STATIC_ROLES.get(ctx, name)
            role = changed_static_role(before, body)
            if body.rotation_statements is not None:
                await check_statements(await plugin_of(ctx, role.db_name), Purpose.ROTATION, role.rotation_statements)
            await _check_not_own_account(ctx, before, role)
            # stored role    first rotation    result
            # complete       -                 only its settings change
            # none           skipped           it is complete at once, and the account keeps its password
            # none           not skipped       `create` stores it, and rotates the password
            # incomplete     never skipped     the same, because the outcome of the earlier attempt is unknown
            if before is not None and before.rotated_ns:
                if role.db_name != before.db_name:
                    connection_of(ctx, role.db_name, name)  # It raises unless the new connection allows the role.
                return await ctx.atomically(lambda step: save(step, role, is_new=False))
            skips_first_rotation = connection_of(ctx, role.db_name, name).skips_import_rotation
            if body.skip_import_rotation is not None:
                skips_first_rotation = body.skip_import_rotation
            if before is None and skips_first_rotation:
                role = structs.replace(role, rotated_ns=ctx.now_ns, skips_import_rotation=True)
                return await ctx.atomically(lambda step: save(step, role, is_new=True))
            await password.create(ctx, role)
            return Response()

    @operation("static-roles/{name}", read=True)
    def read_static_role(self, ctx: Context, name: str) -> Response:
        """Return a static role."""
        return Response(described_static_role(ctx, rotation.static_role(ctx, name)))

    @operation("static-roles/{name}", delete=True)
    async def delete_static_role(self, ctx: MountContext, name: str) -> Response:
        """Delete a static role. The account stays, with its last password."""
        check_path(ctx, STATIC_ROLES, name)

        def delete(step: MountContext) -> Response:
            step.unschedule(STATIC_TASK + name)
            if step.storage.delete(STATIC_ROLES.path(name)):
                step.emit("database/static-role-delete", f"static-roles/{name}", name=name)
            return Response()

        async with StaticPassword(name).lock(ctx):
            return await ctx.atomically(delete)

    list_static_roles = STATIC_ROLES.lister("List the static roles.")

    @operation("static-creds/{name}", read=True)
    @hints(title="Show the credentials", belongs_to="static-roles")
    def static_credentials(self, ctx: Context, name: str) -> Response | Later:
        """Return the current password of a static role."""
        check_path(ctx, STATIC_ROLES, name)

        def respond() -> Response:
            role = STATIC_ROLES.get(ctx, name)
            if role is None or not role.rotated_ns:
                raise InvalidRequest(f"unknown role: {name}")
            ctx.note_use(REPORTED_STATIC_ROLES, name)
            if role.doubt:  # The database has denied a login with the stored password.
                ctx.warn(UNVERIFIED)
            return Response(rotation.shown_credentials(ctx, role))

        # `read_unless_own` rejects a role that has the own account of a connection. `read` delays `respond` while a
        # rotation is unfinished.
        return read_unless_own(ctx, name, lambda: StaticPassword(name).read(ctx, respond))

    @operation("rotate-role/{name}", update=True)
    @hints(
        title="Rotate the password", belongs_to="static-roles", destroys="The account's current password stops working."
    )
    async def rotate_role(self, ctx: MountContext, name: str) -> Response:
        """Rotate the password of a static role now."""
        check_path(ctx, STATIC_ROLES, name)
        password = StaticPassword(name)
        async with password.lock(ctx):
            role = STATIC_ROLES.get(ctx, name)
            if role is None or not role.rotated_ns:
                raise InvalidRequest("no static role found for role name")
            try:
                await password.rotate_locked(ctx)
            except NotReached:  # The client gets the error, and the role's task makes up for the rotation.
                await ctx.atomically(password.retry_later)
                raise
            return Response()

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Change a password that is due, or finish what was interrupted."""
        # A task is "root-schedules/config/<connection>", "root/<connection>" or "static/<role>".
        if task.startswith(ROOT_SCHEDULES):
            await RootPassword(task.removeprefix(f"{ROOT_SCHEDULES}config/")).run_schedule(ctx)
            return
        _, _, name = task.partition("/")
        password = RootPassword(name) if task.startswith(ROOT_TASK) else StaticPassword(name)
        await password.run_task(ctx)


async def _check_not_own_account(ctx: Context, before: StaticRole | None, role: StaticRole) -> None:
    """Reject a static role that may change the password with which a connection logs in.

    A complete role that keeps its connection is compared only with that connection; any other role with all of them.
    """
    used = CONNECTIONS.get(ctx, role.db_name)
    keeps_connection = before is not None and bool(before.rotated_ns) and before.db_name == role.db_name
    async for connection_name in names_in(ctx.storage, "config"):
        if keeps_connection and connection_name != role.db_name:
            continue
        await rotation.check_not_own(ctx, role, used, CONNECTIONS.get(ctx, connection_name))


async def _check_placeholders(ctx: Context, role: Role, sent: WriteRole) -> None:
    """Check only the statements that were sent, so that the other fields of a stored role can still be changed."""
    plugin = await plugin_of(ctx, role.db_name)
    if sent.creation_statements is not None:
        await check_statements(plugin, Purpose.CREATION, role.creation_statements)
    if sent.revocation_statements is not None:
        await check_statements(plugin, Purpose.REVOCATION, role.revocation_statements)
    # This check never rejects the role: it only advises that the default renewal will run. So it covers stored
    # statements, too.
    await renewal_statements(ctx, plugin, role.renew_statements)


def _check_creation(ctx: Context, role: Role, sent: WriteRole) -> None:
    """Check a role that has no creation statements, neither its own nor defaults of its plugin."""
    connection = CONNECTIONS.get(ctx, role.db_name)
    plugin = plugin_or_base(connection)
    if accounts.creation_of(role, plugin):
        return
    if plugin.unsafe_creation:  # Vault would supply statements, but they give too many rights.
        raise InvalidRequest(accounts.NO_STATEMENTS)
    # The field may be omitted, but not sent without a statement, as happens with an empty file. The exception is an empty
    # list for a connection that does not exist yet, so that the defaults of its plugin are unknown.
    may_mean_defaults = connection is None and sent.creation_statements == []
    if sent.creation_statements is not None and not may_mean_defaults:
        raise InvalidRequest("empty creation statements: creation_statements contains no statement")


__all__ = ["Database", "is_allowed"]
