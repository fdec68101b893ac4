"""The steps of the guide to upgrades: a new standby names incompatible objects, and there is a way back to each release."""

import signal
from collections.abc import Mapping
from typing import Any

import pytest

from tests.e2e.upgrade.released import HERE, ask, cluster_in, packs, program_of, unpacked
from tests.e2e.upgrade.test_upgrade import differing, restore
from tests.support.harness import Cluster, Node, wait_until

pytestmark = pytest.mark.slow
SELECTOR = '{"matchLabels":{"team":"shop"},"description":"x"}'
LDIF = "dn: cn={{.Username}},dc=example\nchangetype: "
INCOMPATIBLE: dict[str, dict[str, Any]] = {
    "auth/kubernetes/role/a": {
        "bound_service_account_names": "a",
        "bound_service_account_namespace_selector": SELECTOR,
    },
    "database/config/a": {
        "plugin_name": "postgresql-database-plugin",
        "connection_url": "postgres://a:b@127.0.0.1/a",
        "verify_connection": False,
        "tls_ca": "not checked",
    },
    "kubernetes/roles/a": {"service_account_name": "a", "allowed_kubernetes_namespace_selector": SELECTOR},
    "ldap/role/a": {
        "creation_ldif": LDIF + "add\nobjectClass: person",
        "deletion_ldif": LDIF + "delete",
        "username_template": "v{{range 20000}}{{end}}",
    },
    "pki/roles/a": {
        "allowed_domains": [f"{n}" + ".{{identity.entity.name}}" * 3 for n in range(100)],
        "allowed_domains_template": True,
    },
}
COMPATIBLE = {
    "kubernetes/roles/all": {"service_account_name": "a", "allowed_kubernetes_namespace_selector": "---\n{}"},
    "ldap/role/long": INCOMPATIBLE["ldap/role/a"] | {"username_template": "v" + '{{""}}' * 1300 + "{{random 8}}"},
}


@pytest.fixture
def released(request, tmp_path):
    """The running cluster of a release, and what is known of its data."""
    pack = unpacked(request.param, tmp_path)
    with cluster_in(tmp_path) as cluster:
        cluster.key, cluster.token = pack.key, pack.tokens["root"]
        cluster.start_nodes()
        cluster.unseal(*cluster.nodes)
        yield cluster, pack


def restart(cluster: Cluster, node: Node, program: Mapping[str, str]) -> None:
    node.end(signal.SIGTERM)
    node.configure(more_environment=program)
    node.start()
    cluster.unseal(node)


def write(cluster: Cluster, path: str, fields: dict[str, Any]) -> None:
    status, response = ask(cluster.leader(), "POST", path, fields, cluster.token)
    assert status in (200, 204), (path, response)


@pytest.mark.parametrize("released", [HERE / "format-6.tar.xz"], indirect=True)
def test_the_first_upgraded_standby_names_incompatible_objects(released):
    cluster, _ = released
    mounts = {f"sys/mounts/{kind}": {"type": kind} for kind in ("database", "kubernetes", "ldap", "pki")}
    write(cluster, "sys/namespaces/checked", {})
    for path, fields in {**mounts, "sys/auth/kubernetes": {"type": "kubernetes"}, **INCOMPATIBLE, **COMPATIBLE}.items():
        write(cluster, f"checked/{path}", fields)
    node = cluster.standbys()[0]
    cluster.wait_caught_up(node)

    restart(cluster, node, {})
    wait_until(lambda: "checked the stored objects" in node.log.read_text(), "the check has ended")

    report = ask(node, "GET", "checked/sys/reports/findings?kind=incompatible", None, cluster.token)[1]
    assert [each["path"] for each in report["data"]["findings"]] == list(INCOMPATIBLE)
    assert [path for path in INCOMPATIBLE | COMPATIBLE if f"checked/{path}" in node.log.read_text()] == list(
        INCOMPATIBLE
    )


@pytest.mark.parametrize("released", packs(), indirect=True, ids=lambda path: path.name.partition(".")[0])
def test_a_node_goes_back_with_its_data_and_a_cluster_with_the_earlier_snapshot(released, tmp_path):
    (cluster, pack), old = released, program_of(tmp_path)
    first, *others = cluster.nodes
    snapshot = ask(cluster.leader(), "GET", "sys/storage/raft/snapshot", token=cluster.token)[1]

    for node in cluster.standbys():
        restart(cluster, node, {})
    cluster.step_down(next(node for node in cluster.nodes if node.more_environment))
    leader = cluster.leader()
    write(cluster, "sys/policies/acl/later", {"policy": 'path "a" { policy = "read" }\n' * 2000})
    restart(cluster, leader, old)
    assert ask(leader, "GET", "sys/policies/acl/later", token=cluster.token)[0] == 200

    for node in [each for each in cluster.nodes if each.more_environment]:
        restart(cluster, node, {})
    cluster.stop(signal.SIGTERM)
    for node in cluster.nodes:
        node.data.rename(node.data.with_suffix(".upgraded"))
    cluster.configure(more_environment=old)
    first.start()
    cluster.initialize()
    assert restore(first, snapshot, cluster.token)[0] == 204
    cluster.key, cluster.token = pack.key, pack.tokens["root"]
    cluster.unseal(first)
    cluster.start_nodes(others)
    for node in others:
        cluster.join(node, first)

    assert ask(first, "GET", "sys/policies/acl/later", token=cluster.token)[0] == 404
    assert [differing(pack, node) for node in cluster.nodes] == [[], [], []]
