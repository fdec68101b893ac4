"""The addresses and statements that forms propose work in the real databases. A browser test has those of PostgreSQL."""

import re

import pytest

from conclave.engines import DATABASES
from tests.clients import client
from tests.engines.database.world import CERTIFICATE
from tests.support.database_servers import MariaDbServer, RedisServer, running
from tests.support.fakes import data_of
from tests.support.providers.services import MongoDbServer

pytestmark = pytest.mark.suite("contract")
SERVERS = {"mysql": MariaDbServer, "mongodb": MongoDbServer, "redis": lambda: RedisServer(CERTIFICATE)}


@pytest.mark.parametrize("kind", SERVERS)
def test_the_samples_create_an_account(kind):
    plugin = f"{kind}-database-plugin"
    samples = DATABASES[plugin].samples
    with running(SERVERS[kind]()) as server, client() as vault:
        url = re.sub(r"localhost:\d+", f"127.0.0.1:{server.port}", samples.get("connection_url", ""))
        place = {"connection_url": url} if url else {"host": "127.0.0.1", "port": server.port}
        login = {"username": server.ADMIN[0], "password": server.ADMIN[1]}
        vault.write("sys/mounts/database", {"type": "database"})
        data_of(vault.write("database/config/shop", {"plugin_name": plugin, "allowed_roles": "*", **place, **login}))
        vault.write("database/roles/app", {"db_name": "shop", "creation_statements": samples["creation_statements"]})

        assert data_of(vault.read("database/creds/app"))["password"]
