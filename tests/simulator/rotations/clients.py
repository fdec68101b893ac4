"""The requests of clients. Each response is judged or enters the ledger; a result of False means that there was none."""

from typing import Final

from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied
from tests.clients import auth_of
from tests.simulator.clusters.cluster import Machine
from tests.simulator.rotations.world import ROOT, SAFE, RotationWorld
from tests.support.fakes import data_of

PATHS: Final = [f"{space}secret/{number % 2}/{number}" for number in range(12) for space in (ROOT, SAFE)]
FIRST_PATHS: Final = PATHS[:16]
"""These exist before the first snapshot."""
CHANGING_PATHS: Final = PATHS[8:]
"""Only a rotation writes the others again."""


async def send_any(world: RotationWorld) -> None:
    """Send one request to any node."""
    random, ledger = world.random, world.ledger
    machine, luck = random.choice(world.all_machines), random.random()
    if luck < 0.65:
        path = random.choice(CHANGING_PATHS)
        await read_secret(world, machine, path)  # The write would hide the loss of the one before.
        await write_secret(world, machine, path)
    elif luck < 0.75:
        await read_secret(world, machine, random.choice(PATHS))
    elif luck < 0.8:
        await create_token(world, random.choice([ROOT, SAFE]))
    elif luck < 0.9 or not ledger.leaks:
        await use_service_token(world, machine, random.choice(ledger.promises.tokens))
    else:
        await use_ended_token(world, machine, random.choice(random.choice(ledger.leaks).batch_tokens))


async def write_secret(world: RotationWorld, machine: Machine, path: str) -> bool:
    """Write the next number, unless another write of this path is in progress."""
    if world.locks[path].locked():
        return False
    async with world.locks[path]:
        ledger = world.ledger
        ledger.last_number += 1
        promises, number = ledger.promises, ledger.last_number
        if not isinstance(await world.ask(machine, Operation.UPDATE, path, {"n": number}), Response):
            ledger.unacknowledged.add(number)
            return False
        promises.numbers[path] = number
        world.checkers.writes += 1
        return True


async def read_secret(world: RotationWorld, machine: Machine, path: str) -> bool:
    """Look for the last acknowledged write."""
    promises = world.ledger.promises
    least = promises.numbers.get(path, 0)
    outcome = await world.ask(machine, Operation.READ, path)
    if not isinstance(outcome, Response | NotFound) or promises is not world.ledger.promises:
        return False
    number = data_of(outcome)["n"] if isinstance(outcome, Response) else 0
    if number < least and number not in world.ledger.unacknowledged:
        world.checkers.fail(f"{machine.name} reads {number} at {path}, where {least} was acknowledged")
    world.checkers.reads += 1
    return True


async def create_token(world: RotationWorld, space: str) -> None:
    """Create a service token."""
    promises = world.ledger.promises
    if isinstance(outcome := await world.write(f"{space}auth/token/create", {"policies": ["default"]}), Response):
        promises.tokens.append((space, auth_of(outcome).client_token))


async def use_service_token(world: RotationWorld, machine: Machine, held: tuple[str, str]) -> bool:
    """Use a token that must be valid."""
    promises, (space, token) = world.ledger.promises, held
    outcome = await world.ask(machine, Operation.READ, f"{space}auth/token/lookup-self", token=token)
    if isinstance(outcome, PermissionDenied) and promises is world.ledger.promises:
        world.checkers.fail(f"{machine.name} rejects a service token of the namespace {space!r}")
    return isinstance(outcome, Response)


async def use_ended_token(world: RotationWorld, machine: Machine, token: str) -> bool:
    """Use a batch token from before an acknowledged rotation."""
    outcome = await world.ask(machine, Operation.READ, "auth/token/lookup-self", token=token)
    if isinstance(outcome, Response):
        world.checkers.fail(f"{machine.name} accepts a batch token of an old key")
    return isinstance(outcome, PermissionDenied)
