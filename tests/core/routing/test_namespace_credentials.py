"""Mounts in namespaces cannot use the nodes' own credentials and files."""

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.methods.kubernetes import method as kubernetes
from conclave.sdk.connectors import kubernetes_client
from conclave.sdk.connectors.kubernetes_client import is_pod_cluster
from tests.clients import Client, client, rejection
from tests.methods.test_kubernetes import World
from tests.support.fakes import data_of
from tests.support.kubernetes_cluster import AUTHORITY, Cluster
from tests.support.outside import outside_server
from tests.support.teams import Within


@pytest.fixture
def team(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Client]:
    """A namespace of a node in a pod."""
    monkeypatch.setattr(kubernetes_client, "POD_DIRECTORY", tmp_path)
    (tmp_path / "ca.crt").write_text(AUTHORITY)
    (tmp_path / "token").write_text("of-the-pod")
    with client() as vault:
        data_of(vault.write("sys/namespaces/team"))
        yield Within(vault, "team/")


@pytest.mark.parametrize("is_own", [False, True])
def test_a_login_sends_the_pods_token_only_to_the_pods_cluster(
    team: Client, monkeypatch: pytest.MonkeyPatch, is_own: bool
) -> None:
    if is_own:
        monkeypatch.setattr(kubernetes, "is_pod_cluster", lambda _: True)
    cluster = Cluster()
    with outside_server(cluster.respond) as server:
        world = World(team, cluster, server)
        data_of(team.write("sys/auth/kubernetes", {"type": "kubernetes"}))
        data_of(world.configure(token_reviewer_jwt=""))
        data_of(world.role())

        world.login()

        assert ("Bearer of-the-pod" in server.asked[0].headers.values()) is is_own


def test_the_addresses_of_the_pods_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT_HTTPS", "443")

    assert all(map(is_pod_cluster, ["https://10.0.0.1", "https://10.0.0.1:443/", "https://kubernetes.default.svc"]))
    assert not any(map(is_pod_cluster, ["http://10.0.0.1", "https://10.0.0.1/proxy", "https://10.0.0.1:8443"]))


def test_the_kubernetes_engine_needs_its_own_token(team: Client) -> None:
    with outside_server(Cluster().respond) as server:
        data_of(team.write("sys/mounts/k", {"type": "kubernetes"}))
        data_of(team.write("k/config", {"kubernetes_host": server.address}))
        data_of(team.write("k/roles/r", {"allowed_kubernetes_namespaces": "*", "service_account_name": "cart"}))

        response = team.write("k/creds/r", {"kubernetes_namespace": "shop"})

        assert not server.asked
        assert "service_account_jwt" in rejection(response)


def configure(vault: Client, kind: str, url: str) -> Outcome:
    """Store a connection without opening it."""
    data_of(vault.write("sys/mounts/db", {"type": "database"}))
    fields = {"plugin_name": f"{kind}-database-plugin", "connection_url": url, "verify_connection": False}
    return vault.write("db/config/c", fields | {"username": "u", "password": "p", "allowed_roles": "*"})


@pytest.mark.parametrize(
    ("kind", "url"),
    [
        ("postgresql", "postgresql://u@db.invalid/d"),
        ("postgresql", "postgresql://u:p@db.invalid/d?passfile=f"),
        ("postgresql", "postgresql://u:p@db.invalid/d?ssl%6bey=f"),
        ("postgresql", "postgresql://u:p@/d"),
        ("postgresql", "postgresql://u:p@db.invalid,%2Fsockets/d"),
        ("postgresql", "host=/sockets user=u password=p"),
        ("postgresql", "host=db.invalid user=u password=p service=s"),
        ("mysql", "u:p@unix(/sockets/s)/"),
    ],
)
def test_only_the_root_namespace_connects_with_the_nodes_files(team: Client, kind: str, url: str) -> None:
    assert "in a namespace" in rejection(configure(team, kind, url))
    data_of(configure(Within(team, ""), kind, url))


def test_a_connection_with_its_own_password_is_accepted(team: Client) -> None:
    data_of(configure(team, "postgresql", "postgresql://{{username}}:{{password}}@db.invalid/d?sslmode=require"))

    assert team.data("db/config/c")["allowed_roles"] == ["*"]


def test_a_connection_that_moves_into_a_namespace_is_checked(team: Client, tmp_path: Path) -> None:
    root = Within(team, "")
    data_of(configure(root, "postgresql", f"postgresql://u:p@{quote(str(tmp_path), safe='')}/d"))
    data_of(root.write("db/roles/r", {"db_name": "c", "creation_statements": "SELECT 1"}))

    data_of(root.write("sys/remount", {"from": "db", "to": "team/db"}))

    assert "in a namespace" in rejection(team.read("db/creds/r"))
