"""A recovered auth method lets nobody escape a restriction, and revives no credential of a login."""

import pytest

from conclave.core.leases.jobs import Job, JobKind, Jobs
from conclave.methods import REGISTRY
from conclave.methods.jwt.settings import Config
from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.system.backup.recovery import mounts, service
from tests.clients import auth_of, client, rejection
from tests.support.fakes import data_of
from tests.system.backup.recovery.test_records import ALL, deleted, with_policy
from tests.system.loaded_snapshots import LOAD, SEAL, loaded, team

METHOD, ROLE = "sys/auth/apps", "auth/apps/role/web"
SUDO = 'capabilities = ["create", "read", "update", "recover", "sudo"]'


@pytest.fixture
def vault():
    with client() as started:
        enable(started)
        yield started


def enable(vault, namespace=""):
    vault.write(namespace + METHOD, {"type": "approle"})
    vault.write(namespace + ROLE, {"role_id": "web"})


def log_in(vault, namespace=""):
    secret = data_of(vault.write(f"{namespace}{ROLE}/secret-id"))["secret_id"]
    return vault.write(f"{namespace}auth/apps/login", {"role_id": "web", "secret_id": secret}, token="")


def enforce(vault):
    method = data_of(vault.write("identity/mfa/method/totp", {"issuer": "a"}))["method_id"]
    fields = {"mfa_method_ids": method, "auth_method_accessors": vault.data(METHOD)["accessor"]}
    data_of(vault.write("identity/mfa/login-enforcement/a", fields))


def alias_group(vault, method=METHOD):
    vault.write("identity/group/name/staff", {"type": "external"})
    fields = {"canonical_id": vault.data("identity/group/name/staff")["id"], "name": "staff"}
    data_of(vault.write("identity/group-alias", fields | {"mount_accessor": vault.data(method)["accessor"]}))


@pytest.mark.parametrize("namespace", ["", "team/"])
def test_it_returns_with_its_accessor_and_entities_also_a_second_time(vault, namespace):
    vault.run(team(vault.fake, seal=SEAL))
    enable(vault, "team/")
    before = vault.data(namespace + METHOD)["accessor"], auth_of(log_in(vault, namespace)).entity_id
    past = vault.run(vault.run(loaded(vault.fake)).granted({f"{namespace}*": "create update recover sudo"}))

    for _ in range(2):
        vault.delete(namespace + METHOD)
        data_of(vault.run(past.recover(namespace + METHOD)))

        assert (vault.data(namespace + METHOD)["accessor"], auth_of(log_in(vault, namespace)).entity_id) == before


def test_its_description_needs_sudo_as_it_does_today(vault):
    past = deleted(vault, METHOD)
    plain = vault.run(past.granted({"sys/*": "read"}))

    assert "apps/" in data_of(vault.run(plain.read("sys/auth")))
    assert isinstance(vault.run(plain.read(METHOD)), PermissionDenied)
    assert data_of(vault.run(past.read(METHOD)))["type"] == "approle"


def test_tokens_and_secret_ids_stay_invalid(vault):
    token, secret = auth_of(log_in(vault)).client_token, data_of(vault.write(f"{ROLE}/secret-id"))

    data_of(vault.run(deleted(vault, METHOD).recover(METHOD)))

    assert isinstance(vault.read("auth/token/lookup-self", token=token), PermissionDenied)
    assert "invalid role or secret" in rejection(vault.write("auth/apps/login", {"role_id": "web"} | secret))


def test_a_user_stays_disabled_even_after_a_merge(vault):
    entity_id, past = auth_of(log_in(vault)).entity_id, deleted(vault, METHOD)
    vault.pass_time(1)
    heir = data_of(vault.write("identity/entity", {"disabled": True}))["id"]
    data_of(vault.write("identity/entity/merge", {"from_entity_ids": entity_id, "to_entity_id": heir}))

    data_of(vault.run(past.recover(METHOD)))

    assert isinstance(log_in(vault), PermissionDenied)


@pytest.mark.parametrize("add_alias", [log_in, alias_group])
def test_a_snapshot_that_lacks_an_alias_is_rejected(vault, add_alias):
    earlier = vault.run(loaded(vault.fake))
    add_alias(vault)
    later = deleted(vault, METHOD)

    assert "load a time just before" in rejection(vault.run(earlier.recover(METHOD)))
    assert data_of(vault.run(later.recover(METHOD)))["status"] == "recovered"


def test_an_alias_does_not_return_to_an_earlier_entity(vault):
    log_in(vault)
    past, other = vault.run(loaded(vault.fake)), data_of(vault.write("identity/entity"))["id"]
    (alias_id,) = vault.keys("identity/entity-alias/id")
    data_of(vault.write(f"identity/entity-alias/id/{alias_id}", {"canonical_id": other}))
    vault.delete(METHOD)

    assert "aliases of this auth method have changed" in rejection(vault.run(past.recover(METHOD)))


def test_a_group_gets_its_alias_back_unless_it_has_another(vault):
    alias_group(vault)
    before, past = vault.keys("identity/group-alias/id"), deleted(vault, METHOD)
    vault.pass_time(1)
    vault.write("sys/auth/other", {"type": "approle"})
    alias_group(vault, "sys/auth/other")

    assert "at another auth method" in rejection(vault.run(past.recover(METHOD)))
    vault.delete("sys/auth/other")
    vault.pass_time(1)
    data_of(vault.run(past.recover(METHOD)))
    assert vault.keys("identity/group-alias/id") == before


def test_a_second_factor_is_still_needed_and_finishes_no_old_login(vault):
    enforce(vault)
    begun = auth_of(log_in(vault)).mfa_requirement

    data_of(vault.run(deleted(vault, METHOD).recover(METHOD)))

    assert auth_of(log_in(vault)).client_token == ""
    assert "log in again" in rejection(vault.write("sys/mfa/validate", {**(begun or {}), "mfa_payload": {"a": ["1"]}}))


def test_it_is_rejected_if_its_enforcement_is_gone(vault):
    past = vault.run(loaded(vault.fake))
    enforce(vault)
    vault.delete(METHOD)
    vault.delete("identity/mfa/login-enforcement/a")

    assert "second factor" in rejection(vault.run(past.recover(METHOD)))


@pytest.mark.parametrize("place", ["auth/moved", "team/auth/apps"])
def test_no_two_mounts_get_one_accessor(vault, place):
    vault.run(team(vault.fake))
    past = deleted(vault, METHOD)
    data_of(vault.run(past.recover(METHOD)))
    data_of(vault.write("sys/remount", {"from": "auth/apps", "to": place}))

    assert "still enabled" in rejection(vault.run(past.recover(METHOD)))


@pytest.mark.parametrize(
    ("rule", "body"),
    [
        (METHOD, ALL),
        (METHOD, SUDO + ' denied_parameters = { type = ["approle"] }'),
        ("auth/*", 'capabilities = ["read"]'),
        ("auth/apps/role/WEB", 'capabilities = ["deny"]'),
        ("auth/+/role/*", ALL + ' denied_parameters = { policies = ["admin"] }'),
        ("identity/entity-alias", ALL + ' denied_parameters = { name = ["web"] }'),
        ("identity/group-alias", 'capabilities = ["deny"]'),
    ],
)
def test_the_client_must_be_allowed_to_build_it(vault, rule, body):
    log_in(vault)
    alias_group(vault)
    past = with_policy(vault, deleted(vault, METHOD), f'path "*" {{ {SUDO} }}\npath "{rule}" {{ {body} }}')

    assert isinstance(vault.run(past.recover(METHOD)), PermissionDenied)
    assert "apps/" not in vault.data("sys/auth")


def test_an_interrupted_recovery_leaves_no_alias_and_can_be_repeated(vault, monkeypatch):
    entity_id = auth_of(log_in(vault)).entity_id
    first, second = vault.run(loaded(vault.fake)), deleted(vault, METHOD)
    vault.pass_time(1)
    with monkeypatch.context() as patch:
        patch.setattr(mounts, "STEP_BYTES", 1)
        patch.setattr(service, "WORK_SECONDS_MAX", 0)
        while isinstance(vault.list("identity/entity-alias/id"), NotFound):
            assert data_of(vault.run(first.recover(METHOD)))["status"] == "copying"

    vault.delete(f"{LOAD}/{first.id}")
    vault.pass_time(1)

    assert isinstance(vault.list("identity/entity-alias/id"), NotFound)
    data_of(vault.run(second.recover(METHOD)))
    assert auth_of(log_in(vault)).entity_id == entity_id


def test_every_method_can_be_recovered(vault):
    for kind in sorted(set(REGISTRY) - {"token"}):
        data_of(vault.write(f"sys/auth/{kind}", {"type": kind}))
        past = deleted(vault, f"sys/auth/{kind}")

        assert data_of(vault.run(past.recover(f"sys/auth/{kind}")))["status"] == "recovered"
        vault.delete(f"{LOAD}/{past.id}")


def test_the_key_of_begun_browser_logins_is_replaced(vault):
    vault.write("sys/auth/oidc", {"type": "oidc"})
    uuid, view = vault.data("sys/auth/oidc")["uuid"], vault.fake.view()
    view.mount_storage(uuid).put("config", Config(state_key=bytes(32)))
    vault.commit(view)

    vault.run(deleted(vault, "sys/auth/oidc").recover("sys/auth/oidc"))

    uuid = vault.data("sys/auth/oidc")["uuid"]
    assert vault.fake.view().mount_storage(uuid).get("config", Config).state_key != bytes(32)


def test_a_rotation_of_the_past_is_not_continued(vault):
    vault.write("sys/auth/aws", {"type": "aws"})
    uuid, view = vault.data("sys/auth/aws")["uuid"], vault.fake.view()
    Jobs(view).plan(Job(JobKind.TASK, "root-rotation", uuid, 2 * view.now_ns))
    vault.commit(view)

    assert "being rotated" in rejection(vault.run(deleted(vault, "sys/auth/aws").recover("sys/auth/aws")))


def test_it_stays_in_the_namespace_of_its_entities(vault):
    vault.run(team(vault.fake))
    enable(vault, "team/")
    past = deleted(vault, f"team/{METHOD}")

    assert "another namespace" in rejection(vault.run(past.recover("sys/auth/mine", f"team/{METHOD}")))


def test_a_user_whose_entity_was_deleted_returns_disabled(vault):
    entity = f"identity/entity/id/{auth_of(log_in(vault)).entity_id}"
    vault.write(entity, {"disabled": True})
    past = deleted(vault, METHOD)
    vault.pass_time(1)
    vault.delete(entity)

    data_of(vault.run(past.recover(METHOD)))

    assert isinstance(log_in(vault), PermissionDenied)
    (new_id,) = vault.keys("identity/entity/id")
    vault.write(f"identity/entity/id/{new_id}", {"disabled": False})
    assert auth_of(log_in(vault)).entity_id == new_id


def test_the_right_to_tune_enables_no_method(vault):
    rights = dict.fromkeys(("sys/auth/+/tune", "sys/remount", "auth/*"), "create update recover sudo")
    past = vault.run(deleted(vault, METHOD).granted(rights | {METHOD: "read sudo"}))

    assert "is not the mount" in rejection(vault.run(past.recover("sys/auth/mine/tune", METHOD)))


def test_a_recovered_schedule_waits_for_a_write_of_the_configuration(vault):
    vault.write("sys/auth/ldap", {"type": "ldap"})
    data_of(vault.write("auth/ldap/config", {"binddn": "cn=a", "bindpass": "b", "rotation_period": "24h"}))

    data_of(vault.run(deleted(vault, "sys/auth/ldap").recover("sys/auth/ldap")))

    uuid = vault.data("sys/auth/ldap")["uuid"]
    path = Job(JobKind.TASK, "root-schedules/config", uuid, 0).path
    assert Jobs(vault.fake.view()).at(path) is None
    vault.write("auth/ldap/config", {"bindpass": "c"})
    assert Jobs(vault.fake.view()).at(path) is not None
