"""The CPU time of one node for a report over many mounts, and for a page among many entities."""

import asyncio
import statistics
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final

import msgspec
import uvloop

from bench.comparisons.running import say
from bench.fleet.client import Client, for_each
from bench.harness.clusters import ONE_WORKER, Cluster, temporary_cluster, temporary_clusters
from bench.harness.load import LoadFailed
from bench.harness.processes import cpu_seconds_of

RULES_PER_POLICY: Final = 10
PAGE_ENTITIES: Final = 100
_CURSORS: Final = [f"{number:02x}" for number in range(0, 0x80, 8)]
"""The starts of the pages in a round. Ids are random and hexadecimal, so half of the entities follow the last one."""


def report_stalls(mounts: int, rules: int, rounds: int) -> tuple[float, float]:
    """Return the longest stall during a report, in milliseconds: for rules with `+`, and for rules with a name instead."""
    with temporary_cluster(ONE_WORKER, size=1, has_tls=True) as cluster:
        _post_all(cluster, ((f"sys/mounts/team{number}", {"type": "kv-v2"}) for number in range(mounts)))
        tokens = [_token_with_rules(cluster, segment, mounts, rules) for segment in ("+", "prod")]
        return _medians(tokens, partial(_stall_ms, cluster), rounds)


def _token_with_rules(cluster: Cluster, segment: str, mounts: int, count: int) -> tuple[str, str]:
    """Return a token, and the name of a further policy that only this token has."""
    rules = [
        f'path "team{number % mounts}/data/{segment}/app{number}/*" {{ capabilities = ["read", "list"] }}'
        for number in range(count)
    ]
    own = segment.replace("+", "plus")
    policies = {
        f"{own}-{start}": "\n".join(rules[start : start + RULES_PER_POLICY])
        for start in range(0, count, RULES_PER_POLICY)
    }
    _post_all(cluster, ((f"sys/policies/acl/{name}", {"policy": text}) for name, text in policies.items()))
    created = cluster.request("POST", "auth/token/create", {"policies": [own, *policies]})
    return msgspec.json.decode(created.body)["auth"]["client_token"], own


def _stall_ms(cluster: Cluster, subject: tuple[str, str], number: int) -> float:
    """Change one of the token's policies first, so that the report also pays for compiling its rules."""
    token, policy = subject
    text = f'path "round/{number}" {{ capabilities = ["read"] }}'
    cluster.request("POST", f"sys/policies/acl/{policy}", {"policy": text})
    return uvloop.run(_longest_wait_ms(cluster, token))


async def _longest_wait_ms(cluster: Cluster, token: str) -> float:
    """Return the most CPU time that the node spent while one request for its health waited."""
    (node,) = cluster.nodes
    with closing(Client(node.api_port)) as reporter, closing(Client(node.api_port)) as other:
        for client in (reporter, other):  # Handshakes must not count.
            await client.request("GET", "sys/health", "")
        longest, before = 0.0, cpu_seconds_of(node)
        report = asyncio.create_task(reporter.request("GET", "sys/reports/findings", _headers(token)))
        while not report.done():
            await other.request("GET", "sys/health", "")
            now = cpu_seconds_of(node)
            longest, before = max(longest, now - before), now
        await report
    return longest * 1e3


def page_costs(entities: int, rounds: int) -> tuple[float, float]:
    """Return the CPU time of a page in milliseconds: among this many entities, and among a tenth of them."""
    with temporary_clusters([ONE_WORKER] * 2, size=1, has_tls=True) as clusters:
        for cluster, count in zip(clusters, (entities, entities // 10), strict=True):
            _post_all(cluster, (("identity/entity", {"name": f"person-{number}"}) for number in range(count)))
        return _medians(clusters, lambda cluster, _: uvloop.run(_page_ms(cluster)), rounds)


async def _page_ms(cluster: Cluster) -> float:
    (node,) = cluster.nodes
    with closing(Client(node.api_port)) as client:
        await client.request("GET", "sys/health", "")
        before = cpu_seconds_of(node)
        for after in _CURSORS:
            path = f"identity/entity/id?list=true&limit={PAGE_ENTITIES}&after={after}"
            page = msgspec.json.decode(await client.request("GET", path, _headers(cluster.token)))["data"]
            if len(page["key_info"]) != PAGE_ENTITIES:
                raise LoadFailed(f"a page has {len(page['key_info'])} entities; --entities must be at least 3000")
        return (cpu_seconds_of(node) - before) / len(_CURSORS) * 1e3


def _medians[T](subjects: Sequence[T], measure: Callable[[T, int], float], rounds: int) -> tuple[float, float]:
    """Measure two subjects in alternating order. A first round fills the caches, and does not count."""
    figures: tuple[list[float], list[float]] = [], []
    for number in range(1 + rounds):
        for side in (0, 1) if number % 2 else (1, 0):
            figures[side].append(measure(subjects[side], number))
        say(f"round {number}: {figures[0][-1]:.2f} ms against {figures[1][-1]:.2f} ms")
    return statistics.median(figures[0][1:]), statistics.median(figures[1][1:])


def _post_all(cluster: Cluster, writes: Iterable[tuple[str, Any]]) -> None:
    headers = _headers(cluster.token)
    uvloop.run(for_each(writes, lambda client, each: client.post(each[0], headers, each[1]), cluster.leader().api_port))


def _headers(token: str) -> str:
    return f"X-Vault-Token: {token}\r\n"
