"""Redis and Valkey, by the driver redis-py.

A role's statement is a JSON list of ACL rules: `["~cache:*", "+@read"]`.

Source: Vault's page "Redis database plugin HTTP API"; the page "ACL" of Redis' documentation.
"""

import contextlib
import ssl
from collections.abc import Sequence
from typing import Any, ClassVar, Final
from urllib.parse import parse_qsl, urlsplit

from typing_extensions import override

from conclave.sdk import InvalidRequest, Unavailable
from conclave.sdk.databases import NotReached, Plugin, Rejected, Settings, driver, hidden, reason
from conclave.sdk.databases.pool import limits
from conclave.sdk.databases.statements import expanded
from conclave.sdk.databases.tls import certificates_of
from conclave.sdk.formats import clean_value

CALL_SECONDS_MAX: Final = 6
_SCHEMES: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}


class Redis(Plugin):
    """A server, or the primary of a replicated one."""

    name_template = '{{ printf "V_%s_%s_%s_%s" (.DisplayName) (.RoleName) (random 20) (unix_time) | uppercase }}'
    default_creation: ClassVar[list[str]] = ['["~*", "+@read"]']
    syntax = None
    name_bytes_max = 0
    tls_fields = ("tls", "ca_cert", "insecure_tls")
    library = ("redis", "redis")
    feature = None

    def __init__(self, settings: Settings) -> None:
        details = dict(settings.details)
        if details.get("username_template"):
            raise InvalidRequest("username_template is not supported for this database")
        if url := clean_value(str(details.get("connection_url") or "")):
            details |= _server_of(url, requires_tls=bool(details.get("tls")))
        for name, value in {
            "host": details.get("host"),
            "port": details.get("port"),
            "username": settings.username,
        }.items():
            if not value:
                raise InvalidRequest(f"{name} cannot be empty")
        if details.get("tls") and not details.get("ca_cert") and not details.get("insecure_tls"):
            raise InvalidRequest("ca_cert cannot be empty if tls is set")
        # Terraform's provider sends "0" for an unset ca_cert.
        if settings.is_new and "-----BEGIN" in str(details.get("ca_cert")) and not details.get("tls"):
            raise InvalidRequest("ca_cert has no effect without TLS: set tls=true, or ca_cert to an empty text")
        if not 0 < int(details["port"]) < 65_536:
            raise InvalidRequest("port must be between 1 and 65535")
        self._authorities = certificates_of(details, "ca_cert") if details.get("tls") else None
        self._settings, self._details, self._limits = settings, details, limits(details)
        self.needs_upgrade = bool(details.get("tls") and url.lower().startswith(("redis:", "valkey:")))
        self._clients: dict[str, Any] = {}
        self._password = ""

    def _client(self, password: str) -> Any:
        if password not in self._clients:
            details = self._details
            tls = {
                "ssl": True,
                "ssl_ca_data": self._authorities,
                "ssl_cert_reqs": "none" if details.get("insecure_tls") else "required",
                "ssl_check_hostname": not details.get("insecure_tls"),
                # On from Python 3.13; many private authorities lack an extension.
                "ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT],
            }
            self._clients[password] = driver("redis.asyncio", "redis").Redis(
                host=str(details["host"]),
                port=int(details["port"]),
                username=self._settings.username,
                password=password,
                socket_timeout=CALL_SECONDS_MAX,
                socket_connect_timeout=CALL_SECONDS_MAX,
                max_connections=self._limits.max_open + 4,
                decode_responses=True,
                # Once, for a connection that the server has closed. The driver's default would delay every error for seconds.
                retry=driver("redis.asyncio.retry", "redis").Retry(driver("redis.backoff", "redis").NoBackoff(), 1),
                **(tls if details.get("tls") else {}),
            )
        return self._clients[password]

    @override
    async def verify(self) -> str:
        errors = driver("redis.exceptions", "redis")
        failure: Exception | None = None
        for password in dict.fromkeys((self._password or self._settings.passwords[0], *self._settings.passwords)):
            try:
                with contextlib.suppress(errors.NoPermissionError):  # the account needs only +@admin, which lacks PING
                    await self._client(password).ping()
            except errors.AuthenticationError as error:
                failure = error
            except (OSError, TimeoutError, errors.RedisError) as error:
                failure = error
                break
            else:
                self._password = password
                return password
        assert failure is not None, "there is at least one password"
        raise NotReached(hidden(reason(failure), self._settings.passwords)) from None

    async def _run(self, *words: str, secret: str = "") -> Any:
        errors = driver("redis.exceptions", "redis")
        if not self._password or len(self._settings.passwords) > 1:
            await self.verify()
        try:
            return await self._client(self._password).execute_command("ACL", *words)
        except errors.ResponseError as error:
            raise Rejected(hidden(reason(error), self._settings.passwords, [secret])) from None
        except (OSError, TimeoutError, errors.RedisError) as error:
            text = hidden(reason(error), self._settings.passwords, [secret])
            raise Unavailable(f"the connection to the database broke: {text}") from None

    @override
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """The database has no expiry time of its own."""
        del expires_ns
        await self._run("SETUSER", name, "RESET", "ON", f">{password}", *expanded(statements), secret=password)

    @override
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Do nothing: Redis accounts have no expiry time."""

    @override
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        del statements, hosts
        await self._run("DELUSER", name)

    @override
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        del statements
        if await self._run("GETUSER", name) is None:
            raise Rejected(f"there is no user {name!r}")
        await self._run("SETUSER", name, "RESETPASS", f">{password}", secret=password)

    @override
    async def aclose(self) -> None:
        for client in self._clients.values():
            await client.aclose()
        self._clients.clear()


def _server_of(url: str, *, requires_tls: bool) -> dict[str, Any]:
    """Return the fields that an address stands for. No message quotes it, because it may contain a password."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port or 6379
    except ValueError:
        raise InvalidRequest("connection_url has an invalid host or port") from None
    if parts.scheme not in _SCHEMES:
        raise InvalidRequest("connection_url must begin with redis://, rediss://, valkey:// or valkeys://")
    has_tls = requires_tls or _SCHEMES[parts.scheme]
    requested = (value.lower() for name, value in parse_qsl(parts.query) if name.lower().startswith(("ssl", "tls")))
    if not has_tls and any(value not in {"0", "false"} for value in requested):
        raise InvalidRequest("connection_url must begin with rediss:// or valkeys:// for TLS")
    return {"host": host, "port": port, "tls": has_tls}
