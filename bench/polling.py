"""Counts the requests of an idle primary and its secondary to their bucket, beside the last release. Fails beyond a limit.

Both pairs run at the same time, each with its own bucket in SeaweedFS. Then single writes follow, each after a silence. Their
delays last from the acknowledgement until the archive can restore the write, and until the secondary has applied it.

The archive is new. Beyond 12,000 segments, listings add about 0.16 requests a second.
"""

import argparse
import contextlib
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.harness.clusters import CONCLAVE, Cluster, Program, at_commit
from bench.reporting import results
from bench.reporting.tables import Table
from conclave.formats.timestamps import parse_rfc3339
from tests.e2e.backup.archives import STATUS
from tests.e2e.replication.regions import become_primary, start_secondary, status, wait_status
from tests.support.buckets import Bucket, S3Server, s3_server
from tests.support.harness import wait_until

ROOT: Final = Path(__file__).parents[1]
BASELINE: Final = "f8c0b347"
"""Release 0.6.0."""
RATIO_MAX: Final = 1.1
DELAY_SECONDS_MAX: Final = 5


class Pair(NamedTuple):
    primary: Cluster
    secondary: Cluster
    bucket: Bucket


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.polling", __doc__)
    parser.add_argument("--seconds", type=int, default=180, help="of counting (180)")
    parser.add_argument("--silence", type=int, default=40, help="seconds before the counting and each write (40)")
    parser.add_argument("--rounds", type=int, default=5, help="writes (5)")
    parser.add_argument("--nodes", type=int, default=3, help="of each cluster (3)")
    arguments = parser.parse_args()
    if min(arguments.seconds, arguments.silence, arguments.rounds, arguments.nodes) < 1:
        parser.error("each number must be at least 1")
    if missed := results.run("polling", arguments, _measure, CONCLAVE.workers).figures["missed"]:
        raise SystemExit(f"beyond its limit: {'; '.join(missed)}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with (
        s3_server("seaweedfs") as server,
        at_commit(BASELINE) as released,
        _paired(server, CONCLAVE, arguments.nodes) as new,
        _paired(server, released, arguments.nodes) as old,
    ):
        time.sleep(arguments.silence)
        for pair in (new, old):
            pair.bucket.calls.clear()
        time.sleep(arguments.seconds)
        rates = [len(pair.bucket.calls) / arguments.seconds for pair in (new, old)]
        rounds = []
        for number in range(arguments.rounds):  # Each write meets the polling at another moment.
            time.sleep(arguments.silence + DELAY_SECONDS_MAX * number / arguments.rounds)
            rounds.append((*_delays(new), *_delays(old)))
    longest = [max(each) for each in zip(*rounds, strict=True)]
    checks = [
        (f"requests ÷ those of {BASELINE}", rates[0] / rates[1], RATIO_MAX),
        ("longest delay of the archive, s", longest[0], DELAY_SECONDS_MAX),
        ("longest delay of the secondary, s", longest[1], DELAY_SECONDS_MAX),
    ]
    rows = [("this tree", rates[0], *longest[:2]), (BASELINE, rates[1], *longest[2:])]
    return {
        "tables": [
            Table(("build", "requests/s", "until archived, s", "until on the secondary, s"), rows),
            Table(("figure", "measured", "at most"), checks),
        ],
        "missed": [name for name, measured, limit in checks if measured > limit],
    }


@contextlib.contextmanager
def _paired(server: S3Server, program: Program, size: int) -> Iterator[Pair]:
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
        server.bucket() as bucket,
        Cluster(program, Path(directory, "east"), size=size) as primary,
    ):
        become_primary(primary, bucket.config())
        secondary = Cluster(program, Path(directory, "west"), size=size)
        try:
            start_secondary(secondary, primary)
            yield Pair(primary, secondary, bucket)
        finally:
            secondary.stop(signal.SIGTERM)


def _delays(pair: Pair) -> tuple[float, float]:
    """Write once; return the seconds until the archive has the write, and until the secondary has it."""
    pair.primary.request("POST", "cubbyhole/probe", {"at": time.time()})
    date_ns, began = time.time_ns(), time.monotonic()

    def is_archived() -> bool:
        return parse_rfc3339(pair.primary.get(pair.primary.leader(), STATUS)["newest_time"]) >= date_ns

    wait_until(is_archived, "the write is archived", poll_seconds=0.05)
    archived_seconds, number = time.monotonic() - began, status(pair.primary)["last_dr_wal"]
    wait_status(pair.secondary, lambda it: it["last_remote_wal"] >= number)
    return archived_seconds, time.monotonic() - began


if __name__ == "__main__":
    main()
