"""A whole node without sockets and disks: the real core and `sys/`, on a state in memory and a clock that tests move."""

import asyncio
import itertools
from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from conclave.cluster.runtime import NodeRuntime
from conclave.core.levels import Level
from conclave.core.node.vault import Vault
from conclave.core.request.outcomes import Outcome
from conclave.core.routing.mounts import MountTable, new_mount
from conclave.core.state.state_machine import ProposalResult
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.core.threads.pool import NewExecutor, new_threads
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.engine import Engine, Operation, Request, Response
from conclave.sdk.records import Records
from conclave.sdk.registry import Registry
from conclave.storage.state.memory import MemoryState
from conclave.system.assembly import Fakes, NodeOptions, VaultNode
from conclave.system.lifecycle.founding import Initialized
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.node import UnsafeOptions
from conclave.system.lifecycle.seals.choice import Seals
from conclave.testing.replica import FakeReplica

START_NS: Final = 1_800_000_000 * 10**9
WHOLE_LIST_NAMES_MAX: Final = 4096
"""`Storage.list` fails in tests on a larger directory. Decrypting this many names holds up a node for about 50 ms."""
OMITTED_WORK: Final = ("comparison", "gauges")
"""The rows of `VaultNode.work` that do not start by default.

"comparison" compares the states of the members, but those of a `FakeReplica` share one state. "gauges" reads records for
metrics, which would disturb the tests that count the reads of their node.
"""
_ids = itertools.count(1)

Records.whole_list_names_max = WHOLE_LIST_NAMES_MAX


class FakeVault:
    """A running node in memory. It needs a running event loop, and is in no cluster until `initialize`.

    Args:
        engines: secrets engines beside those of the registry.
        core: the class of its core.
        is_lazy: whether it has only the engines of the registries, and imports each at its first use, as a real node does.
        omitted: the names of the rows of `VaultNode.work`, the table of a node's background work, that it does not start.

    Attributes:
        vault: the node's core, which handles requests.
        made: the key shares and the root token from `initialize`.
        root: that root token.
    """

    def __init__(
        self,
        node_id: str = "n1",
        engines: Mapping[str, Engine] | None = None,
        seals: Seals | None = None,
        *,
        core: type[Vault] = Vault,
        is_lazy: bool = False,
        threads: NewExecutor = new_threads,
        omitted: Collection[str] = OMITTED_WORK,
    ) -> None:
        self.clock = Clock()
        self.replica = FakeReplica(node_id)
        node_engines: Registry[Engine] | Mapping[str, Engine] = ENGINES
        node_methods: Registry[Engine] | Mapping[str, Engine] = METHODS
        if not is_lazy:
            built_in_engines = {name: kind() for name, kind in ENGINES.items()}
            node_engines = built_in_engines | dict(engines or {})
            node_methods = {name: kind() for name, kind in METHODS.items()}
        options = NodeOptions(
            info=NodeInfo(node_id, "http://127.0.0.1:8200", cluster_name="test"),
            engines=node_engines,
            methods=node_methods,
            seals=seals,
            unsafe_options=UnsafeOptions(audit_creation=True),
        )
        self.node = VaultNode(
            options,
            MemoryState(),
            lambda machine, _check: self.replica.applying_to(machine),
            runtime=NodeRuntime(clock=self.clock.monotonic_seconds, monotonic=self.clock.monotonic_seconds),
            threads=threads,
            fakes=Fakes(time_ns=self.clock.wall_ns, omitted=omitted, core=core),
        )
        self.store = self.node.store
        self.vault = self.node.vault
        self.lifecycle = self.node.lifecycle
        self.system = self.node.system
        self.overlay = self.store.overlay
        self.pipeline = self.vault.pipeline
        self.vault.start()
        self.made: Initialized | None = None
        self.root = ""

    async def initialize(self, shares: int = 1, threshold: int = 1) -> Initialized:
        self.made = await self.lifecycle.founding.initialize(shares, threshold)
        self.root = self.made.root_token
        return self.made

    async def unseal(self) -> None:
        assert self.made is not None
        for share in self.made.shares_hex:
            await self.lifecycle.unsealing.unseal(share)

    async def stop(self) -> None:
        await self.vault.stop()
        await self.node.archives.stop()
        await self.store.stop()

    def end_work(self, name: str) -> None:
        """End one row of the table of work until its level opens again, so that a test can do its steps itself."""
        self.vault.levels.running()[name].end()

    def restart_work(self, name: str) -> None:
        """End one row of the table of work, if it runs, and start it again; also an omitted one."""
        self.vault.levels.remove(name)
        self.vault.levels.add(each for each in self.node.work() if each.name == name)

    async def clean_up(self) -> bool:
        """Do one step of the background work; return False if nothing is due."""
        return await self.vault.background.step(self.vault.scope(Level.JOBS))

    def view(self) -> StateView:
        """Return the records in a transaction that sees everything and may write; see `commit`."""
        return self.vault.reading(self.store.writing())

    async def commit(self, view: StateView) -> None:
        settled: asyncio.Future[ProposalResult] = asyncio.get_running_loop().create_future()
        self.store.commit(view.transaction, settled.set_result)
        assert await settled in (ProposalResult.COMMITTED, ProposalResult.NOTHING)

    async def mount(self, path: str, kind: str) -> None:
        """Mount an engine, as sys/mounts would."""
        view = self.view()
        mount = new_mount(path, kind, view.random, view.now_ns)
        MountTable(view.area(AREA_MOUNTS)).enable(mount, view.router)
        await self.commit(view)

    def start(self, request: Request) -> asyncio.Future[Outcome]:
        """Send a request without waiting. Its outcome is a response or an error; the future does not raise the error."""
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.vault.handle(request, future.set_result)
        return future

    async def ask(self, operation: Operation, path: str, fields: Any = None, **more: Any) -> Outcome:
        """Return the outcome of a request. `more` has further fields of `Request`; `token` is the root token by default."""
        return await self.start(request_for(operation, path, fields, **({"token": self.root} | more)))

    async def read(self, path: str, **more: Any) -> Outcome:
        return await self.ask(Operation.READ, path, **more)

    async def write(self, path: str, fields: Any = None, **more: Any) -> Outcome:
        return await self.ask(Operation.UPDATE, path, fields, **more)

    async def delete(self, path: str, **more: Any) -> Outcome:
        return await self.ask(Operation.DELETE, path, **more)

    async def list(self, path: str, **more: Any) -> Outcome:
        return await self.ask(Operation.LIST, path, **more)


def request_for(operation: Operation, path: str, fields: Any = None, **more: Any) -> Request:
    """Return a request with a body of these fields."""
    body = b"" if fields is None else msgspec.json.encode(fields)
    return Request(id=f"request-{next(_ids)}", operation=operation, path=path, body=body, **more)


def data_of(outcome: Outcome) -> Any:
    """Return the data of a response as plain values."""
    assert isinstance(outcome, Response), outcome
    data = outcome.data
    # A handler may return JSON that is already encoded (`Raw`): the whole data, or the rows of a list in it.
    if isinstance(data, msgspec.Raw):
        return msgspec.json.decode(data)
    if isinstance(data, dict) and any(_is_list_of_encoded_rows(value) for value in data.values()):
        return msgspec.json.decode(msgspec.json.encode(data))
    return data


def _is_list_of_encoded_rows(value: object) -> bool:
    return isinstance(value, list) and len(value) > 0 and isinstance(value[0], msgspec.Raw)


class Clock:
    """A clock that moves when it is told to."""

    def __init__(self) -> None:
        self.now_ns = START_NS

    def advance(self, seconds: float) -> None:
        self.now_ns += int(seconds * 1e9)

    def wall_ns(self) -> int:
        return self.now_ns

    def monotonic_seconds(self) -> float:
        return self.now_ns / 1e9
