"""The keys that a cluster had before stay published, so that their tokens stay valid."""

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from conclave.engines.kubernetes_signer.external_keys import EXTERNAL_KEYS_MAX
from conclave.sdk.key_pairs import url_base64
from tests.clients import rejection
from tests.engines.kubernetes_signer.signer import MOUNT
from tests.support.identity_provider import CURVE, EDWARDS, RSA, pem

PRIVATE = RSA.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()


def key_id(key):
    der = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return url_base64(hashlib.sha256(der).digest())


def new_keys(count):
    return "".join(pem(ec.generate_private_key(ec.SECP256R1())) for _ in range(count))


def test_all_keys_of_a_file_are_published_outside_the_discovery(signer):
    signer.write("external-keys/old", public_key=pem(RSA) + pem(CURVE))

    shown = [
        (key["key_id"], key["algorithm"], key["state"], key["exclude_from_oidc_discovery"])
        for key in signer.published()
    ]
    assert shown[1:] == [(key_id(RSA), "RS256", "external", True), (key_id(CURVE), "ES256", "external", True)]
    assert signer.read("external-keys/old")["key_ids"] == [key_id(RSA), key_id(CURVE)]
    assert signer.vault.keys(f"{MOUNT}/external-keys") == ["old"]


@pytest.mark.parametrize(
    "text",
    [
        "\ufeff" + pem(RSA).replace("\n", "\r\n"),
        "# the old key\n  " + pem(RSA).replace("\n", "\n  "),
        pem(RSA).replace("\n", "\\n"),
        pem(RSA) * 2,
        RSA.public_key().public_bytes(Encoding.PEM, PublicFormat.PKCS1).decode(),
    ],
    ids=["windows", "indented", "one line", "twice", "pkcs1"],
)
def test_other_forms_give_the_same_key(signer, text):
    signer.write("external-keys/old", public_key=text)

    assert signer.read("external-keys/old")["public_key"] == pem(RSA)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (None, "empty"),
        ("junk", "contains no public key"),
        (PRIVATE, "contains a private key"),
        (pem(RSA) + PRIVATE, "contains a private key"),
        (pem(RSA) + pem(CURVE)[:-30], "truncated"),
        (pem(RSA) + pem(EDWARDS), "object 2: Kubernetes supports only"),
        ("-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----", "object 1"),
    ],
    ids=["none", "junk", "private", "both", "truncated", "ed25519", "corrupt"],
)
def test_other_text_is_rejected_without_being_repeated(signer, text, message):
    rejected = signer.rejected("external-keys/old", public_key=text)

    assert message in rejected
    assert PRIVATE.splitlines()[1] not in rejected
    assert rejection(signer.vault.read(f"{MOUNT}/external-keys/old")) == "NotFound"


def test_a_key_is_published_until_it_expires(signer):
    signer.write("external-keys/old", public_key=pem(RSA), ttl="1h")
    signer.vault.pass_time(3599)
    assert key_id(RSA) in signer.states()

    signer.vault.pass_time(2)

    assert key_id(RSA) not in signer.states()
    assert signer.read("external-keys/old")["published"] is False
    assert "have expired" in signer.write("external-keys/old", public_key=pem(RSA)).warnings[0]
    signer.write("external-keys/old", ttl=0)
    assert key_id(RSA) in signer.states()


def test_a_deleted_key_is_not_published(signer):
    signer.write("external-keys/old", public_key=pem(RSA))

    signer.vault.delete(f"{MOUNT}/external-keys/old")

    assert list(signer.states().values()) == ["signing"]


def test_a_key_is_listed_once_and_an_own_key_stays_usable(signer):
    signer.write("external-keys/a", public_key=signer.published()[0]["public_key"] + pem(RSA))
    signer.write("external-keys/b", public_key=pem(RSA))

    assert [key["state"] for key in signer.published()] == ["signing", "external"]


def test_the_number_of_keys_is_limited(signer):
    signer.write("external-keys/a", public_key=new_keys(EXTERNAL_KEYS_MAX))

    assert "at most" in signer.rejected("external-keys/b", public_key=pem(RSA))
    assert "at most" in signer.rejected("external-keys/a", public_key=new_keys(EXTERNAL_KEYS_MAX + 1))
