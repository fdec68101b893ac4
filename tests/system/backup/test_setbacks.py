"""What a restore and its dry run say, and the CRL numbers afterwards."""

import contextlib
import io

import pytest
from cryptography import x509

from conclave.core.leases.revocation import revoke_token
from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.imported import BATCH_KEYS, BatchKeys
from conclave.core.tokens.store import Tokens
from conclave.engines.aws import config as aws
from conclave.engines.aws import static_roles
from conclave.engines.consul import engine as consul
from conclave.engines.gcp import records as gcp
from conclave.engines.kubernetes import engine as kubernetes
from conclave.engines.ldap import accounts
from conclave.engines.ldap import config as ldap
from conclave.engines.nomad import engine as nomad
from conclave.engines.rabbitmq import engine as rabbitmq
from conclave.methods.aws import settings as aws_auth
from conclave.methods.cert.revocation_lists import RevocationList
from conclave.methods.ldap import settings as ldap_auth
from conclave.providers import acl_client
from conclave.providers.aws.settings import Key
from conclave.providers.azure.account import Account
from conclave.providers.google.api import Access
from conclave.providers.google.credentials import Credentials
from conclave.sdk.engine import Response
from conclave.sdk.errors import PermissionDenied
from conclave.storage.errors import Full
from conclave.system.backup.opening import FOREIGN, open_copy
from conclave.system.backup.setbacks import report as setbacks
from conclave.system.backup.setbacks.survey import find_setbacks
from tests.clients import auth_of, client, rejection
from tests.support.fakes import data_of
from tests.support.teams import SEAL, token_for
from tests.system.snapshot_files import DRY_RUN, FORCE, PATH, names_in, reported, restore, restoring, saved

ROOT, STATIC = "root_credentials", "static_credentials"
CA = {"common_name": "ca", "key_type": "ec", "ttl": "100h"}
GOOGLE = Credentials(client_email="a@b", private_key="new", private_key_id="1")


@pytest.fixture
def vault():
    with client() as vault:
        yield vault


def save(vault):
    return vault.run(saved(vault.fake))


def dry_run(vault, content, **query):
    return vault.run(reported(vault.fake, content, DRY_RUN, **query))


def counts_in(report):
    return {each["path"]: each["count"] for each in report.data["differences"]}


def write_all(vault, prefix, bodies):
    for path, body in bodies.items():
        data_of(vault.write(prefix + path, body))


def issued(vault, prefix=""):
    vault.write(f"{prefix}sys/mounts/pki", {"type": "pki"})
    vault.write(f"{prefix}pki/root/generate/internal", CA)
    vault.write(f"{prefix}pki/roles/r", {"allow_any_name": True, "key_type": "ec", "ttl": "1h"})
    return data_of(vault.write(f"{prefix}pki/issue/r", {"common_name": "a"}))["serial_number"]


def crl_number(vault, path):
    crl = x509.load_der_x509_crl(vault.read(path).raw)
    return crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number


@pytest.mark.parametrize("prefix", ["", "team/app/"])
def test_a_dry_run_changes_nothing_and_says_what_the_restore_says(teams, prefix):
    vault, serial = teams.vault, issued(teams.vault, prefix)
    token, renewed = auth_of(vault.write(f"{prefix}auth/token/create", {"policies": ["a"]})), teams.lease(prefix)
    vault.write(f"{prefix}sys/mounts/transit", {"type": "transit"})
    vault.write(f"{prefix}transit/keys/rotated")
    vault.write(f"{prefix}transit/keys/tuned")
    content, lease = save(vault), teams.lease(prefix)
    for path, body in {
        "auth/token/revoke": {"token": token.client_token},
        "pki/revoke": {"serial_number": serial},
        "transit/keys/rotated/rotate": {},
        "transit/keys/tuned/config": {"deletion_allowed": True},
        "sys/mounts/later": {"type": "kv"},
        "sys/leases/renew": {"lease_id": renewed, "increment": "2h"},
    }.items():
        data_of(vault.write(prefix + path, body))
    before = teams.records()

    report = dry_run(vault, content)

    assert names_in(report) == {
        "revoked_tokens": [token.accessor],
        "revoked_certificates": [f"{prefix}pki/cert/{serial}"],
        "key_versions": [f"{prefix}transit/keys/rotated"],
        "mounts": [f"{prefix}later/"],
        "dropped_leases": [prefix + lease],
        "renewed_leases": [prefix + renewed],
    }
    assert (teams.records(), len(teams.outside.accounts)) == (before, 2)
    assert vault.run(reported(vault.fake, content, differences="true")) == report


def test_a_restore_responds_with_nothing_unless_a_report_is_requested(teams):
    content = save(teams.vault)
    teams.lease("")

    assert teams.vault.run(restore(teams.vault.fake, content)) == Response()
    assert teams.vault.run(reported(teams.vault.fake, content, report="0")) == Response()


@pytest.mark.parametrize("prefix", ["", "own/"])
def test_credentials_that_work_again_are_named_without_their_values(teams, prefix):
    vault = teams.vault
    teams.create("own", seal=SEAL)
    write_all(
        vault,
        prefix,
        {
            "sys/auth/people": {"type": "userpass"},
            "sys/auth/apps": {"type": "approle"},
            "sys/mounts/transit": {"type": "transit"},
            "sys/mounts/ssh": {"type": "ssh"},
            "sys/policies/acl/a": {"policy": 'path "a" { capabilities = ["read"] }'},
            "auth/people/users/ann": {"password": "the old password"},
            "auth/people/users/tuned": {"password": "the old password"},
            "auth/apps/role/web": {"role_id": "the role id", "secret_id_num_uses": 1},
            "auth/apps/role/gone": {},
            "auth/apps/role/web/secret-id": {},
            "identity/entity/name/ann": {},
            "transit/keys/a": {},
            "transit/keys/a/rotate": {},
            "ssh/roles/r": {"key_type": "otp", "default_user": "ann", "cidr_list": "10.0.0.0/8"},
        },
    )
    secret = data_of(vault.write(f"{prefix}auth/apps/role/web/secret-id"))
    otp = data_of(vault.write(f"{prefix}ssh/creds/r", {"ip": "10.0.0.1"}))["key"]
    content = save(vault)
    write_all(
        vault,
        prefix,
        {
            "auth/people/users/ann": {"password": "new"},
            "auth/people/users/tuned": {"token_ttl": "1h"},
            "auth/apps/login": {"role_id": "the role id", "secret_id": secret["secret_id"]},
            "identity/entity/name/ann": {"disabled": True},
            "transit/keys/a/config": {"min_decryption_version": 2},
            "ssh/verify": {"otp": otp},
        },
    )
    vault.delete(f"{prefix}auth/apps/role/gone")
    vault.delete(f"{prefix}sys/policies/acl/a")

    report = dry_run(vault, content)

    assert names_in(report) == {
        "old_logins": [f"{prefix}auth/apps/role/gone", f"{prefix}auth/people/users/ann"],
        "disabled_entities": [f"{prefix}identity/entity/name/ann"],
        "used_secret_ids": [f"{prefix}auth/apps/role/web ({secret['secret_id_accessor']})"],
        "used_passwords": [f"{prefix}ssh/creds/r (ann at 10.0.0.1)"],
        "retired_keys": [f"{prefix}transit/keys/a"],
        "policies": [f"{prefix}a"],
    }
    assert {prefix + path for path in ("identity/", "sys/policies/", "auth/token/", "ssh/")} < set(counts_in(report))
    shown = str((report.data, report.warnings))
    assert not [each for each in (otp, secret["secret_id"], "the role id", "the old", "$2b$") if each in shown]


def test_access_that_was_taken_away_is_named_also_to_a_script(vault):
    entity = data_of(vault.write("identity/entity/name/ann"))["id"]
    group = data_of(vault.write("identity/group/name/admins", {"member_entity_ids": [entity]}))["id"]
    method = data_of(vault.write("identity/mfa/method/totp", {"issuer": "a"}))["method_id"]
    phone = {"entity_id": entity, "method_id": method}
    role = {"role_type": "jwt", "user_claim": "sub", "bound_subject": "ci"}
    write_all(vault, "", {"sys/auth/jwt": {"type": "jwt"}, "auth/jwt/role/ci": role, "auth/jwt/role/kept": role})
    data_of(vault.write("identity/mfa/method/totp/admin-generate", phone))
    content = save(vault)
    vault.delete("auth/jwt/role/ci")
    write_all(
        vault,
        "identity/",
        {
            "group/name/admins": {"member_entity_ids": []},
            "group/name/newer": {"member_entity_ids": [entity]},
            "mfa/method/totp/admin-destroy": phone,
            "mfa/login-enforcement/all": {"mfa_method_ids": [method], "auth_method_types": ["jwt"]},
        },
    )

    report = vault.run(reported(vault.fake, content))

    assert names_in(report) == {
        "old_logins": ["auth/jwt/role/ci"],
        "memberships": [f"identity/group/id/{group} ({entity})"],
        "authenticators": [f"identity/entity/id/{entity}"],
        "enforcements": ["identity/mfa/login-enforcement/all"],
    }
    assert len(report.warnings) == 6


def test_a_dry_run_says_that_the_token_of_its_client_is_newer(vault):
    content = save(vault)
    vault.fake.root = auth_of(vault.write("auth/token/create", {"display_name": "ann"})).client_token

    report = dry_run(vault, content)

    assert names_in(report) == {"own_token": ["token-ann"]}
    assert not vault.run(reported(vault.fake, content)).warnings


def test_secret_ids_that_cannot_work_again_are_not_named(vault):
    write_all(vault, "", {"sys/auth/apps": {"type": "approle"}})
    write_all(vault, "auth/apps/role/", {"a": {}, "a/secret-id": {"ttl": "1m"}, "gone": {}, "gone/secret-id": {}})
    vault.delete("auth/apps/role/gone")
    content = save(vault)
    vault.pass_time(61)
    vault.write("auth/apps/tidy/secret-id")

    report = dry_run(vault, content)

    assert (names_in(report), list(counts_in(report))) == ({}, ["auth/apps/"])


def test_new_changed_and_deleted_secrets_are_counted_but_a_plain_restore_has_no_warning(vault):
    write_all(vault, "secret/data/", {name: {"data": {"v": 1}} for name in ("a/kept", "a/b/gone", "destroyed")})
    content = save(vault)
    write_all(vault, "secret/data/", {f"new/{number}": {"data": {"v": 1}} for number in range(70)})
    vault.write("secret/destroy/destroyed", {"versions": [1]})
    vault.delete("secret/metadata/a/b/gone")

    report, done = dry_run(vault, content), vault.run(reported(vault.fake, content))

    assert names_in(report)["secrets"][:2] == ["secret/destroyed", "secret/new/0"]
    assert names_in(report)["returning_secrets"] == ["secret/a/b/gone"]
    assert f"{setbacks.DIFFERING}: secret/ (72)" in report.warnings
    assert (done.data, done.warnings) == (report.data, [])


def test_a_newer_snapshot_tells_lost_secrets_from_those_that_return(vault):
    def change(*names):
        vault.pass_time(1)
        write_all(vault, "secret/data/", {name: {"data": {}} for name in names})
        vault.write("plain/a", {"v": names[0]})
        return save(vault)

    vault.write("sys/mounts/plain", {"type": "kv"})
    past, present = change("changed", "both"), change("created", "changed", "both")
    vault.pass_time(1)
    assert "plain/a" in names_in(vault.run(reported(vault.fake, past)))["secrets"]
    other = change("meanwhile", "both")

    assert names_in(vault.run(reported(vault.fake, present))) == {
        "secrets": ["secret/both", "secret/meanwhile"],
        "undated_secrets": ["plain/a"],
        "returning_secrets": ["secret/changed", "secret/created"],
    }
    assert names_in(dry_run(vault, other))["returning_secrets"] == ["secret/meanwhile"]


def test_a_report_says_if_a_token_may_be_newer_instead_of_revoked(vault):
    past, _, present = save(vault), vault.new_token(), save(vault)
    vault.pass_time(1)
    vault.run(restore(vault.fake, past))

    assert setbacks.MAY_BE_NEWER in dry_run(vault, present).warnings


def test_a_scripted_restore_is_not_silent_about_rights_that_return(vault):
    user = "auth/userpass/users/a"
    write_all(vault, "", {"sys/auth/userpass": {"type": "userpass"}, user: {"password": "p", "policies": "admin"}})
    content = save(vault)
    write_all(vault, user, {"/policies": {"policies": "default"}})

    assert "auth/userpass/ (1)" in str(vault.run(reported(vault.fake, content)).warnings)


def test_equal_states_have_an_empty_report_also_after_a_restore(teams):
    vault, empty = teams.vault, Response({"setbacks": [], "differences": []}, warnings=[], mount_type="system")
    vault.catch_up()
    content = save(vault)

    assert vault.run(reported(vault.fake, content, differences="true")) == empty
    vault.catch_up()
    assert dry_run(vault, content) == empty


def test_records_without_a_path_and_rules_that_go_back_are_counted(vault):
    content, view = save(vault), vault.fake.view()
    view.area("unknown").put("a", b"")
    vault.commit(view)
    data_of(vault.write("sys/storage/raft/autopilot/configuration", {"max_trailing_logs": 7}))

    assert counts_in(dry_run(vault, content)) == {"sys/": 1, "other": 1}


def test_the_records_of_paths_beyond_the_limit_are_counted(teams, monkeypatch):
    content = save(teams.vault)
    teams.create("new")
    whole = dry_run(teams.vault, content)
    monkeypatch.setattr(setbacks, "NAMES_MAX", 1)

    counts = counts_in(dry_run(teams.vault, content))

    assert names_in(whole)["namespaces"] == ["new/"]
    assert (len(counts), sum(counts.values())) == (2, sum(counts_in(whole).values()))


def test_a_sealed_namespace_is_counted_without_the_names_of_its_secrets(teams):
    teams.create("own", seal=SEAL)
    write_all(teams.vault, "own/", {"sys/mounts/plain": {"type": "kv"}})
    content = save(teams.vault)
    write_all(teams.vault, "", {"own/plain/a": {"v": 1}, "sys/namespaces/own/seal": {}})

    report = dry_run(teams.vault, content)

    assert (counts_in(report)["own/plain/"], list(names_in(report))) == (1, ["not_compared"])


def test_a_state_that_cannot_be_counted_is_not_called_equal(vault, monkeypatch):
    async def fail(*_):
        raise Full("the disk is full")

    content = save(vault)
    monkeypatch.setattr(type(vault.fake.store), "flush_up_to", fail)

    report = dry_run(vault, content)

    assert (report.data["differences"], names_in(report)) == (None, {"not_compared": ["the records"]})


def test_expired_and_newer_tokens_are_no_setback(vault):
    vault.new_token(ttl="1m")
    content = save(vault)
    vault.new_token()
    vault.pass_time(61)

    assert not names_in(dry_run(vault, content))


def test_a_lost_lock_of_a_namespace_is_named(vault):
    write_all(vault, "sys/namespaces/", {"early": {}, "late": {}, "api-lock/lock/early": {}})
    content = save(vault)
    vault.write("sys/namespaces/api-lock/lock/late")

    assert names_in(vault.run(reported(vault.fake, content))) == {"locks": ["late/"]}


@pytest.mark.parametrize(("roles", "field"), [("auth/token/roles/", "orphan"), ("pki/roles/", "allow_any_name")])
def test_deleted_and_changed_roles_are_named(vault, roles, field):
    vault.write("sys/mounts/pki", {"type": "pki"})
    write_all(vault, roles, {name: {field: True} for name in ("changed", "deleted", "same")})
    content = save(vault)
    write_all(vault, roles, {"changed": {field: False}, "same": {field: True}, "newer": {field: True}})
    vault.delete(f"{roles}deleted")

    assert names_in(vault.run(reported(vault.fake, content))) == {"roles": [f"{roles}changed", f"{roles}deleted"]}


def end_batch_tokens(vault):
    vault.write("sys/rotate", {"revoke_batch_tokens": True})


def import_batch_keys(vault):
    view = vault.fake.view()
    view.area(AREA_TOKENS).put(BATCH_KEYS, BatchKeys([], view.now_ns, view.now_ns + 60 * 10**9))
    vault.commit(view)


def test_restores_keep_the_revocation_of_all_batch_tokens(vault):
    import_batch_keys(vault)
    old, content = vault.new_token(type="batch", policies=["default"]), save(vault)
    end_batch_tokens(vault)

    reports = [vault.run(reported(vault.fake, content, path)) for path in (DRY_RUN, PATH, PATH)]

    new = vault.new_token(type="batch", policies=["default"])
    assert isinstance(vault.read("auth/token/lookup-self", token=old.client_token), PermissionDenied)
    assert data_of(vault.read("auth/token/lookup-self", token=new.client_token))
    assert not vault.fake.view().area(AREA_TOKENS).exists(BATCH_KEYS)
    assert not any(map(names_in, reports))


def test_a_failback_names_a_lost_revocation_of_all_batch_tokens(vault, tmp_path):
    content = save(vault)
    end_batch_tokens(vault)

    with contextlib.closing(vault.run(open_copy(vault.fake.vault, io.BytesIO(content), tmp_path))) as copy:
        found = vault.run(find_setbacks(vault.fake.vault, copy, is_failback=True))

    assert found.counts == {"batch_tokens": 1}


def test_deleted_keys_of_an_import_stay_deleted(vault):
    import_batch_keys(vault)
    content = save(vault)
    vault.delete("auth/token/imported-keys")

    assert names_in(vault.run(reported(vault.fake, content))) == {}
    assert not vault.fake.view().area(AREA_TOKENS).exists(BATCH_KEYS)


def test_the_children_of_a_token_count_before_their_records_are_deleted(vault):
    parent = vault.new_token()
    child = auth_of(vault.write("auth/token/create", token=parent.client_token))
    content, view = save(vault), vault.fake.view()
    vault.fake.end_work("cleanup")
    revoke_token(view, Tokens(view).find_unchecked(parent.client_token))
    vault.commit(view)

    assert names_in(dry_run(vault, content)) == {"revoked_tokens": sorted([parent.accessor, child.accessor])}


def test_the_audit_log_has_only_the_hash_of_a_reported_accessor(vault, tmp_path):
    accessor = vault.new_token().accessor
    content, log = save(vault), tmp_path / "audit.log"
    vault.write("auth/token/revoke-accessor", {"accessor": accessor})
    data_of(vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}}))
    hashed = data_of(vault.write("sys/audit-hash/file", {"input": accessor}))["hash"]

    assert accessor in dry_run(vault, content).warnings[0]

    assert f"accessors: {hashed}" in log.read_text()
    assert accessor not in log.read_text()


def test_the_tokens_of_a_deleted_namespace_count(teams):
    token_for(teams.vault, "team/app/", "kv/*")
    content = save(teams.vault)
    teams.vault.delete("team/sys/namespaces/app")
    teams.vault.catch_up()

    assert list(names_in(dry_run(teams.vault, content))) == ["revoked_tokens", "disabled_mounts", "deleted_namespaces"]


def test_a_report_is_bounded(teams, monkeypatch):
    monkeypatch.setattr(setbacks, "NAMES_MAX", 3)
    monkeypatch.setattr(setbacks, "WARNED_NAMES_MAX", 2)
    content = save(teams.vault)
    for _ in range(70):
        teams.lease("")

    report = dry_run(teams.vault, content)

    assert [(each["count"], len(each["names"])) for each in report.data["setbacks"]] == [(70, 3)]
    assert report.warnings[0].endswith(" and 68 more")


@pytest.mark.parametrize(
    ("mount", "path", "record", "kind", "name"),
    [
        ("aws", "config/root", aws.Config(secret_key="new"), ROOT, "config/root"),
        ("aws", "static-role/a", static_roles.StaticRole(key=Key("id", "new")), STATIC, "static-roles/a"),
        ("auth/aws", "config/client", aws_auth.Config(secret_key="new"), ROOT, "config/client"),
        ("azure", "account", Account(client_secret="new"), ROOT, "config"),
        ("auth/azure", "account", Account(client_secret="new"), ROOT, "config"),
        ("gcp", "access", Access(GOOGLE), ROOT, "config"),
        ("gcp", "roleset/a", gcp.Account(gcp.TOKENS, email="new"), STATIC, "roleset/a"),
        ("auth/gcp", "access", Access(GOOGLE), ROOT, "config"),
        ("ldap", "config", ldap.Config(bindpass="new"), ROOT, "config"),
        ("ldap", "account/1", accounts.Account("u", "library/a", loan=accounts.Loan("1", "")), STATIC, "library/a (u)"),
        ("auth/ldap", "config", ldap_auth.Config(bindpass="new"), ROOT, "config"),
        ("consul", "config/access", consul.Config("", "", acl_client.Access("", "new")), ROOT, "config/access"),
        ("nomad", "config/access", nomad.Config("", acl_client.Access("", "new")), ROOT, "config/access"),
        ("rabbitmq", "config/connection", rabbitmq.Connection("", "", "new"), ROOT, "config/connection"),
        ("kubernetes", "config", kubernetes.Config(token="new"), ROOT, "config"),
        ("auth/cert", "crls/a", RevocationList(" 7 ", "", 0, 0), "revoked_certificates", "crls/a"),
        ("transit", "key/a", b"\x01", "not_compared", ""),
    ],
)
def test_engines_name_their_credentials(vault, mount, path, record, kind, name):
    data_of(vault.write(f"sys/{mount}" if "/" in mount else f"sys/mounts/{mount}", {"type": mount.split("/")[-1]}))
    content, view = save(vault), vault.fake.view()
    view.mount_storage(view.router.locate(f"{mount}/").mount.uuid).put(path, record)
    vault.commit(view)

    assert names_in(dry_run(vault, content)) == {kind: [f"{mount}/{name}"]}


@pytest.mark.parametrize(
    ("mount", "path", "body", "name"),
    [
        ("pki", "root/generate/internal", CA, "keys"),
        ("ssh", "config/ca", {"key_type": "ed25519"}, "issuers"),
        ("identity", "oidc/key/a", {"algorithm": "ES256"}, "oidc/key/a"),
        ("kubernetes-signer", "config", {"issuer": "https://cluster.test", "algorithm": "ES256"}, "keys"),
    ],
)
def test_engines_name_their_keys(vault, mount, path, body, name):
    vault.write(f"sys/mounts/{mount}", {"type": mount})
    content = save(vault)
    data_of(vault.write(f"{mount}/{path}", body))

    assert names_in(dry_run(vault, content)) == {"key_versions": [f"{mount}/{name}"]}


def test_a_sealed_namespace_is_named_and_stops_nothing(teams):
    teams.create("own", seal=SEAL)
    content = save(teams.vault)
    teams.lease("own/")
    data_of(teams.vault.write("sys/namespaces/own/seal"))

    assert names_in(teams.vault.run(reported(teams.vault.fake, content))) == {"not_compared": ["own/ (sealed)"]}


def test_other_keys_need_force_and_leave_the_leases_unrevoked(teams, vault):
    content, lease = save(vault), teams.lease("")

    assert FOREIGN in rejection(teams.vault.run(restore(teams.vault.fake, content, DRY_RUN)))
    report = dry_run(teams.vault, content, force="true")

    assert names_in(report)["unrevoked_leases"] == [lease]
    assert teams.vault.run(reported(teams.vault.fake, content, FORCE, differences="true")) == report


def test_a_dry_run_needs_sudo_in_the_root_namespace(teams):
    vault = teams.vault
    vault.write("sys/policies/acl/a", {"policy": 'path "sys/*" { capabilities = ["update"] }'})
    plain, tenant = (restoring(save(vault), vault.fake, prefix + DRY_RUN) for prefix in ("", "team/"))
    plain.token, tenant.token = vault.new_token(policies=["a"]).client_token, token_for(vault, "team/", "*")

    assert isinstance(vault.send(plain), PermissionDenied)
    assert "only available in root namespace" in rejection(vault.send(tenant))


@pytest.mark.parametrize("prefix", ["", "team/"])
def test_crl_numbers_rise_with_each_restore(teams, prefix):
    vault, numbers = teams.vault, []
    issued(vault, prefix)
    content = save(vault)
    for _ in range(2):
        vault.read(f"{prefix}pki/crl/rotate")
        numbers.append(crl_number(vault, f"{prefix}pki/crl/delta"))
        vault.pass_time(1)
        vault.run(restore(vault.fake, content))
        numbers.append(crl_number(vault, f"{prefix}pki/crl"))

    assert numbers == sorted(set(numbers))


def test_a_name_cannot_erase_the_warnings_from_a_terminal(vault):
    entity_id = data_of(vault.write("identity/entity", {"name": "a\x1b[2J"}))["id"]
    content = save(vault)
    vault.write(f"identity/entity/id/{entity_id}", {"disabled": True})

    assert dry_run(vault, content).warnings[0].endswith(r"identity/entity/name/a\x1b[2J")
