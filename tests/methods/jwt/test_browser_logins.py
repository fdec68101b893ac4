"""methods/jwt: logins through a browser."""

import asyncio
import hashlib
import json
import logging
import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.methods.jwt import form_post
from conclave.sdk.auth import identity_provider
from conclave.sdk.auth.redirect_uris import is_allowed
from conclave.sdk.engine import Operation, Response
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.methods.jwt.faults import failing_once
from tests.support.fakes import request_for
from tests.support.identity_provider import CURVE, NOW, OTHER_RSA, IdentityProvider, packed
from tests.support.outside import HttpResponse, outside_server
from tests.support.provider_reports import unhealthy

BACK = "https://app.example/cb"
FAILED = "InvalidRequest: Conclave login failed. "


class World:
    """A vault with the method at `auth/oidc/`, and a provider where alice is logged in."""

    def __init__(self, vault: Client, idp: IdentityProvider, server: Any = None) -> None:
        self.vault, self.idp, self.server = vault, idp, server

    def configure(self, **fields: Any) -> Outcome:
        usual = {"oidc_discovery_url": self.idp.address, "oidc_client_id": "app", "oidc_client_secret": "app-secret"}
        return self.vault.write("auth/oidc/config", usual | fields)

    def post(self, **fields: str) -> Any:
        return self.vault.write("auth/oidc/oidc/callback", fields, token="")

    def role(self, **fields: Any) -> Outcome:
        usual = {"user_claim": "email", "allowed_redirect_uris": [BACK, "http://localhost/cb"]}
        return self.vault.write("auth/oidc/role/web", usual | fields)

    def page(self, redirect_uri: str = BACK, **fields: Any) -> str:
        """Return the address of the login page."""
        sent = {"role": "web", "redirect_uri": redirect_uri} | fields
        response = self.vault.write("auth/oidc/oidc/auth_url", sent, token="")
        return str(getattr(response, "data", {})["auth_url"])

    def back(self, **query: str) -> Outcome:
        request = request_for(Operation.READ, "auth/oidc/oidc/callback", None, token="")
        request.query = query
        return self.vault.send(request)

    def login(self) -> Outcome:
        return self.back(**self.idp.visit(self.page()))


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(identity_provider, "PAUSE_SECONDS", 0.0)
    idp = IdentityProvider()
    with outside_server(idp.respond) as server, client() as vault:
        idp.address = server.address
        vault.write("sys/auth/oidc", {"type": "oidc"})
        world = World(vault, idp, server)
        assert is_done(world.configure())
        assert is_done(world.role())
        yield world


def test_a_login_at_the_provider_is_worth_a_token(world: World) -> None:
    world.role(claim_mappings={"team": "team"}, token_policies="web")

    auth = auth_of(world.login())

    assert auth.metadata == {"role": "web", "team": "blue"}  # the team is told at the provider's second address
    assert auth.policies == ["default", "web"]
    assert world.vault.data(f"identity/entity/id/{auth.entity_id}")["aliases"][0]["name"] == "alice@corp.example"


def test_the_page_gets_what_the_standard_asks_for(world: World) -> None:
    world.role(oidc_scopes="profile,openid,email", max_age="5m")

    query = dict(parse_qsl(urlsplit(world.page()).query))

    assert query.pop("state") != query.pop("nonce")
    assert len(query.pop("code_challenge")) == 43
    assert query == {
        "client_id": "app",
        "code_challenge_method": "S256",
        "max_age": "300",
        "redirect_uri": BACK,
        "response_type": "code",
        "scope": "openid profile email",
    }


def test_a_login_ends_once(world: World) -> None:
    back = world.idp.visit(world.page())
    auth_of(world.back(**back))

    assert rejection(world.back(**back)) == FAILED + "Expired or missing OAuth state."


def test_of_two_simultaneous_ends_one_succeeds(world: World) -> None:
    page = world.page()
    path, backs = "auth/oidc/oidc/callback", [world.idp.visit(page) for _ in range(2)]

    async def at_once() -> list[Outcome]:
        return await asyncio.gather(*(world.vault.fake.read(path, token="", query=each) for each in backs))

    assert sum(isinstance(each, Response) for each in world.vault.run(at_once())) == 1


@pytest.mark.parametrize("fields", [{}, {"code": "x"}, {"error": "access_denied"}])
def test_a_callback_without_a_valid_code_stores_nothing(world: World, fields: dict[str, str]) -> None:
    back, index = world.idp.visit(world.page()), world.vault.fake.replica.index

    assert rejection(world.back(state=back["state"], **fields)).startswith(FAILED)
    assert world.vault.fake.replica.index == index
    assert auth_of(world.back(**back))


def test_a_login_ends_within_ten_minutes(world: World) -> None:
    back = world.idp.visit(world.page())
    world.vault.fake.clock.advance(601)

    assert rejection(world.back(**back)) == FAILED + "Expired or missing OAuth state."


def test_logins_that_have_ended_are_forgotten_when_they_could_not_end_any_more(world: World) -> None:
    auth_of(world.login())
    mount = next(each for each in world.vault.fake.view().router.mounts if each.path == "auth/oidc/")
    storage = world.vault.fake.view().mount_storage(mount.uuid)
    (name,) = storage.list("ended")
    engine = world.vault.fake.view().engine_of(mount)
    assert engine is not None

    engine.sweep(storage, f"ended/{name}", (NOW + 599) * 10**9)
    assert storage.exists(f"ended/{name}")
    engine.sweep(storage, f"ended/{name}", (NOW + 601) * 10**9)
    assert not storage.exists(f"ended/{name}")


@pytest.mark.parametrize("state", ["", "x", "A" * 300, "!", "ä"])
def test_a_state_that_was_never_given_is_rejected(world: World, state: str) -> None:
    assert rejection(world.back(state=state, code="x")) == FAILED + "Expired or missing OAuth state."


def test_the_program_that_began_has_to_know_its_nonce(world: World) -> None:
    back = world.idp.visit(world.page(client_nonce="n"))

    assert rejection(world.back(**back, client_nonce="m")) == "InvalidRequest: invalid client_nonce"
    assert auth_of(world.back(**back, client_nonce="n"))
    assert auth_of(world.back(**world.idp.visit(world.page()), client_nonce="n"))


@pytest.mark.parametrize(
    ("lies", "reason"),
    [
        ({"nonce": "x"}, "invalid nonce"),
        ({"nonce": None}, "invalid nonce"),
        ({"aud": "x"}, "audience"),
        ({"aud": ["app", "x"]}, "authorized party"),
        ({"azp": "x"}, "authorized party"),
        ({"iss": "http://x"}, "invalid issuer"),
        ({"exp": NOW - 900}, "token is expired"),
        ({"exp": NOW - 30}, "token is expired"),
        ({"exp": None}, "missing expiration time"),
        ({"exp": 0}, "missing expiration time"),
        ({"sub": None}, "missing subject"),
        ({"sub": ""}, "missing subject"),
        ({"at_hash": "AAAAAAAAAAAAAAAAAAAAAA"}, "at_hash"),
        ({"c_hash": "AAAAAAAAAAAAAAAAAAAAAA"}, "c_hash"),
    ],
)
def test_an_id_token_of_another_login_is_rejected(world: World, lies: dict[str, Any], reason: str) -> None:
    world.idp.lies = lies

    response = rejection(world.login())

    assert response.startswith(FAILED)
    assert reason in response


def test_an_id_token_that_the_provider_has_not_signed_is_rejected(world: World) -> None:
    world.idp.forger = OTHER_RSA

    assert "no known key" in rejection(world.login())


def test_a_new_key_of_the_provider_counts_at_once(world: World) -> None:
    auth_of(world.login())
    world.idp.keys = {"one": OTHER_RSA}

    assert auth_of(world.login())


def test_the_hashes_of_the_code_and_the_access_token_are_accepted(world: World) -> None:
    back = world.idp.visit(world.page())
    values = {"at_hash": "access", "c_hash": back["code"]}
    world.idp.lies = {name: packed(hashlib.sha256(text.encode()).digest()[:16]) for name, text in values.items()}

    assert auth_of(world.back(**back))


@pytest.mark.parametrize("response", [(403, {}), (500, b""), (200, b"a.b.c"), (200, {"sub": "mallory", "team": "red"})])
def test_a_login_goes_on_without_a_failing_userinfo_endpoint(world: World, response: HttpResponse) -> None:
    world.role(claim_mappings={"team": "team"})
    world.idp.more["/userinfo"] = response

    assert auth_of(world.login()).metadata == {"role": "web"}
    assert unhealthy(world.vault) == ["jwt"]
    world.role(bound_claims={"team": "red"})
    assert 'claim "team" is missing' in rejection(world.login())


def test_the_response_settings_are_returned_as_they_were_written(world: World) -> None:
    fields = {"oidc_response_mode": "query", "oidc_response_types": ["code"], "namespace_in_state": False}

    world.configure(**fields)
    assert fields.items() <= world.vault.data("auth/oidc/config").items()
    world.configure()
    assert world.vault.data("auth/oidc/config")["namespace_in_state"] is False


@pytest.mark.parametrize("types", ["code", "id_token", "code,id_token"])
def test_a_posted_result_finishes_one_login(world: World, types: str) -> None:
    world.configure(oidc_response_mode="form_post", oidc_response_types=types)
    address = world.page(client_nonce="n")
    form = world.idp.visit(address)

    page = world.post(**form)

    assert "response_mode=form_post" in address
    assert ("code_challenge" in address) is (types == "code")
    message = json.loads(re.findall(rb"postMessage\((.*), window.origin", page.raw)[0])
    assert message == {"source": "oidc-callback", "path": "oidc", "code": "no_code", "state": form["state"]}
    assert auth_of(world.back(state=form["state"], code="no_code", client_nonce="n"))
    assert world.post(**form).status == 400
    assert "Expired or missing" in rejection(world.back(state=form["state"], code="no_code", client_nonce="n"))


@pytest.mark.parametrize(
    ("types", "fields", "reason"),
    [
        ("code", {"code": "x" * 4000}, "rejects the code"),
        ("code", {"error": "access_denied"}, "access_denied"),
        ("id_token", {"id_token": "a.b.c"}, "failed verification"),
    ],
)
def test_a_post_that_the_provider_does_not_confirm_stores_nothing(
    world: World, types: str, fields: dict[str, str], reason: str
) -> None:
    world.configure(oidc_response_mode="form_post", oidc_response_types=types)
    form, index = world.idp.visit(world.page()), world.vault.fake.replica.index

    world.post(state=form["state"], **fields)

    assert reason in rejection(world.back(state=form["state"], code="no_code"))
    assert world.vault.fake.replica.index == index


def test_other_posts_displace_only_the_reason_of_a_failure(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(form_post, "PROBLEMS_MAX", 1)
    world.configure(oidc_response_mode="form_post")
    good, failed, last = (world.idp.visit(world.page()) for _ in range(3))
    world.post(**good)

    for each in (good, failed, last):
        world.post(state=each["state"], error="access_denied")

    assert rejection(world.back(state=failed["state"])) == FAILED + "No code or id_token received."
    assert auth_of(world.back(state=good["state"]))


def test_a_posted_code_is_exchanged_once(world: World) -> None:
    world.configure(oidc_response_mode="form_post")
    world.role(claim_mappings={"team": "team"})
    form = world.idp.visit(world.page())

    def exchanges() -> int:
        return sum(each.path == "/token" for each in world.server.asked)

    world.post(**form)
    world.post(**form)

    assert exchanges() == 1
    assert auth_of(world.back(**form)).metadata == {"role": "web", "team": "blue"}
    assert exchanges() == 1


def test_a_post_needs_the_response_mode_and_a_state(world: World) -> None:
    assert rejection(world.post(**world.idp.visit(world.page()))).startswith("UnsupportedOperation")
    world.configure(oidc_response_mode="form_post")
    assert world.post(state="x", code="y").status == 400


def test_the_page_for_a_post_runs_no_text_of_the_client(world: World) -> None:
    world.configure(oidc_response_mode="form_post")

    page = world.post(state=world.idp.visit(world.page())["state"] + ",ns=</script><b>", code="c")

    assert isinstance(page, Response)
    assert b"<b>" not in (page.raw or b"<b>")


@pytest.mark.parametrize(
    ("lies", "forger", "reason"),
    [({"nonce": "x"}, None, "invalid nonce"), ({"aud": "x"}, None, "audience"), ({}, OTHER_RSA, "no known key")],
)
def test_a_posted_id_token_is_checked_like_any_other(world: World, lies: Any, forger: Any, reason: str) -> None:
    world.configure(oidc_response_mode="form_post", oidc_response_types="id_token")
    world.idp.lies, world.idp.forger = lies, forger
    form = world.idp.visit(world.page())

    world.post(**form)

    assert reason in rejection(world.back(state=form["state"]))


def test_an_id_token_cannot_replace_the_code(world: World) -> None:
    world.configure(oidc_response_mode="form_post")
    form = world.idp.visit(world.page().replace("response_type=code", "response_type=id_token"))

    world.post(**form)

    assert rejection(world.back(**form)) == FAILED + "No code or id_token received."


def test_a_posted_result_that_nobody_fetches_is_swept(world: World) -> None:
    world.configure(oidc_response_mode="form_post")
    world.post(**world.idp.visit(world.page()))
    mount = next(each for each in world.vault.fake.view().router.mounts if each.path == "auth/oidc/")
    storage, engine = world.vault.fake.view().mount_storage(mount.uuid), world.vault.fake.view().engine_of(mount)
    (name,) = storage.list("ended")
    assert engine is not None

    engine.sweep(storage, f"ended/{name}", (NOW + 599) * 10**9)
    assert storage.list("ended") == [name]
    engine.sweep(storage, f"ended/{name}", (NOW + 601) * 10**9)
    assert storage.list("ended") == []


def test_the_namespace_moves_from_the_redirect_address_to_the_state(world: World) -> None:
    address = world.page(f"{BACK}?namespace=team/a")
    back = world.idp.visit(address)

    assert dict(parse_qsl(urlsplit(address).query))["redirect_uri"] == BACK
    assert back["state"].endswith(",ns=team/a")
    assert auth_of(world.back(**back))
    world.configure(namespace_in_state=False)
    assert world.page(f"{BACK}?namespace=team/a") == ""


def test_verbose_logging_shows_claims_but_no_credential(world: World, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "conclave.methods.jwt")
    world.idp.lies = {"_claim_sources": {"a": {"access_token": "hidden-1"}}, "upstream": world.idp.token()}
    world.login()
    world.role(verbose_oidc_logging=True)
    world.role()

    world.login()

    (text,) = [vars(each)["claims"] for each in caplog.records if hasattr(each, "claims")]
    claims = json.loads(text)
    assert (claims["team"], claims["nonce"], claims["upstream"]) == ("blue", "***", "***")
    assert "hidden-1" not in text
    assert world.vault.data("auth/oidc/role/web")["verbose_oidc_logging"] is True


def test_a_browser_login_asks_for_the_groups_with_its_access_token(world: World) -> None:
    world.configure(provider_config={"provider": "azure"})
    world.role(groups_claim="groups", bound_claims={"groups": "g2"})
    source = {"endpoint": f"{world.idp.address}/members"}
    world.idp.lies = {"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": source}}
    world.idp.more["/members"] = 200, {"value": ["g1", "g2"]}

    assert auth_of(world.login())


def test_only_rs256_counts_unless_the_configuration_says_more(world: World) -> None:
    world.idp.keys = {"two": CURVE}
    assert "'ES256' is not among" in rejection(world.login())

    config = {"oidc_discovery_url": world.idp.address, "oidc_client_id": "app", "oidc_client_secret": "app-secret"}
    world.vault.write("auth/oidc/config", config | {"jwt_supported_algs": "ES256"})

    assert auth_of(world.login())


def test_an_old_session_at_the_provider_is_not_enough_where_the_role_says_so(world: World) -> None:
    world.role(max_age="5m")
    assert "missing auth_time" in rejection(world.login())
    world.idp.lies = {"auth_time": NOW - 400}
    assert "expired" in rejection(world.login())
    world.idp.lies = {"auth_time": NOW - 200}
    assert auth_of(world.login())


def test_a_role_binds_claims_here_too(world: World) -> None:
    world.role(bound_claims={"team": "red"})
    assert 'claim "team" does not match' in rejection(world.login())
    world.role(bound_claims={}, bound_subject="bob")
    assert rejection(world.login()) == FAILED + "sub claim does not match bound subject"
    world.role(bound_subject="", token_bound_cidrs="10.0.0.0/8")
    assert rejection(world.login()) == "PermissionDenied: permission denied"


def test_the_provider_s_rejection_is_told(world: World) -> None:
    state = world.idp.visit(world.page())["state"]
    assert "access_denied: not you" in rejection(
        world.back(state=state, error="access_denied", error_description="not you")
    )
    state = world.idp.visit(world.page())["state"]
    assert "Error exchanging oidc code" in rejection(world.back(state=state, code="x"))
    page = world.page()
    world.idp.broken = (500, b"<html>")
    assert rejection(world.back(**world.idp.visit(page))).startswith(FAILED)


def test_a_failed_discovery_is_explained_only_in_the_log(world: World, caplog: Any) -> None:
    world.idp.broken = (503, None)

    begun = world.vault.write("auth/oidc/oidc/auth_url", {"role": "web", "redirect_uri": BACK}, token="")

    assert world.idp.address not in rejection(begun)
    assert world.idp.address in caplog.records[-1].reason


@pytest.mark.parametrize("path", ["/token", "/keys"])
def test_a_failed_callback_is_explained_only_in_the_log(world: World, caplog: Any, path: str) -> None:
    world.idp.more[path] = (503, None)

    assert rejection(world.login()).endswith("the server's log has the reason")
    assert "503" in caplog.records[-1].reason


def test_an_address_that_is_not_allowed_gets_no_page(world: World) -> None:
    assert world.page("https://evil.example/cb") == ""
    world.role(role_type="jwt", bound_audiences="x")
    assert world.page() == ""


def test_what_is_missing_at_the_beginning_is_named(world: World) -> None:
    def begin(**fields: str) -> str:
        return rejection(world.vault.write("auth/oidc/oidc/auth_url", fields, token=""))

    assert begin(role="web") == "InvalidRequest: missing redirect_uri"
    assert begin(redirect_uri=BACK) == "InvalidRequest: missing role"
    assert begin(redirect_uri=BACK, role="x") == 'InvalidRequest: role "x" could not be found'
    assert "too long" in begin(redirect_uri=BACK * 100, role="web")
    world.vault.write("auth/oidc/config", {"oidc_discovery_url": world.idp.address})
    assert "not configured" in begin(redirect_uri=BACK, role="web")


def test_no_token_is_taken_by_a_role_for_browsers(world: World) -> None:
    response = world.vault.write("auth/oidc/login", {"role": "web", "jwt": world.idp.token()}, token="")

    assert rejection(response) == "InvalidRequest: role with oidc role_type is not allowed"


@pytest.mark.parametrize(
    ("address", "is_good"),
    [
        ("http://localhost/cb", True),
        ("http://localhost:8250/cb", True),
        ("http://localhost:1/cb?x=1", False),
        ("http://localhost:1/cb2", False),
        ("https://localhost:1/cb", False),
        ("http://127.0.0.1:8250/cb", False),
        ("http://u@localhost:8250/cb", False),
        ("http://[::1]:5/cb", True),
        ("http://[::1/cb", False),
        ("https://app.example/cb", True),
        ("https://app.example:443/cb", False),
        ("https://app.example/cb/", False),
        ("https://APP.example/cb", False),
        ("", False),
    ],
)
def test_only_the_port_of_a_loopback_address_is_free(address: str, is_good: bool) -> None:
    allowed = ["https://app.example/cb", "http://localhost/cb", "http://[::1]:8250/cb"]

    assert is_allowed(address, allowed) is is_good


READS = (identity_provider.DISCOVERY_PATH, "/keys", "/userinfo")


@pytest.mark.parametrize(("failure", "paths"), [((429, None), ()), ((503, None), READS), (None, READS)])
def test_each_call_to_the_provider_may_fail_once(world, failure, paths):
    world.role(claim_mappings={"team": "team"})
    world.server.respond = failing_once(world.idp.respond, failure, paths)

    assert auth_of(world.login()).metadata["team"] == "blue"


def test_a_code_that_may_be_used_is_not_sent_again(world):
    world.server.respond = failing_once(world.idp.respond, None, ["/token"])

    assert rejection(world.login()).startswith(FAILED)


def test_known_endpoints_and_keys_outlast_a_failed_fetch(world):
    auth_of(world.login())
    world.idp.more |= dict.fromkeys(READS[:2], (503, None))
    world.vault.write("auth/oidc/role/job", {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"})
    unknown = {"role": "job", "jwt": world.idp.token(key=OTHER_RSA)}

    assert "fetching keys" in rejection(world.vault.write("auth/oidc/login", unknown, token=""))

    auth_of(world.login())
