"""`seal "static"`: an automatic seal that encrypts the unseal key with AES-256-GCM, under a key from the configuration.

Each key has an id that the operator chooses, and the id is stored with the ciphertext. To rotate, the operator sets a new
current key, and keeps the old one as `previous_key`. Each decryption reads its key's file again, so a wrong file can be
corrected without a restart.
"""

import base64
import contextlib
import re
from typing import Final

from conclave.config.seals import StaticSeal
from conclave.formats.text import TextError, decode_text, one_word
from conclave.sdk.seals import BlockingService, SealFailed, secret_bytes
from conclave.storage.barrier.keyring import KEY_BYTES, unwrap, wrap
from conclave.storage.barrier.seal import StoredKey
from conclave.storage.errors import WrongKey

PURPOSE: Final = b"conclave unseal key under static key"
_MISTYPED_SOURCE: Final = re.compile(r"[.~]*/[a-z0-9_.-]{3,}/[\w./-]+|(file|env):(?!//).*|\$(\{\w+\}|[A-Z0-9_]+)")
"""A path or a variable without `file://` or `env://`, such as `/etc/conclave/key`, `file:key` or `$KEY`.

With 32 or 43 characters, such a text would pass as a raw or a base64 key that anyone can guess.
"""


class StaticKey(BlockingService):
    """The current key, and during a rotation the previous one."""

    def __init__(self, block: StaticSeal) -> None:
        super().__init__(block, block.current_key_id)
        self._block = block
        if bool(block.previous_key) != bool(block.previous_key_id):
            raise SealFailed("set both previous_key and previous_key_id, or neither")
        # Encryption does not read the file again. If somebody replaced its content and kept the id, two keys would be in use
        # under one id. So `_current` changes only to a key that has decrypted the data (`decrypt_blocking`).
        self._current = _read(block.current_key, "current_key")
        if block.previous_key:
            is_same_key = _read(block.previous_key, "previous_key") == self._current
            if is_same_key != (block.previous_key_id == block.current_key_id):
                raise SealFailed("different keys need different ids, and the same key needs the same id")

    def in_public(self, error: SealFailed) -> SealFailed:
        """Show the whole failure in public: it quotes no external system, only the id that the operator chose."""
        return error

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        return self._block.current_key_id, wrap(self._current, PURPOSE, plaintext)

    def key_with_id(self, key_id: str) -> bytes:
        """Read the current or the previous key.

        Raises:
            SealFailed, TextError: neither has this id, or it cannot be read.
        """
        block = self._block
        if key_id == block.current_key_id:
            return _read(block.current_key, "current_key")
        if key_id != block.previous_key_id:
            raise SealFailed(f"the data needs the key with the id {key_id!r}; set it as current or previous key")
        return _read(block.previous_key, "previous_key")

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        key = self.key_with_id(stored.key_id)
        try:
            plaintext = unwrap(key, PURPOSE, stored.ciphertext)
        except WrongKey:
            raise SealFailed(f"the key with the id {stored.key_id!r} is not the one that encrypted the data") from None
        if stored.key_id == self._block.current_key_id:
            self._current = key  # the file may have been corrected since the start
        return plaintext


def _read(value: str, name: str) -> bytes:
    """Return the key that the setting `name` gives. Its `value` is `file://PATH`, `env://NAME`, or the key itself."""
    if _MISTYPED_SOURCE.fullmatch(value):
        raise SealFailed(f"{name} looks like a path or a variable; write file://PATH or env://NAME")
    content = secret_bytes(value)
    if len(content) == KEY_BYTES:
        return content
    with contextlib.suppress(ValueError, TextError):
        key = _decode(one_word(decode_text(content, name)))
        if len(key) == KEY_BYTES:
            return key
    raise SealFailed(f"{name} must be {KEY_BYTES} bytes: raw, in hex or in base64 (openssl rand -hex {KEY_BYTES})")


def _decode(word: str) -> bytes:
    """Decode a key by its length: as raw text, as hex, or else as base64 in either alphabet, with or without padding."""
    if len(word) == KEY_BYTES:
        return word.encode()
    if len(word) == 2 * KEY_BYTES:
        return bytes.fromhex(word)
    return base64.b64decode(word.replace("-", "+").replace("_", "/").rstrip("="), validate=True, padded=False)
