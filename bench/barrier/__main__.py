"""Measures the barrier beside bare AES-GCM, and each layer up to a whole request."""

import argparse
from statistics import median
from typing import Any, Final

from bench.barrier import records, stack
from bench.harness.clusters import temporary_cluster, with_workers
from bench.reporting import results
from bench.reporting.tables import Row, Table

WORKERS: Final = "1"
RECORD_HEADS: Final = ("record", "bare, µs", "barrier, µs", "ratio", "95 % interval", "ratio to a fixed nonce")
LAYER_HEADS: Final = ("layer", "read, µs", "write, µs")


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.barrier", __doc__)
    parser.add_argument("--rounds", type=int, default=15, help="rounds, in which the layers take turns (15)")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    results.run("barrier", arguments, _measure, WORKERS)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    comparisons = list(records.measure())
    with temporary_cluster(with_workers(WORKERS), size=1) as cluster:
        layers = stack.measure(cluster, arguments.rounds)
    return {"tables": [Table(RECORD_HEADS, [_row(each) for each in comparisons]), Table(LAYER_HEADS, layers)]}


def _row(comparison: records.Comparison) -> Row:
    bare, cipher_alone = comparison
    return (
        bare.name,
        median(bare.baseline),
        median(bare.judged),
        f"{bare.median:.3f}",
        "{:.3f} to {:.3f}".format(*bare.interval),
        None if cipher_alone is None else f"{cipher_alone.median:.2f}",
    )


if __name__ == "__main__":
    main()
