"""Sessions of STS are restricted as their role says."""

import json

import pytest

from tests.clients import is_done, rejection
from tests.engines.aws.world import key_of
from tests.support.providers.aws_front import result
from tests.support.providers.moto import allow

pytestmark = pytest.mark.servers


def test_a_session_gets_the_policies_of_the_role_and_its_groups(world):
    aws, arn = world.aws, world.aws.role("deploy").arn
    aws.must("iam", "CreateGroup", GroupName="team")
    world.write("aws/roles/ci", credential_type="assumed_role", role_arns=arn, iam_groups="team", max_sts_ttl="20m")
    assert "have no policies" in rejection(world.vault.read("aws/sts/ci"))
    aws.must("iam", "PutGroupPolicy", GroupName="team", PolicyName="p", PolicyDocument=allow("s3:GetObject"))
    world.write("aws/roles/ci", policy_document=allow("iam:ListUsers"))

    issued = world.issue("ci", role_session_name="night job", ttl="5h")

    assert aws.identity(key_of(issued.data)).endswith("assumed-role/deploy/night_job")
    [call] = world.front.asked("AssumeRole")
    assert [each["Action"] for each in json.loads(call["Policy"])["Statement"]] == [["s3:GetObject"], ["iam:ListUsers"]]
    assert call["DurationSeconds"] == "1200"
    world.front.fail()
    assert is_done(world.revoke(issued))


def test_requests_that_the_role_does_not_allow_reach_nobody(world):
    world.write("aws/roles/ci", credential_type="assumed_role", role_arns="one,two")
    world.write("aws/roles/fed", credential_type="federation_token")
    world.write("aws/roles/old", arn="arn:aws:iam::1:policy/p")

    for path, fields, message in [
        ("sts/ci", {}, "did not supply a role_arn"),
        ("sts/ci", {"role_arn": "three"}, "not in allowed role arns"),
        ("sts/ci", {"role_arn": "one", "ttl": 60}, "at least 900 seconds"),
        ("sts/fed", {}, "at least one of policy_arns or policy_document"),
        ("sts/old", {}, "not allowed for legacy roles"),
        ("sts/none", {}, "not found"),
    ]:
        assert message in rejection(world.vault.write(f"aws/{path}", fields))
    assert world.front.calls == []


def test_a_session_token_passes_on_the_mfa_code_and_needs_a_complete_response(world):
    world.write("aws/roles/mine", credential_type="session_token", mfa_serial_number="device-123")

    assert world.issue("mine", mfa_code="123456").data["session_token"]
    assert world.front.calls[-1].items() >= {"SerialNumber": "device-123", "TokenCode": "123456"}.items()

    world.front.answer("GetSessionToken", 200, result("GetSessionToken", "<Credentials/>"))
    assert rejection(world.vault.read("aws/sts/mine")).startswith("Unavailable")
