"""During an upgrade, only the features of the newer version wait."""

from pathlib import Path
from types import SimpleNamespace
from typing import Annotated

import pytest
from msgspec import Meta, Struct

from conclave import sdk
from conclave.cluster.features import PROTOCOL, Feature
from conclave.sdk.engine import Context, Engine, Response, operation
from conclave.sdk.errors import Unavailable
from conclave.sdk.fields.marks import needs
from tests.clients import client, rejection


class Settings(Struct):
    name: str = ""
    ranges: Annotated[list[str] | None, needs(Feature.VAULT_FIELDS)] = None
    size: Annotated[int, needs(Feature.VAULT_FIELDS)] = 100


class Marked(Engine):
    type = "marked"

    @operation("config", update=Settings)
    def write(self, ctx: Context, body: Settings) -> Response:
        return Response({"name": body.name, "is_upgraded": ctx.is_upgraded})


@pytest.fixture
def vault():
    with client({"marked": Marked()}) as started:
        started.write("sys/mounts/m", {"type": "marked"})
        yield started


def set_version(vault, version):
    vault.fake.replica.cluster_version = lambda: version


def test_a_marked_field_waits_for_its_cluster_version(vault):
    set_version(vault, Feature.VAULT_FIELDS.version - 1)

    outcome = vault.write("m/config", {"ranges": ["10.0.0.0/8"]})

    assert isinstance(outcome, Unavailable)
    assert str(outcome) == (
        "'ranges' can be used once every node of the cluster is upgraded, "
        "and `conclave operator upgrade finish` has run"
    )


@pytest.mark.parametrize("fields", [{"name": "a"}, {"ranges": []}, {"size": 100}])
def test_empty_and_default_values_do_not_wait(vault, fields):
    set_version(vault, Feature.VAULT_FIELDS.version - 1)

    assert vault.write("m/config", fields).data["is_upgraded"] is False


def test_a_marked_field_is_taken_after_the_upgrade(vault):
    assert vault.write("m/config", {"ranges": ["10.0.0.0/8"]}).data["is_upgraded"] is True


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("sys/mounts/pki", {"type": "pki"}),
        ("sys/mounts/database", {"type": "database"}),
        ("sys/namespaces/team", {}),
        ("sys/quotas/lease-count/all", {"max_leases": 10}),
        ("auth/approle/role/bound", {"token_strictly_bind_ip": True}),
    ],
)
def test_features_of_the_previous_release_work_during_an_upgrade_from_it(path, fields):
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        set_version(vault, 0)
        assert "upgraded" in rejection(vault.write(path, fields))

        set_version(vault, 3)

        assert isinstance(vault.write(path, fields), Response)


@pytest.mark.parametrize(
    ("text", "is_new"),
    [
        ('path "a" { capabilities = ["read"], comment = <<1A\nx\n1A\n}', True),
        ('{"path": {"a": {\u2028"capabilities": ["read"]}}}', True),
        ('path "<<1" { capabilities = ["read"], comment = <<A1\nx\nA1\n}', False),
        ('{"path": {"\\"\u2028": {"capabilities": ["read"]}}}', False),
    ],
)
def test_a_policy_that_the_previous_release_cannot_parse_waits(vault, text, is_new):
    set_version(vault, 3)
    assert isinstance(vault.write("sys/policies/acl/p", {"policy": text}), Unavailable) is is_new

    set_version(vault, PROTOCOL)
    assert isinstance(vault.write("sys/policies/acl/p", {"policy": text}), Response)


@pytest.mark.parametrize(
    ("path", "name", "value"),
    [
        ("auth/approle/role/a", "alias_metadata", {"a": "b"}),
        ("sys/mounts/pki/tune", "allowed_managed_keys", ["a"]),
        ("sys/quotas/config", "absolute_rate_limit_exempt_paths", ["a"]),
        ("pki/config/crl", "max_crl_entries", 7),
    ],
)
def test_a_new_field_that_restricts_no_access_is_ignored_during_an_upgrade(vault, path, name, value):
    vault.write("sys/auth/approle", {"type": "approle"})
    vault.write("sys/mounts/pki", {"type": "pki"})
    set_version(vault, 3)

    assert f"'{name}' was ignored" in vault.write(path, {name: value}).warnings[0]
    assert vault.data(path).get(name) != value

    set_version(vault, PROTOCOL)
    vault.write(path, {name: value})
    assert vault.data(path)[name] == value


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("sys/mounts/new", {"type": "kv", "config": {"allowed_managed_keys": ["a"]}}),
        ("pki/config/auto-tidy", {"revocation_queue_safety_buffer": "1h", "tidy_cert_metadata": True}),
    ],
)
def test_a_request_that_both_versions_accept_succeeds_during_an_upgrade(vault, path, fields):
    vault.write("sys/mounts/pki", {"type": "pki"})
    set_version(vault, 3)

    assert vault.write(path, fields).warnings


def test_an_unlimited_pool_gets_the_older_maximum_during_an_upgrade(vault):
    fields = {"plugin_name": "mysql-database-plugin", "connection_url": "u@/", "verify_connection": False}
    vault.write("sys/mounts/db", {"type": "database"})
    set_version(vault, 3)

    assert "max_open_connections" in vault.write("db/config/a", fields | {"max_open_connections": -1}).warnings[0]
    assert vault.data("db/config/a")["connection_details"]["max_open_connections"] == 100


def test_the_protocol_is_that_of_the_newest_feature():
    assert max(feature.version for feature in Feature) == PROTOCOL


@pytest.mark.parametrize(("version", "kept"), [(Feature.LISTENER_CA.version - 1, ""), (PROTOCOL, "text")])
def test_the_field_for_contributors_is_dropped_with_a_warning_until_the_upgrade(version, kept):
    guide = (Path(__file__).parents[2] / "CONTRIBUTING.md").read_text().partition("## A new field")[2]
    features = SimpleNamespace(KEY_DESCRIPTIONS=Feature.LISTENER_CA)
    names = vars(sdk) | {"Annotated": Annotated, "Meta": Meta, "Struct": Struct, "Feature": features}
    exec("class Fields(Struct):\n" + guide.partition("```python\n")[2].partition("```")[0], names)
    fields = names["Fields"]

    class Described(Engine):
        type = "described"

        @operation("key", update=fields)
        def write(self, ctx, body):
            del ctx
            return Response({"description": body.description})

    with client({"described": Described()}) as vault:
        vault.write("sys/mounts/m", {"type": "described"})
        set_version(vault, version)

        written = vault.write("m/key", {"description": "text"})

    assert (written.data["description"], bool(written.warnings)) == (kept, not kept)
