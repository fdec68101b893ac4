"""Keyrings with known keys, and the barrier's formats computed without its code."""

import hmac
import os
from contextlib import contextmanager
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.storage.barrier.keyring import DataKey, Epoch, Keyring


def key_from(first):
    """Return 32 different bytes, so that a test notices if only some of them are used."""
    return bytes(range(first, first + 32))


NAME_KEY, ROOT_KEY, UNSEAL_KEY = key_from(100), key_from(140), key_from(180)


def keyring_of(*terms, epochs=(), oldest_term=1):
    """Return a keyring whose term n has `key_from(n)`, and began at 100 n nanoseconds."""
    keys = {term: DataKey(key_from(term), 100 * term) for term in terms}
    return Keyring(max(terms), keys, NAME_KEY, tuple(epochs), oldest_term)


def epoch_at(term, *, is_full=False):
    return Epoch(key_from(50 + term), term, 100 * term, is_full, 100 * term + 1, 100 * term + 2)


def full_epoch_at(term):
    return epoch_at(term, is_full=True)


def near_misses(right):
    """Return these bytes with one bit changed in each place, cut short at each place, and extended."""
    changed = [right[:at] + bytes([right[at] ^ 1]) + right[at + 1 :] for at in range(len(right))]
    return [*changed, *(right[:at] for at in range(len(right))), right + b"x"]


@contextmanager
def drawn_from_os():
    """Yield a list that gets each result of `os.urandom`."""
    drawn, urandom = [], os.urandom
    with patch.object(os, "urandom", lambda size: drawn.append(urandom(size)) or drawn[-1]):
        yield drawn


def hkdf(secret, info, salt=b""):
    """Return 32 bytes of HKDF-SHA256 (RFC 5869)."""
    return hmac.digest(hmac.digest(salt, secret, "sha256"), info + b"\1", "sha256")


def unwrapped(key, purpose, wrapped):
    """Undo `wrap`."""
    assert wrapped[0] == 1
    return AESGCM(key).decrypt(wrapped[1:13], wrapped[13:], purpose)


def unwrapped_with(private_bytes, purpose, wrapped, secret=b""):
    """Undo `wrap_for`."""
    private_key, sender = X25519PrivateKey.from_private_bytes(private_bytes), wrapped[:32]
    shared = private_key.exchange(X25519PublicKey.from_public_bytes(sender))
    info = b"conclave locked root key v1" + sender + private_key.public_key().public_bytes_raw()
    return unwrapped(hkdf(shared, info, secret), purpose, wrapped[32:])
