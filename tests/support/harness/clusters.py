"""Nodes that form one cluster, on Raft or on an external store, and the steps of their operator."""

import contextlib
import signal
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Self

from tests.support.harness.clients import wait_until
from tests.support.harness.nodes import Node

ONE_SHARE = {"secret_shares": 1, "secret_threshold": 1}


class Cluster:
    """Nodes with the same settings (see `Node`), not started yet. The end of `with` kills them, and checks their logs."""

    def __init__(self, directory: Path, names: Iterable[str] = "abc", **settings: Any) -> None:
        self.directory = directory
        self.nodes = [Node(directory, name, **settings) for name in names]
        self.key = self.token = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_details: object) -> None:
        self.stop()
        _, traceback, rest = self.logs().partition("Traceback")
        assert kind or not traceback, traceback + rest[:5000]

    def configure(self, **changes: Any) -> None:
        for node in self.nodes:
            node.configure(**changes)

    def start(self, kv_version: int = 2) -> None:
        """Form the cluster, and mount kv at secret/."""
        self.form()
        mount = "POST", "sys/mounts/secret", {"type": "kv", "options": {"version": str(kv_version)}}, self.token
        wait_until(lambda: self.leader().request(*mount)[0] in (204, 400), "kv is mounted")  # 400 may follow a 503.

    def form(self) -> None:
        """Start, initialise, join and unseal the nodes."""
        self.start_nodes()
        self.initialize()
        first, *others = self.nodes
        if first.storage:
            self.unseal(*others)
            return
        for node in others:
            self.join(node, first)
        wait_until(lambda: self.voters() == len(self.nodes), "all nodes vote")

    def start_nodes(self, nodes: Iterable[Node] | None = None) -> None:
        """Start these nodes, or all, at the same time, and wait until they respond."""
        nodes = list(self.nodes if nodes is None else nodes)
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_listening()

    def stop(self, number: signal.Signals = signal.SIGKILL) -> None:
        self.at_once(lambda node: node.end(number))

    def restart_nodes(self) -> None:
        """Kill and start all nodes, without entering the key."""
        self.stop()
        self.start_nodes()

    def initialize(self) -> None:
        """Make the first node, which has been started, a cluster of its own, unsealed."""
        first = self.nodes[0]
        shares = {"recovery_shares": 1, "recovery_threshold": 1} if first.seal else ONE_SHARE
        made = self.insist(first, "PUT", "sys/init", shares)
        self.key, self.token = made["recovery_keys_base64" if first.seal else "keys_base64"][0], made["root_token"]
        self.unseal(first)
        self.leader()

    def join(self, node: Node, through: Node) -> None:
        """Let a new node become a member, and unseal it."""
        trust = {"leader_ca_cert": through.tls.file.read_text()} if through.tls else {}
        status, response = node.request("PUT", "sys/storage/raft/join", {"leader_api_addr": through.address, **trust})
        assert status == 200, response
        self.unseal(node)

    def unseal(self, *nodes: Node) -> None:
        """Enter the key at the nodes without an automatic seal, and wait until all serve."""
        for node in nodes:
            if not node.seal:
                self.enter_key(node)
        for node in nodes:
            self.wait_serving(node)

    def enter_key(self, node: Node) -> None:
        """A node on a store accepts the key only once it has loaded the state."""
        enter = partial(node.request, "PUT", "sys/unseal", {"key": self.key})
        wait_until(lambda: enter()[0] == 200 or not node.storage, f"{node.name} accepts the key")

    def voters(self) -> int:
        """Return how many members vote, as the leader knows."""
        status, response = self.leader().request("GET", "sys/storage/raft/configuration", token=self.token)
        return sum(each["voter"] for each in response["data"]["config"]["servers"]) if status == 200 else 0

    def wait_caught_up(self, node: Node) -> None:
        """Wait until a node, sealed or not, holds what the leader had committed a moment ago, as the leader knows."""
        if node.storage and node.status().get("sealed"):
            return  # It reports no index, and no other node depends on it.
        field = "raft_applied_index" if node.storage else "raft_committed_index"
        index = wait_until(lambda: _index(self.leader(), field), "the leader reports its index")
        wait_until(lambda: self._last_index(node) >= index, f"{node.name} has caught up")

    def _last_index(self, node: Node) -> int:
        if node.storage:
            return _index(node, "raft_applied_index")
        status, response = self.leader().request("GET", "sys/storage/raft/autopilot/state", token=self.token)
        servers = response["data"]["servers"] if status == 200 else {}
        return int(servers[node.name]["last_index"]) if node.name in servers else 0

    def wait_serving(self, node: Node) -> None:
        """Wait until a node answers requests."""
        wait_until(lambda: node.request("GET", "sys/health?standbyok=true")[0] in (200, 472), f"{node.name} serves")

    def wait_whole(self) -> None:
        """Wait until every node serves, votes, and has caught up."""
        for node in self.nodes:
            self.wait_serving(node)
        wait_until(lambda: self.nodes[0].storage or self.voters() == len(self.nodes), "all nodes vote")
        for node in self.nodes:
            self.wait_caught_up(node)

    def leader(self) -> Node:
        found: Node = wait_until(
            lambda: next((node for node in self.alive() if node.is_active()), None), "somebody leads"
        )
        return found

    def step_down(self, node: Node, through: Node | None = None) -> None:
        """Let any other node lead; `through` is a standby that gets the request instead of the node.

        If a process stalls during a step-down, the same node can win the election again. On a store, a standby
        redirects until it has connected to the leader.
        """

        def another_leads() -> bool:
            if self.leader() is node:
                status, response = (through or node).request("PUT", "sys/step-down", token=self.token)
                assert status in (0, 204, 307, 503), f"a step-down got the status {status}: {response}"
            return self.leader() is not node

        wait_until(another_leads, f"{node.name} has handed over")

    def standbys(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.alive() if node is not leader]

    def alive(self) -> list[Node]:
        return [node for node in self.nodes if node.is_running]

    def insist(self, node: Node, method: str, path: str, body: Any = None) -> Any:
        """Repeat a request while the node is unavailable, and return its successful response."""

        def attempt() -> list[Any]:
            status, response = node.request(method, path, body, self.token)
            assert status in (0, 200, 204, 503), f"{node.name} answered {status} to {path}: {response}"
            return [response] if status in (200, 204) else []

        return wait_until(attempt, f"{node.name} serves {path}")[0]

    def write(self, node: Node, path: str, **data: Any) -> tuple[int, Any]:
        return node.request("POST", f"secret/data/{path}", {"data": data}, self.token)

    def read(self, node: Node, path: str) -> Any:
        status, response = node.request("GET", f"secret/data/{path}", token=self.token)
        assert status == 200, response
        return response["data"]["data"]

    def get(self, node: Node, path: str) -> Any:
        """Return the data at any path."""
        return self.insist(node, "GET", path)["data"]

    def at_once(self, work: Callable[[Node], Any]) -> list[Any]:
        """Return the result of `work` for each node."""
        with ThreadPoolExecutor() as threads:
            return list(threads.map(work, self.nodes))

    def logs(self) -> str:
        return "".join(node.log.read_text() for node in self.nodes if node.log.exists())


def _index(node: Node, field: str) -> int:
    return int((node.request("GET", "sys/leader")[1] or {}).get(field, 0))


@contextlib.contextmanager
def started(directory: Path, names: Iterable[str] = "abc", **settings: Any) -> Iterator[Cluster]:
    """Yield an unsealed cluster with kv-v2 at secret/, and kill it. Its logs may have tracebacks."""
    cluster = Cluster(directory, names, **settings)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
