"""Some operations beside Vault and OpenBao, with each node in a network namespace of its own and 1 ms between them.

The delay is that of a round trip between two nodes; the clients reach every node without it. `vault` must be on the PATH.
Needs `ip`, `unshare`, `nsenter` and `/dev/net/tun`, and root or unprivileged user namespaces. As root, the relay between the
nodes has real-time priority; otherwise its packets also wait for a core. The result has the measured round trip.
"""

import argparse
from typing import Any, Final

from bench.comparisons import running
from bench.harness import network
from bench.harness.clusters import DEFAULT, PEERS
from bench.reporting import peers, results
from bench.suite.operations import BY_NAME

OPERATIONS: Final = {
    "read": BY_NAME["kv-v2 read, leader"],
    "read-standby": BY_NAME["kv-v2 read, standby"],
    "write-16": BY_NAME["kv-v2 write, 16 connections"],
    "write-64": BY_NAME["kv-v2 write, 64 connections"],
    "write-standby": BY_NAME["kv-v2 write through a standby"],
    "approle": BY_NAME["approle login"],
}
ROUND_TRIP_MS_MAX: Final = 100


def main() -> None:
    """Run the benchmark."""
    parser = running.new_parser("distance", __doc__, OPERATIONS)
    parser.add_argument("--round-trip-ms", type=float, default=1.0, help="added between any two nodes (1)")
    arguments = running.parse(parser)
    if not 0 <= arguments.round_trip_ms <= ROUND_TRIP_MS_MAX:
        parser.error(f"--round-trip-ms must be between 0 and {ROUND_TRIP_MS_MAX}")
    running.require_peers(parser)
    try:
        network.isolate()
        results.run("distance", arguments, _measure, DEFAULT.workers)
    except network.NoNetwork as error:
        raise SystemExit(str(error)) from None


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    operations = [operation for key, operation in OPERATIONS.items() if key in arguments.operations]
    with network.distant_hosts(3, arguments.round_trip_ms / 1e3) as hosts:
        round_trip_ms = network.round_trip_seconds(hosts[0], hosts[1]) * 1e3
        running.say(f"a round trip between two nodes takes {round_trip_ms:.2f} ms")
        measured = running.measure_all([DEFAULT, *PEERS], operations, arguments, hosts)
    compared = peers.comparisons(measured)
    for table in (peers.costs(compared), peers.rates(compared)):
        print(table.as_text(), end="\n\n")
    return {"operations": measured, "round_trip_ms": round_trip_ms}


if __name__ == "__main__":
    main()
