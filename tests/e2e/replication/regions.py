"""An operator's steps with real clusters that replicate.

with paired(tmp_path) as (primary, secondary):
    switch_over(primary, secondary)
"""

import contextlib
import json
from pathlib import Path
from typing import Any

from tests.e2e.backup.archives import CONFIG, wait_archived, write
from tests.support.harness import STATIC_SEAL, Cluster, wait_until

DR = "sys/replication/dr/"
ARCHIVE = CONFIG.rpartition("/")[2]


def region(directory, name, size=1, **settings):
    """Return a cluster that has not started, in its own folder. It may use `local_archive(directory)`."""
    for folder in (name, "archives"):
        (directory / folder).mkdir(exist_ok=True)
    allowed = f'snapshots {{ allowed_paths = ["{directory / "archives"}"] }}\n'
    settings = {"is_forked": True} | settings | {"more_config": allowed + settings.get("more_config", "")}
    return Cluster(directory / name, [f"{name}-{number}" for number in range(size)], **settings)


def local_archive(directory: Path, **more: object) -> dict[str, object]:
    place = {"storage_type": "local", "path_prefix": str(directory / "archives" / ARCHIVE)}
    return {**place, "interval": "1h", "retain": 9, "sync_interval": "100ms", **more}


@contextlib.contextmanager
def paired(directory, archive=None, size=1, **settings):
    """Yield a primary with key shares and kv 2 at secret/, and a secondary with a static seal that has caught up."""
    with (
        region(directory, "east", size, **settings) as primary,
        region(directory, "west", size, seal=STATIC_SEAL, **settings) as secondary,
    ):
        primary.start()
        become_primary(primary, archive or local_archive(directory))
        start_secondary(secondary, primary)
        yield primary, secondary


def dr(cluster: Cluster, route: str, **fields: object) -> Any:
    """Write to a route such as `primary/demote`, and return its data."""
    return (cluster.insist(cluster.leader(), "POST", DR + route, fields) or {}).get("data")


def status(cluster: Cluster) -> Any:
    return cluster.get(cluster.leader(), DR + "status")


def wait_status(cluster: Cluster, holds: Any = bool, **expected: object) -> Any:
    def matching() -> Any:
        found = status(cluster)
        return expected.items() <= found.items() and holds(found) and found

    try:
        return wait_until(matching, f"{cluster.directory.name} has the status {expected}", poll_seconds=0.05)
    except AssertionError as error:
        error.add_note(str(status(cluster)))
        raise


def become_primary(cluster: Cluster, archive: dict[str, object]) -> None:
    cluster.insist(cluster.leader(), "POST", CONFIG, archive)
    wait_archived(cluster)
    dr(cluster, "primary/enable", archive=ARCHIVE)


def token_for(secondary: Cluster, primary: Cluster) -> Any:
    """Pair under the name of the secondary's folder."""
    key = dr(secondary, "secondary/generate-public-key")["secondary_public_key"]
    return dr(primary, "primary/secondary-token", id=secondary.directory.name, secondary_public_key=key)["token"]


def start_secondary(cluster: Cluster, primary: Cluster) -> None:
    """Start and pair the first node of a new cluster, and then add the others."""
    first, *others = cluster.nodes
    first.start()
    cluster.initialize()
    dr(cluster, "secondary/enable", token=token_for(cluster, primary))
    cluster.token = primary.token
    cluster.unseal(first)
    catch_up(cluster, primary)
    cluster.start_nodes(others)
    for node in others:
        if node.storage:
            cluster.unseal(node)
        else:
            cluster.join(node, first)
    cluster.wait_whole()


def catch_up(secondary: Cluster, primary: Cluster) -> Any:
    """Wait until the secondary has all writes so far, and return its status."""
    wait_archived(primary)
    last = status(primary)["last_dr_wal"]
    return wait_status(secondary, lambda found: found["last_remote_wal"] >= last, state="stream-wals")


def follow(secondary: Cluster, primary: Cluster) -> Any:
    """Pair a secondary with a new primary, and return the data of `update-primary`."""
    report = dr(secondary, "secondary/update-primary", token=token_for(secondary, primary))
    catch_up(secondary, primary)
    return report


def switch_over(primary, secondary):
    dr(primary, "primary/demote")
    dr(secondary, "secondary/promote")
    return follow(primary, secondary)


def token_with(cluster, name, rules, **fields):
    """Return an orphan token that has only these capabilities, by path."""
    policy = "".join(f'path "{path}" {{ capabilities = {json.dumps(each.split())} }}\n' for path, each in rules.items())
    write(cluster, f"sys/policies/acl/{name}", policy=policy)
    made = write(cluster, "auth/token/create-orphan", policies=[name], no_default_policy=True, **fields)
    return made["auth"]["client_token"]
