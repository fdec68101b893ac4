"""conclave/crypto/drbg.py, and the routes with a choice of randomness."""

import base64
import hashlib

import pytest

from conclave.crypto.drbg import GENERATE_BYTES_MAX, hmac_drbg
from conclave.sdk.engine import Response
from tests.clients import client, is_done, rejection
from tests.support.fakes import data_of

POLICY = 'length = 8\nrule "charset" { charset = "abc" }'


def test_it_gives_the_published_nonce_of_deterministic_ecdsa() -> None:
    """RFC 6979, A.2.5: k for P-256, SHA-256 and the message "sample" is the first output of this generator."""
    key = bytes.fromhex("C9AFA9D845BA75166B5C215767B1D6934E50C3DB36E89B127B8A622B120F6721")

    output = hmac_drbg(key + hashlib.sha256(b"sample").digest(), 32)

    assert output.hex().upper() == "A6E3C57DD01ABE90086538398355DD4C3B17AA873382B0F24D6129493D8AAD60"


@pytest.mark.parametrize(("drbg", "count"), [("auto", 5), ("hmacdrbg", GENERATE_BYTES_MAX + 1)])
def test_random_bytes_can_come_from_it(drbg: str, count: int) -> None:
    with client() as vault:
        told = {data_of(vault.write("sys/tools/random", {"drbg": drbg, "bytes": count}))["random_bytes"] for _ in "ab"}

        assert [len(base64.b64decode(each)) for each in told] == [count, count]
        assert "invalid setting for drbg" in rejection(vault.write("sys/tools/random", {"drbg": "other"}))


def test_a_password_policy_names_the_platform_as_its_source_or_none() -> None:
    with client() as vault:
        path = "sys/policies/password/p"

        assert is_done(vault.write(path, {"policy": POLICY, "entropy_source": "platform"}))

        assert vault.data(path) == {"policy": POLICY, "entropy_source": "platform"}
        assert len(vault.data(f"{path}/generate")["password"]) == 8
        for source in ("seal", "other"):
            assert "unsupported entropy source" in rejection(
                vault.write(path, {"policy": POLICY, "entropy_source": source})
            )


def test_random_bytes_from_the_seal_come_with_a_warning() -> None:
    with client() as vault:
        outcome = vault.write("sys/tools/random/seal")

        assert isinstance(outcome, Response)
        assert "using platform entropy source" in outcome.warnings[0]
