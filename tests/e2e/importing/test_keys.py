"""transit and pki after an import."""

from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import ocsp

HI = "aGk="
CONVERGENT = {"derived": True, "convergent_encryption": True}
CIPHERS = {
    "aes128": {"type": "aes128-gcm96"},
    "chacha": {"type": "chacha20-poly1305", "derived": True},
    "convergent": CONVERGENT | {"auto_rotate_period": "48h", "exportable": True, "allow_plaintext_backup": True},
    "rsa": {"type": "rsa-2048"},
}
SIGNERS = {"ed": {"type": "ed25519", "derived": True}, "p384": {"type": "ecdsa-p384"}}
ROLE = {
    "allowed_domains": ["example.org", "*.{{identity.entity.name}}.test"],
    "allowed_domains_template": True,
    "allow_subdomains": True,
    "allow_localhost": False,
    "allow_wildcard_certificates": False,
    "allowed_ip_sans_cidr": ["10.0.0.0/8", "fd00::/16"],
    "allowed_other_sans": ["1.2.3;UTF8:*"],
    "issuer_ref": "root",
    "key_type": "ec",
    "key_usage": ["DigitalSignature"],
    "ext_key_usage": ["CodeSigning"],
    "policy_identifiers": '[{"oid":"1.2.3","notice":"a, b"}]',
    "organization": ["Shop, Inc."],
    "ou": ["a", "b"],
    "not_before_duration": 90,
    "ttl": 600,
    "max_ttl": 900,
}
SETTINGS = {
    "pki/config/cluster": {"path": "https://ca.example.org/v1/pki"},
    "pki/config/urls": {"ocsp_servers": ["{{cluster_path}}/ocsp"], "enable_templating": True},
    "pki/config/crl": {"expiry": "96h", "ocsp_expiry": "1h"},
    "pki/config/auto-tidy": {"enabled": True, "tidy_cert_store": True, "safety_buffer": 60, "pause_duration": "1.5s"},
    "pki/roles/web": ROLE,
    "pki/roles/any": {"allow_any_name": True, "key_type": "ec", "ttl": 600},
    "pki/roles/leased": {"allow_any_name": True, "key_type": "ec", "ttl": 600, "generate_lease": True},
    "pki/config/acme": {"enabled": True, "allowed_issuers": ["root"], "eab_policy": "always-required"},
    "transit/config/keys": {"disable_upsert": True},
}


def sealed(server, name, **fields):
    return server.write(f"transit/encrypt/{name}", plaintext=HI, context=HI, **fields)["data"]["ciphertext"]


def opened(server, name, ciphertext):
    return server.write(f"transit/decrypt/{name}", ciphertext=ciphertext, context=HI)["data"]["plaintext"]


def fill_transit(source, held):
    source.write("sys/mounts/transit", type="transit")
    for name, fields in (CIPHERS | SIGNERS | {"hmac": {"type": "hmac", "key_size": 40}, "trimmed": {}}).items():
        source.write(f"transit/keys/{name}", **fields)
    held.ciphertexts = {name: sealed(source, name) for name in CIPHERS}
    for name in ("convergent", "hmac", "p384", "trimmed"):
        source.write(f"transit/keys/{name}/rotate")
    held.archived = sealed(source, "trimmed")
    source.write("transit/keys/trimmed/rotate")
    source.write("transit/keys/trimmed/config", min_decryption_version=3, min_encryption_version=3)
    source.write("transit/keys/trimmed/trim", min_available_version=2)
    public = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    source.write("transit/keys/public/import", type="ecdsa-p256", public_key=pem.decode())
    csr = source.write("transit/keys/p384/csr")["data"]["csr"]
    leaf = source.write("pki/sign-verbatim", csr=csr, ttl=600)["data"]
    source.write("transit/keys/p384/set-certificate", certificate_chain=f"{leaf['certificate']}\n{leaf['issuing_ca']}")


def new_root(source, name):
    fields = {"common_name": name, "issuer_name": name, "key_name": name, "key_type": "ec", "ttl": "100h"}
    return source.write("pki/root/generate/exported", **fields)["data"]


def fill_pki(source, held):
    source.write("sys/mounts/pki", type="pki")
    held.root, held.deleted = new_root(source, "root"), new_root(source, "deleted")
    for name in ("middle", "revoked"):
        csr = source.write("pki/intermediate/generate/internal", common_name=name, key_type="ec")["data"]["csr"]
        signed = source.write("pki/root/sign-intermediate", csr=csr, common_name=name, ttl="50h")["data"]
        ids = source.write("pki/intermediate/set-signed", certificate=signed["certificate"])["data"]["imported_issuers"]
        own = {"issuer_name": name, "leaf_not_after_behavior": "truncate", "ocsp_servers": "http://ocsp.example.org"}
        source.write(f"pki/issuer/{ids[0]}", usage="issuing-certificates,crl-signing", **own)
    new_root(source, "retired")
    for name in ("revoked", "retired"):
        source.write(f"pki/issuer/{name}/revoke")
    source.write("pki/keys/generate/internal", key_type="ed25519", key_name="unused")
    for path, fields in SETTINGS.items():
        if path.startswith("pki/"):
            source.write(path, **fields)
    held.good, held.bad, held.orphan = (
        source.write(f"pki/issuer/{name}/issue/any", common_name="leaf")["data"] for name in ("root", "root", "deleted")
    )
    for leaf in (held.bad, held.orphan):
        source.write("pki/revoke", serial_number=leaf["serial_number"])
    held.leased = source.write("pki/issue/leased", common_name="leased")
    source.call("DELETE", "pki/issuer/deleted")
    source.read("pki/crl/rotate")


@pytest.fixture(scope="module")
def held():
    """What clients got from the source."""
    return SimpleNamespace()


@pytest.fixture(scope="module")
def moved(move, held):
    fill_pki(move.source, held)
    fill_transit(move.source, held)
    move.source.write("transit/config/keys", **SETTINGS["transit/config/keys"])
    move.run()
    return move


def differences(moved, path):
    """Return the fields of the source's response that the target shows differently; all empty values are alike."""
    old, new = moved.source.read(path), moved.target.read(path)
    return {name: (value, new.get(name)) for name, value in old.items() if (value or None) != (new.get(name) or None)}


def shared_part(new, old):
    """Return a response without the fields that only the other product has."""
    return {name: shared_part(new[name], old[name]) for name in old} if isinstance(old, dict) else new


def crl_of(server, issuer):
    return x509.load_der_x509_crl(server.send("GET", f"pki/issuer/{issuer}/crl/der").content)


def entries(crl):
    return {each.serial_number: each.revocation_date_utc for each in crl}


def status_of(server, leaf):
    pair = (x509.load_pem_x509_certificate(leaf[name].encode()) for name in ("certificate", "issuing_ca"))
    request = ocsp.OCSPRequestBuilder().add_certificate(*pair, hashes.SHA256()).build()
    headers = {"Content-Type": "application/ocsp-request"}
    reply = server.http.post("pki/ocsp", content=request.public_bytes(serialization.Encoding.DER), headers=headers)
    response = ocsp.load_der_ocsp_response(reply.content)
    return response.certificate_status.name, response.revocation_time_utc


def test_the_report_has_counts_and_no_findings(moved):
    expected = {"transit_keys": 9, "pki_issuers": 4, "pki_keys": 6, "pki_roles": 3, "pki_certificates": 10}
    assert {kind: moved.report["counts"][kind] for kind in expected} == expected
    assert moved.findings("transit/") == moved.findings("pki/") == {}


@pytest.mark.parametrize("path", SETTINGS)
def test_settings_are_the_same(moved, path):
    assert differences(moved, path) == {}


@pytest.mark.parametrize("name", [*CIPHERS, *SIGNERS, "hmac", "trimmed", "public"])
def test_a_transit_key_has_the_same_description_and_hmac(moved, name):
    old, new = (each.read(f"transit/keys/{name}") for each in (moved.source, moved.target))
    assert shared_part(new, old) == old
    if name != "public":
        path = f"transit/hmac/{name}"
        assert moved.target.write(path, input=HI)["data"] == moved.source.write(path, input=HI)["data"]


@pytest.mark.parametrize("name", CIPHERS)
def test_old_ciphertexts_decrypt(moved, held, name):
    assert opened(moved.target, name, held.ciphertexts[name]) == HI


@pytest.mark.parametrize("name", SIGNERS)
def test_the_source_accepts_new_signatures(moved, name):
    signature = moved.target.write(f"transit/sign/{name}", input=HI, context=HI)["data"]["signature"]
    assert moved.source.write(f"transit/verify/{name}", input=HI, context=HI, signature=signature)["data"]["valid"]


@pytest.mark.parametrize("fields", [{}, {"associated_data": HI}, {"associated_data": HI, "key_version": 1}])
def test_convergent_ciphertexts_stay_equal(moved, fields):
    assert sealed(moved.target, "convergent", **fields) == sealed(moved.source, "convergent", **fields)


def test_associated_data_changes_the_nonce_only_with_later_versions(moved):
    target = moved.target
    target.write("transit/restore/copy", backup=target.read("transit/backup/convergent")["backup"])
    target.write("transit/keys/copy/rotate")
    nonces = [{sealed(target, "copy", associated_data=data, key_version=n)[:25] for data in ("", HI)} for n in (2, 3)]
    assert [len(each) for each in nonces] == [1, 2]


def test_an_archived_version_comes_back_and_a_trimmed_one_does_not(moved, held):
    assert moved.target.send("POST", "transit/decrypt/trimmed", {"ciphertext": held.archived}).status_code == 400
    assert moved.target.send("POST", "transit/keys/trimmed/config", {"min_decryption_version": 1}).status_code == 400
    moved.target.write("transit/keys/trimmed/config", min_decryption_version=2)
    assert opened(moved.target, "trimmed", held.archived) == HI


def test_issuers_keys_and_certificates_are_the_same(moved, held):
    dangling = {held.orphan["serial_number"]: {"issuer_id": (held.deleted["issuer_id"], None)}}
    for listing, directory in (("issuers", "issuer"), ("keys", "key"), ("certs", "cert"), ("certs/revoked", "cert")):
        names = moved.source.keys(f"pki/{listing}")
        assert moved.target.keys(f"pki/{listing}") == names
        for name in names:
            assert differences(moved, f"pki/{directory}/{name}") == dangling.get(name, {}), listing
    assert differences(moved, "pki/config/issuers") == differences(moved, "pki/config/keys") == {}


@pytest.mark.parametrize("issuer", ["root", "middle", "retired"])
def test_a_crl_has_the_same_entries_and_a_higher_number(moved, issuer):
    old, new = crl_of(moved.source, issuer), crl_of(moved.target, issuer)
    numbers = [each.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number for each in (old, new)]
    assert entries(new) == entries(old)
    assert numbers[1] == numbers[0] + 2  # The delta CRL has the number between.


def test_ocsp_responses_are_the_same(moved, held):
    old, new = ([status_of(each, leaf) for leaf in (held.good, held.bad)] for each in (moved.source, moved.target))
    assert new == old
    assert [status for status, _ in new] == ["GOOD", "REVOKED"]


def test_a_role_issues_within_its_limits(moved, held):
    issued = moved.target.write("pki/issue/web", common_name="a.example.org", ip_sans="10.1.1.1")["data"]
    leaf, root = (x509.load_pem_x509_certificate(each["certificate"].encode()) for each in (issued, held.root))
    leaf.verify_directly_issued_by(root)
    assert moved.target.send("POST", "pki/issue/web", {"common_name": "localhost"}).status_code == 400


def test_a_deleted_issuer_gets_its_revocations_back(moved, held):
    moved.target.write("pki/issuers/import/cert", pem_bundle=held.deleted["certificate"])
    assert status_of(moved.target, held.orphan)[0] == "REVOKED"


def test_the_end_of_a_lease_revokes_its_certificate(moved, held):
    moved.target.write("sys/leases/revoke", lease_id=held.leased["lease_id"], sync=True)
    assert status_of(moved.target, held.leased["data"])[0] == "REVOKED"
