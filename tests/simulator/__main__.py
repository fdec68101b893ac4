"""Play seeds: `python -m tests.simulator --seeds 300`. A failing one prints a line that plays it again, with its trace."""
# ruff: noqa: T201  (a command line prints)

import argparse
import gc
import os
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import count, islice
from typing import Protocol

from tests.simulator.account_mutations import judge_all as judge_accounts
from tests.simulator.accounts import play as play_accounts
from tests.simulator.clusters.mutations import judge_all as judge_clusters
from tests.simulator.clusters.play import play as play_clusters
from tests.simulator.disasters.mutations import judge_all as judge_disasters
from tests.simulator.disasters.play import play as play_disasters
from tests.simulator.gate import judge_all
from tests.simulator.nodes.mutations import judge_all as judge_nodes
from tests.simulator.nodes.play import play as play_nodes
from tests.simulator.nodes.world import faults_of as faults_of_nodes
from tests.simulator.play import Outcome, play, summary
from tests.simulator.prepared.mutations import judge_standbys, judge_workers
from tests.simulator.prepared.standbys import play as play_standbys
from tests.simulator.prepared.workers import play as play_workers
from tests.simulator.rotations.mutations import judge_all as judge_rotations
from tests.simulator.rotations.play import coverage
from tests.simulator.rotations.play import play as play_rotations
from tests.simulator.stores.mutations import judge_all as judge_stores
from tests.simulator.stores.play import play as play_stores
from tests.simulator.vaults import play as play_vaults
from tests.simulator.world import World

MS_PER_HOUR = 3_600_000
Playing = Callable[[int], Outcome]


class Traced(Protocol):
    """Plays a seed, and tells everything that happens if asked to."""

    def __call__(self, seed: int, *, trace: Callable[[str], None] | None = None) -> Outcome:
        """See `play`."""


CHUNK_SEEDS = 10
"""Seeds given to a process at once."""


def main(arguments: list[str] | None = None) -> int:
    """Return the exit status: 0 if nothing was broken and, with --mutations, every broken rule was noticed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulator", description=__doc__)
    parser.add_argument("--seeds", type=int, default=300, metavar="N", help="how many seeds (300)")
    parser.add_argument("--from", type=int, default=1, dest="first", metavar="S", help="the first of them (1)")
    parser.add_argument("--hours", type=float, metavar="H", help="instead of --seeds: until so much time was simulated")
    parser.add_argument("--seed", type=int, metavar="S", help="only this seed")
    parser.add_argument("--trace", action="store_true", help="with --seed: print everything that happens")
    parser.add_argument("--nodes", action="store_true", help="play whole nodes instead of cores")
    parser.add_argument(
        "--workers", action="store_true", help="play whole nodes whose workers read, and prepare writes"
    )
    parser.add_argument("--stores", action="store_true", help="play whole nodes on an external store")
    parser.add_argument("--vaults", action="store_true", help="play whole vaults whose key shares are changed")
    parser.add_argument("--accounts", action="store_true", help="play whole vaults that manage accounts elsewhere")
    parser.add_argument("--standbys", action="store_true", help="play whole vaults whose standbys prepare writes")
    parser.add_argument(
        "--clusters", action="store_true", help="play a primary and a secondary cluster of whole vaults"
    )
    parser.add_argument("--disasters", action="store_true", help="play the bad days of clusters and their bucket")
    parser.add_argument("--rotations", action="store_true", help="play faults at each step of a rotation of all keys")
    parser.add_argument(
        "--jobs",
        type=int,
        default=os.cpu_count() or 1,
        metavar="N",
        help="processes for seeds (all processors; --mutations always uses all)",
    )
    parser.add_argument("--mutations", action="store_true", help="break one rule after the other; each must be noticed")
    chosen = parser.parse_args(arguments)
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # A process can die before a task's first step.
    gc.freeze()  # Otherwise each full collection walks all modules.
    if chosen.mutations:
        judges: dict[str, Callable[[], int]] = {
            "accounts": judge_accounts,
            "clusters": judge_clusters,
            "disasters": judge_disasters,
            "rotations": judge_rotations,
            "standbys": judge_standbys,
            "workers": judge_workers,
            "nodes": judge_nodes,
            "stores": judge_stores,
        }
        return next((judge for name, judge in judges.items() if getattr(chosen, name)), judge_all)()
    kinds = {
        "accounts": play_accounts,
        "clusters": play_clusters,
        "disasters": play_disasters,
        "rotations": play_rotations,
        "standbys": play_standbys,
        "vaults": play_vaults,
        "workers": play_workers,
        "nodes": play_nodes,
        "stores": play_stores,
    }
    playing = next((kind for name, kind in kinds.items() if getattr(chosen, name)), play)
    if chosen.seed is not None:
        return _play_one(chosen.seed, playing, is_traced=chosen.trace)
    if chosen.hours is not None:
        return _play_many(count(chosen.first), playing, chosen.jobs, chosen.hours * MS_PER_HOUR)
    return _play_many(range(chosen.first, chosen.first + chosen.seeds), playing, chosen.jobs, float("inf"))


def _play_one(seed: int, playing: Traced, *, is_traced: bool) -> int:
    if playing in (play, play_nodes):
        print(f"seed {seed}: {faults_of_nodes(seed) if playing is play_nodes else World(seed).faults}")
    outcome = playing(seed, trace=print if is_traced else None)
    print(outcome.line if outcome.failure else f"seed {seed}: hash {outcome.hash:08x}, nothing broken")
    return 1 if outcome.failure else 0


def _play_many(seeds: Iterable[int], playing: Playing, jobs: int, simulated_ms_max: float) -> int:
    began = time.monotonic()
    outcomes: list[Outcome] = []
    simulated_ms = 0.0
    for outcome in _outcomes(seeds, playing, jobs):
        outcomes.append(outcome)
        simulated_ms += outcome.simulated_ms
        if outcome.failure:
            print(outcome.line, flush=True)
        if simulated_ms >= simulated_ms_max:
            break
    if playing is play_rotations:
        print(coverage(outcomes))
    print(summary(outcomes, time.monotonic() - began))
    return 1 if any(outcome.failure for outcome in outcomes) else 0


def _outcomes(seeds: Iterable[int], playing: Playing, jobs: int) -> Iterator[Outcome]:
    """Play seeds in several processes, a bounded number ahead; yield what became of them in their order."""
    remaining = iter(seeds)
    with ProcessPoolExecutor(jobs) as pool:
        while batch := list(islice(remaining, jobs * CHUNK_SEEDS)):
            yield from pool.map(playing, batch, chunksize=CHUNK_SEEDS)


if __name__ == "__main__":
    sys.exit(main())
