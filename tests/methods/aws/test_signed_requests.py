"""What a login may send to STS, and where it goes."""

import json

import pytest

from conclave.methods.aws.callers import sts_address
from conclave.methods.aws.settings import Config
from conclave.methods.aws.signed_requests import IamLogin, checked_request
from conclave.sdk import InvalidRequest
from tests.support.providers.aws_front import Key, sign
from tests.support.providers.aws_logins import ACTION, SERVER_ID, encoded, login_body

KEY = Key("AKIA", "secret")
URL = "https://sts.amazonaws.com/"
PRESIGNED = (
    f"{URL}?{ACTION}&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIA%2F20260101%2Feu-west-1%2Fsts%2Faws4_request"
    "&X-Amz-Date=20260101T000000Z&X-Amz-Signature=00&X-Amz-SignedHeaders=host"
)
GET = {"method": "GET", "body": "", "unsigned": {"Authorization": None}}
HEADERS = sign(KEY, "sts", "127.0.0.1:1", ACTION)
OURS = {SERVER_ID: "ours"}


def checked(server_id="", allowed=(), fields=None, **how):
    return checked_request(IamLogin(**login_body(KEY, **how) | (fields or {})), server_id, allowed)


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ({"body": "Action=AssumeRoleWithWebIdentity&Version=2011-06-15"}, "body is invalid"),
        ({"body": f"{ACTION}&Action=GetSessionToken"}, "body is invalid"),
        ({"body": f"{ACTION}&action=GetSessionToken"}, "body is invalid"),
        ({"body": f"{ACTION};Action=GetSessionToken"}, "body is invalid"),
        ({"body": "Version=2011-06-15"}, "body is invalid"),
        ({"body": ""}, "body is invalid"),
        ({"url": f"{URL}?Action=GetSessionToken"}, "must not have a query"),
        ({"url": f"{URL}../other"}, "without a path"),
        ({"url": "https://user@127.0.0.1/"}, "error parsing"),
        ({"url": "https://a\r\nb/"}, "error parsing"),
        ({"method": "PUT"}, "only 'GET' and 'POST'"),
        (GET | {"url": PRESIGNED, "body": ACTION}, "no body"),
        (GET | {"url": PRESIGNED.replace("GetCallerIdentity", "GetSessionToken")}, "must have Action"),
        (GET | {"url": f"{PRESIGNED}&%41ction=GetSessionToken"}, "repeats"),
        (GET | {"url": f"{PRESIGNED}&x-amz-signedheaders=a"}, "must not have the parameter"),
        (GET | {"url": f"{PRESIGNED}#a"}, "error parsing"),
        (GET | {"url": PRESIGNED, "unsigned": {}}, "one signature"),
        ({"unsigned": {"X-Amz-SignedHeaders": "host"}}, "one signature"),
        ({"unsigned": {"authorization": HEADERS["Authorization"]}}, "one signature"),
        ({"unsigned": {"Authorization": HEADERS["Authorization"] + ", SignedHeaders=a"}}, "one signature"),
        ({"unsigned": {"Authorization": None}}, "missing Authorization"),
        ({"unsigned": {"X-Amz-Team": "a"}}, "invalid request header: X-Amz-Team"),
        ({"signed": {"X-Amz-Target": "a"}, "allowed": ["X-Amz-Target"]}, "invalid request header"),
        ({"signed": {"Transfer-Encoding": "chunked"}}, "invalid request header"),
        ({"signed": {"Accept": "application/json"}}, "must not ask for JSON"),
        ({"signed": {"X-Forwarded-Host": "a"}}, "invalid request header"),
        ({"unsigned": {"A": "b\r\nC: d"}}, "cannot be sent"),
        ({"unsigned": {"A": {"b": 1}}}, "cannot be sent"),
        ({"unsigned": {"A": ["b"] * 100}}, "at most 64"),
        ({"fields": {"iam_request_headers": encoded("[" * 5000)}}, "must be a JSON object"),
        ({"fields": {"iam_request_headers": 7}}, "must be a JSON object"),
        ({"fields": {"iam_request_url": "%"}}, "failed to base64 decode iam_request_url"),
        ({"fields": {"pkcs7": "a"}}, "no auth type ec2"),
        ({"server_id": "ours"}, "missing header"),
        ({"server_id": "ours", "signed": {SERVER_ID: "theirs"}}, 'but got "theirs"'),
        ({"server_id": "ours", "unsigned": OURS}, "wasn't signed"),
        ({"server_id": "ours", "signed": {SERVER_ID: "theirs"}, "unsigned": {SERVER_ID.lower(): "ours"}}, "but got"),
        (GET | {"server_id": "ours", "url": PRESIGNED, "signed": OURS}, "wasn't signed"),
    ],
)
def test_a_request_is_rejected_before_it_is_sent(how, reason):
    with pytest.raises(InvalidRequest, match=reason):
        checked(**how)


@pytest.mark.parametrize(
    "form",
    [
        HEADERS,
        json.dumps(HEADERS),
        encoded(json.dumps({name: [value] for name, value in HEADERS.items()} | {"Content-Length": 43})) + "\r\n",
        [f"{name}: {value}" for name, value in HEADERS.items()],
    ],
)
def test_headers_have_several_forms(form):
    assert checked(fields={"iam_request_headers": form}).headers == {name.lower(): v for name, v in HEADERS.items()}


def test_only_signed_and_allowed_headers_are_passed_on():
    unsigned = {"Accept": "application/json", "Host": "other", "X-Amz-Team": "a"}

    headers = checked("ours", ["X-Amz-Team"], signed=OURS, unsigned=unsigned).headers

    assert headers.keys() == {"authorization", "content-type", "host", "x-amz-date", "x-amz-team", SERVER_ID.lower()}
    assert headers["host"] == "127.0.0.1:1"


def test_a_presigned_query_is_sent_as_it_was_parsed():
    request = checked("ours", url=f"{PRESIGNED};{SERVER_ID.lower()}", signed=OURS, **GET)

    assert URL[:-1] + request.target == f"{PRESIGNED}%3B{SERVER_ID.lower()}"
    assert (request.method, request.body, request.region) == ("GET", None, "eu-west-1")


@pytest.mark.parametrize(
    ("config", "region", "address"),
    [
        (Config(), "eu-west-1", "https://sts.amazonaws.com"),
        (Config(use_sts_region_from_client=True), "ap-southeast-2", "https://sts.ap-southeast-2.amazonaws.com"),
        (Config(use_sts_region_from_client=True), "cn-north-1", "https://sts.cn-north-1.amazonaws.com.cn"),
        (Config(use_sts_region_from_client=True, sts_endpoint="http://127.0.0.1"), "eu-west-1", "http://127.0.0.1"),
    ],
)
def test_the_configuration_selects_the_address(config, region, address):
    assert sts_address(config, region) == address


@pytest.mark.parametrize("region", ["", "s3", "s3-us-west-2", "s3-website-us-east-1", "example.com#", "eu-west-1\n"])
def test_a_region_cannot_name_another_host(region):
    with pytest.raises(InvalidRequest, match="unable to get regional STS"):
        sts_address(Config(use_sts_region_from_client=True), region)


def test_an_isolated_region_is_called_only_from_its_own_partition():
    inside = Config(use_sts_region_from_client=True, sts_region="us-iso-east-1")

    assert sts_address(inside, "us-iso-west-1") == "https://sts.us-iso-west-1.c2s.ic.gov"
    with pytest.raises(InvalidRequest, match="unable to get regional STS"):
        sts_address(inside, "eu-isoe-west-1")
