"""The quick check of RSA keys rejects corrupt ones."""

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from conclave.crypto.private_keys import check_rsa

NUMBERS = rsa.generate_private_key(65537, 2048).private_numbers()


def key_of(p: int, q: int, corrupt: str = "") -> rsa.RSAPrivateKey:
    d = rsa.rsa_recover_private_exponent(65537, p, q)
    parts = {"p": p, "q": q, "d": d, "dmp1": d % (p - 1), "dmq1": d % (q - 1), "iqmp": pow(q, -1, p)}
    parts = {name: value + 2 * (name == corrupt) for name, value in parts.items()}
    numbers = rsa.RSAPrivateNumbers(**parts, public_numbers=rsa.RSAPublicNumbers(65537, p * q))
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)


@pytest.mark.parametrize("corrupt", ["d", "dmp1", "dmq1", "iqmp"])
def test_a_changed_number_is_found(corrupt: str) -> None:
    check_rsa(key_of(NUMBERS.p, NUMBERS.q))

    with pytest.raises(ValueError, match="do not match"):
        check_rsa(key_of(NUMBERS.p, NUMBERS.q, corrupt))


def test_a_factor_that_is_no_prime_is_found() -> None:
    with pytest.raises(ValueError, match="invalid signatures"):
        check_rsa(key_of(NUMBERS.p, (2**521 - 1) * (2**607 - 1)))
