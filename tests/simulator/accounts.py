"""Whole vaults under virtual time that manage accounts in an external system, while leaders die and that system fails.

The external system is slow, cannot be reached for seconds, or performs a request and loses the response. Clients
request accounts through any node, renew and revoke them. What must hold, whatever goes wrong:

* credentials that a client received work, until their lease ends;
* at the end, when everything is well again, there is an account for each lease, and no other;
* all of them are gone once their leases have ended.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from msgspec import Struct

from conclave.core.leases.store import leases_of
from conclave.crypto.primitives import new_base62
from conclave.sdk.engine import Engine, HeldLease, Lease, MountContext, Operation, Response, operation
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import Stuck, current_process
from tests.simulator.nodes.server import Server
from tests.simulator.nodes.world import Broken
from tests.simulator.play import Outcome as Played
from tests.simulator.production import VaultServer
from tests.simulator.vaults import VaultWorld
from tests.support.fakes import data_of

PLAY_SECONDS: Final = 12.0
CLIENTS: Final = 4
TTLS: Final = (3, 8, 15)
SETTLE_SECONDS: Final = REQUEST_SECONDS_MAX + 30.0
"""By then a lease without an account, or an account without a lease, counts as forgotten. A lost call takes long."""


class ExternalSystem(Protocol):
    """Has the accounts of `Accounts`."""

    async def order(self, kind: str, name: str) -> None:
        """Have an account created or deleted; for a node."""


class Directory:
    """The external system; it belongs to the world, and not to any node.

    Attributes:
        accounts: the names of those that there are.
        is_down: whether it rejects everybody.
    """

    def __init__(self, world: AccountWorld) -> None:
        self.accounts: set[str] = set()
        self.is_down = False
        self._world = world

    async def order(self, kind: str, name: str) -> None:
        """Have something done; for a node."""
        world, process = self._world, current_process()
        assert process is not None, "a node asks"
        response: asyncio.Future[None] = world.loop.create_future()

        def tell(error: Exception | None) -> None:
            if not response.done():
                response.set_exception(error) if error is not None else response.set_result(None)

        def do() -> None:
            if self.is_down:
                world.loop.in_world(world.latency(), lambda: process.post(tell, ConnectionRefusedError("refused")))
                return
            world.note(kind, name)
            self.accounts = self.accounts | {name} if kind == "create" else self.accounts - {name}
            if world.random.random() < 0.1 and not world.is_healing:
                world.note("lost", name)
                if world.random.random() < 0.5:  # else nobody ever hears anything
                    world.loop.in_world(world.latency(), lambda: process.post(tell, ConnectionResetError("reset")))
            else:
                world.loop.in_world(world.latency(), lambda: process.post(tell, None))

        world.loop.in_world(world.latency(), do)
        await response


class Account(Struct, frozen=True, array_like=True):
    """What a lease stands for."""

    name: str
    ttl: int


class Want(Struct):
    """The fields of a request for an account."""

    ttl: int = 60


class Accounts(Engine):
    """Accounts in the directory."""

    type = "accounts"
    calls_outside = True

    def __init__(self, directory: ExternalSystem) -> None:
        self._directory = directory

    @operation("creds", update=Want)
    async def credentials(self, ctx: MountContext, body: Want) -> Response:
        """Make an account."""
        account = Account(new_base62(ctx.random, 8), body.ttl)
        target = account.name[0]  # many, so that few jobs wait in the same queue
        lease = await ctx.begin_lease(account, ttl_seconds=body.ttl, max_ttl_seconds=2 * body.ttl, target=target)
        await self._directory.order("create", account.name)
        return Response({"username": account.name}, lease=lease)

    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Remove an account."""
        del ctx
        await self._directory.order("delete", lease.read(Account).name)

    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Prolong a lease."""
        ttl = lease.read(Account).ttl
        return ctx.renewed(lease, ttl_seconds=ttl, max_ttl_seconds=2 * ttl)


class AccountServer(VaultServer):
    """One machine whose vault manages accounts."""

    directory: Directory

    def engines(self) -> dict[str, Engine]:
        """Return the engines of the vault."""
        return {**super().engines(), "accounts": Accounts(self.directory)}


class AccountWorld(VaultWorld):
    """Three vaults, a directory, and clients.

    Attributes:
        held: the accounts of leases that clients have and did not try to end, by the leases' ids.
    """

    machines = AccountServer

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.directory = Directory(self)
        self.held: dict[str, str] = {}
        self.made = 0

    def server(self, faults: Faults) -> Server:
        """Return a new machine that runs nothing yet."""
        made = super().server(faults)
        assert isinstance(made, AccountServer), "it is of `machines`"
        made.directory = self.directory
        return made

    def latency(self) -> float:
        """Return how long an order, or its response, is on its way: now and then for longer than anybody waits."""
        if self.random.random() < 0.05 and not self.is_healing:
            return self.random.uniform(1.0, 11.0)
        return self.random.uniform(0.001, 0.05)

    async def fail_now_and_then(self) -> None:
        """Let the directory be away for seconds."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.5, 8.0))
            self.directory.is_down = not self.is_healing
            self.note("down", "")
            await asyncio.sleep(self.random.uniform(0.1, 4.0))
            self.directory.is_down = False

    async def be_client(self) -> None:
        """Ask for accounts, prolong some and end some."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.0, 0.5))
            ttl = self.random.choice(TTLS)
            made = await self.ask(self.any_server(), Operation.UPDATE, "accounts/creds", {"ttl": ttl})
            if not isinstance(made, Response):
                continue
            assert made.lease is not None, "credentials come with a lease"
            name, lease_id = data_of(made)["username"], made.lease.lease_id
            self.made += 1
            if name not in self.directory.accounts and ttl > min(TTLS):  # the others may have ended on the way
                self.checkers.fail(f"the credentials of {name} do not work")
            choice = self.random.random()
            if choice < 0.4:
                await self.ask(self.any_server(), Operation.UPDATE, "sys/leases/revoke", {"lease_id": lease_id})
            elif choice < 0.6:
                await self.ask(self.any_server(), Operation.UPDATE, "sys/leases/renew", {"lease_id": lease_id})
            elif ttl == max(TTLS):
                self.held[lease_id] = name

    def leases(self) -> list[str] | None:
        """Return the ids of all leases, as the leader knows them; None if nobody leads."""
        leader = next((server.vault for server in self.servers if server.is_up and server.vault.leads), None)
        if leader is None or leader.keys is None:
            return None
        leases = leases_of(leader.view(leader.keys, leader.store.reading()))
        return [lease.id for lease in leases.secrets("accounts", leader.store.now_ns(), 10_000)]

    def is_balanced(self) -> bool:
        """Tell whether there is an account for each lease, and no other."""
        leases, accounts = self.leases(), self.directory.accounts
        if leases is None or len(leases) != len(accounts):
            return False
        return all(self.held[each] in accounts for each in leases if each in self.held)


def play(seed: int, *, play_seconds: float = PLAY_SECONDS, trace: Callable[[str], None] | None = None) -> Played:
    """Play one seed: faults first, then healing, then the end of all leases."""
    world = AccountWorld(seed, trace=trace)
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
        world.made,
        0,
        0,
        dict(world.happened),
        option="--accounts ",
    )


async def _story(world: AccountWorld, play_seconds: float) -> None:
    await world.begin()
    mounted = await world.ask(world.any_server(), Operation.UPDATE, "sys/mounts/accounts", {"type": "accounts"})
    assert isinstance(mounted, Response), mounted
    for number in range(CLIENTS):
        world.keep(world.be_client(), f"client {number}")
    world.keep(world.disturb(), "disturb")
    world.keep(world.fail_now_and_then(), "directory")
    await world.wait(play_seconds)
    await world.heal()
    world.directory.is_down = False
    await world.wait_until(world.all_serve, 60, "the operator cannot unseal every node")
    await world.wait_until(world.is_balanced, SETTLE_SECONDS, "accounts and leases do not agree")
    await world.wait(2 * max(TTLS))
    await world.wait_until(
        lambda: not world.directory.accounts and not world.leases(), SETTLE_SECONDS, "accounts outlive their leases"
    )
