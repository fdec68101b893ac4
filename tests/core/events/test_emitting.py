"""Which changes have which events, and what an engine may do with `emit`."""

import ast
import re
from hashlib import sha256
from pathlib import Path

import pytest

import conclave
from conclave.sdk import Context, Engine, InternalError, InvalidRequest, MountContext, Response, operation
from conclave.sdk.testing import Event, Server
from conclave.system.events.catalog import EVENT_TYPES
from tests.plugins.sample import Folder


class Bells(Engine):
    """Emits in every way."""

    type = "bells"

    @operation("ring", update=True)
    def ring(self, ctx: Context) -> Response:
        """Emit without a change."""
        ctx.emit("bells/ring", "bell", times=2)
        return Response()

    @operation("ring", read=True)
    def ring_in_a_read(self, ctx: Context) -> Response:
        """Emit where nothing is committed."""
        return self.ring(ctx)

    @operation("late", update=True)
    async def ring_outside_a_step(self, ctx: Context) -> Response:
        """Likewise."""
        return self.ring(ctx)

    @operation("rejected", update=True)
    def ring_and_reject(self, ctx: Context) -> Response:
        """Reject after the event."""
        self.ring(ctx)
        raise InvalidRequest("no")

    @operation("crack", update=True)
    async def crack(self, ctx: MountContext) -> Response:
        """Fail now, and in a task."""

        def plan(step: MountContext) -> Response:
            step.schedule("again", step.now_ns + 10**9)
            return Response()

        await ctx.atomically(plan)
        await self.run_task(ctx, "now")
        return Response()

    async def run_task(self, ctx, task):
        ctx.emit_on_failure("bells/ring-fail", task)
        raise InvalidRequest("cracked")


@pytest.fixture
def vault():
    with Server(engines=[Bells]) as vault:
        vault.record_events()
        yield vault


def mounted(vault, kind, path=""):
    vault.mount(kind, path)
    vault.take_events()


def taken(vault):
    return [f"{event.type} {event.namespace}{event.path}" for event in vault.take_events()]


def test_an_event_is_committed_even_without_a_change(vault):
    mounted(vault, "bells")

    vault.write("bells/ring")

    assert vault.take_events() == [Event("bells/ring", "bells/bell", {"times": "2"})]


def test_an_event_that_could_not_be_committed_is_an_error(vault):
    mounted(vault, "bells")

    with pytest.raises(InternalError, match="writes=True"):
        vault.read("bells/ring")
    with pytest.raises(InternalError, match="outside a step"):
        vault.write("bells/late")
    with pytest.raises(InvalidRequest):
        vault.write("bells/rejected")

    assert taken(vault) == []


def test_failed_requests_and_tasks_have_the_event_of_their_failure(vault):
    mounted(vault, "bells")

    with pytest.raises(InvalidRequest):
        vault.write("bells/crack")
    vault.advance(1)

    assert taken(vault) == ["bells/ring-fail bells/now", "bells/ring-fail bells/again"]


def test_each_change_of_an_unversioned_secret_has_an_event(vault):
    mounted(vault, "kv")

    vault.write("kv/a/b", {"k": "v"})
    vault.delete("kv/a/b")
    vault.delete("kv/a/b")

    assert vault.take_events() == [Event("kv-v1/write", "kv/a/b"), Event("kv-v1/delete", "kv/a/b")]


def test_each_change_of_a_versioned_secret_has_an_event(vault):
    mounted(vault, "kv-v2", "kv")

    vault.write("kv/config", {"max_versions": 5})
    vault.write("kv/data/a", {"data": {"k": "v"}})
    vault.patch("kv/data/a", {"data": {"k": "w"}})
    vault.delete("kv/data/a")
    for action in ("delete", "undelete", "destroy"):
        vault.write(f"kv/{action}/a", {"versions": [1, 2, 9]})
        vault.write(f"kv/{action}/a", {"versions": [9]})
    vault.write("kv/metadata/a", {"max_versions": 3})
    vault.patch("kv/metadata/a", {"max_versions": 4})
    vault.delete("kv/metadata/a")
    vault.delete("kv/metadata/a")

    assert vault.take_events() == [
        Event("kv-v2/config-write", "kv/config"),
        Event("kv-v2/data-write", "kv/data/a", {"current_version": "1", "oldest_version": "0"}),
        Event("kv-v2/data-patch", "kv/data/a", {"current_version": "2", "oldest_version": "0"}),
        Event("kv-v2/data-delete", "kv/data/a", {"deleted_versions": "[2]"}),
        Event("kv-v2/delete", "kv/data/a", {"deleted_versions": "[1,2]"}),
        Event("kv-v2/undelete", "kv/data/a", {"undeleted_versions": "[1,2]"}),
        Event("kv-v2/destroy", "kv/data/a", {"destroyed_versions": "[1,2]"}),
        Event("kv-v2/metadata-write", "kv/metadata/a"),
        Event("kv-v2/metadata-patch", "kv/metadata/a"),
        Event("kv-v2/metadata-delete", "kv/data/a"),
    ]


def test_each_step_of_a_long_removal_has_an_event(vault, monkeypatch):
    for module in ("records", "v2"):
        monkeypatch.setattr(f"conclave.engines.kv.{module}.REMOVED_MAX", 2)
    vault.mount("kv-v2", "kv")
    for _ in range(3):
        vault.write("kv/data/a", {"data": {}})
    vault.take_events()

    vault.write("kv/destroy/a", {"versions": [1, 2, 3]})
    vault.delete("kv/metadata/a")

    assert [event.metadata.get("destroyed_versions") for event in vault.take_events()] == [
        "[1,2]",
        "[3]",
        "[1,2]",
        None,
    ]


def test_policies_have_events_under_their_stored_names(vault):
    vault.write("sys/policy/App", {"policy": 'path "a" { capabilities = ["read"] }'})
    vault.delete("sys/policies/acl/APP")
    vault.delete("sys/policies/acl/app")

    assert taken(vault) == ["policy/write sys/policies/acl/app", "policy/delete sys/policies/acl/app"]


@pytest.mark.parametrize(
    ("kind", "table", "prefix", "engine"), [("mount", "mounts", "", "kv"), ("auth", "auth", "auth/", "approle")]
)
def test_a_mount_has_events_that_each_name_one_path(vault, kind, table, prefix, engine):
    vault.write("sys/namespaces/team")
    vault.take_events()

    vault.write(f"sys/{table}/a/b", {"type": engine})
    vault.write(f"sys/{table}/a/b/tune", {"description": "text"})
    vault.write("sys/remount", {"from": f"{prefix}a/b", "to": f"team/{prefix}c"})
    vault.delete(f"team/sys/{table}/c")

    assert vault.take_events() == [
        *(Event(f"{kind}/{what}", f"sys/{table}/a/b", {"type": engine}) for what in ("enable", "tune", "move-from")),
        *(Event(f"{kind}/{what}", f"sys/{table}/c", {"type": engine}, "team/") for what in ("move-to", "disable")),
    ]


def test_a_namespace_has_events_in_its_parent(vault):
    vault.write("sys/namespaces/a")
    above = vault.in_namespace("a")
    vault.take_events()

    made = above.write("sys/namespaces/b", {"seal": 'seal "shamir" {\nshares = 1\nthreshold = 1\n}'}).data
    above.write("sys/namespaces/b/unseal", {"key": made["key_shares"][0]})
    above.patch("sys/namespaces/b", {"custom_metadata": {"k": "v"}})
    above.write("sys/namespaces/api-lock/unlock/b", above.write("sys/namespaces/api-lock/lock/b").data)
    above.write("sys/namespaces/b/seal")
    above.delete("sys/namespaces/b/delete-sealed")
    vault.advance(1)

    changes = ("create", "unseal", "update", "lock", "unlock", "seal", "delete")
    assert taken(vault) == [f"namespace/{what} a/sys/namespaces/b" for what in changes]


def test_keys_have_events_when_they_are_rotated_on_request_or_on_schedule(vault):
    vault.mount("transit")
    vault.write("transit/keys/k", {"auto_rotate_period": "24h"})
    vault.write("identity/oidc/key/k", {"algorithm": "ES256"})
    assert taken(vault) == ["mount/enable sys/mounts/transit"]
    rotated = ["identity/oidc-key-rotate identity/oidc/key/k", "transit/rotate transit/keys/k"]

    vault.write("identity/oidc/key/k/rotate")
    vault.write("transit/keys/k/rotate")
    assert taken(vault) == rotated
    vault.advance(24 * 3600)
    assert sorted(taken(vault)) == rotated


def test_the_signer_has_an_event_for_each_new_key(vault):
    vault.mount("kubernetes-signer", "signer")
    vault.write("signer/config", {"issuer": "https://cluster.example", "algorithm": "ES256"})
    vault.take_events()

    ids = [vault.write("signer/rotate", {"emergency": flag}).data["key_id"] for flag in (False, False, True)]

    assert [event.metadata["key_id"] for event in vault.take_events()] == ids[1:]


def test_certificates_issuers_and_crls_have_events(vault):
    mounted(vault, "pki")
    made = vault.write("pki/root/generate/internal", {"common_name": "root", "key_type": "ec"}).data
    issuer = f"pki/issuer/{made['issuer_id']}"
    crl = f"pki/crl-rotate {issuer}/crl"
    assert taken(vault) == ["pki/default-issuer-change pki/config/issuers", f"pki/issuer-create {issuer}", crl]
    vault.write("pki/roles/r", {"allow_any_name": True, "key_type": "ec", "ttl": "1h", "no_store": True})
    csr = vault.write("pki/intermediate/generate/internal", {"common_name": "b", "key_type": "ec"}).data["csr"]

    issued = vault.write("pki/issue/r", {"common_name": "a"}).data
    signed = vault.write("pki/sign/r", {"csr": csr}).data
    vault.write("pki/revoke", {"certificate": issued["certificate"]})
    vault.patch(issuer, {"issuer_name": "old"})
    vault.write(f"{issuer}/revoke")
    vault.delete(issuer)

    first, second = (f"pki/cert/{each['serial_number']}" for each in (issued, signed))
    assert [each for each in taken(vault) if each != crl] == [
        f"pki/issue {first}",
        f"pki/sign {second}",
        f"pki/revoke {first}",
        f"pki/issuer-update {issuer}",
        f"pki/issuer-revoke {issuer}",
        f"pki/revoke pki/cert/{made['serial_number']}",
        f"pki/issuer-delete {issuer}",
        "pki/default-issuer-change pki/config/issuers",
    ]


@pytest.fixture
def database(tmp_path):
    with Server(databases={"folder-database-plugin": Folder}) as vault:
        vault.record_events()
        vault.mount("database", "db")
        connection = {"plugin_name": "folder-database-plugin", "connection_url": str(tmp_path), "allowed_roles": "*"}
        vault.write("db/config/c", connection | {"username": "keeper", "password": "first"})
        vault.write("db/roles/r", {"db_name": "c", "creation_statements": "create", "default_ttl": "1h"})
        assert taken(vault)[1:] == ["database/config-write db/config/c", "database/role-create db/roles/r"]
        yield vault


def test_leases_have_events_that_name_them_by_a_hash_until_they_end(database):
    first, second = (database.read("db/creds/r").lease.lease_id for _ in range(2))
    database.write("sys/leases/renew", {"lease_id": first})
    database.write("sys/leases/revoke", {"lease_id": first})
    database.advance(3600)

    events = database.take_events()
    ids = {sha256(each.encode()).hexdigest(): each for each in (first, second)}
    assert [(event.type, ids.get(event.metadata.get("lease_id_sha256"))) for event in events] == [
        ("database/creds-create", None),
        ("lease/issued", first),
        ("database/creds-create", None),
        ("lease/issued", second),
        ("lease/renewed", first),
        ("lease/revoked", first),
        ("lease/expired", second),
    ]
    assert {event.path for event in events} == {"db/creds/r"}
    assert first.rpartition("/")[2] not in str(events[:-2])
    assert [event.metadata.get("lease_id") for event in events] == [*[None] * 5, first, second]


@pytest.mark.parametrize("route", ["revoke", "revoke-prefix", "revoke-force"])
def test_the_lease_id_in_an_event_cannot_be_renewed(database, route):
    lease_id = database.read("db/creds/r").lease.lease_id

    database.write(f"sys/leases/{route}/{lease_id}", {"sync": False})

    assert database.take_events()[-1].metadata["lease_id"] == lease_id
    with pytest.raises(InvalidRequest, match=r"lease (expired|not found)"):
        database.write("sys/leases/renew", {"lease_id": lease_id})


def test_the_passwords_of_a_database_have_events(database, monkeypatch):
    async def reject(*_):
        raise InvalidRequest("no")

    database.write("db/static-roles/s", {"db_name": "c", "username": "app", "rotation_period": "1h"})
    database.advance(3600)
    database.write("db/rotate-root/c")
    monkeypatch.setattr(Folder, "set_password", reject)
    database.advance(3600)
    with pytest.raises(InvalidRequest):
        database.write("db/rotate-root/c")
    database.delete("db/static-roles/s")

    assert taken(database) == [
        "database/static-role-create db/static-roles/s",
        "database/static-creds-create db/static-creds/s",
        "database/rotate db/static-creds/s",
        "database/root-rotate db/config/c",
        "database/rotate-fail db/static-creds/s",
        "database/root-rotate-fail db/config/c",
        "database/static-role-delete db/static-roles/s",
    ]


def _emitted_types(source):
    calls = (
        node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call) and "emit" in ast.unparse(node.func)
    )
    for call in calls:
        choices = (each for given in call.args[:2] for each in (given, *ast.iter_child_nodes(given)))
        texts = (each.value for each in choices if isinstance(each, ast.Constant) and isinstance(each.value, str))
        yield from (text for text in texts if re.fullmatch(r"(?!config/)[a-z0-9-]+/[a-z-]+", text))


def test_the_reference_lists_exactly_the_types_in_the_source():
    package = Path(conclave.__file__).parent
    sources = [path.read_text() for path in package.rglob("*.py")]
    page = (package.parent / "docs/reference/events.md").read_text()

    emitted = {each for source in sources if re.search(r"emit\w*\(", source) for each in _emitted_types(source)}
    rotating = "".join(source for source in sources if re.search(r"conclave.sdk.(rotation|root_credentials)", source))
    rotations = re.findall(r'"([a-z]+/(?:root-rotate|rotate|static-creds-create))"', rotating)
    emitted |= {each + ending for each in rotations for ending in ("", "-fail")}
    emitted.update(re.findall(r': Final = "([a-z0-9-]+/[a-z-]+-fail)"', "".join(sources)))
    listed = {
        each for cell in re.findall(r"^\| (.+?) \|", page, re.MULTILINE) for each in re.findall(r"`(\S+/\S+)`", cell)
    }

    assert listed == emitted == EVENT_TYPES
