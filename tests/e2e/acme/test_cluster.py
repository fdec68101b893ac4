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

from tests.e2e.acme.client import Acme, Reply, b64, csr, names_of
from tests.e2e.acme.conftest import NAME, SETUP
from tests.e2e.acme.hosts import Hosts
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
    write(cluster, "pki/config/acme", {"enabled": True, "dns_resolver": hosts.resolver})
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


def test_the_calls_of_cert_manager_issue_and_renew(cluster: Cluster, base: str, hosts: Hosts) -> None:
    """Its client is golang.org/x/crypto/acme, which insists on exact statuses and takes each nonce from the last response."""
    acme = Acme(send, base, hosts, rsa.generate_private_key(65537, 2048), "RS256")
    urls, nonces, names = send("GET", base + "directory").json, [acme.nonce()], (NAME, f"*.{NAME}")

    def call(url: str, payload: Any = None, status: int = 200) -> Reply:
        reply = acme.post(url, payload, nonce=nonces.pop())
        assert reply.status == status, reply.body
        nonces.append(reply.headers["Replay-Nonce"])
        return reply

    def solve(authorization: str) -> None:
        url, proof = acme.challenge(authorization, "dns-01")
        assert call(url).json["status"] == "pending"  # GetChallenge
        hosts.present("dns-01", call(authorization).json["identifier"]["value"], proof)  # GetAuthorization
        call(url, {})  # Accept
        wait_until(lambda: call(authorization).json["status"] == "valid", "WaitAuthorization returns")

    def issue() -> x509.Certificate:
        order = call(urls["newOrder"], {"identifiers": [{"type": "dns", "value": name} for name in names]}, 201)
        for authorization in order.json["authorizations"]:
            solve(authorization)
        assert call(order.headers["Location"]).json["status"] == "ready"  # GetOrder
        finished = call(order.json["finalize"], {"csr": b64(csr(*names))})  # CreateOrderCert
        leaf, issuer = x509.load_pem_x509_certificates(call(finished.json["certificate"]).body)  # FetchCert
        leaf.verify_directly_issued_by(issuer)
        return leaf

    account = {"externalAccountBinding": acme.binding(write(cluster, "pki/roles/web/acme/new-eab")["data"])}
    call(urls["newAccount"], account, 201)  # Register
    call(urls["newAccount"], account)  # Register again, with the binding that is used up
    acme.kid = call(urls["newAccount"], {"onlyReturnExisting": True}).headers["Location"]  # GetReg
    call(acme.kid, {"contact": ["mailto:ops@acme.test"]})  # UpdateReg
    first, renewed = issue(), issue()

    assert names_of(first) == names_of(renewed) == set(names)
    assert first.serial_number != renewed.serial_number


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
