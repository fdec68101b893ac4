"""MongoDB, by the asynchronous client of pymongo. `mongodb_address.py` reads a connection's fields.

A role's statement names the database of its accounts, and their roles:

    {"db": "admin", "roles": [{"role": "read", "db": "shop"}]}

Names and passwords are values of BSON commands, so they need no quoting.

An account is identified by its name and its database. `Plugin` (`sdk/databases/`) calls that second part a *host*, as MySQL
does, so `hosts` here are names of databases. pymongo, the *driver*, is an optional extra, so `driver()` imports it on use.

Source: Vault's page "MongoDB database plugin HTTP API"; MongoDB's "User Management Commands".
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final, override

import msgspec
from msgspec import Struct

from conclave.engines.database.drivers.mongodb_address import (
    DATABASE_NAME,
    DEFAULT_DATABASE,
    SOCKET_SUFFIX,
    TLS_CHOICES,
    Address,
    Login,
    address_of,
    endpoint_of,
    folded_json,
)
from conclave.engines.database.shown_address import proposed_address
from conclave.sdk import InternalError, Unavailable
from conclave.sdk.connectors.deadlines import confirm_leadership, seconds_left
from conclave.sdk.connectors.http_client import ConnectionLost
from conclave.sdk.connectors.resources import close_all
from conclave.sdk.databases import (
    NameTaken,
    NotAdmitted,
    NotReached,
    NotReady,
    Plugin,
    Purpose,
    Rejected,
    Settings,
    driver,
    hidden,
    reason,
)
from conclave.sdk.databases.pool import CLOSED
from conclave.sdk.databases.scram import limit_iterations
from conclave.sdk.databases.statements import expanded, placeholders_in
from conclave.sdk.formats import client_tls, pem

CLOSE_SECONDS_MAX: Final = 0.2
"""The time for closing a client. Without a limit, the driver would wait for a primary, to end sessions that expire anyway."""
_UNCONFIRMED: Final = "the database did not confirm the command"
# MongoDB's error codes. Those that are compared with `Rejected.code` are strings, like that attribute.
_NOT_PRIMARY: Final = frozenset({10107, 13435, 13436})
_AUTHENTICATION_FAILED: Final = 18
_USER_NOT_FOUND: Final = "11"
_USER_EXISTS: Final = frozenset({"11000", "51003"})
_UNCERTAIN: Final = frozenset({6, 7, 50, 64, 89, 91, 189, 262, 9001, 11600, 11601, 11602})
"""Codes of timeouts, interruptions and lost members. The command may have had its effect."""


class _Grant(Struct):
    role: str
    db: str = ""


class _Statement(Struct):
    db: str = ""
    roles: list[_Grant] = []


class MongoDb(Plugin):
    """A server, a replica set or a sharded cluster."""

    name_template = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 15) (.RoleName | truncate 15) (random 20) (unix_time)'
        ' | replace "." "-" | truncate 100 }}'
    )
    # The fields about TLS that this plugin applies, and what messages suggest for a server without TLS.
    tls_fields = ("tls_ca", "tls_certificate_key")
    tls_opt_out = "tls=false in connection_url"
    # The other fields that it reads, besides username and password. Forms offer only these, and propose the `samples`.
    connection_fields = (
        "connection_url",
        "disable_escaping",
        "username_template",
        "max_open_connections",
        "write_concern",
        "connect_timeout",
        "server_selection_timeout",
        "socket_timeout",
    )
    samples: ClassVar = {
        "connection_url": "mongodb://{{username}}:{{password}}@localhost:27017/admin",
        "creation_statements": '{"db": "admin", "roles": [{"role": "read", "db": "app"}]}',
    }
    # The driver's module, and the extra that installs it.
    library = ("pymongo", "mongodb")
    # Modules that the driver would import only at its first connection. It needs `_colorize` to format a stack.
    libraries = ("pymongo.asynchronous.auth", "_colorize")

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._address = address_of(settings)
        self._logins = list(self._address.logins)  # in the order in which they are tried; the last accepted one first
        self._clients: dict[Login, _Client] = {}
        self._is_closed = False
        self._running = 0  # the number of running commands; after `aclose`, the last one closes the clients

    @override
    @classmethod
    def hosts_of(cls, statements: Sequence[str]) -> list[str]:
        try:
            return [_statement(text).db or DEFAULT_DATABASE for text in expanded(statements)[:1]]
        except Rejected:
            return []

    @override
    @classmethod
    def unfilled(cls, purpose: Purpose, statements: Sequence[str]) -> str:
        """Return any placeholder in the database or the roles of a creation statement, because those are sent unchanged.

        Other statements may have placeholders: a revocation finds the account without its statement.
        """
        if purpose is not Purpose.CREATION:
            return ""
        try:
            sent = [msgspec.json.encode(_statement(text)).decode() for text in expanded(statements)[:1]]
        except Rejected:
            return ""
        return next(placeholders_in(sent, None), "")

    @override
    @classmethod
    def login_of(cls, settings: Settings) -> tuple[str, set[object]]:
        address = address_of(settings)
        # The result is the name by which a static role would mean the engine's own account, and that account's servers.
        # Static roles name accounts in `address.database`. So the name is empty if the engine's account is elsewhere.
        name = next(iter(address.logins)).username if address.login_database == address.database else None
        scheme, _, hosts, _ = address.url.split("/", 3)
        return name or "", {(scheme, host) for host in hosts.split(",")}

    @override
    @classmethod
    def endpoints(cls, settings: Settings) -> set[tuple[str | None, int]]:
        hosts = address_of(settings).url.split("/", 3)[2]  # "a:1,b:2" in "mongodb://a:1,b:2/admin"
        return {endpoint_of(host) for host in hosts.split(",")}

    @override
    @classmethod
    def securing_fields(cls, settings: Settings) -> Mapping[str, str]:
        if not address_of(settings).is_exposed:
            return {}
        start, mark, query = str(settings.details["connection_url"]).partition("?")
        address = start + mark + query.replace(";", "&")  # Both separate options.
        return {"connection_url": proposed_address(address, "tls=true", TLS_CHOICES)}

    @override
    async def verify(self) -> str:
        """Use new connections, because open ones outlive their password."""
        fresh: dict[Login, _Client] = {}
        try:
            login = await self._log_in(fresh)
            return self._address.logins[login]  # the stored password that this login comes from
        finally:
            await close_all(fresh.values())

    @override
    async def exists(self, name: str, hosts: Sequence[str]) -> bool | None:
        try:
            return bool((await self._run(hosts[0] if hosts else DEFAULT_DATABASE, {"usersInfo": name})).get("users"))
        except Rejected:  # The engine's account need not have the right viewUser.
            return None

    @override
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Create an account, which has no expiry time in MongoDB. A rejection becomes an `InternalError`, as in Vault."""
        del expires_ns
        try:
            statement = _statement(expanded(statements)[0])
            if not statement.roles:
                raise InternalError("1 error occurred:\n\t* roles array is required in creation statement\n\n")
            database = statement.db or DEFAULT_DATABASE
            roles = [{"role": each.role, "db": each.db or database} for each in statement.roles]
            await self._run(database, {"createUser": name, "pwd": password, "roles": roles})
        except Rejected as error:
            if error.code in _USER_EXISTS:
                raise NameTaken(str(error), error.code) from None
            raise InternalError(f"1 error occurred:\n\t* {error}\n\n") from None

    @override
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Do nothing: MongoDB's accounts have no expiry time."""

    @override
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        """Drop the account where it was created, even if the statement is invalid or names another database."""
        # `hosts` has the database that the lease has recorded. This drop comes first, because the checks below can raise.
        dropped = [await self._drop(database, name) for database in hosts]
        texts = expanded(statements)
        if len(texts) > 1:
            raise Rejected(f"expected 0 or 1 revocation statements, got {len(texts)}")
        named = _statement(texts[0]).db if texts else ""
        if any(placeholders_in([named], None)):
            named = ""
        # If the account was in its recorded database, a user of the same name in the statement's database is somebody
        # else's. If it was not, the statement's database is tried, because an imported lease may record the wrong one.
        if any(dropped):
            return
        if named:
            if named not in hosts:
                await self._drop(named, name)
        elif not hosts:
            await self._drop(DEFAULT_DATABASE, name)

    @override
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        del statements
        # A static role can have the engine's user name in another database, so the name alone does not identify the
        # engine's account. The password does: that account's next password is in the settings before it is set.
        is_own = name == self._settings.username and password in self._settings.passwords
        database = self._address.login_database if is_own else self._address.database
        await self._run(database, {"updateUser": name, "pwd": password})

    @override
    async def aclose(self) -> None:
        self._is_closed = True
        if not self._running:
            clients, self._clients = self._clients, {}
            await close_all(clients.values())

    async def _drop(self, database: str, name: str) -> bool:
        """Drop a user; return False if it does not exist."""
        try:
            await self._run(database, {"dropUser": name})
        except Rejected as error:
            if error.code != _USER_NOT_FOUND:
                raise
            return False
        return True

    async def _log_in(self, clients: dict[Login, _Client]) -> Login:
        """Return the first login that the primary accepts; its client is then in `clients`."""
        # The error tells the engine what has failed:
        #
        #   NotReady      the connection broke, or the plugin is closed; the engine repeats the call
        #   NotAdmitted   a timeout, or any other failure that says nothing about the password
        #   NotReached    the database has denied the password of every login
        failure = ""
        for login in list(self._logins):
            if self._is_closed:
                raise NotReady(CLOSED)
            client = clients.setdefault(login, _Client(self._address, login, is_confined=self._settings.is_confined))
            try:
                async with asyncio.timeout(seconds_left()):
                    await (await client.opened()).admin.command("ping")
            except TimeoutError:
                raise NotAdmitted("the database did not respond in time") from None
            except client.errors as error:
                failure = self._message(error)
                if _is_broken(error):
                    raise NotReady(failure) from None
                if getattr(error, "code", None) != _AUTHENTICATION_FAILED:
                    raise NotAdmitted(failure) from None
            else:
                self._logins = [login, *(other for other in self._logins if other != login)]
                return login
        raise NotReached(failure)

    async def _run(self, database: str, command: dict[str, Any]) -> Any:
        """Run a command on the primary. It is never sent after the request's time is over."""
        self._running += 1
        try:
            client = self._clients[await self._log_in(self._clients)]
            # The login may have taken long, so leadership and the deadline are checked after it.
            await confirm_leadership()
            if not seconds_left():
                raise NotReached(CLOSED)
            return await self._send(client, database, command)
        finally:
            self._running -= 1
            if self._is_closed:
                await self.aclose()

    async def _send(self, client: _Client, database: str, command: dict[str, Any]) -> Any:
        opened = await client.opened()
        is_write = "usersInfo" not in command
        if is_write:
            concern = self._address.write_concern or _default_concern(opened)
            if concern:
                command = command | {"writeConcern": concern}
        seconds = min(seconds_left(), self._address.options["sockettimeoutms"] / 1000)
        try:
            with driver("pymongo", "mongodb").timeout(seconds):
                result = await opened[database].command(command)
        except client.errors as error:
            raise _failure(error, self._message(error, command.get("pwd", ""))) from None
        if "writeConcernError" in result:
            raise Unavailable(f"{_UNCONFIRMED}: its write concern is not satisfied")
        return result

    def _message(self, error: Exception, new_password: str = "") -> str:
        """Return the text of a driver's error, without the passwords and without its list of timeouts."""
        details = getattr(error, "details", None)
        if isinstance(details, dict) and "errmsg" in details:
            text = f"({details.get('codeName')}) {details['errmsg']}"
        else:
            text = reason(error).partition(" (configured timeouts")[0].partition(", Timeout: ")[0]
        return hidden(text, [login.password or "" for login in self._logins], [new_password])


class _Client:
    """The driver's client for one login. The driver reads certificates only from files, so this keeps such files in memory.

    Attributes:
        errors: what the driver raises, also for a response that makes no sense; empty until it is imported.
    """

    def __init__(self, address: Address, login: Login, *, is_confined: bool) -> None:
        self._address = address
        self._login = login
        self._is_confined = is_confined
        self._files = contextlib.ExitStack()
        self._opening = asyncio.Lock()
        self._client: Any = None
        self.errors: tuple[type[Exception], ...] = ()

    async def opened(self) -> Any:
        """Return the driver's client. Its import and its certificates take long, so it is created in a thread."""
        async with self._opening:
            if self._client is None:
                self._client = await asyncio.to_thread(self._new)
            return self._client

    def _new(self) -> Any:
        pymongo = driver("pymongo", "mongodb")
        logging.getLogger("pymongo").setLevel(logging.WARNING)  # it would log every command and heartbeat
        limit_iterations(driver("pymongo.asynchronous.auth", "mongodb"))
        driver_errors = pymongo.errors.PyMongoError, driver("bson.errors", "mongodb").BSONError
        self.errors = (*driver_errors, OSError, ValueError, TypeError, LookupError)
        files = {name: self._files.enter_context(pem.as_file(text)) for name, text in self._address.pem_options.items()}
        login = {name: value for name, value in msgspec.structs.asdict(self._login).items() if value is not None}
        pool = {"_pool_class": _pool_class(is_confined=self._is_confined)}
        try:
            if paths := self._address.certificate_files:  # The driver takes one file with both.
                text = "\n".join(Path(path).read_text(encoding="utf-8") for path in paths)
                files["tlscertificatekeyfile"] = self._files.enter_context(pem.as_file(text))
            return _client_class()(self._address.url, **self._address.options | files | login | pool)
        except self.errors as error:
            self._files.close()
            raise Rejected(f"the connection cannot be used: {hidden(reason(error), [*login.values()])}") from None

    async def aclose(self) -> None:
        async with self._opening:
            with self._files:
                if self._client is not None:
                    with driver("pymongo", "mongodb").timeout(CLOSE_SECONDS_MAX):
                        try:
                            await self._client.close()
                        except self.errors:  # Ending the sessions has failed. A second `close` skips that step.
                            await self._client.close()


def _default_concern(client: Any) -> dict[str, Any]:
    """Return the write concern for a connection that sets none.

    A replica set gets none, so that its own default applies. A single server gets "majority", whose only effect there is that
    a change survives a crash.
    """
    servers = client.topology_description.server_descriptions().values()
    return {"w": "majority"} if any(each.server_type_name == "Standalone" for each in servers) else {}


def _is_broken(error: Exception) -> bool:
    """Tell whether the driver has lost its connection for another reason than a timeout."""
    return isinstance(error, driver("pymongo", "mongodb").errors.AutoReconnect) and not getattr(error, "timeout", False)


def _failure(error: Any, message: str) -> Exception:
    """Convert a driver's error. After `NotReady` and `Rejected` the command had no effect; after the others it may have."""
    details = getattr(error, "details", None)
    if not isinstance(details, dict):
        details = {}
    if "writeConcernError" not in details:
        if details.get("code") in _NOT_PRIMARY:
            return NotReady(message)
        if isinstance(error, driver("pymongo", "mongodb").errors.OperationFailure) and error.code not in _UNCERTAIN:
            return Rejected(message, str(details.get("code", "")))
    if _is_broken(error):
        return ConnectionLost(f"{_UNCONFIRMED}: {message}")
    return Unavailable(f"{_UNCONFIRMED}: {message}")


def _client_class() -> type:
    """Return a subclass of the driver's client that looks up a `mongodb+srv://` address in a thread.

    In that lookup, the driver imports modules and reads TLS files, which would block the event loop.
    """
    client = driver("pymongo", "mongodb").AsyncMongoClient
    lookup: asyncio.Future[None] | None = None

    async def resolve(self: Any) -> None:
        nonlocal lookup
        # A lookup goes on when its caller's time is over, and later callers share it. Only a failed one is repeated.
        if lookup is None or (lookup.done() and lookup.exception()):
            lookup = asyncio.get_running_loop().run_in_executor(None, lambda: asyncio.run(client._resolve_srv(self)))  # noqa: SLF001
        await asyncio.shield(lookup)

    return type("Client", (client,), {"_resolve_srv": resolve})


def _pool_class(*, is_confined: bool) -> type:
    """Return a subclass of the driver's connection pool that accepts an intermediate CA as a trust anchor, as Go does.

    A mount in a namespace is *confined*: it must not use the node's sockets. Its pool opens no Unix socket, even if a replica
    set names one as a member.
    """
    pool = driver("pymongo.asynchronous.pool", "mongodb").Pool

    async def connect(self: Any, *more: Any, **named: Any) -> Any:
        if is_confined and self.address[0].endswith(SOCKET_SUFFIX):
            raise ConnectionRefusedError("in a namespace, a member cannot be a Unix socket")
        if context := self.opts._ssl_context:  # noqa: SLF001  # The driver has no option for a TLS context of ours.
            client_tls.verify_like_go(context)
        return await pool.connect(self, *more, **named)

    return type("Pool", (pool,), {"connect": connect})


def _statement(text: str) -> _Statement:
    try:
        statement = msgspec.convert(folded_json(text), _Statement)
    except ValueError as error:
        raise Rejected(
            f'a statement must be JSON like {{"db": "admin", "roles": [{{"role": "read"}}]}}: {error}'
        ) from None
    if statement.db and not DATABASE_NAME.fullmatch(statement.db):
        raise Rejected("db of a statement is not a valid name of a database")
    return statement
