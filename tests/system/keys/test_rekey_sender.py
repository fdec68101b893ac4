"""Who gets the new shares again."""

import pytest

from conclave.system.routes.rekeying import NEEDS_QUORUM, OTHER_SENDER
from tests.clients import auth_of
from tests.support.fakes import data_of, on_loop, started_vault
from tests.system.unseal.test_root_key_rotation import shares_of

POLICY = {"policy": 'path "sys/rotate/*" { capabilities = ["read", "update", "sudo"] }'}
START = {"secret_shares": 1, "secret_threshold": 1, "revoke_batch_tokens": True}


@pytest.mark.parametrize(("fields", "outlasts"), [({}, True), ({"ttl": "1m"}, False), ({"type": "batch"}, False)])
@on_loop
async def test_the_last_share_repeats_the_response_only_for_a_sender_who_can_return(fields, outlasts):
    async with started_vault(1, 1) as fake:
        await fake.write("sys/policies/acl/holder", POLICY)
        sender, other = [
            auth_of(await fake.write("auth/token/create", {"policies": ["holder"]} | it)).client_token
            for it in (fields, {})
        ]
        body = {"key": shares_of(fake)[0], "nonce": data_of(await fake.write("sys/rotate/root/init", START))["nonce"]}

        first, *again = [
            await fake.write("sys/rotate/root/update", body, token=it) for it in (sender, fake.root, other, sender)
        ]

        assert data_of(again[0]) == data_of(again[2 if outlasts else 1]) == data_of(first)
        assert (OTHER_SENDER in str(again[1])) == outlasts


@on_loop
async def test_without_the_token_of_the_sender_only_the_whole_quorum_gets_the_shares_again():
    async with started_vault(3, 2) as fake:
        await fake.write("sys/policies/acl/holder", POLICY)
        fields, path = {"policies": ["holder"], "ttl": "1m"}, "sys/rotate/root/update"
        sender, other = [auth_of(await fake.write("auth/token/create", fields)).client_token for _ in range(2)]
        first, last = shares_of(fake)[:2]
        body = {"key": last, "nonce": data_of(await fake.write("sys/rotate/root/init", START))["nonce"]}
        assert "one share at a time" in str(await fake.write(path, body | {"other_keys": [first]}))
        await fake.write(path, body | {"key": first})
        lost = await fake.write(path, body, token=sender)

        *denied, again = [
            await fake.write(path, body | {"other_keys": it}, token=other) for it in ([], [last], [first])
        ]

        assert [NEEDS_QUORUM.format(path) in str(it) for it in denied] == [True, True]
        assert data_of(again) == data_of(lost)
