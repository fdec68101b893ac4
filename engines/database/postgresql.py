"""PostgreSQL, by the driver asyncpg.

* All statements of an operation are one message to the database, and one transaction: if one fails, nothing has changed.
* Accounts can be made at the same time. PostgreSQL refuses some grants on the same objects then; these are tried again.
* The database ends an account by itself (`VALID UNTIL`) a few seconds after the lease.

Source: Vault's page "PostgreSQL database plugin HTTP API"; RFC 5802 and RFC 7677 for SCRAM-SHA-256.
"""

import asyncio
import base64
import hashlib
import hmac
import os
import unicodedata
from collections.abc import Sequence
from typing import Any, ClassVar, Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit, urlunsplit

from conclave.core.errors import InvalidRequest, Unavailable
from conclave.engines.database.plugins import NotReached, Refused, Settings, driver, reason
from conclave.engines.database.pool import Pool, limits
from conclave.engines.database.statements import expanded, expiration, filled, hidden

GRACE_NS: Final = 5 * 10**9
"""How much longer than its lease the database lets an account live."""
CONNECT_SECONDS_MAX: Final = 6
TRIES_MAX: Final = 20
RENEWAL: Final = """ALTER ROLE "{{name}}" VALID UNTIL '{{expiration}}';"""
ROTATION: Final = """ALTER ROLE "{{username}}" WITH PASSWORD '{{password}}';"""
SCRAM_ROUNDS: Final = 4096
_CONFLICTS: Final = frozenset({"40001", "40P01", "XX000"})
"""Serialization failure, deadlock, and "tuple concurrently updated", which has no code of its own."""
_AWAY: Final = ("08", "25006", "53", "57P", "58")
"""How the codes of errors begin that say that the server cannot work: it ends, begins, lacks something or is a replica."""
_DEPENDENCIES: Final = """
SELECT current_database(), count(refobjid), array_agg(DISTINCT nspname) FILTER (WHERE nspname IS NOT NULL)
FROM pg_roles
LEFT JOIN pg_shdepend ON refclassid = 'pg_authid'::regclass AND refobjid = pg_roles.oid
LEFT JOIN pg_database ON dbid = pg_database.oid AND datname = current_database()
LEFT JOIN pg_class ON datname IS NOT NULL AND classid = 'pg_class'::regclass AND objid = pg_class.oid
LEFT JOIN pg_namespace ON pg_namespace.oid = relnamespace
    OR datname IS NOT NULL AND classid = 'pg_namespace'::regclass AND objid = pg_namespace.oid
WHERE rolname = $1
GROUP BY pg_roles.oid
"""
"""How many objects of the server name a role, and in which schemas of this database; no row if there is no such role."""
_IGNORED: Final = frozenset({"connect_timeout"})
"""Parameters of an address that asyncpg would pass on to the server, which does not know them."""
_OF_FILES: Final = frozenset({"passfile", "service", "sslcert", "sslcrl", "sslkey", "sslrootcert"})
"""Parameters that make asyncpg read a file."""


class PostgreSql:
    """A database server, reached through one of its databases."""

    name_template: ClassVar[str] = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time)'
        " | truncate 63 }}"
    )
    default_creation: ClassVar[list[str]] = []

    def __init__(self, settings: Settings) -> None:
        self._url = str(settings.details.get("connection_url") or "")
        if not self._url:
            raise InvalidRequest("connection_url cannot be empty")
        self._settings = settings
        self._is_scram = settings.details.get("password_authentication") == "scram-sha-256"
        self._password = ""
        self._pool: Pool[Any] = Pool(self._connect, _close, limits(settings.details), _is_lost)
        if settings.is_confined:
            try:
                for password in settings.passwords:
                    _check_confined(self._address(password))
            except ValueError:
                raise InvalidRequest("connection_url is not a valid address") from None

    async def _connect(self) -> Any:
        asyncpg = driver("asyncpg", "postgresql")
        failure: Exception | None = None
        for password in dict.fromkeys((self._password or self._settings.passwords[0], *self._settings.passwords)):
            try:
                opened = await asyncpg.connect(self._address(password), timeout=CONNECT_SECONDS_MAX)
            except asyncpg.InvalidAuthorizationSpecificationError as error:
                failure = error
            except (OSError, TimeoutError, ValueError, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
                failure = error
                break
            else:
                self._password = password
                return opened
        assert failure is not None, "there is at least one password"
        raise NotReached(hidden(reason(failure), self._settings.passwords)) from None

    def _address(self, password: str) -> str:
        escape = (
            (lambda text: text) if self._settings.details.get("disable_escaping") else lambda text: quote(text, safe="")
        )
        url = self._url.replace("{{username}}", escape(self._settings.username)).replace(
            "{{password}}", escape(password)
        )
        if "://" not in url:
            url = _url_of(url)
        parts = urlsplit(url)
        query = urlencode([pair for pair in parse_qsl(parts.query, keep_blank_values=True) if pair[0] not in _IGNORED])
        return urlunsplit(parts._replace(query=query))

    async def verify(self) -> str:
        """See `Plugin`."""
        async with self._pool.connection(is_fresh=True) as connection:
            await connection.execute("SELECT 1")
        return self._password

    async def _run(self, statements: Sequence[str], *, secrets: Sequence[str] = ()) -> None:
        """Run statements in one transaction.

        They are one message, so that all of them arrive or nothing: a node that stops half way leaves nothing open.
        """
        script = "\n;\n".join(statements)  # a statement may end in a comment
        for attempt in range(1, TRIES_MAX + 1):
            error = await self._refusal(script)
            if error is None:
                return
            if error.sqlstate not in _CONFLICTS or attempt == TRIES_MAX:
                raise Refused(hidden(reason(error), [*secrets, *self._settings.passwords]))
            await asyncio.sleep(0.005 * attempt)

    async def _refusal(self, script: str) -> Any:
        """Run a script, and return the error of a statement that the database refuses; None if all is done."""
        asyncpg = driver("asyncpg", "postgresql")
        try:
            async with self._pool.connection() as connection:
                try:
                    await connection.execute(script)
                except asyncpg.PostgresError as error:
                    if str(error.sqlstate).startswith(_AWAY):
                        raise
                    return error
                if connection.is_in_transaction():  # a statement has begun one of its own
                    await connection.execute("COMMIT")
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            raise Unavailable(f"the connection to the database broke: {reason(error)}") from None
        return None

    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        sent = scram_verifier(password) if self._is_scram else password
        values = {"name": name, "username": name, "password": sent, "expiration": _until(expires_ns)}
        await self._run([filled(each, values) for each in expanded(statements)], secrets=[password, sent])

    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        values = {"name": name, "username": name, "expiration": _until(expires_ns)}
        await self._run([filled(each, values) for each in expanded(statements) or [RENEWAL]])

    async def delete(self, name: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        found = await self._rows(_DEPENDENCIES, name)
        if not found:
            return
        own = [filled(each, {"name": name, "username": name}) for each in expanded(statements)]
        try:
            await self._run(own or _removal(name, *found[0]))
        except Refused:
            if await self._rows(_DEPENDENCIES, name):  # else somebody else has deleted it meanwhile
                raise

    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        sent = scram_verifier(password) if self._is_scram else password
        values = {"name": name, "username": name, "password": sent}
        await self._run([filled(each, values) for each in expanded(statements) or [ROTATION]], secrets=[password, sent])

    async def _rows(self, query: str, name: str) -> list[Any]:
        asyncpg = driver("asyncpg", "postgresql")
        try:
            async with self._pool.connection() as connection:
                return list(await connection.fetch(query, name))
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            raise Unavailable(f"the database does not answer: {reason(error)}") from None

    async def aclose(self) -> None:
        """See `Plugin`."""
        await self._pool.aclose()


def _removal(name: str, database: str, dependencies: int, schemas: Sequence[str] | None) -> list[str]:
    """Return the statements that take an account's rights, without which it cannot be dropped, and drop it."""
    role = _identifier(name)
    statements = []
    if dependencies:
        for schema in map(_identifier, schemas or []):
            statements += [
                f"REVOKE ALL PRIVILEGES ON ALL TABLES IN SCHEMA {schema} FROM {role}",
                f"REVOKE ALL PRIVILEGES ON ALL SEQUENCES IN SCHEMA {schema} FROM {role}",
                f"REVOKE ALL PRIVILEGES ON SCHEMA {schema} FROM {role}",
            ]
        statements.append(f"REVOKE ALL PRIVILEGES ON DATABASE {_identifier(database)} FROM {role}")
    return [*statements, f"DROP ROLE IF EXISTS {role}"]


def _is_lost(connection: Any) -> bool:
    return bool(connection.is_closed())


async def _close(connection: Any) -> None:
    connection.terminate()


def _identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _until(expires_ns: int) -> str:
    return expiration(expires_ns + GRACE_NS)


def _check_confined(url: str) -> None:
    """Refuse an address for which asyncpg would use the node's files, sockets or passwords."""
    parts = urlsplit(url)
    query = dict(parse_qsl(parts.query))
    account, hosts = parts.netloc.split("@", 1) if "@" in parts.netloc else ("", parts.netloc)  # as asyncpg splits it
    if named := sorted(_OF_FILES.intersection(query)):
        raise InvalidRequest(f"in a namespace, connection_url cannot name files of the node: remove {', '.join(named)}")
    if not hosts or "/" in unquote(hosts):
        raise InvalidRequest("in a namespace, connection_url must name a host, not a Unix socket")
    if not (account.partition(":")[2] or query.get("password")):
        raise InvalidRequest("in a namespace, a connection needs a password")


def _url_of(text: str) -> str:
    """Return an address in the form "host=… port=…" as a URL."""
    pairs = dict(pair.split("=", 1) for pair in _words(text))
    user, password = (quote(pairs.pop(name, ""), safe="") for name in ("user", "password"))
    host, port = pairs.pop("host", "localhost"), pairs.pop("port", "5432")
    database = quote(pairs.pop("dbname", ""), safe="")
    return f"postgresql://{user}:{password}@{quote(host, safe='.:[]')}:{port}/{database}?{urlencode(pairs)}"


def _words(text: str) -> list[str]:
    """Split "a=b c='d e'" as libpq does."""
    words, word, is_quoted, is_escaped = [], "", False, False
    for character in text.strip() + " ":
        if is_escaped:
            word, is_escaped = word + character, False
        elif character == "\\":
            is_escaped = True
        elif character == "'":
            is_quoted = not is_quoted
        elif character.isspace() and not is_quoted:
            words += [word] if "=" in word else []
            word = ""
        else:
            word += character
    return words


def scram_verifier(password: str, salt: bytes = b"") -> str:
    """Return what PostgreSQL stores of a password, so that the password itself does not reach its log."""
    salt = salt or os.urandom(16)
    prepared = unicodedata.normalize("NFKC", password).encode()
    salted = hashlib.pbkdf2_hmac("sha256", prepared, salt, SCRAM_ROUNDS)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    stored, server_key = hashlib.sha256(client_key).digest(), hmac.digest(salted, b"Server Key", "sha256")
    texts = (base64.b64encode(each).decode() for each in (salt, stored, server_key))
    return "SCRAM-SHA-256${}:{}${}:{}".format(SCRAM_ROUNDS, *texts)
