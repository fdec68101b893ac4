"""Password rotation for existing accounts. No password is lost, whichever process crashes.

1. The new password is stored beside the old one, and a task is scheduled that finishes the work.
2. The database changes it.
3. The new password replaces the old one.

If the work stops after step 1, either password may be valid. The task then sets the new password again. After two failures it
takes another one, because a database may reject a password for good. The engine's own account tries both passwords.

A rotation holds the lock of its role or connection through all three steps. Writes and deletions take it, too.
"""

from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from msgspec import structs

from conclave.engines.database.fields import has_password_in_address, is_allowed, last_rotation
from conclave.engines.database.plugins import load_plugin, open_plugin
from conclave.engines.database.records import CONNECTIONS, STATIC_ROLES, Connection, StaticRole
from conclave.sdk import Context, InternalError, InvalidRequest, MountContext, NotFound, Response
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.locks import locked
from conclave.sdk.databases import NotReached, Plugin, Rejected, Settings
from conclave.sdk.fields.cron import next_ns
from conclave.sdk.formats import NANOSECONDS

STATIC_TASK: Final = "static/"
ROOT_TASK: Final = "root/"
RESUME_NS: Final = 10 * NANOSECONDS
"""How long after its start an interrupted rotation is resumed."""
SAME_ATTEMPTS_MAX: Final = 2
LOCK_SECONDS_MAX: Final = 7.0
"""Longer than an attempt to connect, so that an operator can correct a connection whose rotation keeps failing."""


def lock(ctx: MountContext, path: str) -> AbstractAsyncContextManager[None]:
    """Lock a stored connection or static role. Read the record only after that."""
    return locked(ctx, [path], seconds_max=LOCK_SECONDS_MAX)


def settings_of(ctx: Context, connection: Connection) -> Settings:
    """Return what a connection is opened with."""
    passwords = tuple(dict.fromkeys((connection.password, connection.next_password or connection.password)))
    is_confined = bool(ctx.request.namespace)
    return Settings(
        connection.plugin, connection.details, connection.username, passwords, connection.opened, is_confined
    )


def database(ctx: MountContext, name: str, connection: Connection) -> Plugin:
    """Return the open database of a connection."""
    return ctx.resource(CONNECTIONS.path(name), settings_of(ctx, connection), open_plugin)


def connection_of(ctx: Context, name: str, role: str) -> Connection:
    """Return the connection of a role.

    Raises:
        InvalidRequest: there is none.
        InternalError: the role may not use it.
    """
    connection = CONNECTIONS.get(ctx, name)
    if connection is None:
        raise InvalidRequest(f'failed to find entry for connection with name: "{name}"')
    if not is_allowed(connection, role):
        raise InternalError(f'"{role}" is not an allowed role')
    return connection


def static_role(ctx: Context, name: str) -> StaticRole:
    """Return a static role that is complete.

    Raises:
        NotFound: there is none.
    """
    role = STATIC_ROLES.get(ctx, name)
    if role is None or not role.rotated_ns:
        raise NotFound
    return role


# -- static roles --


async def rotate(
    ctx: MountContext, name: str, *, new_role: StaticRole | None = None, is_task: bool = False
) -> Response:
    """Change the password of a static role, whose lock the caller holds.

    Args:
        ctx: of the request or task.
        name: of the role.
        new_role: a role that begins with this change; it is removed if nothing was sent to the database.
        is_task: whether the task itself runs, which is called again after a failure.
    """

    def write_down(step: MountContext) -> StaticRole:
        role = new_role or STATIC_ROLES.get(step, name)
        if role is None:
            raise InvalidRequest("no static role found for role name")
        connection = connection_of(step, role.db_name, name)
        if role.next_password and role.attempts < SAME_ATTEMPTS_MAX:
            role = structs.replace(role, attempts=role.attempts + 1)
        else:
            policy = role.credential_config.get("password_policy") or connection.password_policy
            role = structs.replace(role, next_password=step.password(policy), attempts=1)
        step.storage.put(STATIC_ROLES.path(name), role)
        if not is_task:
            step.schedule(STATIC_TASK + name, step.now_ns + RESUME_NS, target=role.db_name)
        return role

    known = new_role or STATIC_ROLES.get(ctx, name)
    if known is not None:  # without its plugin, a rotation does not even begin
        ctx.emit_on_failure(
            "database/rotate-fail" if known.rotated_ns else "database/static-creds-create-fail",
            f"static-creds/{name}",
            name=name,
        )
        await load_plugin(connection_of(ctx, known.db_name, name).plugin)
    role = await ctx.atomically(write_down)
    try:
        opened = database(ctx, role.db_name, connection_of(ctx, role.db_name, name))
        async with external_call("database", "set_password"):
            await opened.set_password(role.username, role.next_password, role.rotation_statements)
    except (NotReached, Rejected) as error:
        if new_role is not None:
            await ctx.atomically(lambda step: _forget(step, name, role))
            raise InvalidRequest(f"cannot change the password of {role.username!r}: {error}") from None
        raise
    return await ctx.atomically(lambda step: _finish(step, name, role))


def _forget(ctx: MountContext, name: str, role: StaticRole) -> None:
    """Remove a role whose account was not touched."""
    if STATIC_ROLES.get(ctx, name) == role:
        ctx.storage.delete(STATIC_ROLES.path(name))
        ctx.unschedule(STATIC_TASK + name)


def _finish(ctx: MountContext, name: str, changed: StaticRole) -> Response:
    """Replace the old password with the new one, and schedule the next rotation."""
    role = STATIC_ROLES.get(ctx, name)
    if role is not None and role.next_password == changed.next_password:
        if not role.rotated_ns:
            ctx.emit("database/static-role-create", f"static-roles/{name}", name=name)
        ctx.emit(
            "database/rotate" if role.rotated_ns else "database/static-creds-create", f"static-creds/{name}", name=name
        )
        role = structs.replace(role, password=role.next_password, next_password="", attempts=0, rotated_ns=ctx.now_ns)
        ctx.storage.put(STATIC_ROLES.path(name), role)
        ctx.schedule(STATIC_TASK + name, due_ns(ctx, role), target=role.db_name)
    return Response()


def keep_changed(ctx: MountContext, name: str, role: StaticRole) -> Response:
    """Store a role whose fields have changed."""
    ctx.storage.put(STATIC_ROLES.path(name), role)
    ctx.emit("database/static-role-update", f"static-roles/{name}", name=name)
    if not role.next_password:
        ctx.schedule(STATIC_TASK + name, due_ns(ctx, role), target=role.db_name)
    return Response()


def keep_imported(ctx: MountContext, name: str, role: StaticRole) -> Response:
    """Store a new role whose account keeps its password until the first change is due."""
    role = structs.replace(role, rotated_ns=ctx.now_ns, skips_import_rotation=True)
    ctx.storage.put(STATIC_ROLES.path(name), role)
    ctx.emit("database/static-role-create", f"static-roles/{name}", name=name)
    ctx.schedule(STATIC_TASK + name, due_ns(ctx, role), target=role.db_name)
    return Response()


def due_ns(ctx: Context, role: StaticRole) -> int:
    """Return when a password is to be changed next."""
    if role.schedule:
        return _scheduled_ns(ctx, role, role.rotated_ns)
    return role.rotated_ns + role.period_seconds * NANOSECONDS


def _scheduled_ns(ctx: Context, role: StaticRole, after_ns: int) -> int:
    """Return the next time of a schedule, which names dates, in the cluster's time."""
    return ctx.from_wall(next_ns(role.schedule, ctx.to_wall(after_ns)))


def shown_credentials(ctx: Context, role: StaticRole) -> dict[str, Any]:
    """Return a static role's password, and how long it stays."""
    times: dict[str, Any] = {"rotation_period": role.period_seconds}
    if role.schedule:
        times = {"rotation_schedule": role.schedule}
        times |= {"rotation_window": role.window_seconds} if role.window_seconds else {}
    is_missed = due_ns(ctx, role) < ctx.now_ns and _is_too_late(role, ctx.wall_ns)
    next_change_ns = _scheduled_ns(ctx, role, ctx.now_ns) if is_missed else due_ns(ctx, role)
    return {
        "last_vault_rotation": last_rotation(ctx, role),
        "password": role.password,
        "ttl": max(0, (next_change_ns - ctx.now_ns) // NANOSECONDS),
        "username": role.username,
        **times,
    }


# -- the engine's own account --


async def rotate_root(ctx: MountContext, name: str) -> Response:
    """Rotate the password of the engine's own account. The caller holds the connection's lock."""
    connection = CONNECTIONS.get(ctx, name)
    if connection is None:
        raise InvalidRequest(f'failed to find entry for connection with name: "{name}"')
    if not connection.username or not connection.password:
        raise InvalidRequest("unable to rotate root credentials: no username and password in configuration")
    if has_password_in_address(connection) and "{{password}}" not in connection.details["connection_url"]:
        raise InvalidRequest("unable to rotate root credentials: write {{password}} for the password in connection_url")
    ctx.emit_on_failure("database/root-rotate-fail", f"config/{name}", name=name)
    await load_plugin(connection.plugin)
    async with external_call("database", "verify"):
        valid = await database(ctx, name, connection).verify()

    def write_down(step: MountContext) -> Connection:
        found = CONNECTIONS.get(step, name)
        if found != connection:
            raise InvalidRequest("the connection has changed meanwhile; try again")
        changed = structs.replace(found, password=valid, next_password=step.password(found.password_policy))
        step.storage.put(CONNECTIONS.path(name), changed)
        step.schedule(ROOT_TASK + name, step.now_ns + RESUME_NS, target=name)
        return changed

    changed = await ctx.atomically(write_down)
    opened = database(ctx, name, changed)
    async with external_call("database", "set_password"):
        await opened.set_password(changed.username, changed.next_password, changed.root_rotation_statements)
    return await ctx.atomically(lambda step: _commit_root(step, name, changed, changed.next_password))


def _commit_root(ctx: MountContext, name: str, changed: Connection, valid: str) -> Response:
    """Keep the one password of the engine's account that is valid."""
    found = CONNECTIONS.get(ctx, name)
    if found is not None and found.next_password == changed.next_password:
        settled = structs.replace(found, password=valid, next_password="", opened=found.opened + 1)
        ctx.storage.put(CONNECTIONS.path(name), settled)
        if valid == changed.next_password:
            ctx.emit("database/root-rotate", f"config/{name}", name=name)
    ctx.unschedule(ROOT_TASK + name)
    return Response()


# -- tasks --


async def run_task(ctx: MountContext, task: str) -> None:
    """Do what is due: change a static role's password, or find out which password of the engine's account is valid."""
    if task.startswith(ROOT_TASK):
        name = task.removeprefix(ROOT_TASK)
        async with lock(ctx, CONNECTIONS.path(name)):
            await _resume_root(ctx, name)
    else:
        name = task.removeprefix(STATIC_TASK)
        async with lock(ctx, STATIC_ROLES.path(name)):
            await _rotate_if_due(ctx, name)


async def _resume_root(ctx: MountContext, name: str) -> None:
    connection = CONNECTIONS.get(ctx, name)
    if connection is not None and connection.next_password:
        ctx.emit_on_failure("database/root-rotate-fail", f"config/{name}", name=name)
        await load_plugin(connection.plugin)
        async with external_call("database", "verify"):
            valid = await database(ctx, name, connection).verify()
        await ctx.atomically(lambda step: _commit_root(step, name, connection, valid))


async def _rotate_if_due(ctx: MountContext, name: str) -> None:
    role = STATIC_ROLES.get(ctx, name)
    if role is None:
        return
    if not role.next_password and due_ns(ctx, role) > ctx.now_ns:  # A request had the lock first.
        await ctx.atomically(lambda step: _schedule(step, name, role, due_ns(step, role)))
    elif _is_too_late(role, ctx.wall_ns):
        await ctx.atomically(lambda step: _schedule(step, name, role, _scheduled_ns(step, role, step.now_ns)))
    else:
        await rotate(ctx, name, is_task=True)


def _is_too_late(role: StaticRole, now_ns: int) -> bool:
    """Whether no window of a scheduled change is open."""
    if not role.schedule or not role.window_seconds or role.next_password:
        return False
    return next_ns(role.schedule, now_ns - role.window_seconds * NANOSECONDS - 1) > now_ns


def _schedule(ctx: MountContext, name: str, role: StaticRole, time_ns: int) -> None:
    ctx.schedule(STATIC_TASK + name, time_ns, target=role.db_name)
