"""Redis and Valkey, by the driver redis-py.

A role's statement is a JSON list of ACL rules: `["~cache:*", "+@read"]`.

Source: Vault's page "Redis database plugin HTTP API"; the page "ACL" of Redis' documentation.
"""

import ssl
from collections.abc import Sequence
from typing import Any, ClassVar, Final
from urllib.parse import urlsplit

from conclave.core.errors import InvalidRequest, Unavailable
from conclave.engines.database.plugins import NotReached, Refused, Settings, driver, reason
from conclave.engines.database.statements import expanded, hidden

CALL_SECONDS_MAX: Final = 6
_SCHEMES: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}


class Redis:
    """A server, or the primary of a replicated one."""

    name_template: ClassVar[str] = (
        '{{ printf "V_%s_%s_%s_%s" (.DisplayName) (.RoleName) (random 20) (unix_time) | uppercase }}'
    )
    default_creation: ClassVar[list[str]] = ['["~*", "+@read"]']

    def __init__(self, settings: Settings) -> None:
        details = dict(settings.details)
        if details.get("username_template"):
            raise InvalidRequest("username_template is not supported for this database")
        url = str(details.get("connection_url") or "")
        if url:
            parts = urlsplit(url)
            if parts.scheme not in _SCHEMES:
                raise InvalidRequest("connection_url must begin with redis://, rediss://, valkey:// or valkeys://")
            details |= {"host": parts.hostname, "port": parts.port or 6379, "tls": _SCHEMES[parts.scheme]}
        for name, value in {
            "host": details.get("host"),
            "port": details.get("port"),
            "username": settings.username,
        }.items():
            if not value:
                raise InvalidRequest(f"{name} cannot be empty")
        if details.get("tls") and not details.get("ca_cert") and not details.get("insecure_tls"):
            raise InvalidRequest("ca_cert cannot be empty if tls is set")
        self._settings, self._details = settings, details
        self._clients: dict[str, Any] = {}
        self._password = ""

    def _client(self, password: str) -> Any:
        if password not in self._clients:
            details = self._details
            tls = {
                "ssl": True,
                "ssl_ca_data": details.get("ca_cert") or None,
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
                max_connections=int(details.get("max_open_connections") or 4) + 4,
                decode_responses=True,
                **(tls if details.get("tls") else {}),
            )
        return self._clients[password]

    async def verify(self) -> str:
        """See `Plugin`."""
        errors = driver("redis.exceptions", "redis")
        failure: Exception | None = None
        for password in dict.fromkeys((self._password or self._settings.passwords[0], *self._settings.passwords)):
            try:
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
            raise Refused(hidden(reason(error), [secret, *self._settings.passwords])) from None
        except (OSError, TimeoutError, errors.RedisError) as error:
            text = hidden(reason(error), [secret, *self._settings.passwords])
            raise Unavailable(f"the connection to the database broke: {text}") from None

    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`. The database keeps no time of its own."""
        del expires_ns
        await self._run("SETUSER", name, "RESET", "ON", f">{password}", *expanded(statements), secret=password)

    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """See `Plugin`: there is nothing to do."""

    async def delete(self, name: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        del statements
        await self._run("DELUSER", name)

    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        """See `Plugin`."""
        del statements
        if await self._run("GETUSER", name) is None:
            raise Refused(f"there is no user {name!r}")
        await self._run("SETUSER", name, "RESETPASS", f">{password}", secret=password)

    async def aclose(self) -> None:
        """See `Plugin`."""
        for client in self._clients.values():
            await client.aclose()
        self._clients.clear()
