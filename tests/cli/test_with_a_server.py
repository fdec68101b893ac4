"""What people do with the command line and a running server: odd names, narrow policies, clients behind proxies."""

import datetime as dt
from pathlib import Path

import pytest

from tests.cli.conftest import Shell
from tests.support.harness import Cluster, Node

pytestmark = pytest.mark.servers


@pytest.mark.parametrize("mount", ["one", "two"])
@pytest.mark.parametrize(
    "name",
    ["ends in a space ", "description='words'", "50%off", "50%25off", "a?b=c", "a#b", "a+b", "a&b;c", "ümläut", "@me"],
)
def test_a_secret_is_found_by_the_name_that_a_listing_shows(served: Shell, mount: str, name: str) -> None:
    assert served("kv", "put", f"{mount}/{name}/inner", "a=b").code == 0

    names = served("kv", "list", mount).out.splitlines()

    assert f"{name}/" in names
    assert served("kv", "list", f"{mount}/{name}/").out.splitlines()[2:] == ["inner"]
    assert served("kv", "get", "-field=a", f"{mount}/{name}/inner").out == "b"


def test_deleting_versions_takes_a_right_of_its_own(served: Shell, tmp_path: Path) -> None:
    policy = tmp_path / "policy.hcl"
    policy.write_text('path "two/data/shared" { capabilities = ["create", "update", "delete"] }')
    served("policy", "write", "newest-only", str(policy))
    token = served("token", "create", "-policy=newest-only", "-field=token").out
    served("kv", "put", "two/shared", "a=1")
    served("kv", "put", "two/shared", "a=2")
    served.set(BAO_TOKEN=token)

    assert "Code: 403" in served("kv", "delete", "-versions=1", "two/shared").err
    assert served("kv", "delete", "two/shared").code == 0


def test_a_server_on_this_machine_is_asked_without_a_proxy(served: Shell) -> None:
    for name in ("HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "ALL_PROXY"):
        served.set(**{name: "http://127.0.0.1:1"})

    assert served("token", "lookup").code == 0


def test_times_are_told_in_utc_whatever_the_server_s_time_zone(tmp_path: Path) -> None:
    node = Node(tmp_path, "far", more_environment={"TZ": "Pacific/Kiritimati"})
    cluster = Cluster(tmp_path)
    cluster.nodes = [node]
    try:
        node.start()
        cluster.initialize()
        response = node.request("POST", "auth/token/create", {"ttl": "1h"}, cluster.token)[1]
        found = node.request("POST", "auth/token/lookup", {"token": response["auth"]["client_token"]}, cluster.token)[1]
    finally:
        cluster.stop()

    data = found["data"]
    issued = dt.datetime.fromisoformat(data["issue_time"])
    assert issued.utcoffset() == dt.timedelta(0)
    assert int(issued.timestamp()) == data["creation_time"]


def test_find_shows_secrets_of_both_versions(served: Shell) -> None:
    for mount in ("one", "two"):
        served("kv", "put", f"{mount}/größe & co/db", "findable=1")

    lines = served("kv", "find", "GRÖSSE", "&", "findable").out.splitlines()

    assert [line.split("    ")[:2] for line in lines[2:]] == [
        [f"{mount}/größe & co/db", "findable"] for mount in ("one", "two")
    ]
