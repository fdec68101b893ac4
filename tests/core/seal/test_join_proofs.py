"""The proof of a joining node."""

import hmac
import random
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis.strategies import integers, text
from msgspec import structs

from conclave.core.seal import join_proofs
from conclave.storage.barrier.seal import unseal_public_key_of
from tests.support.keyrings import ROOT_KEY, hkdf, key_from, near_misses, unwrapped_with

UNSEAL_KEY = b"k" * 32
KEY = join_proofs.JoinKeys(join_proofs.join_key(UNSEAL_KEY), b"r" * 32, unseal_public_key_of(UNSEAL_KEY))
CLAIMS = join_proofs.JoinClaims("127.0.0.1:8211", b"request", b"i" * 16, is_voter=True)


@given(node_id=text(min_size=1, max_size=20), now=integers(0, 2**40))
def test_whoever_holds_the_key_opens_the_challenge_and_proves_it(node_id: str, now: int) -> None:
    challenge = join_proofs.create_challenge(KEY, node_id, now_seconds=now, random=random.Random(0).randbytes)

    response = join_proofs.open_challenge(UNSEAL_KEY, node_id, challenge)

    assert response is not None
    proof = join_proofs.prove(response, CLAIMS)
    assert join_proofs.is_proof(KEY, node_id, proof, CLAIMS, now_seconds=now)
    assert join_proofs.is_proof(KEY, node_id, proof, CLAIMS, now_seconds=now + join_proofs.CHALLENGE_SLOT_SECONDS)
    later = now + 2 * join_proofs.CHALLENGE_SLOT_SECONDS
    assert not join_proofs.is_proof(KEY, node_id, proof, CLAIMS, now_seconds=later)


def test_another_key_another_node_and_a_changed_challenge_open_nothing() -> None:
    challenge = join_proofs.create_challenge(KEY, "n1", now_seconds=0, random=random.Random(0).randbytes)

    assert join_proofs.open_challenge(b"x" * 32, "n1", challenge) is None
    assert join_proofs.open_challenge(UNSEAL_KEY, "n2", challenge) is None
    assert join_proofs.open_challenge(UNSEAL_KEY, "n1", challenge[:-1] + bytes([challenge[-1] ^ 1])) is None
    assert join_proofs.open_challenge(UNSEAL_KEY, "n1", b"") is None


def test_a_proof_is_one_nodes_own() -> None:
    proof = join_proofs.prove(join_proofs.expected_response(KEY.response_key, "n1", 0), CLAIMS)

    assert not join_proofs.is_proof(KEY, "n2", proof, CLAIMS, now_seconds=0)
    assert not join_proofs.is_proof(KEY, "n1", b"", CLAIMS, now_seconds=0)


@pytest.mark.parametrize(
    "changed",
    [
        {"cluster_address": "10.6.6.6:8201"},
        {"request_pem": b"of another key"},
        {"incarnation": b"another directory"},
        {"is_voter": False},
    ],
)
def test_an_overheard_proof_is_good_for_nothing_else(changed: dict[str, Any]) -> None:
    proof = join_proofs.prove(join_proofs.expected_response(KEY.response_key, "n1", 0), CLAIMS)

    other = structs.replace(CLAIMS, **changed)

    assert not join_proofs.is_proof(KEY, "n1", proof, other, now_seconds=0)


def test_the_response_itself_is_no_proof() -> None:
    response = join_proofs.expected_response(KEY.response_key, "n1", 0)

    assert not join_proofs.is_proof(KEY, "n1", response, CLAIMS, now_seconds=0)


def challenge_of(keys, now_seconds=0):
    return join_proofs.create_challenge(keys, "Node", now_seconds=now_seconds, random=random.Random(0).randbytes)


def proof_at(now_seconds, keys=KEY):
    return join_proofs.prove(join_proofs.open_challenge(UNSEAL_KEY, "Node", challenge_of(keys, now_seconds)), CLAIMS)


def test_the_keys_the_response_and_the_proof_have_their_golden_bytes():
    assert join_proofs.join_key(key_from(0)).hex() == "d1ee64f92adc9399ea52cb387a03a5b4f34dcd4bfe01e5b5e88d475904f03698"
    assert (
        join_proofs.JoinKeys(KEY.join_key, ROOT_KEY, KEY.public_key).response_key.hex()
        == "59c9fafc7ac0e08c2975b2b41927f34335719bf49e23e27e54de6496c07e9ada"
    )
    assert (
        join_proofs.expected_response(key_from(0), "Node" * 40, 258).hex()
        == "b6bcb2ce2f6c1d4070806445e90582b4e8132dc24e5213b65cbe1157e05d7233"
    )
    assert (
        join_proofs.prove(key_from(0), CLAIMS).hex()
        == "fea7b470b91726ed0086d4c29372dcbe8f88268b7a7c8a74275c959efadd8ce3"
    )


def test_a_challenge_is_a_hash_by_the_root_key_that_is_encrypted_twice():
    purpose, nonce = b"conclave join challenge v2", random.Random(0).randbytes(12)

    challenge = challenge_of(join_proofs.JoinKeys(KEY.join_key, ROOT_KEY, KEY.public_key), 600)

    inner = AESGCM(hkdf(UNSEAL_KEY, b"conclave join challenge v1")).decrypt(
        nonce, challenge.removeprefix(nonce), b"Node"
    )
    assert unwrapped_with(hkdf(UNSEAL_KEY, b"conclave unseal lock v1"), purpose, inner) == hmac.digest(
        hmac.digest(ROOT_KEY, purpose, "sha256"), b"conclave join answer v1\0" + (2).to_bytes(8) + b"Node", "sha256"
    )


def test_a_challenge_for_another_public_key_does_not_open():
    other = join_proofs.JoinKeys(KEY.join_key, ROOT_KEY, unseal_public_key_of(key_from(0)))

    assert join_proofs.open_challenge(UNSEAL_KEY, "Node", challenge_of(other)) is None


def test_a_proof_is_valid_for_ten_minutes_from_the_start_of_its_slot():
    proof = proof_at(3100)

    valid = [join_proofs.is_proof(KEY, "Node", proof, CLAIMS, now_seconds=now) for now in (2999, 3000, 3599, 3600)]

    assert valid == [False, True, True, False]


def test_a_proof_that_is_nearly_right_is_rejected():
    assert not any(join_proofs.is_proof(KEY, "Node", each, CLAIMS, now_seconds=0) for each in near_misses(proof_at(0)))


def test_a_proof_is_compared_in_constant_time(compared):
    proof = proof_at(0)

    join_proofs.is_proof(KEY, "Node", proof, CLAIMS, now_seconds=0)

    assert (proof, proof) in compared
