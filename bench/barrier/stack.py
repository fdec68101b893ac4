"""A read and a write of a 1 KiB secret at each layer, from the cipher to a real node. A layer includes those below it.

All but the last run on a node in this process, with its state in memory and without consensus.
"""

import asyncio
import itertools
import json
import statistics
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from bench.barrier.records import Calls
from bench.harness.clusters import Cluster
from bench.harness.load import Target
from bench.observing.rounds import Side, sample
from bench.suite.layers import CLIENTS, ROOT, connections, exchange, request_bytes
from conclave.api.connection import Connection
from conclave.core.context.request_context import RequestContext
from conclave.core.state.state_machine import result_of
from conclave.core.tokens.store import Tokens
from conclave.sdk.engine import Operation, Request, Response
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.transaction import Transaction
from tests.clients import auth_of
from tests.support.fakes import FakeVault, request_for, started_vault

SIZE_BYTES: Final = 1 << 10
SECRETS: Final = 16 * CLIENTS
VERSIONS: Final = 10
"""The default `max_versions`. Each secret has that many, so every write also deletes one."""
NODE_SECONDS: Final = 0.25
REAL_NODE: Final = "request to a real node"
_FIELDS: Final = {"data": {"password": "x" * SIZE_BYTES}}
_BODY: Final = json.dumps(_FIELDS)
_VALUE: Final = bytes(SIZE_BYTES)
_POLICY: Final = {"policy": 'path "secret/data/*" { capabilities = ["create", "read", "update"] }'}
_PATHS: Final = [f"secret/data/s{number}" for number in range(SECRETS)]

_Batch = Callable[[Sequence[str]], Awaitable[object]]
"""Reads or writes the secrets at `CLIENTS` paths."""


class Layer(NamedTuple):
    """The CPU time of one operation."""

    name: str
    read_microseconds: float
    write_microseconds: float


class _Stack:
    """The layers of a node in this process."""

    def __init__(self, fake: FakeVault, clients: Sequence[Connection], token: str) -> None:
        self._fake, self._clients, self._token = fake, clients, token
        self._keys = fake.vault.serving_keys()
        view = fake.view()
        self._token_record = Tokens(view).lookup(token)

    def layers(self) -> dict[str, tuple[_Batch, _Batch]]:
        """Return the read and the write of each layer."""
        calls = Calls(SIZE_BYTES)
        reads = {path: request_for(Operation.READ, path, token=self._token) for path in _PATHS}
        writes = {path: request_for(Operation.UPDATE, path, _FIELDS, token=self._token) for path in _PATHS}
        gets = {path: request_bytes("GET", path, token=self._token) for path in _PATHS}
        puts = {path: request_bytes("PUT", path, _BODY.encode(), token=self._token) for path in _PATHS}
        return {
            "bare AES-GCM": (partial(_repeat, calls.decrypt_bare), partial(_repeat, calls.encrypt_bare)),
            "barrier": (partial(_repeat, calls.decrypt_record), partial(_repeat, calls.encrypt_record)),
            "record in the tree": (self._get_records, self._put_records),
            "transaction and state": (
                partial(self._read, lambda transaction, path: self._tree(transaction).get(path)),
                partial(self._commit, lambda transaction, path: self._tree(transaction).put(path, _VALUE)),
            ),
            "routing and kv-v2 handler": (
                partial(self._read, partial(self._handle, reads)),
                partial(self._commit, partial(self._handle, writes)),
            ),
            "pipeline with token and policy": (partial(self._serve, reads), partial(self._serve, writes)),
            "HTTP without sockets": (partial(self._exchange, gets), partial(self._exchange, puts)),
        }

    def _tree(self, transaction: Transaction) -> Directory:
        return Directory(transaction, self._keys.barrier, ROOT)

    async def _get_records(self, paths: Sequence[str]) -> None:
        tree = self._tree(self._fake.store.reading())
        for path in paths:
            tree.get(path)

    async def _put_records(self, paths: Sequence[str]) -> None:
        tree = self._tree(self._fake.store.writing())
        for path in paths:
            tree.put(path, _VALUE)

    async def _read(self, step: Callable[[Transaction, str], object], paths: Sequence[str]) -> None:
        for path in paths:
            step(self._fake.store.reading(), path)

    async def _commit(self, step: Callable[[Transaction, str], object], paths: Sequence[str]) -> None:
        store = self._fake.store
        for path in paths:
            transaction = store.writing(may_share=True)
            step(transaction, path)
            store.commit(transaction, lambda _: None, may_share=True)
        await result_of(store.settled)

    def _handle(self, requests: dict[str, Request], transaction: Transaction, path: str) -> None:
        pipeline = self._fake.pipeline
        plan, request, view = pipeline.planner.route(requests[path], self._fake.vault.view(self._keys, transaction))
        pipeline.run_handler(RequestContext(plan, request, view, self._token_record, pipeline.runtime))

    async def _serve(self, requests: dict[str, Request], paths: Sequence[str]) -> None:
        for started in [self._fake.start(requests[path]) for path in paths]:
            outcome = await started
            assert isinstance(outcome, Response), outcome

    async def _exchange(self, requests: dict[str, bytes], paths: Sequence[str]) -> None:
        await exchange(self._clients, [requests[path] for path in paths])


async def _repeat(call: Callable[[], object], paths: Sequence[str]) -> None:
    for _ in paths:
        call()


def measure(cluster: Cluster, rounds: int) -> list[Layer]:
    """Return the medians of rounds that each measure all layers; `cluster` is the real node."""
    sides = _fill_real(cluster)
    times: dict[str, tuple[list[float], ...]] = defaultdict(lambda: ([], []))

    async def in_rounds() -> None:
        async with started_vault() as fake:
            with connections(asyncio.get_running_loop(), fake.vault) as clients:
                layers = _Stack(fake, clients, await _fill_fake(fake)).layers()
                for _ in range(rounds):
                    for name, batches in layers.items():
                        for batch, samples in zip(batches, times[name], strict=True):
                            samples.append(await _microseconds(batch))
                    for side, samples in zip(sides, times[REAL_NODE], strict=True):
                        samples.append(sample(side, NODE_SECONDS).cpu_microseconds)

    asyncio.run(in_rounds())
    return [Layer(name, *map(statistics.median, samples)) for name, samples in times.items()]


async def _microseconds(batch: _Batch) -> float:
    """Return the CPU time for one secret, after a pass that warms the caches."""
    groups = [_PATHS[start : start + CLIENTS] for start in range(0, SECRETS, CLIENTS)]
    for paths in groups:
        await batch(paths)
    began = time.thread_time()
    for paths in groups:
        await batch(paths)
    return (time.thread_time() - began) / SECRETS * 1e6


def _setup() -> Iterator[tuple[str, object]]:
    """Yield the path and the fields of each write that fills a node."""
    yield "sys/policies/acl/bench", _POLICY
    yield from zip(_PATHS * VERSIONS, itertools.repeat(_FIELDS))


async def _fill_fake(fake: FakeVault) -> str:
    """Write the secrets and the plain records; return a token with a policy for the secrets."""
    for path, fields in _setup():
        await fake.write(path, fields)
    view = fake.view()
    for path in _PATHS:
        Directory(view.transaction, view.barrier, ROOT).put(path, _VALUE)
    await fake.commit(view)
    return auth_of(await fake.write("auth/token/create", {"policies": ["bench"]})).client_token


def _fill_real(cluster: Cluster) -> tuple[Side, Side]:
    """Write the secrets; return the loads that read and write them."""
    node = cluster.leader()
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    for path, fields in _setup():
        cluster.request("PUT", path, fields, node=node)
    token = cluster.request("POST", "auth/token/create", {"policies": ["bench"]}).json()["auth"]["client_token"]
    read = Target("GET", "secret/data/s{n}", count=SECRETS)
    write = Target("PUT", "secret/data/s{n}", _BODY, count=SECRETS)
    return Side(cluster, [read], node, token), Side(cluster, [write], node, token)
