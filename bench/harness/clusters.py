"""The programs that benchmarks compare, and clusters of `tests.support.harness` with their resource usage.

with temporary_cluster(CONCLAVE) as cluster:
    cluster.request("GET", "sys/health")
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, Self, override

from msgspec import Struct

from bench.harness.processes import Usage, usage_of_node, written_to_disk
from tests.support import harness
from tests.support.harness import DEFAULT_WORKERS, WAIT_SECONDS_MAX, Authority, HttpResponse, Node, wait_until

POLL_SECONDS: Final = 0.02


class Program(Struct, frozen=True):
    """A server program. It runs with one worker, unless it or `VAULT_WORKERS` says otherwise."""

    name: str
    command: tuple[str, ...]
    workers: str = os.environ.get("VAULT_WORKERS", "1")


class Host(Struct, frozen=True):
    """The place of a node: its address, and the words before a command that run it there."""

    address: str = "127.0.0.1"
    prefix: tuple[str, ...] = ()


class StoreBlock(Struct, frozen=True):
    """The `storage` block for an external store."""

    type: str
    keys: Mapping[str, str]

    def as_hcl(self, cache: Path) -> str:
        """Return the block of one node. Vault ignores `cache_path`."""
        keys = {**self.keys, "ha_enabled": "true", "cache_path": str(cache)}
        lines = "".join(f"  {key} = {json.dumps(value)}\n" for key, value in keys.items())
        return f'storage "{self.type}" {{\n{lines}}}'


def _beside_python(name: str) -> str:
    return str(Path(sys.executable).with_name(name))


CONCLAVE: Final = Program("conclave", (_beside_python("conclave"),))
OPENBAO: Final = Program("openbao", (_beside_python("bao"),), DEFAULT_WORKERS)
VAULT: Final = Program("vault", ("vault",), DEFAULT_WORKERS)
PEERS: Final = (VAULT, OPENBAO)


def with_workers(workers: str, name: str = CONCLAVE.name) -> Program:
    """Return Conclave with this value of `workers`."""
    return Program(name, CONCLAVE.command, workers)


DEFAULT: Final = with_workers(DEFAULT_WORKERS)
"""Conclave with its default configuration, for comparisons with the peers."""
ONE_WORKER: Final = with_workers("1", "conclave, one worker")


@contextlib.contextmanager
def at_commit(commit: str, workers: str = CONCLAVE.workers) -> Iterator[Program]:
    """Yield Conclave as it was at a commit of this repository."""
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as tree:
        root, files = Path(__file__).parents[2], ("conclave", "api", "cluster", "storage")
        archive = subprocess.run(["git", "archive", commit, *files], cwd=root, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
        yield Program(commit, ("env", f"PYTHONPATH={tree}", sys.executable, "-P", "-m", "conclave"), workers)


class NotReady(Exception):
    """A cluster did not reach the expected state in time."""


class Cluster(harness.Cluster):
    """A cluster of one program, which runs during `with`, without mounts. `hosts` has one for each node."""

    def __init__(
        self,
        program: Program,
        directory: Path,
        *,
        size: int = 3,
        has_tls: bool = False,
        store: StoreBlock | None = None,
        hosts: Sequence[Host] = (),
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        hosts = hosts or [Host()] * size
        names, tls = (f"node-{number}" for number in range(len(hosts))), Authority(directory) if has_tls else None
        # The kernel shares the processors by session, so other sessions would change the figures.
        super().__init__(directory, names, tls=tls, workers=program.workers, has_own_session=False)
        self.program = program
        for node, host in zip(self.nodes, hosts, strict=True):
            storage = store.as_hcl(node.data) if store else ""
            node.configure(program=(*host.prefix, *program.command), host=host.address, storage=storage)

    @override
    def __enter__(self) -> Self:
        try:
            self.form()
        except BaseException:
            self.stop()
            raise
        return self

    @override
    def __exit__(self, kind: object, *_: object) -> None:
        self.stop(signal.SIGTERM)

    def restart(self, node: Node, *, niceness: int = 0) -> None:
        """Start a stopped node, and unseal it."""
        node.launch("nice", f"-n{niceness}")
        node.wait_listening()
        self.unseal(node)

    def request(
        self, method: str, path: str, fields: Any = None, *, node: Node | None = None, token: str | None = None
    ) -> HttpResponse:
        """Send a request with the root token to a node, by default the leader, and return the response.

        Raises:
            NotReady: it was rejected.
        """
        target = node or self.leader()
        response = target.exchange(method, path, fields, token=self.token if token is None else token)
        if response.status >= 400:
            raise NotReady(f"{method} {path}: {response.status} {response.body!r}")
        return response

    def usage(self) -> Usage:
        """Return the total resource usage of all running nodes."""
        usages = [usage_of_node(node) for node in self.nodes if node.is_running]
        return Usage(
            sum(usage.cpu_seconds for usage in usages),
            sum(usage.written_bytes for usage in usages),
            sum(usage.resident_bytes for usage in usages),
        )

    def written_bytes(self) -> int:
        """Return the number of bytes written to this cluster's disk.

        This is the amount written to the disk, including the file system's journal. If the kernel does not report it, the
        result is the kernel's count for the nodes, which includes a whole unit of the page cache for each changed page.
        """
        written = written_to_disk(self.directory)
        return self.usage().written_bytes if written is None else written

    def wait(self, what: str, holds: Callable[[], bool], seconds_max: float = WAIT_SECONDS_MAX) -> None:
        """Poll less often than tests do, because that takes CPU time from the nodes."""
        wait_until(holds, what, seconds_max, POLL_SECONDS)


@contextlib.contextmanager
def temporary_cluster(program: Program, *, size: int = 3, has_tls: bool = False) -> Iterator[Cluster]:
    """Yield a running cluster in a temporary directory."""
    with temporary_clusters([program], size=size, has_tls=has_tls) as (cluster,):
        yield cluster


@contextlib.contextmanager
def temporary_clusters(
    programs: Sequence[Program],
    *,
    size: int = 3,
    has_tls: bool = False,
    hosts: Sequence[Host] = (),
    configure: Callable[[Node], None] = lambda _: None,
) -> Iterator[list[Cluster]]:
    """Yield a running cluster of each program. They start together, because a peer's nodes wait long before they vote."""
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, contextlib.ExitStack() as stack:
        clusters = []
        for number, program in enumerate(programs):
            clusters.append(Cluster(program, Path(directory, str(number)), size=size, has_tls=has_tls, hosts=hosts))
            stack.callback(clusters[-1].stop)
            for node in clusters[-1].nodes:
                configure(node)
        with ThreadPoolExecutor(len(clusters)) as threads:
            list(threads.map(Cluster.form, clusters))
        yield clusters
