"""Measures a secondary's lag at the primary's full write rate, and promotions. Fails if a figure is beyond its limit.

The archive is in SeaweedFS. The lag is the age of the newest applied segment, so it swings by one sync interval. A promotion
lasts from its request until the first acknowledged write. Two pairs of clusters, with few and many secrets, take turns.
"""

import argparse
import contextlib
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import WRITE_BODY, enable, fill
from bench.reporting import results
from bench.reporting.tables import Table
from tests.e2e.replication.regions import become_primary, catch_up, dr, follow, start_secondary, status
from tests.support.buckets import S3Server, s3_server

SYNC_SECONDS: Final = 1
LAG_SECONDS_MAX: Final = 3 * SYNC_SECONDS
GROWTH_SECONDS_MAX: Final = SYNC_SECONDS / 2
"""Of the median lag, from the first third of the load to the last."""
SLOWDOWN_MAX: Final = 2
FEW: Final = 1000
SAMPLE_SECONDS: Final = 0.07


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.replication", __doc__)
    parser.add_argument("--seconds", type=int, default=60, help="of writes (60)")
    parser.add_argument("--secrets", type=int, default=100_000, help="of the larger clusters (100000)")
    parser.add_argument("--rounds", type=int, default=9, help="promotions of each size (9)")
    arguments = parser.parse_args()
    if arguments.seconds < 6 or arguments.secrets < FEW or arguments.rounds < 1:
        parser.error(f"--seconds must be at least 6, --secrets at least {FEW}, and --rounds at least 1")
    if missed := results.run("replication", arguments, _measure, CONCLAVE.workers).figures["missed"]:
        raise SystemExit(f"beyond its limit: {'; '.join(missed)}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with s3_server("seaweedfs") as server, _paired(server, FEW) as small:
        with _paired(server, arguments.secrets) as large:
            rounds = [(_switch_over(small), _switch_over(large)) for _ in range(arguments.rounds)]
        rate, lags = _lags(small, arguments.seconds)
    few, many = zip(*rounds, strict=True)
    third, slowdown = len(lags) // 3, median(many) / median(few)
    growth = median(lags[-third:]) - median(lags[:third])
    checks = [
        ("longest lag, s", max(lags), f"below {LAG_SECONDS_MAX}", max(lags) < LAG_SECONDS_MAX),
        ("growth of the lag, s", growth, f"at most {GROWTH_SECONDS_MAX}", growth <= GROWTH_SECONDS_MAX),
        ("promotion with many secrets ÷ few", slowdown, f"at most {SLOWDOWN_MAX}", slowdown <= SLOWDOWN_MAX),
    ]
    promotions = [(count, median(each), max(each)) for count, each in ((FEW, few), (arguments.secrets, many))]
    return {
        "tables": [
            Table(("writes/s", "median lag, s"), [(rate, median(lags))]),
            Table(("secrets", "median promotion, ms", "longest, ms"), promotions),
            Table(("figure", "measured", "limit"), [each[:3] for each in checks]),
        ],
        "missed": [name for name, _, _, holds in checks if not holds],
    }


@contextlib.contextmanager
def _paired(server: S3Server, secrets: int) -> Iterator[list[Cluster]]:
    """Yield a primary and its secondary, of three nodes each."""
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
        server.bucket() as bucket,
        Cluster(CONCLAVE, Path(directory, "east")) as primary,
    ):
        bucket.address = server.address  # The front would take CPU time.
        enable(primary)
        fill(primary, "stock", secrets)
        become_primary(primary, bucket.config(sync_interval=SYNC_SECONDS))
        secondary = Cluster(CONCLAVE, Path(directory, "west"))
        try:
            start_secondary(secondary, primary)
            yield [primary, secondary]
        finally:
            secondary.stop(signal.SIGTERM)


def _switch_over(pair: list[Cluster]) -> float:
    """Swap the roles, also in the list; return the milliseconds of the promotion."""
    old, new = pair
    dr(old, "primary/demote")
    began = time.perf_counter()
    dr(new, "secondary/promote")
    new.request("POST", "secret/data/first", WRITE_BODY.encode())
    seconds = time.perf_counter() - began
    follow(old, new)
    pair.reverse()
    return seconds * 1000


def _lags(pair: list[Cluster], seconds: int) -> tuple[float, list[float]]:
    """Create secrets at full speed; return their rate, and samples of the lag."""
    (primary, secondary), lags = pair, []
    writes = Target("POST", "secret/data/s{n}", WRITE_BODY, count=10**9, is_sequential=True)
    catch_up(secondary, primary)
    end = time.monotonic() + seconds
    with load.running(primary.leader().address, [writes], LoadOptions(64, seconds), token=primary.token) as writing:
        while time.monotonic() < end:
            lags.append(status(secondary)["lag_seconds"])
            time.sleep(SAMPLE_SECONDS)
        return writing.end().rate, lags


if __name__ == "__main__":
    main()
