"""The stored response to the last share of a rekeying."""

import contextlib
import hmac
from unittest.mock import patch

import pytest
from msgspec import msgpack

from conclave.core.seal import rekey_results
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret
from conclave.core.seal.rekey_results import carry_result, forget_result, store_result, stored_result
from conclave.core.state.local_records import JOIN_KEY, REKEY_RESULT
from conclave.core.state.view import AREA_CLUSTER
from tests.support.bare_state import NOW_NS
from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.forgeries.members import store_as_older_release
from tests.support.keyrings import key_from, near_misses, unwrapped


@on_loop
async def test_the_keyring_does_not_open_the_new_shares_in_the_data_of_an_older_release():
    async with started_vault() as fake:
        assert fake.made is not None
        await store_as_older_release(fake)
        nonce = data_of(await fake.write("sys/rekey/init", {"secret_shares": 1, "secret_threshold": 1}))["nonce"]
        entered = {"key": fake.made.shares_hex[0], "nonce": nonce}

        (share,) = data_of(await fake.write("sys/rekey/update", entered))["keys"]

        assert share.encode() not in fake.view().area(AREA_CLUSTER).get(REKEY_RESULT)
        assert data_of(await fake.write("sys/rekey/update", entered))["keys"] == [share]


SHARE, RESPONSE = key_from(0) + b"\7", {"keys": ["new"]}
END_NS = NOW_NS + 600 * 10**9


def keep(view, keys, *, is_wrapped=True):
    store_secret(view, keys, JOIN_KEY, key_from(1))
    with contextlib.nullcontext() if is_wrapped else patch.object(rekey_results, "wrap", lambda _, __, text: text):
        store_result(view, keys, "Nonce", SHARE, RESPONSE)  # Release 0.2.0 stored the response unwrapped.


def fields_of(view, keys):
    return msgpack.decode(read_secret(view, keys, REKEY_RESULT))


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_only_the_same_share_with_the_same_nonce_gets_the_response(view, keys, is_wrapped):
    keep(view, keys, is_wrapped=is_wrapped)

    assert stored_result(view, keys, "Nonce", SHARE) == RESPONSE
    assert {stored_result(view, keys, "Nonce", share) for share in near_misses(SHARE)} == {None}
    assert {stored_result(view, keys, nonce.decode(), SHARE) for nonce in near_misses(b"Nonce")} == {None}


def test_the_record_has_a_golden_proof_and_a_response_that_the_share_wraps(view, keys):
    keep(view, keys)
    purpose = b"conclave last answer key v1"

    proof, response, *rest = fields_of(view, keys)

    assert proof.hex() == "37de095e1cf50633be91731406c5086d329c0cbd2ca086a435b80b3bc1c65eac"
    assert unwrapped(hmac.digest(SHARE, purpose, "sha256"), purpose, response) == b'{"keys":["new"]}'
    assert rest == [END_NS, b""]


@pytest.mark.parametrize("is_carried", [False, True])
def test_a_leaked_share_and_the_keyring_do_not_open_the_response(view, keys, is_carried):
    keep(view, keys)
    if is_carried:
        carry_result(view, keys)

    assert read_secret(view, Keys(key_from(9), view.barrier), REKEY_RESULT) is None


def test_the_whole_proof_is_compared_in_constant_time(view, keys, compared):
    keep(view, keys)

    stored_result(view, keys, "Nonce", SHARE)

    assert compared == [(fields_of(view, keys)[0],) * 2]


@pytest.mark.parametrize(("now_ns", "response", "deleted"), [(END_NS - 1, RESPONSE, 0), (END_NS, None, 1)])
def test_a_response_ends_after_ten_minutes_of_the_clusters_time(view, keys, now_ns, response, deleted):
    view.ahead_ns = 500
    keep(view, keys)

    view.now_ns = now_ns

    assert stored_result(view, keys, "Nonce", SHARE) == response
    assert forget_result(view, keys) == deleted
    assert (read_secret(view, keys, REKEY_RESULT) is None) == bool(deleted)


def test_new_key_shares_end_the_response(view, keys):
    keep(view, keys)

    store_secret(view, keys, JOIN_KEY, key_from(2))

    assert stored_result(view, keys, "Nonce", SHARE) is None


def test_a_carried_response_outlasts_new_unseal_keys(view, keys):
    keep(view, keys)

    for number in (2, 3):
        carry_result(view, keys)
        store_secret(view, keys, JOIN_KEY, key_from(number))

    assert stored_result(view, keys, "Nonce", SHARE) == RESPONSE


def test_a_state_without_a_join_key_keeps_a_response_too(view, keys):
    store_result(view, keys, "Nonce", SHARE, RESPONSE)

    carry_result(view, keys)

    assert stored_result(view, keys, "Nonce", SHARE) == RESPONSE


def test_without_a_response_there_is_nothing_to_carry_or_forget(view, keys):
    carry_result(view, keys)

    assert (stored_result(view, keys, "Nonce", SHARE), forget_result(view, keys)) == (None, 0)
