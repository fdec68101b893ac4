"""`python -m bench.accounts`: what it costs to lend accounts of a PostgreSQL, on three nodes beside that database.

* **Rates**: credentials, renewals and revocations a second, each beside what the database does alone with the same statement
  and as many connections, in the same round. A revocation counts when the account is gone.
* **Weight** (`--leases`): what that number of leases takes of each node's disk and memory, and how long a node needs until it
  serves again, and until credentials are given again after the leader was killed.
* **Expiry** (`--ending`): the p99 of reads while that number of leases ends within a second, beside the same reads before.

For the last two, `bulk_node.py` creates leases without accounts.
PostgreSQL comes from Debian's packages (`scripts/servers`), wrk by `scripts/bench`.
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import asyncpg
from msgspec import Struct

from bench.harness import load
from bench.harness.bulk_node import LEASES_AT_ONCE
from bench.harness.load import Target, Way
from bench.harness.nodes import CONCLAVE, Cluster, NodeProcess, Program
from bench.harness.preparing import enable
from tests.e2e.processes.load import Connection, Place
from tests.support.servers import PostgresServer, postgres_server

BASE_PORT: Final = 23_900
CONNECTIONS: Final = 16
"""All connections to the database together."""
CLIENTS: Final = 64
CREATION: Final = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';"""
OWN: Final = {
    "credentials": """CREATE ROLE "own-{}" LOGIN PASSWORD 'aB3-aB3-aB3-aB3-aB3x' VALID UNTIL '2100-01-01';""",
    "renewals": """ALTER ROLE "own-{}" VALID UNTIL '2100-01-02';""",
    "revocations": """DROP ROLE "own-{}";""",
}
"""What the database is asked for when it is alone."""
BULK_NODE: Final = Program("conclave", (sys.executable, "-m", "bench.harness.bulk_node", "server"))
INTERRUPTIONS: Final = 5
READ_SECONDS: Final = 5
LEAD_SECONDS: Final = 7.0
"""How long before the leases end the reads are measured that nothing disturbs."""
Job = Callable[[int], Awaitable[None]]


class Pace(Struct, frozen=True):
    """How often a second something was done, through the vault and by the database alone.

    Attributes:
        cpu_microseconds: of all nodes together, each time.
    """

    name: str
    rate: float
    own_rate: float
    cpu_microseconds: float

    @property
    def share(self) -> float:
        """How much of the database's own rate is left."""
        return self.rate / self.own_rate


async def _rate(workers: Sequence[Job], count: int) -> float:
    """Return how often a second workers, who share the numbers below `count`, do their job."""
    numbers = iter(range(count))

    async def work(job: Job) -> None:
        for number in numbers:
            await job(number)

    began = time.perf_counter()
    await asyncio.gather(*map(work, workers))
    return count / (time.perf_counter() - began)


async def _measure_rates(cluster: Cluster, server: PostgresServer, count: int, rounds: int) -> list[Pace]:
    """Return the medians of some rounds, each of which creates and removes `count` accounts."""
    user, password = server.ADMIN
    direct = [
        await asyncpg.connect(
            host="127.0.0.1", port=server.port, user=user, password=password, database="postgres", ssl=False
        )
        for _ in range(CONNECTIONS)
    ]
    leader = cluster.leader
    clients = [Connection() for _ in range(CLIENTS)]
    for client in clients:
        await client.go_to(Place("leader", leader.api_port))
    leases: list[str] = []

    async def ask(client: Connection, method: str, path: str, fields: Any = None) -> Any:
        status, response = await client.request(method, path, fields, cluster.root_token)
        assert status in (200, 204), response
        return response

    async def order(connection: Any, statement: str, number: int) -> None:
        await connection.execute(statement.format(number))

    async def borrow(client: Connection) -> None:
        leases.append((await ask(client, "GET", "database/creds/bench"))["lease_id"])

    jobs: dict[str, Callable[[Connection, int], Awaitable[None]]] = {
        "credentials": lambda client, _: borrow(client),
        "renewals": lambda client, number: ask(client, "PUT", "sys/leases/renew", {"lease_id": leases[number]}),
        "revocations": lambda client, number: ask(client, "PUT", "sys/leases/revoke", {"lease_id": leases[number]}),
    }
    taken: dict[str, list[tuple[float, float, float]]] = {name: [] for name in jobs}
    for _ in range(rounds):
        leases.clear()
        for name, job in jobs.items():
            own_rate = await _rate([partial(order, each, OWN[name]) for each in direct], count)
            before = cluster.usage().cpu_seconds
            rate = await _rate([partial(job, each) for each in clients], count)
            taken[name].append((rate, own_rate, (cluster.usage().cpu_seconds - before) / count * 1e6))
    for each in direct:
        each.terminate()
    return [
        Pace(name, *(statistics.median(rates) for rates in zip(*each, strict=True))) for name, each in taken.items()
    ]


def _configure(cluster: Cluster, server: PostgresServer) -> None:
    enable(cluster)
    cluster.request("POST", "sys/mounts/database", {"type": "database"})
    connection = {
        "plugin_name": "postgresql-database-plugin",
        "connection_url": server.url(),
        "username": server.ADMIN[0],
        "password": server.ADMIN[1],
        "allowed_roles": "*",
        "max_open_connections": CONNECTIONS,
    }
    cluster.request("POST", "database/config/pg", connection)
    _write_role(cluster, "bench", CREATION, 3600)


def _write_role(cluster: Cluster, name: str, statement: str, ttl_seconds: int) -> None:
    fields = {"db_name": "pg", "creation_statements": statement, "default_ttl": ttl_seconds, "max_ttl": 24 * 3600}
    cluster.request("POST", f"database/roles/{name}", fields)


# -- many leases --


def _lend(cluster: Cluster, role: str) -> int:
    """Create many leases of a role, and return their number."""
    cluster.request("POST", f"database/creds/{role}", {})
    return LEASES_AT_ONCE


def _disk_bytes(node: NodeProcess) -> int:
    """Return what a node's state takes; its log has a size of its own, whatever it holds."""
    return sum(file.stat().st_blocks * 512 for file in (node.data / "state").iterdir())


def _weigh(cluster: Cluster, leases: int) -> list[str]:
    """Return what leases take, and how long unsealing and a change of leaders last with them."""
    _write_role(cluster, "empty", "SELECT 1;", 12 * 3600)
    _lend(cluster, "empty")
    few = _interruptions(cluster)
    disk_before = [_disk_bytes(node) for node in cluster.nodes]
    memory_before = [node.usage().resident_bytes for node in cluster.nodes]
    count = 0
    while count < leases:
        count += _lend(cluster, "empty")
    disk = max(_disk_bytes(node) - before for node, before in zip(cluster.nodes, disk_before, strict=True))
    memory = max(
        node.usage().resident_bytes - before for node, before in zip(cluster.nodes, memory_before, strict=True)
    )
    many = _interruptions(cluster)
    return [
        f"{count} leases: {disk / count:.0f} bytes of disk each on a node, {memory / count:.0f} of memory",
        f"a node serves {many[0]:.2f} s after it was unsealed; {few[0]:.2f} s without these leases",
        f"credentials are given {many[1]:.2f} s after the leader was killed; {few[1]:.2f} s without these leases",
    ]


def _interruptions(cluster: Cluster) -> tuple[float, float]:
    """Return the median seconds that unsealing a standby and replacing the leader take."""
    unseals, failovers = zip(*(_interrupt(cluster) for _ in range(INTERRUPTIONS)), strict=True)
    return statistics.median(unseals), statistics.median(failovers)


def _interrupt(cluster: Cluster) -> tuple[float, float]:
    standby = cluster.standbys[0]
    standby.stop()
    standby.start()
    cluster.wait_listening(standby)
    began = time.perf_counter()
    cluster.unseal(standby)
    cluster.wait("the node to serve", lambda: cluster.health(standby) in (200, 429))
    unseal_seconds = time.perf_counter() - began
    cluster.wait("all nodes to vote", lambda: cluster.voters() == len(cluster.nodes))
    leader = cluster.leader
    others = [node for node in cluster.nodes if node is not leader]
    leader.kill()
    began = time.perf_counter()
    cluster.wait("credentials", lambda: any(_gives_credentials(cluster, node) for node in others))
    failover_seconds = time.perf_counter() - began
    cluster.restart(leader)
    return unseal_seconds, failover_seconds


def _gives_credentials(cluster: Cluster, node: NodeProcess) -> bool:
    try:
        return node.request("GET", "database/creds/bench", token=cluster.root_token, seconds_max=10).status == 200
    except OSError:
        return False


def _expire(cluster: Cluster, leases: int) -> list[str]:
    """Return the p99 of reads while leases end within a second, and before."""
    count = 0
    began = time.time()
    seconds = leases / 2000  # until all of them are there, at 2,000 a second at least
    ends_at = began + seconds + LEAD_SECONDS
    while count < leases:
        _write_role(cluster, "ending", "SELECT 1;", max(1, round(ends_at - time.time())))
        count += _lend(cluster, "ending")
    assert time.time() < ends_at - LEAD_SECONDS, "creating the leases took too long for this measurement"
    time.sleep(max(0.0, ends_at - LEAD_SECONDS - time.time()))  # the leases say when
    read = [Target("GET", "secret/data/ready")]

    def p99_ms(seconds: int = READ_SECONDS) -> float:
        return load.run(cluster.leader.address, read, Way(8, seconds), token=cluster.root_token).p99_ms

    before = p99_ms()
    p99_ms(max(1, int(ends_at - time.time())))  # the reads continue until the leases end
    during = p99_ms()
    return [
        f"p99 of reads {during:.1f} ms while {count} leases end, {before:.1f} ms before: {during / before:.1f} times"
    ]


def _lines(paces: Iterable[Pace]) -> list[str]:
    return [
        f"{pace.name}: {pace.rate:.0f} a second, {pace.share:.2f} of the {pace.own_rate:.0f} that the database does alone; "
        f"{pace.cpu_microseconds:.0f} µs of the nodes' processors each"
        for pace in paces
    ]


def main() -> None:
    """Measure what the command line asks for, and print it."""
    parser = argparse.ArgumentParser(prog="python -m bench.accounts", description="Measure accounts of a PostgreSQL.")
    parser.add_argument("--count", type=int, default=2000, help="accounts of a round (2000)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds (3)")
    parser.add_argument("--leases", type=int, default=0, help="also: disk and memory for this number of leases")
    parser.add_argument(
        "--ending", type=int, default=0, help="also: reads while that number of leases ends within a second"
    )
    chosen = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
        postgres_server() as server,
        Cluster(
            BULK_NODE if chosen.leases or chosen.ending else CONCLAVE, Path(directory), base_port=BASE_PORT
        ) as cluster,
    ):
        _configure(cluster, server)
        _say(_lines(asyncio.run(_measure_rates(cluster, server, chosen.count, chosen.rounds))))
        if chosen.ending:
            _say(_expire(cluster, chosen.ending))
        if chosen.leases:
            _say(_weigh(cluster, chosen.leases))


def _say(lines: list[str]) -> None:
    print("\n".join(lines), flush=True)


if __name__ == "__main__":
    main()
