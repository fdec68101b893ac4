"""The aws method against moto, which checks signatures: beside the real Vault, with its clients, and after imports."""

import json
import subprocess
from urllib.parse import urlencode

import hvac
import pytest

from tests.e2e.importing.moves import started_move
from tests.e2e.providers.pairs import Pair, masked
from tests.support.harness import conclave, environment
from tests.support.providers.aws_front import Key, sign
from tests.support.providers.aws_logins import ACTION, SERVER_ID, login_body
from tests.support.providers.moto import ACCOUNT, VERSIONS, allow, moto_server, texts

pytestmark = pytest.mark.suite("providers")
OURS = {SERVER_ID: "ours"}
IAM = f"arn:aws:iam::{ACCOUNT}"
METADATA = "account_id,auth_type,canonical_arn,client_arn,client_user_id"


@pytest.fixture(scope="module")
def moto():
    with moto_server() as running:
        yield running


@pytest.fixture(scope="module")
def aws(moto):
    account = moto.reset()
    account.alice, account.web = account.user("alice", "/people/"), account.role("web", "/jobs/")
    return account


def settings(aws):
    return {
        "config/client": aws.config | {"endpoint": aws.address, "iam_server_id_header_value": "ours"},
        "config/identity": {"iam_metadata": METADATA},
        "config/sts/210987654321": {"sts_role": "arn:aws:iam::210987654321:role/look", "external_id": "abc"},
        "role/alice": {"bound_iam_principal_arn": aws.alice.arn, "policies": "app", "token_ttl": "1h"},
        "role/web": {"bound_iam_principal_arn": f"{IAM}:role/web", "resolve_aws_unique_ids": False},
        "role/jobs": {"bound_iam_principal_arn": f"{IAM}:role/jobs/*", "token_period": 600},
    }


def set_up(server, aws):
    server.write("sys/auth/aws", type="aws")
    for path, fields in settings(aws).items():
        server.write(f"auth/aws/{path}", **fields)


def log_in(server, key, role="", **how):
    return server.send("PUT", "auth/aws/login", login_body(key, role, **{"signed": OURS} | how), token="")


def shown(server, path):
    return {name: each for name, each in server.read(f"auth/aws/{path}").items() if name != "token_strictly_bind_ip"}


@pytest.fixture(scope="module")
def pair(aws, tmp_path_factory):
    with started_move(tmp_path_factory.mktemp("pair"), "vault") as move:
        for server in (move.source, move.target):
            set_up(server, aws)
        yield Pair(move.source, move.target)


@pytest.fixture
def move(aws, tmp_path):
    with started_move(tmp_path, "vault") as started:
        set_up(started.source, aws)
        inferring = {"inferred_entity_type": "ec2_instance", "inferred_aws_region": "us-east-1"}
        started.source.write("auth/aws/role/inferring", bound_iam_principal_arn=f"{IAM}:*", **inferring)
        yield started


def test_reads_are_those_of_vault(pair, aws):
    for path in settings(aws):
        expected, found = (masked(shown(server, path)) for server in pair.servers)
        assert found == expected
    for path in ("role", "roles", "config/sts"):
        pair.same("LIST", f"auth/aws/{path}")


@pytest.mark.parametrize(("who", "role"), [("alice", ""), ("alice", "Alice"), ("web", ""), ("web", "jobs")])
def test_tokens_and_aliases_are_those_of_vault(pair, aws, who, role):
    results = []
    for server in pair.servers:
        auth = log_in(server, getattr(aws, who), role).json()["auth"]
        token = server.read("auth/token/lookup-self", auth["client_token"])
        alias = server.read(f"identity/entity/id/{auth['entity_id']}")["aliases"][0]
        renewed = server.call("PUT", "auth/token/renew-self", token=auth["client_token"])["auth"]
        parts = [auth["metadata"], auth["policies"], token["display_name"], alias["name"], alias["metadata"]]
        results.append(masked([*parts, auth["lease_duration"], renewed["renewable"]]))

    assert results[1] == results[0]


def test_rejections_are_those_of_vault(pair, aws):
    for body, words in [
        (login_body(aws.alice, "web", signed=OURS), "does not belong to the role"),
        (login_body(aws.alice, "jobs", signed=OURS), "does not belong to the role"),
        (login_body(aws.alice, "none", signed=OURS), "entry for role none not found"),
        (login_body(aws.alice._replace(secret_key="wrong"), signed=OURS), "SignatureDoesNotMatch"),
        (login_body(aws.alice, signed={SERVER_ID: "theirs"}, unsigned=OURS), "SignatureDoesNotMatch"),
        (login_body(aws.alice, signed={SERVER_ID: "theirs"}), 'expected "ours" but got "theirs"'),
        (login_body(aws.alice, unsigned=OURS), "vault header wasn't signed"),
        (login_body(aws.alice, signed=OURS | {"X-Amz-Team": "a"}), "invalid request header: X-Amz-Team"),
        (login_body(aws.alice, signed=OURS, body=f"{ACTION}&Action=GetSessionToken"), "body is invalid"),
        (login_body(aws.alice, signed=OURS, method="PUT"), "invalid iam_http_request_method"),
        ({}, "didn't supply required authentication values"),
    ]:
        pair.same("PUT", "auth/aws/login", body, words=words)


def test_a_role_of_another_account_is_resolved_and_matched(pair, aws, moto):
    server, other = pair.servers[1], "210987654321"

    def there(action, **fields):
        body = urlencode({"Action": action, "Version": VERSIONS["iam"], **fields})
        headers = sign(aws.admin, "iam", "127.0.0.1", body, {"X-Moto-Account-Id": other})
        assert moto.post("/", body, headers)[0] == 200

    moto.check_signatures(False)
    trust = {"Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}}]}
    for name, path in (("look", "/"), ("web", "/jobs/")):
        there("CreateRole", RoleName=name, Path=path, AssumeRolePolicyDocument=json.dumps(trust))
    there("PutRolePolicy", RoleName="look", PolicyName="rights", PolicyDocument=allow("iam:GetRole"))
    session = aws.must("sts", "AssumeRole", RoleArn=f"arn:aws:iam::{other}:role/jobs/web", RoleSessionName="job")
    moto.check_signatures(True)
    namesake = Key(*(texts(name, session)[0] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")))

    assert "does not belong" in log_in(server, namesake, "jobs").text
    for arn in ("role/jobs/web", "role/jobs/*"):
        server.write("auth/aws/role/remote", bound_iam_principal_arn=f"arn:aws:iam::{other}:{arn}")
        assert log_in(server, namesake, "remote").json()["auth"]["metadata"]["account_id"] == other
        assert "does not belong" in log_in(server, aws.web, "remote").text
    server.call("DELETE", "auth/aws/role/remote")


def run_as(key, server, directory, *command):
    variables = {"AWS_ACCESS_KEY_ID": key.access_key, "AWS_SECRET_ACCESS_KEY": key.secret_key}
    variables |= {"AWS_SESSION_TOKEN": key.token, "AWS_EC2_METADATA_DISABLED": "true", "VAULT_ADDR": server.address}
    done = subprocess.run(
        command,
        env=environment(directory, **variables),
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("program", "side"), [(["vault"], 1), (conclave(), 1), (conclave(), 0)], ids=["vault", "conclave", "at Vault"]
)
def test_the_command_line_and_the_agent_log_in(pair, aws, tmp_path, program, side):
    server = pair.servers[side]
    method = {"type": "aws", "config": {"type": "iam", "role": "jobs", "header_value": "ours"}}
    sink = {"sink": {"type": "file", "config": {"path": "token"}}}
    (tmp_path / "agent.json").write_text(json.dumps({"auto_auth": {"method": [method], "sinks": [sink]}}))
    pairs = ("role=jobs", "header_value=ours", "region=eu-west-1")

    printed = run_as(aws.web, server, tmp_path, *program, "login", "-token-only", "-method=aws", *pairs)
    run_as(aws.web, server, tmp_path, *program, "agent", "-config=agent.json", "-exit-after-auth")

    for token in (printed, (tmp_path / "token").read_text()):
        assert server.read("auth/token/lookup-self", token.strip())["display_name"] == "aws-web/job-7"


def test_hvac_logs_in(pair, aws):
    client = hvac.Client(pair.servers[1].address, token="")

    assert client.auth.aws.iam_login(*aws.web[:3], header_value="ours")["auth"]["client_token"]
    client.adapter.close()


def test_the_key_is_rotated(pair, aws):
    server, old = pair.servers[1], aws.user("rotating", "/", "iam:*")
    server.write("sys/auth/rotating", type="aws")
    keys = {"access_key": old.access_key, "secret_key": old.secret_key}
    server.write("auth/rotating/config/client", **aws.config | keys)

    new_id = server.write("auth/rotating/config/rotate-root")["data"]["access_key"]

    server.write("auth/rotating/role/alice", bound_iam_principal_arn=aws.alice.arn)
    assert aws.key_ids("rotating") == [new_id] == [aws.front.asked("GetUser")[-1]["key"]] != [old.access_key]


def test_a_snapshot_keeps_settings_entities_and_tokens(move, aws):
    logins = [(aws.alice, "alice"), (aws.web, "web"), (aws.web, "jobs")]
    issued = [log_in(move.source, *each).json()["auth"] for each in logins]

    move.run()

    assert list(move.findings("auth/aws/")) == ["auth/aws/role/inferring"]
    for path in settings(aws):
        assert shown(move.target, path) == shown(move.source, path)
    for login, auth in zip(logins, issued, strict=True):
        assert move.target.call("PUT", "auth/token/renew-self", token=auth["client_token"])["auth"]["renewable"]
        assert log_in(move.target, *login).json()["auth"]["entity_id"] == auth["entity_id"]
    assert "missing header" in log_in(move.target, aws.alice, signed={}).text


def test_a_copy_admits_nobody_whom_the_source_rejects(move, aws):
    aws.must("iam", "CreateUser", UserName="bob")
    move.source.write("auth/aws/role/bob", bound_iam_principal_arn=f"{IAM}:user/bob")
    aws.must("iam", "DeleteUser", UserName="bob")
    aws.user("bob")
    (move.directory / "token").write_text(move.source.token)
    command = ("operator", "import", f"-from={move.source.address}", f"-from-token-file={move.directory}/token")
    move.target.write("sys/auth/aws", type="aws")
    move.target.write("auth/aws/config/client", **aws.config)

    assert "which restrict logins, are not copied" in " ".join(move.command(*command).stdout.split())
    assert move.target.send("LIST", "auth/aws/role").status_code == 404

    for path in ("config/client", "config/identity"):
        move.target.write(f"auth/aws/{path}", **settings(aws)[path])
    report = move.command(*command).stdout

    assert move.target.keys("auth/aws/role") == ["alice", "jobs", "web"], report
    assert "bound_iam_principal_id" in report
    assert "config/root" not in report
    assert log_in(move.target, aws.alice).is_success
