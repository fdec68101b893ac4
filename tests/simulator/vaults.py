"""Whole vaults under virtual time, whose key shares and root key are changed again and again while leaders die.

The nodes, disks and network are those of `nodes/`; on them run real vaults. One operator changes the keys and unseals what
was restarted, writers write a counter each through any node. What must hold, whatever goes wrong:

* the operator can always unseal every node, in the end also after all have been off at once;
* a thief who gives earlier key shares to a node, cut off or not, is never served by a state that these shares do not open;
* a counter never goes back, and no unsealed node fails except with an error that says to retry;
* the event log has exactly the writes that happened, in order, for a subscriber that changes nodes (`events.py`);
* no node logs corruption.

One node dies at a time, and the next one when all are unsealed again: a leader that alone has new shares can take them along.
"""

import asyncio
import os
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Final

from conclave.cluster.replica import NodeState
from conclave.core.events.demand import want_events
from conclave.core.request.outcomes import Outcome
from conclave.core.state.state_machine import result_of
from conclave.core.state.view import StateView
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.engine import Engine, Operation, Response
from conclave.sdk.errors import InvalidRequest, RequestError, Sealed, Unavailable
from conclave.storage.barrier import cipher
from conclave.storage.barrier.keyring import NONCE_BYTES
from conclave.storage.barrier.seal import ROOT_KEY_KEY, unwrap_root_key
from conclave.storage.errors import WrongKey
from conclave.storage.state.memory import MemoryState
from conclave.system.assembly import Fakes, NodeOptions, VaultNode
from conclave.system.lifecycle import NodeInfo
from tests.simulator.events import EventChecker
from tests.simulator.mutations import replaced
from tests.simulator.nodes import disturbances
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.machine import Register
from tests.simulator.nodes.server import Server
from tests.simulator.nodes.world import Broken, World
from tests.simulator.play import Outcome as Played
from tests.support.fakes import data_of, request_for

PLAY_SECONDS: Final = 12.0
PATIENCE_SECONDS: Final = 15.0
"""How long a client waits: longer than a node holds a request."""
WRITERS: Final = 3
UPDATE: Final = "sys/rotate/root/update"
DISTURBANCES: Final = {
    "freeze": disturbances.freeze,
    "partition": disturbances.partition,
    "cut": disturbances.cut,
    "depose": disturbances.depose,
    "breaks": disturbances.breaks,
    "transfer": disturbances.transfer,
}


class VaultServer(Server):
    """One machine with a vault."""

    def _build(self) -> None:
        self.machine = Register(self.name, MemoryState(), self._checkers)  # stands idle
        options = NodeOptions(
            info=NodeInfo(self.name, f"http://{self.address}"),
            engines=self.engines(),
            methods={name: kind() for name, kind in METHODS.items()},
        )
        self.whole = VaultNode(
            options,
            self.disk.state,
            lambda machine, _check: self._new_node(machine),
            runtime=self.runtime,
            fakes=Fakes(time_ns=self._new_clock(), omitted=("comparison",)),
        )
        self.store, self.vault, self.lifecycle = self.whole.store, self.whole.vault, self.whole.lifecycle

    def engines(self) -> dict[str, Engine]:
        """Return the engines of the vault."""
        return {name: kind() for name, kind in ENGINES.items()}

    def _new_clock(self) -> Callable[[], int]:
        return lambda: int(self._utc_now().timestamp()) * 10**9

    async def _begin(self) -> None:
        await self.whole.start()

    def view(self) -> StateView:
        """Return the committed state of its unsealed vault."""
        return self.vault.view(self.vault.serving_keys(), self.store.reading())

    async def record_events(self) -> None:
        """Start the recording, as the leader."""
        transaction = self.store.writing()
        want_events(self.vault.view(self.vault.serving_keys(), transaction), 1 << 62)
        await result_of(lambda done: self.store.commit(transaction, done))

    @property
    def serves(self) -> bool:
        """Whether it is up and unsealed."""
        return self.is_up and not self.vault.is_sealed


class VaultWorld(World):
    """Three vaults, an operator and writers.

    Attributes:
        share: by which the operator unseals.
        earlier: those by which he did before, which somebody has stolen.
        stolen: the node that the thief is at.
        unanswered: nonce and share of a change whose response is still to be had.
    """

    machines = VaultServer
    rejections: tuple[type[RequestError], ...] = (InvalidRequest,)  # that a client may get
    loggers = ("conclave.cluster", "conclave.core")
    servers: list[VaultServer]  # type: ignore[assignment]  # made by `machines`

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.faults = Faults(latency_seconds_max=self.random.choice([0.002, 0.02]), disturb_seconds=0.5)
        self.share = self.token = ""
        self.unanswered = ""
        self.earlier: list[str] = []
        self.stolen: VaultServer | None = None
        self.changes = 0
        self.acknowledged = [0] * WRITERS
        self.events = EventChecker(self.checkers.fail)
        self.versions: dict[str, int] = {}
        self.network.hashes_content = False  # Entries contain keys from OpenSSL, which no seed decides.
        self._secrets = Random(f"secrets {seed}")

    def run(self, story: Coroutine[Any, Any, None]) -> None:
        """Run a story in which the seed also decides tokens, ids and the order of storage keys."""
        with (
            replaced(os, "urandom", self._secrets.randbytes),
            # Blocks of nonces expire by the real clock, which would then decide all later random bytes.
            replaced(cipher, "next_nonce", lambda: os.urandom(NONCE_BYTES)),
        ):
            super().run(story)

    async def ask(
        self, server: VaultServer, operation: Operation, path: str, fields: Any = None, token: str = ""
    ) -> Outcome | None:
        """Return a node's response, by default for the root token; None if there is none."""
        if not server.is_up:
            return None
        response: asyncio.Future[Outcome] = self.loop.create_future()

        def arrived(outcome: Outcome) -> None:
            if not response.done():
                response.set_result(outcome)

        request = request_for(operation, path, fields, token=token or self.token)
        server.process.post(
            server.vault.handle, request, lambda outcome: self.loop.in_world(0.001, lambda: arrived(outcome))
        )
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                outcome = await response
        except TimeoutError:
            return None
        if not isinstance(outcome, (Response, Unavailable, Sealed, *self.rejections)):
            self.checkers.fail(f"{server.name} answers {path}: {outcome!r}")
        return outcome

    def any_server(self) -> VaultServer:
        """Return some machine."""
        return self.random.choice(self.servers)

    # -- the operator --

    async def begin(self) -> None:
        """Found the cluster, and have all of it serve."""
        first = self.server(self.faults)
        assert isinstance(first, VaultServer)
        await first.boot()
        made = await self.call(first, first.lifecycle.initialize(1, 1))
        assert made is not None, "nothing goes wrong yet"
        self.share, self.token = made.shares_hex[0], made.root_token
        self.keep(self.unseal(), "unseal")
        await self.wait_until(lambda: first.vault.leads, 20, "the founder does not serve")
        self._authority_key = first.lifecycle.authority_key()
        for _ in range(2):
            await self.join(self.server(self.faults))
        await self.wait_until(self.all_serve, 20, "not all serve")
        await self.wait_until(lambda: all(p.is_voter for p in first.node.peers()), 20, "not all vote")
        assert isinstance(await self.ask(first, Operation.UPDATE, "sys/mounts/secret", {"type": "kv-v2"}), Response)

    def all_serve(self) -> bool:
        """Tell whether every node is unsealed."""
        return all(server.serves for server in self.servers)

    async def unseal(self) -> None:
        """Give the share to whatever is sealed, again and again."""
        while True:
            await asyncio.sleep(0.2)
            for server in self.servers:
                is_his = server is not self.stolen and server.node_state is not NodeState.DETACHED
                if is_his and server.is_up and server.vault.is_sealed:
                    await self.ask(server, Operation.UPDATE, "sys/unseal", {"key": self.share})

    async def change_keys(self) -> None:
        """Change the key share, or the root key alone, on and on."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.0, 0.6))
            if self.random.random() < 0.3:
                await self.ask(self.any_server(), Operation.UPDATE, "sys/rotate/root")
                continue
            begun = await self.ask(
                self.any_server(), Operation.UPDATE, "sys/rotate/root/init", {"secret_shares": 1, "secret_threshold": 1}
            )
            if not isinstance(begun, Response):
                await self.ask(self.any_server(), Operation.DELETE, "sys/rotate/root/init")
                continue
            self.unanswered = data_of(begun)["nonce"]
            while self.unanswered and not self.is_healing:
                await self.give_share()
                await asyncio.sleep(0.05)

    async def give_share(self) -> None:
        """Give the last share of a change, also once more, until it is known what has become of it."""
        outcome = await self.ask(
            self.any_server(), Operation.UPDATE, UPDATE, {"key": self.share, "nonce": self.unanswered}
        )
        if isinstance(outcome, Response):
            self.earlier.append(self.share)
            self.share = data_of(outcome)["keys"][0]
            self.changes += 1
            self.note("new share", self.unanswered and "in force")
        if isinstance(outcome, (Response, InvalidRequest)):  # rejected: its leader is gone, and nothing has changed
            self.unanswered = ""

    # -- what goes wrong --

    async def disturb(self) -> None:
        """Disturb on and on, until the world heals."""
        while True:
            await asyncio.sleep(self.random.expovariate(1 / self.faults.disturb_seconds))
            if self.is_healing:
                return
            name = self.random.choice(["crash", "crash", *DISTURBANCES])
            self.note("disturb", name)
            if name != "crash":
                self.keep(DISTURBANCES[name](self), name)
            elif self.stolen is None and self.all_serve():
                server = self.any_server() if self.random.random() < 0.4 else self.leader or self.any_server()
                server.crash(loses_power=False)
                await asyncio.sleep(self.random.uniform(0.05, 1.0))
                if not self.is_healing:
                    server.restart()

    async def steal(self) -> None:
        """Cut a node off until the key share is replaced, seal it, and give it the earlier share, again and again."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.0, 2.0))
            if self.is_healing or not self.all_serve():
                continue
            self.stolen, share = self.any_server(), self.share
            others = [other.name for other in self.servers if other is not self.stolen]
            ways = [way for name in others for way in ((self.stolen.name, name), (name, self.stolen.name))]
            self.note("steal", self.stolen.name)
            for way in ways:
                self.network.cut(*way)
            for _ in range(30):
                await asyncio.sleep(0.1)
                if share in self.earlier:
                    await self._use(self.stolen, share, ways)
                    break
            self._mend(ways)
            self.stolen = None

    async def _use(self, server: VaultServer, share: str, ways: list[tuple[str, str]]) -> None:
        """Give a node a share that counts no more, and look that it never serves a state which that does not open."""
        is_asked = self.random.random() < 0.5
        if not is_asked or not isinstance(await self.ask(server, Operation.UPDATE, "sys/seal"), Response):
            server.crash(loses_power=False)
            await server.restart()
        await self.ask(server, Operation.UPDATE, "sys/unseal", {"key": share})  # it waits for its cluster for a while
        connected_at = self.loop.world_time() + self.random.uniform(0.0, 1.0)
        while self.loop.world_time() < connected_at + 1.0 and not self.is_healing:
            if server.vault.is_sealed:
                await self.ask(server, Operation.UPDATE, "sys/unseal", {"key": share})
            if self.loop.world_time() >= connected_at:
                self._mend(ways)
            if server.serves and not self._opens(server, share):
                self.checkers.fail(f"{server.name} serves a newer state than the shares open that unsealed it")
            await asyncio.sleep(0.01)
        server.crash(loses_power=False)
        server.restart()

    def _mend(self, ways: list[tuple[str, str]]) -> None:
        for way in ways:
            self.network.mend(*way)

    @staticmethod
    def _opens(server: VaultServer, share: str) -> bool:
        wrapped = server.store.overlay.get(ROOT_KEY_KEY, uncommitted=False)
        assert wrapped is not None, "an unsealed vault has a root key"
        try:
            unwrap_root_key(bytes.fromhex(share), wrapped)
        except WrongKey:
            return False
        return True

    # -- writers --

    async def write(self, number: int) -> None:
        """Count up through any node, and look that no node goes back."""
        sent = 0
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.0, 0.1))
            sent += 1
            path, earlier_count = f"secret/data/{number}", self.events.acknowledged_count
            outcome = await self.ask(self.any_server(), Operation.UPDATE, path, {"data": {"n": sent}})
            if isinstance(outcome, Response):
                self.acknowledged[number] = sent
                self.events.acknowledged(path, data_of(outcome)["version"], earlier_count)
            await self.look(self.any_server(), number)

    async def subscribe(self) -> None:
        """Get a few events from any node, on and on."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.0, 0.2))
            if (server := self.any_server()).serves:
                self.events.follow(server.view(), self.random.choice([1, 3, 50]))

    async def look(self, server: VaultServer, number: int) -> bool:
        """Read a counter, and compare it with what was acknowledged before; return whether there was a response."""
        least = self.acknowledged[number]
        if not least:
            return True
        outcome = await self.ask(server, Operation.READ, f"secret/data/{number}")
        if not isinstance(outcome, Response):
            return False
        read = data_of(outcome)
        if read["data"]["n"] < least:
            self.checkers.fail(f"{server.name} reads {read['data']['n']} where {least} was acknowledged")
        self.versions[f"secret/data/{number}"] = read["metadata"]["version"]
        self.checkers.reads += 1
        return True


def play(seed: int, *, play_seconds: float = PLAY_SECONDS, trace: Callable[[str], None] | None = None) -> Played:
    """Play one seed: faults first, then healing, then everything off and on again."""
    world = VaultWorld(seed, trace=trace)
    failure = ""
    try:
        world.run(_story(world, play_seconds))
    except (Broken, Stuck) as error:
        failure = str(error)
    return Played(
        seed,
        failure,
        world.hash,
        1000 * world.loop.world_time(),
        sum(world.acknowledged),
        world.checkers.reads,
        world.changes,
        dict(world.happened),
        option="--vaults ",
    )


async def _story(world: VaultWorld, play_seconds: float) -> None:
    await world.begin()
    await world.call(world.servers[0], world.servers[0].record_events())
    world.keep(world.subscribe(), "subscribe")
    for number in range(WRITERS):
        world.keep(world.write(number), f"writer {number}")
    changing = world.loop.create_task(world.change_keys())
    world.keep(world.disturb(), "disturb")
    if world.random.random() < 0.5:
        world.keep(world.steal(), "steal")
    await world.wait(play_seconds)
    await world.heal()
    await changing
    while world.unanswered:
        await world.give_share()
        await world.wait(0.1)
    await world.wait_until(world.all_serve, 60, "the operator cannot unseal every node")
    for server in world.servers:
        server.crash(loses_power=False)
    for server in world.servers:
        server.restart()
    await world.wait_until(world.all_serve, 60, "the operator cannot unseal the vault after all nodes were off")
    for server in world.servers:
        for number in range(WRITERS):
            while not await world.look(server, number):
                await world.wait(0.1)
        world.events.judge(server.view(), world.versions)
    world.check()
