"""MySQL and MariaDB, by the driver aiomysql.

Statements about accounts take effect at once there, without a transaction. If one of several fails, the lease that was begun
before them has the account deleted.

Source: Vault's page "MySQL/MariaDB database plugin HTTP API".
"""

import re
import ssl
from collections.abc import Sequence
from typing import Any, ClassVar, Final

from conclave.core.errors import InvalidRequest, Unavailable
from conclave.engines.database.plugins import NotReached, Refused, Settings, driver, reason
from conclave.engines.database.pool import Pool, limits
from conclave.engines.database.statements import expanded, expiration, filled, hidden, split
from conclave.pem import as_file

CONNECT_SECONDS_MAX: Final = 6
ROTATION: Final = "ALTER USER '{{username}}'@'%' IDENTIFIED BY '{{password}}';"
_ADDRESS: Final = re.compile(
    r"(?:(?P<user>[^:]*)(?::(?P<password>.*))?@)?(?:(?P<net>tcp|unix)?\((?P<host>[^)]*)\))?/(?P<database>[^?/]*)(?:\?(?P<more>.*))?\Z",
    re.DOTALL,
)


class MySql:
    """A database server."""

    name_template: ClassVar[str] = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 10) (.RoleName | truncate 10) (random 20) (unix_time)'
        " | truncate 32 }}"
    )
    default_creation: ClassVar[list[str]] = []

    def __init__(self, settings: Settings) -> None:
        url = str(settings.details.get("connection_url") or "")
        if not url:
            raise InvalidRequest("connection_url cannot be empty")
        found = _ADDRESS.match(url)
        if found is None:
            raise InvalidRequest("connection_url must have the form {{username}}:{{password}}@tcp(HOST:PORT)/")
        if settings.is_confined and found["net"] == "unix":
            raise InvalidRequest("in a namespace, connection_url cannot name a Unix socket")
        self._settings, self._parts = settings, found.groupdict("")
        self._password = ""
        self._tls = _tls(settings.details, self._parts["more"])
        self._pool: Pool[Any] = Pool(self._connect, _close, limits(settings.details))

    async def _connect(self) -> Any:
        aiomysql, pymysql = driver("aiomysql", "mysql"), driver("pymysql", "mysql")
        host, separator, port = self._parts["host"].rpartition(":")
        reached = (
            {"unix_socket": self._parts["host"]}
            if self._parts["net"] == "unix"
            else {
                "host": (host if separator else port).strip("[]") or "127.0.0.1",
                "port": int(port) if separator else 3306,
            }
        )
        failure: Exception | None = None
        for password in dict.fromkeys((self._password or self._settings.passwords[0], *self._settings.passwords)):
            try:
                opened = await aiomysql.connect(
                    **reached,
                    user=self._parts["user"].replace("{{username}}", self._settings.username),
                    password=self._parts["password"].replace("{{password}}", password),
                    db=self._parts["database"] or None,
                    autocommit=True,
                    charset="utf8mb4",
                    connect_timeout=CONNECT_SECONDS_MAX,
                    ssl=self._tls,
                )
            except (OSError, TimeoutError, pymysql.MySQLError) as error:
                failure = error
                if not _is_denied(error):
                    break
            else:
                self._password = password
                return opened
        assert failure is not None, "there is at least one password"
        raise NotReached(hidden(_said(failure), self._settings.passwords)) from None

    async def verify(self) -> str:
        """See `Plugin`."""
        async with self._pool.connection(is_fresh=True) as connection:
            await connection.ping(reconnect=False)
        return self._password

    async def _run(self, statements: Sequence[str], values: dict[str, str]) -> list[Any]:
        """Run statements one after the other; return the rows of the last."""
        pymysql = driver("pymysql", "mysql")
        try:
            async with self._pool.connection() as connection, connection.cursor() as cursor:
                for statement in statements:
                    for single in split(statement, has_escapes=True):
                        await cursor.execute(filled(single, values, has_escapes=True))
                return list(await cursor.fetchall())
        except (pymysql.InterfaceError, OSError) as error:
            raise Unavailable(f"the connection to the database broke: {_said(error)}") from None
        except pymysql.MySQLError as error:
            text = hidden(_said(error), [values.get("password", ""), *self._settings.passwords])
            if isinstance(error, pymysql.OperationalError) and error.args and error.args[0] in {2006, 2013, 2055}:
                raise Unavailable(f"the connection to the database broke: {text}") from None
            raise Refused(text) from None

    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        values = {"name": name, "username": name, "password": password, "expiration": expiration(expires_ns)}
        await self._run(expanded(statements), values)

    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`. The database keeps no time of its own."""
        if statements:
            values = {"name": name, "username": name, "expiration": expiration(expires_ns)}
            await self._run(expanded(statements), values)

    async def delete(self, name: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        hosts = await self._hosts(name)
        if not hosts:
            return
        if statements:
            try:
                await self._run(expanded(statements), {"name": name, "username": name})
            except Refused:
                if await self._hosts(name):
                    raise
            return
        for host in hosts:
            await self._run(["DROP USER IF EXISTS '{{name}}'@'{{host}}'"], {"name": name, "host": host})

    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        values = {"name": name, "username": name, "password": password}
        await self._run(expanded(statements) or [ROTATION], values)

    async def _hosts(self, name: str) -> list[str]:
        """Return where an account may log in from; none if it does not exist."""
        rows = await self._run(["SELECT Host FROM mysql.user WHERE User = '{{name}}'"], {"name": name})
        return [str(row[0]) for row in rows]

    async def aclose(self) -> None:
        """See `Plugin`."""
        await self._pool.aclose()


class OldMySql(MySql):
    """A server whose names of accounts have 16 characters."""

    name_template: ClassVar[str] = (
        '{{ printf "v-%s-%s-%s" (.RoleName | truncate 4) (random 20) (unix_time) | truncate 16 }}'
    )


async def _close(connection: Any) -> None:
    connection.close()


def _is_denied(error: Exception) -> bool:
    return bool(error.args) and error.args[0] in {1045, 1698}


def _said(error: Exception) -> str:
    """Return the message of an error, whose first argument is a number."""
    return str(error.args[1]) if len(error.args) > 1 and isinstance(error.args[1], str) else reason(error)


def _tls(details: dict[str, Any], more: str) -> ssl.SSLContext | None:
    wanted = re.search(r"(?:^|&)tls=([\w-]+)", more)
    authorities, own = str(details.get("tls_ca") or ""), str(details.get("tls_certificate_key") or "")
    if not authorities and not own and (wanted is None or wanted.group(1) == "false"):
        return None
    try:
        context = ssl.create_default_context(cadata=authorities or None)
        if own:
            with as_file(own) as name:
                context.load_cert_chain(name)
    except (ssl.SSLError, ValueError):
        raise InvalidRequest("tls_ca or tls_certificate_key cannot be read: PEM is expected") from None
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # on from Python 3.13; many private authorities lack an extension
    if details.get("tls_skip_verify") or (wanted is not None and wanted.group(1) == "skip-verify"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
