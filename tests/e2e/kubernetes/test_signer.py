"""An API server whose service account tokens the vault signs."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane, Rejected, decoded
from tests.e2e.kubernetes.kubelet import create_pod, events_of, output_of, started_kubelet
from tests.e2e.kubernetes.plugins import SIGNER_MOUNT, Plugin, started_signer
from tests.e2e.kubernetes.vaults import Vault
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("kubernetes")
DEFAULT_ACCOUNT = "system:serviceaccount:default:default"
LOG_IN = """\
token=$(cat /var/run/secrets/kubernetes.io/serviceaccount/token)
echo $token
wget -qO- --post-data '{{"role": "app", "jwt": "'$token'"}}' {address}/v1/auth/kubernetes/login
"""


@pytest.fixture(scope="module")
def signer(vault: Vault) -> Iterator[Plugin]:
    with started_signer(vault) as plugin:
        yield plugin


@pytest.fixture(scope="module")
def plane(signer: Plugin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("plane"))
    with plane.started(signer.api_server_flag()):
        yield plane


@pytest.fixture(scope="module")
def _kubelet(plane: ControlPlane) -> Iterator[None]:
    with started_kubelet(plane):
        yield


def namespace_with_rule(plane: ControlPlane, vault: Vault, **fields: object) -> str:
    """Return a new namespace, for which a rule of the same name has these fields."""
    namespace = plane.new_namespace()
    vault.call("PUT", f"{SIGNER_MOUNT}/rules/{namespace}", namespaces=[namespace], service_accounts=["*"], **fields)
    return namespace


def wait_for_token(plane: ControlPlane) -> str:
    wait_until(lambda: plane.request_token()[0] == 201, "a token is issued", WAIT_SECONDS_MAX, poll_seconds=0.2)
    return plane.token("default", "default")


def test_a_token_is_accepted_and_audited(plane, vault):
    token = plane.token("default", "default", "--duration=20m")
    header, claims = decoded(token)

    assert plane.user_of(token) == DEFAULT_ACCOUNT
    assert header["kid"] in {key["key_id"] for key in vault.call("GET", f"{SIGNER_MOUNT}/keys")["keys"]}
    data = vault.audit_records(claims["jti"])[-1]["response"]["data"]
    assert (data["subject"], data["audiences"], data["ttl"]) == (DEFAULT_ACCOUNT, claims["aud"], 1200)
    assert [vault.audit_records(part) for part in token.split(".")[1:]] == [[], []]


@pytest.mark.parametrize("flag", ["--duration=2h", "--audience=other"])
def test_a_token_beyond_its_rule_is_refused_with_the_name_of_the_rule(plane, vault, flag):
    namespace = namespace_with_rule(plane, vault, max_ttl="1h", audiences=["vault"])
    assert plane.token(namespace, "default", "--duration=1h", "--audience=vault")

    with pytest.raises(Rejected, match=f"rule .?{namespace}") as refusal:
        plane.token(namespace, "default", "--audience=vault", flag)

    assert str(refusal.value).strip().count("\n") == 0
    refusals = [each for each in vault.audit_records(f"system:serviceaccount:{namespace}:") if each.get("error")]
    assert len(refusals) == 1


@pytest.mark.usefixtures("_kubelet")
def test_a_pod_starts_with_a_token_of_the_vault_and_logs_in_with_it(plane, vault):
    namespace = plane.new_namespace()
    bounds = {"bound_service_account_names": "default", "bound_service_account_namespaces": namespace}
    reviewer = {"kubernetes_ca_cert": plane.authority.read_text(), "token_reviewer_jwt": plane.admin_token}
    vault.call("PUT", "sys/auth/kubernetes", type="kubernetes")
    vault.call("PUT", "auth/kubernetes/config", kubernetes_host=plane.address, signer_mount=SIGNER_MOUNT, **reviewer)
    vault.call("PUT", "auth/kubernetes/role/app", token_policies="app", **bounds)

    create_pod(plane, namespace, "cart", LOG_IN.format(address=vault.addresses[0]))

    token, login = output_of(plane, namespace, "cart").split("\n", 1)
    found = vault.call("PUT", "auth/token/lookup", token=json.loads(login)["auth"]["client_token"])
    assert (found["policies"], found["meta"]["service_account_namespace"]) == (["app", "default"], namespace)
    assert vault.audit_records(decoded(token)[1]["jti"])[-1]["response"]["data"]["pod"] == "cart"


@pytest.mark.usefixtures("_kubelet")
def test_a_denied_pod_shows_the_rule_and_starts_once_it_is_deleted(plane, vault):
    namespace = namespace_with_rule(plane, vault, deny=True)
    create_pod(plane, namespace, "cart", "echo started")
    events = wait_until(lambda: events_of(plane, namespace), "the kubelet reports", WAIT_SECONDS_MAX, poll_seconds=0.2)
    assert re.search(f"FailedMount: .*rule .?{namespace}", events)

    vault.call("DELETE", f"{SIGNER_MOUNT}/rules/{namespace}")

    assert output_of(plane, namespace, "cart") == "started\n"


def test_tokens_work_while_the_vault_is_sealed_and_are_issued_again_after_unsealing(plane, vault):
    unused = plane.token("default", "default")  # The API server would remember a token that it has accepted.

    with vault.sealed():
        assert plane.user_of(unused) == DEFAULT_ACCOUNT
        with pytest.raises(Rejected, match="sealed"):
            plane.token("default", "default")
        assert plane.request("GET", "/readyz")[0] == 200

    assert plane.user_of(wait_for_token(plane)) == DEFAULT_ACCOUNT


def test_the_plugin_and_the_api_server_start_while_the_vault_is_sealed(plane, vault, signer):
    old = plane.token("default", "default")

    with vault.sealed():
        signer.restart()
        plane.restart_api_server(signer.api_server_flag())
        assert plane.user_of(old) == DEFAULT_ACCOUNT

    assert plane.user_of(wait_for_token(plane)) == DEFAULT_ACCOUNT


def test_an_emergency_rotation_ends_old_tokens(plane, vault):
    old = plane.token("default", "default")

    vault.call("PUT", f"{SIGNER_MOUNT}/rotate", emergency=True)

    assert plane.user_of(plane.token("default", "default")) == DEFAULT_ACCOUNT
    assert plane.user_of(old) is None
