"""The requests of clients. They go to any node, mostly of the primary, and each response is judged or enters the ledger."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied
from tests.clients import auth_of
from tests.simulator.clusters import checkers
from tests.simulator.clusters.cluster import Cluster, Machine
from tests.simulator.clusters.ledger import Lifetime, Write
from tests.simulator.clusters.world import ClusterWorld
from tests.support.fakes import data_of

TTLS_SECONDS: Final = (4, 10, 60)


async def _write(
    world: ClusterWorld, cluster: Cluster, path: str, fields: Any, *, has_entry: bool = True
) -> tuple[Response, Write] | None:
    sent_seconds, generation = world.now, world.ledger.generation
    outcome = await world.request(cluster, Operation.UPDATE, path, fields)
    if not isinstance(outcome, Response):
        return None
    world.checkers.writes += 1
    world.note("acknowledged", f"{cluster.name} {path}")
    if has_entry:
        world.report(checkers.superseded_primary_is_silent(world, cluster, sent_seconds))
    return outcome, world.ledger.acknowledged(cluster, generation)


async def write_secret(world: ClusterWorld, cluster: Cluster) -> bool:
    """Write a new secret; return whether that has succeeded."""
    name = f"s{world.random.getrandbits(48):x}"
    if written := await _write(world, cluster, f"secret/live/{name}", {"v": name}):
        world.ledger.secrets[name] = written[1]
    return written is not None


async def list_secrets(world: ClusterWorld, cluster: Cluster, machine: Machine | None = None) -> bool:
    """Look for all acknowledged secrets; return whether the primary has responded."""
    expected, generation = world.ledger.surviving_secrets(), world.ledger.generation
    outcome = await world.ask(machine or world.random.choice(cluster.machines), Operation.LIST, "secret/live/")
    is_listed = isinstance(outcome, (Response, NotFound))
    if not is_listed or cluster is not world.primary or generation != world.ledger.generation:
        return False
    world.checkers.reads += 1
    if missing := expected.difference(data_of(outcome)["keys"] if isinstance(outcome, Response) else ()):
        world.checkers.fail(f"{cluster.name} lacks acknowledged secrets: {sorted(missing)}")
    return True


async def create_token(world: ClusterWorld, cluster: Cluster) -> None:
    """Create a service token or a batch token."""
    ttl, kind, sent_seconds = world.random.choice(TTLS_SECONDS), world.random.choice(["service", "batch"]), world.now
    fields = {"ttl": f"{ttl}s", "type": kind, "policies": ["default"]}
    if written := await _write(world, cluster, "auth/token/create", fields, has_entry=kind == "service"):
        token = auth_of(written[0]).client_token
        world.ledger.tokens.append(Lifetime(token, written[1], sent_seconds + ttl, world.now + ttl))


async def use_token(world: ClusterWorld, cluster: Cluster) -> None:
    """Use one of the latest tokens."""
    if not world.ledger.tokens:
        return
    token, generation, sent_seconds = world.random.choice(world.ledger.tokens[-8:]), world.ledger.generation, world.now
    outcome = await world.request(cluster, Operation.READ, "auth/token/lookup-self", token=token.name)
    if cluster is not world.primary or generation != world.ledger.generation:
        return
    if isinstance(outcome, PermissionDenied):
        world.report(checkers.has_not_ended_early(world, token, world.now, "a token"))
    elif isinstance(outcome, Response):
        world.report(checkers.has_not_ended_late(world, token, sent_seconds, "a token"))


async def lease_account(world: ClusterWorld, cluster: Cluster) -> None:
    """Get an account in the external system."""
    ttl, sent_seconds = world.random.choice(TTLS_SECONDS), world.now
    if written := await _write(world, cluster, "accounts/creds", {"ttl": ttl}):
        name = data_of(written[0])["username"]
        world.ledger.leases[name] = Lifetime(name, written[1], sent_seconds + ttl, world.now + ttl)


REQUESTS: Final[dict[Callable[[ClusterWorld, Cluster], Awaitable[object]], int]] = {
    write_secret: 4,
    list_secrets: 1,
    create_token: 1,
    use_token: 3,
    lease_account: 1,
}
"""With their weights."""
