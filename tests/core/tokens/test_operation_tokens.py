"""DR operation tokens, and the field `dr_operation_token`."""

from hashlib import sha256

import pytest

from conclave.cli.commands.generate_root import decode_token
from conclave.core.routing.places import places_of
from conclave.core.state.local_records import read_fixed
from conclave.core.state.loss import Lack, Loss, store_loss
from conclave.core.state.role import OPERATION_TOKENS_KEY, PATH_DISABLED
from conclave.core.tokens.operation_tokens import (
    OPERATION_TOKEN,
    OPERATION_TOKENS_MAX,
    add_operation_token,
    delete_operation_token,
    is_operation_token,
    require_trusted_token,
    take_token_field,
)
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.system.routes.whole import System
from tests.support.bare_views import bare_view
from tests.support.fakes import data_of, on_loop, request_for, started_standby, started_vault
from tests.support.roles import demote, promote, started_secondary

ATTEMPT, UPDATE = (f"sys/replication/dr/secondary/generate-operation-token/{step}" for step in ("attempt", "update"))
PEERS = "sys/storage/raft/configuration"
DELETE = "sys/replication/dr/secondary/operation-token/delete"


async def generate(fake):
    begun = data_of(await fake.write(ATTEMPT, token=""))
    ended = data_of(await fake.write(UPDATE, {"key": fake.made.shares_hex[0], "nonce": begun["nonce"]}, token=""))
    return decode_token(ended["encoded_token"], begun["otp"])


async def is_valid(fake, token):
    return isinstance(await fake.read(PEERS, token=token), Response)


@on_loop
async def test_it_opens_only_the_paths_of_a_secondary():
    async with started_secondary() as fake:
        token = await generate(fake)

        assert await is_valid(fake, token)
        assert PATH_DISABLED in str(await fake.write("auth/token/create", token=token))


@on_loop
async def test_a_promotion_ends_it_for_good():
    async with started_secondary() as fake:
        token = await generate(fake)

        await promote(fake)
        assert not await is_valid(fake, token)
        await demote(fake)
        assert not await is_valid(fake, token)


@on_loop
async def test_it_deletes_only_itself():
    async with started_secondary() as fake:
        tokens = [await generate(fake), await generate(fake)]

        data_of(await fake.write(DELETE, {"dr_operation_token": tokens[0]}))

        assert [await is_valid(fake, each) for each in tokens] == [False, True]
        assert isinstance(await fake.write(DELETE), InvalidRequest)


@on_loop
async def test_the_oldest_makes_room():
    async with started_secondary() as fake:
        tokens = [await generate(fake) for _ in range(OPERATION_TOKENS_MAX + 1)]

        assert [await is_valid(fake, each) for each in tokens[:2]] == [False, True]


@on_loop
async def test_the_shares_of_another_cluster_create_none():
    async with started_secondary() as fake, started_vault() as other:
        nonce = data_of(await fake.write(ATTEMPT))["nonce"]

        assert isinstance(await fake.write(UPDATE, {"key": other.made.shares_hex[0], "nonce": nonce}), InvalidRequest)


@on_loop
async def test_its_ceremony_never_becomes_that_of_a_root_token():
    async with started_secondary() as fake:
        data_of(await fake.write(ATTEMPT, token=""))

        await promote(fake)

        assert not data_of(await fake.read("sys/generate-root/attempt"))["started"]
        assert isinstance(await fake.write(ATTEMPT, token=""), PermissionDenied)
        assert isinstance(await fake.write(ATTEMPT), InvalidRequest)


@on_loop
async def test_a_listener_can_require_a_token_for_the_ceremony():
    async with started_secondary() as fake:
        assert isinstance(await fake.write(ATTEMPT, token="unknown", needs_token=True), PermissionDenied)
        assert data_of(await fake.write(ATTEMPT, needs_token=True))["started"]


@on_loop
async def test_the_field_takes_any_pasted_token_through_a_standby():
    async with started_secondary() as fake, started_standby(fake) as standby:
        for token in (fake.root, await generate(fake)):
            outcome = await standby.write(PEERS, {"dr_operation_token": f"\ufeff {token}\r\n"}, token="outdated")

            assert data_of(outcome)["config"]["servers"]


@pytest.mark.parametrize(
    ("value", "kind"), [("unknown", PermissionDenied), (["a"], InvalidRequest), ("", Response), (None, Response)]
)
@on_loop
async def test_only_an_empty_field_leaves_the_token_of_the_header(value, kind):
    async with started_secondary() as fake:
        assert isinstance(await fake.write(PEERS, {"dr_operation_token": value}), kind)


def opens(view, token, path=DELETE):
    return is_operation_token(view, request_for(Operation.UPDATE, path, token=token), places_of(System))


def test_it_counts_only_with_its_whole_text_and_on_the_routes_of_a_secondary():
    view = bare_view()
    add_operation_token(view, "token")

    assert opens(view, " token\n")
    assert not any(opens(view, each) for each in ("", "toke", "tokens", "Token", "token\ud800"))
    assert not any(opens(view, "token", path) for path in ("secret/a", "sys/policies/acl/a"))


def test_only_the_hashes_of_the_last_sixteen_are_stored():
    view = bare_view()
    for number in range(17):
        add_operation_token(view, str(number))

    delete_operation_token(view, "16")

    assert read_fixed(view, OPERATION_TOKENS_KEY, list[bytes]) == [
        sha256(b"%d" % each).digest() for each in range(1, 16)
    ]


BODY = b'{"dr_operation_token": "field", "a": 1}'


def taken(path, body):
    request = request_for(Operation.UPDATE, path, token="header")
    request.body = body
    take_token_field(request, places_of(System))
    return request.token, request.body, request.operation


@pytest.mark.parametrize(("path", "operation"), [(DELETE, Operation.UPDATE), (PEERS, Operation.READ)])
def test_the_field_leaves_the_body(path, operation):
    assert taken(path, BODY.ljust(FIELDS_BYTES_MAX)) == ("field", b'{"a":1}', operation)


@pytest.mark.parametrize(
    ("path", "body", "length"),
    [("secret/a", BODY, 0), ("sys/wrapping/wrap", BODY, 0), (PEERS, b"{ }", 0), (PEERS, BODY, FIELDS_BYTES_MAX + 1)],
)
def test_other_requests_stay_as_they_are(path, body, length):
    assert taken(path, body.ljust(length)) == ("header", body.ljust(length), Operation.UPDATE)


def test_a_stopped_cluster_trusts_only_an_operation_token():
    view = bare_view()
    require_trusted_token(view, None)

    store_loss(view, Loss({"main": Lack(1, 1)}))

    require_trusted_token(view, OPERATION_TOKEN)
    with pytest.raises(InvalidRequest, match="gone back"):
        require_trusted_token(view, None)
