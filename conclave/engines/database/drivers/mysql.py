"""MySQL and MariaDB, by the driver aiomysql.

An *account* there is a name with a host pattern, such as `'app'@'%'`, so one name can have several accounts. The *engine's
account* is the one with which this driver logs in. `Plugin` in `sdk/databases` documents the methods and the errors.

* Statements about accounts take effect at once there, without a transaction. If one of several fails, the account may
  remain. Its lease was stored before the statements ran, and the rollback of that lease deletes it.
* Revocation needs only the right `CREATE USER`. If it fails, the account loses its rights and is locked.
* The password is sent only after the server has offered the requested TLS.

Source: Vault's page "MySQL/MariaDB database plugin HTTP API".
"""

import asyncio
import contextlib
import re
import ssl
from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatch
from functools import cache
from typing import Any, ClassVar, Final, override

from conclave.engines.database.drivers.mysql_address import Address, address_of, hosts_in
from conclave.engines.database.shown_address import proposed_address
from conclave.sdk import Unavailable
from conclave.sdk.connectors.http_client import ConnectionLost, cause_of
from conclave.sdk.databases import (
    POOL_FIELDS,
    NameTaken,
    NotAdmitted,
    NotReached,
    NotReady,
    PartlyApplied,
    Plugin,
    Rejected,
    Settings,
    driver,
    hidden,
    is_about_accounts,
    prepared,
    reason,
)
from conclave.sdk.databases.placeholders import MYSQL
from conclave.sdk.databases.pool import Pool, limits
from conclave.sdk.databases.statements import expanded, expiration, has_statements
from conclave.sdk.databases.tls import tls_context

ROTATION: Final = "ALTER USER '{{username}}'@'%' IDENTIFIED BY '{{password}}';"
NO_TLS: Final = "TLS requested but server does not support TLS"
_CAN_TLS: Final = 0x800
"""CLIENT_SSL among the capabilities of a handshake."""
_DENIED: Final = frozenset({1045, 1698})
"""The server's codes for a denied login, as with a wrong password."""
_AFTER_PASSWORD: Final = frozenset({1044, 1049, 1203, 1226})
"""Codes that follow a correct password: of a forbidden or missing database, and of an account's limits."""
_BROKEN: Final = frozenset({1053, 1927, 2006, 2013, 2055})
"""Codes of a connection that was lost or killed, or whose server is shutting down."""
_NOT_READY: Final = _BROKEN | {1040, 1203, 1226}
"""Codes after which a login is repeated: those of `_BROKEN`, and those of too many connections."""
_MAY_SET_PASSWORD: Final = re.compile(r"\b(?:identified|password|call|execute)\b", re.IGNORECASE)
"""Finds the words of a statement that may set a password, by itself or through a procedure or a prepared statement."""
_CHANGED_HOST: Final = re.compile(
    r"""
    [\w}'"`] @                          # the end of the account's name
    ['"`]? ( [\w.%:/-]++ ) ['"`]?       # its host
    \s*+ (?: identified\b | = )         # of ALTER USER, or of SET PASSWORD FOR
    """,
    re.VERBOSE,
)
"""Finds the host of an account whose password a statement sets: `%` in `'app'@'%' identified by …` or in `'app'@'%' = …`."""
_ACCOUNTS: Final = (
    "SELECT CONVERT(Host, CHAR), User <> '' AND ssl_type = '' FROM mysql.user WHERE User IN ('{{name}}', '')"
)
"""Lists the accounts that a login with a name may reach, which include the anonymous ones.

A row has the host, and whether the account is *plain*: it has that name, and requires only a password.
"""
# The server's codes for a failed statement about an account, for a right that was never granted, and for a missing account.
# The two sets hold strings, because they are compared with `Rejected.code`.
_CANNOT_USER: Final = 1396
_NO_GRANT: Final = frozenset({"1141", "1147", "1403"})
_NO_ACCOUNT: Final = frozenset({"1133", "1269", "1396", "1470"})
"""1470 means that the name is too long for an account."""


class MySql(Plugin):
    """A database server."""

    name_template = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 10) (.RoleName | truncate 10) (random 20) (unix_time)'
        " | truncate 32 }}"
    )
    # There are no default statements, so a role without `creation_statements` is rejected.
    default_creation: ClassVar[list[str]] = []
    syntax = MYSQL
    has_standard_placeholders = True
    # 0 means that the server never cuts a name off.
    name_bytes_max = 0
    tls_fields = ("tls_ca", "tls_certificate_key", "tls_server_name", "tls_skip_verify")
    tls_opt_out = "tls=false in connection_url"
    connection_fields = ("connection_url", "username_template", *POOL_FIELDS)
    samples: ClassVar = {
        "connection_url": "{{username}}:{{password}}@tcp(localhost:3306)/",
        "creation_statements": "CREATE USER '{{name}}'@'%' IDENTIFIED BY '{{password}}';\n"
        "GRANT SELECT ON app.* TO '{{name}}'@'%';",
    }
    # The driver's module, and the extra that installs it.
    library = ("aiomysql", "mysql")
    # A connection can use this plugin without a feature that all members of the cluster must have.
    feature = None

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._address = address_of(settings)
        self._secrets = [self._address.password, *settings.passwords]
        self._password = ""  # the one of `settings.passwords` that the server has last accepted
        self._context: ssl.SSLContext | None = None
        self._pool: Pool[Any] = Pool(self._connect, _close, limits(settings.details), is_lost=_is_lost, ping=_ping)

    async def _connect(self, *, needs_session: bool = True) -> Any:
        """Log in with the first password that the server accepts, and return the connection.

        Without `needs_session`, only the password matters. An error that follows a correct one then returns None.
        """
        pymysql = driver("pymysql", "mysql")
        if self._address.tls is not None and self._context is None:
            self._context = await asyncio.to_thread(tls_context, self._address.tls)
        failure: Exception | None = None
        likeliest = self._password or self._settings.passwords[0]
        for password in dict.fromkeys((likeliest, *self._settings.passwords)):
            try:
                async with asyncio.timeout(self._address.connect_seconds):
                    opened = await self._log_in(password)
            except (OSError, ValueError, pymysql.MySQLError) as error:
                failure = error
                code = error.args[0] if error.args else 0
                if code in _AFTER_PASSWORD and not needs_session:
                    self._password = password
                    return None
                if code not in _DENIED:  # Another password would not help.
                    break
            else:
                self._password = password
                return opened
        assert failure is not None, "there is at least one password"
        cause = f": {cause_of(failure.__cause__)}" if failure.__cause__ else ""
        kind = _login_error(code)
        raise kind(hidden(_message_of(failure) + cause, self._secrets)) from None

    async def _log_in(self, password: str) -> Any:
        address = self._address
        opened = _connection_class()(
            address,
            **address.server,
            user=address.user.replace("{{username}}", self._settings.username),
            # The driver encodes passwords as Latin-1, and the server expects UTF-8.
            password=address.password.replace("{{password}}", password).encode().decode("latin-1"),
            db=address.database or None,
            autocommit=True,
            charset="utf8mb4",
            ssl=self._context,
        )
        try:
            await opened.open(is_strict=self._settings.is_new)
        except BaseException:
            opened.close()
            raise
        return opened

    @override
    @classmethod
    def hosts_of(cls, statements: Sequence[str]) -> list[str]:
        return hosts_in(statements)

    @override
    @classmethod
    def login_of(cls, settings: Settings) -> tuple[str, set[object]]:
        address = address_of(settings)
        return address.user.replace("{{username}}", settings.username), {tuple(address.server.values())}

    @override
    @classmethod
    def endpoints(cls, settings: Settings) -> set[tuple[str | None, int]]:
        server = address_of(settings).server
        return {(server.get("host"), server.get("port", 0))}

    @override
    @classmethod
    def securing_fields(cls, settings: Settings) -> Mapping[str, str]:
        if not address_of(settings).is_exposed:
            return {}
        address = str(settings.details["connection_url"])
        fields = {"connection_url": proposed_address(address, "tls=true", {"tls", "allowfallbacktoplaintext"})}
        if settings.details.get("tls_skip_verify"):
            fields["tls_skip_verify"] = "false"
        return fields

    @override
    async def verify(self) -> str:
        if not self._settings.is_static:
            async with self._pool.connection(is_fresh=True):
                pass
        # The account of a static role only has to prove its password, even if it may not use the database.
        elif opened := await self._connect(needs_session=False):
            await _close(opened)
        return self._password

    @override
    async def checks_password(self, name: str, statements: Sequence[str]) -> bool:
        """Tell whether a denied login from this node proves a wrong password.

        The server denies a login in the same words if it is from another host, or lacks a required certificate. So a denial
        is a proof only if this node reaches an account, and each one that it may reach needs only the rotated password.
        """
        changed_hosts = _CHANGED_HOST.findall(_rotation_text(statements))
        # Each account is its host, and whether it needs only a password. These are assumed unless the server lists them.
        accounts = [(host, True) for host in changed_hosts or ["%"]]
        with contextlib.suppress(Rejected):  # the engine's account need not have this right
            accounts = await self._run([_ACCOUNTS], {"name": name})
        rows = await self._run(["SELECT USER()"], {})
        client_host = _host_of_user(rows)  # this node, as the server sees it
        matching = [(host, is_plain) for host, is_plain in accounts if fnmatch(client_host, host.replace("%", "*"))]
        if not matching:
            return False
        for host, is_plain in matching:
            is_changed = not changed_hosts or host in changed_hosts
            if not (is_plain and is_changed):
                return False
        return True

    async def _run(self, statements: Sequence[str], values: dict[str, str], skipped: Collection[str] = ()) -> list[Any]:
        """Run statements one after the other; return the rows of the last.

        Raises:
            Rejected: at once, unless its code is one of `skipped`. Then the next statements still run, and the first of
                those errors is raised at the end, preferably not one of `_NO_GRANT`.
        """
        pymysql = driver("pymysql", "mysql")
        rejections: list[Rejected] = []
        try:
            async with self._pool.connection() as connection, connection.cursor() as cursor:
                singles = await prepared(statements, values, connection.syntax)
                for number, single in enumerate(singles):
                    try:
                        await asyncio.wait_for(cursor.execute(single), self._address.statement_seconds)
                    except pymysql.MySQLError as error:
                        if isinstance(error, pymysql.InterfaceError) or not error.args or error.args[0] in _BROKEN:
                            raise
                        text = hidden(_message_of(error), self._secrets, [values.get("password", "")])
                        rejection = _rejection(text, error.args[0], applied=singles[:number])
                        if rejection.code not in skipped:
                            raise rejection from None
                        rejections.append(rejection)
                rows = [] if rejections else list(await cursor.fetchall())
        except TimeoutError:
            raise Unavailable("the database did not respond in time") from None
        except (pymysql.MySQLError, OSError) as error:
            raise ConnectionLost(
                f"the connection to the database broke: {hidden(_message_of(error), self._secrets)}"
            ) from None
        if rejections:
            raise next((each for each in rejections if each.code not in _NO_GRANT), rejections[0])
        return rows

    @override
    async def changes_namesake(self, statements: Sequence[str]) -> bool:
        # Tell whether a rotation for the engine's own user name certainly changes only *namesakes*: accounts with that name
        # and another host.
        text = _rotation_text(statements)
        hosts = _CHANGED_HOST.findall(text)
        rows = await self._run(["SELECT CURRENT_USER()"], {})
        # Each {{password}} must go with a recognized host, and none of those hosts may be that of the engine's account.
        is_each_named = 0 < len(hosts) == len(re.findall(r"password\s*\}\}", text))
        return is_each_named and _host_of_user(rows).lower() not in hosts

    @override
    async def exists(self, name: str, hosts: Sequence[str]) -> bool | None:
        if (listed := await self._listed_hosts(name)) is not None:
            return bool(listed)
        try:
            for host in dict.fromkeys(("%", *hosts)):
                # This changes nothing, and needs only the right to create accounts.
                if await self._try("ALTER USER '{{name}}'@'{{host}}'", name, host):
                    return True
        except Rejected:
            return None
        return False

    @override
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        values = {"name": name, "username": name, "password": password, "expiration": expiration(expires_ns)}
        await self._run(statements, values)

    @override
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """The database has no expiry time of its own."""
        if statements:
            await self._run(statements, {"name": name, "username": name, "expiration": expiration(expires_ns)})

    @override
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        try:
            if has_statements(statements):
                # An earlier attempt may have done some of them.
                await self._run(statements, {"name": name, "username": name}, _NO_GRANT | _NO_ACCOUNT)
            else:
                for host in await self._hosts(name, hosts):
                    await self._try("DROP USER '{{name}}'@'{{host}}'", name, host)
        except Rejected as rejection:
            may_exist = await self._lock_out(name, hosts)
            # Two rejections count as a success. One is that the account is gone; but its absence proves nothing if the
            # statements delete rows of an application's table instead. The other is `_NO_GRANT`, which `_run` raises only
            # after all statements have run, if none was rejected for another reason.
            is_gone = not may_exist and (rejection.code in _NO_ACCOUNT or is_about_accounts(expanded(statements)))
            if not is_gone and rejection.code not in _NO_GRANT:
                raise

    async def _lock_out(self, name: str, hosts: Sequence[str]) -> bool:
        """Take an account's rights, and forbid its logins; return whether it may still exist."""
        may_exist = False
        for host in await self._hosts(name, hosts):
            try:
                may_exist |= await self._try(
                    "REVOKE ALL PRIVILEGES, GRANT OPTION FROM '{{name}}'@'{{host}}'", name, host
                )
            except Rejected:
                may_exist = True
            with contextlib.suppress(Rejected):  # old servers cannot lock accounts
                may_exist |= await self._try("ALTER USER '{{name}}'@'{{host}}' ACCOUNT LOCK", name, host)
        return may_exist

    async def _try(self, statement: str, name: str, host: str) -> bool:
        """Run a statement about an account; return False if there is no such account."""
        try:
            await self._run([statement], {"name": name, "host": host})
        except Rejected as rejection:
            if rejection.code not in _NO_ACCOUNT | _NO_GRANT:
                raise
            return False
        return True

    async def _hosts(self, name: str, known: Sequence[str]) -> list[str]:
        """Return where an account may log in from: as the server says, or else as its creation has named them."""
        listed = await self._listed_hosts(name)
        return list(dict.fromkeys(("%", *known))) if listed is None else listed

    async def _listed_hosts(self, name: str) -> list[str] | None:
        try:
            rows = await self._run(["SELECT Host FROM mysql.user WHERE User = '{{name}}'"], {"name": name})
        except Rejected:  # the engine's account need not have this right
            return None
        return [row[0].decode() if isinstance(row[0], bytes) else str(row[0]) for row in rows]

    @override
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        values = {"name": name, "username": name, "password": password}
        await self._run(statements if has_statements(statements) else [ROTATION], values)

    @override
    async def aclose(self) -> None:
        await self._pool.aclose()


class OldMySql(MySql):
    """A server whose names of accounts have 16 characters."""

    name_template = '{{ printf "v-%s-%s-%s" (.RoleName | truncate 4) (random 20) (unix_time) | truncate 16 }}'


@cache
def _connection_class() -> Any:
    aiomysql = driver("aiomysql", "mysql")
    pymysql = driver("pymysql", "mysql")

    class Connection(aiomysql.Connection):  # type: ignore[name-defined, misc]  # the driver is imported late
        """A connection that checks the server's handshake before it logs in; the driver would go on in clear text.

        `_request_authentication` and `_process_auth` override private methods of aiomysql. A *plugin* is MySQL's term for
        a method of authentication.
        """

        def __init__(self, address: Address, **arguments: Any) -> None:
            super().__init__(**arguments)
            self.address = address
            self.syntax = MYSQL

        async def open(self, *, is_strict: bool) -> None:
            """Log in, and set the session's variables; `is_strict`: whether an unknown one is an error."""
            await self._connect()
            ignored_errors = () if is_strict else (pymysql.DatabaseError,)
            async with self.cursor() as cursor:
                for name, value in self.address.variables.items():
                    with contextlib.suppress(*ignored_errors):
                        await cursor.execute(f"SET {name} = {value}")
                await cursor.execute("SELECT @@sql_mode")
                modes = str(await cursor.fetchone())
            self.syntax = MYSQL._replace(escaping=_escaping_quotes(modes))

        def is_lost(self) -> bool:
            return self._reader is None or bool(self._reader.eof_received or self._reader.exception())

        async def _request_authentication(self) -> None:
            if self.address.tls is not None and not self.server_capabilities & _CAN_TLS:
                if not self.address.may_fall_back:
                    raise NotAdmitted(NO_TLS)
                self._ssl_context = None
                self.client_flag &= ~_CAN_TLS
            if self._server_auth_plugin == "mysql_clear_password":  # Check this before the password is sent.
                self._check_plugin(self._server_auth_plugin)
            await super()._request_authentication()
            self._check_plugin(self._auth_plugin_used)

        async def _process_auth(self, plugin: bytes, packet: Any) -> Any:
            self._check_plugin(plugin.decode("latin-1"))
            return await super()._process_auth(plugin, packet)

        def _check_plugin(self, plugin: str) -> None:
            _check_auth_plugin(plugin, self.address, has_tls=self._ssl_context is not None)

    return Connection


def _rotation_text(statements: Sequence[str]) -> str:
    """Return the statements of a rotation, or else the default one, as one text in lower case."""
    return (" ".join(expanded(statements)) or ROTATION).lower()


def _host_of_user(rows: list[Any]) -> str:
    """Return the host in the result of `SELECT USER()` or `SELECT CURRENT_USER()`, which is "name@host"."""
    user: str = rows[0][0]
    _, _, host = user.rpartition("@")
    return host


def _escaping_quotes(sql_modes: str) -> str:
    """Return the quotes within which a backslash escapes."""
    if "NO_BACKSLASH_ESCAPES" in sql_modes:
        return ""
    if "ANSI_QUOTES" in sql_modes:
        return "'"
    return MYSQL.escaping


def _check_auth_plugin(plugin: str, address: Address, *, has_tls: bool) -> None:
    is_secure = has_tls or "unix_socket" in address.server
    if plugin == "mysql_clear_password" and not is_secure and not address.allows_clear_password:
        raise NotAdmitted("the server requests the password in clear text; use TLS, or allowCleartextPasswords=true")
    if plugin == "mysql_native_password" and not address.allows_native_password:
        raise NotAdmitted("the server requests mysql_native_password, which allowNativePasswords forbids")


def _login_error(code: object) -> type[Exception]:
    # The other two errors are subclasses of `NotReached`. Here, that class itself stands for a denied login, as with a wrong
    # password. `NotReady` has the call repeated, and `NotAdmitted` is any other failure.
    if code in _NOT_READY:
        return NotReady
    if code in _DENIED:
        return NotReached
    return NotAdmitted


def _rejection(text: str, code: int, applied: Sequence[str]) -> Rejected:
    """Return the error for a rejected statement; `applied` has the statements that ran before it."""
    if not applied and code == _CANNOT_USER and "CREATE USER" in text:
        return NameTaken(text, str(code))
    if any(map(_MAY_SET_PASSWORD.search, applied)):
        return PartlyApplied(text, str(code))
    return Rejected(text, str(code))


async def _ping(connection: Any) -> None:
    await connection.ping(reconnect=False)


async def _close(connection: Any) -> None:
    connection.close()


def _is_lost(connection: Any) -> bool:
    return bool(connection.is_lost())


def _message_of(error: Exception) -> str:
    """Return the message of an error, whose first argument is a number."""
    return str(error.args[1]) if len(error.args) > 1 and isinstance(error.args[1], str) else reason(error)
