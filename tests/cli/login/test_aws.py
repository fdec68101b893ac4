"""`login -method=aws`, and the same login in the agent."""

import base64
import json
import sys
from pathlib import Path

import pytest

from conclave.agent import config
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.config_reader import load
from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.client.cloud_logins.aws import AwsLogin
from tests.agent.stand import upstream
from tests.support.outside import outside_server

pytestmark = pytest.mark.usefixtures("loopback_only")


@pytest.fixture
def stub(shell):
    with outside_server(lambda _: (200, {"auth": {"client_token": "hvs.stub"}})) as running:
        shell.set(BAO_ADDR=running.address)
        yield running


def headers_of(request):
    return {name: each[0] for name, each in json.loads(base64.b64decode(request.body["iam_request_headers"])).items()}


def write_profile(access_key):
    (Path.home() / ".aws").mkdir(exist_ok=True)
    (Path.home() / ".aws/credentials").write_text(f"[default]\naws_access_key_id={access_key}\naws_secret_access_key=s")


def test_the_server_id_is_signed_for_the_region_of_the_environment(shell, stub):
    shell.set(AWS_ACCESS_KEY="AKIA", AWS_SECRET_KEY="hidden\r\n", AWS_SESSION_TOKEN="t", AWS_REGION="eu-west-1")

    run = shell("login", "-token-only", "-method=aws", "mount=cloud", "role=web", "header_value=ours", "region=auto")

    headers = headers_of(stub.asked[0])
    assert (run.out.strip(), stub.asked[0].path) == ("hvs.stub", "/v1/auth/cloud/login")
    assert (headers["Host"], headers["X-Amz-Security-Token"]) == ("sts.eu-west-1.amazonaws.com", "t")
    assert "/eu-west-1/sts/" in headers["Authorization"]
    assert ";x-vault-aws-iam-server-id," in headers["Authorization"]


@pytest.mark.parametrize(
    ("pairs", "code", "reason"),
    [
        ([], 2, "found no AWS credentials"),
        (["aws_access_key_id=AKIA"], 1, "must be given together"),
        (["access_key=AKIA"], 1, "unknown option 'access_key'"),
        (["region=a/b"], 1, "region must be"),
        (["role=a", "role=b"], 1, "must be given once"),
    ],
)
def test_nothing_is_sent_without_valid_options_and_credentials(shell, stub, pairs, code, reason):
    run = shell("login", "-method=aws", *pairs)

    assert (run.code, stub.asked) == (code, [])
    assert reason in run.err


@pytest.mark.own_process  # A lazy import is resolved only once.
def test_a_missing_extra_is_named(shell, monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore.auth", None)

    assert "the extra 'aws'" in shell("login", "-method=aws").err


def test_the_agent_logs_in_again_with_new_credentials(stub):
    method = config.Method("aws", AwsLogin(period_seconds=1e-9), min_backoff_seconds=0)
    auth = AutoAuth(config.AutoAuth(method, enable_reauth_on_new_credentials=True), upstream(stub.address), Metrics(""))

    for access_key in ("AKIAFIRST", "AKIAFIRST", "AKIASECOND"):
        write_profile(access_key)
        auth.step()

    signers = [headers_of(each)["Authorization"].partition("=")[2].partition("/")[0] for each in stub.asked]
    assert signers == ["AKIAFIRST", "AKIASECOND"]


def test_the_agent_rejects_the_type_ec2(tmp_path):
    (tmp_path / "a.hcl").write_text('auto_auth { method "aws" { config = { type = "ec2", role = "web" } } }')

    with pytest.raises(AgentError, match="no auth type ec2"):
        load([tmp_path / "a.hcl"], {})


@pytest.mark.usefixtures("stub")
@pytest.mark.parametrize(("level", "is_warned"), [("INFO", False), ("debug", True)])
def test_a_log_level_gives_a_warning(shell, level, is_warned):
    shell.set(AWS_ACCESS_KEY="AKIA", AWS_SECRET_KEY="hidden")

    run = shell("login", "-token-only", "-method=aws", f"log_level={level}")

    assert (run.out.strip(), "'log_level' has no effect" in run.err) == ("hvs.stub", is_warned)
