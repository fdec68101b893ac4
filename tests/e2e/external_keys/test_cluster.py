"""Two CAs on three nodes with workers, each with its own holder. Clients use a standby."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from tests.e2e.acme.client import HEADERS, Acme
from tests.e2e.acme.hosts import Hosts
from tests.e2e.acme.test_cluster import send
from tests.e2e.external_keys.holders import link
from tests.e2e.external_keys.judge import Judge
from tests.support.harness import Cluster, wait_until
from tests.support.ui import Site

pytestmark = [pytest.mark.suite("external_keys"), pytest.mark.parametrize("name", ["hsm", "bao"])]
LEAF = {"common_name": "www.acme.test"}
WAITING_CLIENTS = 40
"""More than any pool of threads has."""


@pytest.fixture(scope="module")
def api(tmp_path_factory, hsm, bao):
    with Cluster(tmp_path_factory.mktemp("nodes"), workers=2, more_environment=hsm.environment) as cluster:
        cluster.start()
        site = Site(cluster)
        site.node = cluster.standbys()[0]
        site.write("secret/data/app", data={"password": "one"})
        link(site, "hsm", hsm)
        link(site, "bao", bao)
        yield site
        assert hsm.config["pin"] not in cluster.logs()
        assert bao.config["token"] not in cluster.logs()


def issue(api, name):
    return api.cluster.insist(api.node, "POST", f"{name}/issue/web", LEAF)["data"]


def test_a_certificate_from_acme_verifies_until_it_is_revoked(api, name, tmp_path):
    mount, judge = f"{api.node.address}/v1/{name}", Judge(tmp_path, api.node, name)
    with Hosts() as hosts:
        api.write(f"sys/mounts/{name}/tune", allowed_response_headers=HEADERS)
        api.write(f"{name}/config/cluster", path=mount)
        api.write(f"{name}/config/acme", enabled=True, dns_resolver=hosts.resolver)
        acme = Acme(send, f"{mount}/roles/web/acme/", hosts)
        acme.register()
        certificate = acme.obtain(LEAF["common_name"], kind="dns-01")
    leaf = certificate.public_bytes(Encoding.PEM).decode()
    assert (judge.by_crl(leaf), judge.by_ocsp(leaf)) == ("leaf.pem: OK", "good")

    assert acme.revoke(certificate).status == 200

    assert judge.by_ocsp(leaf) == "revoked"
    assert "certificate revoked" in judge.by_crl(leaf)


def test_transit_uses_each_kind_of_key(api, name):
    def call(path, **fields):
        return api.write(f"{name}-transit/{path}", **fields)["data"]

    sealed = call("encrypt/data", plaintext="aGk=", associated_data="YQ==")["ciphertext"]
    assert call("decrypt/data", ciphertext=sealed, associated_data="YQ==") == {"plaintext": "aGk="}
    for wrong in (sealed, "vault:v1:", "vault:v1:aGk="):
        assert api.status("POST", f"{name}-transit/decrypt/data", {"ciphertext": wrong}) == 400
    digest = {"input": "A" * 43 + "=", "prehashed": True}
    for key in ("root", "intermediate"):
        for options in ({}, digest, {"signature_algorithm": "pkcs1v15"}, {"hash_algorithm": "sha2-512"}):
            fields = {"input": "aGk=", **options}
            assert call(f"verify/{key}", signature=call(f"sign/{key}", **fields)["signature"], **fields)["valid"]


@pytest.mark.parametrize("fault", ["stopped", "hanging"])
def test_a_failing_holder_affects_only_its_keys_and_is_used_again(api, name, fault, request, tmp_path):
    cluster, judge, other = api.cluster, Judge(tmp_path, api.node, name), "bao" if name == "hsm" else "hsm"
    revoked = issue(api, name)

    def post(path, body):
        return api.node.request("POST", f"{name}/{path}", body, cluster.token, seconds_max=60)[0]

    with getattr(request.getfixturevalue(name), fault)(), ThreadPoolExecutor(WAITING_CLIENTS + 1) as threads:
        waiting = [threads.submit(post, "issue/web", LEAF) for _ in range(WAITING_CLIENTS)]
        revocation = threads.submit(post, "revoke", {"serial_number": revoked["serial_number"]})
        for node in cluster.nodes * 3:
            assert cluster.read(node, "app") == {"password": "one"}
            assert node.request("POST", f"{other}/issue/web", LEAF, cluster.token)[0] == 200
        assert fault == "stopped" or not all(each.done() for each in waiting)
        assert {each.result() for each in waiting} == {503}
        assert revocation.result() == 200
        assert api.read(f"{name}/cert/{revoked['serial_number']}")["revocation_time"]

    assert judge.by_crl(issue(api, name)["certificate"]) == "leaf.pem: OK"
    assert judge.by_ocsp(revoked["certificate"]) == "revoked"
    wait_until(lambda: "certificate revoked" in judge.by_crl(revoked["certificate"]), "the CRL is signed", 120, 0.5)


def test_a_new_leader_signs(api, name, tmp_path):
    api.cluster.step_down(api.cluster.leader())
    api.node = api.cluster.standbys()[0]

    leaf = issue(api, name)["certificate"]

    assert Judge(tmp_path, api.node, name).by_crl(leaf) == "leaf.pem: OK"
