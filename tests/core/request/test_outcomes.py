"""Outcomes as bytes: what went in comes out, and what an older node wrote is read for ever."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis.strategies import booleans, dictionaries, integers, lists, recursive, sampled_from, text
from hypothesis.strategies import none as nothing

from conclave.core.request import outcomes
from conclave.sdk import errors
from conclave.sdk.engine import Auth, Lease, Response, WrapInfo

AUTH = Auth(
    client_token="hvs.x",
    accessor="a",
    policies=["default", "p"],
    token_policies=["default"],
    identity_policies=["p"],
    metadata={"k": "v"},
    lease_duration=60,
    renewable=True,
    entity_id="e",
    token_type="service",
    orphan=True,
)
VALUES = recursive(nothing() | booleans() | integers(-(2**53), 2**53) | text(), lists, max_leaves=5)


@given(
    data=dictionaries(text(), VALUES, min_size=1),
    warnings=lists(text()),
    bare=booleans(),
    doubled=booleans(),
    status=sampled_from([0, 200, 201, 202, 207, 400, 404]),
)
def test_a_response_comes_out_as_it_went_in(
    data: dict[str, Any], warnings: list[str], bare: bool, doubled: bool, status: int
) -> None:
    before = Response(data, warnings=warnings, is_bare=bare, is_doubled=doubled, status=status, headers={"x-a": "b"})

    after = outcomes.decode(outcomes.encode(before))

    assert isinstance(after, Response)
    assert msgspec.json.decode(after.data) == data
    assert (after.warnings, after.is_bare, after.is_doubled) == (warnings, bare, doubled)
    assert (after.status, after.headers) == (status, {"x-a": "b"})


def test_tokens_leases_and_wrapped_responses_come_out_as_they_went_in() -> None:
    before = Response(
        auth=AUTH,
        lease=Lease("x/y", 60, renewable=True),
        wrap_info=WrapInfo("hvs.w", "acc", 60, "2026-11-24T00:00:00Z", "p", "wrapped"),
        raw=b"# HELP",
        content_type="text/plain",
        status=400,
    )

    assert outcomes.decode(outcomes.encode(before)) == before


def test_numbers_keep_their_spelling() -> None:
    after = outcomes.decode(outcomes.encode(Response(msgspec.Raw(b'{"a":1.50}'))))

    assert isinstance(after, Response)
    assert bytes(after.data) == b'{"a":1.50}'


@pytest.mark.parametrize(
    "kind",
    [
        kind
        for kind in vars(errors).values()
        if isinstance(kind, type) and issubclass(kind, errors.RequestError) and kind is not errors.Redirected
    ],
)
def test_every_rejection_comes_out_as_it_went_in(kind: type[errors.RequestError]) -> None:
    after = outcomes.decode(outcomes.encode(kind("one", "two")))

    assert type(after) is kind
    assert after.messages == ("one", "two")


def test_a_rejection_keeps_its_headers() -> None:
    rejected = outcomes.decode(outcomes.encode(errors.TooManyRequests("later", headers={"Retry-After": "7"})))

    assert isinstance(rejected, errors.TooManyRequests)
    assert rejected.headers == {"Retry-After": "7"}


def test_a_redirection_keeps_its_address() -> None:
    after = outcomes.decode(outcomes.encode(errors.Redirected("http://x/v1/y")))

    assert isinstance(after, errors.Redirected)
    assert after.location == "http://x/v1/y"


def test_a_rejection_of_a_kind_that_this_node_does_not_know_is_still_a_rejection() -> None:
    encoded = outcomes.encode(errors.NotFound("x")).replace(b"NotFound", b"NotFoumd")

    assert isinstance(outcomes.decode(encoded), errors.InternalError)


def test_an_outcome_of_a_newer_version_is_rejected() -> None:
    version, *fields = msgspec.msgpack.decode(outcomes.encode(Response({"a": 1})))
    assert version == outcomes.VERSION

    with pytest.raises(ValueError, match="version 2"):
        outcomes.decode(msgspec.msgpack.encode([2, *fields]))


def test_what_the_first_version_wrote_is_read() -> None:
    golden = bytes.fromhex("9801a090c4077b2261223a317dc0c090 94c2c3c2c2".replace(" ", ""))

    after = outcomes.decode(golden)

    assert isinstance(after, Response)
    assert bytes(after.data) == b'{"a":1}'
    assert after.is_doubled


def test_a_narrower_error_of_an_engine_travels_as_its_kind() -> None:
    class Rejected(errors.InvalidRequest):
        pass

    decoded = outcomes.decode(outcomes.encode(Rejected("no such table")))

    assert type(decoded) is errors.InvalidRequest
    assert str(decoded) == "no such table"
