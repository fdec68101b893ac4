"""The members of a replicated store, behind relays: one before the port for clients, and one before that for replication."""

import contextlib
import shutil
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Final, override

from tests.e2e.processes.wires import End, Way, Wires, both_ways
from tests.support.harness import wait_until
from tests.support.servers import Server
from tests.support.stores.etcd import EtcdCluster
from tests.support.stores.postgresql import ReplicatedPostgres, connection_url, storage_block

UNNAMED: Final = ""
"""The opener of a connection that the relays do not know, such as PostgreSQL's receiver of the log."""


class Members(ABC):
    """A store whose members are known by name. `start` starts them.

    Attributes:
        names: of the members, and of the relays for their clients.
        has_spare: whether the store takes writes while any one member is missing.
    """

    names: ClassVar[Sequence[str]]
    has_spare: ClassVar[bool]
    servers: Mapping[str, Server]

    def __init__(self, wires: Wires) -> None:
        self.wires = wires

    @classmethod
    def relays(cls) -> list[str]:
        """Return the names of all relays that the store needs."""
        return [*cls.names, *map(_peer, cls.names)]

    @abstractmethod
    def start(self) -> contextlib.AbstractContextManager[None]:
        """Run the members until the end of a block."""

    @abstractmethod
    def block(self, **keys: object) -> str:
        """Return a node's `storage` block, with further keys. It names the relays of all members."""

    @abstractmethod
    def leader(self) -> str:
        """Return the member that orders the writes."""

    @abstractmethod
    def kill(self, name: str) -> None:
        """End a member at once; its data stay."""

    @abstractmethod
    def resume(self, name: str) -> None:
        """Start a member on its data."""

    @abstractmethod
    def wait_whole(self) -> None:
        """Wait until every member does its part."""

    def replication_of(self, name: str) -> list[Way]:
        """Return the ways between a member and the other ones."""
        return both_ways(_peer(name), UNNAMED, *(_peer(other) for other in self.names if other != name))

    def keep_logs(self, directory: Path) -> None:
        """Copy the members' logs to a directory."""
        for name, server in self.servers.items():
            shutil.copy(server.directory / "log", directory / f"{name}.log")


def _peer(name: str) -> str:
    return f"{name}-peer"


class Etcd(Members):
    """Three members."""

    names = ("etcd1", "etcd2", "etcd3")
    has_spare = True

    @override
    @contextlib.contextmanager
    def start(self) -> Iterator[None]:
        ports = (self.wires.ports[_peer(name)] for name in self.names)
        self._cluster = EtcdCluster(len(self.names), relay=lambda _: next(ports))
        self.servers = self._members = dict(zip(self.names, self._cluster.members, strict=True))
        try:
            for name, member in self._members.items():
                self.wires.route({name: End(member.port), _peer(name): End(member.peer_port, f"--name={member.name}")})
            self._cluster.resume()
            yield
        finally:
            self._cluster.remove()

    @override
    def block(self, **keys: object) -> str:
        address = ",".join(f"http://127.0.0.1:{self.wires.ports[name]}" for name in self.names)
        return self._cluster.block(address=address, sync="false", **keys)  # `sync` would find ways around the relays.

    @override
    def leader(self) -> str:
        return self.names[self._cluster.members.index(self._cluster.leader())]

    @override
    def kill(self, name: str) -> None:
        self._members[name].stop()

    @override
    def resume(self, name: str) -> None:
        self._members[name].resume()

    @override
    def wait_whole(self) -> None:
        members = self._members.values()
        wait_until(lambda: all(each.ask("get", "ready") is not None for each in members), "all members of etcd serve")


class PostgreSql(Members):
    """A primary with a synchronous standby."""

    names = ("pg1", "pg2")
    has_spare = False

    @override
    @contextlib.contextmanager
    def start(self) -> Iterator[None]:
        self._pair = ReplicatedPostgres()
        self.servers = self._members = dict(zip(self.names, self._pair.members, strict=True))
        try:
            for name, member in self._members.items():
                self.wires.route({name: End(member.port), _peer(name): End(member.port)})
            self._pair.primary.configure(
                "wal_keep_size", "128MB"
            )  # Crash recovery would drop what a standby still needs.
            self.rebuild_standby()  # behind the relay
            yield
        finally:
            self._pair.remove()

    @override
    def block(self, **keys: object) -> str:
        url = connection_url(*(self.wires.ports[name] for name in self.names))
        return storage_block(url, "\n  ".join(f'{key} = "{value}"' for key, value in keys.items()))

    @override
    def leader(self) -> str:
        return self.names[self._pair.members.index(self._pair.primary)]

    def standby(self) -> str:
        """Return the other member."""
        return self.names[self._pair.members.index(self._pair.standby)]

    @override
    def kill(self, name: str) -> None:
        self._members[name].crash()

    @override
    def resume(self, name: str) -> None:
        self._members[name].resume()

    @override
    def wait_whole(self) -> None:
        question = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'sync'"
        wait_until(lambda: self._pair.primary.ask(question) == "1", "the standby is synchronous")

    @override
    def replication_of(self, name: str) -> list[Way]:
        return super().replication_of(self.leader())  # The only connection leads to the primary.

    def promote(self) -> None:
        """Promote the standby, and let it commit alone. The old primary stays as it is, and can commit nothing."""
        self._pair.promote()
        self._pair.primary.configure("synchronous_standby_names", "")

    def rebuild_standby(self) -> None:
        """Drop the data of the member that is not the primary, and make it a synchronous standby."""
        primary = self._pair.primary
        primary.configure("synchronous_standby_names", "*")  # first, so that the copy has it
        self._pair.standby.follow(primary, self.wires.ports[_peer(self.leader())])
        self.wait_whole()


STORES: Final[dict[str, type[Members]]] = {"postgresql": PostgreSql, "etcd": Etcd}
