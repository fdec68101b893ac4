"""Operations of a whole cluster: the client's view, and the cost for each node.

In a round, each program has one turn of load on three real processes. The programs alternate, so that disturbances of the
machine affect all of them. The results are medians of the rounds.

A program may defer some work of its writes: Conclave flushes its state about a second later. So every turn of writes
follows a warm-up without a pause. The previous program's deferred work falls into the warm-up, and the warm-up's falls into
the turn, in place of the turn's own.
"""

import contextlib
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from typing import Final

import msgspec
from msgspec import Struct

from bench.harness import load, noise
from bench.harness.clusters import Cluster
from bench.harness.load import Load, LoadOptions, Target
from bench.harness.preparing import (
    APPROLE,
    FEW,
    JWT,
    MANY,
    TEN,
    TEN_THOUSAND,
    USERPASS,
    WRITE_BODY,
    Prepared,
    Setting,
    fill,
)
from bench.harness.processes import cpu_seconds_of
from tests.support.harness import Node

WARM_UP_SECONDS: Final = 1
ATTEMPTS_MAX: Final = 2
"""Limit of repetitions for an operation with too much spread."""
LEAD_SECONDS: Final = 0.5
"""Additional load starts this much earlier than the operation."""


class Beside(Enum):
    """Additional load during an operation; its cost cannot be separated from that of the operation."""

    NOTHING = "nothing"
    WRITES = "writes"
    SNAPSHOTS = "snapshots"


class Operation(Struct, frozen=True):
    """An operation of clients.

    Attributes:
        targets: requested in rotation.
        on_standby: whether the requests go to a standby.
        caller: the token: root, one with a policy, or none.
        folder: a folder of its own, and the number of secrets that it gets first.
    """

    name: str
    targets: tuple[Target, ...]
    connections: int = 16
    on_standby: bool = False
    caller: str = "service"
    keeps_alive: bool = True
    revokes: bool = False
    setting: Setting = Setting.PLAIN
    beside: Beside = Beside.NOTHING
    folder: tuple[str, int] | None = None

    @property
    def writes(self) -> bool:
        """Whether it changes the state."""
        return any(target.method != "GET" and target not in (_ENCRYPT, _SIGN) for target in self.targets)


_READ: Final = (Target("GET", "secret/data/few/{n}", count=FEW),)
_READ_MANY: Final = (Target("GET", "secret/data/many/{n}", count=MANY),)
_ENCRYPT: Final = Target("PUT", "transit/encrypt/bench", '{"plaintext":"aGVsbG8="}')
_SIGN: Final = Target("PUT", "transit/sign/signer", '{"input":"aGVsbG8="}')
_NEW_TOKEN: Final = Target("PUT", "auth/token/create", '{"ttl":"1h","policies":["bench"]}')
_ISSUE: Final = Target("PUT", "pki/issue/bench", '{"common_name":"www.example.com"}')


def _write(place: str) -> tuple[Target, ...]:
    return (Target("PUT", f"secret/data/{place}/{{n}}", WRITE_BODY, count=1000),)


OPERATIONS: Final = (
    Operation("health", (Target("GET", "sys/health"),)),
    Operation("token lookup-self", (Target("GET", "auth/token/lookup-self"),)),
    Operation("kv-v2 read, leader", _READ),
    Operation("kv-v2 read, standby", _READ, on_standby=True),
    Operation("kv-v2 read, leader, root token", _READ, caller="root"),
    Operation("kv-v2 read, standby, root token", _READ, caller="root", on_standby=True),
    Operation("kv-v2 read, 100,000 secrets", _READ_MANY, setting=Setting.STOCKED),
    Operation("kv-v2 read, 1 KiB", (Target("GET", "secret/data/sized/1024"),)),
    Operation("kv-v2 read, 64 KiB", (Target("GET", "secret/data/sized/65536"),)),
    Operation("kv-v2 read, a connection each", _READ, keeps_alive=False),
    Operation("kv-v2 read, TLS", _READ, setting=Setting.TLS),
    Operation("kv-v2 read, audited", _READ, setting=Setting.AUDIT),
    Operation("kv-v2 read beside 64 writers", _READ, beside=Beside.WRITES),
    Operation(
        "kv-v2 read beside snapshots",
        _READ_MANY,
        setting=Setting.STOCKED,
        beside=Beside.SNAPSHOTS,
    ),
    Operation("kv-v2 write, 1 connection", _write("w1"), 1),
    Operation("kv-v2 write, 16 connections", _write("w16")),
    Operation("kv-v2 write, 64 connections", _write("w64"), 64),
    Operation("kv-v2 write, 64 connections, root token", _write("wr"), 64, caller="root"),
    Operation("kv-v2 write, 256 connections", _write("w256"), 256),
    Operation("kv-v2 write through a standby", _write("ws"), on_standby=True),
    Operation("kv-v2 write, TLS", _write("wt"), setting=Setting.TLS),
    Operation("kv-v2 write, audited", _write("wa"), setting=Setting.AUDIT),
    Operation(
        "kv-v2, nine reads and a write",
        (Target("GET", "secret/data/few/{n}", count=FEW, weight=9), *_write("few")),
    ),
    Operation("list 10 names", (Target("GET", f"secret/metadata/{TEN}?list=true"),), 4),
    Operation("list 1000 names", (Target("GET", "secret/metadata/few?list=true"),), 4),
    Operation(
        "list 10,000 names",
        (Target("GET", f"secret/metadata/{TEN_THOUSAND}?list=true"),),
        4,
        folder=(TEN_THOUSAND, 10_000),
    ),
    Operation("token create", (_NEW_TOKEN,)),
    Operation("token create, then revoke", (_NEW_TOKEN,), revokes=True),
    Operation("approle login", (Target("PUT", "auth/approle/login", APPROLE),), caller=""),
    Operation("jwt login", (Target("PUT", "auth/jwt/login", JWT),), caller=""),
    Operation("userpass login", (Target("PUT", "auth/userpass/login/bench", USERPASS),), 4, caller=""),
    Operation("transit encrypt", (_ENCRYPT,)),
    Operation("transit encrypt, root token", (_ENCRYPT,), caller="root"),
    Operation("transit sign", (_SIGN,)),
    Operation("pki issue ec-p256", (_ISSUE,)),
)
BY_NAME: Final = {each.name: each for each in OPERATIONS}
_MAIN_NAMES: Final = (
    "token lookup-self",
    "kv-v2 read, leader",
    "kv-v2 read, standby",
    "kv-v2 write, 1 connection",
    "kv-v2 write, 16 connections",
    "kv-v2 write, 64 connections",
    "kv-v2 write through a standby",
    "token create",
    "approle login",
    "transit encrypt",
    "transit sign",
)
MAIN_OPERATIONS: Final = tuple(each for each in OPERATIONS if each.name in _MAIN_NAMES)
"""One operation of each kind, for the shorter benchmarks."""


class Measured(Struct, frozen=True):
    """One operation on one cluster: medians over the rounds, and their spread."""

    name: str
    program: str
    rate: float
    rate_spread: float
    p50_ms: float
    p90_ms: float
    p99_ms: float
    p999_ms: float
    cpu_microseconds: float | None  # of all nodes together, per request; None with additional load
    written_bytes: float | None  # to disk, by all nodes together
    node_cpu_microseconds: tuple[float, ...] = ()  # the leader, the standby that is asked (if any is), the others


class Pauses(Struct, frozen=True):
    """The pauses of a leader's garbage collector since its start."""

    program: str
    collections: int
    total_ms: float
    longest_ms: float  # the longest of the latest


class Idle(Struct, frozen=True):
    """The resource usage of an idle cluster; mean per node."""

    program: str
    resident_bytes: float
    cpu_percent: float
    written_bytes_a_second: float  # as counted by the kernel for the nodes, because others write to the disk, too


def measure_idle(clusters: Sequence[Cluster], seconds: float) -> list[Idle]:
    """Measure clusters without requests."""
    before = [cluster.usage() for cluster in clusters]
    time.sleep(seconds)
    after = [cluster.usage() for cluster in clusters]
    return [
        Idle(
            cluster.program.name,
            last.resident_bytes / len(cluster.nodes),
            (last.cpu_seconds - first.cpu_seconds) / seconds / len(cluster.nodes) * 100,
            (last.written_bytes - first.written_bytes) / seconds / len(cluster.nodes),
        )
        for cluster, first, last in zip(clusters, before, after, strict=True)
    ]


def measure_pauses(cluster: Cluster) -> Pauses:
    """Return a leader's own metrics of its garbage collector."""
    samples = cluster.request("GET", "sys/metrics").json()["Samples"]
    pauses = next(sample for sample in samples if sample["Name"] == "vault.runtime.gc_pause_ns")
    return Pauses(cluster.program.name, pauses["Count"], pauses["Sum"] / 1e6, pauses["Max"] / 1e6)


def until_steady(name: str, play: Callable[[], list[Measured]], report: Callable[[str], None]) -> list[Measured]:
    """Return the result of `play` for an operation. While its rounds are too far apart, repeat it; the steadiest counts."""

    def spread(results: list[Measured]) -> float:
        return max(each.rate_spread / each.rate for each in results)

    attempts = []
    for _ in range(ATTEMPTS_MAX):
        attempts.append(play())
        if spread(attempts[-1]) <= noise.SPREAD_MAX:
            break
        report(f"{name}: the rounds are too far apart")
    return min(attempts, key=spread)


def measure(
    operation: Operation,
    clusters: Sequence[tuple[Cluster, Prepared]],
    *,
    rounds: int,
    seconds: int,
    report: Callable[[str], None],
) -> list[Measured]:
    """Measure one operation on each cluster, in alternating order."""
    if operation.folder:
        for cluster, _ in clusters:
            fill(cluster, *operation.folder)
    taken: list[list[_Round]] = [[] for _ in clusters]
    for number in range(rounds):
        order = list(enumerate(clusters))
        for which, (cluster, prepared) in order if number % 2 == 0 else reversed(order):
            warms_up = number == 0 or operation.writes or operation.beside is Beside.WRITES
            taken[which].append(_run_round(operation, cluster, prepared, seconds, warms_up=warms_up))
    results = [
        _summarise(operation, cluster.program.name, measured_rounds)
        for (cluster, _), measured_rounds in zip(clusters, taken, strict=True)
    ]
    report(
        f"{operation.name}: "
        + ", ".join(f"{result.program} {result.rate:,.0f}/s, p99 {result.p99_ms:.1f} ms" for result in results)
    )
    return results


class _Round(Struct, frozen=True):
    load: Load
    node_cpu_microseconds: list[float]
    written_bytes: float


def _run_round(operation: Operation, cluster: Cluster, prepared: Prepared, seconds: int, *, warms_up: bool) -> _Round:
    leader = cluster.leader()
    nodes = [leader, *(node for node in cluster.nodes if node is not leader and node.is_running)]
    address = nodes[1 if operation.on_standby else 0].address
    targets = [each for target in operation.targets for each in _filled_in(target, prepared)]
    token = prepared.tokens[operation.caller]
    options = LoadOptions(operation.connections, seconds, operation.keeps_alive, operation.revokes)
    if warms_up:
        load.run(address, targets, msgspec.structs.replace(options, seconds=WARM_UP_SECONDS), token=token)
    written_before = cluster.written_bytes()
    with _beside(operation.beside, leader, prepared, seconds):
        before = [cpu_seconds_of(node) for node in nodes]
        figures = load.run(address, targets, options, token=token)
        spent = [cpu_seconds_of(node) - began for node, began in zip(nodes, before, strict=True)]
    written_bytes = cluster.written_bytes() - written_before
    return _Round(figures, [each / figures.requests * 1e6 for each in spent], written_bytes / figures.requests)


def _filled_in(target: Target, prepared: Prepared) -> list[Target]:
    """Return a target once for each of the credentials that its body stands for."""
    return [msgspec.structs.replace(target, body=body) for body in prepared.bodies.get(target.body, [target.body])]


@contextlib.contextmanager
def _beside(beside: Beside, leader: Node, prepared: Prepared, seconds: int) -> Iterator[None]:
    """Put additional load on the leader during this context.

    Raises:
        LoadFailed: the additional load failed; raised at the end.
    """
    if beside is Beside.WRITES:
        options = LoadOptions(connections=64, seconds=seconds + 10)
        with load.running(leader.address, _write("beside"), options, token=prepared.tokens["root"]) as writers:
            time.sleep(LEAD_SECONDS)  # there is no signal for its full rate
            yield
            writers.end()
    elif beside is Beside.SNAPSHOTS:
        with _snapshots(leader, prepared.tokens["root"]):
            time.sleep(LEAD_SECONDS)  # there is no signal for its full rate
            yield
    else:
        yield


@contextlib.contextmanager
def _snapshots(leader: Node, token: str) -> Iterator[None]:
    """Save snapshots one after another."""
    stopping = threading.Event()
    failures: list[Exception] = []

    def take() -> None:
        try:
            while not stopping.is_set():
                leader.exchange("GET", "sys/storage/raft/snapshot", token=token)
        except OSError as error:
            failures.append(error)

    thread = threading.Thread(target=take)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
    if failures:
        raise load.LoadFailed(f"no snapshot beside the operation: {failures[0]}")


def _summarise(operation: Operation, program: str, measured_rounds: Sequence[_Round]) -> Measured:
    rates = sorted(each.load.rate for each in measured_rounds)
    is_alone = operation.beside is Beside.NOTHING
    costs = [each.node_cpu_microseconds for each in measured_rounds]
    return Measured(
        name=operation.name,
        program=program,
        rate=statistics.median(rates),
        rate_spread=rates[-1] - rates[0],
        p50_ms=statistics.median(each.load.p50_ms for each in measured_rounds),
        p90_ms=statistics.median(each.load.p90_ms for each in measured_rounds),
        p99_ms=statistics.median(each.load.p99_ms for each in measured_rounds),
        p999_ms=statistics.median(each.load.p999_ms for each in measured_rounds),
        cpu_microseconds=statistics.median(map(sum, costs)) if is_alone else None,
        node_cpu_microseconds=tuple(map(statistics.median, zip(*costs, strict=True))) if is_alone else (),
        written_bytes=statistics.median(each.written_bytes for each in measured_rounds) if is_alone else None,
    )
