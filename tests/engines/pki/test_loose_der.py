"""Requests and certificates that are not strict DER. Vault 2.0.1 takes each of these inputs."""

from base64 import b64encode
from typing import Any

import pytest
from asn1crypto import crl, ocsp
from asn1crypto import x509 as asn1_x509
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from conclave.formats import pem
from tests.engines.pki.world import Mount, parsed
from tests.support import loose_der
from tests.support.fakes import data_of
from tests.support.loose_der import AUTHORITIES, HOST, KEY, KEY_PEM, LATIN, REQUESTS, as_pem, ext, request_pem, seq


def loaded(text: str) -> Any:
    return asn1_x509.Certificate.load(pem.der_of(text))


@pytest.mark.parametrize("fields", REQUESTS.values(), ids=list(REQUESTS))
def test_a_loose_request_gets_a_strict_certificate(pki: Mount, fields: dict[str, Any]) -> None:
    csr = request_pem(**fields)

    for path, more in (("sign/any", {}), ("sign-verbatim", {}), ("root/sign-intermediate", {"use_csr_values": True})):
        certificate = parsed(pki.write(path, csr=csr, ttl="1h", **more))

        assert certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value == HOST
        assert certificate.public_key() == KEY.public_key()
        assert fields is REQUESTS["unreadable alternative issuer"] or certificate.extensions  # That one is copied.


def test_the_role_sees_the_names_of_a_loose_request(pki: Mount) -> None:
    pki.write("roles/narrow", allowed_domains=HOST, allow_bare_domains=True, key_type="ec")
    names = ext(17, seq(loose_der.tlv(0x82, b"other.test")), loose_der.FALSE)

    assert "other.test not allowed" in pki.rejection("sign/narrow", csr=request_pem(extensions=[names]))


def test_a_usage_that_nobody_can_read_is_not_copied(pki: Mount) -> None:
    csr = request_pem(extensions=[ext(15, b"\x05\x00")])

    assert pki.write("sign/any", csr=csr)
    assert "key usage is malformed" in pki.rejection("sign-verbatim", csr=csr, ttl="1h")


@pytest.mark.parametrize("fields", AUTHORITIES.values(), ids=list(AUTHORITIES))
def test_a_loose_root_keeps_its_bytes_and_issues_under_its_exact_name(pki: Mount, fields: dict[str, Any]) -> None:
    root = as_pem(loose_der.certificate(**fields))
    name = loaded(root).subject.dump()

    (issuer_id,) = pki.write("config/ca", pem_bundle=f"{root}\n{KEY_PEM}")["imported_issuers"]
    issued = pki.issue(f"issuer/{issuer_id}/issue/any", common_name=HOST)
    pki.write("revoke", certificate=issued["certificate"])

    leaf, listed = loaded(issued["certificate"]), crl.CertificateList.load(pki.download(f"issuer/{issuer_id}/crl/der"))
    assert issued["ca_chain"] == [root]
    assert leaf.issuer.dump() == listed.issuer.dump() == name
    KEY.public_key().verify(leaf.signature, leaf["tbs_certificate"].dump(), ec.ECDSA(hashes.SHA256()))
    assert len(listed["tbs_cert_list"]["revoked_certificates"]) == 1
    assert issued["serial_number"] in data_of(pki.vault.list("pki/certs/detailed"))["keys"]


def test_ocsp_knows_an_issuer_by_its_original_name(pki: Mount) -> None:
    root = as_pem(loose_der.certificate(LATIN))
    pki.write("config/ca", pem_bundle=f"{root}\n{KEY_PEM}")
    leaf = as_pem(loose_der.certificate(issuer=LATIN, extensions=[ext(19, seq(loose_der.FALSE))], serial=2))
    pki.write("revoke", certificate=leaf)
    asked = {
        "hash_algorithm": {"algorithm": "sha1"},
        "issuer_name_hash": loaded(root).subject.sha1,
        "issuer_key_hash": loaded(root).public_key.sha1,
        "serial_number": 2,
    }
    request = ocsp.OCSPRequest({"tbs_request": {"request_list": [{"req_cert": asked}]}})

    response = ocsp.OCSPResponse.load(pki.download(f"ocsp/{b64encode(request.dump()).decode()}")).response_data

    assert response["responses"][0]["cert_status"].name == "revoked"
    assert response["responder_id"].native == asked["issuer_key_hash"]
    assert pki.read("cert/02")["certificate"] == leaf


def test_a_loose_chain_is_linked_by_its_signatures(pki: Mount) -> None:
    root, below = as_pem(loose_der.certificate(LATIN)), as_pem(loose_der.certificate(issuer=LATIN, serial=2))

    first, _ = pki.write("intermediate/set-signed", certificate=f"{below}\n{root}")["imported_issuers"]

    assert [each.strip() for each in pki.read(f"issuer/{first}")["ca_chain"]] == [below, root]


def test_cross_signing_keeps_the_original_subject(pki: Mount) -> None:
    signed = pki.write("root/sign-self-issued", certificate=as_pem(loose_der.certificate(LATIN)))

    assert loaded(signed["certificate"]).subject.dump() == LATIN


def test_transit_takes_loose_templates_and_chains(pki: Mount) -> None:
    pki.vault.write("sys/mounts/transit", {"type": "transit"})
    pki.vault.write("transit/keys/k", {"type": "ecdsa-p256"})
    csr = data_of(pki.vault.write("transit/keys/k/csr", {"csr": request_pem(subject=LATIN)}))["csr"]
    chain = f"{pki.write('sign/any', csr=csr)['certificate']}\n{as_pem(loose_der.certificate(LATIN))}\n"

    stored = data_of(pki.vault.write("transit/keys/k/set-certificate", {"certificate_chain": chain}))

    assert x509.load_pem_x509_csr(csr.encode()).subject.rfc4514_string() == f"CN={HOST},O=Müller"
    assert stored["certificate_chain"] == chain
