"""Accounts of a real PostgreSQL."""

import contextlib
import signal
from collections.abc import Iterator, Mapping
from typing import Any, Final, override

import asyncpg

from tests.e2e.processes.lenders.base import MAX_TTL_SECONDS, TTLS, Away, Lender, Outage, Rejected
from tests.support.servers import PostgresServer, postgres_server

CREATION: Final = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';"""
ACCOUNTS: Final = "SELECT rolname, extract(epoch FROM rolvaliduntil)::float8 FROM pg_roles WHERE rolname LIKE 'v-%'"
LOGIN_SECONDS_MAX: Final = 10.0
_AWAY: Final = (OSError, TimeoutError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


class Postgres(Lender):
    def __init__(self, server: PostgresServer) -> None:
        self._server = server
        self._connection: Any = None

    @override
    def settings(self) -> list[tuple[str, dict[str, Any]]]:
        connection = {
            "plugin_name": "postgresql-database-plugin",
            "connection_url": self._server.url(),
            "username": self._server.ADMIN[0],
            "password": self._server.ADMIN[1],
            "allowed_roles": "*",
        }
        role = {"db_name": "pg", "creation_statements": CREATION, "max_ttl": MAX_TTL_SECONDS}
        return [
            ("sys/mounts/database", {"type": "database"}),
            ("database/config/pg", connection),
            *((f"database/roles/{name}", role | {"default_ttl": seconds}) for name, seconds in TTLS.items()),
        ]

    @override
    async def accounts(self) -> dict[str, float]:
        try:
            if self._connection is None or self._connection.is_closed():
                self._connection = await self._connected(*self._server.ADMIN)
            return dict(map(tuple, await self._connection.fetch(ACCOUNTS)))
        except _AWAY:
            await self.aclose()
            raise Away from None

    @override
    async def log_in(self, data: Mapping[str, Any]) -> None:
        try:
            (await self._connected(data["username"], data["password"])).terminate()
        except asyncpg.InvalidAuthorizationSpecificationError as error:
            raise Rejected(error) from None
        except _AWAY:
            raise Away from None

    @override
    def take_down(self, outage: Outage) -> None:
        if outage is Outage.HANG:
            self._server.freeze()
        else:
            self._server.stop(signal.SIGINT if outage is Outage.STOP else signal.SIGQUIT)

    @override
    def bring_up(self, outage: Outage) -> None:
        if outage is Outage.HANG:
            self._server.thaw()
        else:
            self._server.resume()

    @override
    async def aclose(self) -> None:
        if self._connection is not None:
            self._connection.terminate()
        self._connection = None

    async def _connected(self, user: str, password: str) -> Any:
        return await asyncpg.connect(
            host="127.0.0.1", port=self._server.port, user=user, password=password, database="postgres", ssl=False,
            timeout=LOGIN_SECONDS_MAX,
        )  # fmt: skip


@contextlib.contextmanager
def postgresql() -> Iterator[Lender]:
    with postgres_server() as server:
        yield Postgres(server)
