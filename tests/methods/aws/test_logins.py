"""Logins, roles and renewals, with given responses of STS and IAM. tests/e2e/providers has those with moto."""

import asyncio
import sys
from urllib.parse import parse_qsl

import pytest
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from conclave.methods.aws.directory import CACHED_SECONDS, STALE_SECONDS_MAX
from conclave.sdk.connectors import retries
from tests.clients import auth_of, client, is_done, rejection
from tests.support.outside import outside_server
from tests.support.providers.aws_front import Front, Key, error, result
from tests.support.providers.aws_logins import ACTION, SERVER_ID, encoded, login_body

pytestmark = pytest.mark.usefixtures("loopback_only")

OWN, OTHER = "111111111111", "222222222222"
IAM = f"arn:aws:iam::{OWN}"
KEY = Key("AKIACLIENT", "secret", "session-token")
SESSION = "<Credentials><AccessKeyId>ASIA</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken></Credentials>"  # noqa: E501


def identity(account=OWN, arn="", unique_id="AROAWEB"):
    arn = arn or f"arn:aws:sts::{account}:assumed-role/web/job"
    parts = f"<Arn>{arn}</Arn><UserId>{unique_id}:job</UserId><Account>{account}</Account>"
    return result("GetCallerIdentity", parts)


def iam_has(front, arn, unique_id="AROAWEB"):
    front.answer("GetRole", 200, result("GetRole", f"<Role><Arn>{arn}</Arn><RoleId>{unique_id}</RoleId></Role>"))


@pytest.fixture
def vault(monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    with client() as started:
        started.write("sys/auth/aws", {"type": "aws"})
        yield started


@pytest.fixture
def front(vault):
    with Front(lambda *_: (200, identity())) as started:
        config = {"access_key": "AKIAVAULT", "secret_key": "s", "iam_endpoint": started.address}
        assert is_done(vault.write("auth/aws/config/client", config | {"sts_endpoint": started.address}))
        iam_has(started, f"{IAM}:role/jobs/web")
        assert is_done(bind(vault, f"{IAM}:role/jobs/web"))
        yield started


def bind(vault, arn, name="web", **more):
    return vault.write(f"auth/aws/role/{name}", {"bound_iam_principal_arn": arn, **more})


def log_in(vault, role="", **how):
    return vault.write("auth/aws/login", login_body(KEY, role, **how), token="")


def renew(vault, auth):
    return vault.write("auth/token/renew-self", token=auth.client_token)


def test_a_session_logs_in_as_its_role_until_the_binding_changes(vault, front):
    vault.write("auth/aws/config/identity", {"iam_alias": "canonical_arn", "iam_metadata": "client_user_id"})
    with Front() as named:
        auth = auth_of(log_in(vault, url=f"{named.address}/"))
        assert named.calls == []

    assert auth.metadata == {"client_user_id": "AROAWEB", "role_id": vault.data("auth/aws/role/web")["role_id"]}
    assert vault.data(f"identity/entity/id/{auth.entity_id}")["aliases"][0]["name"] == f"{IAM}:role/web"
    assert auth_of(renew(vault, auth))
    iam_has(front, f"{IAM}:role/jobs/web", "AROANEW")
    bind(vault, f"{IAM}:role/jobs/web")
    assert "no longer bound" in rejection(renew(vault, auth))
    assert "does not belong" in rejection(log_in(vault))


def test_sts_that_fails_or_responds_with_nonsense_lets_nobody_in(vault, front):
    smuggled = identity()
    responses = [
        (503, error("ServiceUnavailable")),
        (403, error("SignatureDoesNotMatch", smuggled)),
        (403, smuggled),
        (307, smuggled),
        (200, ""),
        (200, b"\xff\xfe"),
        (200, f'{{"SubjectFromWebIdentityToken": "{smuggled}"}}'),
        (200, error("Oops", smuggled)),
        (200, result("AssumeRoleWithWebIdentity", smuggled)),
        (200, smuggled + smuggled),
        (200, f'<!DOCTYPE a [<!ENTITY b "c">]>{smuggled}'),
        (200, smuggled.replace("<UserId>", "<Arn>a</Arn><UserId>")),
        (200, smuggled.replace("AROAWEB", "")),
        (200, identity(OTHER, f"{IAM}:role/web")),
    ]
    for status, body in responses:
        front.answer("GetCallerIdentity", status, body)

        assert "InvalidRequest: error making upstream request" in rejection(log_in(vault, "web")), body


@pytest.mark.usefixtures("front")
def test_a_presigned_get_arrives_as_it_was_signed(vault):
    request = AWSRequest("GET", f"http://127.0.0.1:1/?{ACTION}", {SERVER_ID: "ours"})
    SigV4QueryAuth(Credentials("AKIA", "s", "a+b/c="), "sts", "eu-west-1").add_auth(request)
    fields = {"iam_request_url": encoded(request.url), "iam_request_headers": dict(request.headers)}
    with outside_server(lambda _: (200, identity().encode())) as sts:
        vault.write("auth/aws/config/client", {"sts_endpoint": sts.address, "iam_server_id_header_value": "ours"})

        assert auth_of(vault.write("auth/aws/login", fields | {"iam_http_request_method": "GET"}, token=""))

    (sent,) = sts.asked
    assert (sent.method, sent.path, sent.query) == ("GET", "/", dict(parse_qsl(request.url.partition("?")[2])))
    assert (sent.headers["host"], sent.headers[SERVER_ID.lower()]) == ("127.0.0.1:1", "ours")


def test_a_redirect_is_not_followed(vault, front, caplog):
    with outside_server(lambda _: (307, None, {"Location": front.address})) as sts:
        vault.write("auth/aws/config/client", {"sts_endpoint": sts.address})

        assert "no valid response" in rejection(log_in(vault))

    assert any("status 307" in getattr(each, "reason", "") for each in caplog.records)
    assert front.asked("GetCallerIdentity") == []


def test_other_signers_than_users_and_roles_are_rejected(vault, front):
    for arn in (f"{IAM}:root", f"arn:aws:sts::{OWN}:federated-user/web"):
        front.answer("GetCallerIdentity", 200, identity(arn=arn))

        assert "names no IAM user" in rejection(log_in(vault, "web"))


def test_throttling_is_retried_and_errors_hide_the_session_token(vault, front):
    front.fail("GetCallerIdentity", "Throttling", 400, times=2)
    assert auth_of(log_in(vault))

    front.answer("GetCallerIdentity", 403, error("ExpiredToken", KEY.token))
    assert rejection(log_in(vault)).endswith("ExpiredToken: [secret]")


def test_a_slow_sts_delays_nothing_else_and_a_new_server_id_applies_to_waiting_logins(vault, front):
    front.stall("GetCallerIdentity")

    async def meanwhile():
        waiting = asyncio.ensure_future(vault.fake.write("auth/aws/login", login_body(KEY), token=""))
        await asyncio.to_thread(front.stalled.wait, 30)
        assert is_done(await vault.fake.write("auth/aws/config/client", {"iam_server_id_header_value": "ours"}))
        assert not waiting.done()
        front.mend()
        return await waiting

    assert "has just been changed" in rejection(vault.run(meanwhile()))
    assert auth_of(log_in(vault, signed={SERVER_ID: "ours"}))


def test_a_login_ends_if_sts_does_not_respond(vault, front, call_seconds):
    call_seconds(0.05)
    front.stall()

    assert "no valid response" in rejection(log_in(vault))


def test_a_wildcard_follows_the_path_in_iam(vault, front):
    bind(vault, f"{IAM}:role/jobs/*")
    auth = auth_of(log_in(vault))
    front.fail("GetRole")
    assert auth_of(log_in(vault))

    vault.fake.clock.advance(STALE_SECONDS_MAX)
    assert "error looking up full ARN" in rejection(log_in(vault))
    iam_has(front, f"{IAM}:role/jobs/web", "AROANEW")
    assert "does not belong" in rejection(log_in(vault))
    iam_has(front, f"{IAM}:role/others/web")
    assert "no longer bound" in rejection(renew(vault, auth))


def test_a_known_path_is_used_while_iam_is_down_but_not_after_its_deletion(vault, front):
    bind(vault, f"{IAM}:role/jobs/*")
    auth = auth_of(log_in(vault))
    front.fail("GetRole")
    vault.fake.clock.advance(CACHED_SECONDS)
    assert auth_of(log_in(vault))
    vault.fake.clock.advance(CACHED_SECONDS)
    assert auth_of(renew(vault, auth))

    front.fail("GetRole", "NoSuchEntity", 404, times=1)
    vault.fake.clock.advance(CACHED_SECONDS)

    assert "NoSuchEntity" in rejection(renew(vault, auth))
    assert "no valid response" in rejection(renew(vault, auth))


def test_a_login_survives_a_broken_connection(vault, front):
    front.cut("GetCallerIdentity")

    assert auth_of(log_in(vault))


@pytest.mark.usefixtures("front")
def test_a_login_may_have_a_nonce(vault):
    assert auth_of(vault.write("auth/aws/login", login_body(KEY) | {"nonce": "5defbf9e"}, token=""))


def test_a_namesake_in_another_account_is_rejected(vault, front):
    bind(vault, f"{IAM}:role/jobs/*", "prefix")
    bind(vault, "*:role/jobs/*", "anywhere")
    bind(vault, f"{IAM}:role/web", "name", resolve_aws_unique_ids=False)
    roles = ("web", "prefix", "anywhere", "name")
    assert all(auth_of(log_in(vault, role)) for role in roles)

    front.answer("GetCallerIdentity", 200, identity(OTHER))

    assert all(rejection(log_in(vault, role)).startswith("InvalidRequest") for role in roles)
    assert "check its config/sts" in rejection(bind(vault, f"arn:aws:iam::{OTHER}:role/web"))


def test_another_account_is_looked_into_as_long_as_it_has_a_role(vault, front):
    vault.write(f"auth/aws/config/sts/{OTHER}", {"sts_role": f"arn:aws:iam::{OTHER}:role/look", "external_id": "e"})
    bind(vault, f"arn:aws:iam::{OTHER}:*")
    front.answer("AssumeRole", 200, result("AssumeRole", SESSION))
    front.answer("GetCallerIdentity", 200, identity(OTHER))
    iam_has(front, f"arn:aws:iam::{OTHER}:role/web")

    assert auth_of(log_in(vault)).metadata["account_id"] == OTHER
    assert (front.asked("AssumeRole")[0]["ExternalId"], front.asked("GetRole")[-1]["key"]) == ("e", "ASIA")
    vault.delete(f"auth/aws/config/sts/{OTHER}")
    front.fail("GetRole", "NoSuchEntity", 404)
    assert "check its config/sts" in rejection(log_in(vault))


@pytest.mark.usefixtures("front")
def test_a_star_alone_or_inside_matches_nobody(vault):
    for arn in ("*", "arn:aws:iam::*:role/*"):
        assert bind(vault, arn).has_only_advice
        assert "matches nobody" in bind(vault, arn).warnings[0]
        assert "does not belong" in rejection(log_in(vault))


@pytest.mark.usefixtures("front")
def test_a_login_from_outside_the_bound_networks_is_denied(vault):
    vault.write("auth/aws/role/web", {"token_bound_cidrs": "10.0.0.0/8"})

    assert rejection(log_in(vault)).startswith("PermissionDenied")


@pytest.mark.usefixtures("front")
def test_invalid_writes_change_nothing(vault):
    before = vault.data("auth/aws/role/web"), vault.data("auth/aws/config/client")
    for path, fields, reason in [
        ("role/new", {"auth_type": "ec2"}, "no auth type ec2"),
        ("role/web", {"inferred_entity_type": "ec2_instance"}, "does not infer"),
        ("role/web", {"bound_account_id": OWN}, "specified bound_account_id"),
        ("role/web", {"bound_iam_principal_arn": ""}, "at least one bound"),
        ("role/web", {"bound_iam_principal_arn": "web"}, "unable to resolve ARN"),
        ("role/web", {"bound_iam_principal_arn": ["a*"] * 257}, "at most 256"),
        ("role/web", {"resolve_aws_unique_ids": False}, "from true to false"),
        ("role/web/tag", {}, "no auth type ec2"),
        ("config/client", {"iam_server_id_header_value": " "}, "not only spaces"),
        ("config/client", {"sts_endpoint": "ftp://127.0.0.1"}, "sts_endpoint must be"),
    ]:
        assert reason in rejection(vault.write(f"auth/aws/{path}", fields))

    assert (vault.data("auth/aws/role/web"), vault.data("auth/aws/config/client")) == before


def test_null_removes_the_allowed_headers(vault):
    vault.write("auth/aws/config/client", {"allowed_sts_header_values": ["x-a"]})

    vault.write("auth/aws/config/client", {"allowed_sts_header_values": None})

    assert vault.data("auth/aws/config/client")["allowed_sts_header_values"] == []


def test_a_role_for_an_impossible_account_is_stored_with_a_warning(vault):
    assert "12 digits" in vault.write("auth/aws/config/sts/1234", {"sts_role": "a"}).warnings[0]
    assert vault.data("auth/aws/config/sts/1234") == {"sts_role": "a"}


def test_a_namespace_cannot_use_the_credentials_of_the_node(vault, front, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "AKIANODE")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
    vault.write("sys/namespaces/team")
    vault.write("team/sys/auth/aws", {"type": "aws"})
    config = {"iam_endpoint": front.address, "sts_endpoint": front.address}
    vault.write("team/auth/aws/config/client", config | {"access_key": "AKIATEAM", "secret_key": "s"})
    vault.write("team/auth/aws/role/web", {"bound_iam_principal_arn": f"{IAM}:*"})
    auth = auth_of(vault.write("team/auth/aws/login", login_body(KEY), token=""))

    vault.write("team/auth/aws/config/client", {"access_key": "", "secret_key": ""})

    assert "in a namespace" in rejection(vault.write("team/auth/aws/login", login_body(KEY), token=""))
    assert "in a namespace" in rejection(renew(vault, auth))
    assert "in a namespace" in rejection(vault.write("auth/token/renew", {"token": auth.client_token}))


@pytest.mark.usefixtures("front")
def test_a_missing_extra_is_named(vault, monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore.auth", None)
    vault.write("auth/aws/config/client", {"max_retries": 1})

    assert "the extra 'aws'" in rejection(bind(vault, f"{IAM}:role/web"))


@pytest.mark.parametrize(
    ("path", "name", "default", "other"),
    [
        ("client", "endpoint", "", "http://127.0.0.1:1"),
        ("identity", "ec2_alias", "role_id", "image_id"),
        ("identity", "ec2_metadata", "auth_type,account_id", "region"),
    ],
)
def test_a_field_for_ec2_gives_advice_unless_it_has_its_default(vault, path, name, default, other):
    assert not vault.write(f"auth/aws/config/{path}", {name: default}).warnings

    written = vault.write(f"auth/aws/config/{path}", {name: other})

    assert written.has_only_advice
    assert written.warnings[0].startswith(f"'{name}' has no effect: ")


@pytest.mark.parametrize("name", ["sts_endpoint", "iam_endpoint"])
@pytest.mark.usefixtures("front")
def test_only_the_log_has_the_address_of_a_service_that_is_down(vault, caplog, name):
    bind(vault, f"{IAM}:role/jobs/*")
    with outside_server(lambda _: (200, None)) as ended:
        vault.write("auth/aws/config/client", {name: ended.address})

    message = rejection(log_in(vault, "web"))

    assert message.endswith("the server's log has the reason")
    assert "127.0.0.1" not in message
    assert any(ended.address in getattr(each, "reason", "") for each in caplog.records)


@pytest.mark.usefixtures("front")
def test_the_rate_limit_of_a_role_applies_to_logins_that_do_not_name_it(vault):
    vault.write("sys/quotas/rate-limit/q", {"path": "auth/aws", "role": "web", "rate": 2, "interval": "1h"})

    assert auth_of(log_in(vault))
    assert auth_of(log_in(vault, "web"))
    assert "rate limit quota exceeded" in rejection(log_in(vault))
