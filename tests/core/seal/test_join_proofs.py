"""The proof of a joining node."""

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis.strategies import integers, text
from msgspec import structs

from conclave.core.seal import join_proofs
from conclave.storage.barrier.seal import unseal_public_key_of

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
