"""Rare events: a leader fails, a node returns, a node with many leases is unsealed.

Each is repeated for the programs alternately; the results are the median and the maximum in seconds.
"""

import signal
import statistics
import time
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from bench.harness import load
from bench.harness.clusters import Cluster
from bench.harness.load import LoadOptions, Target
from tests.support.harness import Node, free_ports

ATTEMPT_SECONDS_MAX: Final = 1.0
PAUSE_SECONDS: Final = 0.005
WAIT_SECONDS_MAX: Final = 60.0
STEADY_SECONDS: Final = 1.0
"""Pause between two rounds."""
LEASES_CONNECTIONS: Final = 64
LEASES_SECONDS: Final = 2


class EventDuration(Struct, frozen=True):
    """The duration of an event with one program, in seconds."""

    name: str
    program: str
    median_seconds: float
    worst_seconds: float
    rounds: int


def fail_over(clusters: Sequence[Cluster], rounds: int, say: Callable[[str], None]) -> list[EventDuration]:
    """Kill the leader `rounds` times; measure the time until a write on another node, and until the node is back."""
    gaps: list[list[float]] = [[] for _ in clusters]
    returns: list[list[float]] = [[] for _ in clusters]
    for _ in range(rounds):
        for which, cluster in enumerate(clusters):
            gap, back = _kill_leader(cluster)
            gaps[which].append(gap)
            returns[which].append(back)
    durations = [
        *_summarise("leader killed, until a write is accepted", clusters, gaps),
        *_summarise("killed node started, until it serves", clusters, returns),
    ]
    for each in durations:
        say(f"{each.name}: {each.program} {each.median_seconds:.2f} s")
    return durations


def _kill_leader(cluster: Cluster) -> tuple[float, float]:
    leader, standby = cluster.leader(), cluster.standbys()[0]
    time.sleep(STEADY_SECONDS)  # a measurement needs real time
    _write_until_done(cluster, standby)
    leader.end()
    gap = _write_until_done(cluster, standby)
    began = time.monotonic()
    cluster.restart(leader)
    back = time.monotonic() - began
    if not leader.storage:  # On a store, nodes do not vote, and Vault reports no index.
        cluster.wait("all nodes to vote", lambda: cluster.voters() == len(cluster.nodes))
    return gap, back


def _write_until_done(cluster: Cluster, node: Node) -> float:
    """Repeat a write on one node until it is accepted, and return the seconds."""
    began = time.monotonic()
    while True:
        try:
            response = node.exchange(
                "POST",
                "secret/data/failover",
                {"data": {"k": "v"}},
                token=cluster.token,
                seconds_max=ATTEMPT_SECONDS_MAX,
            )
        except OSError:
            response = None
        elapsed = time.monotonic() - began
        if response is not None and response.status < 300:  # a redirect to a dead leader is not a success
            return elapsed
        if elapsed > WAIT_SECONDS_MAX:
            raise load.LoadFailed(f"no write was accepted within {WAIT_SECONDS_MAX:.0f} s after the leader was killed")
        time.sleep(PAUSE_SECONDS)


def restart_on_other_ports(cluster: Cluster, rounds: int, say: Callable[[str], None]) -> EventDuration:
    """Kill all nodes, and start and unseal them on other ports, once per round; measure the time until a write.

    Raises:
        LoadFailed: earlier data is missing.
    """
    seconds = []
    for number in range(rounds):
        cluster.request("POST", "secret/data/moved", {"data": {"k": str(number)}})
        for node in cluster.nodes:
            node.end()
            node.api_port, node.cluster_port = free_ports(2)
        cluster.configure(retry_join=cluster.nodes)
        began = time.monotonic()
        for node in cluster.nodes:
            node.launch()
        for node in cluster.nodes:
            node.wait_listening()
            cluster.enter_key(node)
        _write_until_done(cluster, cluster.nodes[0])
        seconds.append(time.monotonic() - began)
        for node in cluster.nodes:
            if cluster.request("GET", "secret/data/moved", node=node).json()["data"]["data"] != {"k": str(number)}:
                raise load.LoadFailed(f"{node.name} has lost what was written before it was moved")
    (duration,) = _summarise("all killed, started on other ports, until a write is accepted", [cluster], [seconds])
    say(f"{duration.name}: {duration.median_seconds:.2f} s")
    return duration


def unseal(clusters: Sequence[Cluster], leases: int, rounds: int, say: Callable[[str], None]) -> list[EventDuration]:
    """Create this many leases on single-node clusters, then restart and unseal them alternately; see `unseal_with_leases`."""
    seconds: list[list[float]] = [[] for _ in clusters]
    for number in range(rounds):
        for which, cluster in enumerate(clusters):
            seconds[which].append(unseal_with_leases(cluster, leases if number else 0, leases))
    durations = _summarise(f"unsealed with {leases:,} leases, until it serves", clusters, seconds)
    for each in durations:
        say(f"{each.name}: {each.program} {each.median_seconds:.2f} s")
    return durations


def _summarise(name: str, clusters: Sequence[Cluster], seconds: Sequence[Sequence[float]]) -> list[EventDuration]:
    return [
        EventDuration(name, cluster.program.name, statistics.median(each), max(each), len(each))
        for cluster, each in zip(clusters, seconds, strict=True)
    ]


def unseal_with_leases(cluster: Cluster, held: int, leases: int) -> float:
    """Create leases on a single-node cluster, which already has `held` of them; restart it; return the seconds to unseal it.

    The time from the unseal key to the first response to an authenticated request.
    """
    token = Target("POST", "auth/token/create", '{"ttl":"24h","policies":["default"]}')
    while held < leases:
        options = LoadOptions(LEASES_CONNECTIONS, LEASES_SECONDS)
        held += load.run(cluster.leader().address, [token], options, token=cluster.token).requests
    node = cluster.nodes[0]
    node.end(signal.SIGTERM)
    node.start()
    began = time.monotonic()
    cluster.enter_key(node)

    def serves() -> bool:
        try:
            return node.exchange("GET", "auth/token/lookup-self", token=cluster.token, seconds_max=5).status == 200
        except OSError:
            return False

    cluster.wait("the node to serve", serves, WAIT_SECONDS_MAX)
    return time.monotonic() - began
