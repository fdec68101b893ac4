"""Large data sets on three real nodes: a follower that catches up with a snapshot, and a large snapshot file.

Memory is `RssAnon` in /proc/PID/status: the process's own memory. Mapped pages of the state's file are not included, because
the kernel can reclaim them.

A 1 GB file is corrupted at random positions and at its structure's boundaries, with one changed byte or one truncation at
a time. `tests/storage/snapshot/test_archive.py` checks every single byte of a small file.
"""

import contextlib
import http.client
import io
import os
import random
import signal
import statistics
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Final, Self

from msgspec import Struct

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import enable
from bench.harness.stress_report import Check, Say, limited, unlimited
from conclave.storage.errors import StorageError
from conclave.storage.snapshot.archive import verify_file
from tests.support.harness import Node

LOAD_CONNECTIONS: Final = 4
LOAD_SECONDS: Final = 10
LOAD_SECONDS_MAX: Final = 900
ROUNDS: Final = 3
MISSED_ENTRIES: Final = 200_000
FOLLOWER_NICENESS: Final = 10
"""In this test, it shares the leader's cores while it starts and installs; on its own machine, it would not disturb the
leader."""
FILL_CONNECTIONS: Final = 256
FILL_SECONDS: Final = 2
"""Long enough for each round to write about as many names as it has, so that most are new."""
CATCH_UP_SECONDS_MAX: Final = 300.0
BEHIND_ENTRIES_MAX: Final = 1000
"""A follower within this distance has caught up, because under load, some entries are always in transit."""

SNAPSHOT_BYTES: Final = 1 << 30
VALUE_BYTES: Final = 128 << 10
WRITERS: Final = 4
MIB: Final = 1 << 20
MEMORY_GROWTH_MIB_MAX: Final = 64
MEMORY_POLL_SECONDS: Final = 0.02
CORRUPT_PLACES: Final = 500
REJECTED: Final = 77
"""The exit code of a process that has rejected a corrupt file."""
COPY_BYTES: Final = 1 << 18
REQUEST_SECONDS_MAX: Final = 600
SAMPLED_READS: Final = 100
_PATH: Final = "/v1/sys/storage/raft/snapshot"
_BODY: Final = '{"data":{"password":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx","username":"bench"}}'
_SMALL: Final = Target("POST", "secret/data/small/{n}", _BODY, count=10_000)


# -- a follower that was down --


def catch_up(directory: Path, say: Say) -> Iterator[Check]:
    """Let a follower miss entries and catch up; compare the leader's latency during that time with before and after."""
    with _cluster(directory / "catch-up") as cluster:
        _loaded(cluster)  # creates the secrets that are written again later
        rounds = []
        for _ in range(ROUNDS):
            rounds.append(_caught_up(cluster, cluster.standbys()[0]))
            say(str(rounds[-1]))
        follower, leader = cluster.standbys()[0], cluster.leader()
        cluster.request("POST", "secret/data/last", {"data": {"k": "v"}})
        read = cluster.request("GET", "secret/data/last", node=follower).json()["data"]["data"]
        snapshots = leader.log.read_text().count("opened a snapshot for a follower")
    yield from _compared("catch-up", rounds)
    yield limited("catch-up", "times that it took no snapshot", ROUNDS - snapshots, 0, "")
    yield limited("catch-up", "reads of the follower that are not the last write", float(read != {"k": "v"}), 0, "")


class _Round(Struct, frozen=True):
    """A duration, and the leader's p99 latency of writes during it, and before and after."""

    seconds: float
    normal_ms: float
    meanwhile_ms: float


def _compared(item: str, rounds: Sequence[_Round]) -> Iterator[Check]:
    yield unlimited(item, "seconds it takes", statistics.median(each.seconds for each in rounds), "s")
    yield unlimited(item, "write p99 before and after", statistics.median(each.normal_ms for each in rounds), "ms")
    yield unlimited(item, "write p99 meanwhile", statistics.median(each.meanwhile_ms for each in rounds), "ms")
    slower = statistics.median(each.meanwhile_ms / each.normal_ms for each in rounds)
    yield unlimited(item, f"write p99 meanwhile, beside that of its round, median of {ROUNDS}", slower, "times")
    worst = max(each.meanwhile_ms / each.normal_ms for each in rounds)
    yield unlimited(item, "the same in the worst round", worst, "times")


def _caught_up(cluster: Cluster, follower: Node) -> _Round:
    leader = cluster.leader()
    before_ms = _loaded(cluster)
    follower.end(signal.SIGTERM)
    target = _applied(cluster, leader) + MISSED_ENTRIES
    while (applied := _applied(cluster, leader)) < target:
        grown = Target("POST", "secret/data/grown/{n}", _BODY, count=10_000, first=applied)
        load.run(leader.address, [grown], LoadOptions(FILL_CONNECTIONS, FILL_SECONDS), token=cluster.token)
    with _load(cluster) as running:
        started = time.perf_counter()
        cluster.restart(follower, niceness=FOLLOWER_NICENESS)
        cluster.wait(
            "the follower to catch up",
            lambda: _applied(cluster, follower) > _applied(cluster, leader) - BEHIND_ENTRIES_MAX,
            CATCH_UP_SECONDS_MAX,
        )
        seconds = time.perf_counter() - started
        meanwhile_ms = running.end().p99_ms
    return _Round(seconds, statistics.mean((before_ms, _loaded(cluster))), meanwhile_ms)


def _cluster(directory: Path) -> contextlib.AbstractContextManager[Cluster]:
    """Start three nodes with a kv-v2 mount that is ready for writes."""

    @contextlib.contextmanager
    def started() -> Iterator[Cluster]:
        with Cluster(CONCLAVE, directory) as cluster:
            enable(cluster)
            yield cluster

    return started()


def _load(cluster: Cluster) -> contextlib.AbstractContextManager[load.Running]:
    """Load the leader until stopped."""
    options = LoadOptions(LOAD_CONNECTIONS, LOAD_SECONDS_MAX)
    return load.running(cluster.leader().address, [_SMALL], options, token=cluster.token)


def _loaded(cluster: Cluster) -> float:
    """Load the leader without other work; return the p99 latency in milliseconds."""
    with _load(cluster) as running:
        time.sleep(LOAD_SECONDS)
        return running.end().p99_ms


def _applied(cluster: Cluster, node: Node) -> int:
    response = node.exchange("GET", "sys/leader", token=cluster.token)
    return int(response.json()["raft_applied_index"]) if response.status == 200 else 0


# -- a large file --


def snapshot(directory: Path, say: Say) -> Iterator[Check]:
    """Save a large state during further writes, verify and corrupt the file, and restore it."""
    file = directory / "large.snap"
    with _cluster(directory / "snapshot") as cluster:
        values = _fill(cluster)
        say(f"wrote {len(values)} values of {VALUE_BYTES >> 10} KiB")
        yield unlimited("snapshot", "seconds until a node with so much serves again", _restarted(cluster), "s")
        yield from _saved(cluster, file, say)
        yield from _verified(file, directory, say)
        yield from _restored(cluster, file, values, say)
        yield from _rejected(cluster, file)


def _fill(cluster: Cluster) -> dict[str, str]:
    """Write large values; return them by path."""
    chance = random.Random(2)
    count = SNAPSHOT_BYTES // VALUE_BYTES
    values = {f"secret/data/large/{n}": chance.randbytes(16).hex() * (VALUE_BYTES // 32) for n in range(count)}
    leader = cluster.leader()
    with ThreadPoolExecutor(WRITERS) as pool:
        for response in pool.map(
            lambda pair: leader.exchange("POST", pair[0], {"data": {"v": pair[1]}}, token=cluster.token),
            values.items(),
        ):
            assert response.status == 200, response.body
    return values


def _restarted(cluster: Cluster) -> float:
    """Restart all nodes, to reset their memory; return the median duration of one restart."""
    times = []
    for node in cluster.nodes:
        node.end(signal.SIGTERM)
        started = time.perf_counter()
        cluster.restart(node)
        times.append(time.perf_counter() - started)
    return statistics.median(times)


def _saved(cluster: Cluster, file: Path, say: Say) -> Iterator[Check]:
    _loaded(cluster)  # creates the secrets that are written again later
    rounds = []
    growths = []
    for _ in range(ROUNDS):
        leader = cluster.leader()
        before_ms = _loaded(cluster)
        with _load(cluster) as running, _Memory([leader]) as memory:
            started = time.perf_counter()
            _download(cluster, leader, file)
            seconds = time.perf_counter() - started
            meanwhile_ms = running.end().p99_ms
        rounds.append(_Round(seconds, statistics.mean((before_ms, _loaded(cluster))), meanwhile_ms))
        growths.append(memory.growth_bytes(leader) / MIB)
        say(str(rounds[-1]))
    yield unlimited("snapshot", "size of the file", file.stat().st_size / 1e6, "MB")
    yield limited("snapshot", "memory of the node that saves it, growth", max(growths), MEMORY_GROWTH_MIB_MAX, "MiB")
    yield from _compared("snapshot", rounds)


class _Memory(threading.Thread):
    """Measures the private memory of nodes."""

    def __init__(self, nodes: list[Node]) -> None:
        super().__init__(name="memory", daemon=True)
        self._nodes = nodes
        self._before = {node.name: _anonymous_bytes(node) for node in nodes}
        self._peaks = dict(self._before)
        self._stopped = threading.Event()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *raised: object) -> None:
        self._stopped.set()
        self.join()

    def run(self) -> None:
        while not self._stopped.wait(MEMORY_POLL_SECONDS):
            for node in self._nodes:
                self._peaks[node.name] = max(self._peaks[node.name], _anonymous_bytes(node))

    def growth_bytes(self, node: Node) -> int:
        return self._peaks[node.name] - self._before[node.name]


def _anonymous_bytes(node: Node) -> int:
    assert node.process is not None, "the node runs"
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("RssAnon:"))
    return int(line.split()[1]) << 10


def _download(cluster: Cluster, node: Node, file: Path) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=REQUEST_SECONDS_MAX)
    with contextlib.closing(connection), file.open("wb") as target:
        connection.request("GET", _PATH, headers={"X-Vault-Token": cluster.token})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        while piece := response.read(COPY_BYTES):
            target.write(piece)


def _upload(cluster: Cluster, node: Node, source: IO[bytes], length: int) -> int:
    """Return the status of the response to a restore."""
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=REQUEST_SECONDS_MAX)
    with contextlib.closing(connection):
        headers = {"X-Vault-Token": cluster.token, "Content-Length": str(length)}
        connection.request("POST", _PATH, source, headers)
        response = connection.getresponse()
        response.read()
        return response.status


# -- corruption --


class _Corrupt(io.RawIOBase):
    """A view of a file with one changed byte, or truncated, without copying it."""

    def __init__(self, file: IO[bytes], position: int, *, flip: int) -> None:
        super().__init__()
        self._file = file
        self._position, self._flip = position, flip  # flip 0: the file ends there
        self._file.seek(0)

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        start = self._file.tell()
        return _corrupt(self._file.read(size), self._position - start, self._flip)


class _Branching(io.RawIOBase):
    """A file that is read once without corruption; at each position, a forked process continues with corruption there.

    The forked process already has the result of everything before the corruption, which therefore need not be read again.

    Attributes:
        is_corrupt: whether this is a forked process.
        accepted: positions and kinds of corruption whose processes did not exit with `REJECTED`.
    """

    def __init__(self, file: IO[bytes], corruptions: Iterable[tuple[int, int]]) -> None:
        super().__init__()
        self.is_corrupt = False
        self.accepted: list[tuple[int, int]] = []
        self._descriptor = file.fileno()
        self._offset = 0
        self._corruptions = sorted(corruptions, reverse=True)
        self._cut_at: int | None = None

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        start = self._offset
        if self._cut_at is not None:
            size = min(size, self._cut_at - start)
        content = os.pread(self._descriptor, size, start)  # not read(), because the processes share the file's position
        self._offset += len(content)
        while self._corruptions and self._corruptions[-1][0] < self._offset:
            position, flip = self._corruptions.pop()
            child = os.fork()
            if child == 0:
                return self._become_corrupt(content, start, position, flip)
            if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) != REJECTED:
                self.accepted.append((position, flip))
        return content

    def _become_corrupt(self, content: bytes, start: int, position: int, flip: int) -> bytes:
        self.is_corrupt = True
        self._corruptions.clear()
        if not flip:
            self._cut_at = self._offset = position
        return _corrupt(content, position - start, flip)


def _corrupt(content: bytes, place: int, flip: int) -> bytes:
    """Return the content with the byte at a position changed, if it is included; or truncated there, if `flip` is 0."""
    if not flip:
        return content[: max(0, place)]
    if not 0 <= place < len(content):
        return content
    return content[:place] + bytes([content[place] ^ flip]) + content[place + 1 :]


def _verified(file: Path, directory: Path, say: Say) -> Iterator[Check]:
    with file.open("rb") as source:
        started = time.perf_counter()
        verify_file(source)
        seconds = time.perf_counter() - started
        corruptions = _corruptions(source, file.stat().st_size)
        accepted = _accepted(source, corruptions)
    for position, flip in accepted:
        say(f"not rejected: {'cut' if not flip else f'byte ^ {flip}'} at {position}")
    said = subprocess.run(
        [CONCLAVE.command[0], "operator", "raft", "snapshot", "inspect", str(file)],
        capture_output=True,
        check=False,
        env={**os.environ, "HOME": str(directory)},
    )
    yield unlimited("snapshot", "seconds to verify it", seconds, "s")
    yield limited("snapshot", "rejections of the whole file by `snapshot inspect`", said.returncode, 0, "")
    yield unlimited("snapshot", "single bytes changed, and cuts", len(corruptions), "")
    yield limited("snapshot", "of these, files that verify accepts", len(accepted), 0, "")


def _corruptions(source: IO[bytes], size: int) -> list[tuple[int, int]]:
    """Return positions and kinds of corruption (see `_Corrupt`): all boundaries of the structure, and random positions."""
    chance = random.Random(3)
    positions = {*range(64), *range(size - 64, size), *(chance.randrange(size) for _ in range(CORRUPT_PLACES))}
    source.seek(0)
    with tarfile.open(fileobj=source, mode="r:gz") as tar:
        # These are positions in the tar; the file has five more bytes for each stored block.
        positions |= {start for member in tar for start in (member.offset, member.offset_data)}
    return [(position, flip) for position in positions for flip in (0, 1 << chance.randrange(8))]


def _accepted(source: IO[bytes], corruptions: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Verify the file with each corruption; return those that were accepted, or rejected with the wrong error."""
    branching = _Branching(source, corruptions)
    code = 1
    try:
        verify_file(branching)  # type: ignore[arg-type]  # only read() is called
    except StorageError:
        if not branching.is_corrupt:
            raise
        code = REJECTED
    finally:
        if branching.is_corrupt:
            os._exit(code)
    return branching.accepted


# -- restore --


def _restored(cluster: Cluster, file: Path, values: dict[str, str], say: Say) -> Iterator[Check]:
    cluster.request("POST", "secret/data/later", {"data": {"v": "later"}})
    leader = cluster.leader()
    with _Memory(cluster.nodes) as memory, file.open("rb") as source:
        started = time.perf_counter()
        status = _upload(cluster, leader, source, file.stat().st_size)
        seconds = time.perf_counter() - started
        assert status == 204, status
        cluster.wait(
            "all nodes to have it", lambda: all(_is_at(cluster, node, leader) for node in cluster.nodes), 120.0
        )
    say(f"restored in {seconds:.0f} s")
    yield unlimited("snapshot", "seconds to restore it", seconds, "s")
    for node in cluster.nodes:
        role = "leader" if node is leader else "follower"
        growth = memory.growth_bytes(node) / MIB
        yield limited("snapshot", f"memory of the {role} meanwhile, growth", growth, MEMORY_GROWTH_MIB_MAX, "MiB")
    wrong = sum(_wrong_reads(cluster, node, values) for node in cluster.nodes)
    yield limited("snapshot", "reads that are not of the restored state", wrong, 0, "")


def _is_at(cluster: Cluster, node: Node, leader: Node) -> bool:
    return _applied(cluster, node) >= _applied(cluster, leader)


def _wrong_reads(cluster: Cluster, node: Node, values: dict[str, str]) -> int:
    """Count the reads of a node that differ from the restored state."""
    wrong = int(node.exchange("GET", "secret/data/later", token=cluster.token).status != 404)
    for path in random.Random(4).sample(sorted(values), SAMPLED_READS):
        response = node.exchange("GET", path, token=cluster.token)
        wrong += response.status != 200 or response.json()["data"]["data"] != {"v": values[path]}
    return wrong


def _rejected(cluster: Cluster, file: Path) -> Iterator[Check]:
    """Try to restore corrupt files; nothing may change."""
    size = file.stat().st_size
    cluster.request("POST", "secret/data/kept", {"data": {"v": "kept"}})
    leader = cluster.leader()
    before = _applied(cluster, leader)
    wrong = 0
    with file.open("rb") as source:
        flipped = _Corrupt(source, size // 2, flip=1)
        wrong += _upload(cluster, leader, flipped, size) != 400  # type: ignore[arg-type]  # as above
        cut = _Corrupt(source, size - 1, flip=0)
        wrong += _upload(cluster, leader, cut, size - 1) != 400  # type: ignore[arg-type]
    read = cluster.request("GET", "secret/data/kept").json()["data"]["data"]
    wrong += read != {"v": "kept"}
    yield limited("snapshot", "corrupt files that are restored, or change something", wrong, 0, "")
    yield unlimited("snapshot", "entries in the log by them", _applied(cluster, leader) - before, "")
