"""Keys of type external-key, with a holder in memory."""

import base64

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from conclave.engines.transit import external
from conclave.engines.transit.keyset import Key, KeyVersion
from conclave.engines.transit.primitives import KEY_TYPES
from tests.clients import client, rejection
from tests.support.external_keys import linked_key
from tests.support.fakes import data_of

NEW = {"type": "external-key", "external_key_ref": "hsm:aes"}
LINKS = "sys/external-keys/configs/hsm/keys"
DIGEST = "A" * 43 + "="


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/t", {"type": "transit"})
        add(vault, "aes", bytes(32))
        add(vault, "ec", ec.generate_private_key(ec.SECP256R1()))
        yield vault


def add(vault, name, key):
    holder = vault.run(linked_key(vault.fake, f"hsm:{name}", key, "t"))
    call(vault, f"keys/{name}", type="external-key", external_key_ref=f"hsm:{name}")
    return holder


def call(vault, path, **fields):
    return data_of(vault.write(f"t/{path}", fields))


def test_data_moves_to_a_new_version_and_trimming_frees_the_old_key(vault):
    made = call(vault, "datakey/plaintext/aes", associated_data="YQ==")
    vault.run(linked_key(vault.fake, "hsm:next", b"n" * 32, "t"))
    assert call(vault, "keys/aes/rotate", external_key_ref="hsm:next")["keys"] == {"1": "hsm:aes", "2": "hsm:next"}
    moved = call(vault, "rewrap/aes", ciphertext=made["ciphertext"], associated_data="YQ==")["ciphertext"]
    assert "t/" in rejection(vault.delete(f"{LINKS}/aes"))

    call(vault, "keys/aes/config", min_decryption_version=2, min_encryption_version=2)
    call(vault, "keys/aes/trim", min_available_version=2)
    vault.delete(f"{LINKS}/aes")

    assert vault.keys(LINKS) == ["ec", "next"]
    assert call(vault, "decrypt/aes", ciphertext=moved, associated_data="YQ==")["plaintext"] == made["plaintext"]
    assert "too old" in rejection(vault.write("t/decrypt/aes", {"ciphertext": made["ciphertext"]}))
    assert "plaintext" not in call(vault, "datakey/wrapped/aes")


def test_each_item_of_a_batch_has_its_own_result(vault):
    (sealed,) = call(vault, "encrypt/aes", batch_input=[{"plaintext": "aGk=", "reference": "a"}])["batch_results"]
    items = [{"ciphertext": "x"}, sealed | {"associated_data": "YQ=="}, sealed]

    response = vault.write("t/decrypt/aes", {"batch_input": items, "partial_failure_response_code": 207})

    *failed, opened = data_of(response)["batch_results"]
    assert (response.status, opened) == (207, {"plaintext": "aGk=", "reference": "a"})
    assert [sorted(each) for each in failed] == [["error", "plaintext", "reference"]] * 2


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("ecdsa-p256", {"prehashed": True}),
        ("ecdsa-p384", {"marshaling_algorithm": "jws", "hash_algorithm": "sha2-384"}),
        ("rsa-2048", {}),
        ("rsa-2048", {"salt_length": "20"}),
        ("rsa-2048", {"signature_algorithm": "pkcs1v15", "hash_algorithm": "none", "prehashed": True}),
        ("ed25519", {}),
        ("mldsa-44", {}),
    ],
)
def test_signatures_are_those_of_an_internal_key_and_verify_without_the_holder(vault, kind, options):
    generate = KEY_TYPES[kind].generate
    assert generate
    holder = add(vault, "k", generate())
    signature = call(vault, "sign/k", input=DIGEST, **options)["signature"]
    holder.is_down = True
    public = vault.data("t/export/public-key/k", query={"format": "pem"})["keys"]["1"]
    vault.write("t/keys/internal/import", {"type": kind, "public_key": public})

    for name in ("k", "internal"):
        assert call(vault, f"verify/{name}", input=DIGEST, signature=signature, **options)["valid"]
        assert not call(vault, f"verify/{name}", input="B" + DIGEST[1:], signature=signature, **options)["valid"]
    assert rejection(vault.write("t/sign/k", {"batch_input": [{"input": DIGEST}]})).startswith("HolderFailed")


def test_a_key_that_was_swapped_at_the_holder_signs_nothing(vault):
    add(vault, "k", ec.generate_private_key(ec.SECP256R1())).keys["k"] = ec.generate_private_key(ec.SECP256R1())

    assert rejection(vault.write("t/sign/k", {"input": DIGEST})).startswith("HolderFailed")


def test_another_mount_needs_its_own_grant(vault):
    vault.write("sys/mounts/other", {"type": "transit"})

    assert "missing grant" in rejection(vault.write("other/keys/k", NEW))


def backup(kind):
    key = Key("restored", kind, {1: KeyVersion(0, bytes(32), bytes(32), external_ref="hsm:aes")}, is_exportable=True)
    return {"backup": base64.b64encode(b"\1" + msgspec.msgpack.encode(key)).decode()}


SETTINGS = {"exportable": True, "allow_plaintext_backup": True, "auto_rotate_period": "2h"}


@pytest.mark.parametrize(
    ("path", "fields", "message"),
    [
        *(("keys/new", {**NEW, name: value}, name) for name, value in SETTINGS.items()),
        *(("keys/aes/config", {name: value}, name) for name, value in SETTINGS.items()),
        ("keys/new", {**NEW, "derived": True}, "derivation"),
        ("keys/new", {**NEW, "convergent_encryption": True}, "convergent"),
        ("keys/new", {"type": "external-key"}, "must provide external_key_ref"),
        ("keys/new", {"external_key_ref": "hsm:aes"}, "must provide type"),
        ("keys/own", NEW, "already exists"),
        ("keys/own/rotate", {"external_key_ref": "hsm:aes"}, "must provide type"),
        ("keys/aes/rotate", {}, "must provide external_key_ref"),
        ("keys/new/import", {"type": "external-key"}, "key type"),
        ("keys/aes/import_version", {}, "imported key"),
        ("keys/ec/csr", {}, "not supported"),
        ("keys/ec/set-certificate", {"certificate_chain": "x"}, "not supported"),
        ("derive-key/new", {"base_key_name": "ec", "peer_public_key": "x"}, "does not support"),
        ("encrypt/new", {"type": "external-key", "plaintext": ""}, "keys/NAME"),
        ("encrypt/ec", {"plaintext": ""}, "does not support encryption"),
        ("encrypt/aes", {"plaintext": "", "padding_scheme": "pkcs1v15"}, "oaep"),
        ("encrypt/aes", {"batch_input": [{"plaintext": ""}] * (external.ITEMS_MAX + 1)}, "at most"),
        ("encrypt/aes", {"plaintext": "A" * external.BODY_BYTES_MAX}, "at most"),
        ("sign/aes", {}, "does not support signing"),
        ("sign/ec", {"input": "aGk=", "prehashed": True}, "32 bytes"),
        ("verify/aes", {"signature": "vault:v1:aGk="}, "does not support signing"),
        ("restore", backup("external-key"), "not supported"),
        ("restore", backup("aes256-gcm96"), "corrupt"),
        ("backup/aes", None, "not supported"),
        ("export/hmac-key/aes", None, "not exportable"),
        ("export/public-key/aes", None, "no stored public key"),
        ("export/certificate-chain/ec", None, "certificate chain"),
        ("byok-export/own/aes", None, "not exportable"),
        ("byok-export/ec/own", None, "must be an RSA key"),
    ],
)
def test_what_an_external_key_cannot_do_is_a_bad_request(vault, path, fields, message):
    call(vault, "keys/own", exportable=True)

    said = rejection(vault.read(f"t/{path}") if fields is None else vault.write(f"t/{path}", fields))

    assert said.startswith("InvalidRequest")
    assert message in said


@pytest.mark.parametrize("path", ["keys/new", "keys/ec/rotate", "keys/aes/rotate"])
def test_only_a_client_that_may_grant_a_key_can_give_it_a_second_name(vault, path):
    vault.write("sys/policies/acl/p", {"policy": 'path "t/*" { capabilities = ["create", "update"] }'})
    token = vault.new_token(policies=["p"]).client_token

    assert "needs the right to grant it" in rejection(vault.write(f"t/{path}", NEW, token=token))
    assert "can decrypt and sign for the other" in str(vault.write(f"t/{path}", NEW).warnings)
