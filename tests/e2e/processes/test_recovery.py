"""Loading, reading and recovering with the command lines, through the workers of each node."""

from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from tests.e2e.vault.pairs import Pair
from tests.support.harness import Cluster, Node, conclave, started, wait_until

LOAD = ("operator", "raft", "snapshot", "load", "-field=snapshot_id")
AUTO = "sys/storage/raft/snapshot-auto"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("cluster")
    with started(
        directory, more_config=f'snapshots {{ allowed_paths = ["{directory}/archive"] }}', workers=1, is_forked=True
    ) as running:
        yield running


def at(cluster: Cluster, node: Node, *program: str) -> Pair:
    pair = Pair(program or conclave(), node)
    pair.token = cluster.token
    return pair


@pytest.fixture(scope="module")
def snapshot(cluster: Cluster) -> str:
    """Return the flag for a snapshot in which team/a is "old"."""
    cli, file = at(cluster, cluster.standbys()[0]), str(cluster.directory / "a.snap")
    cluster.write(cli.node, "team/a", v="old")
    cli.run("operator", "raft", "snapshot", "save", file)
    cluster.write(cli.node, "team/a", v="new")
    cluster.write(cli.node, "team/newer", v="new")
    return f"-snapshot-id={cli.run(*LOAD, file)}"


@pytest.mark.parametrize("program", [(), pytest.param(("vault",), marks=pytest.mark.suite("vault"))])
def test_each_node_serves_the_past(cluster: Cluster, snapshot: str, program: tuple[str, ...]) -> None:
    for node in cluster.nodes:
        cli = at(cluster, node, *program)
        assert cli.json("read", snapshot, "secret/data/team/a")["data"]["data"] == {"v": "old"}
        assert cli.json("list", snapshot, "secret/metadata/team") == ["a"]
        assert cluster.read(node, "team/a") == {"v": "new"}


def test_a_secret_a_folder_and_a_mount_are_recovered_through_a_standby(cluster: Cluster, snapshot: str) -> None:
    cli = at(cluster, cluster.standbys()[1])

    cli.run("recover", snapshot, "-from=secret/data/team/a", "secret/data/single")
    cli.run("recover", snapshot, "-recursive", "-from=secret/data/team/", "secret/data/folder/")
    cli.run("recover", snapshot, "-from=sys/mounts/secret", "sys/mounts/whole")

    for path in ("secret/data/single", "secret/data/folder/a", "whole/data/team/a"):
        assert cli.node.request("GET", path, token=cluster.token)[1]["data"]["data"] == {"v": "old"}


def test_an_archive_is_loaded_by_time_or_by_the_url_of_its_own_base(cluster: Cluster) -> None:
    cli = at(cluster, cluster.standbys()[0])

    def base_url() -> object:
        return cli.node.request("GET", f"{AUTO}/status/a", token=cluster.token)[1]["data"].get("last_snapshot_url")

    cluster.write(cli.node, "timed", v="base")
    place = f"path_prefix={cluster.directory}/archive"
    cli.run("write", f"{AUTO}/config/a", "storage_type=local", place, "interval=1h", "local_max_space=100000000")
    wait_until(base_url, "there is a base")
    cluster.write(cli.node, "timed", v="then")
    then = datetime.now(UTC).isoformat()
    assert "oldest time" in cli.run(*LOAD, "-archive=a", "-time=2001-01-01T00:00:00Z", code=2)
    assert "not that of a base" in cli.run(*LOAD, "-archive=a", f"-url=file://{cluster.directory}/a.snap", code=2)
    cluster.write(cli.node, "timed", v="newest")

    for value, flags in {"newest": [], "then": [f"-time={then}"], "base": [f"-url={base_url()}"]}.items():
        loaded = cli.run(*LOAD, "-archive=a", *flags)
        assert cli.json("read", f"-snapshot-id={loaded}", "secret/data/timed")["data"]["data"] == {"v": value}
        cli.run("operator", "raft", "snapshot", "unload", loaded)
