"""ML-DSA issuers and certificates."""

import subprocess
from base64 import b64decode
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from conclave.formats import pem
from tests.engines.pki.world import Mount, parsed, value_of
from tests.support.programs import program


@pytest.mark.parametrize("bits", [44, 65, 87])
def test_an_exported_root_is_imported_and_signs(pki: Mount, bits: int) -> None:
    root, other = pki.root("pq", "exported", key_type="mldsa", key_bits=bits), Mount(pki.vault, "other")
    other.write("config/ca", pem_bundle=f"{root['private_key']}\n{root['certificate']}")
    other.write("roles/any", allow_any_name=True, key_type="mldsa", key_bits=bits, ttl="1h")

    issued = other.issue()
    other.write("revoke-with-key", certificate=issued["certificate"], private_key=issued["private_key"])

    parsed(issued).verify_directly_issued_by(parsed(root))
    assert (issued["private_key_type"], len(pem.der_of(issued["private_key"]))) == ("mldsa", 54)
    assert other.listed() == [parsed(issued).serial_number]
    assert pki.read("issuer/pq")["revocation_signature_algorithm"] == f"MLDSA{bits}"


def test_a_certificate_has_only_the_usages_that_sign(pki: Mount) -> None:
    pki.patch("roles/any", key_type="mldsa")
    request = pki.write("intermediate/generate/internal", common_name="a", key_type="mldsa")["csr"]

    for each in (pki.issue(), pki.write("sign/any", csr=request), pki.write("sign-verbatim", csr=request)):
        usage = value_of(parsed(each), x509.KeyUsage)
        assert (usage.digital_signature, usage.key_agreement, usage.key_encipherment) == (True, False, False)
    pki.patch("roles/any", key_usage="KeyEncipherment")
    assert "can only sign" in pki.rejection("issue/any", common_name="a")


def test_other_parameter_sets_are_rejected(pki: Mount) -> None:
    pki.root("pq", key_type="mldsa")
    pki.patch("roles/any", key_type="mldsa", key_bits=65)
    request = pki.write("intermediate/generate/internal", common_name="a", key_type="mldsa")["csr"]

    assert "minimum of a 65-bit key" in pki.rejection("sign/any", csr=request)
    assert "44, 65 or 87" in pki.rejection("keys/generate/internal", key_type="mldsa", key_bits=2048)
    assert "one of MLDSA44 for" in pki.rejection("issuer/pq", revocation_signature_algorithm="mldsa65")


@pytest.mark.suite("external_keys")
def test_openssl_verifies_request_chain_crl_ocsp_and_key_store(pki: Mount, tmp_path: Path) -> None:
    binary = program("c_rehash").with_name("openssl")  # conda-forge's

    def openssl(arguments: str) -> str:
        done = subprocess.run([binary, *arguments.split()], cwd=tmp_path, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    root, sub = pki.root("pq", key_type="mldsa", key_bits=87), Mount(pki.vault, "sub")
    request = sub.write("intermediate/generate/internal", common_name="sub", key_type="mldsa", key_bits=65)["csr"]
    signed = pki.write("issuer/pq/sign-intermediate", csr=request, ttl="10h")["certificate"]
    sub.write("intermediate/set-signed", certificate=signed)
    sub.write("roles/any", allow_any_name=True, key_type="mldsa", ttl="1h")
    theirs = openssl("req -new -newkey ML-DSA-44 -noenc -keyout key -subj /CN=a -quiet")
    good, bad = sub.write("sign/any", csr=theirs), sub.issue()
    sub.write("revoke", serial_number=bad["serial_number"])
    files = {
        "ca": f"{root['certificate']}\n{signed}".encode(),
        "sub": signed.encode(),
        "csr": request.encode(),
        "good": good["certificate"].encode(),
        "bad": bad["certificate"].encode(),
        "crl": sub.download("crl/pem"),
        "ocsp": sub.ocsp(bad).public_bytes(Encoding.DER),
        "store": b64decode(sub.issue(format="pkcs12_bundle")["certificate"]),
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)

    trust = "-no_check_time -CAfile ca"
    assert "verify OK" in openssl("req -in csr -verify -noout")
    assert "good: OK" in openssl(f"verify {trust} -crl_check -CRLfile crl good")
    assert "certificate revoked" in openssl(f"verify {trust} -crl_check -CRLfile crl bad")
    status = openssl(f"ocsp {trust} -respin ocsp -no_nonce -sha256 -issuer sub -cert bad")
    assert "Response verify OK" in status
    assert "revoked" in status
    assert "BEGIN PRIVATE KEY" in openssl("pkcs12 -in store -passin pass:changeit -noenc")
    key = (tmp_path / "key").read_text()
    assert sub.write("revoke-with-key", certificate=good["certificate"], private_key=key)["state"] == "revoked"
