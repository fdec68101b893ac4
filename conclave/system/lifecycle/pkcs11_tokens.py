"""The PKCS #11 code that the seal and external keys share: finding tokens and keys, and encryption.

In PKCS #11, a *token* is a device that holds keys, such as an HSM. It sits in a numbered *slot*, and is reached through its
vendor's *library*. A *method* here says how a key encrypts: `GCM` for an AES key, or one of `HASHES` for RSA with OAEP.

This module needs the extra `pkcs11`.
"""

import contextlib
import os
from collections.abc import Iterator
from typing import Any, Final

import pkcs11
from pkcs11 import MGF, Attribute, Mechanism, ObjectClass

GCM: Final = "gcm"
HASHES: Final = {
    "sha1": (Mechanism.SHA_1, MGF.SHA1),
    "sha224": (Mechanism.SHA224, MGF.SHA224),
    "sha256": (Mechanism.SHA256, MGF.SHA256),
    "sha384": (Mechanism.SHA384, MGF.SHA384),
    "sha512": (Mechanism.SHA512, MGF.SHA512),
}
"""OAEP's hash and its mask generation function, by the name of the hash."""
_NONCE_BYTES: Final = 12


@contextlib.contextmanager
def found_token(path: str, slot: int | None, label: str, serial: str = "") -> Iterator[Any]:
    """Initialise the library at `path`, and yield the first token with this slot, label and serial number.

    A slot of None fits any token, and so does an empty label or serial number.

    Raises:
        NoSuchToken: none fits.
    """
    library = pkcs11.lib(path)
    try:
        yield _token(library, slot, label, serial)
    finally:
        library.finalize()


def _token(library: Any, slot: int | None, label: str, serial: str) -> Any:
    for token in (each.get_token() for each in library.get_slots(token_present=True) if slot in (None, each.slot_id)):
        if label in ("", token.label) and serial.encode() in (b"", token.serial):
            return token
    raise pkcs11.NoSuchToken


def public_half(private: Any) -> Any:
    """Return the public key of a private key."""
    # The search uses label and id, then only the id, then only the label. Some tokens give the two keys different labels, and
    # others give them no id.
    label = attribute(private, Attribute.LABEL)
    key_id = attribute(private, Attribute.ID)
    for names in ({"label": label, "id": key_id}, {"id": key_id}, {"label": label}):
        if all(names.values()):
            with contextlib.suppress(pkcs11.NoSuchKey, pkcs11.MultipleObjectsReturned):
                return private.session.get_key(ObjectClass.PUBLIC_KEY, private.key_type, **names)
    raise pkcs11.NoSuchKey


def attribute(key: Any, name: Attribute) -> Any:
    """Return an optional attribute, or None. Libraries report a missing one with various errors."""
    try:
        return key[name]
    except pkcs11.PKCS11Error:
        return None


def encrypted(key: Any, method: str, plaintext: bytes, associated_data: bytes = b"") -> bytes:
    """Return the ciphertext. With AES, the result is the nonce, the ciphertext and the tag."""
    nonce = os.urandom(_NONCE_BYTES) if method == GCM else b""
    return nonce + bytes(key.encrypt(plaintext, **_parameters(method, nonce, associated_data)))


def decrypted(key: Any, method: str, ciphertext: bytes, associated_data: bytes = b"", *, pin: str | None) -> bytes:
    """Return the plaintext of a result of `encrypted`. `pin` is for a key that wants it at each use."""
    start = _NONCE_BYTES if method == GCM else 0
    return bytes(key.decrypt(ciphertext[start:], pin=pin, **_parameters(method, ciphertext[:start], associated_data)))


def _parameters(method: str, nonce: bytes, associated_data: bytes) -> dict[str, Any]:
    if method == GCM:
        return {"mechanism": Mechanism.AES_GCM, "mechanism_param": pkcs11.GCMParams(nonce, associated_data or None)}
    return {"mechanism": Mechanism.RSA_PKCS_OAEP, "mechanism_param": (*HASHES[method], None)}
