"""The stores of the benchmark: single servers of the test suite, which sync their disks."""

import contextlib
import os
import re
import subprocess
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, Protocol, override

from bench.harness.clusters import StoreBlock
from bench.harness.processes import children_of
from conclave.cluster.external.stores.etcd import EtcdSettings, EtcdStore
from conclave.cluster.external.stores.postgresql import PostgreSqlStore
from conclave.cluster.external.stores.store import Store
from tests.support.database_servers import running
from tests.support.programs import program
from tests.support.stores import etcd
from tests.support.stores.postgresql import LOGIN, PostgresStore, connection_url

VAULT_TABLES: Final = """
CREATE TABLE vault_kv_store (
    parent_path TEXT COLLATE "C" NOT NULL, path TEXT COLLATE "C", key TEXT COLLATE "C", value BYTEA, PRIMARY KEY (path, key)
);
CREATE INDEX ON vault_kv_store (parent_path);
CREATE TABLE vault_ha_locks (
    ha_key TEXT COLLATE "C" PRIMARY KEY, ha_identity TEXT COLLATE "C" NOT NULL, ha_value TEXT COLLATE "C",
    valid_until TIMESTAMPTZ NOT NULL
);
"""
"""Vault does not create its tables."""
IDLE_CONNECTIONS: Final = 64
"""With its default of two, Vault would open a connection for most writes."""


class StoreServer(Protocol):
    """A running store; `name` includes its version."""

    name: str

    def block(self, owner: str) -> StoreBlock:
        """Return the storage block for the nodes of "conclave" or "vault"."""

    def open_driver(self) -> Store:
        """Return a connection to Conclave's data."""

    def size_bytes(self) -> int:
        """Return the size of the data on its disk, without the write-ahead log."""

    def cpu_seconds(self) -> float:
        """Return the processor time of all its processes so far."""


class _SyncingPostgres(PostgresStore):
    FSYNC = "on"


class _PostgreSql(StoreServer):
    def __init__(self, server: PostgresStore) -> None:
        self.name = f"PostgreSQL {_version(program('postgres'))}"
        self._server = server
        self._url = connection_url(server.port)
        server.execute(VAULT_TABLES, LOGIN)

    @override
    def block(self, owner: str) -> StoreBlock:
        return StoreBlock("postgresql", {"connection_url": self._url, "max_idle_connections": str(IDLE_CONNECTIONS)})

    @override
    def open_driver(self) -> Store:
        return PostgreSqlStore(self._url)

    @override
    def size_bytes(self) -> int:
        return int(self._server.execute("SELECT pg_total_relation_size('conclave_store')", LOGIN))

    @override
    def cpu_seconds(self) -> float:
        return _cpu_seconds(self._server.pid)


class _Etcd(StoreServer):
    def __init__(self, member: etcd.EtcdMember) -> None:
        self.name = f"etcd {_version(etcd.etcd_program('etcd'))}"
        self._member = member

    @override
    def block(self, owner: str) -> StoreBlock:
        return StoreBlock("etcd", {"address": self._member.url, "etcd_api": "v3", "path": f"/{owner}"})

    @override
    def open_driver(self) -> Store:
        return EtcdStore(EtcdSettings(endpoints=(self._member.url,), path=self.block("conclave").keys["path"]))

    @override
    def size_bytes(self) -> int:
        self._member.ask("snapshot", "save", self._member.directory / "snapshot")  # This commits the last writes.
        return int(self._member.status()["dbSize"])

    @override
    def cpu_seconds(self) -> float:
        return _cpu_seconds(self._member.pid)


@contextlib.contextmanager
def _postgresql() -> Iterator[StoreServer]:
    with running(_SyncingPostgres()) as server:
        yield _PostgreSql(server)


@contextlib.contextmanager
def _etcd() -> Iterator[StoreServer]:
    with etcd.etcd_cluster() as cluster:
        yield _Etcd(cluster.members[0])


STORES: Final[Mapping[str, Callable[[], contextlib.AbstractContextManager[StoreServer]]]] = {
    "postgresql": _postgresql,
    "etcd": _etcd,
}


def _version(program: Path) -> str:
    done = subprocess.run([program, "--version"], capture_output=True, text=True, check=True, timeout=60)
    return str(re.findall(r"\d+\.\d+", done.stdout)[0])


def _cpu_seconds(pid: int) -> float:
    """Return the processor time of a process and of its children, including those that have exited (proc(5))."""
    ticks = 0
    for each in (pid, *children_of(pid)):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # that child has just exited
            ticks += sum(map(int, Path(f"/proc/{each}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
