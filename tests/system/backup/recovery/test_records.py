"""Policies and roles in a loaded snapshot. `tests/round_trip/test_recovery.py` tries each field of each route."""

import pytest

from conclave.core.policy.language import PARSED_AT_ONCE_MAX
from conclave.sdk.errors import NotFound, PermissionDenied
from tests.clients import auth_of, client, rejection
from tests.methods.aws.test_logins import IAM, front, iam_has, log_in  # noqa: F401  (a fixture)
from tests.support.fakes import data_of
from tests.system.loaded_snapshots import SEAL, Past, loaded, team

ROLE, POLICY = "auth/approle/role/web", "sys/policies/acl/app"
ALL = 'capabilities = ["create", "read", "update", "recover"]'
TEXT = 'path "secret/*" { capabilities = ["read"] }'
APPROVAL = """control_group = { factor "a" {
    controlled_capabilities = ["create"] identity { group_names = ["a"] approvals = 1 } } }"""


@pytest.fixture
def vault():
    with client() as started:
        for kind in ("approle", "aws"):
            started.write(f"sys/auth/{kind}", {"type": kind})
        started.write(ROLE, {"token_policies": "admin"})
        started.write(POLICY, {"policy": TEXT})
        yield started


def deleted(vault, path):
    past = vault.run(loaded(vault.fake))
    data_of(vault.delete(path))
    return past


def with_policy(vault, past, policy):
    data_of(vault.write("sys/policies/acl/caller", {"policy": policy}))
    return Past(vault.fake, past.id, vault.new_token(policies=["caller"]).client_token)


@pytest.mark.parametrize("padding", [0, PARSED_AT_ONCE_MAX])
@pytest.mark.parametrize("namespace", ["", "team/"])
def test_a_deleted_policy_is_listed_read_and_recovered(vault, namespace, padding):
    vault.run(team(vault.fake, seal=SEAL))
    path, text = namespace + POLICY, f"{TEXT}\n#{'a' * padding}"
    vault.write(path, {"policy": text})
    past = vault.run(deleted(vault, path).granted({"sys/policies/*": "list read update recover"}, namespace))

    assert "app" in data_of(vault.run(past.read("sys/policies/acl", list="true")))["keys"]
    assert data_of(vault.run(past.read(POLICY, check="all")))["policy"] == text
    data_of(vault.run(past.recover(POLICY)))
    assert vault.data(path)["policy"] == text


def test_an_expired_policy_stays_expired(vault):
    vault.write(POLICY, {"policy": TEXT, "ttl": 60})
    past = deleted(vault, POLICY)
    vault.pass_time(61)

    assert "already elapsed" in rejection(vault.run(past.recover(POLICY)))


def test_an_approle_role_keeps_its_id_but_no_secret_id(vault):
    role_id, old = vault.data(f"{ROLE}/role-id"), data_of(vault.write(f"{ROLE}/secret-id"))
    past = with_policy(vault, deleted(vault, ROLE), f'path "auth/*" {{ {ALL} }}')

    data_of(vault.run(past.recover(ROLE)))

    assert "invalid role or secret" in rejection(vault.write("auth/approle/login", role_id | old))
    assert auth_of(vault.write("auth/approle/login", role_id | data_of(vault.write(f"{ROLE}/secret-id"))))


def test_neither_an_existing_role_nor_a_copy_gets_the_old_id(vault):
    old, past = vault.data(f"{ROLE}/role-id"), vault.run(loaded(vault.fake))
    vault.write(ROLE, {"role_id": "new", "token_policies": "other"})

    for path in (ROLE, f"{ROLE}2"):
        data_of(vault.run(past.recover(path, ROLE)))

        assert vault.data(f"{path}/role-id") != old
        assert vault.data(path)["token_policies"] == ["admin"]


@pytest.mark.parametrize(
    ("path", "rule", "body"),
    [
        (ROLE, ROLE, 'capabilities = ["read", "recover", "update"]'),
        (ROLE, ROLE, 'capabilities = ["create", "read", "update"]'),
        (ROLE, ROLE, ALL + ' denied_parameters = { policies = ["admin"] }'),
        (ROLE, ROLE, ALL + " denied_parameters = { role_id = [] }"),
        (ROLE, ROLE, f"{ALL} {APPROVAL}"),
        ("auth/approle/role/WEB", ROLE, 'capabilities = ["recover"]'),
        (POLICY, POLICY, 'capabilities = ["recover"]'),
        (POLICY, POLICY, ALL + ' required_parameters = ["expiration"]'),
        (POLICY, "sys/policy/app", 'capabilities = ["deny"]'),
    ],
)
def test_a_recovery_is_judged_like_the_write(vault, path, rule, body):
    past = with_policy(vault, deleted(vault, path), f'path "*" {{ {ALL} }}\npath "{rule}" {{ {body} }}')

    assert isinstance(vault.run(past.recover(path)), PermissionDenied)
    assert isinstance(vault.read(path), NotFound)


def test_another_spelling_opens_no_role_of_a_disabled_mount(vault):
    vault.write("sys/auth/mine", {"type": "approle"})
    past = deleted(vault, "sys/auth/approle")
    denied = vault.run(past.granted({"auth/*": "create read recover", ROLE: "deny"}))
    paths = "auth/mine/role/a", "auth/approle/role/WEB"

    assert isinstance(vault.run(denied.read(paths[1])), PermissionDenied)
    assert isinstance(vault.run(denied.recover(*paths)), PermissionDenied)
    data_of(vault.run(past.recover(*paths)))


@pytest.mark.parametrize(
    ("path", "source", "reason"),
    [
        ("auth/aws/role/web", ROLE, "another kind"),
        ("secret/data/a", ROLE, "only secrets"),
        (f"{ROLE}/secret-id", "", "only secrets"),
        (f"{ROLE}2", "", "has nothing"),
        ("sys/policies/acl/root", POLICY, "cannot update"),
        ("database/static-roles/a", "", "external account"),
    ],
)
def test_a_rejection_has_the_reason(vault, path, source, reason):
    vault.write("sys/mounts/database", {"type": "database"})

    assert reason in rejection(vault.run(vault.run(loaded(vault.fake)).recover(path, source)))


@pytest.mark.usefixtures("loopback_only")
def test_an_aws_role_does_not_admit_a_recreated_principal(vault, front):  # noqa: F811  (the fixture)
    past, calls = deleted(vault, "auth/aws/role/web"), len(front.calls)
    iam_has(front, f"{IAM}:role/jobs/web", "AROANEW")

    assert data_of(vault.run(past.read("auth/aws/role/web")))["bound_iam_principal_id"] == ["AROAWEB"]
    assert len(front.calls) == calls
    assert "bound_iam_principal_id would differ" in rejection(vault.run(past.recover("auth/aws/role/web")))
    assert isinstance(vault.read("auth/aws/role/web"), NotFound)


@pytest.mark.usefixtures("loopback_only")
def test_an_aws_role_gets_its_entity_back_only_with_sudo(vault, front):  # noqa: F811  (the fixture)
    entity_id, past = auth_of(log_in(vault)).entity_id, deleted(vault, "auth/aws/role/web")
    plain, sudo = (vault.run(past.granted({"auth/*": f"create recover {more}"})) for more in ("", "sudo"))
    iam_has(front, f"{IAM}:role/jobs/web")

    assert "sudo" in rejection(vault.run(plain.recover("auth/aws/role/web")))
    data_of(vault.run(sudo.recover("auth/aws/role/web")))
    assert auth_of(log_in(vault)).entity_id == entity_id


def test_a_deleted_transit_key_returns_through_a_copy_of_its_mount(vault):
    vault.write("sys/mounts/transit", {"type": "transit"})
    encrypted = data_of(vault.write("transit/encrypt/orders", {"plaintext": "YQ=="}))
    vault.write("transit/keys/orders/config", {"deletion_allowed": True})

    vault.run(deleted(vault, "transit/keys/orders").recover("sys/mounts/old", "sys/mounts/transit"))
    vault.write("old/keys/orders/config", {"exportable": True, "allow_plaintext_backup": True})
    vault.write("transit/restore/orders", vault.data("old/backup/orders"))

    assert data_of(vault.write("transit/decrypt/orders", encrypted))["plaintext"] == "YQ=="


@pytest.mark.parametrize("padding", [0, PARSED_AT_ONCE_MAX])
@pytest.mark.parametrize("later", [{}, {"ttl": 600}, {"cas_required": True, "cas": 2}])
def test_a_changed_policy_is_recovered_by_a_token_with_one_use(vault, padding, later):
    text = f"{TEXT}\n#{'a' * padding}"
    vault.write(POLICY, {"policy": text})
    past = Past(vault.fake, vault.run(loaded(vault.fake)).id, vault.new_token(num_uses=1).client_token)
    data_of(vault.write(POLICY, {"policy": TEXT} | later))

    data_of(vault.run(past.recover(POLICY)))

    assert vault.data(POLICY)["policy"] == text


def test_the_return_of_a_role_id_is_announced(vault):
    past = deleted(vault, ROLE)

    first, second = (vault.run(past.recover(ROLE)).warnings for _ in range(2))

    assert (["role id" in each for each in first], list(second)) == ([True], [])


def test_a_role_in_a_new_method_is_announced_to_lose_its_entity(vault):
    past = deleted(vault, "sys/auth/approle")
    vault.write("sys/auth/approle", {"type": "approle"})

    assert "not disabled here" in " ".join(vault.run(past.recover(ROLE)).warnings)


def test_a_policy_without_an_expiration_gets_that_of_the_snapshot(vault):
    vault.write(POLICY, {"policy": TEXT, "ttl": 3600})
    expiration = vault.data(POLICY)["expiration"]
    past = vault.run(loaded(vault.fake))
    data_of(vault.write(POLICY, {"policy": TEXT, "ttl": 0}))

    data_of(vault.run(past.recover(POLICY)))

    assert vault.data(POLICY)["expiration"] == expiration
