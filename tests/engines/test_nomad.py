"""engines/nomad, against a mock. `tests/e2e/providers` compares it with Vault on the real Nomad."""

import os

import pytest

from conclave.engines.nomad.engine import REPLICATION_SECONDS, WriteAccess, changed_config
from conclave.engines.nomad.tokens import token_name
from tests.clients import is_done, rejection
from tests.support.providers.acl_mocks import acl_world

pytestmark = pytest.mark.usefixtures("loopback_only")


@pytest.fixture
def world():
    with acl_world("nomad") as made:
        yield made


def test_the_default_address_is_that_of_a_local_agent():
    assert changed_config(None, WriteAccess()).access.url == "http://127.0.0.1:4646"


@pytest.mark.parametrize("bytes_max", [10, 23, 256])
def test_a_shortened_name_stays_unique(bytes_max):
    names = {token_name("röle" * 100, "client", 1, os.urandom, bytes_max) for _ in range(100)}

    assert len(names) == 100
    assert all(len(name.encode()) <= bytes_max and name[-10:].isalnum() for name in names)


def test_names_that_are_too_short_to_be_unique_are_rejected(world):
    assert "at least 10" in rejection(world.configure(max_token_name_length=9))


def test_a_renamed_token_is_revoked(world):
    response = world.credentials()
    world.mock.tokens[response.data["accessor_id"]]["Name"] = "other"

    assert is_done(world.revoke(response))

    assert not world.mock.tokens


def test_an_unknown_global_token_counts_as_deleted_only_after_its_replication(world):
    world.vault.write("nomad/role/app", {"global": True})
    response = world.credentials()
    world.mock.tokens.clear()
    assert "may not have reached its region" in rejection(world.revoke(response))

    world.vault.fake.clock.advance(REPLICATION_SECONDS)

    assert is_done(world.revoke(response))


def test_the_global_token_of_a_slow_failed_request_is_deleted_after_its_replication(world):
    world.vault.write("nomad/role/app", {"global": True})
    world.mock.refusals = [(504, b"timeout")]
    world.credentials()
    for seconds in (60, 20):
        world.vault.fake.clock.advance(seconds)
        world.vault.run(world.vault.fake.vault.jobs.catch_up())

    world.mock.create(world.server.asked[0].body)
    world.vault.fake.clock.advance(60)
    world.vault.run(world.vault.fake.vault.jobs.catch_up())

    assert not world.mock.tokens


def test_a_token_that_may_only_update_creates_no_role(world):
    world.vault.write("sys/policies/acl/edit", {"policy": 'path "nomad/role/*" { capabilities = ["update"] }'})
    token = world.vault.new_token(policies=["edit"]).client_token

    assert is_done(world.vault.write("nomad/role/app", {"policies": "a"}, token=token))
    assert rejection(world.vault.write("nomad/role/new", {"policies": "a"}, token=token)).startswith("PermissionDenied")


def test_nothing_is_sent_without_a_connection(world):
    world.vault.delete("nomad/config/access")

    assert "write config/access" in rejection(world.credentials())
    assert world.server.asked == []
