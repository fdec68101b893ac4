"""passwords. Other primitives are held by the engines' tests and by published vectors."""

import pytest

from conclave.crypto.primitives import PASSWORD_BYTES_MAX, hash_password, password_fits


@pytest.mark.parametrize("more", ["x", "\0"])
def test_a_password_counts_to_its_last_byte(more: str) -> None:
    password = "é" * (PASSWORD_BYTES_MAX // 2 - 1) + "\0x"
    hashed = hash_password(password)

    assert password_fits(password, hashed)
    assert not password_fits(password[:-1], hashed)
    assert not password_fits(password[:-2], hashed)
    assert not password_fits(password + more, hashed)
