"""The requests of clients, and the rule that no acknowledged write is lost without a report."""

import re
from collections.abc import Iterator

from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound
from tests.simulator.disasters.sites import Site
from tests.simulator.disasters.world import DisasterWorld
from tests.support.fakes import data_of


async def write_secret(world: DisasterWorld, site: Site) -> bool:
    """Write a new secret; return whether that has succeeded."""
    name = f"s{world.random.getrandbits(32):08x}"
    if not isinstance(await world.write(site, f"secret/{name}", {"v": name}), Response):
        return False
    world.checkers.writes += 1
    site.generation.secrets[name] = world.now
    return True


async def lease_account(world: DisasterWorld, site: Site) -> bool:
    """Get an account, which a job deletes a few steps later; return whether that has succeeded."""
    return isinstance(await world.write(site, "accounts/creds", {"ttl": world.random.choice([2, 4, 8])}), Response)


async def list_secrets(world: DisasterWorld, site: Site) -> set[str] | None:
    """Return the secrets of a cluster; None if it does not serve."""
    outcome = await world.request(site, Operation.LIST, "secret/")
    if isinstance(outcome, Response):
        return set(data_of(outcome)["keys"])
    return set() if isinstance(outcome, NotFound) else None


async def check_secrets(world: DisasterWorld, site: Site) -> None:
    """A primary has each secret that it has acknowledged or shown, or that its promotion has promised."""
    secrets = site.generation.secrets
    if (found := await list_secrets(world, site)) is None:
        return
    world.checkers.reads += 1
    if missing := secrets.keys() - found:
        world.checkers.fail(f"{site.name} has lost acknowledged writes without a report: {sorted(missing)}")
    secrets.update(dict.fromkeys(sorted(found - secrets.keys()), world.now))


def judge_report(report: Response, lost: set[str], what: str) -> Iterator[str]:
    """The report of a step back names the lost secrets; of a long list, it counts the rest."""
    text = f"{data_of(report)} {report.warnings}"
    unnamed, rest = sorted(name for name in lost if name not in text), re.search(r"secret/\w+ and (\d+) more", text)
    if len(unnamed) > (int(rest[1]) if rest else 0):
        yield f"{what} loses {unnamed}, and reports only: {text}"
