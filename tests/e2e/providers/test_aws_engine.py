"""The aws engine beside the real Vault, with moto: the same requests, the same calls to AWS, and both imports."""

import json
import re

import pytest

from tests.e2e.importing.accounts import differences, renew, revoke
from tests.e2e.importing.moves import started_move
from tests.e2e.providers.pairs import started_pair
from tests.engines.aws.world import key_of
from tests.support.harness import wait_until
from tests.support.providers.moto import allow, moto_server

pytestmark = pytest.mark.suite("providers")
POLICY = allow("iam:ListUsers")


@pytest.fixture(scope="module")
def aws():
    with moto_server() as moto:
        account = moto.reset()
        account.must("iam", "CreateGroup", GroupName="team")
        account.must("iam", "PutGroupPolicy", GroupName="team", PolicyName="p", PolicyDocument=allow("iam:ListRoles"))
        account.deploy = account.role("deploy").arn
        yield account


def roles(aws):
    return {
        "user": {"credential_type": "iam_user", "policy_document": POLICY, "iam_groups": "team", "iam_tags": ["a=b"]},
        "assumed": {
            "credential_type": "assumed_role",
            "role_arns": aws.deploy,
            "iam_groups": "team",
            "policy_document": POLICY,
            "external_id": "tenant",
            "session_tags": {"a": "b"},
            "default_sts_ttl": "20m",
        },
        "federated": {"credential_type": "federation_token", "policy_document": POLICY, "max_sts_ttl": 1000},
        "session": {"credential_type": "session_token", "mfa_serial_number": "device-123"},
        "legacy": {"policy": POLICY},
    }


@pytest.fixture(scope="module")
def pair(tmp_path_factory, aws):
    with started_pair(tmp_path_factory.mktemp("pair")) as pair:
        pair.same("POST", "sys/mounts/aws", {"type": "aws"})
        pair.same("POST", "aws/config/root", aws.config | {"region": "us-east-1"})
        pair.same("POST", "aws/config/lease", {"lease": "30m", "lease_max": 7200})
        for name, fields in roles(aws).items():
            pair.same("POST", f"aws/roles/{name}", fields)
        yield pair


def test_records_are_read_alike(pair, aws):
    pair.same("POST", "aws/config/root", aws.config | {"max_retries": 1})
    for path in (
        "config/root",
        "config/lease",
        "roles/none",
        "static-creds/none",
        *(f"roles/{each}" for each in roles(aws)),
    ):
        pair.same("GET", f"aws/{path}")
    pair.same("LIST", "aws/roles")
    pair.same("LIST", "aws/static-roles")


@pytest.mark.parametrize(
    ("path", "fields", "words"),
    [
        ("config/lease", {"lease": "1h"}, None),
        ("creds/none", {}, None),
        ("sts/assumed", {"role_arn": "other"}, None),
        ("sts/assumed", {"ttl": 60}, "900"),
        ("static-roles/a", {"rotation_period": 60}, None),
        ("roles/a", {"policy": POLICY, "credential_type": "iam_user"}, None),
        ("roles/a", {}, "did not supply credential_type"),
        ("roles/a", {"credential_type": "iam_user", "max_sts_ttl": 900}, "max_sts_ttl parameter only valid"),
        ("roles/a", {"credential_type": "iam_user", "session_tags": "a=b"}, "cannot supply session_tags"),
    ],
)
def test_requests_are_rejected_alike(pair, path, fields, words):
    pair.same("POST", f"aws/{path}", fields, words=words)


def changes(calls):
    """Return the calls that change or issue something, without generated names, and with policies as values."""
    names = re.compile(r"-\d{10}-\w+|AKIA\w+")
    return [
        {name: json.loads(text) if text.startswith("{") else names.sub("", text) for name, text in call.items() if text}
        for call in calls
        if not re.fullmatch(r"List.*|GetUser|GetCallerIdentity|GetGroupPolicy", call["Action"])
    ]


@pytest.mark.parametrize(
    "path", ["creds/user", "creds/legacy", "sts/legacy", "sts/assumed", "sts/federated", "sts/session"]
)
def test_credentials_have_the_same_form_and_cause_the_same_calls(pair, aws, path):
    found = []
    for server in pair.servers:
        aws.front.calls.clear()
        issued = server.call("GET", f"aws/{path}")
        revoke(server, issued)
        found.append(
            (sorted(issued["data"]), issued["renewable"], round(issued["lease_duration"], -2), changes(aws.front.calls))
        )

    assert found[0] == found[1]
    assert aws.users() == set()


def fill(source, aws, username):
    aws.user(username)
    source.write("sys/mounts/aws", type="aws")
    source.write("aws/config/root", **aws.config, region="us-east-1", username_template="moved-{{random 9}}")
    source.write("aws/config/lease", lease="1h", lease_max="9h")
    for name, fields in roles(aws).items():
        source.write(f"aws/roles/{name}", **fields)
    source.write("aws/static-roles/web", username=username, rotation_period="1h")


def test_a_snapshot_brings_records_keys_and_leases(tmp_path, aws):
    with started_move(tmp_path, "vault") as move:
        source, target = move.source, move.target
        fill(source, aws, "web")
        user, session = source.call("GET", "aws/creds/user"), source.call("GET", "aws/sts/assumed")
        aws.front.fail("CreateAccessKey", "LimitExceeded", 409, times=1)
        assert not source.send("GET", "aws/creds/user").is_success
        assert len(aws.users()) == 3

        move.run()

        assert move.findings("aws/") == {}
        for path in (
            "config/root",
            "config/lease",
            "static-roles/web",
            "static-creds/web",
            *map("roles/{}".format, roles(aws)),
        ):
            assert differences(move, f"aws/{path}") == {}
        assert renew(target, user, 7200) == 7200
        assert ":user/moved-" in aws.identity(key_of(user["data"]))
        for leased in (user, session, target.call("GET", "aws/creds/user")):
            revoke(target, leased)
        wait_until(lambda: aws.users() == {"web"}, "the user of the failed request is deleted, too")
        key = key_of(target.read("aws/static-creds/web"))
        target.call("DELETE", "aws/static-roles/web")
        assert aws.identity(key) is None


def test_a_copy_brings_the_roles_and_names_what_stays_behind(tmp_path, aws):
    with started_move(tmp_path, "vault") as move:
        fill(move.source, aws, "copied")
        (tmp_path / "token").write_text(move.source.token)

        done = move.command(
            "operator", "import", f"-from={move.source.address}", f"-from-token-file={tmp_path / 'token'}"
        )

        for path in ("config/lease", "roles/user", "roles/assumed", "roles/federated", "roles/session"):
            assert differences(move, f"aws/{path}") == {}
        assert all(f"aws/{path}" in done.stdout for path in ("config/root", "static-roles/web", "roles/legacy")), done
