"""transit and pki after an import: slow keys, cross-signed issuers, the records of old versions, and large mounts."""

import base64
import datetime as dt
import json
import os
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding

from tests.e2e.importing.moves import PRODUCTS, Move, started_move
from tests.e2e.importing.test_keys import CONVERGENT, HI, crl_of, differences, new_root, opened, sealed
from tests.support.harness import wait_until
from tests.support.vault_snapshots import write_snapshot

pytestmark = pytest.mark.suite("import")
TYPES = ["aes256-gcm96", "ed25519", "ecdsa-p256", "ecdsa-p521", "rsa-3072", "rsa-4096"]
OPENBAO_TYPES = ["xchacha20-poly1305", "mldsa-44", "mldsa-65", "mldsa-87"]
OLD_ROLE = {
    "lease": "1h",
    "max_ttl": "2h",
    "allowed_domains": "a.test,b.test",
    "allowed_base_domain": "c.test",
    "allow_base_domain": True,
    "key_usage": "DigitalSignature,KeyAgreement",
    "ou": "x,y",
    "key_type": "rsa",
    "key_bits": 2048,
}


def wrapped(wrapping_key, key):
    once, oaep = os.urandom(32), padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
    first = serialization.load_pem_public_key(wrapping_key.encode()).encrypt(once, oaep)
    return base64.b64encode(first + keywrap.aes_key_wrap_with_padding(once, key)).decode()


def change_record(source, mount, path, change):
    """Rewrite a record, as an earlier version would have left it."""
    raw = f"sys/raw/logical/{source.read('sys/mounts')[mount]['uuid']}/{path}"
    found = source.send("GET", raw)
    source.write(raw, value=json.dumps(change(json.loads(found.json()["data"]["value"]) if found.is_success else {})))


def with_version(policy, number, **fields):
    return policy | {"keys": policy["keys"] | {number: policy["keys"][number] | fields}}


def fill_transit(move, held):
    source = move.source
    source.write("sys/mounts/transit", type="transit")
    held.types = TYPES + (OPENBAO_TYPES if move.product == "bao" else [])
    for kind in held.types:
        source.write(f"transit/keys/{kind}", type=kind)
    held.wrapping_key = source.read("transit/wrapping_key")["public_key"]
    for kind, length in (("aes128-gcm96", 16), ("aes256-gcm96", 32)):
        ciphertext = wrapped(held.wrapping_key, os.urandom(length))
        source.write(f"transit/keys/own-{length}/import", type=kind, derived=True, ciphertext=ciphertext)
    for name in ("first", "second"):
        source.write(f"transit/keys/{name}", **CONVERGENT)
        source.write(f"transit/keys/{name}/rotate")
    source.write("transit/keys/overdue", auto_rotate_period="24h")
    source.write("transit/keys/managed")
    changes = {
        "first": lambda policy: with_version(policy, "1", convergent_version=1),
        "second": lambda policy: with_version(policy, "1", convergent_version=2),
        "overdue": lambda policy: with_version(policy, "1", time="2020-01-01T00:00:00Z"),
        "managed": lambda policy: policy | {"type": 10000 if move.product == "bao" else 10},
    }
    for name, change in changes.items():
        change_record(source, "transit/", f"policy/{name}", change)
    if move.product == "bao":
        source.call("DELETE", "transit/keys/own-32/soft-delete")


def fill_pki(source, held):
    source.write("sys/mounts/pki", type="pki")
    for name in ("a", "b"):
        new_root(source, name)
    for name, signer in ("ab", "ba"):
        csr = source.write("pki/intermediate/cross-sign", key_ref=name, common_name=name)["data"]["csr"]
        signed = source.write(f"pki/issuer/{signer}/sign-intermediate", csr=csr, common_name=name, ttl="9h")["data"]
        source.write("pki/intermediate/set-signed", certificate=signed["certificate"])
    source.write("sys/mounts/old", type="pki")
    root = held.bundled = new_root(source, "bundled")
    bundle = {"private_key_type": "ec", "certificate": root["certificate"], "private_key": root["private_key"]}
    change_record(source, "old/", "config/ca_bundle", lambda _: bundle)
    change_record(source, "pki/", "role/old", lambda _: OLD_ROLE)
    change_record(source, "pki/", "cel/role/program", lambda _: {"name": "program"})
    change_record(source, "pki/", "config/key/x", lambda _: {"id": "x", "private_key_type": "ManagedPrivateKey"})


@pytest.fixture(scope="module")
def held():
    return SimpleNamespace()


@pytest.fixture(scope="module", params=PRODUCTS)
def moved(request, tmp_path_factory, held):
    with started_move(tmp_path_factory.mktemp("move"), request.param, "raw_storage_endpoint = true\n") as move:
        fill_transit(move, held)
        fill_pki(move.source, held)
        move.run()
        yield move


def test_keys_of_all_types_work(moved, held):
    for name in held.types:
        key = moved.source.read(f"transit/keys/{name}")
        assert moved.target.read(f"transit/keys/{name}")["type"] == name
        if key["supports_encryption"]:
            assert opened(moved.target, name, sealed(moved.source, name)) == HI
        if key["supports_signing"]:
            signature = moved.target.write(f"transit/sign/{name}", input=HI)["data"]["signature"]
            assert moved.source.write(f"transit/verify/{name}", input=HI, signature=signature)["data"]["valid"]


@pytest.mark.parametrize("name", ["own-16", "own-32"])
def test_imported_keys_keep_their_state_and_derivation(moved, name):
    assert differences(moved, f"transit/keys/{name}") == {}
    for server in (moved.source, moved.target):
        server.send("POST", f"transit/keys/{name}/soft-delete-restore")
    assert opened(moved.target, name, sealed(moved.source, name)) == HI


def test_the_old_wrapping_key_imports_a_key(moved, held):
    moved.target.write("transit/keys/late/import", ciphertext=wrapped(held.wrapping_key, os.urandom(32)))
    assert moved.target.read("transit/wrapping_key")["public_key"] == held.wrapping_key


def test_an_overdue_key_is_rotated(moved):
    wait_until(lambda: moved.target.read("transit/keys/overdue")["latest_version"] == 2, "the key is rotated")


def test_unsupported_objects_are_reported(moved):
    skipped = {"transit/keys/first", "transit/keys/managed", "pki/cel/roles/program", "pki/key/x"}
    assert {each["path"] for each in moved.report["skipped"]} >= skipped
    assert moved.findings("transit/").keys() == {"transit/keys/first", "transit/keys/second", "transit/keys/managed"}
    assert moved.target.read("transit/keys/second")["latest_version"] == 2


def test_cross_signed_issuers_keep_their_chains(moved):
    for issuer in moved.source.keys("pki/issuers"):
        assert differences(moved, f"pki/issuer/{issuer}").keys() <= {"manual_chain"}


def test_an_old_role_is_upgraded_as_the_source_does_it(moved):
    old, new = (each.read("pki/roles/old") for each in (moved.source, moved.target))
    defaults_shown = {"signature_bits", "serial_number_source"}
    assert {name for name in old if (old[name] or None) != (new.get(name) or None)} <= defaults_shown


def test_an_old_bundle_becomes_the_default_issuer(moved, held):
    moved.target.write("old/roles/any", allow_any_name=True, key_type="ec", ttl=60)
    issued = moved.target.write("old/issue/any", common_name="leaf")["data"]
    assert issued["issuing_ca"] == held.bundled["certificate"]


def large_mount(count):
    """Yield the records of a pki mount whose certificates are all revoked; the first one expires last."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=large")
    now, other = dt.datetime.now(dt.UTC), ec.generate_private_key(ec.SECP256K1()).public_key()

    def signed(public, serial):
        builder = x509.CertificateBuilder(name, name, public, serial, now, now + dt.timedelta(days=9, seconds=-serial))
        return builder.sign(key, hashes.SHA256())

    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
    root = signed(key.public_key(), count + 1).public_bytes(pem).decode()
    entry = {"path": "pki/", "type": "pki", "uuid": "u", "accessor": "pki_1"}
    yield "core/mounts", json.dumps({"entries": [entry]}).encode()
    yield "logical/u/config/key/k", json.dumps({"private_key": private}).encode()
    yield "logical/u/config/issuer/i", json.dumps({"certificate": root, "usage": 14, "version": 1}).encode()
    for serial in range(1, count + 1):
        der = signed(other, serial).public_bytes(serialization.Encoding.DER)
        revocation = {"certificate_bytes": base64.b64encode(der).decode(), "revocation_time": 1_600_000_000}
        yield f"logical/u/certs/{serial:x}", der
        yield f"logical/u/revoked/{serial:x}", json.dumps(revocation).encode()


def test_a_large_crl_is_complete_and_certificates_are_listed_by_expiry(tmp_path):
    count, move = 9000, Move(tmp_path, "bao")
    move.shares_file.write_text("\n".join(write_snapshot(move.snapshot, sorted(large_mount(count)))))
    try:
        move.target.start()
        done = move.command("operator", "import", f"-unseal-keys-file={move.shares_file}", str(move.snapshot))
        assert done.returncode == 0, done.stderr
        assert len(crl_of(move.target, "i")) == count
        listed = move.target.call("LIST", "pki/certs?order=expiry&limit=2")["data"]["keys"]
        assert listed == [serial.to_bytes(2).hex(":") for serial in (count, count - 1)]
    finally:
        move.target.stop()
        move.target.http.close()
        move.source.http.close()
