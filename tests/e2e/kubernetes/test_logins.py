"""The auth method, with the rights that the chart grants and that docs/guides/auth/pods.md gives."""

from collections.abc import Iterator
from typing import Any

import jwt
import pytest

from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane, decoded
from tests.e2e.kubernetes.servers import Server, server_of_the_chart
from tests.kubernetes.rights import documented
from tests.support.harness import free_ports, wait_until

pytestmark = pytest.mark.suite("kubernetes")
BLUE = {"bound_service_account_namespaces": "", "bound_service_account_namespace_selector": "matchlabels: {team: blue}"}


@pytest.fixture(scope="module")
def server(cluster: ControlPlane) -> Iterator[Server]:
    with server_of_the_chart(cluster) as server:
        yield server


class Method:
    """A new mount with the role `app`, and a namespace of the team blue."""

    def __init__(self, cluster: ControlPlane, server: Server) -> None:
        self.cluster, self.server = cluster, server
        self.namespace = cluster.new_namespace(team="blue")
        server.write(f"sys/auth/{self.namespace}", type="kubernetes")
        self.configure()
        self.role(bound_service_account_names="*", bound_service_account_namespaces=self.namespace)

    def configure(self, **fields: Any) -> None:
        self.server.write(f"auth/{self.namespace}/config", **{"kubernetes_host": self.cluster.address} | fields)

    def role(self, **fields: Any) -> None:
        self.server.write(f"auth/{self.namespace}/role/app", **fields)

    def login(self, token: str = "") -> tuple[int, Any]:
        token = token or self.cluster.token(self.namespace, "default")
        return self.server.send(f"auth/{self.namespace}/login", "", role="app", jwt=token)

    def renew(self, login: Any) -> int:
        return self.server.send("auth/token/renew-self", login["auth"]["client_token"])[0]

    def kubectl(self, *arguments: str) -> None:
        self.cluster.run("kubectl", *arguments, f"--namespace={self.namespace}")


@pytest.fixture
def method(cluster: ControlPlane, server: Server) -> Method:
    return Method(cluster, server)


@pytest.fixture
def _further_rights(cluster: ControlPlane, server: Server) -> Iterator[None]:
    cluster.apply(*documented("guides/auth/pods.md"))
    account = f"{server.namespace}:vault"
    cluster.run(
        "kubectl",
        "create",
        "clusterrolebinding",
        "logins",
        "--clusterrole=conclave-logins",
        f"--serviceaccount={account}",
    )
    cluster.wait_for("get", "namespace/default", f"--as=system:serviceaccount:{account}")
    yield
    cluster.run("kubectl", "delete", "clusterrolebinding", "logins")


def test_a_pod_logs_in_and_renews_until_its_account_is_deleted(method: Method) -> None:
    method.kubectl("create", "serviceaccount", "cart")
    _, login = method.login(method.cluster.token(method.namespace, "cart"))
    assert method.renew(login) == 200

    method.kubectl("delete", "serviceaccount", "cart")

    wait_until(lambda: method.renew(login) == 403, "the renewal is rejected", WAIT_SECONDS_MAX)


def test_renewals_outlast_the_token_of_the_login_until_its_pod_is_deleted(method: Method) -> None:
    cluster = method.cluster
    method.kubectl("run", "cart", "--image=busybox")
    bound = cluster.token(method.namespace, "default", "--bound-object-kind=Pod", "--bound-object-name=cart")
    header, claims = decoded(bound)
    # The API server issues no token for less than ten minutes, and accepts one for a minute after its end.
    claims |= {"iat": claims["iat"] - 600, "nbf": claims["nbf"] - 600, "exp": claims["iat"] - 45}
    short = jwt.encode(claims, jwt.Key.load(cluster.key_file.read_text(), "RS256"), headers=header)
    _, login = method.login(short)
    wait_until(lambda: cluster.user_of(short) is None, "the token expires", WAIT_SECONDS_MAX, poll_seconds=1)

    assert method.renew(login) == 200
    method.kubectl("delete", "pod/cart", "--force")
    assert method.renew(login) == 403


def test_a_token_needs_the_audience_of_the_role(method: Method) -> None:
    method.role(audience="vault")

    assert method.login(method.cluster.token(method.namespace, "default", "--audience=vault"))[0] == 200
    assert method.login()[0] == 403


def test_a_token_is_renewed_while_the_api_server_is_unreachable(method: Method) -> None:
    _, login = method.login()

    method.configure(kubernetes_host=f"https://127.0.0.1:{free_ports(1)[0]}")

    assert (method.login()[0], method.renew(login)) == (403, 200)


def test_a_selector_without_the_right_to_read_namespaces_names_the_cause(method: Method) -> None:
    method.role(**BLUE)

    status, response = method.login()

    assert status == 403
    assert 'cannot get resource "namespaces"' in response["errors"][0]


@pytest.mark.usefixtures("_further_rights")
def test_logins_and_renewals_follow_the_labels_of_the_namespace(method: Method) -> None:
    method.role(**BLUE)
    _, login = method.login()
    assert method.renew(login) == 200

    method.kubectl("label", "--overwrite", f"namespace/{method.namespace}", "team=red")

    assert (method.login()[0], method.renew(login)) == (403, 403)


@pytest.mark.usefixtures("_further_rights")
def test_annotations_become_metadata(method: Method) -> None:
    method.configure(use_annotations_as_alias_metadata=True)
    method.kubectl("annotate", "serviceaccount/default", "vault.hashicorp.com/alias-metadata-tier=front")

    entity = method.server.write("identity/lookup/entity", id=method.login()[1]["auth"]["entity_id"])

    assert entity["data"]["aliases"][0]["metadata"]["tier"] == "front"
