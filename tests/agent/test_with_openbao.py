"""A real OpenBao as the judge: its agent for the output of templates and sinks, its server for certificates."""

import json
import signal
import ssl
from base64 import b64decode, b64encode
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from conclave.agent.auth.encryption import decrypt, derive
from tests.agent.stand import BAO, Agents, Server, upstream

pytestmark = pytest.mark.servers
MIXED = {
    "port": 5432, "zero": 0, "big": 12345678901, "ratio": 1.5, "on": True, "nothing": None, "html": 'p<w&"x\\u003c é',
    "pem": "one\ntwo\n", "long": "many words " * 12 + "end", "a/b": "c", "k10": "", "k9": {}, "K_": [],
    "words": ["yes", "1.0", "a: b", " x", "2026-01-01", "#", "a\tb", "it's", "😀", "a \nb", "12:30", "0x1F", "-", "1e3"],
    "tree": {"leaf": "x", "deep": {"er": 1}}, "rows": [{"a": 1}, {"a": 2}],
}  # fmt: skip
CERTIFICATE = '{{ with pkiCert "pki/issue/web" "common_name=web" %s }}%s{{ end }}'
SIDE_FILES = (
    '{{ .Key | writeToFile (print (env "COLOUR") ".key") "" "" "0600" }}{{ .CA | writeToFile "ca" "" "" "0644" }}'
)


def test_templates_render_as_in_the_real_agent(peer: Server, agents: Agents) -> None:
    peer.write("secret/data/mixed", data=MIXED)
    lines = Path(__file__).with_name("expressions.txt").read_text(encoding="utf-8").splitlines()
    head = '{{ define "t" }}<{{ . }}>{{ end }}{{ with $s := secret "secret/mixed" }}{{ $d := .Data.data }}'

    for name, program in (("theirs", [BAO, "agent"]), ("ours", [])):
        templates = [
            {"contents": head + line + "{{ end }}", "destination": f"{name}/{n}"} for n, line in enumerate(lines)
        ]
        agents.once(program, vault=peer.block, template=templates)

    outputs = [(agents.text(f"ours/{n}"), agents.text(f"theirs/{n}")) for n in range(len(lines))]
    assert [(ours, theirs) for ours, theirs in outputs if ours != theirs or not ours] == []


@pytest.mark.parametrize("program", [[BAO, "agent"], []], ids=["theirs", "ours"])
def test_an_encrypted_sink_opens_with_the_readers_key(peer: Server, agents: Agents, program: list[str]) -> None:
    private = X25519PrivateKey.generate()
    public = private.public_key().public_bytes_raw()
    (agents.directory / "key").write_text(json.dumps({"curve25519_public_key": b64encode(public).decode()}))
    sink = {"type": "file", "dh_type": "curve25519", "dh_path": "key", "aad_env_var": "COLOUR", "derive_key": True}
    sinks = [{**sink, "wrap_ttl": "1m", "config": {"path": "out"}}]

    agents.once(program, vault=peer.block, auto_auth={"method": [agents.method], "sink": sinks})

    envelope = {name: b64decode(value) for name, value in json.loads(agents.text("out")).items()}
    theirs = envelope["curve25519_public_key"]
    key = derive(private.exchange(X25519PublicKey.from_public_bytes(theirs)), *sorted((public, theirs)))
    wrapped = json.loads(decrypt(key, envelope["nonce"] + envelope["encrypted_payload"], b"blue"))
    assert list(wrapped) == ["token", "accessor", "ttl", "creation_time", "creation_path", "wrapped_accessor"]
    assert peer.write("sys/wrapping/unwrap", token=wrapped["token"])["data"] == {"token": "root"}


def test_a_certificate_of_the_real_agent_is_kept(peer: Server, agents: Agents) -> None:
    template = [{"contents": CERTIFICATE % ("", "{{ .Cert }}{{ .CA }}{{ .Data.Key }}"), "destination": "all.pem"}]
    agents.once([BAO, "agent"], vault=peer.block, template=template)
    before = agents.text("all.pem")

    agents.once(vault=peer.block, template=template)

    assert before.count("BEGIN") == 3
    assert agents.text("all.pem") == before


@pytest.mark.parametrize("parts", [SIDE_FILES, "{{ if .Key }}" + SIDE_FILES + "{{ end }}"], ids=["always", "if"])
def test_a_restart_keeps_a_certificate_with_parts_in_other_files(peer: Server, agents: Agents, parts: str) -> None:
    template = {"contents": CERTIFICATE % ("", "{{ .Cert }}" + parts), "destination": "c", "command": "echo a >> runs"}
    agents.once(vault=peer.block, template=[template])
    before = {name: agents.text(name) for name in ("c", "blue.key", "ca", "runs")}

    agents.once(vault=peer.block, template=[template])

    assert all(before.values())
    assert {name: agents.text(name) for name in before} == before


@pytest.mark.parametrize("name", ["blue.key", "ca"])
def test_a_restart_replaces_a_certificate_with_a_wrong_part(peer: Server, agents: Agents, name: str) -> None:
    template = {"contents": CERTIFICATE % ("", "{{ .Cert }}" + SIDE_FILES), "destination": "c"}
    agents.once(vault=peer.block, template=[template])
    (agents.directory / name).write_text(peer.write("pki/issue/web", common_name="other")["data"]["private_key"])

    agents.once(vault=peer.block, template=[template])

    assert "CERTIFICATE" in agents.text("ca")
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(agents.directory / "c", agents.directory / "blue.key")


def test_a_short_certificate_is_replaced(peer: Server, agents: Agents) -> None:
    template = {"contents": CERTIFICATE % ('"ttl=3s"', "{{ .Cert }}"), "destination": "c", "command": "cksum c >> sums"}

    agents.start(vault=peer.block, template=[template], template_config={"lease_renewal_threshold": 0.2})

    assert len(set(agents.wait_for("sums", ".+\n.+\n").splitlines())) == 2


def test_a_certificate_logs_in_and_a_listener_reloads_its_own(peer: Server, agents: Agents) -> None:
    def issue(name: str) -> str:
        data = peer.write("pki/issue/web", common_name=name)["data"]
        (agents.directory / "own.pem").write_text(data["certificate"] + "\n" + data["private_key"])
        return str(data["issuing_ca"])

    authority = issue("first")
    peer.write("sys/auth/cert", type="cert")
    peer.write("auth/cert/certs/web", certificate=authority)
    agents.method = {"type": "cert", "config": {"name": "web", "client_cert": "own.pem", "client_key": "own.pem"}}
    listener = {"type": "tcp", "address": "127.0.0.1:0", "tls_cert_file": "own.pem", "tls_key_file": "own.pem"}
    process = agents.start(vault=peer.block, listener=listener, api_proxy={"use_auto_auth_token": True})
    agents.wait_for("log", "authentication successful")

    issue("second")
    process.send_signal(signal.SIGHUP)
    agents.wait_for("log", "reloaded")

    client = upstream(f"https://{agents.place()}", ca_cert_text=authority, tls_server_name="second")
    assert client.call("GET", "auth/token/lookup-self")["data"]["meta"]["common_name"] == "first"
