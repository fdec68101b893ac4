"""Keeps an external key from revealing or forging what a seal has encrypted with the same key. Pure. See ADR 0050.

No node knows the keys of all seals: retired ones open old backups, and other clusters share the holder. But every seal
encrypts a value of the same form. Users' values of that form get a suffix before they go to the holder, and one without
the suffix is never returned. Both plugins use authenticated encryption or OAEP, so nobody can add it to a ciphertext.
"""

import re
from typing import Final
from urllib.parse import quote

from conclave.system.external_keys.calls import KeySettings
from conclave.system.external_keys.settings import Settings, shown

SUFFIX: Final = b";conclave-data-1"
_SEALED: Final = re.compile(rb'.{32}|\["[A-Za-z0-9+/]{43}="\]', re.DOTALL)
"""A key of 256 bits; Vault and OpenBao also store their root key as JSON."""
_SEALED_BYTES: Final = (32, 48)
_LOCATION: Final = ("address", "tls_server_name", "namespace", "mount_path", "lib", "slot", "serial", "token_label")


def may_be_sealed(plaintext: bytes) -> bool:
    """Whether a value has the form of those that seals encrypt."""
    return _SEALED.fullmatch(plaintext) is not None


def has_suffix(plaintext: bytes) -> bool:
    """Whether it is such a value with one or more suffixes. Encryption adds one more, so that decryption can remove one."""
    return any(
        may_be_sealed(plaintext[:length])
        and plaintext[length:] == SUFFIX * max((len(plaintext) - length) // len(SUFFIX), 1)
        for length in _SEALED_BYTES
    )


def key_location(settings: Settings, key: KeySettings) -> str:
    """Return a key's entry for `non_seal_keys`. It has each field that selects the key, because the API can change them."""
    fields = shown(settings) | shown(key)
    names = (*_LOCATION, "name", "label", "id")
    return ";".join(f"{name}={quote(fields[name], safe=':/')}" for name in names if fields.get(name))
