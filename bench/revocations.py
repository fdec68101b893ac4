"""Fails if revoking many leased certificates of an RSA-4096 CA stalls a node, grows too fast, or leaves the CRL incomplete.

A stall is the node's CPU time while one request to `sys/health` waits, so no step of its event loop is longer. The table has
the longest stall of all rounds, and the medians of the whole CPU time. Each round has new mounts.
"""

import argparse
import asyncio
import statistics
import sys
import uuid
from contextlib import closing, nullcontext
from typing import Any, Final, NamedTuple

import uvloop
from cryptography import x509

from bench.comparisons.running import positive, say
from bench.fleet.client import Client, for_each
from bench.harness.clusters import ONE_WORKER, Cluster, at_commit, temporary_cluster
from bench.harness.processes import cpu_seconds_of
from bench.reporting import results
from bench.reporting.tables import Table

STALL_MS_MAX: Final = 100
GROWTH_MAX: Final = 12
"""Of the CPU time, for ten times as many leases."""
PROBE_PAUSE_SECONDS: Final = 0.005
"""Keeps the cost of the probes small. It counts as part of the next stall."""
FLUSH_SECONDS: Final = 2
"""The node flushes its state a second after a write. A round pays for its own flushes, and for no others."""
WAYS: Final = {
    "prefix": ("sys/leases/revoke-prefix/{mount}", True),
    "background": ("sys/leases/revoke-prefix/{mount}", False),
    "force": ("sys/leases/revoke-force/{mount}", True),
    "token": ("auth/token/revoke-self", False),
}
"""The path of each request, and whether it waits for the revocations."""


class Round(NamedTuple):
    """The revocation of one mount's leases."""

    cpu_ms: float
    stall_ms: float
    missing: int


def main() -> int:
    """Run the benchmark; return 1 if a bound is exceeded."""
    parser = results.new_parser("bench.revocations", __doc__)
    add = parser.add_argument
    add("--leases", type=positive, default=150, help="the smaller number; the other is tenfold (%(default)s)")
    add("--rounds", type=positive, default=3, help="(%(default)s)")
    add("--ways", nargs="+", choices=WAYS, default=["prefix"], help="to revoke them (prefix)")
    add("--commit", help="measure this commit instead of the work tree")
    return 0 if results.run("revocations", parser.parse_args(), _measure, ONE_WORKER.workers).figures["passed"] else 1


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows, counts = [], (arguments.leases, 10 * arguments.leases)
    with (
        at_commit(arguments.commit, ONE_WORKER.workers) if arguments.commit else nullcontext(ONE_WORKER) as program,
        temporary_cluster(program, size=1, has_tls=True) as cluster,
    ):
        for way in arguments.ways:
            rounds = [uvloop.run(_round(cluster, way, count)) for count in counts * arguments.rounds]
            few_ms, many_ms = (statistics.median(each.cpu_ms for each in rounds[side::2]) for side in (0, 1))
            stall_ms, missing = max(each.stall_ms for each in rounds), sum(each.missing for each in rounds)
            is_within = stall_ms <= STALL_MS_MAX and many_ms <= GROWTH_MAX * few_ms and not missing
            rows.append((way, few_ms, many_ms, many_ms / few_ms, stall_ms, missing, "ok" if is_within else "EXCEEDED"))
    titles = ("way", *(f"{count:,} leases, ms" for count in counts), "ratio", "stall, ms", "not in the CRL", "verdict")
    return {"tables": [Table(titles, rows)], "passed": all(row[-1] == "ok" for row in rows)}


async def _round(cluster: Cluster, way: str, count: int) -> Round:
    (node,), mount = cluster.nodes, uuid.uuid4().hex
    token = cluster.request("POST", "auth/token/create", {}).json()["auth"]["client_token"]
    headers = f"X-Vault-Token: {token}\r\n"
    serials = await _issue(node.api_port, headers, mount, count)
    await asyncio.sleep(FLUSH_SECONDS)
    with closing(Client(node.api_port)) as revoker, closing(Client(node.api_port)) as other:
        for client in (revoker, other):  # Handshakes must not count.
            await client.request("GET", "sys/health", "")
        longest = 0.0
        began = before = cpu_seconds_of(node)
        revoking = asyncio.create_task(_revoke(revoker, headers, way, mount, serials))
        while not revoking.done():
            await asyncio.sleep(PROBE_PAUSE_SECONDS)
            await other.request("GET", "sys/health?standbyok=true", "")
            now = cpu_seconds_of(node)
            longest, before = max(longest, now - before), now
    await asyncio.sleep(FLUSH_SECONDS)
    measured = Round((cpu_seconds_of(node) - began) * 1e3, longest * 1e3, await revoking)
    say(f"{way}, {count:,} leases: {measured.cpu_ms:,.0f} ms, with a stall of {measured.stall_ms:.0f} ms")
    return measured


async def _issue(port: int, headers: str, mount: str, count: int) -> set[int]:
    role = {"allow_any_name": True, "key_type": "ec", "ttl": "1h", "generate_lease": True}
    with closing(Client(port)) as client:
        await client.post(f"sys/mounts/{mount}", headers, {"type": "pki"})
        await client.post(f"{mount}/root/generate/internal", headers, {"common_name": "Bench", "key_bits": 4096})
        await client.post(f"{mount}/roles/any", headers, role)
    serials = set()

    async def issue(client: Client, _: int) -> None:
        issued = await client.post(f"{mount}/issue/any", headers, {"common_name": "www.example.com"})
        serials.add(int(issued["data"]["serial_number"].replace(":", ""), 16))

    await for_each(range(count), issue, port)
    return serials


async def _revoke(client: Client, headers: str, way: str, mount: str, serials: set[int]) -> int:
    """Return the number of certificates that the CRL lacks: at the response, or after two minutes in the background."""
    path, is_awaited = WAYS[way]
    if await client.post(path.format(mount=mount), headers, {"sync": is_awaited}) and is_awaited:
        say("the node has stopped waiting, and revokes the rest in the background")  # Only a 202 has a body.
        is_awaited = False
    for _ in range(1 if is_awaited else 1200):
        crl = x509.load_der_x509_crl(await client.request("GET", f"{mount}/crl", ""))
        if len(crl) >= len(serials):
            break
        await asyncio.sleep(0.1)
    key: Any = x509.load_der_x509_certificate(await client.request("GET", f"{mount}/ca", "")).public_key()
    if not crl.is_signature_valid(key):
        return len(serials)
    return len(serials - {entry.serial_number for entry in crl})


if __name__ == "__main__":
    sys.exit(main())
