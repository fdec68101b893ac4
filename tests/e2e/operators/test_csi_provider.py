"""HashiCorp's CSI provider, as the chart deploys it, with `conclave agent` beside it. The driver is imitated."""

import base64
import contextlib
import json

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.e2e.chart.rendering import HA, TLS
from tests.e2e.operators.csi_node import CLASSES, CRD, PODS, RELEASE, MountFailed, Node
from tests.e2e.operators.kubernetes import NAMESPACE
from tests.e2e.operators.recorder import recorded
from tests.e2e.operators.site import WAIT_SECONDS_MAX
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("operators")
OF_CHART = f"--set={HA},{TLS},csi.enabled=true"
"""A release that also runs the servers."""
ROLE = "bound_service_account_names=cart bound_service_account_namespaces=shop audience=vault"
MORE = f"""
conclave secrets enable -version=1 kv
conclave kv put kv/app password=plain
conclave secrets enable transit
conclave write -f transit/keys/cache
conclave kv put secret/shop/db password=second
conclave policy write more - <<'END'
path "kv/app" {{ capabilities = ["read"] }}
path "secret/data/shop/db" {{ capabilities = ["read"] }}
path "pki/issue/web" {{ capabilities = ["update"] }}
path "transit/datakey/plaintext/cache" {{ capabilities = ["update"] }}
END
conclave write auth/kubernetes/role/more {ROLE} token_policies=more token_period=1h
conclave namespace create team
"""
IN_TEAM = f"""
conclave secrets enable -version=1 kv
conclave kv put kv/app password=of-the-team
conclave policy write team - <<<'path "kv/app" {{ capabilities = ["read"] }}'
conclave write auth/cluster/role/team {ROLE} token_policies=team token_period=1h
"""
CERTIFICATE = {"secretPath": "pki/issue/web", "method": "PUT", "secretArgs": {"common_name": "cart.example.com"}}
DATA_KEY = {"secretPath": "transit/datakey/plaintext/cache", "method": "POST", "secretArgs": {"bits": 128}}
PLAIN = {"secretPath": "kv/app", "secretKey": "password"}


def follow_guide(site):
    site.plane.run("kubectl", "apply", "-f-", text=CRD)
    site.plane.run("kubectl", "wait", "--for=condition=Established", "--timeout=3m", "-f-", text=CRD)
    site.connect()
    site.add_database()
    site.follow("guides/pods/csi.md")


def add_pod(site, name, objects, **parameters):
    """Create a pod like that of the guide, with a class and a role of its name."""
    parameters |= {"roleName": name, "audience": "vault"}
    parameters["objects"] = json.dumps([{"objectName": file, **each} for file, each in objects.items()])
    spec = {"provider": "vault", "parameters": parameters}
    kind = {"apiVersion": "secrets-store.csi.x-k8s.io/v1", "kind": "SecretProviderClass"}
    assert site.plane.request("POST", CLASSES, kind | {"metadata": {"name": name}, "spec": spec})[0] == 201
    volume = {"driver": "secrets-store.csi.k8s.io", "readOnly": True, "volumeAttributes": {"secretProviderClass": name}}
    spec = {
        "serviceAccountName": "cart",
        "containers": [{"name": name, "image": "busybox"}],
        "volumes": [{"name": "secrets", "csi": volume}],
    }
    assert site.plane.request("POST", PODS, {"metadata": {"name": name}, "spec": spec})[0] == 201


def add_pod_with_account(site, name, lease, token):
    """Create a pod with an account of `database/roles/report`, and a role with a policy of its name."""
    reader = site.vault.call("GET", "database/roles/reader")
    statements = reader["creation_statements"]
    site.vault.call("PUT", "database/roles/report", db_name="shop", creation_statements=statements, **lease)
    policy = 'path "database/creds/report" { capabilities = ["read"] }'
    site.vault.call("PUT", f"sys/policies/acl/{name}", policy=policy)
    site.shell(f"conclave write auth/kubernetes/role/{name} {ROLE} token_policies={name} {token}")
    account = {key: {"secretPath": "database/creds/report", "secretKey": key} for key in ("username", "password")}
    add_pod(site, name, account)


def distribute(site, authorities):
    """Put CAs into the Secret from which the chart's servers take their certificate."""
    metadata = {"name": f"{RELEASE}-server-tls", "namespace": RELEASE}
    data = {"ca.crt": authorities, "tls.key": "only for the servers"}
    site.plane.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data})


def refreshed(node, pod, old):
    """Repeat a mount, as the driver's rotation does, until the files change. A failed mount leaves the old files."""

    def changed():
        with contextlib.suppress(MountFailed):
            return files if (files := node.mount(pod)) != old else None

    return wait_until(changed, f"the files of {pod} change", WAIT_SECONDS_MAX, poll_seconds=0.5)


def check_change_arrives(site, node, files, password):
    site.vault.call("PUT", "secret/data/shop/db", data={"password": password})
    assert refreshed(node, "cart", files) == files | {"password": password}
    files["password"] = password


@pytest.fixture(scope="module")
def prepared(site):
    if site.plane.request("GET", f"{PODS}/cart")[0] != 200:  # The first test was not selected.
        follow_guide(site)
    distribute(site, site.vault.ca_file.read_text())
    return site


@pytest.fixture
def node(prepared):
    with Node(prepared, OF_CHART).running() as running:
        yield running


def test_the_guide_and_other_kinds_of_secret_give_a_pod_its_files(site):
    with recorded(site, "csi-provider"):
        follow_guide(site)
        with Node(site, f"--values={site.vault.directory}/csi.yaml").running() as node:
            first = node.mount("cart")
            assert first["password"] == "correct-horse"
            assert site.can_log_in({key: first[f"db-{key}"] for key in ("username", "password")})

            site.add_ca()
            site.shell(MORE)
            assert node.mount("cart") == first | {"password": "second"}

            objects = {key: CERTIFICATE | {"secretKey": key} for key in ("certificate", "private_key")}
            objects |= {"old": {"secretPath": "secret/data/shop/db?version=1"}, "plain": PLAIN}
            add_pod(site, "more", objects | {"key": DATA_KEY | {"secretKey": "plaintext"}})
            token = site.plane.token(
                NAMESPACE, "cart", "--audience=vault", "--bound-object-kind=Pod", "--bound-object-name=more"
            )
            files = node.mount("more", token)
            certificate = x509.load_pem_x509_certificate(files["certificate"].encode())
            assert certificate.public_key() == load_pem_private_key(files["private_key"].encode(), None).public_key()
            assert json.loads(files["old"])["data"]["data"] == {"password": "correct-horse"}
            assert (files["plain"], len(base64.b64decode(files["key"]))) == ("plain", 16)

            site.connect("cluster", VAULT_NAMESPACE="team")
            site.shell(IN_TEAM, VAULT_NAMESPACE="team")
            add_pod(site, "team", {"plain": PLAIN}, vaultNamespace="team", vaultAuthMountPath="cluster")
            assert node.mount("team") == {"plain": "of-the-team"}
            assert site.vault.refusals() == set()

            site.shell(f"conclave token revoke -accessor {site.vault.tokens_of('cart')[0]}")
            assert node.mount("cart")["db-username"] != first["db-username"]


def test_an_account_is_renewed_then_replaced_before_it_expires_and_revoked_after_its_pod(site, node):
    add_pod_with_account(site, "renewing", {"default_ttl": "30s", "max_ttl": "55s"}, "token_period=30s")
    first = node.mount("renewing")
    token = site.vault.tokens_of("renewing")
    [lease] = site.vault.leases_of("database/creds/report")

    second = refreshed(node, "renewing", first)

    assert site.can_log_in(first)
    assert site.can_log_in(second)
    assert any(each["request"]["path"] == "sys/leases/renew" for each in site.vault.audit_records(lease))
    wait_until(lambda: first["username"] not in site.database_accounts(), "the first account is dropped")
    assert node.mount("renewing") == second
    assert site.vault.tokens_of("renewing") == token

    assert site.plane.request("DELETE", f"{PODS}/renewing")[0] == 200

    wait_until(lambda: not site.vault.tokens_of("renewing"), "the token expires", WAIT_SECONDS_MAX, poll_seconds=1)
    wait_until(lambda: second["username"] not in site.database_accounts(), "the second account is dropped")


def test_a_token_with_a_maximum_has_one_account_until_it_is_replaced(site, node):
    add_pod_with_account(site, "ending", {"default_ttl": "1h", "max_ttl": "1h"}, "token_ttl=20s token_max_ttl=20s")
    first = node.mount("ending")
    [token] = site.vault.tokens_of("ending")

    second = refreshed(node, "ending", first)

    assert site.can_log_in(second)
    assert token not in site.vault.tokens_of("ending")
    wait_until(lambda: len(site.vault.leases_of("database/creds/report")) == 1, "only the new lease is left")


def test_a_pod_keeps_its_account_and_gets_changes_through_outages_and_a_new_ca(site, node):
    files = node.mount("cart")
    before = site.vault.tokens_of("cart"), site.vault.leases_of("database/creds/reader")

    with site.vault.leader_killed():
        check_change_arrives(site, node, files, "after-the-kill")
    with site.vault.leader_sealed():
        check_change_arrives(site, node, files, "after-the-seal")
    site.vault.replace_ca(lambda authorities: (distribute(site, authorities), node.update_volumes()))
    check_change_arrives(site, node, files, "with-the-new-ca")
    node.restart_sidecar()
    check_change_arrives(site, node, files, "with-a-new-sidecar")

    assert (site.vault.tokens_of("cart"), site.vault.leases_of("database/creds/reader")) == before
    assert not list(node.directory.rglob("tls.key"))


def test_without_the_sidecar_the_provider_trusts_the_ca_of_the_chart(prepared):
    with Node(prepared, OF_CHART, "--set=csi.agent.enabled=false").running() as node:
        assert node.mount("cart").keys() == {"password", "db-username", "db-password"}
