"""`python -m bench.check`: detects layers that have become slower relative to the others.

Absolute times depend on the machine and its other users; the ratio between layers does so much less. So each layer's
processor time is measured alternately with a yardstick (standard library code that does not change), and the ratio of both is
compared with `results/baseline.json`. For layers that wait for a disk or for each other, the kernel's time counts as well,
which varies more.

    python -m bench.check            compares; exit code 1 if a layer exceeds its tolerance
    python -m bench.check --accept   stores this run's ratios as the new baseline, together with the change that explains them
"""

import argparse
import hashlib
import json
import sys
import time
from typing import Final

from bench.reporting.results import RESULTS
from bench.suite.layers import LAYERS

TOLERANCE: Final = 1.35
"""The tolerated slowdown: above the noise of a shared machine, below any relevant change."""
TOLERANCE_OF_WAITING: Final = 2.0
WAITING_LAYERS: Final = frozenset({"log", "overlay", "commit"})
ROUNDS: Final = 3
"""The best round of each layer counts, because noise only makes it slower."""
ROUNDS_MAX: Final = 8
"""For a layer that exceeds its tolerance: noise ends, a regression stays."""
BASELINE: Final = RESULTS / "baseline.json"
_YARDSTICK_SECONDS: Final = 0.2


def yardstick_microseconds() -> float:
    """Return the processor time for hashing and reformatting a small JSON document; the best of several attempts."""
    text = json.dumps({"data": {"password": "x" * 100, "username": "bench"}})
    best = float("inf")
    deadline = time.perf_counter() + _YARDSTICK_SECONDS
    while time.perf_counter() < deadline:
        started = time.thread_time()
        for _ in range(1000):
            hashlib.sha256(json.dumps(json.loads(text)).encode()).digest()
        best = min(best, (time.thread_time() - started) / 1000 * 1e6)
    return best


def measure(baseline: dict[str, float]) -> dict[str, float]:
    """Return each figure's best time as a ratio to the yardstick's best time.

    The best ratio of a round would be too low whenever noise hits only the yardstick.
    """
    yardstick = float("inf")
    best: dict[str, float] = {}
    multiples: dict[str, float] = {}
    for finished in range(ROUNDS_MAX):
        layers = set(map(_layer, slower(multiples, baseline))) if finished >= ROUNDS else LAYERS
        for layer in layers:
            yardstick = min(yardstick, yardstick_microseconds())
            for figure in LAYERS[layer]():
                name = f"{layer}: {figure.name}"
                best[name] = min(figure.cpu_microseconds, best.get(name, float("inf")))
        multiples = {name: microseconds / yardstick for name, microseconds in best.items()}
    return multiples


def slower(measured: dict[str, float], baseline: dict[str, float]) -> dict[str, float]:
    """Return the figures above their layer's tolerance, with their slowdown."""
    factors = {name: multiple / baseline[name] for name, multiple in measured.items() if name in baseline}
    return {name: factor for name, factor in factors.items() if factor > _tolerance(name)}


def _tolerance(name: str) -> float:
    return TOLERANCE_OF_WAITING if _layer(name) in WAITING_LAYERS else TOLERANCE


def _layer(name: str) -> str:
    return name.partition(":")[0]


def main() -> int:
    """Measure, then compare or store."""
    parser = argparse.ArgumentParser(prog="python -m bench.check", description="Guard against slower layers.")
    parser.add_argument("--accept", action="store_true", help="make this run the baseline")
    if parser.parse_args().accept:
        rounded = {name: float(f"{multiple:.4g}") for name, multiple in measure({}).items()}
        BASELINE.write_text(json.dumps(rounded, indent=2) + "\n")
        return 0
    baseline = json.loads(BASELINE.read_text())
    return _compare(measure(baseline), baseline)


def _compare(measured: dict[str, float], baseline: dict[str, float]) -> int:
    for name, multiple in measured.items():
        known = baseline.get(name)
        print(f"{name}: {multiple:.3f}" + (f", {multiple / known:.2f} of the baseline" if known else ", new"))
    too_slow = slower(measured, baseline)
    for name, factor in too_slow.items():
        print(f"{name} is {factor:.1f} times as slow as it was", file=sys.stderr)
    return 1 if too_slow else 0


if __name__ == "__main__":
    sys.exit(main())
