"""Requests whose result is wrong if the leader commits a prepared write that it should have refused.

A contest judges only what a client sees. Requests that are sent to one standby at once travel in one batch.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeAlias

from conclave.cluster.replica import NodeState
from conclave.core.node.validation import AGE_NS_MAX
from conclave.core.request.outcomes import Outcome
from conclave.core.state.derived import REPEATED_READS_MAX
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import Sealed, Unavailable
from conclave.sdk.importing.record import time_ns_of
from tests.clients import auth_of
from tests.simulator.production import VaultServer
from tests.simulator.vaults import VaultWorld
from tests.support.fakes import data_of

BURST: Final = 4
LIMIT: Final = 2
"""The uses of a token or a secret id, the room in a quota, and the failed logins that lock a role."""
VALUE: Final = {"data": {"v": 1}}
MAY_WRITE: Final = {"policy": 'path "secret/*" { capabilities = ["create", "update"] }'}
MAY_READ: Final = {"policy": 'path "secret/*" { capabilities = ["read"] }'}
SETUP: Final[dict[str, Any]] = {
    "sys/policies/acl/writer": MAY_WRITE,
    "sys/auth/open": {"type": "approle"},
    "sys/auth/open/tune": {"user_lockout_config": {"lockout_disable": True}},
    "auth/open/role/r": {"role_id": "r", "secret_id_num_uses": LIMIT},
    "sys/auth/guarded": {"type": "approle"},
    "sys/auth/guarded/tune": {"user_lockout_config": {"lockout_threshold": str(LIMIT)}},
    "auth/token/roles/counted": {"allowed_policies": ["default"]},
    "sys/quotas/lease-count/q": {"path": "auth/token/create/counted", "max_leases": 1},
}


class Unsettled(Exception):
    """A round cannot be judged: the outcome of a step is unknown."""


class Client:
    """The client of one contest.

    Attributes:
        name: of this round, for the things that it creates.
        granted: how many requests of all rounds have succeeded, for a contest that counts them.
    """

    def __init__(self, world: VaultWorld, contest: str) -> None:
        self.world = world
        self.rounds = self.granted = 0
        self.name = self._contest = contest
        self._standby = world.any_server()

    def begin_round(self) -> None:
        """Take a new name, and choose a standby."""
        standbys = [each for each in self.world.servers if each.node_state is NodeState.FOLLOWER]
        self._standby = self.world.random.choice(standbys or self.world.servers)
        self.rounds += 1
        self.name = f"{self._contest}-{self.rounds}"

    def reign(self) -> tuple[object, int] | None:
        """Return what changes with the leader."""
        leader = self.world.leader
        return None if leader is None else (leader.process, leader.node.term)

    async def arrange(self, path: str, fields: Any = None, operation: Operation = Operation.UPDATE) -> Response:
        """Send a request as root to the leader, so that standbys may not know of it yet.

        Raises:
            Unsettled: it has not succeeded.
        """
        server = next((each for each in self.world.servers if each is self.world.leader), self.world.any_server())
        outcome = await self.world.ask(server, operation, path, fields)
        if not isinstance(outcome, Response):
            self.expect(_is_unknown(outcome), f"{path} is rejected: {outcome!r}")
            raise Unsettled
        return outcome

    async def new_token(self, policy: str, uses: int = 0, others: Sequence[str] = ()) -> str:
        """Create a token, and give the standbys some time to learn of it."""
        made = await self.arrange("auth/token/create", {"policies": [policy, *others], "num_uses": uses})
        await asyncio.sleep(self.world.random.uniform(0.0, 0.2))
        return str(auth_of(made).client_token)

    async def send(self, path: str, fields: Any, token: str = "", server: VaultServer | None = None) -> Outcome | None:
        """Write, by default through the standby. A secret must get the leader's time, whatever other clocks show."""
        reign, began_ns = self.reign(), self._leader_ns()
        offsets = [(each.offsets_ns, len(each.offsets_ns) - 1) for each in self.world.servers]
        outcome = await self.world.ask(server or self._standby, Operation.UPDATE, path, fields, token)
        if isinstance(outcome, Response) and path.startswith("secret/") and reign and reign == self.reign():
            written_ns = time_ns_of(data_of(outcome)["created_time"])
            # The response has a date, by the wall clock of the node that has run the handler.
            times_ns = [written_ns + offset_ns for history, first in offsets for offset_ns in history[first:]]
            is_timely = any(began_ns - AGE_NS_MAX <= each <= self._leader_ns() for each in times_ns)
            self.expect(is_timely, f"a write is dated {(written_ns - began_ns) / 1e9:+.3f} s from its request")
        return outcome

    def _leader_ns(self) -> int:
        return next((each.store.now_ns() for each in self.world.servers if each is self.world.leader), 0)

    async def burst(self, paths: Sequence[str], fields: Any, token: str = "") -> list[Outcome | None]:
        """Write at once: most through the standby, and the last through any node."""
        most = (self.send(path, fields, token) for path in paths[:-1])
        return await asyncio.gather(*most, self.send(paths[-1], fields, token, self.world.any_server()))

    def expect(self, holds: bool, otherwise: str) -> None:
        """Fail the seed unless something holds."""
        if not holds:
            self.world.checkers.fail(f"{self.name}: {otherwise}")

    def expect_successes(self, outcomes: Sequence[Outcome | None], count: int, what: str) -> None:
        """Fail the seed unless exactly this number of requests can have succeeded."""
        least = len(_responses(outcomes))
        most = least + sum(map(_is_unknown, outcomes))
        self.expect(least <= count <= most, f"{least} {what} succeeded instead of {count}")


def _is_unknown(outcome: Outcome | None) -> bool:
    return outcome is None or isinstance(outcome, (Unavailable, Sealed))


def _responses(outcomes: Sequence[Outcome | None]) -> list[Response]:
    return [each for each in outcomes if isinstance(each, Response)]


async def versions(client: Client) -> None:
    """Each write to a secret makes exactly one version."""
    path = f"secret/data/{client.name}"
    outcomes = [*await client.burst([path] * BURST, VALUE), await client.send(path, VALUE)]
    given = [data_of(each)["version"] for each in _responses(outcomes)]
    client.expect(len(set(given)) == len(given), f"a version was acknowledged twice: {given}")
    if given:
        newest = data_of(await client.arrange(path, None, Operation.READ))["metadata"]["version"]
        client.expect(len(given) <= newest <= len(outcomes), f"{len(outcomes)} writes made {newest} versions")


async def check_and_set(client: Client) -> None:
    """One of the writes that expect the same version succeeds."""
    path = f"secret/data/{client.name}"
    for version in (0, 1):
        outcomes = await client.burst([path] * BURST, VALUE | {"options": {"cas": version}})
        client.expect_successes(outcomes, 1, f"writes with cas={version}")
        if not _responses(outcomes):
            raise Unsettled


async def token_uses(client: Client) -> None:
    """A token is used as often as it permits."""
    token = await client.new_token("writer", LIMIT)
    outcomes = await client.burst([f"secret/data/{client.name}-{number}" for number in range(BURST)], VALUE, token)
    client.expect_successes(outcomes, LIMIT, "uses of a token")


async def secret_id_uses(client: Client) -> None:
    """A secret id is used as often as it permits."""
    login = {"role_id": "r", "secret_id": data_of(await client.arrange("auth/open/role/r/secret-id"))["secret_id"]}
    await asyncio.sleep(client.world.random.uniform(0.0, 0.2))
    client.expect_successes(await client.burst(["auth/open/login"] * BURST, login), LIMIT, "logins")


async def revocation(client: Client) -> None:
    """A revoked token writes nothing."""
    token = await client.new_token("writer")
    await client.arrange("auth/token/revoke", {"token": token})
    client.expect_successes([await client.send(f"secret/data/{client.name}", VALUE, token)], 0, "revoked tokens")


async def policy_change(client: Client) -> None:
    """A permission ends with the change of its policy."""
    await client.arrange("sys/policies/acl/changing", MAY_WRITE)
    # With few policies, the leader checks their records; with many, their area.
    others = [f"other-{number}" for number in range(REPEATED_READS_MAX if client.rounds % 3 else 0)]
    token = await client.new_token("changing", others=others)
    await client.send(f"secret/data/{client.name}-before", VALUE, token)  # The standby caches the permission.
    await client.arrange("sys/policies/acl/changing", MAY_READ)
    client.expect_successes([await client.send(f"secret/data/{client.name}", VALUE, token)], 0, "forbidden writes")


async def quota(client: Client) -> None:
    """There are never more leases than their quota permits; it grows with each round."""
    path, leases_max = "auth/token/create/counted", LIMIT * client.rounds
    await client.arrange("sys/quotas/lease-count/q", {"path": path, "max_leases": leases_max})
    await asyncio.sleep(client.world.random.uniform(0.0, 0.2))
    client.granted += len(_responses(await client.burst([path] * BURST, {"ttl": "1h"})))
    client.expect(client.granted <= leases_max, f"{client.granted} leases exceed a quota of {leases_max}")


async def lockout(client: Client) -> None:
    """A locked role gets no token from any leader, if one leader has counted all its failures."""
    role, reign = f"auth/guarded/role/{client.name}", client.reign()
    await client.arrange(role, {"role_id": client.name})
    login = {"role_id": client.name, "secret_id": data_of(await client.arrange(f"{role}/secret-id"))["secret_id"]}
    if any(map(_is_unknown, await client.burst(["auth/guarded/login"] * LIMIT, login | {"secret_id": "wrong"}))):
        raise Unsettled
    if reign is None or reign != client.reign():
        raise Unsettled
    outcome = await client.send("auth/guarded/login", login)
    client.expect_successes([outcome], 0, "locked logins")


async def single_write(client: Client) -> None:
    """A write without a rival happens once, also if its reply is lost."""
    outcome = await client.send(f"secret/data/{client.name}", VALUE)
    if not isinstance(outcome, Response):
        raise Unsettled
    client.expect(data_of(outcome)["version"] == 1, "one write made several versions")


Contest: TypeAlias = Callable[[Client], Awaitable[None]]
CONTESTS: Final[tuple[Contest, ...]] = (
    versions,
    check_and_set,
    token_uses,
    secret_id_uses,
    revocation,
    policy_change,
    quota,
    lockout,
    single_write,
)
