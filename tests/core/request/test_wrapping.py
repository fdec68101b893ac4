"""Wrapping, lookup and unwrapping of responses. Messages and fields are those of a real server."""

import pytest

from conclave.core.node.writes import OLDER_LEADER
from conclave.core.request.outcomes import Outcome
from conclave.core.request.wrapping import NOTHING_GIVEN
from conclave.formats.durations import DURATION_NS_MAX, NANOSECONDS
from conclave.sdk.engine import Operation, Response, WrapInfo
from tests.clients import Client, client, rejection
from tests.support.fakes import data_of, on_loop, started_standby, started_vault

NINETY_DAYS = 90 * 86_400
NODE_PATHS = ["sys/host-info", "sys/loggers", "sys/config/state/sanitized"]


def wrap_info_of(outcome: Outcome) -> WrapInfo:
    """Return where a response was put, of which nothing else may be told."""
    assert isinstance(outcome, Response), outcome
    assert outcome.wrap_info is not None
    assert (outcome.data, outcome.auth) == (None, None)
    return outcome.wrap_info


def unwrapped(vault: Client, outcome: Outcome) -> Response:
    """Return what was wrapped."""
    response = vault.write("sys/wrapping/unwrap", token=wrap_info_of(outcome).token)
    assert isinstance(response, Response), response
    return response


def test_a_wrapped_secret_id_is_told_by_its_accessor() -> None:
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        vault.write("auth/approle/role/r", {"token_policies": ["default"]})

        made = vault.write("auth/approle/role/r/secret-id", {}, wrap_ttl_seconds=60)

        accessor = wrap_info_of(made).wrapped_accessor
        assert data_of(unwrapped(vault, made))["secret_id_accessor"] == accessor
        assert accessor


def test_the_creation_path_keeps_the_spelling_of_its_client() -> None:
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        vault.write("auth/approle/role/prod")

        made = vault.write("auth/approle/role/Prod/secret-id", {}, wrap_ttl_seconds=60)

        assert wrap_info_of(made).creation_path == "auth/approle/role/Prod/secret-id"


def test_other_answers_with_an_accessor_are_not_told_by_it() -> None:
    with client() as vault:
        outcome = vault.read("auth/token/lookup-self", wrap_ttl_seconds=60)

        assert wrap_info_of(outcome).wrapped_accessor == ""


def test_a_wrapped_listing_is_of_a_directory() -> None:
    with client() as vault:
        vault.write("secret/data/a", {"data": {}})

        outcome = vault.list("secret/metadata", wrap_ttl_seconds=60)

        assert wrap_info_of(outcome).creation_path == "secret/metadata/"
        assert data_of(unwrapped(vault, outcome)) == {"keys": ["a"]}


def test_what_is_told_of_a_deleted_version_is_wrapped_and_comes_out_as_that() -> None:
    with client() as vault:
        vault.write("secret/data/a", {"data": {"v": 1}})
        vault.delete("secret/data/a")

        response = unwrapped(vault, vault.read("secret/data/a", wrap_ttl_seconds=60))

        assert response.status == 404
        assert data_of(response)["metadata"]["version"] == 1


def test_a_batch_with_errors_comes_out_with_its_code() -> None:
    with client() as vault:
        vault.write("sys/mounts/transit", {"type": "transit"})
        batch = {"batch_input": [{"plaintext": "aGk="}, {"plaintext": "!"}], "partial_failure_response_code": 207}

        moved = vault.write("transit/encrypt/k", batch, wrap_ttl_seconds=60)
        moved = vault.write("sys/wrapping/rewrap", token=wrap_info_of(moved).token)

        assert unwrapped(vault, moved).status == 207


@pytest.mark.parametrize("path", ["unwrap", "rewrap", "lookup"])
def test_without_any_token_the_rejection_says_that_one_is_missing(path: str) -> None:
    with client() as vault:
        assert rejection(vault.write(f"sys/wrapping/{path}", {}, token="")) == f"PermissionDenied: {NOTHING_GIVEN}"


@pytest.mark.parametrize("path", NODE_PATHS)
@on_loop
async def test_what_a_node_tells_of_itself_is_wrapped_by_the_leader(path: str) -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        for asked in (leader, standby):
            told = data_of(await asked.read(path, token=leader.root))

            info = wrap_info_of(await asked.read(path, token=leader.root, wrap_ttl_seconds=60))

            assert info.creation_path == path
            assert set(data_of(await leader.write("sys/wrapping/unwrap", token=info.token))) == set(told)


@on_loop
async def test_a_wrapped_response_of_a_node_is_not_lost_with_its_leader() -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        leader.replica.follow()
        standby.replica.is_leased = False
        future = standby.read("sys/host-info", token=leader.root, wrap_ttl_seconds=60)
        leader.replica.lead()

        wrap_info_of(await future)


@on_loop
async def test_an_older_leader_is_not_asked_to_wrap_what_a_node_tells_of_itself() -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        leader.replica.protocol = 0

        outcome = await standby.ask(Operation.READ, "sys/host-info", token=leader.root, wrap_ttl_seconds=60)

        assert rejection(outcome) == f"Unavailable: {OLDER_LEADER}"


@pytest.mark.parametrize("path", ["secret/config", "team/kv/config", "sys/loggers", "sys/internal/ui/mounts"])
def test_a_wrapping_lasts_as_long_as_its_client_asks(path: str) -> None:
    with client() as vault:
        vault.write("sys/mounts/secret/tune", {"max_lease_ttl": 600})
        vault.write("sys/namespaces/team")
        vault.write("team/sys/mounts/kv", {"type": "kv-v2", "config": {"max_lease_ttl": 300}})
        timely, late = (vault.read(path, wrap_ttl_seconds=NINETY_DAYS) for _ in range(2))

        vault.pass_time(NINETY_DAYS - 60)
        response = unwrapped(vault, timely)
        vault.pass_time(60)

        assert wrap_info_of(timely).ttl == NINETY_DAYS
        assert response.data is not None
        assert "not valid" in rejection(vault.write("sys/wrapping/unwrap", token=wrap_info_of(late).token))


@pytest.mark.parametrize("seconds", [NINETY_DAYS, DURATION_NS_MAX // NANOSECONDS + 1])
def test_rewrapping_keeps_a_long_lifetime(seconds: int) -> None:
    with client() as vault:
        info = wrap_info_of(vault.read("secret/config", wrap_ttl_seconds=seconds))

        moved = vault.write("sys/wrapping/rewrap", token=info.token)
        vault.pass_time(NINETY_DAYS - 60)

        found = data_of(vault.write("auth/token/lookup-accessor", {"accessor": wrap_info_of(moved).accessor}))
        assert found["creation_ttl"] == seconds
        assert unwrapped(vault, moved).data is not None
