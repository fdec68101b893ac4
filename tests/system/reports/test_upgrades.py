"""Incompatible objects in the report. `tests/e2e/upgrade/test_going_back.py` has those that only a release can store."""

import pytest

from conclave.cluster.features import PROTOCOL
from tests.support.fakes import data_of
from tests.system.reports.reporting import findings, paths

CHANGED = ["ssh/roles/any", "sys/policies/acl/a/old", "sys/policies/acl/roles"]


@pytest.fixture(autouse=True)
def objects(vault):
    role = {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "*"}
    vault.write("sys/mounts/ssh", {"type": "ssh"})
    vault.write("ssh/roles/any", role)
    vault.write("ssh/roles/fine", role | {"default_user": "a"})
    vault.write("sys/policies/acl/a/old", {"policy": 'path "a" { capabilities = ["deny"] expiration = 0 }'})
    vault.write("sys/policies/acl/roles", {"policy": 'path "auth/token/roles/*" { capabilities = ["update"] }'})
    vault.fake.replica.cluster_version = lambda: 3


@pytest.mark.parametrize(("version", "expected"), [(3, CHANGED), (5, CHANGED[1:]), (PROTOCOL, [])])
def test_a_valid_object_is_named_while_a_member_reads_it_differently(vault, version, expected):
    vault.fake.replica.cluster_version = lambda: version

    assert paths(vault, "incompatible", limit=1) == expected


@pytest.mark.parametrize(("rights", "expected"), [('"list"', []), ('"read"', []), ('"list", "read"', CHANGED[::2])])
def test_a_token_gets_only_objects_that_it_can_find_and_read(vault, rights, expected):
    policy = f'path "*" {{ capabilities = [{rights}] }} path "sys/policies/acl/a/*" {{ capabilities = ["deny"] }}'
    vault.write("sys/policies/acl/p", {"policy": policy})

    assert [each["path"] for each in findings(vault, token=vault.new_token(policies=["p"]).client_token)] == expected


@pytest.mark.parametrize(("schedule", "expected"), [("0 12 */2 * MON", 1), ("0 12 */2 * *", 0), ("0 12 1 * MON", 0)])
def test_a_schedule_with_a_step_in_one_day_field_and_a_value_in_the_other_is_named(vault, schedule, expected):
    connection = {"plugin_name": "mysql-database-plugin", "connection_url": "u:p@/", "verify_connection": False}
    role = {"db_name": "a", "username": "a", "rotation_schedule": schedule, "skip_import_rotation": True}
    vault.fake.replica.cluster_version = lambda: PROTOCOL
    vault.write("sys/mounts/db", {"type": "database"})
    vault.write("db/config/a", connection | {"allowed_roles": "*"})
    data_of(vault.write("db/static-roles/a", role))
    vault.fake.replica.cluster_version = lambda: 3

    assert paths(vault, "incompatible", path="db/") == ["db/static-roles/a"] * expected
