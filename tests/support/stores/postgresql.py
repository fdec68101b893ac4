"""PostgreSQL as a store: one server, or a primary with a standby. The caller ends either with `remove`."""

import itertools
import shutil
import signal

from tests.support.harness import wait_until
from tests.support.programs import program
from tests.support.servers import START_SECONDS_MAX, PostgresServer, Server

LOGIN = ("vault", "store-password")
"""Every server has this user. It is no superuser, and owns a schema of its name in the database `postgres`."""

_numbers = itertools.count()


def connection_url(*ports: int, login: tuple[str, str] = LOGIN, parameters: str = "sslmode=disable") -> str:
    """Return the URL of servers, or of proxies in front of them."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    return f"postgres://{login[0]}:{login[1]}@{hosts}/postgres?{parameters}"


def storage_block(url: str, more: str = "") -> str:
    """Return a node's `storage` block; `more` has further lines."""
    return f'storage "postgresql" {{\n  connection_url = "{url}"\n  ha_enabled = "true"\n  {more}\n}}\n'


class PostgresStore(PostgresServer):
    """One server."""

    def __init__(self, tls: tuple[str, str, str] | None = None) -> None:
        super().__init__(tls)
        self.new_login(LOGIN[0])

    def new_login(self, user: str = "") -> tuple[str, str]:
        """Return a new user with a schema of its own, and so an empty store."""
        user = user or f"user{next(_numbers)}"
        self.execute(f"CREATE ROLE {user} LOGIN PASSWORD '{LOGIN[1]}'; CREATE SCHEMA AUTHORIZATION {user}")
        return user, LOGIN[1]

    def new_url(self) -> str:
        """Return the URL of an empty store."""
        return connection_url(self.port, login=self.new_login())

    def execute(self, statement: str, login: tuple[str, str] = PostgresServer.ADMIN) -> str:
        """Return what a statement gives, which must succeed."""
        result = self.ask(statement, login)
        assert result is not None, (self.directory / "log").read_text()[-1000:]
        return result

    def configure(self, name: str, value: str) -> None:
        """Change a setting of the running server."""
        self.execute(f"ALTER SYSTEM SET {name} = '{value}'")
        self.execute("SELECT pg_reload_conf()")
        wait_until(lambda: self.ask(f"SHOW {name}") == value, f"{name} does not change")

    def crash(self) -> None:
        """Stop at once, also if frozen; `resume` starts crash recovery."""
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(signal.SIGQUIT)
            self.thaw()
            self._process.wait(START_SECONDS_MAX)

    def remove(self) -> None:
        """End the server and remove its data."""
        self.crash()
        super().remove()

    def follow(self, primary: PostgresStore, port: int = 0) -> None:
        """Drop the data, and become a standby of another server; `port` is that of a proxy in front of it."""
        self.crash()
        shutil.rmtree(self.directory / "data", ignore_errors=True)
        source = f"host=127.0.0.1 port={port or primary.port} user={self.ADMIN[0]} password={self.ADMIN[1]}"
        self.run(program("pg_basebackup"), "-D", "data", "-d", source, "-R", "--no-sync", "-c", "fast")
        self.resume()
        streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        wait_until(lambda: primary.ask(streaming) == "1", "the standby does not stream")

    def promote(self) -> None:
        """Make this standby a primary."""
        assert self.execute("SELECT pg_promote()") == "t"


class _Standby(PostgresStore):
    """Starts as a copy of another server."""

    def __init__(self, primary: PostgresStore) -> None:
        Server.__init__(self, "nobody")
        self.follow(primary)


class ReplicatedPostgres:
    """A primary and a standby, which exchange their roles in a failover.

    Args:
        is_synchronous: whether a commit waits for the standby. After a failover, it then waits until `rejoin`.
    """

    def __init__(self, *, is_synchronous: bool = True) -> None:
        self.primary = PostgresStore()
        self.primary.configure("wal_retrieve_retry_interval", "100ms")
        if is_synchronous:
            self.primary.configure("synchronous_standby_names", "*")
        self.standby: PostgresStore = _Standby(self.primary)
        self.members = (self.primary, self.standby)

    def url(self, login: tuple[str, str] = LOGIN) -> str:
        """Return the URL with both hosts."""
        return connection_url(*(member.port for member in self.members), login=login)

    def promote(self) -> None:
        """Promote the standby. The old primary is left as it is: running, frozen or crashed."""
        self.standby.promote()
        self.primary, self.standby = self.standby, self.primary

    def rejoin(self) -> None:
        """Build the standby again, from the primary."""
        self.standby.follow(self.primary)

    def fail_over(self) -> None:
        """Crash the primary, promote the standby, and make the old primary its standby."""
        self.primary.crash()
        self.promote()
        self.rejoin()

    def remove(self) -> None:
        """End both servers and remove their data."""
        for member in self.members:
            member.remove()
