"""Redis and Valkey, by the driver redis-py.

A role's statement is a JSON list of ACL rules: `["~cache:*", "+@read"]`. Without the field `tls`, a server on another
host must have verified TLS, whatever the scheme of `connection_url` is.

A server keeps its accounts only in memory, so each change is followed by `ACL SAVE`. Otherwise a restart would bring back old
passwords and revoked accounts. The change has happened even if the server cannot save it, so a failed `ACL SAVE` is no error.
It is logged, and the write of the connection and each rotation warn of it, unless the server has no ACL file at all. An
operator may deny the command to keep the ACL file unchanged.

Source: Vault's page "Redis database plugin HTTP API"; the page "ACL" of Redis' documentation.
"""

import contextlib
import logging
import re
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, ClassVar, Final, override
from urllib.parse import parse_qsl, urlsplit

from conclave.sdk import InvalidRequest
from conclave.sdk.connectors.http_client import ConnectionLost
from conclave.sdk.databases import (
    POOL_FIELDS,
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
from conclave.sdk.databases.pool import Pool, limits
from conclave.sdk.databases.statements import expanded, placeholders_in
from conclave.sdk.databases.tls import certificates_of
from conclave.sdk.formats import are_local, clean_value

log = logging.getLogger(__name__)

HANDSHAKE_SECONDS_MAX: Final = 5
"""The timeout for connecting with TLS. It is short, because a server without TLS does not respond to a handshake."""
_NOT_READY: Final = re.compile("closed by server|reset by peer|max number of clients|loading the dataset")
"""Failures of a login that are worth a retry. Only their text tells them from an unreachable server: the type is the same."""
_NO_ACL_FILE: Final = "not configured to use an ACL file"
_NOT_SAVED: Final = (
    "The database did not save its accounts, so its restart will bring back old passwords and revoked accounts. "
    "The connection's account needs +acl|save, and the server a writable ACL file. The server says: {cause}"
)
_HAS_TLS_BY_SCHEME: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}


class Redis(Plugin):
    """A server, or the primary of a replicated one."""

    name_template = '{{ printf "V_%s_%s_%s_%s" (.DisplayName) (.RoleName) (random 20) (unix_time) | uppercase }}'
    # Vault's default for a role without statements. It can read every key, so only older and imported roles get it.
    unsafe_creation: ClassVar[list[str]] = ['["~*", "+@read"]']
    # Statements are not SQL, and the server does not cut long names off.
    syntax = None
    name_bytes_max = 0
    # The fields about TLS that this plugin applies. Messages about a failed login suggest `ca_field` and `tls_opt_out`.
    tls_fields = ("tls", "ca_cert", "insecure_tls")
    ca_field = "ca_cert"
    tls_opt_out = "tls=false"
    # The other fields that forms offer, besides username and password. They propose the `samples`.
    connection_fields = ("host", "port", *POOL_FIELDS)
    samples: ClassVar = {"host": "localhost", "port": "6379", "creation_statements": '["~cache:*", "+@read"]'}
    # The driver's module, and the extra that installs it.
    library = ("redis", "redis")
    # A connection needs no particular feature on the other members of the cluster.
    feature = None

    def __init__(self, settings: Settings) -> None:
        if settings.details.get("username_template"):
            raise InvalidRequest("username_template is not supported for this database")
        details = _details_of(settings)
        required = {"host": details.get("host"), "port": details.get("port"), "username": settings.username}
        for name, value in required.items():
            if not value:
                raise InvalidRequest(f"{name} cannot be empty")
        if details.get("ca_cert") == "0":  # Terraform's provider sends that for an unset one.
            del details["ca_cert"]
        if settings.is_new and "-----BEGIN" in str(details.get("ca_cert")) and not details.get("tls"):
            raise InvalidRequest("ca_cert has no effect without TLS: set tls=true, or ca_cert to an empty text")
        if not 0 < int(details["port"]) < 65_536:
            raise InvalidRequest("port must be between 1 and 65535")
        self._authorities = certificates_of(details, "ca_cert") if details.get("tls") else None
        self._settings = settings
        self._details = details
        self._password = settings.passwords[0]  # the one to try first; after a login, the one that has worked
        self._has_saved_last_time = True
        self._pool: Pool[Any] = Pool(self._connect, _close, limits(details), _is_lost, _ping)

    def _new_connection(self, password: str) -> Any:
        redis = driver("redis.asyncio", "redis")
        details = self._details
        arguments = {
            "host": str(details["host"]),
            "port": int(details["port"]),
            "username": self._settings.username,
            "password": password,
            "socket_timeout": None,
            "socket_connect_timeout": None,
            "decode_responses": True,
            "driver_info": None,  # The driver would read its version from the disk, on the event loop.
        }
        if not details.get("tls"):
            return redis.Connection(**arguments)
        arguments["socket_connect_timeout"] = HANDSHAKE_SECONDS_MAX
        return redis.SSLConnection(
            ssl_ca_data=self._authorities,
            ssl_cert_reqs="none" if details.get("insecure_tls") else "required",
            ssl_check_hostname=not details.get("insecure_tls"),
            ssl_include_verify_flags=[ssl.VERIFY_X509_PARTIAL_CHAIN],
            # The strict check would reject many private authorities, whose certificates lack an extension that it requires.
            ssl_exclude_verify_flags=[ssl.VERIFY_X509_STRICT],
            **arguments,
        )

    async def _connect(self) -> Any:
        errors = driver("redis.exceptions", "redis")
        # During a rotation, the account has one of two passwords. Only a wrong password leads to trying the next one.
        # The error tells the engine what has failed:
        #
        #   NotReady      a failure in `_NOT_READY`; the engine repeats the call
        #   NotAdmitted   any other failure that says nothing about the password, such as an unreachable server
        #   NotReached    the server has denied every password
        text = ""
        for password in dict.fromkeys((self._password, *self._settings.passwords)):
            connection = self._new_connection(password)
            try:
                await connection.connect()
            except BaseException as error:
                await _close(connection)
                if not isinstance(error, (OSError, errors.RedisError)):
                    raise
                text = hidden(reason(error), self._settings.passwords)
                if isinstance(error, errors.AuthenticationError):
                    continue
                if _NOT_READY.search(text):
                    raise NotReady(text) from None
                raise NotAdmitted(text) from None
            else:
                self._password = password
                return connection
        raise NotReached(text)

    @override
    @classmethod
    def unfilled(cls, purpose: Purpose, statements: Sequence[str]) -> str:
        """No placeholder has a value here: creation statements are sent unchanged, and other statements are not sent."""
        return next(placeholders_in(statements, None), "") if purpose is Purpose.CREATION else ""

    @override
    @classmethod
    def login_of(cls, settings: Settings) -> tuple[str, set[object]]:
        url = clean_value(str(settings.details.get("connection_url") or ""))
        # Only host and port matter here. With `requires_tls`, TLS parameters in the address cause no error.
        server = _server_of(url, requires_tls=True) if url else settings.details
        return settings.username, {(server.get("host"), str(server.get("port")))}

    @override
    @classmethod
    def endpoints(cls, settings: Settings) -> set[tuple[str | None, int]]:
        details = _details_of(settings)
        return {(details.get("host"), int(details.get("port") or 0))}

    @override
    @classmethod
    def securing_fields(cls, settings: Settings) -> Mapping[str, str]:
        details = _details_of(settings)
        if are_local([details.get("host")]):
            return {}
        if details.get("insecure_tls"):
            return {"tls": "true", "insecure_tls": "false"}
        return {} if details.get("tls") else {"tls": "true"}

    @override
    async def verify(self) -> str:
        async with self._pool.connection(is_fresh=True):
            return self._password

    @override
    async def try_saving(self) -> str:
        async with self._connection() as connection:
            await connection.send_command("ACL", "SAVE")
            return await self._await_save(connection)

    async def _change(self, *words: str, secret: str = "") -> str:
        """Send `ACL` with these words, then `ACL SAVE`, and return any warning. Messages hide the password `secret`."""
        async with self._connection(secret) as connection:
            # Both commands are sent together, so that a lost connection is unlikely to leave a change unsaved.
            await connection.send_packed_command(connection.pack_commands([("ACL", *words), ("ACL", "SAVE")]))
            # If this raises, the response to `ACL SAVE` stays unread. That is safe: the pool then closes the connection.
            await connection.read_response()
            return await self._await_save(connection)

    @contextlib.asynccontextmanager
    async def _connection(self, secret: str = "") -> AsyncIterator[Any]:
        """Yield a connection of the pool, and turn the driver's errors into those of a plugin."""
        errors = driver("redis.exceptions", "redis")
        try:
            async with self._pool.connection() as connection:
                yield connection
        except errors.ResponseError as error:
            raise Rejected(hidden(reason(error), self._settings.passwords, [secret])) from None
        except (OSError, errors.RedisError) as error:
            text = hidden(reason(error), self._settings.passwords, [secret])
            raise ConnectionLost(f"the connection to the database broke: {text}") from None

    async def _await_save(self, connection: Any) -> str:
        """Read the response to `ACL SAVE`, and return a warning if that has failed. Log the first of a series of failures."""
        cause = ""
        try:
            await connection.read_response()
        except driver("redis.exceptions", "redis").ResponseError as error:
            if _NO_ACL_FILE not in str(error):
                cause = hidden(reason(error), self._settings.passwords)
        if cause and self._has_saved_last_time:
            fields = {"host": self._details["host"], "port": self._details["port"], "reason": cause}
            log.warning("Redis did not save its accounts, so its restart will undo their changes", extra=fields)
        self._has_saved_last_time = not cause
        return _NOT_SAVED.format(cause=cause) if cause else ""

    @override
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """The database has no expiry time of its own."""
        del expires_ns
        await self._change("SETUSER", name, "RESET", "ON", f">{password}", *expanded(statements), secret=password)

    @override
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Do nothing: Redis accounts have no expiry time."""

    @override
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        del statements, hosts
        await self._change("DELUSER", name)

    @override
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> str:
        del statements
        # `ACL SETUSER` would create a missing user, so the user is looked up first.
        async with self._connection() as connection:
            await connection.send_command("ACL", "GETUSER", name)
            user = await connection.read_response()
        if user is None:
            raise Rejected(f"there is no user {name!r}")
        return await self._change("SETUSER", name, "RESETPASS", f">{password}", secret=password)

    @override
    async def aclose(self) -> None:
        await self._pool.aclose()


async def _ping(connection: Any) -> None:
    await connection.send_command("PING")
    # An account with only `+@admin` may not send PING. But the denial also shows that the connection works.
    with contextlib.suppress(driver("redis.exceptions", "redis").NoPermissionError):
        await connection.read_response()


def _is_lost(connection: Any) -> bool:
    reader = connection._reader  # noqa: SLF001  # The driver's own check is a coroutine.
    return reader is None or bool(reader.at_eof() or reader.exception())


async def _close(connection: Any) -> None:
    await connection.disconnect(nowait=True)


def _details_of(settings: Settings) -> dict[str, Any]:
    """Return the fields of a connection, with `host`, `port` and `tls` from its `connection_url` if it has one."""
    details = dict(settings.details)
    url = clean_value(str(details.get("connection_url") or ""))
    if url:
        details |= _server_of(url, requires_tls=bool(details.get("tls")))
    # Another host gets TLS unless the operator has written the field `tls`. Imported and older connections lack this default.
    if settings.defaults_to_tls and "tls" not in settings.details and not are_local([details.get("host")]):
        details["tls"] = True
    return details


def _server_of(url: str, *, requires_tls: bool) -> dict[str, Any]:
    """Return the fields that an address stands for. No message quotes it, because it may contain a password."""
    try:
        parts = urlsplit(url)
        host = parts.hostname
        port = parts.port or 6379
    except ValueError:
        raise InvalidRequest("connection_url has an invalid host or port") from None
    if parts.scheme not in _HAS_TLS_BY_SCHEME:
        raise InvalidRequest("connection_url must begin with redis://, rediss://, valkey:// or valkeys://")
    has_tls = requires_tls or _HAS_TLS_BY_SCHEME[parts.scheme]
    # The query is not used. So an address such as `redis://host?ssl=true` is rejected instead of silently going without TLS.
    requested = (value.lower() for name, value in parse_qsl(parts.query) if name.lower().startswith(("ssl", "tls")))
    if not has_tls and any(value not in {"0", "false"} for value in requested):
        raise InvalidRequest("connection_url must begin with rediss:// or valkeys:// for TLS")
    return {"host": host, "port": port, "tls": has_tls}
