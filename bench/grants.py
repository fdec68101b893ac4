"""Measures a grant and the Members page in a large vault and in a tenth of it, and the reads of a person with many grants.

Every tenth entity has an AppRole and a live token, and is in the group `staff`, which also has a hand-written policy. Each
grant is for one entity and one of the teams' folders. The client is an administrator. Times are the node's CPU time, as
medians of alternating rounds. The longest step is that of the median round, too.
"""

import argparse
import statistics
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Any, Final

import msgspec

from bench.harness.clusters import ONE_WORKER, Cluster, temporary_clusters
from bench.harness.processes import cpu_seconds_of
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.search import Connection
from tests.support.manual import administrator
from tests.support.ui import Person

TEAMS: Final = 20
MANY_GRANTS: Final = 200
READS: Final = 5000
GROWTH_MAX: Final = 12
STEP_MILLISECONDS_MAX: Final = 100
READ_RATIO_MIN: Final = 0.8


def _post(cluster: Cluster, path: str, /, **fields: Any) -> Any:
    return msgspec.json.decode(cluster.request("POST", path, fields).body or b"{}")


def _add_application(cluster: Cluster, name: str) -> dict[str, Any]:
    """Return the `auth` of its login."""
    _post(
        cluster, f"auth/approle/role/{name}", role_id=name, bind_secret_id=False, secret_id_bound_cidrs=["127.0.0.0/8"]
    )
    auth: dict[str, Any] = _post(cluster, "auth/approle/login", role_id=name)["auth"]
    return auth


def _fill(cluster: Cluster, entities: int, grants: int) -> None:
    _post(cluster, "sys/mounts/secret", type="kv-v2")
    _post(cluster, "sys/auth/approle", type="approle")
    _post(cluster, "sys/policies/acl/staff", policy='path "secret/data/+/public/*" { capabilities = ["read"] }')
    for team in range(TEAMS):
        _post(cluster, f"secret/data/team-{team}/db", data={"password": "p"})
    ids = [_post(cluster, "identity/entity")["data"]["id"] for _ in range(entities - entities // 10)]
    for number in range(grants):  # before the roles, which each grant reads
        _post(cluster, "sys/access/grant", name=ids[number], level="write", path=f"secret/team-{number % TEAMS}/")
    staff = [_add_application(cluster, f"app-{number}")["entity_id"] for number in range(entities // 10)]
    _post(cluster, "identity/group/name/staff", member_entity_ids=staff, policies=["staff"])


def _cost(cluster: Cluster, work: Callable[[], object]) -> tuple[float, float]:
    """Return the seconds of some work, and the most milliseconds for which a request for the node's health waited."""
    (node,) = cluster.nodes
    with closing(Connection(node, "")) as other, ThreadPoolExecutor(1) as thread:
        longest, began = 0.0, (before := cpu_seconds_of(node))
        done = thread.submit(work)
        while not done.done():
            other.milliseconds("GET", "sys/health")
            now = cpu_seconds_of(node)
            longest, before = max(longest, now - before), now
        done.result()
    began = cpu_seconds_of(node)  # The requests for health cost time, too, so the work runs again without them.
    work()
    return cpu_seconds_of(node) - began, longest * 1e3


def _jobs(cluster: Cluster, stack: ExitStack) -> dict[str, Callable[[], object]]:
    (node,) = cluster.nodes
    token, folders = administrator(node.address, cluster.token), (f"secret/new-{each}/" for each in range(1 << 20))
    person = stack.enter_context(Person(node.address))
    person.sign_in(token)

    def grant(**subject: str) -> None:
        with closing(Connection(node, token)) as connection:
            connection.milliseconds("POST", "sys/access/grant", subject | {"level": "write", "path": next(folders)})

    def page() -> None:
        assert "secret/team-0/" in person.get("secret/team-0/?view=members", timeout=120).raise_for_status().text

    return {
        "a grant to a person": partial(grant, name="app-0"),
        "to a group": partial(grant, group="staff"),
        "Members": page,
    }


def _read_seconds(cluster: Cluster, token: str) -> float:
    (node,) = cluster.nodes
    with closing(Connection(node, token)) as connection:
        began = cpu_seconds_of(node)
        for _ in range(READS):
            connection.milliseconds("GET", "secret/data/team-0/db")
        return cpu_seconds_of(node) - began


def _read_ratio(cluster: Cluster, rounds: int) -> float:
    tokens = []
    for count in (1, MANY_GRANTS):
        tokens.append(_add_application(cluster, name := f"reader-{count}")["client_token"])
        for number in range(count):
            _post(cluster, "sys/access/grant", name=name, level="read", path=f"secret/team-{number}/")
    one, many = _alternating([partial(_read_seconds, cluster, each) for each in tokens], rounds)
    return float(statistics.median(one) / statistics.median(many))


def _alternating(sides: Sequence[Callable[[], Any]], rounds: int) -> list[list[Any]]:
    figures: list[list[Any]] = [[], []]
    for number in range(rounds):
        for side in (0, 1) if number % 2 else (1, 0):
            figures[side].append(sides[side]())
    return figures


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows: list[Row] = []
    failed = []
    with (
        temporary_clusters(
            [ONE_WORKER] * 2, size=1, configure=lambda node: node.configure(more_config="ui = true")
        ) as clusters,
        ExitStack() as stack,
    ):
        for cluster, share in zip(clusters, (10, 1), strict=True):
            _fill(cluster, arguments.entities // share, arguments.grants // share)
        jobs = [_jobs(each, stack) for each in clusters]
        for name in jobs[0]:
            sides = [partial(_cost, cluster, each[name]) for cluster, each in zip(clusters, jobs, strict=True)]
            figures = _alternating(sides, arguments.rounds)
            small, large = (statistics.median(seconds for seconds, _ in each) for each in figures)
            step = statistics.median(longest for _, longest in figures[1])
            rows.append((name, small * 1e3, large * 1e3, large / small, step))
            failed += [name] * (large / small > GROWTH_MAX or step > STEP_MILLISECONDS_MAX)
        ratio = _read_ratio(clusters[0], arguments.rounds)
    tables = [
        Table(("job", "a tenth, ms", "large, ms", "ratio", "longest step, ms"), rows),
        Table(("reads", "speed beside one grant"), [(f"with {MANY_GRANTS} grants", ratio)]),
    ]
    return {"tables": tables, "failed": failed + ["reads"] * (ratio < READ_RATIO_MIN)}


def main() -> None:
    """Run the benchmark, and fail if a figure exceeds its limit."""
    parser = results.new_parser("bench.grants", __doc__)
    parser.add_argument("--entities", type=int, default=5000, help="of the large vault (5000)")
    parser.add_argument("--grants", type=int, default=2000, help="of the large vault (2000)")
    parser.add_argument("--rounds", type=int, default=5, help="of which the median counts (5)")
    if failed := results.run("grants", parser.parse_args(), _measure, ONE_WORKER.workers).figures["failed"]:
        raise SystemExit(f"beyond its limit: {'; '.join(failed)}")


if __name__ == "__main__":
    main()
