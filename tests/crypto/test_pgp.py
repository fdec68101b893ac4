"""The forms of public keys, and the keys that are rejected. GnuPG 2.2 made the files in vectors/pgp."""

import base64
from collections.abc import Callable
from pathlib import Path

import pytest

from conclave.crypto.pgp import encryption
from conclave.crypto.pgp.encryption import encrypt
from conclave.crypto.pgp.keys import PgpError, binary_key
from tests.support.pgp_holders import Holder

HOLDER = Holder()
BINARY, ARMORED = bytes(HOLDER.certificate), str(HOLDER.certificate)


def made_by_gpg(name: str) -> str:
    return (Path(__file__).parents[1] / "vectors" / "pgp" / f"{name}.asc").read_text(encoding="ascii")


FORMS = {
    "binary": BINARY,
    "base64 in lines": base64.encodebytes(BINARY),
    "armored": ARMORED.encode(),
    "armored in base64": base64.b64encode(ARMORED.encode()),
    "saved on Windows": ("\ufeff" + ARMORED.replace("\n", "\r\n")).encode(),
    "saved by PowerShell": ARMORED.encode("utf-16"),
    "indented in a mail": ("Here it is:\n" + ARMORED.replace("\n", "\n  ") + "Regards").encode(),
}
NO_KEYS = {
    "empty": (b"", "not a PGP public key"),
    "ssh": (b"ssh-ed25519 AAAA", "not a PGP public key"),
    "image": (b"\x89PNG\r\n\x1a\n\0", "not a PGP public key"),
    "private": (bytes(HOLDER.secret), "private key"),
    "private, armored": (str(HOLDER.secret).encode(), "private key"),
    "two": (2 * ARMORED.encode(), "several keys"),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_key_is_read_in_any_form(form: str) -> None:
    assert binary_key(FORMS[form]) == BINARY


@pytest.mark.parametrize("kind", NO_KEYS)
def test_other_content_is_rejected_with_the_cause(kind: str) -> None:
    content, reason = NO_KEYS[kind]

    with pytest.raises(PgpError, match=reason):
        binary_key(content)


def test_each_text_is_encrypted_for_its_own_key() -> None:
    other = Holder()

    first, second, old = encrypt([HOLDER.key, str(other.certificate), made_by_gpg("sha1-signed")], ["a", "b", "c"])

    assert HOLDER.decrypt(base64.b64encode(first.message).decode()) == "a"
    assert other.decrypt(base64.b64encode(second.message).decode()) == "b"
    assert (first.fingerprint, second.fingerprint) == (HOLDER.fingerprint, other.fingerprint)
    assert old.message


def revoked() -> bytes:
    return BINARY + bytes(HOLDER.certificate.revoke(HOLDER.secret.certifier()))


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        (lambda: made_by_gpg("expired"), "expired"),
        (lambda: made_by_gpg("expired-subkey"), "expired"),
        (lambda: made_by_gpg("signing-only"), "no valid key for encryption"),
        (lambda: made_by_gpg("brainpool"), "Curve25519, NIST P-256, P-384 and P-521"),
        (lambda: made_by_gpg("rsa-1024"), "at least 2048 bits"),
        (lambda: base64.b64encode(BINARY[:20]).decode(), "corrupt"),
        (lambda: base64.b64encode(BINARY + bytes(Holder().certificate)).decode(), "several keys"),
        (lambda: base64.b64encode(revoked()).decode(), "revoked"),
        (lambda: "A" * (encryption.KEY_CHARACTERS_MAX + 1), "export-minimal"),
    ],
)
def test_an_unusable_key_is_rejected_with_its_position(key: Callable[[], str], reason: str) -> None:
    with pytest.raises(PgpError, match=f"^key 2: .*{reason}"):
        encrypt([HOLDER.key, key()], ["a", "b"])


def test_keys_that_take_too_long_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "SECONDS_MAX", 0)

    with pytest.raises(PgpError, match="too much time"):
        encrypt([HOLDER.key], ["a"])
