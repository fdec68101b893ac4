"""Invalid configurations and roles are rejected, and change nothing."""

import pytest

from tests.clients import client, rejection

pytestmark = pytest.mark.usefixtures("loopback_only")
USER = {"credential_type": "iam_user"}
INVALID = [
    ("config/root", {"secret_key": "alone"}, "both access_key and secret_key"),
    ("config/root", {"region": "evil.example/"}, "region must be"),
    ("config/root", {"sts_fallback_regions": "eu-west-1"}, "same length"),
    ("config/root", {"username_template": "{{"}, "invalid username template"),
    ("config/root", {"identity_token_audience": "a"}, "not supported"),
    ("config/root", {"rotation_policy": "a"}, "not supported"),
    ("config/lease", {"lease": "1h"}, "'lease_max' is a required parameter"),
    ("roles/a", {"credential_type": "root"}, "unrecognized credential type"),
    ("roles/a", USER | {"policy_document": "[" * 60_000}, "cannot parse policy document"),
    ("roles/a", USER | {"user_path": "apps"}, "user_path must"),
    ("roles/a", USER | {"permissions_boundary_arn": "arn:aws:iam::1:role/r"}, "invalid permissions_boundary_arn"),
    ("roles/a", USER | {"external_id": "a"}, "cannot supply external_id"),
    ("roles/a", USER | {"iam_groups": ["a"] * 51}, "more than 50 entries"),
    ("roles/a", USER | {"iam_tags": {"a": "b" * 3000}}, "more than 2048 characters"),
    ("roles/a", USER | {"policy": "{}"}, "deprecated role or policy parameters"),
    ("roles/a", {"arn": "arn:aws:iam::1:user/u"}, "unable to parse"),
    ("roles/a", {"credential_type": "session_token", "policy_arns": "a"}, "cannot supply a policy"),
    (
        "roles/a",
        {"credential_type": "session_token", "default_sts_ttl": 2000, "max_sts_ttl": 1000},
        "less than or equal",
    ),
    ("static-roles/a", {"username": "a", "rotation_period": 60}, "not configured"),
]


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/aws", {"type": "aws"})
        yield vault


def test_invalid_writes_are_rejected(vault):
    for path, fields, message in INVALID:
        assert message in rejection(vault.write(f"aws/{path}", fields))
        assert rejection(vault.read(f"aws/{path}")).startswith("NotFound")


@pytest.mark.parametrize("path", ["aws/config/root", "auth/aws/config/client"])
def test_an_access_key_may_come_before_its_secret_but_not_drop_one(vault, path):
    vault.write("sys/auth/aws", {"type": "aws"})

    assert "until the secret_key" in vault.write(path, {"access_key": "AKIA1"}).warnings[0]
    assert not vault.write(path, {"secret_key": "hidden"}).warnings
    assert "both access_key and secret_key" in rejection(vault.write(path, {"access_key": "AKIA1", "secret_key": ""}))
    assert not vault.write(path, {"access_key": ""}).warnings


def test_an_access_key_without_its_secret_makes_no_call(vault):
    vault.write("aws/config/root", {"access_key": "AKIA1", "sts_endpoint": "http://127.0.0.1:1"})
    vault.write("aws/roles/a", {"credential_type": "session_token"})

    assert "without its secret_key" in rejection(vault.read("aws/creds/a"))


def test_pasted_values_are_cleaned_and_the_secret_is_not_returned(vault):
    vault.write("aws/config/root", {"access_key": " AKIA1\r\n", "secret_key": "hidden\n"})
    vault.write("aws/config/root", {"region": "eu-west-1"})
    vault.write("aws/roles/a", USER | {"policy_document": '\ufeff{\r\n "b": 1.0,\r\n "a": "x y"}\r\n'})

    assert vault.data("aws/config/root")["access_key"] == "AKIA1"
    assert "hidden" not in str(vault.data("aws/config/root"))
    assert vault.data("aws/roles/a")["policy_document"] == '{"b":1.0,"a":"x y"}'
