"""Decrypts the records in a snapshot of Vault or OpenBao (the *source*), for an import.

The source's seal decrypts the root key, the root key decrypts the keyring, and the keyring's keys decrypt the records. A
namespace with its own seal has the same chain. Each key of a keyring has a number, its *term*.

A *blob* is a value that a seal has encrypted. A *barrier value* is one that a key of the keyring has encrypted: term (4
bytes, big endian), version (1), nonce (12), AES-256-GCM ciphertext and tag. Version 2 has its path as associated data.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final, Protocol

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Meta, Struct

from conclave.formats.protobuf import DecodeError, message
from conclave.migration.errors import Unreadable, damaged
from conclave.storage.barrier.keyring import NONCE_BYTES
from conclave.storage.barrier.shamir import SHARES_MAX

SEAL_CONFIG: Final = "core/seal-config"
ROOT_KEY: Final = "core/hsm/barrier-unseal-keys"
KEYRING: Final = "core/keyring"
SHAMIR: Final = "shamir"

# The parts of a barrier value.
_TERM_BYTES: Final = 4
_VERSION_AT: Final = _TERM_BYTES
_NONCE_AT: Final = _VERSION_AT + 1
_CIPHERTEXT_AT: Final = _NONCE_AT + NONCE_BYTES
_VERSION_WITHOUT_PATH: Final = 1
_VERSION_WITH_PATH: Final = 2

# The protobuf messages in which the source stores a blob; each field has its number and its type.
_KeyInfo: Final = message("KeyInfo", mechanism=(1, int), key_id=(3, str), wrapped_key=(5, bytes))
_Blob: Final = message("Blob", ciphertext=(1, bytes), iv=(2, bytes), key=(5, _KeyInfo))


class Blob(Struct, frozen=True):
    """A value that a seal has encrypted. The meaning of the fields depends on the seal's type; see `seals.py`."""

    ciphertext: bytes
    iv: bytes
    mechanism: int
    key_id: str
    wrapped_key: bytes


class Seal(Protocol):
    """The source's seal: an unseal key, or a key service."""

    def open(self, blob: Blob) -> bytes | None:
        """Return the plaintext; None if the key does not fit.

        Raises:
            Unreadable: a key service fails.
        """

    @property
    def mismatch(self) -> str:
        """The message for the operator if `open` returns None for the root key."""


class SealConfig(Struct, frozen=True):
    """The source's record `SEAL_CONFIG`. With an automatic seal, `shares` and `threshold` have no meaning."""

    type: Annotated[str, Meta(pattern=r"^[\w-]{0,40}\Z")] = SHAMIR
    shares: Annotated[int, Meta(ge=0, le=SHARES_MAX)] = msgspec.field(default=0, name="secret_shares")
    threshold: Annotated[int, Meta(ge=0, le=SHARES_MAX)] = msgspec.field(default=0, name="secret_threshold")

    def __post_init__(self) -> None:
        if self.has_shares and not 1 <= self.threshold <= self.shares:
            raise ValueError("impossible threshold")

    @property
    def has_shares(self) -> bool:
        return self.type in (SHAMIR, "")


class _Term(Struct, frozen=True, rename="pascal"):
    term: Annotated[int, Meta(ge=0, lt=1 << 32)]
    value: bytes


class _Terms(Struct, frozen=True, rename="pascal"):
    """The keyring without the root key, which its record also holds."""

    keys: list[_Term]
    rotation_config: dict[str, int | bool] | None = None


class Keyring:
    """Decrypts the records of the root namespace, or of one with its own seal.

    Args:
        root_keys: the plaintext of the record `ROOT_KEY`: a JSON list, whose first item is the root key.
        stored: the encrypted records by path. The keyring is the one at `prefix + KEYRING`.
    """

    def __init__(self, root_keys: bytes, stored: Mapping[str, bytes], prefix: str = "") -> None:
        path = prefix + KEYRING
        root_key = next(iter(parsed(root_keys, list[bytes], ROOT_KEY)), b"")
        keyring_json = _decrypt(_cipher(root_key), path, required(stored, path))
        self._terms = parsed(keyring_json, _Terms, KEYRING)
        self._ciphers = {each.term.to_bytes(_TERM_BYTES): _cipher(each.value) for each in self._terms.keys}

    def encode(self) -> bytes:
        """Return the terms, their keys and the settings of their rotation as JSON, in the form of the source's record."""
        return msgspec.json.encode(self._terms)

    def decrypt(self, path: str, value: bytes) -> bytes:
        """Return the plaintext of a barrier value.

        Raises:
            Unreadable: no key of the keyring has encrypted it for this path.
        """
        return _decrypt(self._ciphers.get(value[:_TERM_BYTES]), path, value)


def _decrypt(cipher: AESGCM | None, path: str, value: bytes) -> bytes:
    if cipher is None or len(value) <= _CIPHERTEXT_AT:
        raise _undecryptable(path)
    version = value[_VERSION_AT]
    if version not in (_VERSION_WITHOUT_PATH, _VERSION_WITH_PATH):
        raise _undecryptable(path)
    associated = path.encode() if version == _VERSION_WITH_PATH else None
    try:
        return cipher.decrypt(value[_NONCE_AT:_CIPHERTEXT_AT], value[_CIPHERTEXT_AT:], associated)
    except InvalidTag:
        raise _undecryptable(path) from None


def _undecryptable(path: str) -> Unreadable:
    start = "/".join(path.split("/")[:2])  # The rest of the path may be confidential, such as the name of a secret.
    return damaged(f"a record in {start[:80]} does not decrypt")


def _cipher(key: bytes) -> AESGCM:
    try:
        return AESGCM(key)
    except ValueError:
        raise damaged("one of its keys has a wrong length") from None


def aes_gcm_open(key: bytes, nonce: bytes, ciphertext: bytes) -> bytes | None:
    """Decrypt the content of a blob; None if the key does not fit."""
    try:
        return AESGCM(key).decrypt(nonce, ciphertext, None) if len(nonce) == NONCE_BYTES else None
    except InvalidTag, ValueError:
        return None


def blob_of(encoded: bytes) -> Blob:
    """Decode a stored blob, or raise `Unreadable`."""
    try:
        blob: Any = _Blob.FromString(encoded)
    except DecodeError, UnicodeDecodeError:
        raise damaged("a value of its seal is invalid") from None
    return Blob(blob.ciphertext, blob.iv, blob.key.mechanism, blob.key.key_id, blob.key.wrapped_key)


def required(stored: Mapping[str, bytes], path: str) -> bytes:
    if path not in stored:
        raise damaged(f"it has no record {path}")
    return stored[path]


def parsed[T](content: bytes, kind: type[T], name: str) -> T:
    """Decode the JSON of the record `name`, or raise `Unreadable`. The decoder's message is dropped: it may quote a key."""
    try:
        return msgspec.json.decode(content, type=kind)
    except ValueError, RecursionError:
        raise damaged(f"its record {name} is invalid") from None
