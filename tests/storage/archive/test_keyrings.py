"""Only a paired secondary opens its keyring, and only its primary makes one."""

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import structs

from conclave.storage.archive.keyrings import encrypt_keyrings, keyring_in
from conclave.storage.errors import WrongKey
from tests.storage.archive.test_segment import KEYRING, first

PRIVATE, SECRET, OTHER = b"p" * 32, b"s" * 32, b"o" * 32
PUBLIC = X25519PrivateKey.from_private_bytes(PRIVATE).public_key().public_bytes_raw()
HEADER = structs.replace(first([]).header, keyrings=encrypt_keyrings(KEYRING, [(PUBLIC, SECRET)]))


def test_a_keyring_is_found_only_for_its_pairing():
    assert keyring_in(HEADER, PRIVATE, SECRET) == KEYRING
    assert keyring_in(HEADER, PRIVATE, OTHER) is None
    assert keyring_in(first([]).header, PRIVATE, SECRET) is None


def test_the_secret_alone_opens_no_keyring():
    with pytest.raises(WrongKey):
        keyring_in(HEADER, OTHER, SECRET)


def test_the_public_key_alone_makes_no_keyring():
    for forged in (b"", bytes(99), *encrypt_keyrings(KEYRING, [(PUBLIC, OTHER)]).values()):
        with pytest.raises(WrongKey):
            keyring_in(structs.replace(HEADER, keyrings=dict.fromkeys(HEADER.keyrings, forged)), PRIVATE, SECRET)
