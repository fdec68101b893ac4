"""Writes beside 1,000 subscribers of other paths, against writes to a cluster that records no events."""

import contextlib
import resource
import socket
from typing import Final

from bench.harness.clusters import Cluster, NotReady, temporary_cluster
from bench.harness.load import Target
from bench.observing.rounds import Plan, Ratio, Side, compare
from tests.support.harness import Node

SUBSCRIBERS: Final = 1_000
WRITES: Final = (Target("POST", "secret/data/written/{n}", '{"data":{"password":"0123456789abcdef"}}', count=1_000),)
_POLICY: Final = """
path "sys/events/subscribe/*" { capabilities = ["read"] }
path "secret/*" {
  capabilities          = ["list", "subscribe"]
  subscribe_event_types = ["*"]
}
"""


def measure(plan: Plan) -> list[Ratio]:
    """Return the cost of recording and of the subscribers together. Each has its own token and pattern."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with (
        temporary_cluster(plan.program) as off,
        temporary_cluster(plan.program) as on,
        contextlib.ExitStack() as stack,
    ):
        _, tokens = prepare(off, SUBSCRIBERS), prepare(on, SUBSCRIBERS)
        streams = [
            stack.enter_context(subscribed(on.nodes[number % len(on.nodes)], token, f"secret/data/other/{number}/*"))
            for number, token in enumerate(tokens)
        ]
        name = f"kv writes beside {SUBSCRIBERS:,} subscribers of other paths"
        ratios = compare(name, Side(off, WRITES), Side(on, WRITES), plan)
        for number, stream in enumerate(streams):  # A subscriber that was disconnected would have cost nothing.
            on.request("POST", f"secret/data/other/{number}/end", {"data": {"k": "v"}})
            _read_until(stream, b"/end")
    return ratios


def prepare(cluster: Cluster, count: int) -> list[str]:
    """Mount kv at secret/, and return tokens that may subscribe to it."""
    leader = cluster.leader()
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    cluster.request("PUT", "sys/policies/acl/subscriber", {"policy": _POLICY})
    made = (
        cluster.request("POST", "auth/token/create", {"policies": ["subscriber"]}, node=leader) for _ in range(count)
    )
    return [each.json()["auth"]["client_token"] for each in made]


def subscribed(node: Node, token: str, pattern: str) -> socket.socket:
    """Return a connection whose stream of server-sent events has started."""
    stream = socket.create_connection(("127.0.0.1", node.api_port), timeout=30)
    stream.sendall(
        f"GET /v1/sys/events/subscribe/kv*?path={pattern} HTTP/1.1\r\n"
        f"Host: conclave\r\nAccept: text/event-stream\r\nX-Vault-Token: {token}\r\n\r\n".encode()
    )
    if not (head := _read_until(stream, b"\r\n\r\n")).startswith(b"HTTP/1.1 200"):
        stream.close()
        raise NotReady(f"{node.name} refused a subscriber: {head!r}")
    return stream


def _read_until(stream: socket.socket, mark: bytes) -> bytes:
    received = b""
    while mark not in received:
        if not (piece := stream.recv(65_536)):
            raise NotReady(f"a stream has ended: {received[-200:]!r}")
        received += piece
    return received
