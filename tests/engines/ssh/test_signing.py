"""Certificates hold what role and request say, as read by `cryptography` and by `ssh-keygen`."""

import base64
import subprocess
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import SSHCertificate, SSHCertificateType, load_ssh_public_identity
from hypothesis import given, settings
from hypothesis import strategies as st

from conclave.core.request.outcomes import Outcome
from conclave.engines.ssh import keys
from conclave.sdk.errors import InvalidRequest
from tests.clients import Client, auth_of, is_done, rejection
from tests.support.fakes import data_of
from tests.support.programs import program

KEY = keys.public_line(ed25519.Ed25519PrivateKey.generate())
P384 = keys.public_line(ec.generate_private_key(ec.SECP384R1()))
RSA = rsa.generate_private_key(65537, 2048)
ROLE = {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "ada, bob", "default_user": "ada"}
HOSTS = {"allow_host_certificates": True, "allowed_domains": "example.com", "allow_subdomains": True}
UNIX_NAME = "{{identity.entity.metadata.unix}}"
Fields = dict[str, Any]


def sign(vault: Client, role: Fields, request: Fields, **more: Any) -> Outcome:
    assert is_done(vault.write("ssh/roles/r", ROLE | role))
    return vault.write("ssh/sign/r", {"public_key": KEY} | request, **more)


def certificate(outcome: Outcome) -> SSHCertificate:
    parsed = load_ssh_public_identity(data_of(outcome)["signed_key"].encode())
    assert isinstance(parsed, SSHCertificate)
    parsed.verify_cert_signature()
    return parsed


def read_by_openssh(outcome: Outcome) -> str:
    return subprocess.check_output(
        [program("ssh-keygen"), "-L", "-f", "-"], input=data_of(outcome)["signed_key"], text=True
    )


def host(name: str) -> Fields:
    return {"cert_type": "host", "valid_principals": name}


def token_of_entity(vault: Client, unix_name: str) -> str:
    vault.write("sys/policies/acl/sign", {"policy": 'path "ssh/sign/*" { capabilities = ["update"] }'})
    vault.write("auth/token/roles/people", {"allowed_entity_aliases": "someone"})
    auth = auth_of(vault.write("auth/token/create/people", {"entity_alias": "someone", "policies": ["sign"]}))
    vault.write(f"identity/entity/id/{auth.entity_id}", {"metadata": {"unix": unix_name}})
    return auth.client_token


def test_empty_fields_take_the_defaults_of_the_role(vault: Client) -> None:
    role = {
        "ttl": "10m",
        "default_extensions": [{"permit-pty": "", "login@example.com": "ada"}],
        "default_critical_options": {"force-command": "true"},
        "key_id_format": "{{role_name}} for {{token_display_name}}",
    }

    outcome = sign(vault, role, {"ttl": "", "valid_principals": "", "key_id": "", "extensions": None})

    signed, now = certificate(outcome), vault.fake.clock.now_ns // 10**9
    assert (signed.type, signed.valid_principals, signed.key_id) == (SSHCertificateType.USER, [b"ada"], b"r for root")
    assert (signed.valid_after, signed.valid_before) == (now - 30, now + 600)
    assert signed.extensions == {b"login@example.com": b"ada", b"permit-pty": b""}
    assert signed.critical_options == {b"force-command": b"true"}
    assert signed.serial == int(data_of(outcome)["serial_number"], 16)


def test_requested_values_replace_the_defaults(vault: Client) -> None:
    role = {"default_extensions": {"a": ""}, "allowed_extensions": "*", "allow_user_key_ids": True, "max_ttl": 60}

    signed = certificate(
        sign(vault, role, {"extensions": {"b": ""}, "key_id": "mine", "valid_principals": "bob,ada,bob"})
    )

    assert (signed.extensions, signed.key_id, signed.valid_principals) == ({b"b": b""}, b"mine", [b"ada", b"bob"])
    assert signed.valid_before - signed.valid_after == 90


@pytest.mark.parametrize(
    ("role", "fields", "message"),
    [
        ({}, {"valid_principals": "ada,root"}, "root is not a valid value"),
        ({}, {"valid_principals": "Ada"}, "Ada is not a valid value"),
        ({"default_user": "root"}, {}, "root is not a valid value"),
        ({"default_user": ""}, {"valid_principals": " , "}, "refusing to issue unsafe"),
        ({"allowed_users": ""}, {}, "not configured to allow any"),
        ({"allowed_users": "*"}, {"valid_principals": "a\0b"}, "all printable"),
        ({"allowed_users": "*"}, {"valid_principals": ",".join(map(str, range(257)))}, "at most 256"),
        ({"allowed_users": "*", "default_user": UNIX_NAME, "default_user_template": True}, {}, "could not be rendered"),
        ({"allowed_users": UNIX_NAME, "allowed_users_template": True}, {"valid_principals": UNIX_NAME}, "not a valid"),
        ({}, host("a.example.com"), "'host' is not allowed"),
        ({}, {"cert_type": "both"}, "must be either"),
        (HOSTS, host("example.com"), "not a valid value"),
        (HOSTS, host("badexample.com"), "not a valid value"),
        (HOSTS, host("a.example.com.example.org"), "not a valid value"),
        (HOSTS, host(""), "refusing to issue unsafe"),
        (HOSTS | {"allow_subdomains": False, "allow_bare_domains": True}, host("a.example.com"), "not a valid value"),
        ({"max_ttl": 60}, {"ttl": 61}, "maximum allowed 60"),
        ({}, {"key_id": "mine"}, "key_id is not allowed"),
        ({}, {"extensions": {"permit-pty": ""}}, "[permit-pty] are not on allowed list"),
        ({"allowed_critical_options": "*"}, {"critical_options": {"x": ""}}, "not on allowed list: [x]"),
        ({"allowed_user_key_lengths": {"rsa": 2048}}, {}, "type ed25519 is not allowed"),
        ({"allowed_user_key_lengths": {"ec": "256,521"}}, {"public_key": P384}, "invalid size: 384"),
        ({"allowed_user_key_lengths": {"ssh-rsa": 0}}, {"public_key": keys.public_line(RSA)}, "invalid size: 2048"),
        ({"algorithm_signer": "rsa-sha2-512"}, {}, "needs an RSA issuer"),
        ({"issuer_ref": "gone"}, {}, "unable to find issuer"),
        ({}, {"public_key": ""}, "missing public_key"),
        ({}, {"public_key": KEY[:-9]}, "complete, unwrapped line"),
        ({}, {"public_key": KEY.strip() + "AAAA"}, "failed to parse"),
        ({}, {"public_key": keys.private_text(RSA)}, "this is a private key"),
        ({}, {"public_key": "A" * 40_000}, "TooLarge"),
    ],
)
def test_a_request_beyond_its_role_is_rejected(vault: Client, role: Fields, fields: Fields, message: str) -> None:
    assert message in rejection(sign(vault, role, fields))


@pytest.mark.parametrize(
    ("role", "fields", "principals"),
    [
        (HOSTS, host("a.b.example.com"), [b"a.b.example.com"]),
        (HOSTS | {"allow_bare_domains": True}, host("example.com"), [b"example.com"]),
        (HOSTS | {"allow_empty_principals": True}, host(""), []),
        ({"allowed_user_key_lengths": {"ecdsa-sha2-nistp384": 0}}, {"public_key": P384}, [b"ada"]),
        ({"allowed_users": f"{UNIX_NAME},ada", "allowed_users_template": True}, {}, [b"ada"]),
        ({}, {"public_key": f"\ufeff {KEY.strip()} a comment\r\n"}, [b"ada"]),
        ({}, {"public_key": KEY.split()[1]}, [b"ada"]),
    ],
)
def test_a_request_within_its_role_is_signed(
    vault: Client, role: Fields, fields: Fields, principals: list[bytes]
) -> None:
    assert certificate(sign(vault, role, fields)).valid_principals == principals


def test_templates_are_filled_for_the_entity(vault: Client) -> None:
    role: Fields = {
        "allowed_users": UNIX_NAME,
        "default_user": UNIX_NAME,
        "default_extensions": {"login": UNIX_NAME, "unknown": "{{identity.entity.metadata.none}}"},
    }
    role |= {f"{name}_template": True for name in role}

    signed = certificate(sign(vault, role, {}, token=token_of_entity(vault, "carol")))

    assert (signed.valid_principals, signed.extensions) == ([b"carol"], {b"login": b"carol"})


@pytest.mark.parametrize(("value", "kind"), [("carol,root", "commas"), ("*", "wildcards")])
def test_a_template_widens_a_role_only_if_the_role_allows_it(vault: Client, value: str, kind: str) -> None:
    role = {"allowed_users": UNIX_NAME, "allowed_users_template": True, "default_user": "root"}
    token = token_of_entity(vault, value)

    assert "forbidden" in rejection(sign(vault, role, {}, token=token))
    role[f"allow_{kind}_in_identity_templates"] = True
    assert certificate(sign(vault, role, {}, token=token)).valid_principals == [b"root"]


@pytest.mark.parametrize("cert_type", ["user", "host"])
@pytest.mark.parametrize(("path", "key"), [("sign", {"public_key": KEY}), ("issue", {"key_type": "ed25519"})])
def test_only_allow_empty_principals_permits_a_certificate_for_everybody(
    vault: Client, cert_type: str, path: str, key: Fields
) -> None:
    role = ROLE | HOSTS | {"allowed_users": "*", "allowed_domains": "*", "default_user": ""}
    vault.write("ssh/roles/closed", role)
    vault.write("ssh/roles/open", role | {"allow_empty_principals": True})
    request = key | {"cert_type": cert_type}

    assert "empty valid principals not allowed by role" in rejection(vault.write(f"ssh/{path}/closed", request))
    assert certificate(vault.write(f"ssh/{path}/open", request)).valid_principals == []


@pytest.mark.parametrize(
    ("role", "message"),
    [
        ({"allowed_users_template": True, "allowed_users": UNIX_NAME * 900}, "more than 256 templates"),
        ({"default_user_template": True, "default_user": f"{UNIX_NAME}," * 200}, "yield more than"),
        ({"default_extensions_template": True, "default_extensions": {"a": UNIX_NAME * 200}}, "yield more than"),
        ({"key_id_format": "{{public_key_hash}}" * 1500}, "yields more than"),
    ],
)
def test_templates_are_limited_by_their_results(vault: Client, role: Fields, message: str) -> None:
    assert message in rejection(sign(vault, role, {}, token=token_of_entity(vault, "x" * 1000)))


@pytest.mark.servers
@pytest.mark.parametrize("bits", [256, 384, 521])
def test_openssh_accepts_the_signatures_of_each_curve(vault: Client, bits: int) -> None:
    vault.delete("ssh/config/ca")
    vault.write("ssh/config/ca", {"key_type": "ec", "key_bits": bits})

    assert f"(using ecdsa-sha2-nistp{bits})" in read_by_openssh(sign(vault, {}, {}))


@pytest.mark.servers
@pytest.mark.parametrize("algorithm", ["", "ssh-rsa", "rsa-sha2-256", "rsa-sha2-512"])
def test_an_rsa_issuer_signs_with_the_algorithm_of_the_role(vault: Client, algorithm: str) -> None:
    vault.delete("ssh/config/ca")
    vault.write("ssh/config/ca", {"private_key": keys.private_text(RSA), "public_key": keys.public_line(RSA)})

    assert f"(using {algorithm or 'rsa-sha2-256'})" in read_by_openssh(sign(vault, {"algorithm_signer": algorithm}, {}))


@pytest.mark.servers
def test_the_certificate_of_a_security_key_keeps_its_type(vault: Client) -> None:
    name = "sk-ssh-ed25519@openssh.com"
    blob = b"".join(
        len(part).to_bytes(4) + part for part in (name.encode(), keys.parse_public(KEY).blob[-32:], b"ssh:")
    )

    outcome = sign(vault, {"allowed_user_key_lengths": {name: 0}}, {"public_key": base64.b64encode(blob).decode()})

    assert "ED25519-SK-CERT" in read_by_openssh(outcome)


@pytest.mark.parametrize("fields", [{"key_type": "ed25519"}, {"key_type": "ec"}, {"key_bits": 2048}])
def test_an_issued_certificate_is_for_the_issued_key(vault: Client, fields: Fields) -> None:
    vault.write("ssh/roles/r", ROLE)

    outcome = vault.write("ssh/issue/r", fields)

    assert certificate(outcome).public_key() == keys.parse_private(data_of(outcome)["private_key"]).public_key()


def test_only_allowed_keys_are_issued(vault: Client) -> None:
    vault.write("ssh/roles/r", ROLE | {"allowed_user_key_lengths": {"ed25519": 0}})

    assert "type rsa is not allowed" in rejection(vault.write("ssh/issue/r"))


@settings(derandomize=True, deadline=None)
@given(st.sampled_from(sorted(keys.KINDS)), st.lists(st.binary(max_size=8) | st.just(b"nistp256"), max_size=3))
def test_a_corrupt_public_key_is_rejected(name: str, parts: list[bytes]) -> None:
    blob = b"".join(len(part).to_bytes(4) + part for part in (name.encode(), *parts))

    with pytest.raises(InvalidRequest):
        keys.parse_public(base64.b64encode(blob).decode())
