"""Starting real nodes on free loopback ports, talking HTTP to them, and stopping them whatever happens."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.harness.ports import free_ports

WAIT_SECONDS_MAX = 30.0
POLL_SECONDS = 0.01
RAFT_STORAGE = """\
storage "raft" {{
  path    = "{directory}/data-{name}"
  node_id = "{name}"
}}
"""
CONFIG = """\
{storage}\
listener "tcp" {{
  address         = "127.0.0.1:{api_port}"
  cluster_address = "127.0.0.1:{cluster_port}"
  tls_disable     = true
}}
api_addr     = "http://127.0.0.1:{api_port}"
cluster_addr = "https://127.0.0.1:{known_port}"
unsafe_allow_api_audit_creation = true
"""


def conclave(*arguments: str) -> list[str]:
    """Return the command that runs ours, with every warning an error."""
    return [sys.executable, "-W", "error", "-m", "conclave", *arguments]


def wait_until(
    condition: Callable[[], Any], what: str, seconds_max: float = WAIT_SECONDS_MAX, poll_seconds: float = POLL_SECONDS
) -> Any:
    """Poll until a condition holds, and return what it gave."""
    deadline = time.monotonic() + seconds_max
    while True:
        value = condition()
        if value:
            return value
        assert time.monotonic() < deadline, f"{seconds_max} s passed before {what}"
        time.sleep(poll_seconds)  # another process: there is nothing else to wait on


def ask(
    connection: http.client.HTTPConnection, method: str, path: str, body: Any = None, token: str = ""
) -> tuple[int, Any]:
    """Send one request on a connection and close that; status 0 means that nobody answered."""
    try:
        headers = {"X-Vault-Token": token} if token else {}
        connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read()
        return response.status, json.loads(text) if text else None
    except (OSError, http.client.HTTPException):
        return 0, None
    finally:
        connection.close()


class Node:
    """One node.

    Args:
        directory: for its configuration, log and data.
        name: its id in the cluster.
        known_port: the cluster port that it names to its peers, if something stands between them and the node.
        more_environment: variables for its process beside our own.
        program: the command of another server than ours.
    """

    def __init__(
        self,
        directory: Path,
        name: str,
        *,
        known_port: int = 0,
        more_environment: Mapping[str, str] | None = None,
        program: Sequence[str] = (),
    ) -> None:
        self.directory = directory
        self.name = name
        self.program = program or conclave()
        self.api_port, self.cluster_port = free_ports(2)
        self.config = directory / f"{name}.hcl"
        self.config.write_text(
            CONFIG.format(
                storage=self._storage_block(),
                api_port=self.api_port,
                cluster_port=self.cluster_port,
                known_port=known_port or self.cluster_port,
            )
        )
        self.log = directory / f"{name}.log"
        self.more_environment = more_environment or {}
        self.working_directory: Path | None = None
        self.process: subprocess.Popen[bytes] | None = None

    def _storage_block(self) -> str:
        return RAFT_STORAGE.format(directory=self.directory, name=self.name)

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.api_port}"

    @property
    def data(self) -> Path:
        return self.directory / f"data-{self.name}"

    @property
    def state(self) -> Path:
        return self.data / "state"

    def start(self, umask: int = 0o022) -> None:
        """Start the process and wait until it answers."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.program, "server", f"-config={self.config}"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **self._variables()},
                cwd=self.working_directory,
                umask=umask,
                start_new_session=True,
            )
        wait_until(self._responds, f"{self.name} responds:\n{self.log.read_text()}")

    def _variables(self) -> dict[str, str]:
        """One process starts sooner, so a node has workers only if its test asks for them."""
        is_set = "VAULT_WORKERS" in os.environ or "\nworkers =" in self.config.read_text()
        return {**({} if is_set else {"VAULT_WORKERS": "1"}), **self.more_environment}

    def _responds(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.log.read_text()
        return self.request("GET", "sys/seal-status")[0] == 200

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def end(self, number: signal.Signals = signal.SIGKILL) -> int:
        """Send a signal, wait for the end, and return the exit code."""
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            self.process.send_signal(number)
        return self.process.wait(WAIT_SECONDS_MAX)

    def request(
        self, method: str, path: str, body: Any = None, token: str = "", seconds_max: float = 20
    ) -> tuple[int, Any]:
        """Send one request; status 0 means that nobody answered."""
        connection = http.client.HTTPConnection("127.0.0.1", self.api_port, timeout=seconds_max)
        return ask(connection, method, path, body, token)

    def health(self) -> int:
        return self.request("GET", "sys/health", seconds_max=2)[0]

    def conditions(self) -> dict[str, str]:
        """Return the message of each condition that the node reports, by name."""
        response = self.request("GET", "sys/health")[1] or {}
        return {each["name"]: each["message"] for each in response.get("conditions", ())}


class Cluster:
    """Three nodes, unsealed, with kv-v2 at secret/."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.nodes = [Node(directory, name) for name in ("a", "b", "c")]
        self.key = self.token = ""

    def start(self, umask: int = 0o022) -> None:
        for node in self.nodes:
            node.start(umask)
        self.initialize()
        self._gather()
        status, response = self.nodes[0].request(
            "POST", "sys/mounts/secret", {"type": "kv", "options": {"version": "2"}}, self.token
        )
        assert status == 204, response

    def _gather(self) -> None:
        first, *others = self.nodes
        for node in others:
            self.join(node, first)
        wait_until(lambda: self.voters() == len(self.nodes), "all nodes vote")

    def initialize(self) -> None:
        """Make the first node, which has been started, a cluster of its own, unsealed."""
        first = self.nodes[0]
        status, made = first.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        assert status == 200, made
        self.key, self.token = made["keys_base64"][0], made["root_token"]
        self.unseal(first)

    def unseal(self, node: Node) -> None:
        node.request("PUT", "sys/unseal", {"key": self.key})
        wait_until(lambda: node.request("GET", "sys/health?standbyok=true")[0] == 200, f"{node.name} is unsealed")

    def join(self, node: Node, through: Node) -> None:
        """Let a new node become a member, and unseal it."""
        status, response = node.request("PUT", "sys/storage/raft/join", {"leader_api_addr": through.address})
        assert status == 200, response
        self.unseal(node)

    def voters(self) -> int:
        """Return how many members vote, as the leader knows."""
        status, response = self.leader().request("GET", "sys/storage/raft/configuration", token=self.token)
        return sum(each["voter"] for each in response["data"]["config"]["servers"]) if status == 200 else 0

    def wait_caught_up(self, node: Node) -> None:
        """Wait until a node, sealed or not, holds what the leader had committed a moment ago, as the leader knows."""
        index = self.leader().request("GET", "sys/leader")[1]["raft_committed_index"]
        wait_until(lambda: self._last_index(node) >= index, f"{node.name} has caught up")

    def _last_index(self, node: Node) -> int:
        status, response = self.leader().request("GET", "sys/storage/raft/autopilot/state", token=self.token)
        servers = response["data"]["servers"] if status == 200 else {}
        return int(servers[node.name]["last_index"]) if node.name in servers else 0

    def wait_serving(self, node: Node) -> None:
        """Wait until a node answers requests."""
        wait_until(lambda: node.request("GET", "sys/health?standbyok=true")[0] == 200, f"{node.name} serves")

    def wait_whole(self) -> None:
        """Wait until every node serves, votes, and has caught up."""
        for node in self.nodes:
            self.wait_serving(node)
        wait_until(lambda: self.voters() == len(self.nodes), "all nodes vote")
        for node in self.nodes:
            self.wait_caught_up(node)

    def leader(self) -> Node:
        found: Node = wait_until(
            lambda: next((node for node in self.alive() if node.health() == 200), None), "somebody leads"
        )
        return found

    def standbys(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.alive() if node is not leader]

    def alive(self) -> list[Node]:
        return [node for node in self.nodes if node.process is not None and node.process.poll() is None]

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

    def stop(self) -> None:
        for node in self.nodes:
            if node.process is not None:
                node.end()


@contextlib.contextmanager
def started(directory: Path, umask: int = 0o022) -> Iterator[Cluster]:
    """Yield a running cluster and end it."""
    cluster = Cluster(directory)
    try:
        cluster.start(umask)
        yield cluster
    finally:
        cluster.stop()


def environment(home: Path, **more: str) -> dict[str, str]:
    """Return an environment for a client that a developer's own settings do not reach."""
    return {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(home), "NO_COLOR": "1", **more}
