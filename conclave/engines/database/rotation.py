"""The passwords of static roles and of the engine's own accounts. `sdk/rotation.py` has the order of the steps.

`RootPassword` rotates the password with which a connection logs in: that of its *own account*. `StaticPassword` rotates that
of a static role, which names an existing account. Both mostly implement the hooks of their base classes in the SDK. A static
role shows its password to clients, so it must not name an own account (`check_not_own`).

Several connections may log in with one account, so a rotation through one of them would lock the others out. Before a new
password is committed, each other connection with the same user and password therefore *follows* (`RootPassword.follow`).

A connection's `next_password` has two meanings. It is *pending* if a rotation has stored it and is not finished. It is
*displaced* if it is only a second candidate that logins try. `sdk/root_credentials/credential.py` has these states.
"""

import asyncio
import re
from abc import abstractmethod
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, Final, NamedTuple, override
from urllib.parse import unquote

from msgspec import structs

from conclave.engines.database.calls import call, connection_of, settings_of, stored_connection, verify
from conclave.engines.database.endpoints import share_local_server
from conclave.engines.database.exposure import with_safe_defaults
from conclave.engines.database.fields import (
    WriteConnection,
    changed_connection,
    has_password_in_address,
    is_allowed,
    last_rotation,
)
from conclave.engines.database.plugins import load_plugin, open_plugin, plugin_class, plugin_or_base
from conclave.engines.database.records import CONNECTIONS, STATIC_ROLES, Connection, StaticRole
from conclave.engines.database.shown_address import with_passwords
from conclave.engines.database.unfilled import check_statements, plugin_of
from conclave.sdk import Context, InternalError, InvalidRequest, MountContext, NotFound, RequestError
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.locks import locked
from conclave.sdk.databases import NotAdmitted, NotReached, PartlyApplied, Purpose, Rejected, Settings
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.listing import names_in
from conclave.sdk.root_credentials.credential import PROBE_SECONDS_MAX, RootPasswordRotation, State
from conclave.sdk.root_credentials.own_account import own_account_error
from conclave.sdk.rotation import Doubt, PasswordRotation, Passwords

STATIC_TASK: Final = "static/"
ROOT_TASK: Final = "root/"
RETRY_SECONDS: Final = 10
"""When a requested rotation is tried again if the database was unreachable."""
FOLLOWS: Final = "another connection uses this account, and now has the new password, too"
ELSEWHERE: Final = (
    "a connection at another address keeps the old password; if that is the same server, it is locked out"
)
UNREACHED: Final = "another connection had the same user and password, and does not log in; check it"
_QUOTING: Final = re.compile(r"^'|'$|\\(.)")
"""The single quotes around a password in libpq's keywords, or a backslash with the character that it escapes."""


class LoginAccount(NamedTuple):
    """The account with which a connection logs in."""

    user: str
    servers: set[object]  # empty if this node cannot read the connection's address


class _SharedPassword(PasswordRotation):
    """A password that other connections may have, too.

    Only a connection that has the current password gets the next one. The same user name is not enough, because anybody who
    may write a connection can choose that.
    """

    @abstractmethod
    def username(self, ctx: Context) -> str:
        """Return the stored user name; empty if the record is gone."""

    @override
    @asynccontextmanager
    async def lock(self, ctx: MountContext) -> AsyncIterator[None]:
        async with super().lock(ctx):
            # A rotation also changes the connections that follow it. So all records with the same user and password share a
            # second lock. While this request waits for that lock, another rotation may change the password, and with it the
            # lock's name. The request then starts again with the new password.
            while True:
                username = self.username(ctx)
                password = self.load(ctx).current
                login = (username, password)
                shared_locks = [f"login/{hash(login)}"] if username and password else []
                async with locked(ctx, shared_locks):
                    if self.load(ctx).current == password:
                        yield
                        return

    @override
    async def before_commit(self, ctx: MountContext) -> None:
        username = self.username(ctx)
        change = self.load(ctx)
        async for name in names_in(ctx.storage, "config"):
            other = RootPassword(name)
            is_this_record = other.task == self.task
            if change.current and not is_this_record and other.username(ctx) == username:
                # `target` is the name of the connection through which this rotation has set the password.
                await other.follow(ctx, change, CONNECTIONS.get(ctx, self.target))


class RootPassword(_SharedPassword, RootPasswordRotation):
    """The password of a connection's own account."""

    secret_fields = ("password",)

    def __init__(self, name: str) -> None:
        super().__init__(
            ROOT_TASK + name, "database/root-rotate", f"config/{name}", metadata={"name": name}, target=name
        )
        self._name = name

    async def screened_address(self, ctx: MountContext, sent: WriteConnection) -> WriteConnection:
        """Return the fields of a write without an outdated password in `connection_url`.

        A client may send the same address again after a rotation has replaced the password in it. `screened` drops such a
        password from the field `password`. In an address, `{{password}}` takes its place, so that the stored one applies.
        """
        address = sent.connection_url or ""
        stored = self.load(ctx)
        written = _first_password(address)
        template = with_passwords(address, lambda text: "{{password}}" if text == written else text)
        templated = structs.replace(sent, connection_url=template)
        without_quotes = _QUOTING.sub(r"\1", written)
        for password in {written, unquote(written), without_quotes}:  # An address may escape or quote its password.
            if not password or not stored.current:
                continue
            is_only_stored_password = password == stored.current and not stored.next
            if is_only_stored_password:
                continue
            screened = await self.without_known_secret(ctx, structs.replace(templated, password=password))
            if screened.password is None:  # It was dropped, because it is stored already or a rotation has replaced it.
                return templated
        # The address stays as it is. But some plugins, such as Redis, take no password from it. If the write names another
        # server, they would send the stored password there instead of the written one.
        has_other_password = bool(written and stored.current) and written != stored.current
        if has_other_password and sent.password is None and self.moves(ctx, sent):
            fields = plugin_class(sent.plugin_name or stored_connection(ctx, self._name).plugin).connection_fields
            if fields and "connection_url" not in fields:
                raise InvalidRequest("this plugin ignores a password in connection_url; write it in the field password")
        return sent

    async def check_unmanaged(self, ctx: Context, connection: Connection) -> None:
        """Reject a write that gives the connection the account of a static role."""
        before = CONNECTIONS.get(ctx, self._name)
        if before is None or account_of(before) != account_of(connection):
            async for name in names_in(ctx.storage, "static-role"):
                role = STATIC_ROLES.get(ctx, name)
                if role is None:
                    continue
                if role.db_name == self._name:  # The role will use the written connection, not the stored one.
                    await check_not_own(ctx, role, connection, connection)
                    continue
                used = CONNECTIONS.get(ctx, role.db_name)
                if has_same_user(role, used, connection):
                    await check_not_own(ctx, role, used, connection)

    async def follow(self, ctx: MountContext, change: Passwords, used: Connection | None) -> None:
        """Give this connection the password `change.next`, which a rotation has just set through the connection `used`.

        That happens only if this connection has `change.current`, names no other servers than `used`, and no longer logs in.
        If the new password is not proven to log in, it becomes at most a second candidate.
        """
        held = stored_connection(ctx, self._name)
        if change.current not in {held.password, held.next_password}:
            return
        # Otherwise, a client that knows the old password could write a connection to its own server, and get the new one.
        if not _has_servers_of(used, held):
            ctx.advise(ELSEWHERE)
            return
        settings = settings_of(ctx, held)
        # The two logins below decide what is stored:
        #   the connection still logs in    nothing
        #   `change.next` is proven         it becomes the password; a pending password stays, a displaced one is dropped
        #   neither, or no response         `change.next` is stored as displaced, unless that would overwrite a third password
        is_proven = False
        is_displaced = self._state(ctx) is State.DISPLACED
        pending = "" if is_displaced else held.next_password
        with suppress(RequestError, OSError), within(min(PROBE_SECONDS_MAX, seconds_left() / 4)):
            # The connection may still work, because a pooler can lead from the same address to another server.
            if await _connects(settings):
                return
            is_proven = await _logs_in(ctx, settings, change.next)
        # The hash of the old password lets later writes recognize it as outdated. But while that hash is stored, `_state`
        # takes a second password for a pending one. So a connection with a displaced password gets no hash.
        has_displaced_password = is_displaced and held.next_password != ""
        if is_proven and not has_displaced_password:
            await self._hash_outgoing(ctx)

        def store(step: MountContext) -> None:
            found = CONNECTIONS.get(step, self._name)
            if found is None or structs.replace(found, opened=held.opened) != held:
                return  # It was deleted or changed meanwhile; a mere reset does not count.
            if is_proven:
                self._store(step, password=change.next, next_password=pending)
                self.emit(step)
            elif held.next_password in {"", change.current}:
                self._displace(step, change.next)
            step.advise(FOLLOWS if is_proven else UNREACHED)

        await ctx.atomically(store)

    @override
    def username(self, ctx: Context) -> str:
        username, _ = self.login(ctx)
        return username

    @override
    def load(self, ctx: Context) -> Passwords:
        connection = CONNECTIONS.get(ctx, self._name)
        return Passwords(connection.password, connection.next_password) if connection else Passwords()

    @override
    def login(self, ctx: Context, sent: WriteConnection | None = None) -> tuple[str, str]:
        connection = CONNECTIONS.get(ctx, self._name)
        if sent is not None:
            connection = changed_connection(connection, sent)
        return (connection.username, connection.password) if connection else ("", "")

    @override
    def moves(self, ctx: Context, sent: WriteConnection) -> bool:
        before = CONNECTIONS.get(ctx, self._name)
        return not _has_servers_of(before, changed_connection(before, sent))

    @override
    async def was_reset(self, ctx: MountContext, sent: WriteConnection) -> bool:
        before = stored_connection(ctx, self._name)
        kept = with_safe_defaults(ctx, before, changed_connection(before, structs.replace(sent, password=None)))
        settings = structs.replace(settings_of(ctx, kept), is_new=True)
        return not await _connects(settings) and await _logs_in(ctx, settings, sent.password or "")

    @override
    async def would_lock_out(self, ctx: MountContext, sent: WriteConnection) -> bool:
        before = stored_connection(ctx, self._name)
        written = with_safe_defaults(ctx, before, changed_connection(before, sent))
        if written.is_verified:  # The write itself logs in.
            return False
        if await _connects(structs.replace(settings_of(ctx, written), is_new=True)):
            return False
        # The written settings do not log in, but the database may just be down. Then the stored ones fail, and this raises.
        await _reach(ctx, self._name)
        return True

    @override
    def check(self, ctx: Context) -> None:
        connection = stored_connection(ctx, self._name)
        if not connection.username or not connection.password:
            raise InvalidRequest("unable to rotate root credentials: no username and password in configuration")
        if has_password_in_address(connection) and "{{password}}" not in connection.details["connection_url"]:
            raise InvalidRequest(
                "unable to rotate root credentials: write {{password}} for the password in connection_url"
            )

    @override
    async def prepare(self, ctx: MountContext) -> None:
        await _reach(ctx, self._name)

    @override
    def generate(self, step: MountContext) -> str:
        return step.password(stored_connection(step, self._name).password_policy)

    @override
    def store_next(self, step: MountContext, password: str) -> None:
        self._store(step, next_password=password)

    @override
    def commit(self, step: MountContext) -> None:
        self._store(step, password=self.load(step).next, next_password="")

    @override
    async def set_password(self, ctx: MountContext, password: str) -> None:
        own = stored_connection(ctx, self._name)
        await _set_password(ctx, self._name, own.username, password, own.root_rotation_statements)

    @override
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        return await _logs_in(ctx, settings_of(ctx, stored_connection(ctx, self._name)), password)

    @override
    async def accepts(self, ctx: MountContext, password: str) -> bool:
        own = settings_of(ctx, stored_connection(ctx, self._name))
        if await _connects(structs.replace(own, passwords=(password,))):
            return True
        # The new login may have failed only because the mount's pool holds all the connections that the account can have.
        # So the pool is asked which password is valid.
        with suppress(NotReached):
            # `verify` returns the stored password that logs in.
            return await call(ctx, self._name, "verify", lambda db: db.verify()) == password
        return False

    def _store(self, step: MountContext, **changes: str) -> None:
        step.storage.put(CONNECTIONS.path(self._name), structs.replace(stored_connection(step, self._name), **changes))


class StaticPassword(_SharedPassword):
    """The password of a static role."""

    def __init__(self, name: str) -> None:
        super().__init__(STATIC_TASK + name, "database/rotate", f"static-creds/{name}", metadata={"name": name})
        self._name = name
        self._new_role: StaticRole | None = None  # the role of `create`, which is stored only with its next password

    async def create(self, ctx: MountContext, role: StaticRole) -> None:
        """Store a new role, and set its first password; the caller holds the lock.

        If the database certainly has not changed the password, the role is not kept.
        """
        self._new_role = role
        # An earlier write has left a role whose first rotation has an unknown outcome. For the same account, that rotation
        # continues with the new settings. For another account, `store_next` deletes the earlier role.
        if earlier := STATIC_ROLES.get(ctx, self._name):
            if (earlier.db_name, earlier.username) == (role.db_name, role.username):
                await ctx.atomically(lambda step: self.save(step, role))
            else:
                await ctx.atomically(lambda step: self.store_next(step, ""))
        try:
            await self.rotate_locked(ctx)
        except (NotReached, Rejected) as error:
            raise InvalidRequest(f"cannot change the password of {role.username!r}: {error}") from None

    def save(self, step: MountContext, role: StaticRole) -> None:
        """Store the role, and schedule its task."""
        # While the doubt is `DENIED`, rotations try no login. This write may have corrected the cause, so `min` lowers
        # `DENIED` to `UNTRIED`, and the next rotation tries again. `NONE` stays.
        step.storage.put(STATIC_ROLES.path(self._name), structs.replace(role, doubt=min(role.doubt, Doubt.UNTRIED)))
        self.schedule(step)

    def retry_later(self, step: MountContext) -> None:
        """Leave a requested rotation to the task."""
        self._store(step, attempts=1)  # This makes the rotation due, whatever the schedule says.
        self.resume_later(step, RETRY_SECONDS)

    @override
    def load(self, ctx: Context) -> Passwords:
        role = STATIC_ROLES.get(ctx, self._name)
        if role is None:
            return Passwords()
        # Each load updates the target, because a write can give the role another connection until the lock is held.
        self.target = role.db_name
        # If the connection has moved to another server since the last rotation, an unfinished rotation must not try the old
        # password there. An empty current password tells it so.
        has_moved = role.next_password and RootPassword(role.db_name).has_moved(ctx, role.rotated_ns)
        return Passwords("" if has_moved else role.password, role.next_password, role.doubt)

    @override
    def username(self, ctx: Context) -> str:
        role = STATIC_ROLES.get(ctx, self._name)
        return role.username if role else ""

    @override
    def store_doubt(self, step: MountContext, doubt: Doubt) -> None:
        self._store(step, doubt=doubt)

    @override
    async def rotate_locked(self, ctx: MountContext) -> None:
        role = self._role(ctx)
        self.target = role.db_name
        # `rotated_ns` is 0 until a role is complete, so this is the rotation that creates it.
        if not role.rotated_ns:
            self.event = "database/static-creds-create"
        await super().rotate_locked(ctx)

    @override
    async def prepare(self, ctx: MountContext) -> None:
        # This raises if the connection is gone, or does not allow this role.
        connection_of(ctx, self.target, self._name)
        await _reach(ctx, self.target)

    @override
    def generate(self, step: MountContext) -> str:
        policy = self._role(step).credential_config.get("password_policy")
        return step.password(policy or stored_connection(step, self.target).password_policy)

    @override
    def store_next(self, step: MountContext, password: str) -> None:
        if password or self._role(step).rotated_ns:
            self._store(step, next_password=password)
        else:  # The first rotation is given up, so the role is never completed.
            step.storage.delete(STATIC_ROLES.path(self._name))

    @override
    def commit(self, step: MountContext) -> None:
        role = self._role(step)
        if not role.rotated_ns:
            step.emit("database/static-role-create", f"static-roles/{self._name}", name=self._name)
        self._store(step, password=role.next_password, next_password="", attempts=0, rotated_ns=step.now_ns)

    @override
    async def set_password(self, ctx: MountContext, password: str) -> None:
        role = self._role(ctx)
        connection = stored_connection(ctx, role.db_name)
        # The role must not change the password of the connection that it uses.
        await check_not_own(ctx, role, connection, connection)
        if not is_allowed(connection, self._name):
            raise InvalidRequest(f'"{self._name}" is not an allowed role')
        await _set_password(ctx, role.db_name, role.username, password, role.rotation_statements)

    @override
    async def logs_in(self, ctx: MountContext, password: str) -> bool:
        role = self._role(ctx)
        own = settings_of(ctx, stored_connection(ctx, role.db_name))
        if await _logs_in(ctx, structs.replace(own, username=role.username, is_static=True), password):
            return True
        # Plugins have one error for a denied login and an outage. In an outage, the engine's own login raises here.
        await _reach(ctx, role.db_name)
        return False

    @override
    async def accepts(self, ctx: MountContext, password: str) -> bool:
        role = self._role(ctx)
        own = settings_of(ctx, stored_connection(ctx, role.db_name))
        if await _connects(structs.replace(own, username=role.username, passwords=(password,), is_static=True)):
            return True
        await _reach(ctx, role.db_name)  # This raises in an outage, as in `logs_in`.
        denial_means_wrong_password = await call(
            ctx, role.db_name, "verify", lambda db: db.checks_password(role.username, role.rotation_statements)
        )
        if denial_means_wrong_password:
            return False
        raise NotAdmitted("the account does not admit this connection")

    @override
    def due_ns(self, ctx: Context) -> int | None:
        role = STATIC_ROLES.get(ctx, self._name)
        if role is None:
            return None
        return ctx.now_ns if role.attempts else role.timing.next_ns(ctx, role.rotated_ns)

    def _role(self, ctx: Context) -> StaticRole:
        role = STATIC_ROLES.get(ctx, self._name) or self._new_role
        assert role is not None, "the lock keeps a role from being deleted"
        return role

    def _store(self, step: MountContext, **changes: str | int) -> None:
        step.storage.put(STATIC_ROLES.path(self._name), structs.replace(self._role(step), **changes))


def _first_password(address: str) -> str:
    """Return the first password in an address, as it is written there; empty if there is none."""
    found: list[str] = []

    def note(password: str) -> str:
        found.append(password)
        return password

    with_passwords(address, note)
    return found[0] if found else ""


def account_of(connection: Connection) -> LoginAccount:
    """Return the user and the servers of a connection."""
    # Nothing logs in with these settings, so any text serves as the password.
    settings = Settings(connection.plugin, connection.details, connection.username, passwords=("password",))
    try:
        user, servers = plugin_class(connection.plugin).login_of(settings)
    except RequestError:
        return LoginAccount(connection.username, set())
    return LoginAccount(user, servers)


def _has_servers_of(known: Connection | None, connection: Connection) -> bool:
    """Tell whether a connection certainly names no other servers than `known`."""
    servers = account_of(connection).servers
    if known is None or not servers:
        return False
    return servers <= account_of(known).servers


async def check_not_own(ctx: Context, role: StaticRole, used: Connection | None, connection: Connection | None) -> None:
    """Raise `InvalidRequest` if a role, through the connection `used`, may change the password of `connection`."""
    if connection is None:
        return
    if has_same_user(role, used, connection):
        # In MySQL, the same name with another host is another account, a *namesake*. The role is accepted only if the
        # database confirms that its statements change nothing but namesakes. If it cannot be asked, the role is rejected.
        with suppress(RequestError, OSError):
            async with aclosing(open_plugin(settings_of(ctx, connection))) as opened, asyncio.timeout(seconds_left()):
                if await opened.changes_namesake(role.rotation_statements):
                    return
        raise own_account_error("username")
    # The user or the servers differ. With `connection` in both places, the servers match, so only the user is compared.
    if used and used.plugin == connection.plugin and has_same_user(role, connection, connection):
        ctx.advise("a connection has this user at another address; if that is the same server, this role locks it out")


def has_same_user(role: StaticRole, used: Connection | None, connection: Connection) -> bool:
    """Tell whether a role, through the connection `used`, has the user name and a server of `connection`."""
    if used is None:
        return False
    # These are the user names whose passwords a rotation of the role may change.
    names = plugin_or_base(used).changed_accounts(role.username, role.rotation_statements)
    url = unquote(str(connection.details.get("connection_url")))
    mentions_user = any(name == connection.username or name in url for name in names)
    if not mentions_user:  # This cheap check rules out most connections before `account_of` parses their address.
        return False
    account = account_of(connection)
    if account.user not in names:
        return False
    return bool(account.servers & account_of(used).servers) or share_local_server(used, connection)


async def _set_password(ctx: MountContext, name: str, username: str, password: str, statements: list[str]) -> None:
    await check_statements(await plugin_of(ctx, name), Purpose.ROTATION, statements)
    try:
        warning = await call(ctx, name, "set_password", lambda db: db.set_password(username, password, statements))
    except PartlyApplied as error:
        message = f"only some of the rotation statements were applied: {error}"
        ctx.warn(message)
        raise InternalError(message) from None
    if warning:
        ctx.warn(warning)


async def _reach(ctx: MountContext, name: str) -> None:
    """Raise unless the stored connection with this name logs in."""
    await call(ctx, name, "verify", lambda db: db.verify())


async def _connects(settings: Settings) -> bool:
    """Tell whether a new login succeeds. Unlike `_logs_in`, this does not prove that the database checks the password."""
    async with aclosing((await load_plugin(settings.plugin))(settings)) as opened:
        try:
            await verify(opened)
        except NotReached as error:
            # A static role's account may not be allowed to log in from this node. That says nothing about its password.
            if settings.is_static and isinstance(error, NotAdmitted):
                raise
            return False
    return True


async def _logs_in(ctx: Context, settings: Settings, password: str) -> bool:
    """Tell whether a password logs in, and a wrong one does not: the database may trust the node or its certificate."""
    plugin = await load_plugin(settings.plugin)
    # `verify` returns the first password that logs in. In the second round, a random one comes first, and must be rejected.
    for passwords in (password,), (ctx.random(16).hex(), password):
        async with aclosing(plugin(structs.replace(settings, passwords=passwords))) as opened:
            try:
                if await verify(opened) != password:
                    return False
            except NotReached:
                return False
    return True


def static_role(ctx: Context, name: str) -> StaticRole:
    """Return a static role that is complete: its first rotation has succeeded, or was skipped.

    Raises:
        NotFound: there is none.
    """
    role = STATIC_ROLES.get(ctx, name)
    if role is None or not role.rotated_ns:
        raise NotFound
    return role


def shown_credentials(ctx: Context, role: StaticRole) -> dict[str, Any]:
    """Return a static role's password, and how long it stays."""
    times: dict[str, Any] = {"rotation_period": role.period_seconds}
    if role.schedule:
        times = {"rotation_schedule": role.schedule}
        if role.window_seconds:
            times["rotation_window"] = role.window_seconds
    return {
        "last_vault_rotation": last_rotation(ctx, role),
        "password": role.password,
        "ttl": max(0, (role.timing.next_ns(ctx, role.rotated_ns) - max(ctx.now_ns, role.rotated_ns)) // NANOSECONDS),
        "username": role.username,
        **times,
    }
