"""Replaces all keys of three nodes while a fleet sends mixed requests, with few secrets and with many.

The rate during a rotation is compared with the mean of the rates before and after it. The fleet's tokens and leases are
encrypted again, too, so the smaller run takes longer for each secret.

It fails if a request fails, or if the time for each secret grows by half. With many secrets, the fleet must also keep
most of its rate, and no node's anonymous memory may grow by much.
"""

import argparse
import asyncio
import random
import time
from collections.abc import Awaitable
from contextlib import closing
from typing import Any, Final, NamedTuple

import msgspec
import uvloop

from bench.comparisons.running import positive, say
from bench.fleet.applications import SECRETS, Fleet, Variant, temporary_fleets
from bench.fleet.client import Client, for_each
from bench.fleet.workloads import WORKLOADS
from bench.harness.clusters import DEFAULT
from bench.harness.load import LoadFailed
from bench.harness.preparing import WRITE_BODY
from bench.harness.processes import anonymous_bytes
from bench.reporting import results
from bench.reporting.tables import Table

RATIO_MIN: Final = 0.8
ADDED_MEGABYTES_MAX: Final = 100
GROWTH_MAX: Final = 1.5
"""Of the time for each secret."""
RUN_SECONDS_MAX: Final = 900
POLL_SECONDS: Final = 0.5
HEADS: Final = ("secrets", "seconds", "requests/s without", "during", "ratio", "MB added to a node", "failed requests")


class Rotation(NamedTuple):
    """The figures of one rotation, in the order of `HEADS`."""

    secrets: int
    seconds: float
    usual_rate: float
    rate: float
    ratio: float
    added_megabytes: float
    failures: int


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.rotation", __doc__)
    add = parser.add_argument
    add("--secrets", type=positive, nargs=2, default=[10_000, 100_000], help="few and many %(default)s")
    add("--apps", type=positive, default=500, help="applications (%(default)s)")
    add("--clients", type=positive, default=48, help="each has one request at a time (%(default)s)")
    add("--seconds", type=positive, default=15, help="of the warm-up, and before and after a rotation (%(default)s)")
    arguments = parser.parse_args()
    if not arguments.apps * SECRETS <= arguments.secrets[0] < arguments.secrets[1]:
        parser.error(f"--secrets must ascend, and include the {SECRETS} of each application")
    if faults := results.run("rotation", arguments, _measure, DEFAULT.workers).figures["faults"]:
        raise SystemExit("; ".join(faults))


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rotations, held = [], arguments.apps * SECRETS
    with temporary_fleets([Variant(DEFAULT.name, DEFAULT, arguments.apps)]) as (fleet,):
        for count in arguments.secrets:
            run = _Run(fleet)
            uvloop.run(run.fill(range(held, count)))
            fleet.load_state()
            rotations.append(uvloop.run(run.measure(count, arguments.clients, arguments.seconds)))
            say(f"{count:,} secrets: {rotations[-1].seconds:.1f} s, at {rotations[-1].ratio:.2f} of the rate")
            held = count
    return {"tables": [Table(HEADS, rotations)], "faults": _faults_of(*rotations)}


def _faults_of(few: Rotation, many: Rotation) -> list[str]:
    faults = {
        "requests have failed": few.failures + many.failures > 0,
        "the time grows faster than the data": many.seconds / many.secrets > GROWTH_MAX * few.seconds / few.secrets,
        f"the fleet keeps less than {RATIO_MIN:.0%} of its rate": many.ratio < RATIO_MIN,
        f"a node grows by more than {ADDED_MEGABYTES_MAX} MB": many.added_megabytes > ADDED_MEGABYTES_MAX,
    }
    return [fault for fault, applies in faults.items() if applies]


class _Run:
    """One rotation, under a load that lasts from before it until after it."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet, self._nodes, self._port = fleet, fleet.cluster.nodes, fleet.cluster.leader().api_port
        self._as_root = fleet.applications[0].headers(fleet.cluster.token)
        self._responses = self._failures = self._added_bytes = 0
        self._is_over = False

    async def fill(self, numbers: range) -> None:
        def write(client: Client, number: int) -> Awaitable[bytes]:
            return client.request("POST", f"secret/data/many/{number}", self._as_root, WRITE_BODY)

        await for_each(numbers, write, self._port)

    async def measure(self, secrets: int, clients: int, seconds: float) -> Rotation:
        async with asyncio.timeout(RUN_SECONDS_MAX + 3 * seconds), asyncio.TaskGroup() as tasks:
            for number in range(clients):
                tasks.create_task(self._send(self._nodes[number % len(self._nodes)].api_port))
            await asyncio.sleep(seconds)
            before, _ = await self._rate_during(asyncio.sleep(seconds))
            rate, elapsed = await self._rate_during(self._rotate())
            after, _ = await self._rate_during(asyncio.sleep(seconds))
            self._is_over = True
        usual = (before + after) / 2
        return Rotation(secrets, elapsed, usual, rate, rate / usual, self._added_bytes / 1e6, self._failures)

    async def _send(self, port: int) -> None:
        with closing(Client(port)) as client:
            while not self._is_over:
                application = random.choice(self._fleet.applications)
                try:
                    await WORKLOADS["mix"].step(client, application, random.choice(application.tokens))
                    self._responses += 1
                except (LoadFailed, OSError) as error:
                    self._failures += 1
                    say(f"failed: {error}")
                    await asyncio.sleep(POLL_SECONDS)

    async def _rate_during(self, work: Awaitable[None]) -> tuple[float, float]:
        """Return the responses per second, and the seconds."""
        began, responses = time.monotonic(), self._responses
        await work
        seconds = time.monotonic() - began
        return (self._responses - responses) / seconds, seconds

    async def _rotate(self) -> None:
        sizes = [(node, anonymous_bytes(node)) for node in self._nodes]

        def added_bytes() -> int:
            return max(anonymous_bytes(node) - before for node, before in sizes)

        with closing(Client(self._port)) as client:
            await client.post("sys/rotate/all", self._as_root, {})
            term = (await self._key_status(client))["term"]
            while (await self._key_status(client))["oldest_term"] < term:
                await asyncio.sleep(POLL_SECONDS)
                self._added_bytes = max(self._added_bytes, await asyncio.to_thread(added_bytes))

    async def _key_status(self, client: Client) -> Any:
        return msgspec.json.decode(await client.request("GET", "sys/key-status", self._as_root))["data"]


if __name__ == "__main__":
    main()
