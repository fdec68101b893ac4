"""The cost of dynamic PostgreSQL credentials, on three nodes with the database on the same machine.

* **Rates**: credentials, renewals and revocations per second, each beside PostgreSQL alone with the same statement and as
  many connections, in the same round. A revocation counts when the account is gone.
* **Leases** (`--leases`): the disk and memory that this many leases take on a node, and their effect on unseal and failover.
* **Expiry** (`--expiring`): the p99 of reads while this many leases expire within a second, and before.

For the last two, `harness/bulk_node.py` creates leases without accounts.
"""

import argparse
import asyncio
import signal
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

import asyncpg

from bench.harness import load
from bench.harness.bulk_node import LEASES_AT_ONCE
from bench.harness.clusters import CONCLAVE, Cluster, Program, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import enable
from bench.harness.processes import usage_of_node
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.e2e.processes.load import Connection, Place
from tests.support.harness import Node
from tests.support.servers import PostgresServer, postgres_server

CONNECTIONS: Final = 16
"""All connections to the database together."""
CLIENTS: Final = 64
CREATION: Final = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';"""
OWN: Final = {
    "credentials": """CREATE ROLE "own-{}" LOGIN PASSWORD 'aB3-aB3-aB3-aB3-aB3x' VALID UNTIL '2100-01-01';""",
    "renewals": """ALTER ROLE "own-{}" VALID UNTIL '2100-01-02';""",
    "revocations": """DROP ROLE "own-{}";""",
}
"""The statements for PostgreSQL alone."""
BULK_NODE: Final = Program("conclave", (sys.executable, "-m", "bench.harness.bulk_node"))
INTERRUPTIONS: Final = 5
READ_SECONDS: Final = 5
LEAD_SECONDS: Final = 7.0
"""The undisturbed reads are measured this long before the leases expire."""
Job = Callable[[int], Awaitable[None]]


async def _rate(workers: Sequence[Job], count: int) -> float:
    """Return the jobs per second of workers that share the numbers below `count`."""
    numbers = iter(range(count))

    async def work(job: Job) -> None:
        for number in numbers:
            await job(number)

    began = time.perf_counter()
    await asyncio.gather(*map(work, workers))
    return count / (time.perf_counter() - began)


async def _measure_rates(cluster: Cluster, server: PostgresServer, count: int, rounds: int) -> Table:
    """Return the medians of some rounds, each of which creates and removes `count` accounts."""
    user, password = server.ADMIN
    direct = [
        await asyncpg.connect(
            host="127.0.0.1", port=server.port, user=user, password=password, database="postgres", ssl=False
        )
        for _ in range(CONNECTIONS)
    ]
    leader = cluster.leader()
    clients = [Connection() for _ in range(CLIENTS)]
    for client in clients:
        await client.go_to(Place("leader", leader.api_port))
    leases: list[str] = []

    async def request(client: Connection, method: str, path: str, fields: Any = None) -> Any:
        status, response = await client.request(method, path, fields, cluster.token)
        assert status in (200, 204), response
        return response

    async def execute(connection: Any, statement: str, number: int) -> None:
        await connection.execute(statement.format(number))

    async def issue(client: Connection) -> None:
        leases.append((await request(client, "GET", "database/creds/bench"))["lease_id"])

    jobs: dict[str, Callable[[Connection, int], Awaitable[None]]] = {
        "credentials": lambda client, _: issue(client),
        "renewals": lambda client, number: request(client, "PUT", "sys/leases/renew", {"lease_id": leases[number]}),
        "revocations": lambda client, number: request(client, "PUT", "sys/leases/revoke", {"lease_id": leases[number]}),
    }
    taken: dict[str, list[tuple[float, float, float]]] = {name: [] for name in jobs}
    for _ in range(rounds):
        leases.clear()
        for name, job in jobs.items():
            own_rate = await _rate([partial(execute, each, OWN[name]) for each in direct], count)
            before = cluster.usage().cpu_seconds
            rate = await _rate([partial(job, each) for each in clients], count)
            taken[name].append((rate, own_rate, (cluster.usage().cpu_seconds - before) / count * 1e6))
    for each in direct:
        each.terminate()
    rows = [(name, *map(statistics.median, zip(*each, strict=True))) for name, each in taken.items()]
    return Table(("operation", "per s", "PostgreSQL alone", "CPU, µs"), rows)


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


def _create_leases(cluster: Cluster, role: str) -> int:
    """Create many leases of a role, and return their number."""
    cluster.request("POST", f"database/creds/{role}", {})
    return LEASES_AT_ONCE


def _disk_bytes(node: Node) -> int:
    """Return the size of a node's state; the size of its log does not depend on the leases."""
    return sum(file.stat().st_blocks * 512 for file in (node.data / "state").iterdir())


def _measure_leases(cluster: Cluster, leases: int) -> Table:
    """Return the disk and memory per lease, and the duration of unseal and failover with them."""
    _write_role(cluster, "empty", "SELECT 1;", 12 * 3600)
    _create_leases(cluster, "empty")
    few = _interruptions(cluster)
    disk_before = [_disk_bytes(node) for node in cluster.nodes]
    memory_before = [usage_of_node(node).resident_bytes for node in cluster.nodes]
    count = 0
    while count < leases:
        count += _create_leases(cluster, "empty")
    disk = max(_disk_bytes(node) - before for node, before in zip(cluster.nodes, disk_before, strict=True))
    memory = max(
        usage_of_node(node).resident_bytes - before for node, before in zip(cluster.nodes, memory_before, strict=True)
    )
    many = _interruptions(cluster)
    rows: list[Row] = [
        ("disk per lease on a node, bytes", None, disk / count),
        ("memory per lease, with the mapped state file, bytes", None, memory / count),
        ("unsealed, until it serves, ms", few[0] * 1e3, many[0] * 1e3),
        ("leader killed, until credentials are issued, ms", few[1] * 1e3, many[1] * 1e3),
    ]
    return Table(("figure", "few leases", f"{count:,} leases"), rows)


def _interruptions(cluster: Cluster) -> tuple[float, float]:
    """Return the median seconds that unsealing a standby and replacing the leader take."""
    unseals, failovers = zip(*(_interrupt(cluster) for _ in range(INTERRUPTIONS)), strict=True)
    return statistics.median(unseals), statistics.median(failovers)


def _interrupt(cluster: Cluster) -> tuple[float, float]:
    standby = cluster.standbys()[0]
    standby.end(signal.SIGTERM)
    standby.start()
    began = time.perf_counter()
    cluster.enter_key(standby)
    cluster.wait("the node to serve", lambda: standby.health() in (200, 429))
    unseal_seconds = time.perf_counter() - began
    cluster.wait("all nodes to vote", lambda: cluster.voters() == len(cluster.nodes))
    leader = cluster.leader()
    others = [node for node in cluster.nodes if node is not leader]
    leader.end()
    began = time.perf_counter()
    cluster.wait("credentials", lambda: any(_issues_credentials(cluster, node) for node in others))
    failover_seconds = time.perf_counter() - began
    cluster.restart(leader)
    return unseal_seconds, failover_seconds


def _issues_credentials(cluster: Cluster, node: Node) -> bool:
    try:
        return node.exchange("GET", "database/creds/bench", token=cluster.token, seconds_max=10).status == 200
    except OSError:
        return False


def _expire(cluster: Cluster, leases: int) -> Table:
    """Return the p99 of reads while leases expire within a second, and before."""
    count = 0
    began = time.time()
    seconds = leases / 2000  # until all of them are there, at 2,000 a second at least
    expires_at = began + seconds + LEAD_SECONDS
    while count < leases:
        _write_role(cluster, "expiring", "SELECT 1;", max(1, round(expires_at - time.time())))
        count += _create_leases(cluster, "expiring")
    assert time.time() < expires_at - LEAD_SECONDS, "creating the leases took too long for this measurement"
    time.sleep(max(0.0, expires_at - LEAD_SECONDS - time.time()))  # the leases say when
    read = [Target("GET", "secret/data/ready")]

    def p99_ms(seconds: int = READ_SECONDS) -> float:
        return load.run(cluster.leader().address, read, LoadOptions(8, seconds), token=cluster.token).p99_ms

    before = p99_ms()
    p99_ms(max(1, int(expires_at - time.time())))  # the reads continue until the leases expire
    during = p99_ms()
    return Table(("kv reads", "p99, ms", "before"), [(f"while {count:,} leases expire at once", during, before)])


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    program = BULK_NODE if arguments.leases or arguments.expiring else CONCLAVE
    with postgres_server() as server, temporary_cluster(program) as cluster:
        _configure(cluster, server)
        tables = [asyncio.run(_measure_rates(cluster, server, arguments.count, arguments.rounds))]
        if arguments.expiring:
            tables.append(_expire(cluster, arguments.expiring))
        if arguments.leases:
            tables.append(_measure_leases(cluster, arguments.leases))
    return {"tables": tables}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.accounts", __doc__)
    parser.add_argument("--count", type=int, default=2000, help="accounts of a round (2000)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds (3)")
    parser.add_argument("--leases", type=int, default=0, help="also: disk and memory for this many leases")
    parser.add_argument("--expiring", type=int, default=0, help="also: reads while this many leases expire at once")
    results.run("accounts", parser.parse_args(), _measure, CONCLAVE.workers)


if __name__ == "__main__":
    main()
