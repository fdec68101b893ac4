"""The shortcuts in the tests' own process hide nothing that tests check."""

import os

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa


def test_generated_rsa_keys_all_differ():
    keys = [rsa.generate_private_key(65537, 1024) for _ in range(50)]

    assert len({key.public_key().public_numbers().n for key in keys}) == 50


def test_generated_rsa_keys_have_their_size_and_pass_the_check_of_the_library():
    keys = [rsa.generate_private_key(65537, 1024) for _ in range(6)]

    assert {key.private_numbers().private_key().key_size for key in keys} == {1024}


def test_the_sync_of_a_bad_descriptor_fails():
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fsync(1 << 30)
