"""methods/jwt: logins with signed tokens."""

import asyncio
import json
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from conclave.core.request.outcomes import Outcome
from conclave.sdk.auth import identity_provider as provider_module
from conclave.sdk.engine import Operation
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.fakes import data_of
from tests.support.identity_provider import CURVE, NOW, OTHER_RSA, RSA, IdentityProvider, packed, pem, sign, signature
from tests.support.outside import Asked, HttpResponse, OutsideServer, outside_server

ROLE = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"}


class World:
    """A vault with the method at `auth/jwt/`, and a provider."""

    def __init__(self, vault: Client, idp: IdentityProvider, server: OutsideServer) -> None:
        self.vault, self.idp, self.server = vault, idp, server

    def role(self, name: str = "dev", **fields: Any) -> Outcome:
        return self.vault.write(f"auth/jwt/role/{name}", ROLE | fields)

    def login(self, token: str = "", role: str = "dev", **more: Any) -> Outcome:
        fields = {"role": role, "jwt": token or self.idp.token()}
        return self.vault.write("auth/jwt/login", fields, token="", **more)

    def configure(self, **fields: Any) -> Outcome:
        return self.vault.write("auth/jwt/config", fields)

    def asked_for(self, path: str) -> int:
        return sum(asked.path == path for asked in self.server.asked)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(provider_module, "PAUSE_SECONDS", 0.0)
    idp = IdentityProvider()
    with outside_server(idp.respond) as server, client() as vault:
        idp.address = server.address
        vault.write("sys/auth/jwt", {"type": "jwt"})
        world = World(vault, idp, server)
        assert is_done(world.configure(jwt_validation_pubkeys=pem(RSA)))
        assert is_done(world.role())
        yield world


def test_a_signed_token_is_worth_a_token(world: World) -> None:
    world.role(token_policies="dev", token_ttl="20m", claim_mappings={"mail": "email"})

    auth = auth_of(world.login(world.idp.token(mail="a@b"), role="DEV"))

    assert (auth.policies, auth.lease_duration) == (["default", "dev"], 1200)
    assert auth.metadata == {"role": "dev", "email": "a@b"}
    entity = world.vault.data(f"identity/entity/id/{auth.entity_id}")
    assert entity["aliases"][0]["name"] == "alice"
    assert entity["aliases"][0]["metadata"] == {"role": "dev", "email": "a@b"}
    assert world.vault.data("auth/token/lookup-self", token=auth.client_token)["display_name"] == "jwt-alice"


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "x"}, "invalid issuer"),
        ({"iss": None}, "invalid issuer"),
        ({"sub": "bob"}, "invalid subject"),
        ({"aud": "x"}, "invalid audience"),
        ({"aud": None}, "invalid audience"),
        ({"exp": NOW - 100}, "token is expired"),
        ({"exp": None, "iat": None}, "no issued at"),
    ],
)
def test_a_token_that_claims_something_else_is_rejected(world: World, claims: dict[str, Any], reason: str) -> None:
    world.configure(jwt_validation_pubkeys=pem(RSA), bound_issuer=world.idp.address)
    world.role(bound_subject="alice")
    assert auth_of(world.login())

    response = rejection(world.login(world.idp.token(**claims)))

    assert response.startswith("InvalidRequest: error validating token: ")
    assert reason in response


def test_a_token_that_others_have_signed_is_rejected(world: World) -> None:
    for token in (world.idp.token(OTHER_RSA), world.idp.token(CURVE), "junk", world.idp.token()[:-4] + "AAAA"):
        assert rejection(world.login(token)).startswith("InvalidRequest: error validating token: ")


def test_a_token_for_somebody_is_rejected_by_a_role_that_binds_nobody(world: World) -> None:
    world.role("open", bound_audiences="", bound_subject="alice")

    assert "no audiences bound to the role" in rejection(world.login(role="open"))
    assert auth_of(world.login(world.idp.token(aud=None), role="open"))


def test_what_is_missing_is_named(world: World) -> None:
    write = world.vault.write
    assert rejection(write("auth/jwt/login", {"jwt": "x"}, token="")) == "InvalidRequest: missing role"
    assert rejection(write("auth/jwt/login", {"role": "dev"}, token="")) == "InvalidRequest: missing token"
    assert rejection(world.login(role="x")) == 'InvalidRequest: role "x" could not be found'
    assert rejection(world.login(role="a/b")) == 'InvalidRequest: role "a/b" could not be found'
    write("sys/auth/new", {"type": "oidc"})
    assert rejection(write("auth/new/login", {"role": "x"}, token="")) == "InvalidRequest: could not load configuration"


def test_a_login_from_elsewhere_is_rejected(world: World) -> None:
    world.role(token_bound_cidrs="10.0.0.0/8")

    assert rejection(world.login(remote_address="192.0.2.1")) == "PermissionDenied: permission denied"
    assert auth_of(world.login(remote_address="10.1.2.3"))


def test_a_token_is_renewed_as_long_as_its_role_is_there(world: World) -> None:
    token = auth_of(world.login()).client_token
    world.role(token_ttl="5m")

    assert auth_of(world.vault.write("auth/token/renew-self", token=token)).lease_duration == 300
    world.vault.delete("auth/jwt/role/dev", query={"keep_tokens": "true"})
    assert "role dev does not exist during renewal" in rejection(
        world.vault.write("auth/token/renew-self", token=token)
    )


# -- groups --


def external_group(world: World, name: str, mount: str = "jwt/") -> str:
    accessor = world.vault.data("sys/auth")[mount]["accessor"]
    group = {"name": name, "type": "external", "policies": [f"of-{name}"]}
    group_id = str(data_of(world.vault.write("identity/group", group))["id"])
    alias = {"name": name, "mount_accessor": accessor, "canonical_id": group_id}
    data_of(world.vault.write("identity/group-alias", alias))
    return group_id


def test_a_login_follows_the_groups_of_the_provider(world: World) -> None:
    world.role(groups_claim="groups")
    eng, _ = external_group(world, "eng"), external_group(world, "ops")

    first = auth_of(world.login(world.idp.token(groups=["eng", "unknown"])))
    assert first.identity_policies == ["of-eng"]
    assert world.vault.data(f"identity/group/id/{eng}")["member_entity_ids"] == [first.entity_id]

    second = auth_of(world.login(world.idp.token(groups=["ops"])))
    assert second.identity_policies == ["of-ops"]
    assert world.vault.data(f"identity/group/id/{eng}")["member_entity_ids"] is None
    policies = world.vault.data("auth/token/lookup-self", token=first.client_token)["identity_policies"]
    assert policies == ["of-ops"]

    assert not auth_of(world.login(world.idp.token(groups=[]))).identity_policies


def test_groups_of_other_mounts_stay(world: World) -> None:
    world.role(groups_claim="groups")
    world.vault.write("sys/auth/other", {"type": "jwt"})
    other = external_group(world, "other", "other/")
    entity_id = auth_of(world.login(world.idp.token(groups=["other"]))).entity_id
    inner = {"name": "inner", "policies": ["of-inner"], "member_entity_ids": [entity_id]}
    world.vault.write("identity/group", inner)

    auth = auth_of(world.login(world.idp.token(groups=[])))

    assert auth.identity_policies == ["of-inner"]
    assert world.vault.data(f"identity/group/id/{other}")["member_entity_ids"] is None


# -- keys of a provider --


@pytest.fixture(params=["jwks_url", "oidc_discovery_url"])
def remote(request: pytest.FixtureRequest, world: World) -> World:
    """Let the keys come from the provider."""
    address = world.idp.address + ("/keys" if request.param == "jwks_url" else "")
    assert is_done(world.configure(**{request.param: address}))
    return world


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_providers_public_documents_may_redirect(world: World, status: int) -> None:
    def redirect(asked: Asked) -> HttpResponse:
        is_second = asked.path.startswith("/index.php")
        target = other.address + asked.path.removeprefix("/index.php") if is_second else f"/index.php{asked.path}"
        return status, None, {"Location": target}

    with outside_server(world.idp.respond) as other:
        world.server.respond = redirect

        assert is_done(world.configure(oidc_discovery_url=world.idp.address))
        assert auth_of(world.login())


def test_the_login_of_an_address_does_not_follow_a_redirect_to_another_server(world: World) -> None:
    with outside_server(world.idp.respond) as other:
        world.server.respond = lambda _: (302, None, {"Location": f"{other.address}/keys"})

        assert is_done(world.configure(jwks_url=world.idp.address.replace("//", "//a:canary@")))

    assert [each.basic_login for each in (world.server.asked[-1], other.asked[-1])] == [("a", "canary"), ("", "")]


@pytest.mark.parametrize(
    ("location", "reason"),
    [("/keys", "more than 5 redirects"), ("", "302"), ("http://[", "is invalid"), ("file:///x", "not an HTTP address")],
)
def test_a_redirect_that_leads_nowhere_is_rejected(world: World, location: str, reason: str) -> None:
    world.idp.broken = (302, None, {"Location": location})

    assert reason in rejection(world.configure(jwks_url=f"{world.idp.address}/keys"))


@pytest.mark.parametrize(("has_tls", "reason"), [(False, "without HTTPS"), (True, "the certificate is not trusted")])
def test_a_redirect_must_keep_https_and_the_ca(world: World, tmp_path: Path, has_tls: bool, reason: str) -> None:
    roots = [issue(f"CN={name}", None, CA) for name in ("Root", "Other")]
    contexts = [ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in roots]
    for root, context in zip(roots, contexts, strict=True):
        context.load_cert_chain(issue("CN=idp", root, LOOPBACK).save(tmp_path / "idp.pem"))

    with (
        outside_server(world.idp.respond, contexts[1] if has_tls else None) as other,
        outside_server(lambda _: (302, None, {"Location": f"{other.address}/keys"}), contexts[0]) as first,
    ):
        assert reason in rejection(world.configure(jwks_url=first.address, jwks_ca_pem=roots[0].pem))

    assert not other.asked


def test_keys_are_fetched_once(remote: World) -> None:
    auth_of(remote.login())
    before = len(remote.server.asked)

    remote.idp.broken = (500, None)
    auth_of(remote.login())

    assert len(remote.server.asked) == before


def test_a_new_key_counts_at_once_and_the_old_one_no_more(remote: World) -> None:
    old = remote.idp.token()
    auth_of(remote.login(old))

    remote.idp.keys = {"two": CURVE}

    assert auth_of(remote.login(remote.idp.token()))
    assert "no known key" in rejection(remote.login(old))


def test_another_key_of_the_same_name_counts_at_once(remote: World) -> None:
    auth_of(remote.login())

    remote.idp.keys = {"one": OTHER_RSA}

    assert auth_of(remote.login())


@pytest.mark.parametrize(
    "broken",
    [
        (500, {"keys": []}),
        (404, None),
        (200, b"<html>"),
        (200, None),
        (200, []),
        (200, {"keys": 5}),
        (200, b"\xff"),
        (302, None, {"Location": "/"}),
    ],
)
def test_a_provider_that_answers_nonsense_lets_nobody_in(remote: World, broken: Any) -> None:
    remote.idp.broken = broken

    assert "error verifying token signature: fetching keys: " in rejection(remote.login())
    assert remote.vault.data("auth/jwt/config")["status"] != "valid"


def test_a_provider_that_is_down_is_named_only_in_the_log_and_comes_back(remote: World, caplog: Any) -> None:
    remote.idp.broken = (503, None)
    assert remote.idp.address not in rejection(remote.login())
    assert remote.idp.address in caplog.records[-1].reason

    remote.idp.broken = None

    assert auth_of(remote.login())
    assert remote.vault.data("auth/jwt/config")["status"] == "valid"


def test_a_slow_provider_holds_up_nobody_else(remote: World) -> None:
    known = remote.idp.token()
    auth_of(remote.login(known))
    remote.idp.keys["new"] = CURVE
    responses, goes_on = remote.server.respond, threading.Event()

    def slow(asked: Asked) -> HttpResponse:
        goes_on.wait(20)
        return responses(asked)

    remote.server.respond = slow
    ask = remote.vault.fake.ask

    async def others_are_answered() -> Outcome:
        fields = {"role": "dev", "jwt": remote.idp.token(kid="new")}
        waiting = asyncio.ensure_future(ask(Operation.UPDATE, "auth/jwt/login", fields, token=""))
        auth_of(await ask(Operation.UPDATE, "auth/jwt/login", {"role": "dev", "jwt": known}, token=""))
        data_of(await ask(Operation.READ, "sys/auth"))
        assert not waiting.done()
        goes_on.set()
        return await waiting

    try:
        assert auth_of(remote.vault.run(others_are_answered()))
    finally:
        goes_on.set()


def test_many_forged_tokens_are_one_question(remote: World, monkeypatch: pytest.MonkeyPatch) -> None:
    auth_of(remote.login())
    monkeypatch.setattr(provider_module, "PAUSE_SECONDS", 0.05)
    before = remote.asked_for("/keys")
    forged = {"role": "dev", "jwt": sign({"sub": "x"}, OTHER_RSA, "three")}

    async def flood() -> list[Outcome]:
        ask = remote.vault.fake.ask
        return await asyncio.gather(*(ask(Operation.UPDATE, "auth/jwt/login", forged, token="") for _ in range(50)))

    responses = remote.vault.run(flood())

    assert all("no known key" in rejection(response) for response in responses)
    assert remote.asked_for("/keys") == before + 1


# -- configuration --


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "exactly one of"),
        ({"jwks_url": "http://127.0.0.1:1/", "jwt_validation_pubkeys": "x"}, "exactly one of"),
        ({"jwt_validation_pubkeys": "junk"}, "error parsing public key"),
        ({"jwks_url": "foo"}, "error checking jwks URL"),
        ({"jwks_url": "http://127.0.0.1:1/keys"}, "error checking jwks URL: http://127.0.0.1:1: connection refused"),
        ({"oidc_discovery_url": "http://127.0.0.1:1"}, "error checking oidc discovery URL"),
        ({"jwks_url": "http://127.0.0.1:1/", "jwks_ca_pem": "junk"}, "error checking jwks_ca_pem"),
        ({"jwt_validation_pubkeys": pem(RSA), "jwt_supported_algs": "HS256"}, 'unsupported signing algorithm "HS256"'),
        ({"jwt_validation_pubkeys": pem(RSA), "oidc_client_id": "app"}, "both 'oidc_client_id'"),
        (
            {"jwt_validation_pubkeys": pem(RSA), "oidc_client_id": "a", "oidc_client_secret": "b"},
            "'oidc_discovery_url' must be set",
        ),
        ({"jwt_validation_pubkeys": pem(RSA), "oidc_response_mode": "fragment"}, "invalid response_mode"),
        ({"jwt_validation_pubkeys": pem(RSA), "oidc_response_types": "id_token"}, "invalid response_types"),
        ({"jwt_validation_pubkeys": pem(RSA), "provider_config": {"provider": "x"}}, 'provider "x" not found'),
    ],
)
def test_a_configuration_that_cannot_work_is_rejected(world: World, fields: dict[str, Any], reason: str) -> None:
    assert reason in rejection(world.configure(**fields))
    assert auth_of(world.login())  # by the configuration before


def test_a_provider_may_be_away_if_that_is_said(world: World) -> None:
    world.idp.broken = (503, None)

    response = world.configure(oidc_discovery_url=world.idp.address, skip_jwks_validation=True)

    assert "error checking oidc discovery URL" in data_warnings(response)
    world.idp.broken = None
    assert auth_of(world.login())


def data_warnings(response: Outcome) -> str:
    return " ".join(getattr(response, "warnings", []))


def test_only_the_algorithms_of_the_configuration_count(world: World) -> None:
    world.configure(jwt_validation_pubkeys=[pem(RSA), pem(CURVE)], jwt_supported_algs="ES256")

    assert "RS256" in rejection(world.login())
    assert auth_of(world.login(world.idp.token(CURVE)))


# -- roles --


def test_a_role_reads_back_as_it_was_written(world: World) -> None:
    fields = {
        "bound_claims": {"team": ["a", "b"], "level": 3},
        "bound_claims_type": "string",
        "claim_mappings": {"mail": "email"},
        "clock_skew_leeway": -1,
        "groups_claim": "groups",
        "max_age": 300,
        "token_num_uses": 3,
    }
    world.role("app", **fields)

    read = world.vault.data("auth/jwt/role/APP")

    assert {name: read[name] for name in fields} == fields
    assert (read["role_type"], read["bound_audiences"], read["token_type"]) == ("jwt", ["app"], "default")
    assert world.vault.keys("auth/jwt/role") == ["app", "dev"]


def test_a_write_keeps_what_it_does_not_name_but_for_the_types(world: World) -> None:
    world.role("app", bound_claims={"a": "x*"}, bound_claims_type="glob", token_ttl="5m", num_uses=2)

    assert is_done(world.vault.write("auth/jwt/role/app", {"role_type": "jwt", "token_max_ttl": "1h"}))

    read = world.vault.data("auth/jwt/role/app")
    assert (read["token_ttl"], read["token_max_ttl"], read["token_num_uses"]) == (300, 3600, 2)
    assert (read["bound_claims"], read["bound_claims_type"]) == ({"a": "x*"}, "string")
    assert "allowed_redirect_uris" in rejection(world.vault.write("auth/jwt/role/app", {"token_ttl": 60}))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"role_type": "x"}, "invalid 'role_type': x"),
        ({"user_claim": ""}, "a user claim must be defined on the role"),
        ({"bound_audiences": ""}, "must have at least one bound constraint"),
        ({"bound_claims_type": "x"}, "invalid 'bound_claims_type': x"),
        ({"bound_claims_type": "glob", "bound_claims": {"a": 3}}, "claim is not a string: 3"),
        ({"bound_claims": "x"}, "expected type 'map[string]interface {}'"),
        ({"claim_mappings": {"a": "role"}}, "reserved"),
        ({"claim_mappings": {"a": "x", "b": "x"}}, 'multiple keys are mapped to metadata key "x"'),
        ({"bound_audiences": [str(number) for number in range(300)]}, "at most 256 entries"),
        ({"token_type": "batch", "token_period": "1h"}, "cannot be 'batch'"),
    ],
)
def test_a_role_that_makes_no_sense_is_rejected(world: World, fields: dict[str, Any], reason: str) -> None:
    assert reason in rejection(world.role("bad", **fields))
    assert rejection(world.vault.read("auth/jwt/role/bad")) == "NotFound"


def test_a_null_key_id_counts_as_none(world: World) -> None:
    world.configure(jwks_url=f"{world.idp.address}/keys")
    header = packed(b'{"alg":"RS256","kid":null}')
    signed = f"{header}.{world.idp.token().split('.')[1]}"

    assert auth_of(world.login(f"{signed}.{packed(signature(RSA, 'RS256', signed.encode()))}"))


def test_bound_claims_may_be_a_list_of_objects(world: World) -> None:
    world.role(bound_claims=[{"team": "a"}, {"unit": ["b", "c"]}])

    assert world.vault.data("auth/jwt/role/dev")["bound_claims"] == {"team": "a", "unit": ["b", "c"]}


@pytest.mark.parametrize(("kind", "form"), [("string", "team-{}-admins"), ("glob", "*-{}-*")])
def test_thousands_of_bound_values_admit_only_their_own_users(world: World, kind: str, form: str) -> None:
    world.role(bound_claims_type=kind, bound_claims={"groups": [form.format(number) for number in range(2500)]})
    others = [f"team-{number}-admins" for number in range(3000, 3999)]

    assert "does not match" in rejection(world.login(world.idp.token(groups=others)))
    assert auth_of(world.login(world.idp.token(groups=[*others, "team-2499-admins"])))


def test_bound_values_have_limits(world: World) -> None:
    assert "at most 10000 values" in rejection(world.role(bound_claims={"a": ["x"] * 5001, "b": ["x"] * 5000}))
    assert "at most 1024" in rejection(world.role(bound_claims_type="glob", bound_claims={"a": "*" * 1025}))


def test_stored_values_that_become_patterns_have_the_limit_of_patterns(world: World) -> None:
    world.role(bound_claims={"a": "*" * 1025})

    assert "at most 1024" in rejection(world.role(bound_claims_type="glob"))


def test_a_renewal_needs_all_policies_of_the_token_in_the_role(world: World) -> None:
    world.role(token_policies="a,b")
    token = auth_of(world.login()).client_token

    world.role(token_policies="a,b,c")
    assert auth_of(world.vault.write("auth/token/renew-self", token=token)).policies == ["a", "b", "default"]
    world.role(token_policies="a")
    assert "policies have changed" in rejection(world.vault.write("auth/token/renew-self", token=token))


def test_each_of_several_key_sets_may_sign_while_another_fails(world: World) -> None:
    other = IdentityProvider()
    other.keys = {"one": OTHER_RSA}  # the same id as the first provider's key
    with outside_server(other.respond) as server:
        pairs = [{"jwks_url": f"{world.idp.address}/keys", "jwks_ca_pem": ""}, {"jwks_url": f"{server.address}/keys"}]
        assert is_done(world.configure(jwks_pairs=pairs))

        assert world.vault.data("auth/jwt/config")["jwks_pairs"] == pairs
        assert auth_of(world.login())
        assert auth_of(world.login(other.token()))
        assert "no known key" in rejection(world.login(other.token(CURVE)))
        world.idp.broken, other.keys = (503, b""), {"two": CURVE}
        assert auth_of(world.login(other.token()))
        assert auth_of(world.login())
        assert "error checking jwks URL" in rejection(world.configure(jwks_pairs=pairs))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"jwks_pairs": ["x"]}, "jwks_pairs"),
        ({"jwks_pairs": [{"jwks_ca_pem": ""}]}, "each has 'jwks_url'"),
        ({"jwks_pairs": [{"jwks_url": "KEYS", "ca": "x"}]}, "nothing else"),
        ({"jwks_pairs": [{"jwks_url": "KEYS", "jwks_ca_pem": "x"}]}, "jwks_ca_pem"),
        ({"jwks_pairs": [{"jwks_url": "KEYS"}] * 33}, "at most 32"),
        ({"jwks_pairs": [{"jwks_url": "KEYS"}], "bound_issuer": "x"}, "bound_issuer"),
        ({"jwks_url": "KEYS", "unsupported_critical_cert_extensions": "x"}, "extension OID"),
    ],
)
def test_invalid_key_sets_are_rejected(world: World, fields: dict[str, Any], reason: str) -> None:
    fields = json.loads(json.dumps(fields).replace("KEYS", f"{world.idp.address}/keys"))

    assert reason in rejection(world.configure(**fields))


def test_only_the_named_critical_extensions_of_a_provider_are_tolerated(world: World, tmp_path: Path) -> None:
    first, second = (x509.UnrecognizedExtension(x509.ObjectIdentifier(f"1.2.3.{n}"), b"\x05\x00") for n in (1, 2))
    root = issue("CN=Root", None, CA)
    middle = issue("CN=Middle", root, CA, critical=[first])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(issue("CN=idp", middle, LOOPBACK, critical=[second]).save(tmp_path / "idp.pem", middle))
    server = OutsideServer(world.idp.respond, tls)

    def configure(oids: str, authority: str = root.pem) -> Outcome:
        address = f"{server.address}/keys"
        return world.configure(jwks_url=address, jwks_ca_pem=authority, unsupported_critical_cert_extensions=oids)

    try:
        assert "critical extension" in rejection(configure(""))
        assert "critical extension 1.2.3.1" in rejection(configure("1.2.3.2"))
        assert "not trusted" in rejection(configure("1.2.3.1,1.2.3.2", issue("CN=Root", None, CA).pem))
        assert server.asked == []
        assert is_done(configure("1.2.3.1,1.2.3.2"))
        assert auth_of(world.login())
    finally:
        server.stop()
