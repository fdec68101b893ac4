"""Clusters of real server processes, Conclave, OpenBao or Vault, with the same configuration files.

A `Cluster` starts its nodes on loopback ports, initialises, joins and unseals them over HTTP, and stops them at the end. Its
resource usage (`usage`) comes from /proc: CPU seconds, bytes written to disk, resident memory. With TLS, its API uses a
generated certificate, which its clients trust.

    with Cluster(CONCLAVE, directory, base_port=23000) as cluster:
        cluster.request("GET", "sys/health")
"""

import contextlib
import datetime as dt
import http.client
import ipaddress
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

START_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.02
REQUEST_SECONDS_MAX: Final = 30.0
PORTS_OF_A_NODE: Final = 2
SECOND_CLUSTER_OFFSET: Final = 50
"""Offset of the ports of a second cluster."""
PORTS_OF_A_CLUSTER: Final = 25
DEFAULT_WORKERS: Final = "default"
"""As a program's `workers`: neither its configuration nor its environment sets them."""
_CONFIG: Final = """\
api_addr     = "{scheme}://{host}:{api}"
cluster_addr = "https://{host}:{cluster}"
disable_mlock = true
unsafe_allow_api_audit_creation = true

{storage}

listener "tcp" {{
  address         = "{host}:{api}"
  cluster_address = "{host}:{cluster}"
  {tls}
}}
"""
_RAFT: Final = 'storage "raft" {{\n  path    = "{data}"\n  node_id = "node-{number}"\n{retry_join}}}'
_RETRY_JOIN: Final = '  retry_join {{ leader_api_addr = "http://127.0.0.1:{api}" }}\n'
_WORKERS_VARIABLES: Final = ("VAULT_WORKERS", "BAO_WORKERS")
_NO_TLS: Final = "tls_disable = true"
_TLS: Final = 'tls_cert_file = "{directory}/certificate.pem"\n  tls_key_file = "{directory}/key.pem"'


SECTOR_BYTES: Final = 512
"""The kernel's unit for reads and writes of a disk, whatever the disk's own sectors are."""
_SECTORS_WRITTEN: Final = 6  # Documentation/block/stat.rst, counted from 0


class Program(Struct, frozen=True):
    """A server program. It runs with one worker, unless it or `VAULT_WORKERS` says otherwise."""

    name: str
    command: tuple[str, ...]
    workers: str = os.environ.get("VAULT_WORKERS", "1")


class Host(Struct, frozen=True):
    """The place of a node: its address, and the words before a command that run it there."""

    address: str = "127.0.0.1"
    prefix: tuple[str, ...] = ()


LOOPBACK: Final = Host()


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


CONCLAVE: Final = Program("conclave", (_beside_python("conclave"), "server"))
OPENBAO: Final = Program("openbao", (_beside_python("bao"), "server"), DEFAULT_WORKERS)
VAULT: Final = Program("vault", ("vault", "server"), DEFAULT_WORKERS)
PEERS: Final = (VAULT, OPENBAO)


def with_workers(workers: str, name: str = CONCLAVE.name) -> Program:
    """Return Conclave with this value of `workers`."""
    return Program(name, CONCLAVE.command, workers)


DEFAULT: Final = with_workers(DEFAULT_WORKERS)
"""Conclave with its default configuration, for comparisons with the peers."""
ONE_WORKER: Final = with_workers("1", "conclave, one worker")


class NotReady(Exception):
    """A cluster did not reach the expected state in time."""


class Usage(Struct, frozen=True):
    """The total resource usage of processes."""

    cpu_seconds: float
    written_bytes: int
    resident_bytes: int


def usage_of(pid: int) -> Usage:
    """Return the resource usage of a process."""
    proc = Path(f"/proc/{pid}")
    fields = proc.joinpath("stat").read_text().rpartition(")")[2].split()
    ticks = int(fields[11]) + int(fields[12])
    io = dict(line.split(": ") for line in proc.joinpath("io").read_text().splitlines())
    pages = int(proc.joinpath("statm").read_text().split()[1])
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), int(io["write_bytes"]), pages * os.sysconf("SC_PAGE_SIZE"))


def children_of(pid: int) -> list[int]:
    """Return the processes of a node's workers and their fork server."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def own_bytes(pid: int) -> int:
    """Return the memory that a process has written to, and shares with no other."""
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Private_Dirty:")[2].split()[0]) * 1024


def written_to_disk(directory: Path) -> int | None:
    """Return the number of bytes written to the disk of a directory, by any process; None if the kernel does not report it.

    Pending writes are flushed first.
    """
    os.sync()
    device = directory.stat().st_dev
    try:
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    except FileNotFoundError:
        return None
    return int(fields[_SECTORS_WRITTEN]) * SECTOR_BYTES


def wait_until(what: str, holds: Callable[[], bool], seconds_max: float = START_SECONDS_MAX) -> None:
    """Wait until a condition holds.

    Raises:
        NotReady: it did not hold in time.
    """
    deadline = time.monotonic() + seconds_max
    while not holds():
        if time.monotonic() > deadline:
            raise NotReady(f"waited {seconds_max:.0f} s for {what}")
        time.sleep(POLL_SECONDS)  # other processes cannot signal the condition


def end_children() -> None:
    """Stop every child of this process, even one whose start was interrupted by a signal."""
    found: list[str] = []
    for children in Path("/proc/self/task").glob("*/children"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # that thread has just exited
            found += children.read_text().split()
    for child in map(int, found):
        with contextlib.suppress(ProcessLookupError, ChildProcessError):
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


class HttpResponse(Struct, frozen=True):
    """A node's response."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """Return the body as plain values; None if it is empty."""
        return json.loads(self.body) if self.body else None


class NodeProcess:
    """A server process and its ports."""

    def __init__(
        self,
        program: Program,
        directory: Path,
        number: int,
        base_port: int,
        *,
        has_tls: bool = False,
        store: StoreBlock | None = None,
        host: Host = LOOPBACK,
    ) -> None:
        self.program = program
        self.store = store
        self.host = host
        self.certificate = directory / "certificate.pem" if has_tls else None
        self.number = number
        self.directory = directory / f"node-{number}"
        self.data = self.directory / "data"
        self.log_file = self.directory / "server.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.data.mkdir(parents=True, mode=0o700, exist_ok=True)
        self.config = self.directory / "server.hcl"
        self.move(base_port)

    def move(self, base_port: int, peers: Sequence[int] = ()) -> None:
        """Use other ports from the next start on; if peers are missing, contact these nodes."""
        self.api_port = base_port + PORTS_OF_A_NODE * self.number
        self.cluster_port = self.api_port + 1
        retry_join = "".join(_RETRY_JOIN.format(api=base_port + PORTS_OF_A_NODE * number) for number in peers)
        raft = _RAFT.format(data=self.data, number=self.number, retry_join=retry_join)
        self.config.write_text(
            _CONFIG.format(
                scheme="http" if self.certificate is None else "https",
                host=self.host.address,
                api=self.api_port,
                cluster=self.cluster_port,
                storage=raft if self.store is None else self.store.as_hcl(self.data),
                tls=_NO_TLS if self.certificate is None else _TLS.format(directory=self.certificate.parent),
            )
        )

    @property
    def address(self) -> str:
        """Its API address."""
        return f"{'https' if self.certificate else 'http'}://{self.host.address}:{self.api_port}"

    @property
    def is_running(self) -> bool:
        """Whether its process is running."""
        return self.process is not None and self.process.poll() is None

    def start(self, *, niceness: int = 0) -> None:
        """Start the process with this niceness (see nice(1)); it listens a moment later."""
        environment = {name: value for name, value in os.environ.items() if name not in _WORKERS_VARIABLES}
        if self.program.workers != DEFAULT_WORKERS:
            environment["VAULT_WORKERS"] = self.program.workers
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.host.prefix, "nice", f"-n{niceness}", *self.program.command, f"-config={self.config}"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment | {"HOME": str(self.directory)},
            )

    def signal(self, number: int) -> None:
        """Send a signal to the process."""
        assert self.process is not None, "start() comes first"
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the process, as a power failure would, and wait for its exit."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                self.process.kill()
            self.process.wait()

    def stop(self) -> None:
        """Stop the process in an orderly way."""
        if self.process is None:
            return
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGCONT)
            self.process.terminate()
        try:
            self.process.wait(timeout=20)
        except subprocess.TimeoutExpired:
            self.kill()

    def request(
        self,
        method: str,
        path: str,
        fields: Any = None,
        *,
        token: str = "",
        headers: Mapping[str, str] | None = None,
        seconds_max: float = REQUEST_SECONDS_MAX,
    ) -> HttpResponse:
        """Send one request and return the response.

        Raises:
            OSError: the node is unreachable, or does not respond in time.
        """
        connection = self.connection(seconds_max)
        try:
            sent = dict(headers or {})
            if token:
                sent["X-Vault-Token"] = token
            body = None if fields is None else fields if isinstance(fields, bytes) else json.dumps(fields).encode()
            connection.request(method, f"/v1/{path}", body=body, headers=sent)
            response = connection.getresponse()
            return HttpResponse(response.status, dict(response.getheaders()), response.read())
        except http.client.HTTPException as error:
            raise OSError(f"incomplete response: {error}") from error
        finally:
            connection.close()

    def connection(self, seconds_max: float = REQUEST_SECONDS_MAX) -> http.client.HTTPConnection:
        """Return a new connection to its API."""
        if self.certificate is None:
            return http.client.HTTPConnection(self.host.address, self.api_port, timeout=seconds_max)
        trusting = ssl.create_default_context(cafile=str(self.certificate))
        return http.client.HTTPSConnection(self.host.address, self.api_port, timeout=seconds_max, context=trusting)

    def cpu_seconds(self) -> float:
        """Return the CPU time of the process and its workers, by their clocks; the ticks in /proc are too coarse."""
        assert self.process is not None, "start() comes first"
        pids = (self.process.pid, *children_of(self.process.pid))
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # the id that clock_getcpuclockid(3) returns

    def usage(self) -> Usage:
        """Return the resource usage of the process and its workers."""
        assert self.process is not None, "start() comes first"
        main, children = usage_of(self.process.pid), children_of(self.process.pid)
        return Usage(
            self.cpu_seconds(),
            main.written_bytes,
            main.resident_bytes + sum(map(own_bytes, children)),
        )


def _create_certificate(directory: Path) -> None:
    """Create a self-signed certificate for the loopback address, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "bench")])
    now = dt.datetime.now(dt.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(hours=1))
        .not_valid_after(now + dt.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "certificate.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    (directory / "key.pem").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


class Cluster:
    """Nodes that form one cluster.

    Args:
        program: the server program.
        directory: for configuration, data and logs.
        base_port: the first port; each node uses two.
        size: number of nodes.
        has_tls: whether its API uses TLS.
        store: by default, the nodes use Raft.
        hosts: one for each node; by default, all nodes are on loopback.
    """

    def __init__(
        self,
        program: Program,
        directory: Path,
        *,
        base_port: int,
        size: int = 3,
        has_tls: bool = False,
        store: StoreBlock | None = None,
        hosts: Sequence[Host] = (),
    ) -> None:
        self.program = program
        self.store = store
        self.directory = directory
        if has_tls:
            _create_certificate(directory)
        self.nodes = [
            NodeProcess(program, directory, number, base_port, has_tls=has_tls, store=store, host=host)
            for number, host in enumerate(hosts or [LOOPBACK] * size)
        ]
        self.unseal_key = ""
        self.root_token = ""

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    # -- lifecycle --

    def start(self) -> None:
        """Start all nodes, and form a cluster of them, with all unsealed and voting."""
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            self.wait_listening(node)
        first = self.nodes[0]
        keys = first.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1}).json()
        self.unseal_key, self.root_token = keys["keys_base64"][0], keys["root_token"]
        self.unseal(first)
        self.wait("a leader", lambda: self.health(first) == 200)
        for node in self.nodes[1:]:
            if self.store is None:
                self._join(node, first)
            else:
                self.wait_initialized(node)
            self.unseal(node)
        self.wait_complete()

    def _join(self, node: NodeProcess, leader: NodeProcess) -> None:
        target = {"leader_api_addr": leader.address}
        if leader.certificate is not None:
            target["leader_ca_cert"] = leader.certificate.read_text()
        response = node.request("PUT", "sys/storage/raft/join", target)
        if response.status != 200:
            raise NotReady(f"node {node.number} cannot join: {response.body!r}")

    def wait_complete(self) -> None:
        """Wait until all nodes are unsealed and, with Raft, vote."""
        self.wait("all nodes to be unsealed", lambda: all(self.health(node) in (200, 429) for node in self.nodes))
        if self.store is None:
            self.wait("all nodes to vote", lambda: self.voters() == len(self.nodes))

    def wait_initialized(self, node: NodeProcess) -> None:
        """Wait until a node has found the cluster in its store."""

        def is_initialized() -> bool:
            return bool(node.request("GET", "sys/seal-status").json().get("initialized"))

        self.wait(f"node {node.number} to be initialized", is_initialized)

    def stop(self) -> None:
        """Stop all processes."""
        for node in self.nodes:
            if node.process is not None:
                with contextlib.suppress(ProcessLookupError):
                    node.process.send_signal(signal.SIGCONT)
                    node.process.terminate()
        for node in self.nodes:
            node.stop()

    def wait_listening(self, node: NodeProcess) -> None:
        """Wait until a node serves requests."""

        def responds() -> bool:
            if not node.is_running:
                raise NotReady(f"node {node.number} exited: {node.log_file.read_text()[-2000:]}")
            return self.health(node) != 0

        self.wait(f"node {node.number} to listen", responds)

    def restart(self, node: NodeProcess, *, unseal: bool = True, niceness: int = 0) -> None:
        """Start a stopped node, and unseal it."""
        node.start(niceness=niceness)
        self.wait_listening(node)
        if unseal:
            if self.store is not None:
                self.wait_initialized(node)
            self.unseal(node)
            self.wait(f"node {node.number} to serve", lambda: self.health(node) in (200, 429))

    def unseal(self, node: NodeProcess) -> None:
        """Enter the unseal key at a node."""
        response = node.request("PUT", "sys/unseal", {"key": self.unseal_key})
        if response.status != 200:
            raise NotReady(f"node {node.number} cannot be unsealed: {response.body!r}")

    # -- state --

    def health(self, node: NodeProcess) -> int:
        """Return a node's health code; 0 if it does not respond."""
        try:
            return node.request("GET", "sys/health", seconds_max=2).status
        except OSError:
            return 0

    @property
    def leader(self) -> NodeProcess:
        """The leader; waits until there is one."""
        found: list[NodeProcess] = []

        def leads() -> bool:
            found[:] = [node for node in self.nodes if node.is_running and self.health(node) == 200]
            return bool(found)

        self.wait("a leader", leads)
        return found[0]

    @property
    def standbys(self) -> list[NodeProcess]:
        """The running nodes except the leader."""
        leader = self.leader
        return [node for node in self.nodes if node is not leader and node.is_running]

    def voters(self) -> int:
        """Return the number of voters, according to the leader."""
        response = self.leader.request("GET", "sys/storage/raft/configuration", token=self.root_token)
        if response.status != 200:
            return 0
        return sum(server["voter"] for server in response.json()["data"]["config"]["servers"])

    def request(
        self, method: str, path: str, fields: Any = None, *, node: NodeProcess | None = None, token: str | None = None
    ) -> HttpResponse:
        """Send a request with the root token to a node, by default the leader, and return the response.

        Raises:
            NotReady: it was rejected.
        """
        target = node or self.leader
        response = target.request(method, path, fields, token=self.root_token if token is None else token)
        if response.status >= 400:
            raise NotReady(f"{method} {path}: {response.status} {response.body!r}")
        return response

    def usage(self) -> Usage:
        """Return the total resource usage of all running nodes."""
        usages = [node.usage() for node in self.nodes if node.is_running]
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

    def wait(self, what: str, holds: Callable[[], bool], seconds_max: float = START_SECONDS_MAX) -> None:
        """See `wait_until`."""
        wait_until(what, holds, seconds_max)


@contextlib.contextmanager
def temporary_cluster(program: Program, base_port: int, *, size: int = 3, has_tls: bool = False) -> Iterator[Cluster]:
    """Yield a running cluster in a temporary directory."""
    with temporary_clusters([program], base_port, size=size, has_tls=has_tls) as (cluster,):
        yield cluster


@contextlib.contextmanager
def temporary_clusters(
    programs: Sequence[Program], base_port: int, *, size: int = 3, has_tls: bool = False, hosts: Sequence[Host] = ()
) -> Iterator[list[Cluster]]:
    """Yield a running cluster of each program. They start together, because a peer's nodes wait long before they vote."""
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, contextlib.ExitStack() as stack:
        clusters = []
        for number, program in enumerate(programs):
            place, port = Path(directory, str(number)), base_port + number * PORTS_OF_A_CLUSTER
            clusters.append(Cluster(program, place, base_port=port, size=size, has_tls=has_tls, hosts=hosts))
            stack.callback(clusters[-1].stop)
        with ThreadPoolExecutor(len(clusters)) as threads:
            list(threads.map(Cluster.start, clusters))
        yield clusters
