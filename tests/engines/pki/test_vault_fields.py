"""Fields that Vault has and OpenBao lacks."""

from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding

from tests.engines.pki.world import Mount, csr, parsed, value_of


def test_answers_name_the_key_of_the_issuer(pki: Mount) -> None:
    issued = pki.issue()
    responses = [issued, pki.write("sign/any", csr=csr("CN=a")), pki.write("sign-verbatim", csr=csr("CN=a"))]
    responses += [pki.read(f"cert/{name}") for name in (issued["serial_number"], "ca", "ca_chain")]

    expected = value_of(parsed(issued), x509.AuthorityKeyIdentifier).key_identifier.hex(":")
    assert {each["authority_key_id"] for each in responses} == {expected}


@pytest.mark.parametrize(("path", "fields"), [("issue/any", {"common_name": "a"}), ("sign/any", {"csr": csr("CN=a")})])
def test_the_body_cannot_choose_another_issuer_than_the_role(pki: Mount, path: str, fields: dict[str, Any]) -> None:
    pki.root("other")

    same, other = (pki.respond(path, issuer_ref=name, **fields) for name in ("root", "other"))

    assert same.data["issuing_ca"] == other.data["issuing_ca"]
    assert (same.warnings, other.warnings) == ([], ["issuer_ref has no effect: the path or the role names the issuer"])


def test_a_role_shows_the_size_of_its_hash_unless_a_curve_determines_it(pki: Mount) -> None:
    pki.root("rsa", key_type="rsa")

    assert pki.read("roles/any")["signature_bits"] == 0
    assert pki.patch("roles/any", issuer_ref="rsa")["signature_bits"] == 256
    assert pki.patch("roles/any", signature_bits=384)["signature_bits"] == 384


def test_the_durations_of_auto_tidy_have_vaults_defaults_and_are_stored(pki: Mount) -> None:
    names = ["min_startup_backoff_duration", "max_startup_backoff_duration", "revocation_queue_safety_buffer"]
    assert [pki.read("config/auto-tidy")[name] for name in names] == [300, 900, 172_800]

    pki.write("config/auto-tidy", **dict(zip(names, ["1m", "2m", "1h"], strict=True)))

    assert pki.respond("config/auto-tidy", interval_duration="1h").warnings == []
    assert [pki.read("config/auto-tidy")[name] for name in names] == [60, 120, 3600]
    assert "greater or equal" in pki.rejection("config/auto-tidy", min_startup_backoff_duration="3m")
    assert "at least 1 second" in pki.rejection("config/auto-tidy", revocation_queue_safety_buffer=0)


def test_a_signing_request_takes_the_backdating_that_terraform_sends(pki: Mount) -> None:
    response = pki.respond("intermediate/generate/internal", common_name="a", key_type="ec", not_before_duration="1m")

    assert response.warnings == ["'not_before_duration' has no effect: the signer chooses the validity"]


@pytest.mark.parametrize("path", ["root/generate/internal", "intermediate/generate/internal", "keys/generate/internal"])
@pytest.mark.parametrize("field", ["managed_key_name", "managed_key_id"])
def test_a_key_outside_the_vault_is_rejected(pki: Mount, path: str, field: str) -> None:
    assert "managed keys" in pki.rejection(path, common_name="a", **{field: "hsm"})


def test_metadata_of_certificates_is_rejected(pki: Mount) -> None:
    assert "metadata is not supported" in pki.rejection("issue/any", common_name="a", cert_metadata="aGk=")


def test_a_role_for_ed25519_keeps_key_bits(pki: Mount) -> None:
    builder = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string("CN=a"))
    request = builder.sign(ed25519.Ed25519PrivateKey.generate(), None).public_bytes(Encoding.PEM).decode()

    pki.write("roles/ed", key_type="ed25519", key_bits=2048, allow_any_name=True, ttl="1h")

    assert pki.read("roles/ed")["key_bits"] == 2048
    assert pki.issue("issue/ed")["private_key_type"] == "ed25519"
    assert pki.write("sign/ed", csr=request)["certificate"]


DOMAINS = {"key_type": "ec", "ttl": "1h", "require_cn": False, "allow_subdomains": True, "allow_glob_domains": True}


def ways_to_request(name: str) -> list[tuple[str, dict[str, str]]]:
    request = csr("", x509.SubjectAlternativeName([x509.DNSName(name)]))
    return [("issue/r", {"common_name": name}), ("issue/r", {"alt_names": name}), ("sign/r", {"csr": request})]


@pytest.mark.parametrize("name", ["db.shop.local.", "*.shop.local."])
@pytest.mark.parametrize("domain", ["", "shop.local.", "*.local.", "*.shop.*"])
def test_a_name_keeps_its_final_dot(pki: Mount, domain: str, name: str) -> None:
    pki.write("roles/r", allowed_domains=domain, allow_any_name=not domain, **DOMAINS)

    for path, fields in ways_to_request(name):
        assert list(value_of(parsed(pki.write(path, **fields)), x509.SubjectAlternativeName)) == [x509.DNSName(name)]


@pytest.mark.parametrize(
    ("domain", "name"),
    [
        ("shop", "db.shop."),
        ("shop.", "shop."),
        ("db.*", "db."),
        ("", "db.shop."),
        ("*", "db.."),
        ("*", "."),
        ("*", "*."),
    ],
)
def test_a_final_dot_does_not_widen_a_role(pki: Mount, domain: str, name: str) -> None:
    pki.write("roles/r", allowed_domains=[domain, "other"], **DOMAINS)

    for path, fields in ways_to_request(name):
        assert name in pki.rejection(path, **fields)
