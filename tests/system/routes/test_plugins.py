"""The catalog, reloading, and the status of features that do not exist."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import Struct

from conclave.sdk.connectors.resources import Lasting, ResourcePool
from conclave.sdk.engine import Operation, Response
from tests.clients import client, rejection
from tests.support.fakes import data_of
from tests.support.teams import Teams, started_teams

POSTGRESQL = "postgresql-database-plugin"


@pytest.fixture
def teams() -> Iterator[Teams]:
    """Yield namespaces that have one open connection each."""
    with started_teams() as started:
        started.lease("team/")
        started.lease("team/app/")
        yield started


@pytest.mark.parametrize(
    ("kind", "name"), [("secret", "kv"), ("secret", "openldap"), ("auth", "userpass"), ("database", POSTGRESQL)]
)
def test_the_catalog_lists_what_is_built_in(kind: str, name: str) -> None:
    with client() as vault:
        catalog = vault.data("sys/plugins/catalog")

        assert name in catalog[kind]
        assert catalog[kind] == vault.keys(f"sys/plugins/catalog/{kind}")
        assert (kind, name) in {(each["type"], each["name"]) for each in catalog["detailed"]}
        assert vault.data(f"sys/plugins/catalog/{kind}/{name}")["builtin"] is True
        assert not {"system", "cubbyhole", "token", "kv-v2"} & set(catalog[kind])


@pytest.mark.parametrize(
    ("operation", "path", "fields", "message"),
    [
        (Operation.READ, "catalog/secret/none", None, "NotFound"),
        (Operation.UPDATE, "catalog/secret/mine", {}, 'cannot register "mine"'),
        (Operation.DELETE, "catalog/secret/kv", None, 'cannot deregister "kv"'),
        (Operation.UPDATE, "runtimes/catalog/container/runc", {}, 'cannot register "runc"'),
        (Operation.READ, "runtimes/catalog/container/runc", None, "NotFound"),
        (Operation.UPDATE, "pins/secret/kv", {"version": "v1.0.0"}, "cannot pin version v1.0.0"),
        (Operation.READ, "pins/secret/kv", None, "no pinned version"),
        (Operation.UPDATE, "reload/backend", {}, "plugin or mounts must be provided"),
        (Operation.UPDATE, "reload/backend", {"plugin": "kv", "mounts": ["secret"]}, "at the same time"),
        (Operation.UPDATE, "reload/backend", {"mounts": "none"}, 'cannot fetch mount entry on "none/"'),
        (Operation.UPDATE, "reload/secret/kv", {"scope": "x"}, "scope must be omitted or 'global'"),
        (Operation.UPDATE, "reload/other/kv", {}, "unsupported path"),
    ],
)
def test_what_cannot_be_done_is_rejected(operation: Operation, path: str, fields: Any, message: str) -> None:
    with client() as vault:
        assert message in rejection(vault.ask(operation, f"sys/plugins/{path}", fields))


@pytest.mark.parametrize(
    ("path", "fields", "left"),
    [
        ("team/sys/plugins/reload/backend", {"mounts": "outside,sys/auth/token"}, 1),
        ("team/sys/plugins/reload/backend", {"plugin": "accounts"}, 1),
        ("sys/plugins/reload/secret/accounts", {"scope": "global"}, 0),
        ("sys/plugins/reload/unknown/accounts", {}, 0),
        ("sys/plugins/reload/secret/kv", {}, 2),
    ],
)
def test_a_reload_closes_the_connections_of_its_mounts(teams: Teams, path: str, fields: Any, left: int) -> None:
    outcome = teams.vault.write(path, fields)
    teams.settle()

    assert isinstance(outcome, Response)
    assert (list(outcome.data), outcome.warnings) == (["reload_id"], [])
    assert teams.outside.sessions == left
    assert teams.lease("team/")


def test_a_reload_without_a_mount_says_so(teams: Teams) -> None:
    outcome = teams.vault.write("sys/plugins/reload/auth/accounts")

    assert isinstance(outcome, Response)
    assert outcome.warnings == ["no plugins were reloaded"]


def test_a_reload_of_a_database_plugin_finds_its_connections() -> None:
    with client() as vault:
        vault.write("sys/namespaces/team")
        vault.write("team/sys/mounts/db", {"type": "database"})
        url = "postgresql://user:password@127.0.0.1:1/shop"
        data_of(
            vault.write(
                "team/db/config/a", {"plugin_name": POSTGRESQL, "connection_url": url, "verify_connection": False}
            )
        )

        outcomes: list[Any] = [
            vault.write(f"sys/plugins/reload/database/{name}") for name in (POSTGRESQL, "redis-database-plugin")
        ]

        assert [each.warnings for each in outcomes] == [[], ["no plugins were reloaded"]]


def test_a_reload_keeps_locks() -> None:
    class Locks(Lasting):
        def __init__(self, _: Struct) -> None: ...
        async def aclose(self) -> None: ...

    things = ResourcePool(lambda work: work.close())
    locks = things.get("mount", "locks", Response(), Locks)

    things.reopen("mount")

    assert things.get("mount", "locks", Response(), Locks) is locks


@pytest.mark.parametrize(
    ("path", "data", "is_open"),
    [
        ("replication/status", {"mode": "disabled"}, True),
        ("internal/ui/feature-flags", {"feature_flags": None}, True),
        ("internal/ui/unauthenticated-messages", {}, True),
        ("experiments", {"available": [], "enabled": []}, False),
        ("activation-flags", {"activated": []}, False),
        ("well-known", {}, False),
        ("plugins/pins", {"pinned_versions": []}, False),
        ("plugins/runtimes/catalog", {"runtimes": []}, False),
    ],
)
def test_an_absent_feature_is_shown_as_off(path: str, data: Any, is_open: bool) -> None:
    with client() as vault:
        assert vault.data(f"sys/{path}") == data
        assert isinstance(vault.read(f"sys/{path}", token=""), Response) is is_open
