"""Playing seeds on an external store: faults, healing, compaction, and a restart of all nodes from the store alone."""

import contextlib
from collections.abc import Callable
from typing import Any, Final

from conclave.cluster.external import compaction
from conclave.cluster.membership.authority import Authority
from conclave.storage.snapshot import stream
from tests.simulator.mutations import replaced
from tests.simulator.nodes.disturbances import disturb
from tests.simulator.nodes.play import must_live, outcome_of
from tests.simulator.nodes.world import Broken
from tests.simulator.play import Outcome
from tests.simulator.stores.server import TIMING
from tests.simulator.stores.world import StoreWorld

PLAY_SECONDS: Final = 20.0
REPLACEMENTS: Final[tuple[tuple[Any, str, object], ...]] = (
    # Small limits, so that each seed has many checkpoints of several chunks, and trims in several steps.
    (compaction, "LOG_BYTES_MIN", 3000),
    (compaction, "TRIMMED_ENTRIES_MAX", 16),
    (compaction, "TRIMMED_CHUNKS_MAX", 2),
    (stream, "CHUNK_BYTES", 200),
    (Authority, "fingerprint", b""),  # No seed decides a private key.
)


def play(seed: int, *, trace: Callable[[str], None] | None = None) -> Outcome:
    """Play one seed."""
    with contextlib.ExitStack() as stack:
        for replacement in REPLACEMENTS:
            stack.enter_context(replaced(*replacement))
        world = StoreWorld(seed, trace)
        return outcome_of(seed, world, _story(world))


async def _story(world: StoreWorld) -> None:
    await world.found(world.random.choice([2, 3, 3, 4]), world.faults)
    world.network.faults = world.faults
    world.begin_clients()
    world.keep(world.restore_now_and_then(), "restore")
    if not world.faults.is_quiet:
        world.keep(disturb(world), "disturb")
        world.keep(world.disturb_store(), "disturb the store")
    await world.wait(PLAY_SECONDS)
    if world.faults.is_quiet and len(world.checkers.leaders) != 1:
        raise Broken(f"{len(world.checkers.leaders)} leaders without any fault")
    await world.heal()
    world.end_clients()
    await must_live(world)
    await world.wait_until(
        world.is_compact, 3 * TIMING.checkpoint_seconds, "the store did not shrink to one checkpoint"
    )
    for server in world.servers:
        server.crash(loses_power=False)
        server.restart()
    await must_live(world)
