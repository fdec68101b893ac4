"""Users of a real MongoDB."""

import contextlib
import math
import signal
from collections.abc import Iterator, Mapping
from typing import Any, Final, override

from pymongo import AsyncMongoClient
from pymongo.errors import OperationFailure, PyMongoError

from tests.e2e.processes.lenders.base import MAX_TTL_SECONDS, TTLS, Away, Lender, Outage, Rejected
from tests.support.database_servers import running
from tests.support.providers.services import MongoDbServer

CREATION: Final = '{"db": "shop", "roles": [{"role": "read"}]}'
AUTHENTICATION_FAILED: Final = 18


class MongoDb(Lender):
    clients = 3  # each new password takes the server and the client a tenth of a second

    def __init__(self, server: MongoDbServer) -> None:
        self._server = server
        self._client: Any = None

    @override
    def settings(self) -> list[tuple[str, dict[str, Any]]]:
        connection = {
            "plugin_name": "mongodb-database-plugin",
            "connection_url": self._server.url(),
            "username": self._server.ADMIN[0],
            "password": self._server.ADMIN[1],
            "allowed_roles": "*",
        }
        role = {"db_name": "mongo", "creation_statements": CREATION, "max_ttl": MAX_TTL_SECONDS}
        return [
            ("sys/mounts/database", {"type": "database"}),
            ("database/config/mongo", connection),
            *((f"database/roles/{name}", role | {"default_ttl": seconds}) for name, seconds in TTLS.items()),
        ]

    @override
    async def accounts(self) -> dict[str, float]:
        if self._client is None:
            self._client = self._new_client(*self._server.ADMIN, "admin")
        try:
            return {each["user"]: math.inf for each in (await self._client.shop.command("usersInfo"))["users"]}
        except PyMongoError:
            raise Away from None

    @override
    async def log_in(self, data: Mapping[str, Any]) -> None:
        try:
            async with self._new_client(data["username"], data["password"], "shop") as client:
                await client.shop.command("ping")
        except PyMongoError as error:
            if isinstance(error, OperationFailure) and error.code == AUTHENTICATION_FAILED:
                raise Rejected(error) from None
            raise Away from None

    @override
    def take_down(self, outage: Outage) -> None:
        if outage is Outage.HANG:
            self._server.freeze()
        else:
            self._server.stop(signal.SIGINT if outage is Outage.STOP else signal.SIGKILL)

    @override
    def bring_up(self, outage: Outage) -> None:
        if outage is Outage.HANG:
            self._server.thaw()
        else:
            self._server.resume()

    @override
    async def aclose(self) -> None:
        if self._client is not None:
            await self._client.close()
        self._client = None

    def _new_client(self, user: str, password: str, database: str) -> Any:
        return AsyncMongoClient(
            "127.0.0.1",
            self._server.port,
            username=user,
            password=password,
            authSource=database,
            serverSelectionTimeoutMS=1000,
        )


@contextlib.contextmanager
def mongodb() -> Iterator[Lender]:
    with running(MongoDbServer()) as server:
        yield MongoDb(server)
