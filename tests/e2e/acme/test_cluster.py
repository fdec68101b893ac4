"""ACME over HTTP, through a standby of a real cluster."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.e2e.acme.client import Acme, Reply, csr, names_of
from tests.e2e.acme.conftest import NAME, SETUP
from tests.e2e.acme.hosts import Hosts
from tests.e2e.acme.recording import replay
from tests.support.harness import Cluster, started, wait_until


def send(method: str, url: str, body: Any = None) -> Reply:
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=60)) as connection:
        connection.request(
            method, urlsplit(url).path, body and json.dumps(body), {"Content-Type": "application/jose+json"}
        )
        reply = connection.getresponse()
        return Reply(reply.status, {name.title(): text for name, text in reply.getheaders()}, reply.read())


def write(cluster: Cluster, path: str, fields: Any = None) -> Any:
    status, response = cluster.leader().request("POST", path, fields, cluster.token)
    assert status < 300, response
    return response


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with started(tmp_path_factory.mktemp("acme"), is_forked=True) as running:
        write(
            running, "sys/audit/file", {"type": "file", "options": {"file_path": str(running.directory / "audit.log")}}
        )
        for path, fields in SETUP.items():
            write(running, path, fields)
        yield running


@pytest.fixture
def base(cluster: Cluster, hosts: Hosts) -> str:
    mount = f"{cluster.standbys()[0].address}/v1/pki"
    write(cluster, "pki/config/cluster", {"path": mount})
    write(cluster, "pki/config/acme", {"enabled": True, "dns_resolver": hosts.resolver, "eab_policy": "not-required"})
    return f"{mount}/roles/web/acme/"


def test_head_and_get_return_nonces(base: str) -> None:
    head, get = send("HEAD", base + "new-nonce"), send("GET", base + "new-nonce")

    assert (head.status, get.status) == (200, 204)
    assert head.headers["Replay-Nonce"] != get.headers["Replay-Nonce"]
    assert (head.headers["Link"], head.headers["Cache-Control"]) == (f'<{base}directory>;rel="index"', "no-store")


def test_nonces_and_rejections_add_nothing_to_the_log(cluster: Cluster, base: str, hosts: Hosts) -> None:
    acme, before = Acme(send, base, hosts), cluster._last_index(cluster.leader())

    assert {acme.register(onlyReturnExisting=True).status for _ in range(30)} == {400}

    assert cluster._last_index(cluster.leader()) - before < 30  # The cluster writes a few entries of its own.


def test_the_recorded_requests_of_cert_manager_issue_and_renew(cluster: Cluster, base: str, hosts: Hosts) -> None:
    write(cluster, "pki/config/acme", {"eab_policy": "always-required"})
    acme = Acme(send, base, hosts, rsa.generate_private_key(65537, 2048), "RS256")

    replies = replay(acme, write(cluster, "pki/roles/web/acme/new-eab")["data"])

    first, renewed = {x509.load_pem_x509_certificate(each.body) for each in replies if each.body.startswith(b"-----")}
    assert names_of(first) == names_of(renewed) == {NAME, f"*.{NAME}"}


def test_a_new_leader_finishes_a_started_challenge(cluster: Cluster, base: str, hosts: Hosts) -> None:
    acme = Acme(send, base, hosts)
    acme.register()
    order, old_nonce = acme.order(NAME), acme.nonce()
    url, proof = acme.challenge(order.json["authorizations"][0], "dns-01")
    assert acme.attempt(url)["status"] == "processing"

    cluster.leader().end()
    hosts.present("dns-01", NAME, proof)

    wait_until(lambda: send("HEAD", base + "new-nonce").status == 200, "a new leader answers")
    assert acme.post(url, nonce=old_nonce).problem == "400 badNonce"
    wait_until(lambda: acme.post(url).json["status"] == "valid", "the new leader has validated the challenge")
    assert names_of(acme.download(acme.finalize(order.headers["Location"], csr(NAME)))[0]) == {NAME}
