"""`make fault NAME=seals`: one cluster of three for each type of seal, side by side, with migrations, outages and kills."""

import argparse
import random
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.e2e.seals.drill import drilled
from tests.e2e.seals.services import SERVICES

CLUSTERS_MAX = 3
"""Clusters at a time: enough to fill one core while others wait for an election."""


def run(kind: str, rounds: int, seed: int) -> bool:
    """Drill one type, print the result, and return whether it passed."""
    directory, began = Path(tempfile.mkdtemp(prefix=f"conclave-{kind}-")), time.monotonic()
    try:
        with drilled(kind, directory, seed) as drill:
            for number in range(rounds):
                drill.play_round(number)
    except AssertionError:
        sys.stderr.write(
            f"{traceback.format_exc()}{kind}: FAILED with --seed {seed}; logs and data are in {directory}\n"
        )
        return False
    counts = ", ".join(f"{count} {name}" for name, count in drill.counts.items())
    sys.stdout.write(f"{kind}: passed in {time.monotonic() - began:.0f} s: {counts}\n")
    shutil.rmtree(directory)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("types", nargs="*", default=list(SERVICES), help=f"default: {' '.join(SERVICES)}")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, help="chooses the victims and the moments")
    options = parser.parse_args()
    if not set(options.types) <= set(SERVICES):
        parser.error(f"the types are: {' '.join(SERVICES)}")
    seeds = [random.randrange(10**6) if options.seed is None else options.seed for _ in options.types]
    with ThreadPoolExecutor(CLUSTERS_MAX) as threads:
        passed = list(threads.map(lambda kind, seed: run(kind, options.rounds, seed), options.types, seeds))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
