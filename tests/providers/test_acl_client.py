"""What the engines consul and nomad share: their settings, the bootstrap, and their conduct when the server fails."""

import re
import ssl

import pytest

from conclave.sdk.connectors import retries
from tests.clients import is_done, rejection
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.outside import outside_server
from tests.support.providers.acl_mocks import NO_LEADER, TOKEN, acl_world

pytestmark = pytest.mark.usefixtures("loopback_only")

AUTHORITY = issue("CN=Authority", None, CA)
SERVER, HOLDER = issue("CN=server", AUTHORITY, LOOPBACK), issue("CN=holder", AUTHORITY)


@pytest.fixture(params=["consul", "nomad"])
def world(request):
    with acl_world(request.param) as made:
        yield made


def test_a_token_is_deleted_when_its_lease_expires(world):
    response = world.credentials()
    assert len(world.mock.tokens) == 1

    world.vault.pass_time(response.lease.duration_seconds + 1)

    world.wait(lambda: not world.mock.tokens)


@pytest.mark.parametrize("spoiled", [(504, b"timeout"), (200, b"<html>"), (200, {"AccessorID": "a", "SecretID": ""})])
def test_a_token_whose_response_is_lost_is_deleted_and_no_other(world, spoiled):
    world.credentials()
    kept = set(world.mock.tokens)
    world.mock.spoil = spoiled

    assert rejection(world.credentials()).startswith("Unavailable")

    world.wait(lambda: set(world.mock.tokens) == kept)


def test_a_lease_stays_while_the_engines_own_token_is_rejected(world):
    response = world.credentials()
    world.mock.management = "next"
    assert re.search(r"403 \(ACL (token )?not found\)", rejection(world.revoke(response)))

    world.configure(token="next")

    assert is_done(world.revoke(response))
    assert not world.mock.tokens


def test_a_lease_is_revoked_after_its_token_was_deleted(world):
    response = world.credentials()
    world.mock.tokens.clear()

    assert is_done(world.revoke(response))


def test_a_throttled_creation_is_repeated(world, monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    world.mock.refusals = [(429, b"rate limit exceeded"), world.mock.THROTTLED] * 5

    assert world.credentials().lease
    assert len(world.mock.tokens) == 1


def test_an_election_fails_a_creation_as_an_outage_and_only_delays_a_revocation(world, monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    response = world.credentials()
    world.mock.refusals = [NO_LEADER]
    assert is_done(world.revoke(response))

    world.mock.refusals = [NO_LEADER]

    assert rejection(world.credentials()).startswith("Unavailable")
    assert not world.mock.tokens


def test_a_lease_stays_while_a_proxy_has_no_route_to_the_server(world):
    response = world.credentials()
    world.server.respond = lambda _: (404, b"404 page not found")

    assert "404" in rejection(world.revoke(response))


def test_a_message_does_not_repeat_the_engines_token(world):
    world.mock.spoil = 400, f"bad token {TOKEN}".encode()

    assert "Unexpected response code: 400 (bad token [token])" in rejection(world.credentials())


def test_a_bootstrap_whose_response_is_lost_is_recovered(world):
    world.mock.management, world.mock.spoil = None, (504, b"timeout")
    assert rejection(world.configure(token="")).startswith("Unavailable")
    world.mock.spoil = None

    assert is_done(world.configure(token=""))

    assert world.credentials().lease


def test_unusable_settings_are_rejected_and_the_old_ones_stay(world):
    for fields, words in [
        ({"token": ""}, "Token not provided and failed to bootstrap ACLs"),
        ({"token": "a\r\nb"}, "token has characters"),
        ({"address": "unix:///nowhere.sock"}, "address must be"),
    ]:
        assert words in rejection(world.configure(**fields))

    assert world.credentials().lease


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"ca_cert": "text"}, "ca_cert"),
        ({"client_cert": HOLDER.pem}, "must be set together"),
        ({"client_key": HOLDER.key_pem}, "must be set together"),
        ({"client_cert": HOLDER.pem, "client_key": SERVER.key_pem}, "do not match"),
    ],
    ids=["ca", "no key", "no certificate", "other key"],
)
def test_unusable_certificates_are_stored_with_a_warning_and_never_ignored(world, fields, words):
    assert words in world.configure(**fields).warnings[0]

    assert words in rejection(world.credentials())
    assert is_done(world.configure(ca_cert="", client_cert="", client_key=""))
    assert world.credentials().lease


def test_both_sides_of_tls_are_checked(world, tmp_path):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=AUTHORITY.pem)
    context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_DEFAULT
    context.load_cert_chain(SERVER.save(tmp_path / "server.pem"))
    with outside_server(world.mock.respond, context) as server:
        fields = {"address": server.address, "client_cert": HOLDER.pem, "client_key": HOLDER.key_pem}
        world.configure(ca_cert=issue("CN=Other", None, CA).pem, **fields)
        assert "not trusted" in rejection(world.credentials())

        world.configure(ca_cert=AUTHORITY.pem, token=f"\ufeff{TOKEN}\r\n", **fields)

        assert "ca_cert" in rejection(world.configure(ca_cert="text", **fields))  # It would replace a usable one.
        assert world.credentials().lease
        assert "PRIVATE" not in str(world.vault.data(f"{world.kind}/config/access"))
