"""Generated values: rotations on request and by schedule, and the rights that they need."""

import pytest

from conclave.core.context.request_context import RequestContext
from conclave.engines.kv.generating import KEYS_MAX, PAUSE_SECONDS_MAX
from tests.clients import client, is_done, rejection
from tests.support.approvals import guarded_rule
from tests.support.fakes import data_of
from tests.system.loaded_snapshots import loaded

DATA, METADATA, ROTATE = (f"secret/{area}/a" for area in ("data", "metadata", "rotate"))
POLICY, DIGITS = "sys/policies/password/digits", {"policy": 'length = 30\nrule "charset" { charset = "0123456789" }'}
HOUR = 3600
SETTINGS = {"generate": {"key": "", "pin": "digits"}, "rotation_period": HOUR}
CHANGES = [{"generate": {"user": ""}}, {"generate": None}, {"rotation_period": 5}, {"rotation_period": None}]


@pytest.fixture
def vault():
    with client() as started:
        started.write(POLICY, DIGITS)
        started.write(DATA, {"data": {"user": "shop"}})
        data_of(started.write(METADATA, SETTINGS))
        yield started


def version_after(vault, seconds):
    vault.pass_time(seconds)
    return vault.data(METADATA)["current_version"]


def rule(path, capabilities='"create", "update", "patch"', more=""):
    return f'path "{path}" {{\ncapabilities = [{capabilities}]\n{more}\n}}\n'


def token(vault, rules):
    data_of(vault.write("sys/policies/acl/p", {"policy": rules}))
    return vault.new_token(policies=["p"]).client_token


def test_a_rotation_keeps_other_keys_and_returns_no_value(vault):
    response = data_of(vault.write(ROTATE))

    read = vault.data(DATA)
    assert response == read["metadata"]
    assert (read["data"]["user"], len(read["data"]["key"]), read["data"]["pin"].isdigit()) == ("shop", 20, True)


def test_other_writes_do_not_postpone_the_schedule(vault):
    assert version_after(vault, HOUR - 10) == 1
    vault.write(METADATA, SETTINGS)
    vault.write(METADATA, {"max_versions": 0, "custom_metadata": {"a": "b"}})
    vault.patch(DATA, {"data": {"user": "other"}})
    vault.write(ROTATE, {"keys": ["pin"]})

    assert [version_after(vault, each) for each in (0, 11, HOUR - 10, 11)] == [3, 4, 4, 5]
    assert vault.data(METADATA)["last_updated_by"] == {"actor": "kv_schedule", "operation": "rotate"}


def test_a_rotation_on_request_starts_a_new_period(vault):
    vault.pass_time(HOUR - 10)
    vault.write(ROTATE)

    assert [version_after(vault, each) for each in (11, HOUR)] == [2, 3]


@pytest.mark.parametrize("fields", [{"generate": {}}, {"rotation_period": 0}, {"rotation_period": "2500000h"}])
def test_the_schedule_can_be_stopped(vault, fields):
    data_of(vault.write(METADATA, fields))

    assert version_after(vault, 2 * HOUR) == 1


def test_a_patch_merges_the_keys(vault):
    vault.patch(METADATA, {"generate": {"pin": None, "new": ""}})

    assert vault.data(METADATA)["generate"] == {"key": "", "new": ""}


@pytest.mark.parametrize(
    ("area", "path", "fields"), [("delete", "secret/undelete/a", {"versions": [1]}), ("destroy", DATA, {"data": {}})]
)
def test_a_deleted_secret_rotates_only_after_somebody_brings_it_back(vault, area, path, fields):
    vault.write(f"secret/{area}/a", {"versions": [1]})
    assert version_after(vault, 2 * HOUR) == 1
    assert "deleted or destroyed" in rejection(vault.write(ROTATE))

    vault.write(path, fields)

    assert version_after(vault, 5) + 1 == version_after(vault, PAUSE_SECONDS_MAX)


def test_a_new_secret_at_a_removed_path_is_not_rotated(vault):
    vault.delete(METADATA)
    vault.write(DATA, {"data": {}})

    assert version_after(vault, 2 * HOUR) == 1
    assert "no generated keys" in rejection(vault.write(ROTATE))


def test_the_previous_version_is_kept(vault):
    vault.write(METADATA, {"max_versions": 1})
    vault.write(ROTATE)
    vault.write(ROTATE)

    assert list(vault.data(METADATA)["versions"]) == ["2", "3"]
    assert vault.data(DATA, query={"version": "2"})["data"]["key"] != vault.data(DATA)["data"]["key"]


def test_only_requests_need_check_and_set(vault):
    vault.write(METADATA, {"cas_required": True})

    assert "required" in rejection(vault.write(ROTATE))
    assert data_of(vault.write(ROTATE, {"options": {"cas": 1}}))["version"] == 2
    assert version_after(vault, HOUR + 1) == 3


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"generate": {"a": "absent"}}, "unknown password policy"),
        ({"generate": {"a": "../x//"}}, "unknown password policy"),
        ({"generate": {"": ""}}, "generate maps"),
        ({"generate": {"a\x1b": ""}}, "generate maps"),
        ({"generate": {"a": ["b"]}}, "generate maps"),
        ({"generate": {str(each): "" for each in range(KEYS_MAX)}}, "at most"),
        ({"delete_version_after": HOUR}, "must be shorter"),
    ],
)
def test_bad_settings_are_rejected(vault, fields, problem):
    assert problem in rejection(vault.patch(METADATA, fields))
    assert vault.data(METADATA)["generate"] == SETTINGS["generate"]


def test_a_failed_rotation_is_reported_and_retried(vault, monkeypatch):
    failures, events = [], []
    vault.delete(POLICY)
    monkeypatch.setattr(vault.fake.vault.jobs, "emit_failure", failures.append)
    monkeypatch.setattr(RequestContext, "emit", lambda _, *event, **_more: events.append(event))

    assert version_after(vault, HOUR + 1) == 1
    assert b"kv-v2/rotate-fail" in failures[0]
    assert "secret/a" in str(vault.data("sys/reports/findings"))
    vault.write(POLICY, DIGITS)
    assert version_after(vault, 10) == 2
    assert events == [("kv-v2/data-write", "data/a")]


@pytest.mark.parametrize("method", ["write", "patch"])
@pytest.mark.parametrize("fields", CHANGES)
def test_a_change_needs_the_right_to_write_the_data(vault, method, fields):
    send = getattr(vault, method)

    assert "permission denied" in rejection(send(METADATA, fields, token=token(vault, rule(METADATA))))
    assert is_done(send(METADATA, fields, token=token(vault, rule(METADATA) + rule(DATA, '"update"'))))


def test_other_metadata_needs_no_right_to_the_data(vault):
    limited = token(vault, rule("secret/metadata/*"))

    assert is_done(vault.write(METADATA, SETTINGS | {"owner": "ops"}, token=limited))
    assert is_done(vault.write("secret/metadata/b", {"rotation_period": 5}, token=limited))


def test_a_new_secret_also_needs_create(vault):
    limited = token(vault, rule("secret/metadata/*") + rule("secret/data/*", '"update"'))

    assert "permission denied" in rejection(vault.write("secret/metadata/b", SETTINGS, token=limited))


@pytest.mark.parametrize("more", ["", rule(DATA, '"read"')])
def test_a_token_can_have_only_the_right_to_rotate(vault, more):
    assert data_of(vault.write(ROTATE, token=token(vault, rule(ROTATE) + more)))["version"] == 2


@pytest.mark.parametrize(
    "rules",
    [
        rule("secret/*") + rule(DATA, '"deny"'),
        rule("secret/+/a") + rule("secret/data/*", '"read"'),
        rule("*") + rule("secret/+/a") + rule(DATA, '"read", "create"'),
        rule("secret/*") + rule("secret/data/*", '"read"'),
        rule("secret/+/a") + rule(DATA, more='denied_parameters = { "data" = [] }'),
        rule("secret/*") + rule(DATA, more='required_parameters = ["options"]'),
        rule("secret/*", more='denied_parameters = { "data" = [] }'),
        rule(ROTATE) + rule(METADATA) + rule("secret/data/*", '"deny"'),
    ],
)
def test_the_rules_of_the_data_hold(vault, rules):
    limited = token(vault, rules)

    assert "permission denied" in rejection(vault.write(ROTATE, token=limited))
    assert "permission denied" in rejection(vault.write(METADATA, CHANGES[0], token=limited))


@pytest.mark.parametrize(
    ("method", "path", "fields"), [("write", ROTATE, {}), ("patch", METADATA, {"rotation_period": 5})]
)
def test_a_guarded_request_is_held_and_shows_its_keys(vault, method, path, fields):
    limited = token(vault, rule("secret/*") + guarded_rule(DATA, ["update"]))

    held = getattr(vault, method)(path, fields, token=limited).wrap_info

    review = data_of(vault.write("sys/control-group/request", {"accessor": held.accessor}))
    assert review["changes"]["added"] == ["key", "pin"]
    assert version_after(vault, 10) == 1


def test_a_recovered_secret_starts_a_new_period(vault):
    past = vault.run(loaded(vault.fake))
    vault.delete(METADATA)
    vault.pass_time(HOUR / 2)

    data_of(vault.run(past.recover(DATA)))

    assert [version_after(vault, each) for each in (HOUR - 10, 11)] == [1, 2]


@pytest.fixture
def expiring(vault):
    """A secret whose version 2 expires in an hour, and whose period ends in two."""
    vault.write(METADATA, {"rotation_period": 0, "delete_version_after": HOUR})
    vault.write(DATA, {"data": {"user": "shop"}})
    data_of(vault.write(METADATA, {"rotation_period": 2 * HOUR, "delete_version_after": 3 * HOUR}))
    return vault


def test_a_version_is_rotated_before_it_expires(expiring):
    shown = expiring.data(METADATA)

    assert shown["next_rotation_time"] < shown["versions"]["2"]["deletion_time"]
    assert [version_after(expiring, each) for each in (HOUR - PAUSE_SECONDS_MAX + 1, HOUR, HOUR + 1)] == [3, 3, 4]


def test_a_newer_version_is_not_rotated_early(expiring):
    expiring.patch(DATA, {"data": {"user": "other"}})

    assert [version_after(expiring, each) for each in (HOUR, HOUR + 1)] == [3, 4]


def test_a_short_lifetime_of_the_mount_does_not_make_a_rotation_lose_the_secret(vault):
    vault.write("secret/config", {"delete_version_after": 1})

    assert version_after(vault, HOUR + 1) == 1
    assert "must be shorter" in rejection(vault.write(ROTATE))
    assert "secret/a" in str(vault.data("sys/reports/findings"))


def test_an_expiry_that_ends_the_schedule_is_reported_once(vault, monkeypatch):
    events = []
    vault.write("secret/config", {"delete_version_after": 1})
    vault.write(DATA, {"data": {}})
    monkeypatch.setattr(RequestContext, "emit", lambda _, *event, **_more: events.append(event))

    assert [version_after(vault, HOUR + 1) for _ in range(2)] == [2, 2]
    assert events == [("kv-v2/rotate-fail", "data/a")]


def test_the_author_of_a_password_policy_cannot_make_a_value_guessable(vault):
    vault.write(POLICY, {"policy": DIGITS["policy"].replace("0123456789", "0")})
    data_of(vault.write(METADATA, SETTINGS))

    assert ("has become weaker" in rejection(vault.write(ROTATE)), version_after(vault, HOUR + 1)) == (True, 1)
    vault.write(POLICY, {"policy": DIGITS["policy"].replace("30", "28")})
    assert data_of(vault.write(ROTATE))["version"] == 2
