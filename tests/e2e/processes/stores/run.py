"""One run on an external store: the faults of nodes that apply there, and those of the store and of the ways to it.

No fault loses data that the store has acknowledged. So beside the rules of `chaos.py`, a run fails if

* a node reports a loss of data, or stops for another reason,
* the cluster is not whole again after a fault, or a node takes no write at the end,
* no checkpoint was written, or the log before it was not deleted,
* a file of the store holds something that clients have sent.

A promoted primary of PostgreSQL commits alone until its standby is rebuilt; no fault hits it in that time.
"""

import contextlib
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, override

from conclave.cluster.external.compaction import LOG_BYTES_MIN
from conclave.cluster.external.timing import StoreTiming
from tests.e2e.processes.chaos import DELAY_SECONDS, NAMES, RANDOM_FAULTS, NodeRuntime, Run, Verdict, under_load
from tests.e2e.processes.chaos_plans import MACHINE_FAULTS, Schedule, chaos
from tests.e2e.processes.health.states import CACHE_FAULTS
from tests.e2e.processes.history import SHOWN_MAX
from tests.e2e.processes.load import Load
from tests.e2e.processes.stores.findings import stops_of, stored
from tests.e2e.processes.stores.members import STORES, Members, PostgreSql
from tests.e2e.processes.wires import Way, Wires, both_ways
from tests.support.harness import Cluster, Node, conclave, wait_until

HARM_SECONDS_RANGE: Final = (0.5, StoreTiming().call_seconds + 1.5)
"""Some harms end before the calls to the store time out, and some after."""
FAULT_BALLAST_BYTES: Final = 1 << 20
"""Written before each fault, so that checkpoints are due often."""
TRIMMED_SECONDS_MAX: Final = 120.0
"""A checkpoint and its trimming take two rounds of five seconds, and begin again in a new term."""
PLANTED: Final = {"fencing": Path(__file__).with_name("unfenced.py")}
"""The scripts that run a server with a planted fault."""


class StoreRun(Run):
    """A cluster on a store, under load."""

    def __init__(
        self, cluster: Cluster, load: Load, members: Members, runtime: NodeRuntime, chooser: random.Random
    ) -> None:
        super().__init__(cluster, load, members.wires, runtime, chooser)
        self.members = members

    # -- the frame of every fault --

    @override
    @contextlib.contextmanager
    def fault(self, name: str, node: Node, *more: Node) -> Iterator[None]:
        self.harm_seconds = self.chooser.uniform(*HARM_SECONDS_RANGE)
        self.write_ballast(node, FAULT_BALLAST_BYTES)
        with super().fault(name, node, *more):
            yield

    @contextlib.contextmanager
    def store_fault(self, name: str) -> Iterator[None]:
        """Frame a fault that all nodes may feel; at its end the wires are healed, and store and cluster are whole."""
        with self.fault(name, self.cluster.leader(), *self.cluster.nodes):
            yield
            self.the_wires.heal()
            self.members.wait_whole()
            self.cluster.wait_whole()

    @override
    def wait_accepted(self, since: float) -> float:
        # With two leaders, all that follows is a consequence.
        assert not self.load.history.conflicts, "it has two histories"
        return super().wait_accepted(since)

    def endure(self) -> None:
        """Let a harm last during which no write may be possible."""
        time.sleep(self.harm_seconds)

    def _without_one_member(self) -> None:
        if self.members.has_spare:
            self.observe()
        else:
            self.endure()

    def _any_member(self) -> str:
        return self.chooser.choice([self.members.leader(), self.chooser.choice(self.members.names)])

    def _to_store(self, *nodes: Node) -> list[Way]:
        return [way for node in nodes for way in both_ways(node.name, *self.members.names)]

    def _to_peers(self, node: Node) -> list[Way]:
        return both_ways(node.name, *(other.name for other in self.others(node)))

    # -- between nodes and the store --

    def cut_from_store(self) -> None:
        """Cut a node off from the store; it still reaches its peers."""
        self._with_wires(
            "cut from store", None, lambda node, _: self.the_wires.cut(*both_ways(node, *self.members.names))
        )

    def lose_responses(self) -> None:
        """Let the store perform a node's calls, and hold the responses."""
        members = self.members.names
        self._with_wires("no responses", None, lambda node, _: self.the_wires.cut(*((each, node) for each in members)))

    def isolate(self) -> None:
        """Cut a node off from the store and from its peers."""
        members = self.members.names
        self._with_wires("isolate", None, lambda node, others: self.the_wires.cut(*both_ways(node, *others, *members)))

    def slow_store(self) -> None:
        """Let every call to the store take longer."""
        with self.store_fault("slow store"):
            self.the_wires.delay(DELAY_SECONDS, *self._to_store(*self.cluster.nodes))
            self.observe()

    def break_connections(self) -> None:
        """Break all connections to the store, with the calls that are in progress."""
        with self.store_fault("store resets"):
            self.the_wires.reset(*self._to_store(*self.cluster.nodes))
            self.observe()

    def cut_all_from_store(self) -> None:
        """Let no node reach the store."""
        with self.store_fault("store unreachable"):
            self.the_wires.cut(*self._to_store(*self.cluster.nodes))
            self.endure()

    def depose(self) -> None:
        """Hold a leader's write until another node leads. Only the store's fence stops that write.

        The peers take the leader for dead, so they replace it before its call times out.
        """
        node = self.cluster.leader()
        with self.fault("depose", node):
            self.the_wires.cut(*self._to_store(node), *self._to_peers(node))
            self.the_wires.reset(*self._to_peers(node))
            wait_until(lambda: any(other.health() == 200 for other in self.others(node)), "another node leads")
            self.observed_at = self.wait_accepted(time.monotonic())
            self.the_wires.heal()
            self.observe()
            self.cluster.wait_whole()

    def fall_behind(self) -> None:
        """Cut a standby off until the store has deleted entries that it lacks. It must load a checkpoint while it runs."""
        node = self.chooser.choice(self.cluster.standbys())
        other = self.others(node)[0]
        with self.fault("fall behind", node):
            self.the_wires.cut(*self._to_store(node), *self._to_peers(node))
            self.wait_accepted(time.monotonic())
            before, _ = stored(self.cluster)
            due_bytes = max(LOG_BYTES_MIN, before.checkpoint.size_bytes)

            def is_trimmed() -> bool:
                head, _ = stored(self.cluster)
                if head.checkpoint.index <= before.index and head.log_bytes < due_bytes:
                    self.write_ballast(other, due_bytes)
                return head.trimmed_index > before.index

            wait_until(is_trimmed, "the log is trimmed", TRIMMED_SECONDS_MAX, poll_seconds=1.0)
            self.the_wires.heal()
            self.cluster.wait_whole()

    # -- the store's members --

    def kill_member(self) -> None:
        """End a member at once, and start it on its data."""
        member = self._any_member()
        with self.store_fault("kill member"):
            self.members.kill(member)
            self._without_one_member()
            self.members.resume(member)

    def freeze_member(self) -> None:
        """SIGSTOP for all processes of a member."""
        server = self.members.servers[self._any_member()]
        with self.store_fault("freeze member"):
            server.freeze()
            self._without_one_member()
            server.thaw()

    def cut_member(self) -> None:
        """Cut a member off from the other ones; the nodes still reach it."""
        member = self._any_member()
        with self.store_fault("cut member"):
            self.the_wires.cut(*self.members.replication_of(member))
            self._without_one_member()

    def hide_member(self) -> None:
        """Cut a member off from the nodes; it still replicates."""
        member = self._any_member()
        with self.store_fault("hide member"):
            self.the_wires.cut(*both_ways(member, *NAMES))
            self._without_one_member()

    def kill_store(self) -> None:
        """End all members at once; every other time the nodes, too, which then start before the store."""
        nodes = self.cluster.nodes if self.chooser.random() < 0.5 else []
        with self.store_fault("kill everything" if nodes else "kill store"):
            for member in self.members.names:
                self.members.kill(member)
            for node in nodes:
                node.end(signal.SIGKILL)
            for node in nodes:
                node.start()
            self.endure()
            for member in self.members.names:
                self.members.resume(member)
            for node in nodes:
                self.cluster.unseal(node)

    # -- failovers of PostgreSQL --

    def fail_over(self) -> None:
        """Crash or freeze the primary, promote the standby, and rebuild the old primary as its standby."""
        pair = self._pair()
        old, is_frozen = pair.leader(), self.chooser.random() < 0.5
        with self.store_fault("failover, frozen" if is_frozen else "failover, killed"):
            if is_frozen:
                pair.servers[old].freeze()
            else:
                pair.kill(old)
            pair.promote()
            self.observe()
            pair.rebuild_standby()

    def split_primaries(self) -> None:
        """Promote the standby while the old primary runs on. It answers reads with old data, and commits nothing.

        First, one or two nodes reach only the old primary, and the others only the new one. Then all nodes, which have newer
        entries by now, reach only the old one. Then they reach both.
        """
        pair, wires = self._pair(), self.the_wires
        old, new = pair.leader(), pair.standby()
        replication = pair.replication_of(old)
        left = self.chooser.sample(NAMES, self.chooser.choice((1, 2)))
        with self.store_fault("deposed primary"):
            wires.cut(*replication, *both_ways(new, *left), *both_ways(old, *set(NAMES) - set(left)))
            pair.promote()
            self.observe()
            wires.heal()  # The promoted server no longer replicates.
            wires.cut(*both_ways(new, *NAMES))
            wires.reset(*both_ways(new, *NAMES))
            time.sleep(2 * StoreTiming().call_seconds)
            wires.heal()
            self.observe()
            pair.rebuild_standby()

    def _pair(self) -> PostgreSql:
        assert isinstance(self.members, PostgreSql), "only PostgreSQL has a primary"
        return self.members

    # -- the end --

    @override
    def judged(self, play: Callable[[], None]) -> Verdict:
        try:
            return super().judged(play)
        finally:
            self.members.keep_logs(self.cluster.directory)

    @override
    def finish(self) -> Verdict:
        self.members.wait_whole()
        for node in self.cluster.nodes:
            self._wait_writable(node)
        self._judge_compaction()
        self._judge_files()
        return super().finish()

    def _wait_writable(self, node: Node) -> None:
        wait_until(lambda: self.cluster.write(node, "recovered", by=node.name)[0] == 200, f"{node.name} takes a write")

    def _judge_compaction(self) -> None:
        head, oldest_index = stored(self.cluster)
        written = sum(node.log.read_text().count("wrote a checkpoint") for node in self.cluster.nodes)
        self.notes.append(
            f"{head.term.number} terms, {written} checkpoints; {head.trimmed_index} of {head.index} entries are trimmed"
        )
        if not head.trimmed_index:
            self.complaints.append("the log was never trimmed after a checkpoint")
        if 0 < oldest_index <= head.trimmed_index:
            self.complaints.append(f"the store still holds entry {oldest_index}, which is trimmed")

    def _judge_files(self) -> None:
        for name, server in self.members.servers.items():
            for file in server.directory.rglob("*"):
                with contextlib.suppress(FileNotFoundError):  # The member is running.
                    if file.is_file() and self._leaks(file):
                        self.complaints.append(f"{file.name} of {name} holds a canary")

    @override
    def _logs(self, node: Node) -> list[str]:
        return super()._logs(node) + [f"{node.name} has logged: {line}" for line in stops_of(node)[:SHOWN_MAX]]


_OF_NODES: Final = (
    "kill", "freeze", "terminate", "step-down", "leave-sealed", "roll", "kill-all", "cut-off", "cut-one-way", "cut-one-link",
    "slow-down",
)  # fmt: skip
STORE_FAULTS: Final[dict[str, Callable[[StoreRun], None]]] = {
    **{name: RANDOM_FAULTS[name] for name in _OF_NODES},
    **MACHINE_FAULTS,
    **CACHE_FAULTS,
    "cut-from-store": StoreRun.cut_from_store,
    "lose-responses": StoreRun.lose_responses,
    "isolate": StoreRun.isolate,
    "slow-store": StoreRun.slow_store,
    "break-connections": StoreRun.break_connections,
    "cut-all-from-store": StoreRun.cut_all_from_store,
    "depose": StoreRun.depose,
    "fall-behind": StoreRun.fall_behind,
    "kill-member": StoreRun.kill_member,
    "freeze-member": StoreRun.freeze_member,
    "cut-member": StoreRun.cut_member,
    "hide-member": StoreRun.hide_member,
    "kill-store": StoreRun.kill_store,
}
FAILOVERS: Final[dict[str, Callable[[StoreRun], None]]] = {
    "fail-over": StoreRun.fail_over,
    "split-primaries": StoreRun.split_primaries,
}


def store_chaos(run: StoreRun, schedule: Schedule) -> None:
    """Draw faults until the time is up. Even the shortest run tests the fence, and has a checkpoint."""
    run.depose()
    run.fall_behind()
    chaos(run, schedule, STORE_FAULTS | (FAILOVERS if isinstance(run.members, PostgreSql) else {}))


@contextlib.contextmanager
def running_on(
    store: str,
    directory: Path,
    seed: int,
    *,
    has_small_disks: bool = False,
    has_clocks: bool = False,
    workers: int = 1,
    plant: str | None = None,
) -> Iterator[StoreRun]:
    """Yield a run on a new store and a new cluster, and end all of it; `plant` is a key of `PLANTED`."""
    kind = STORES[store]
    with Wires([*NAMES, *kind.relays()]) as wires, (members := kind(wires)).start(), contextlib.ExitStack() as stack:
        runtime = NodeRuntime.create(directory, has_clocks=has_clocks, workers=workers)
        program = (sys.executable, "-W", "error", PLANTED[plant]) if plant else conclave()
        cluster = Cluster(directory, program=program)
        for node in cluster.nodes:
            storage = members.block(node_id=node.name, cache_path=node.data)
            node.configure(storage=storage, more_environment=runtime.environment(node.name))
        if has_small_disks:
            runtime.mount_audit_disks(cluster.nodes, stack)
        wires.connect(cluster.nodes)
        with under_load(cluster, seed, has_subscribers=True) as (load, subscribers):
            run = StoreRun(cluster, load, members, runtime, random.Random(seed))
            run.subscribers = subscribers
            run.wait_accepted(run.began_at)
            yield run
