"""The database engine's plugin for PostgreSQL, by the driver asyncpg. `sdk/databases/__init__.py` documents its interface.

* All statements of an operation are one message to the database, and one transaction: if one fails, nothing has changed.
* Accounts can be created concurrently. PostgreSQL rejects some grants on the same objects then; these are tried again.
* The database expires an account by itself (`VALID UNTIL`) a few seconds after the lease.
* If an account cannot be deleted, it is *locked out*: it loses its login and its rights, each in a transaction of its own.
* No prepared statement outlives its transaction, so a pooler such as PgBouncer may be in between.

Source: Vault's page "PostgreSQL database plugin HTTP API".
"""

import asyncio
import contextlib
import re
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, ClassVar, Final, NamedTuple, override

from conclave.engines.database.drivers.postgresql_address import address_of
from conclave.engines.database.drivers.postgresql_passwords import check_takes_verifier, scram_verifier
from conclave.engines.database.shown_address import proposed_address
from conclave.sdk import InvalidRequest
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.http_client import ConnectionLost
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
    scanned,
)
from conclave.sdk.databases.placeholders import POSTGRESQL, Syntax
from conclave.sdk.databases.pool import Pool, limits
from conclave.sdk.databases.scram import TOO_MANY_ITERATIONS, limit_iterations, reject_iterations
from conclave.sdk.databases.statements import expanded, expiration, has_statements
from conclave.sdk.databases.tls import tls_context
from conclave.sdk.formats import libpq

GRACE_NS: Final = 5 * 10**9
"""How much longer than its lease the database lets an account live."""
HOST_SECONDS: Final = 3
"""The default of `connect_timeout` for a host that is not the last."""
TRIES_MAX: Final = 20
"""How often a transaction is tried while it fails with one of `_CONFLICTS`."""
RENEWAL: Final = """ALTER ROLE "{{name}}" VALID UNTIL '{{expiration}}';"""
ROTATION: Final = """ALTER ROLE "{{username}}" WITH PASSWORD '{{password}}';"""
_CONFLICTS: Final = frozenset({"40001", "40P01", "XX000"})
"""Serialization failure, deadlock, and "tuple concurrently updated", which has no code of its own."""
_AWAY: Final = ("08", "25006", "53", "57P", "58")
"""Prefixes of the error codes of a server that is stopping, starting, out of resources or a replica."""
_READ_ONLY: Final = "25006"
_NOT_READY: Final = frozenset({"08003", "53300", "57P03"})
"""Codes of a login that broke off, of too many connections, and of a server that is starting."""
_COMMIT: Final = re.compile(r"^[ \t]*+(?:commit|end)(?: work| transaction)?\Z", re.IGNORECASE | re.MULTILINE)
"""Finds a statement whose last line commits the transaction: `COMMIT`, `END WORK`."""
_UNQUOTED_NAME: Final = re.compile(r'(?<!")\{\{\s*+(?:user)?name\s*+\}\}')
"""Finds `{{name}}` or `{{username}}` without a double quote before it. PostgreSQL folds such a name to lower case."""
_DENIED: Final = ("28", "08P01")
"""How the codes of a rejected login begin; the second is PgBouncer's."""
_WRONG_PASSWORD: Final = "28P01"  # noqa: S105  # a code
_AFTER_PASSWORD: Final = frozenset({"InitializeSessionUserId", "InitPostgres", "CheckMyDatabase"})
"""The server's functions that check an account's limits and its database, after its password.

An error from one of them proves that the password is correct. The error's code would not prove that, because the same codes
also occur before the password is checked.
"""
_DUPLICATE_OBJECT: Final = "42710"
_NO_SUCH_OBJECT: Final = "42704"
_LOCK_TIMEOUT: Final = "SET LOCAL lock_timeout = '2s'"
"""Limits the wait of a revocation for a lock. An open transaction of the account could otherwise use up the revocation's
time, and leave none to lock the account out."""
_ROLE: Final = "SELECT 1 FROM pg_roles WHERE rolname = $1::text::name"
_RIGHTS: Final = """
SELECT DISTINCT CASE classid
    WHEN 'pg_default_acl'::regclass THEN (
        SELECT 'ALTER DEFAULT PRIVILEGES FOR ROLE ' || defaclrole::regrole
            || coalesce(' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace, '') || ' REVOKE ALL ON '
            || CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS'
                WHEN 'T' THEN 'TYPES' WHEN 'n' THEN 'SCHEMAS' ELSE 'LARGE OBJECTS' END
        FROM pg_default_acl WHERE pg_default_acl.oid = objid)
    ELSE 'REVOKE ALL ON ' || CASE classid
        WHEN 'pg_class'::regclass THEN 'TABLE'
        WHEN 'pg_proc'::regclass THEN 'ROUTINE'
        WHEN 'pg_foreign_server'::regclass THEN 'FOREIGN SERVER'
        ELSE replace(replace((pg_identify_object(classid, objid, 0)).type, '-', ' '), ' ACL', '')
    END || ' ' || (pg_identify_object(classid, objid, 0)).identity
END
FROM pg_shdepend JOIN pg_roles ON refclassid = 'pg_authid'::regclass AND refobjid = pg_roles.oid
WHERE rolname = $1::text::name AND deptype = 'a'
    AND dbid IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
"""
"""Returns a row for each right of the role `$1`, in this database and on the server.

A row is the beginning of the statement that revokes the right, such as "REVOKE ALL ON TABLE public.orders"; "FROM role" must
follow. `pg_shdepend` has a row with `deptype` 'a' for each object whose privileges name the role.
"""
_REVOKE_RIGHTS: Final = f"""DO $$ BEGIN EXECUTE coalesce((
    SELECT string_agg(beginning || ' FROM ' || quote_ident($1) || ' CASCADE', ';') FROM ({_RIGHTS}) AS rights (beginning)
), ''); END $$"""  # noqa: S608  # of constants
"""Runs the statements of `_RIGHTS` within the database. A DO block takes no parameters, so `$1` must be replaced."""
_MEMBERSHIPS: Final = """
SELECT 'REVOKE ' || roleid::regrole FROM pg_auth_members JOIN pg_roles ON member = pg_roles.oid
WHERE rolname = $1::text::name
"""
_TERMINATE_SESSIONS: Final = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1::text::name"
_LOGIN: Final[ContextVar[asyncio.Timeout | None]] = ContextVar("login", default=None)
"""The timeout with which `_end_login` can end the engine's login in progress; see `_limited_login`.

It is None for other logins. The node's own store uses the same driver, and has no limit on its SCRAM iterations.
"""


class _Attempt(NamedTuple):
    """The result of trying one password at the hosts of an address."""

    connection: Any  # None if no host has accepted it
    failures: list[Exception]


class PostgreSql(Plugin):
    """A database server, reached through one of its databases."""

    # `Plugin` describes these attributes. A role without creation statements is rejected, because there is no default.
    name_template = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time)'
        " | truncate 63 }}"
    )
    has_random_names = True
    default_creation: ClassVar[list[str]] = []
    syntax = POSTGRESQL
    has_standard_placeholders = True
    name_bytes_max = 63
    tls_fields = ("tls_ca", "tls_certificate", "private_key")
    tls_opt_out = "sslmode=disable in connection_url"
    connection_fields = (
        "connection_url",
        "disable_escaping",
        "password_authentication",
        "username_template",
        *POOL_FIELDS,
    )
    samples: ClassVar = {
        "connection_url": "postgresql://{{username}}:{{password}}@localhost:5432/postgres",
        "creation_statements": """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';\n"""
        'GRANT SELECT ON ALL TABLES IN SCHEMA public TO "{{name}}";',
    }
    # The driver's module, and the extra of Conclave's package that installs it.
    library = ("asyncpg", "postgresql")
    feature = None

    def __init__(self, settings: Settings) -> None:
        # During a rotation, the engine's account may have either of several passwords. `_password` is tried first, and
        # becomes the one that has last worked.
        self._addresses = {password: address_of(settings, password) for password in settings.passwords}
        self._password = settings.passwords[0]
        self._is_confined = settings.is_confined
        self._is_static = settings.is_static
        self._secrets = [
            *settings.passwords,
            *(each.parameters.get("password", "") for each in self._addresses.values()),
        ]
        authentication = settings.details.get("password_authentication") or ""
        if settings.is_new and authentication not in {"", "password", "scram-sha-256"}:
            raise InvalidRequest("password_authentication must be password or scram-sha-256")
        # With SCRAM, the statements get a verifier in place of a new password (`postgresql_passwords.py`).
        self._is_scram_by_default = settings.defaults_to_scram and not authentication
        self._is_scram = self._is_scram_by_default or authentication == "scram-sha-256"
        self._context: ssl.SSLContext | None = None
        self._pool: Pool[Any] = Pool(self._connect, _close, limits(settings.details), _is_lost, _ping)

    # -- connecting --

    async def _connect(self, *, needs_session: bool = True) -> Any:
        """Log in with the first password that the database accepts, and return the connection.

        A caller that only tests the password passes `needs_session=False`. It gets None instead of an error if the password
        is correct, but the login fails later, as for an account that has reached its limit of connections.
        """
        # `service` is still among the parameters only if it was not found. It cannot be ignored, because it may require TLS.
        if self._addresses[self._password].parameters.get("service"):
            raise NotReached("the service of connection_url is not in the node's service file")
        tls = self._addresses[self._password].tls
        if tls is not None and (self._context is None or tls.has_files):  # files may have been renewed
            self._context = await asyncio.to_thread(tls_context, tls)
        failures: list[Exception] = []  # of the last password that was tried
        for password in dict.fromkeys((self._password, *self._addresses)):
            opened, failures = await self._first_host(self._addresses[password])
            is_correct = any(getattr(each, "server_source_function", "") in _AFTER_PASSWORD for each in failures)
            if opened is not None or (is_correct and not needs_session):
                self._password = password
                return opened
            if not any(_code(failure).startswith(_DENIED) for failure in failures):
                break  # No host has rejected the login, so another password would not help.
        error_class = _login_error(failures)
        raise error_class(hidden("; ".join(dict.fromkeys(map(reason, failures))), self._secrets))

    async def _first_host(self, address: libpq.Address) -> _Attempt:
        """Connect to the first host that accepts the engine's login. A wrong password ends the search."""
        asyncpg = driver("asyncpg", "postgresql")
        wanted = address.parameters.get("target_session_attrs", "any")
        kinds = ("standby", "any") if wanted == "prefer-standby" else (wanted,)
        candidates = [(host, kind) for kind in kinds for host in address.hosts]
        failures: list[Exception] = []
        for number, (host, kind) in enumerate(candidates):
            remaining = len(candidates) - number
            share_seconds = seconds_left() / remaining  # An unresponsive host leaves time for the rest.
            if remaining > 1 and not address.connect_seconds:
                share_seconds = min(share_seconds, HOST_SECONDS)
            # Depending on `sslmode`, a host is tried with TLS, without it, or in both ways.
            for uses_tls in address.uses_tls:
                try:
                    async with _limited_login():
                        opened = await self._log_in(address, host, kind, share_seconds, uses_tls=uses_tls)
                        return _Attempt(opened, failures)
                except (
                    OSError,
                    ValueError,
                    asyncpg.PostgresError,
                    asyncpg.InterfaceError,
                    asyncpg.InternalClientError,
                ) as error:
                    failures.append(error)
                    if _code(error) == _WRONG_PASSWORD:
                        return _Attempt(None, failures)
                    if isinstance(error, TimeoutError):
                        break  # Go on with the next host.
                    if len(address.uses_tls) > 1 and str(error).endswith("rejected SSL upgrade"):
                        # The address also allows a login without TLS, so this error would only hide the real cause.
                        failures.pop()
        return _Attempt(None, failures)

    async def _log_in(
        self, address: libpq.Address, host: tuple[str | None, int], kind: str, seconds: float, *, uses_tls: bool
    ) -> Any:
        given = address.parameters
        host_name, port = host
        return await driver("asyncpg", "postgresql").connect(
            host=host_name,
            port=port,
            user=given.get("user"),
            password=given.get("password", "" if self._is_confined else None),  # None: the node's password file
            passfile=given.get("passfile"),
            database=given.get("dbname"),
            ssl=self._context if uses_tls else False,
            direct_tls=uses_tls and given.get("sslnegotiation") == "direct",
            server_settings=address.server_settings,
            target_session_attrs=kind,
            krbsrvname=given.get("krbsrvname"),
            gsslib=given.get("gsslib"),
            timeout=min(seconds, address.connect_seconds or seconds),
            statement_cache_size=0,
        )

    @override
    @classmethod
    def login_of(cls, settings: Settings) -> tuple[str, set[object]]:
        address = address_of(settings, settings.passwords[0])
        return address.parameters.get("user", ""), set(address.hosts)

    @override
    @classmethod
    def endpoints(cls, settings: Settings) -> set[tuple[str | None, int]]:
        return set(address_of(settings, settings.passwords[0]).hosts)

    @override
    @classmethod
    def changed_accounts(cls, name: str, statements: Sequence[str]) -> set[str]:
        names = super().changed_accounts(name, statements)
        if any(map(_UNQUOTED_NAME.search, expanded(statements))):
            return names | {each.lower() for each in names}
        return names

    @override
    @classmethod
    def securing_fields(cls, settings: Settings) -> Mapping[str, str]:
        if not libpq.is_exposed(address_of(settings, settings.passwords[0])):
            return {}
        address = str(settings.details["connection_url"])
        return {"connection_url": proposed_address(address, "sslmode=verify-full", {"sslmode"})}

    @override
    async def verify(self) -> str:
        if not self._is_static:
            async with self._connection(is_fresh=True) as connection:
                await connection.execute("SELECT 1")
        elif opened := await self._connect(needs_session=False):  # Of a static role, only the password is tested.
            await _close(opened)
        return self._password

    @contextlib.asynccontextmanager
    async def _connection(self, new_passwords: Sequence[str] = (), *, is_fresh: bool = False) -> AsyncIterator[Any]:
        """Yield a connection, and convert the driver's errors. Their messages hide the secrets and `new_passwords`."""
        asyncpg = driver("asyncpg", "postgresql")
        rejection = None  # It is raised after the connection, which is still usable, is back in the pool.
        try:
            async with self._pool.connection(is_fresh=is_fresh) as connection:
                try:
                    yield connection
                except asyncpg.PostgresError as error:
                    if _code(error).startswith(_AWAY):
                        raise
                    rejection = Rejected(hidden(reason(error), self._secrets, new_passwords), _code(error))
                    await connection.execute("ROLLBACK")  # a statement may have begun a transaction of its own
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            text = hidden(reason(error), self._secrets, new_passwords)
            if _code(error) == _READ_ONLY:  # A replica has changed nothing.
                raise NotReached(text) from None
            raise ConnectionLost(f"the connection to the database broke: {text}") from None
        if rejection is not None:
            raise rejection

    # -- statements --

    async def _run(
        self, statements: Sequence[str], values: dict[str, str] | None, new_passwords: Sequence[str] = ()
    ) -> None:
        """Run statements in one transaction; without values, they are sent unchanged.

        They are one message, so that all of them arrive or nothing: a node that stops half way leaves nothing open.
        """
        for attempt in range(1, TRIES_MAX + 1):
            singles: Sequence[str] = ()
            try:
                async with self._connection(new_passwords) as connection:
                    singles = statements if values is None else await prepared(statements, values, _syntax(connection))
                    await connection.execute("\n;\n".join(singles) or "SELECT 1")  # a statement may end in a comment
                    if connection.is_in_transaction():  # a statement has begun one of its own
                        await connection.execute("COMMIT")
            except Rejected as rejection:
                # If the statements commit on their own before the last one, the new password may be in effect.
                if new_passwords and any(map(_COMMIT.search, singles[:-1])):
                    raise PartlyApplied(str(rejection), rejection.code) from None
                if rejection.code not in _CONFLICTS or attempt == TRIES_MAX:
                    raise
                await asyncio.sleep(0.005 * attempt)  # A conflict lasts milliseconds, far less than `Backoff` pauses.
            else:
                return

    async def _as_sent(self, password: str, statements: Sequence[str]) -> str:
        """Return the value for `{{password}}`: the password's SCRAM verifier, or the password itself."""
        # If SCRAM is only the default, statements that may need the password as text are rejected.
        if self._is_scram_by_default:
            await scanned(statements, lambda: check_takes_verifier(statements))
        return scram_verifier(password) if self._is_scram else password

    async def _column(self, query: str, name: str) -> list[Any]:
        async with self._connection() as connection:
            rows = await connection.fetch(query, name)
        return [row[0] for row in rows]

    @override
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        sent = await self._as_sent(password, statements)
        values = {"name": name, "username": name, "password": sent, "expiration": _until(expires_ns)}
        try:
            await self._run(statements, values, [password, sent])
        except Rejected as rejection:
            if rejection.code == _DUPLICATE_OBJECT and name in str(rejection):
                raise NameTaken(str(rejection), rejection.code) from None
            raise

    @override
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        values = {"name": name, "username": name, "expiration": _until(expires_ns)}
        await self._run(statements if has_statements(statements) else [RENEWAL], values)

    @override
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        sent = await self._as_sent(password, statements)
        values = {"name": name, "username": name, "password": sent}
        await self._run(statements if has_statements(statements) else [ROTATION], values, [password, sent])

    # -- revocation --

    @override
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        if not has_statements(statements):
            await self._drop(name)
            return
        try:
            # They stop at an error: DROP OWNED must not follow a REASSIGN OWNED that has failed.
            await self._run([_LOCK_TIMEOUT, *statements], {"name": name, "username": name})
        except Rejected as rejection:
            if await self.exists(name, hosts):
                await self._lock_out(name)
                raise
            # The database has no such account, so the revocation is complete. But statements may instead manage the rows of
            # an application's table. `exists` says nothing about those, so their error stands.
            if not (rejection.code == _NO_SUCH_OBJECT or is_about_accounts(expanded(statements))):
                raise

    @override
    async def exists(self, name: str, hosts: Sequence[str]) -> bool:
        return bool(await self._column(_ROLE, name))

    async def _drop(self, role: str) -> None:
        drop = f"DROP ROLE IF EXISTS {_identifier(role)}"
        # The name is sent in hexadecimal, so that none of its characters can end a string or the DO block.
        name = f"convert_from(decode('{role.encode().hex()}', 'hex'), 'UTF8')"
        try:
            await self._run([_LOCK_TIMEOUT, _REVOKE_RIGHTS.replace("$1", name), drop], None)
        except Rejected:  # The DO block also fails if PL/pgSQL is not available. The lock-out works without it.
            if await self.exists(role, ()):
                await self._lock_out(role)
                await self._run([_LOCK_TIMEOUT, drop], None)

    async def _lock_out(self, role: str) -> None:
        """Forbid a role's logins, revoke its rights, and terminate its sessions, as far as the engine's account may."""
        await self._terminate_sessions(role)  # they may hold locks
        await self._run_possible([f"ALTER ROLE {_identifier(role)} NOLOGIN"])
        await self._terminate_sessions(role)  # those that have begun meanwhile
        for query in (_MEMBERSHIPS, _RIGHTS):
            with contextlib.suppress(Rejected):
                await self._run_possible(await self._revocations(query, role))

    async def _terminate_sessions(self, role: str) -> None:
        with contextlib.suppress(Rejected):
            await self._column(_TERMINATE_SESSIONS, role)

    async def _revocations(self, query: str, role: str) -> list[str]:
        return [f"{each} FROM {_identifier(role)} CASCADE" for each in await self._column(query, role) if each]

    async def _run_possible(self, statements: Sequence[str]) -> None:
        """Run those of independent statements that the database does not reject, in few transactions.

        A rejected transaction is split in halves, until the rejected statements stand alone.
        """
        try:
            if statements:
                await self._run([_LOCK_TIMEOUT, *statements], None)
        except Rejected:
            if half := len(statements) // 2:
                await self._run_possible(statements[:half])
                await self._run_possible(statements[half:])

    @override
    async def aclose(self) -> None:
        await self._pool.aclose()


@contextlib.asynccontextmanager
async def _limited_login() -> AsyncIterator[None]:
    """Make a login fail at once if the server asks for too many SCRAM iterations (`sdk/databases/scram.py`).

    The driver calls `_end_login` then. An exception from there is not enough: after an error in its protocol, the driver
    would wait for the server. So the login runs within a timeout without a deadline, which `_end_login` makes expire.
    """
    limit_iterations(driver("asyncpg.protocol.protocol", "postgresql"), _end_login)
    ending = asyncio.timeout(None)
    token = _LOGIN.set(ending)
    try:
        async with ending:
            yield
    except TimeoutError:
        if ending.expired():
            raise ValueError(TOO_MANY_ITERATIONS) from None
        raise
    finally:
        _LOGIN.reset(token)


def _end_login() -> None:
    if (ending := _LOGIN.get()) is not None:
        ending.reschedule(0)
        reject_iterations()


def _syntax(connection: Any) -> Syntax:
    # Without `standard_conforming_strings`, a backslash within single quotes escapes the next character.
    is_standard = getattr(connection.get_settings(), "standard_conforming_strings", "on") == "on"
    return POSTGRESQL if is_standard else POSTGRESQL._replace(escaping="'")


def _code(error: Exception) -> str:
    return str(getattr(error, "sqlstate", ""))


def _login_error(failures: Sequence[Exception]) -> type[Exception]:
    # `NotReady` makes the engine repeat the call. The other two tell a rotation whether the password is wrong. `NotAdmitted`
    # says nothing about it, so a wrong password gets the plain base class, `NotReached`.
    if any(map(_is_transient, failures)):
        return NotReady
    if any(map(_is_wrong_password, failures)):
        return NotReached
    return NotAdmitted


def _is_wrong_password(error: Exception) -> bool:
    return _code(error) == _WRONG_PASSWORD or (_code(error) == "08P01" and "authentication failed" in str(error))


def _is_transient(error: Exception) -> bool:
    is_broken = isinstance(error, (ConnectionResetError, BrokenPipeError)) or "connection_lost" in str(error)
    return is_broken or _code(error) in _NOT_READY


async def _ping(connection: Any) -> None:
    await connection.execute("SELECT 1")


def _is_lost(connection: Any) -> bool:
    return bool(connection.is_closed())


async def _close(connection: Any) -> None:
    connection.terminate()


def _identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _until(expires_ns: int) -> str:
    return expiration(expires_ns + GRACE_NS)
