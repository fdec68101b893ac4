"""The kubernetes engine keeps the contract with the real API server, and with only the rights that its guide names."""

import json
import ssl

import pytest

from conclave.engines.kubernetes import cluster
from conclave.sdk.testing import Action, Contract, check_contract
from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.kubernetes.rights import documented

pytestmark = [pytest.mark.suite("contract"), pytest.mark.programs("kube-apiserver", "kubectl")]
COVERS = ["engine kubernetes"]
CREDS = "kubernetes/creds/app"
RULES = json.dumps({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]})
ROLES = {
    "app": {"generated_role_rules": RULES},
    "fixed": {"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole", "name_template": "fixed"},
    "taken": {"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole", "name_template": "default"},
    "existing": {"service_account_name": "default"},
}
COLLECTIONS = [
    "/api/v1/namespaces/default/serviceaccounts",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
]
ACTIONS = [
    Action("issue", "POST", CREDS),
    Action("issue a fixed name", "POST", "kubernetes/creds/fixed"),
    Action("issue a taken name", "POST", "kubernetes/creds/taken", is_rejected=True),
    Action("issue for an existing account", "POST", "kubernetes/creds/existing", is_idempotent=True),
    Action.revoke(CREDS, is_idempotent=True),
]


class Kubernetes(Contract):
    dynamic_paths = ("kubernetes/creds/existing",)

    def __init__(self, plane):
        self.plane = plane
        plane.run("kubectl", "create", "namespace", "vault")
        plane.run("kubectl", "create", "serviceaccount", "vault", "--namespace=vault")
        plane.apply(*documented("guides/secrets/kubernetes.md"))
        plane.wait_for("auth", "can-i", "create", "roles", "--as=system:serviceaccount:vault:vault")
        self.config = {"service_account_jwt": plane.token("vault", "vault"), "disable_local_ca_jwt": True}

    def set_up(self, vault):
        vault.mount("kubernetes")
        address = vault.relay(self.plane.address, system_tls=ssl.create_default_context(cafile=self.plane.authority))
        vault.write("kubernetes/config", self.config | {"kubernetes_host": address})
        for name, role in ROLES.items():
            vault.write(f"kubernetes/roles/{name}", role | {"allowed_kubernetes_namespaces": "default"})

    def fetch(self, path):
        return Action("issue", "POST", path)

    def inventory(self):
        return {
            f"{path}/{each['metadata']['name']}": each
            for path in COLLECTIONS
            for each in json.loads(self.plane.request("GET", path)[1])["items"]
        }

    def logs_in(self, _path, data):
        return self.plane.user_of(data["service_account_token"]) is not None


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    plane = ControlPlane(tmp_path_factory.mktemp("plane"))
    with plane.started():
        yield Kubernetes(plane)


@pytest.mark.parametrize("action", ACTIONS, ids=str)
def test_the_contract(kubernetes, action):
    check_contract(kubernetes, action)


def test_it_fails_if_the_rollback_is_unconditional(kubernetes, monkeypatch):
    async def delete(self, kind, objects, _uid):
        await self.call("DELETE", f"{cluster._collection_path(kind, objects.namespace)}/{objects.name}")

    monkeypatch.setattr(cluster.Cluster, "_delete", delete)
    kubernetes.plane.run("kubectl", "create", "serviceaccount", "fixed")

    with pytest.raises(AssertionError, match="fixed existed before, and was deleted"):
        check_contract(kubernetes, Action("issue a taken name", "POST", "kubernetes/creds/fixed", is_rejected=True))
