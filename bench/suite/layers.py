"""Each layer alone, in one process: the cost of a component without the others.

A figure is the time per operation in microseconds: the median of several repetitions with many operations, and the
interquartile range. Disk layers use the disk of the temporary directory.
"""

import asyncio
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, cast

from bench.harness.figures import REPETITIONS, Figure
from bench.suite.commits import commit
from conclave.api.connection import Connection
from conclave.api.handler import Handler
from conclave.api.listener_context import ListenerContext
from conclave.core.context.permissions import session_in
from conclave.core.policy.acl import Acl
from conclave.core.policy.language import parse_policy
from conclave.core.request.outcomes import Outcome
from conclave.core.tokens.store import Tokens
from conclave.sdk.engine import Operation, Request, Response
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.derived_keys import cookie_keys
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import LmdbState
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet
from conclave.storage.wal.file_log import FileLog
from conclave.telemetry.metrics import Metrics
from tests.clients import auth_of
from tests.cluster.raft.harness import Cluster as Cores
from tests.support.fakes import started_vault

SECONDS_OF_A_REPETITION: Final = 0.15
LOCATION: Final = bytes(32)
ROOT: Final = bytes(16)
CLIENTS: Final = 16
"""Number of simultaneous connections."""
ENTRIES_OF_A_CORE: Final = 10_000
"""A core's log is compacted after this many entries."""


def _measure(layer: str, name: str, operate: Callable[[], object], operations: int = 1) -> Figure:
    """Measure an operation; `operations` is the number of operations per call."""
    operate()
    calls = 1
    started = time.perf_counter()
    while time.perf_counter() - started < SECONDS_OF_A_REPETITION / 4:
        operate()
        calls += 1
    times, cpu_times = [], []
    for _ in range(REPETITIONS):
        started, cpu_started = time.perf_counter(), time.thread_time()
        for _ in range(4 * calls):
            operate()
        times.append((time.perf_counter() - started) / (4 * calls * operations) * 1e6)
        cpu_times.append((time.thread_time() - cpu_started) / (4 * calls * operations) * 1e6)
    first, median, third = statistics.quantiles(times, n=4)
    return Figure(layer, name, median, third - first, min(cpu_times))


def barrier() -> Iterator[Figure]:
    """Encrypt and decrypt records of several sizes."""
    shield = Barrier(Keyring.generate(0))
    for size in (100, 1024, 65_536):
        plaintext = random.randbytes(size)
        sealed = shield.encrypt_record(LOCATION, plaintext)
        yield _measure("barrier", f"encrypt {size} B", lambda p=plaintext: shield.encrypt_record(LOCATION, p))  # type: ignore[misc]
        yield _measure("barrier", f"decrypt {size} B", lambda s=sealed: shield.decrypt_record(LOCATION, s))  # type: ignore[misc]


@contextmanager
def _filled_tree(names: int) -> Iterator[tuple[Overlay, Barrier]]:
    """Yield a state on disk with this many records in one directory, and with a record eight levels deep."""
    shield = Barrier(Keyring.generate(0))
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        state = LmdbState(Path(directory) / "state")
        overlay = Overlay(state)
        for start in range(0, names, 500):
            transaction = Transaction(overlay, uncommitted=True)
            tree = Directory(transaction, shield, ROOT)
            for number in range(start, min(start + 500, names)):
                tree.put(f"wide/n{number}", b"x" * 100)
            tree.put("a/b/c/d/e/f/g/h", b"x" * 100)
            write_set = transaction.write_set(1)
            assert write_set is not None, "it holds what was put"
            overlay.apply(overlay.applied_index + 1, 1, write_set.encode())
            job = overlay.begin_flush()
            assert job is not None, "there is something to flush"
            job.run()
            overlay.finish_flush(job)
        try:
            yield overlay, shield
        finally:
            state.close()


def tree() -> Iterator[Figure]:
    """Read, write and list the encrypted tree."""
    with _filled_tree(10_000) as (overlay, shield):
        numbers = [random.randrange(10_000) for _ in range(1000)]

        def reading() -> Directory:  # a new one each time, as for each request, because it caches positions
            return Directory(Transaction(overlay, uncommitted=False), shield, ROOT)

        def get_many() -> None:
            wide = reading()
            for number in numbers:
                wide.get(f"wide/n{number}")

        def put_many() -> None:
            writing = Directory(Transaction(overlay, uncommitted=True), shield, ROOT)
            for number in numbers:
                writing.put(f"wide/n{number}", b"x" * 100)

        yield _measure("tree", "get, 10k names wide", get_many, operations=1000)
        yield _measure("tree", "get, 8 levels deep", lambda: reading().get("a/b/c/d/e/f/g/h"))
        yield _measure("tree", "put, 10k names wide", put_many, operations=1000)
        yield _measure("tree", "list 10k names, each", lambda: reading().list("wide"), operations=10_000)


def log() -> Iterator[Figure]:
    """Append and sync batches of entries."""
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        store = FileLog(Path(directory) / "log")
        for batch in (1, 16, 64):
            payload = random.randbytes(300)

            def append(batch: int = batch, payload: bytes = payload) -> None:
                first = store.last_index + 1
                store.append((1, 1, first - 1), [(1, first + n, 0, payload) for n in range(batch)])

            yield _measure("log", f"append + sync, batch of {batch}, each entry", append, operations=batch)
        store.close()


def overlay() -> Iterator[Figure]:
    """Apply write sets and flush them to the state."""
    shield = Barrier(Keyring.generate(0))
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        state = LmdbState(Path(directory) / "state")
        memory = Overlay(state)

        def apply_and_flush() -> None:
            for _ in range(500):
                keys = [random.randbytes(32) for _ in range(2)]
                puts = [(key, shield.encrypt_record(key, b"x" * 100)) for key in keys]
                memory.apply(memory.applied_index + 1, 1, WriteSet(1, puts).encode())
            job = memory.begin_flush()
            assert job is not None, "there is something to flush"
            job.run()
            memory.finish_flush(job)

        yield _measure("overlay", "apply + flush of 500 writes, each", apply_and_flush, operations=500)
        state.close()


def policy() -> Iterator[Figure]:
    """Check a path against compiled policies."""
    text = "\n".join(f'path "secret/data/team{n}/*" {{ capabilities = ["read"] }}' for n in range(50))
    acl = Acl.compile([parse_policy("bench", text)])
    yield _measure(
        "policy", "check, 50 rules", lambda: acl.check("secret/data/team7/x", Operation.READ, parameters=dict)
    )


def token() -> Iterator[Figure]:
    """Look up a service token: a rarely used one, and a busy one."""
    loop = asyncio.new_event_loop()
    serving = started_vault()
    fake = loop.run_until_complete(serving.__aenter__())
    text = auth_of(loop.run_until_complete(fake.write("auth/token/create", {"policies": ["default"]}))).client_token
    view = fake.vault.view(fake.vault.serving_keys(), fake.store.reading())
    tokens = Tokens(view)
    yield _measure("token", "lookup, uncached", lambda: tokens.lookup(text))
    yield _measure("token", "lookup, cached", lambda: session_in(view, text))
    loop.run_until_complete(serving.__aexit__(None, None, None))
    loop.close()


def raft() -> Iterator[Figure]:
    """Steps of three cores, from proposals to their application on each, without disks and network."""
    for batch in (1, 64):
        group = Cores()
        group.elect(1)
        payloads = [random.randbytes(300) for _ in range(batch)]

        def commit(group: Cores = group, payloads: list[bytes] = payloads) -> None:
            group.members[1].raft.propose(payloads)
            group.settle()
            if group.members[1].storage.last_index() > ENTRIES_OF_A_CORE:
                for member in group.members.values():
                    member.applied.clear()
                    member.storage.compact(member.raft.applied_index)

        yield _measure("raft", f"propose to applied on three cores, {batch} at a time, each", commit, operations=batch)


def http() -> Iterator[Figure]:
    """From a request's bytes to a response's bytes, with only an echo as the handler."""
    body = b'{"data":{"password":"%b"}}' % (b"x" * 100)
    requests = {
        "parse a read, respond with 100 B": request_bytes("GET", "secret/data/bench"),
        "parse a write of 100 B, respond": request_bytes("PUT", "secret/data/bench", body),
    }
    loop = asyncio.new_event_loop()
    with connections(loop, Echo()) as clients:
        for name, request in requests.items():
            send = partial(_send_on_all, loop, clients, request)
            yield _measure("http", name, send, operations=CLIENTS)
    loop.close()


def core() -> Iterator[Figure]:
    """Complete requests, from bytes to bytes: token, policies, engine and barrier; on one node, without sockets and disk.

    Requests come from several connections at once; writes are committed without consensus, in the next event loop iteration.
    """
    loop = asyncio.new_event_loop()
    serving = started_vault()
    fake = loop.run_until_complete(serving.__aenter__())

    def write(path: str, fields: object) -> None:
        loop.run_until_complete(fake.write(path, fields))

    write("secret/data/bench", {"data": {"password": "x" * 100}})
    loop.run_until_complete(fake.mount("transit/", "transit"))
    write("transit/keys/bench", {})
    requests = {
        "token lookup-self": request_bytes("GET", "auth/token/lookup-self", token=fake.root),
        "kv-v2 read": request_bytes("GET", "secret/data/bench", token=fake.root),
        "transit encrypt": request_bytes("PUT", "transit/encrypt/bench", b'{"plaintext":"aGVsbG8="}', token=fake.root),
        "kv-v2 write": request_bytes(
            "PUT", "secret/data/bench", b'{"data":{"password":"%b"}}' % (b"x" * 100), token=fake.root
        ),
        "token create": request_bytes(
            "PUT", "auth/token/create", b'{"ttl":"1h","policies":["default"]}', token=fake.root
        ),
    }
    with connections(loop, fake.vault) as clients:
        for name, request in requests.items():
            send = partial(_send_on_all, loop, clients, request)
            yield _measure("core", name, send, operations=CLIENTS)
    loop.run_until_complete(serving.__aexit__(None, None, None))
    loop.close()


def _send_on_all(loop: asyncio.AbstractEventLoop, clients: Sequence[Connection], request: bytes) -> None:
    loop.run_until_complete(exchange(clients, [request] * len(clients)))


async def exchange(clients: Sequence[Connection], requests: Iterable[bytes]) -> None:
    """Send one request on each connection, and wait until all have responses."""
    wires = [cast("_Wire", client.transport) for client in clients]
    wanted = sum(wire.responses for wire in wires) + len(wires)
    for client, request in zip(clients, requests, strict=True):
        client.data_received(request)
    while sum(wire.responses for wire in wires) < wanted:  # noqa: ASYNC110  # waits for event loop iterations
        await asyncio.sleep(0)


class Echo:
    """Responds to every request at once."""

    _data: Final = {"password": "x" * 100}

    def handle(self, request: Request, done: Callable[[Outcome], None], /) -> None:
        """Respond to a request."""
        del request
        done(Response(self._data))


class _Wire(asyncio.Transport):
    """A connection whose peer accepts everything."""

    def __init__(self) -> None:
        super().__init__()
        self.responses = 0

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Accept the response."""
        self.responses += 1
        assert bytes(data).startswith(b"HTTP/1.1 2"), bytes(data)

    def is_closing(self) -> bool:
        """Return False: it stays open."""
        return False

    def pause_reading(self) -> None:
        """Do nothing: the benchmark passes the input directly."""

    def resume_reading(self) -> None:
        """See `pause_reading`."""


def protocols(handler: Handler) -> Callable[[], Connection]:
    """Return the factory of connections for a server with this handler."""
    shared = ListenerContext(handler, Metrics())
    shared.rules.cookie_keys = cookie_keys(Keyring.generate(0))  # Otherwise, the listener takes its node for sealed.
    shared.set_date(b"Thu, 01 Jan 1970 00:00:00 GMT")
    return lambda: Connection(shared)


@contextmanager
def connections(loop: asyncio.AbstractEventLoop, handler: Handler) -> Iterator[list[Connection]]:
    """Yield open connections of one server to this handler."""
    asyncio.set_event_loop(loop)
    try:
        new_protocol = protocols(handler)
        clients = [new_protocol() for _ in range(CLIENTS)]
        for client in clients:
            client.connection_made(_Wire())
        yield clients
    finally:
        asyncio.set_event_loop(None)


def request_bytes(method: str, path: str, body: bytes = b"", *, token: str = "") -> bytes:
    """Return an HTTP request."""
    head = f"{method} /v1/{path} HTTP/1.1\r\nHost: 127.0.0.1:8200\r\nX-Vault-Token: {token}\r\n"
    length = f"Content-Length: {len(body)}\r\n" if body else ""
    return f"{head}{length}\r\n".encode() + body


LAYERS: Final[dict[str, Callable[[], Iterator[Figure]]]] = {
    "barrier": barrier,
    "tree": tree,
    "log": log,
    "overlay": overlay,
    "policy": policy,
    "token": token,
    "raft": raft,
    "commit": commit,
    "http": http,
    "core": core,
}
