"""What the seal and external keys share of PKCS #11: finding a token, and encryption. It needs the extra `pkcs11`."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any, Final

import pkcs11
from pkcs11 import MGF, Mechanism

GCM: Final = "gcm"
"""The method of AES keys. That of an RSA key is the name of OAEP's hash."""
HASHES: Final = {
    "sha1": (Mechanism.SHA_1, MGF.SHA1),
    "sha224": (Mechanism.SHA224, MGF.SHA224),
    "sha256": (Mechanism.SHA256, MGF.SHA256),
    "sha384": (Mechanism.SHA384, MGF.SHA384),
    "sha512": (Mechanism.SHA512, MGF.SHA512),
}
_NONCE_BYTES: Final = 12


@contextlib.contextmanager
def found_token(path: str, slot: int | None, label: str, serial: str = "") -> Iterator[Any]:
    """Initialise a library, and yield the first token that fits; raises `NoSuchToken` if none does."""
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


def encrypted(key: Any, method: str, plaintext: bytes, associated_data: bytes = b"") -> bytes:
    """Return the ciphertext; with AES, between its nonce and its tag."""
    nonce = os.urandom(_NONCE_BYTES) if method == GCM else b""
    return nonce + bytes(key.encrypt(plaintext, **_parameters(method, nonce, associated_data)))


def decrypted(key: Any, method: str, ciphertext: bytes, associated_data: bytes = b"") -> bytes:
    """Return the plaintext of a result of `encrypted`."""
    start = _NONCE_BYTES if method == GCM else 0
    return bytes(key.decrypt(ciphertext[start:], **_parameters(method, ciphertext[:start], associated_data)))


def _parameters(method: str, nonce: bytes, associated_data: bytes) -> dict[str, Any]:
    if method == GCM:
        return {"mechanism": Mechanism.AES_GCM, "mechanism_param": pkcs11.GCMParams(nonce, associated_data or None)}
    return {"mechanism": Mechanism.RSA_PKCS_OAEP, "mechanism_param": (*HASHES[method], None)}
