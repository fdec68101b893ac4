"""The signer as a process, with real gRPC and a real server with TLS."""

import base64
import json
import re
import time
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import grpc
import httpx
import jwt
import pytest
from cryptography.hazmat.primitives.serialization import load_der_public_key

from conclave.kubernetes.plugins import signer as protocol
from tests.agent.stand import LISTENER, Agents, dev_server
from tests.support.harness import conclave, free_ports, wait_until

pytestmark = pytest.mark.servers
REFERENCE = Path(__file__).resolve().parents[3] / "docs/reference/kubernetes-plugins.md"
POLICY = """
path "kubernetes-signer/keys" { capabilities = ["read"] }
path "kubernetes-signer/sign" { capabilities = ["update"] }
"""
RESPONSES = {
    "Sign": protocol.SignResponse,
    "FetchKeys": protocol.FetchKeysResponse,
    "Metadata": protocol.MetadataResponse,
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with dev_server(conclave(), tmp_path_factory.mktemp("server"), has_tls=True) as running:
        running.write("sys/mounts/kubernetes-signer", type="kubernetes-signer")
        running.write("kubernetes-signer/config", issuer="https://cluster", max_token_ttl="2h")
        running.write("kubernetes-signer/rules/all", namespaces=["*"], service_accounts=["*"], max_ttl="1h")
        running.write("sys/policies/acl/signer", policy=POLICY)
        running.write("sys/auth/approle", type="approle")
        running.write(
            "auth/approle/role/signer",
            role_id="signer",
            token_policies="signer",
            bind_secret_id=False,
            token_bound_cidrs="127.0.0.1/32",
        )
        yield running


@contextmanager
def running_signer(directory, vault):
    agents = Agents(directory)
    (directory / "role-id").write_text("signer")
    agents.method = {"type": "approle", "min_backoff": "10ms", "config": {"role_id_file_path": "role-id"}}
    block = {"socket": "signer.sock", "keys_file": "keys.json"}
    process = agents.start(program=conclave("kubernetes", "signer"), vault=vault, signer=block, listener=[LISTENER])
    try:
        place = agents.place()
        with grpc.insecure_channel(f"unix:{directory}/signer.sock") as channel, httpx.Client(trust_env=False) as http:

            def call(name, request=b"", version="v1"):
                method = channel.unary_unary(f"/{version}.ExternalJWTSigner/{name}")
                return RESPONSES[name].FromString(method(request, timeout=30))

            yield SimpleNamespace(
                call=call, get=lambda path: http.get(f"http://{place}{path}"), process=process, directory=directory
            )
    finally:
        agents.stop()


@pytest.fixture(scope="module")
def signer(server, tmp_path_factory):
    vault = {"addresses": [f"https://127.0.0.1:{free_ports(1)[0]}", server.address], "ca_cert": server.block["ca_cert"]}
    with running_signer(tmp_path_factory.mktemp("signer"), vault) as running:
        yield running


def token(signer, seconds=600, version="v1"):
    now = int(time.time())
    claims = {
        "iss": "https://cluster",
        "sub": "system:serviceaccount:shop:web",
        "aud": ["api"],
        "iat": now,
        "exp": now + seconds,
        "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "web"}},
    }
    text = base64.urlsafe_b64encode(json.dumps(claims).encode()).rstrip(b"=").decode()
    signed = signer.call("Sign", protocol.SignRequest(claims=text).SerializeToString(), version)
    return f"{signed.header}.{text}.{signed.signature}"


def subject(text, fetched):
    (key,) = [key for key in fetched.keys if key.key_id == jwt.get_unverified_header(text)["kid"]]
    return jwt.decode(text, jwt.Key.load(load_der_public_key(key.key), "ES256"), audience="api")["sub"]


@pytest.mark.parametrize("version", ["v1", "v1alpha1"])
def test_a_token_verifies_with_the_fetched_keys(signer, version):
    text = token(signer, version=version)
    fetched = signer.call("FetchKeys", version=version)

    assert subject(text, fetched) == "system:serviceaccount:shop:web"
    assert min(fetched.refresh_hint_seconds, fetched.data_timestamp.seconds) > 0
    assert signer.call("Metadata", version=version).max_token_expiration_seconds == 7200


def test_a_refusal_is_one_line_that_names_the_rule(signer):
    with pytest.raises(grpc.RpcError) as raised:
        token(signer, seconds=7000)

    assert raised.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    assert re.fullmatch(r"(?!PUT).*rule .?all.*", raised.value.details())


def test_a_malformed_message_is_refused(signer):
    with pytest.raises(grpc.RpcError) as raised:
        signer.call("Sign", b"\x0a\x05a")

    assert raised.value.details() == "the request is not a valid message"


def test_the_key_of_an_emergency_rotation_is_saved_before_its_first_signature_returns(signer, server):
    token(signer)
    key_id = server.write("kubernetes-signer/rotate", emergency=True)["data"]["key_id"]

    text = token(signer)

    assert [key["key_id"] for key in json.loads((signer.directory / "keys.json").read_text())["keys"]] == [key_id]
    assert subject(text, signer.call("FetchKeys"))


def test_a_fetch_finds_a_key_that_another_plugin_may_have_used(signer, server):
    key_id = server.write("kubernetes-signer/rotate", emergency=True)["data"]["key_id"]

    wait_until(lambda: [key.key_id for key in signer.call("FetchKeys").keys] == [key_id], "the key is listed")


def test_a_revoked_token_does_not_fail_a_call(signer, server):
    token(signer)
    server.write("sys/leases/revoke-prefix/auth/approle")

    assert subject(token(signer), signer.call("FetchKeys"))
    assert "vault_signer_auth_success 2\n" in signer.get("/metrics").text


def test_the_listener_serves_health_and_documented_metrics_but_no_api(signer):
    token(signer)
    statuses = [signer.get(path).status_code for path in ("/healthz", "/readyz", "/v1/auth/token/lookup-self")]
    names = re.findall(r"^vault_signer_(\w+) ", signer.get("/metrics").text, re.MULTILINE)
    documented = set(re.findall(r"`(\w+)`", REFERENCE.read_text(encoding="utf-8")))

    assert statuses == [200, 200, 404]
    assert "sign_success" in names
    assert {re.sub(r"^(sign|fetch_keys|metadata)_", "METHOD_", name) for name in names} <= documented


def test_after_a_crash_the_keys_come_from_the_file_without_the_vault(server, tmp_path):
    with running_signer(tmp_path, server.block) as first:
        text = token(first)
        first.process.kill()
    assert (tmp_path / "signer.sock").is_socket()

    with running_signer(tmp_path, {"address": f"http://127.0.0.1:{free_ports(1)[0]}"}) as second:
        wait_until(lambda: "connection refused" in second.get("/readyz").text, "the plugin reports the outage")

        assert subject(text, second.call("FetchKeys"))
        assert second.call("Metadata").max_token_expiration_seconds == 7200
        assert [second.get(path).status_code for path in ("/healthz", "/readyz")] == [200, 503]
    assert (second.process.returncode, (tmp_path / "signer.sock").exists()) == (0, False)
