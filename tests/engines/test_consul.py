"""engines/consul, against a mock. `tests/e2e/providers` compares it with Vault on the real Consul."""

import pytest

from conclave.engines.consul.engine import WriteAccess, new_config
from tests.clients import is_done, rejection
from tests.support.providers.acl_mocks import acl_world

pytestmark = pytest.mark.usefixtures("loopback_only")


@pytest.fixture
def world():
    with acl_world("consul") as made:
        yield made


@pytest.mark.parametrize(
    ("address", "scheme", "url"),
    [
        ("", "http", "http://127.0.0.1:8500"),
        (" consul:8501\n", "https", "https://consul:8501"),
        ("https://consul/prefix", "http", "https://consul/prefix"),
        ("http://consul", "https", "https://consul"),
    ],
)
def test_tls_is_used_if_the_address_or_the_scheme_asks_for_it(address, scheme, url):
    assert new_config(WriteAccess(address, scheme)).access.url == url


def test_a_token_gets_its_identities_and_is_deleted_in_its_namespace(world):
    role = {
        "service_identities": "web:dc1,dc2",
        "node_identities": ["n1:dc1"],
        "consul_namespace": "a&b",
        "partition": "p",
    }
    world.vault.write("consul/roles/app", role)

    response = world.credentials()

    token = world.mock.tokens[response.data["accessor"]]
    assert token["ServiceIdentities"] == [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}]
    assert token["NodeIdentities"] == [{"NodeName": "n1", "Datacenter": "dc1"}]
    assert (response.data["consul_namespace"], response.data["partition"]) == ("a&b", "p")
    assert is_done(world.revoke(response))
    assert not world.mock.tokens


@pytest.mark.parametrize("has_legacy_api", [True, False])
def test_a_legacy_token_is_deleted_even_after_consul_has_lost_that_api(world, has_legacy_api):
    world.vault.write("consul/roles/app", {"token_type": "management"})
    response = world.credentials()
    world.mock.has_legacy_api = has_legacy_api

    assert is_done(world.revoke(response))

    assert list(response.data) == ["token"]
    assert not world.mock.tokens


def test_a_renewal_follows_the_current_role(world):
    lease = {"lease_id": world.credentials().lease.lease_id}
    world.vault.write("consul/roles/app", {"consul_roles": "team", "ttl": 90})
    assert world.vault.write("sys/leases/renew", lease).lease.duration_seconds == 90

    world.vault.delete("consul/roles/app")

    assert 'issuing role "app" not found' in rejection(world.vault.write("sys/leases/renew", lease))


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"service_identities": " "}, "Use either a policy document"),
        ({"policy": "!"}, "Error decoding policy base64"),
        ({"token_type": "other"}, "token_type must be"),
        ({"consul_policies": ["a"] * 1001}, "at most 1000"),
    ],
)
def test_an_unusable_role_is_rejected(world, fields, words):
    assert words in rejection(world.vault.write("consul/roles/app", fields))


@pytest.mark.parametrize("kind", ["consul", "nomad"])
def test_a_lease_stays_while_the_mounts_own_token_is_unknown(kind):
    with acl_world(kind) as world:
        response = world.credentials()
        world.mock.management = "another"
        assert "403" in rejection(world.revoke(response))

        world.configure(token="another")

        assert is_done(world.revoke(response))
        assert not world.mock.tokens
