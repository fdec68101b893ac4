"""The secrets engine, with exactly the rights that docs/guides/secrets/kubernetes.md gives."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from conclave.engines.kubernetes.cluster import MARK, Cluster, LeasedObjects
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings
from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane
from tests.e2e.kubernetes.servers import Server, server_of_the_chart
from tests.kubernetes.rights import documented
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("kubernetes")
RULES = '{"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]}'
KINDS = "serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings"


@pytest.fixture(scope="module")
def server(cluster: ControlPlane) -> Iterator[Server]:
    with server_of_the_chart(cluster) as server:
        role, binding = documented("guides/secrets/kubernetes.md")
        binding["subjects"][0]["namespace"] = server.namespace
        cluster.apply(role, binding)
        cluster.wait_for("get", "namespace/default", f"--as=system:serviceaccount:{server.namespace}:vault")
        yield server


class Engine:
    """A new mount, and a namespace of the team blue."""

    def __init__(self, cluster: ControlPlane, server: Server) -> None:
        self.cluster, self.server = cluster, server
        self.namespace = cluster.new_namespace(team="blue")
        server.write(f"sys/mounts/{self.namespace}", type="kubernetes")
        server.write(f"{self.namespace}/config")

    def role(self, **fields: Any) -> None:
        self.server.write(
            f"{self.namespace}/roles/my_role", **{"allowed_kubernetes_namespaces": self.namespace} | fields
        )

    def ask(self, **fields: Any) -> tuple[int, Any]:
        return self.server.send(f"{self.namespace}/creds/my_role", **fields)

    def lists_pods(self, response: Any) -> bool:
        token = response["data"]["service_account_token"]
        return self.cluster.succeeds("get", "pods", f"--namespace={self.namespace}", f"--token={token}")

    def objects(self, name: str) -> list[str]:
        found = self.cluster.json(
            "get", KINDS, f"--namespace={self.namespace}", f"--field-selector=metadata.name={name}"
        )
        return [each["kind"] for each in found["items"]]


@pytest.fixture
def engine(cluster: ControlPlane, server: Server) -> Engine:
    return Engine(cluster, server)


@pytest.mark.parametrize(
    ("fields", "is_wide"),
    [
        ({"generated_role_rules": RULES}, False),
        ({"generated_role_rules": RULES, "kubernetes_role_type": "ClusterRole"}, False),
        ({"generated_role_rules": RULES, "kubernetes_role_type": "ClusterRole"}, True),
        ({"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole"}, False),
        ({"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole"}, True),
    ],
)
def test_a_revocation_deletes_the_objects_and_ends_the_token(
    engine: Engine, fields: dict[str, str], is_wide: bool
) -> None:
    engine.role(**fields)
    _, response = engine.ask(cluster_role_binding=is_wide)
    wait_until(lambda: engine.lists_pods(response), "the token works", WAIT_SECONDS_MAX)

    engine.server.write("sys/leases/revoke", lease_id=response["lease_id"], sync=True)

    assert engine.objects(response["data"]["service_account_name"]) == []
    wait_until(lambda: not engine.lists_pods(response), "the token is rejected", WAIT_SECONDS_MAX)


def test_an_account_ends_with_its_lease(engine: Engine) -> None:
    engine.role(generated_role_rules=RULES)

    name = engine.ask(ttl="1s")[1]["data"]["service_account_name"]

    wait_until(lambda: not engine.objects(name), "the objects are deleted", WAIT_SECONDS_MAX)


def test_a_failed_request_removes_only_its_own_objects(engine: Engine) -> None:
    engine.role(generated_role_rules=RULES, name_template="default")

    assert engine.ask()[0] == 400

    assert engine.objects("default") == ["ServiceAccount"]


def test_a_selector_admits_only_its_namespaces(engine: Engine) -> None:
    engine.role(
        service_account_name="default",
        allowed_kubernetes_namespaces="",
        allowed_kubernetes_namespace_selector='{"MatchLabels": {"team": "blue"}}',
    )

    assert [engine.ask(kubernetes_namespace=name)[0] for name in (engine.namespace, "default")] == [200, 400]


@pytest.mark.parametrize(("mark", "left"), [("own", 0), ("other", 3)])
def test_objects_without_recorded_uids_are_told_apart_by_their_mark(engine: Engine, mark: str, left: int) -> None:
    cluster, flag = engine.cluster, f"--namespace={engine.namespace}"
    for words in (["role", "--verb=get", "--resource=pods"], ["rolebinding", "--role=old"], ["serviceaccount"]):
        cluster.run("kubectl", "create", *words, "old", flag)
    cluster.run("kubectl", "annotate", "role/old", "rolebinding/old", "serviceaccount/old", f"{MARK}={mark}", flag)
    made = LeasedObjects(engine.namespace, "old", ["Role", "RoleBinding", "ServiceAccount"], "own")

    async def remove() -> None:
        async with contextlib.aclosing(
            HttpClient(HttpSettings(cluster.address, cluster.authority.read_text()))
        ) as client:
            await Cluster(client, cluster.token(engine.server.namespace, "vault")).remove(made, {})

    asyncio.run(remove())

    assert len(engine.objects("old")) == left
    assert "deletionTimestamp" not in cluster.run("kubectl", "get", "role,rolebinding,serviceaccount", "-oyaml", flag)
