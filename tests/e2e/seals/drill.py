"""Takes a real cluster through the life of a seal, with SIGKILL at random moments.

After each step, every node must open and have every acknowledged write. Shares are entered only where the status asks
for them.
"""

import contextlib
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.e2e.seals.services import Service, key_service
from tests.support.harness import Cluster, Node, wait_until

OPEN_SECONDS_MAX = 90.0
POLL_SECONDS = 0.1
COMPLETE = "seal migration complete"


class Drill(Cluster):
    """A cluster, its key service, and its operator.

    Attributes:
        type: the seal that the cluster has, or migrates to.
        counts: what has happened so far.
    """

    def __init__(self, directory: Path, service: Service, seed: int, names: str, storage: str) -> None:
        super().__init__(directory, names, storage=storage, **service.node_settings)
        self.service = service
        self.type = service.type
        self.counts: Counter[str] = Counter()
        self.shares: list[str] = []
        self._random = random.Random(seed)
        self._written: list[str] = []

    def begin(self) -> None:
        """Initialise one node; the others join by themselves."""
        self.configure(seal=self.service.block(), retry_join=self.nodes)
        self.nodes[0].start()
        made = self.must("PUT", "sys/init", {"recovery_shares": 3, "recovery_threshold": 2})
        self.shares, self.token = made["recovery_keys"], made["root_token"]
        self.must("POST", "sys/mounts/secret", {"type": "kv"})
        self.restart(self.nodes[1:])
        self.check()
        self._wait(lambda: self.voters() == len(self.nodes), "all nodes vote")
        self.configure(retry_join=())

    def play_round(self, number: int) -> None:
        """Kill nodes once: in turn during a change of the root key, and during a migration to key shares or back."""
        is_rolling = number % 20 in (5, 7)
        if number % 20 == 0:
            self.outage()
        if number % 2 == 0:
            self._kill_during(lambda: self.nodes[0].request("POST", "sys/rotate/root", token=self.token, seconds_max=1))
            self.check()
        elif self.type == "shamir":
            self.migrate(self.service.type, self.service.block(), is_rolling=is_rolling)
        else:
            self.migrate("shamir", self.service.block(disabled="true"), is_rolling=is_rolling)
            self.configure(seal="")

    def migrate(self, seal_type: str, blocks: str, *, is_rolling: bool = False) -> None:
        """Migrate with a restart of all nodes, or node by node with the leader last."""
        self.type = seal_type
        self.configure(seal=blocks)
        before = self.logs().count(COMPLETE)
        if is_rolling:
            leader = self.leader()
            for node in self.nodes:
                if node is not leader:
                    self.restart([node])
                    self._read(node, "secret?list=true")
            self._kill_during(lambda: leader.request("PUT", "sys/step-down", token=self.token, seconds_max=1))
            self.restart([leader])
        else:
            self.restart(self.nodes)
            for node in self.nodes:
                node.request("PUT", "sys/unseal", {"key": self.shares[0], "migrate": True})  # waits for an election
            self._kill_during(self._operate)
        self.counts["migrations"] += 1
        self.counts["interrupted"] += self.logs().count(COMPLETE) == before
        self.check()

    def outage(self) -> None:
        """Without the key service, running nodes serve; restarted ones explain, and open when it is back."""
        self.service.set_down(True)
        self.check()
        self.restart(self.nodes)
        message = f'seal "{self.type}" cannot decrypt: '
        self._wait(
            lambda: all(message in "".join(node.status().get("warnings", ())) for node in self.nodes), "all explain"
        )
        assert all(node.status()["sealed"] for node in self.nodes)
        self.service.set_down(False)
        self.check()
        self.counts["outages"] += 1

    def check(self) -> None:
        """Open all nodes, write once more, and compare each node with all acknowledged writes."""
        self._wait(self._operate, "all nodes are open")
        name = f"{len(self._written):05}"
        self._wait(lambda: self._ask(self.nodes[0], "POST", f"secret/{name}", {"v": name})[0] == 204, "a write works")
        self._written.append(name)
        for node in self.nodes:
            assert self._read(node, "secret?list=true") == {"keys": self._written}
            assert self._read(node, f"secret/{name}") == {"v": name}

    def restart(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            node.end()
        self.service.after_kill()
        self.start_nodes(nodes)

    def must(self, method: str, path: str, body: Any = None) -> Any:
        status, response = self.nodes[0].request(method, path, body, self.token)
        assert status in (200, 204), response
        return response

    def _kill_during(self, work: Callable[[], object]) -> None:
        victims = self._random.sample(self.nodes, self._random.choice((1, 1, 1, 2, 3)))
        with ThreadPoolExecutor(1) as thread:
            working = thread.submit(work)
            time.sleep(0.002 * 400 ** self._random.random())  # 2 ms to 0.8 s: services differ widely in speed
            self.restart(victims)
            working.result()
        self.counts["random kills"] += len(victims)

    def _operate(self) -> bool:
        """Enter shares at each node that asks for them; return whether all nodes were open, with the wanted seal."""
        is_done = True
        for node in self.nodes:
            status = node.status()
            if status.get("sealed") and (status["migration"] or self.type == "shamir"):
                for share in self.shares[:2]:
                    node.request("PUT", "sys/unseal", {"key": share, "migrate": status["migration"]})
            is_done &= [status.get(key) for key in ("sealed", "migration", "type")] == [False, False, self.type]
        return is_done

    def _ask(self, node: Node, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        status, response = node.request(method, path, body, self.token)
        assert status in (0, 200, 204, 503), response
        if status == 503:
            self._operate()  # with key shares, a node that has missed a new root key needs them again
        return status, response

    def _read(self, node: Node, path: str) -> Any:
        return self._wait(lambda: (self._ask(node, "GET", path)[1] or {}).get("data"), f"{node.name} reads {path}")

    @staticmethod
    def _wait(condition: Callable[[], Any], what: str) -> Any:
        return wait_until(condition, what, OPEN_SECONDS_MAX, POLL_SECONDS)


@contextlib.contextmanager
def drilled(kind: str, directory: Path, seed: int = 0, names: str = "abc", storage: str = "") -> Iterator[Drill]:
    """Yield a running cluster with an automatic seal; afterwards, check its logs."""
    with key_service(kind, directory) as service, Drill(directory, service, seed, names, storage) as drill:
        drill.begin()
        yield drill
    logs = drill.logs()
    assert [text for text in (*service.secrets, *drill.shares) if text in logs] == []
