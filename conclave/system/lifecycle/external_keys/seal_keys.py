"""Keeps an external key from revealing or forging what a seal has encrypted with the same key. Pure. See ADR 0050.

An *external key* stays with its *holder*: an HSM, or the transit engine of another server. An automatic seal may use the same
key to encrypt a cluster's unseal key. A user of the external key could then decrypt that unseal key from a backup.

A list of the seals' keys cannot prevent this, because no node knows them all: retired seals still open old backups, and
other clusters share the holder. But every seal encrypts a value of the same form (`_SEALED`). So `service.py` goes by the
plaintext:

* A user's value of that form gets a suffix before the holder encrypts it, and loses the suffix after the decryption.
* A decrypted value of that form without the suffix is never returned, because a seal may have encrypted it.

Both kinds of holders use authenticated encryption or OAEP, so nobody can add the suffix to an existing ciphertext. The
configuration's `non_seal_keys` exempts keys that no seal has ever used.

A seal may also encrypt through a transit key of another cluster that is itself an external key. Its unseal key then has a
suffix, too. So each *owner*, such as one version of a transit key, has a suffix of its own, and gets only values with that
one.
"""

import re
from hashlib import blake2b
from typing import Final
from urllib.parse import quote

from conclave.system.lifecycle.external_keys.calls import KeySettings
from conclave.system.lifecycle.external_keys.settings import Settings, shown

SUFFIX_BYTES: Final = 32
_LABEL: Final = b";conclave-data-1"
_SEALED: Final = re.compile(rb'.{32}|\["[A-Za-z0-9+/]{43}="\]', re.DOTALL)
"""A key of 256 bits; Vault and OpenBao also store their root key as JSON."""
_SUFFIXED: Final = re.compile(rb"(?:%b)(?:%b.{16})+" % (_SEALED.pattern, _LABEL), re.DOTALL)
"""Such a key with one or more suffixes. Each is `_LABEL` and 16 bytes of a hash of the owner."""
_LOCATION: Final = ("address", "tls_server_name", "namespace", "mount_path", "lib", "slot", "serial", "token_label")


def may_be_sealed(plaintext: bytes) -> bool:
    """Whether a value has the form of those that seals encrypt."""
    return _SEALED.fullmatch(plaintext) is not None


def has_suffix(plaintext: bytes) -> bool:
    """Whether a value has the seals' form, followed by one or more suffixes.

    Decryption removes one suffix from such a value. So if a user's own value looks like this, encryption must add another.
    """
    return _SUFFIXED.fullmatch(plaintext) is not None


def suffix_of(owner: bytes) -> bytes:
    """Return the suffix of an owner; `owner` is a random secret that it has stored."""
    return _LABEL + blake2b(owner, digest_size=SUFFIX_BYTES - len(_LABEL), person=_LABEL).digest()


def key_location(settings: Settings, key: KeySettings) -> str:
    """Return a key's entry for `non_seal_keys`. It has each field that selects the key, because the API can change them."""
    fields = shown(settings) | shown(key)
    names = (*_LOCATION, "name", "label", "id")
    return ";".join(f"{name}={quote(fields[name], safe=':/')}" for name in names if fields.get(name))
