"""The client of IAM and STS, against given responses."""

import asyncio
import sys
from contextlib import aclosing

import pytest
from botocore.loaders import Loader
from msgspec.structs import replace

from conclave.client.cloud_logins.aws import sts_host
from conclave.providers.aws import (
    AwsClient,
    AwsError,
    AwsSettings,
    Endpoint,
    check_settings,
    iam_endpoint,
    parse_reply,
    signing,
    sts_endpoint,
)
from conclave.providers.aws.settings import region_in
from conclave.sdk import InvalidRequest, Unavailable
from conclave.sdk.connectors import retries
from conclave.sdk.connectors.http_client import Reply
from tests.support.providers.aws_front import Front, error, result

pytestmark = pytest.mark.usefixtures("loopback_only")
USER = result("GetUser", "<User><Arn>an-arn</Arn></User>")
SESSION = result(
    "AssumeRole",
    "<Credentials><AccessKeyId>ASIA1</AccessKeyId><SecretAccessKey>its-secret</SecretAccessKey>"
    "<SessionToken>the-token</SessionToken></Credentials>",
)


@pytest.fixture
def front(monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    with Front() as front:
        front.answer("GetUser", 200, USER)
        yield front


def run(front, work=lambda client: client.iam("GetUser"), **more):
    settings = AwsSettings("AKIA1", "the-secret", iam_endpoint=front.address, sts_endpoint=front.address)

    async def main():
        async with aclosing(AwsClient(replace(settings, **more))) as client:
            return await work(client)

    return asyncio.run(main())


def test_lists_are_numbered_and_empty_fields_left_out(front):
    run(front, lambda client: client.iam("GetUser", {"Tags": [{"Key": "a&b=c", "Value": ""}], "Path": ""}))

    sent = {"Action": "GetUser", "Version": "2010-05-08", "Tags.member.1.Key": "a&b=c", "Tags.member.1.Value": ""}
    assert front.calls == [sent | {"key": "AKIA1", "region": "us-east-1"}]


@pytest.mark.parametrize(
    ("action", "code", "status", "max_retries", "calls"),
    [
        ("GetUser", "Throttling", 400, -1, 4),
        ("GetUser", "ServiceFailure", 500, 1, 2),
        ("GetUser", "Throttling", 400, 0, 1),
        ("CreateAccessKey", "Throttling", 400, -1, 4),
        ("CreateAccessKey", "ServiceFailure", 500, -1, 1),
    ],
)
def test_a_call_is_repeated_unless_it_may_have_created_something(front, action, code, status, max_retries, calls):
    front.fail(action, code, status)

    with pytest.raises(Unavailable, match=code):
        run(front, lambda client: client.iam(action), max_retries=max_retries)

    assert len(front.calls) == calls


def test_a_call_can_wait_for_a_new_entity(front):
    front.fail("GetUser", "NoSuchEntity", 404, times=2)

    found = run(front, lambda client: client.iam("GetUser", retry_on=["NoSuchEntity"]), max_retries=0)

    assert found.text("User/Arn") == "an-arn"


def test_a_rejection_has_its_code_and_no_secret(front):
    front.answer("AssumeRole", 200, SESSION)
    front.answer("GetUser", 403, error("AccessDenied", "not with the-token\nsecond line"))

    with pytest.raises(AwsError, match=r"^GetUser failed: AccessDenied: not with \[secret\]$") as caught:
        run(front, lambda client: client.assuming("role").iam("GetUser"))

    assert caught.value.code == "AccessDenied"


def test_pages_are_followed_up_to_a_limit(front):
    page = "<Names><member>a</member></Names><IsTruncated>{}</IsTruncated><Marker>next</Marker>"
    front.answer("List", 200, result("List", page.format("false")))
    front.answer("List", 200, result("List", page.format("true")), times=1)
    assert len(run(front, lambda client: client.iam_list("List", {}, "Names/member"))) == 2
    assert [call.get("Marker") for call in front.calls] == [None, "next"]

    front.answer("List", 200, result("List", page.format("true")))
    with pytest.raises(Unavailable, match="more than 20 pages"):
        run(front, lambda client: client.iam_list("List", {}, "Names/member"))


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, b""),
        (200, b"<html/>"),
        (200, b"\xff\xfe"),
        (200, USER.encode("utf-16-le")),
        (200, USER[:-3].encode()),
        (200, result("GetRole", "<User><Arn>an-arn</Arn></User>").encode()),
        (200, result("GetUser", "<User><Arn>a</Arn><Arn>b</Arn></User>").encode()),
        (200, b'<!DOCTYPE a [<!ENTITY b "c">]>' + USER.encode()),
        (200, USER.replace("<User>", "<a/>" * 6000 + "<User>").encode()),
        (200, error("NoSuchEntity").encode()),
        (302, USER.encode()),
        (404, b"not found"),
    ],
    ids=range(12),
)
def test_nonsense_means_that_aws_is_unavailable(status, body):
    with pytest.raises(Unavailable):
        parse_reply(Reply(status, "", body), "GetUser").text("User/Arn")


def test_the_session_of_an_assumed_role_is_reused(front):
    front.answer("AssumeRole", 200, SESSION)

    async def twice(client):
        for _ in range(2):
            await client.assuming("role", "tenant").iam("GetUser")

    run(front, twice)

    assert [call["key"] for call in front.calls] == ["AKIA1", "ASIA1", "ASIA1"]
    assert front.calls[0]["ExternalId"] == "tenant"


def test_a_fallback_of_sts_is_used_while_the_first_endpoint_fails(front):
    front.fail()
    with Front() as second:
        second.answer("AssumeRole", 200, SESSION)

        run(front, lambda client: client.sts("AssumeRole"), sts_fallbacks=(Endpoint(second.address, "eu-west-1"),))

    assert second.calls[0]["region"] == "eu-west-1"


def test_only_the_root_namespace_uses_the_credentials_of_the_node(front, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "AKIANODE")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")

    run(front, access_key="", secret_key="")
    with pytest.raises(InvalidRequest, match="in a namespace"):
        run(front, access_key="", secret_key="", is_confined=True)

    assert [call["key"] for call in front.calls] == ["AKIANODE"]


def test_a_missing_library_names_its_extra(front, monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore.auth", None)

    with pytest.raises(InvalidRequest, match="the extra 'aws'"):
        run(front)


def test_default_endpoints_are_those_that_botocore_lists():
    for partition in Loader().load_data("endpoints")["partitions"]:
        region = next(iter(partition["regions"]))
        assert sts_endpoint(region) == (f"https://sts.{region}.{partition['dnsSuffix']}", region)
        assert sts_host(region) == f"sts.{region}.{partition['dnsSuffix']}"
        assert region_in(partition["partition"]) in partition["regions"]
        iam = partition["services"].get("iam", {})
        if listed := iam.get("endpoints", {}).get(iam.get("partitionEndpoint")):
            expected = f"https://{listed['hostname']}", listed["credentialScope"]["region"]
            assert iam_endpoint(AwsSettings(region=region)) == expected


@pytest.mark.parametrize(
    "fields",
    [
        {"region": "a.example/"},
        {"sts_region": "US EAST"},
        {"iam_endpoint": "ftp://localhost"},
        {"sts_endpoint": "http://a:b@localhost"},
        {"sts_endpoint": "http://localhost:99999"},
        {"secret_key": "alone"},
        {"secret_key": "two\nlines", "access_key": "a"},
        {"max_retries": -2},
    ],
)
def test_invalid_settings_are_named(fields):
    with pytest.raises(InvalidRequest, match=next(iter(fields))):
        check_settings(AwsSettings(**fields))


def test_the_pseudo_regions_of_sts_have_their_endpoints():
    assert sts_endpoint("aws-global") == ("https://sts.amazonaws.com", "us-east-1")
    assert sts_endpoint("us-east-2-fips") == ("https://sts-fips.us-east-2.amazonaws.com", "us-east-2")


def test_a_session_is_requested_again_after_a_broken_connection(front):
    front.answer("AssumeRole", 200, SESSION)
    front.cut()

    assert run(front, lambda client: client.sts("AssumeRole")).text("Credentials/AccessKeyId") == "ASIA1"


def test_the_nodes_last_key_is_used_while_its_source_fails(front, monkeypatch):
    results = iter([signing.Key("AKIANODE", "secret"), "it is down"])
    monkeypatch.setattr(signing.NodeCredentials, "_look_up", lambda _: next(results))
    monkeypatch.setattr(signing, "CACHED_SECONDS", 0)

    async def twice(client):
        for _ in range(2):
            await client.iam("GetUser")

    run(front, twice, access_key="", secret_key="")

    assert [call["key"] for call in front.calls] == ["AKIANODE"] * 2
