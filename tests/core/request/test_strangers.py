"""What a client that has proved nothing can store, and what a wrapping token is good for."""

import base64
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from conclave.core.request.strangers import CANNOT_WRAP
from conclave.core.request.wrapping import UNFINISHED_LOGIN
from conclave.sdk.engine import Engine, Operation, Response, operation
from conclave.sdk.totp import CodeKey
from tests.clients import DEAD_TOKEN, Client, auth_of, client, rejection
from tests.core.request.test_wrapping import unwrapped, wrap_info_of
from tests.core.test_all_routes import GRANTED
from tests.support.approvals import guarded_rule
from tests.support.fakes import data_of, on_loop, started_standby, started_vault

MOUNTS = "sys/internal/ui/mounts"
LOGIN = "auth/approle/login"
REJECTED = f"PermissionDenied: {CANNOT_WRAP}"
TEN_YEARS = 87_600 * 3600


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as vault:
        vault.write("sys/auth/approle", {"type": "approle"})
        vault.write("auth/approle/role/r", {"role_id": "id", "bind_secret_id": False, "token_bound_cidrs": "0.0.0.0/0"})
        yield vault


def log_in(vault: Client, **more: Any) -> Any:
    return vault.write(LOGIN, {"role_id": "id"}, token="", remote_address="127.0.0.1", **more)


def wrapping_token(vault: Client) -> str:
    return wrap_info_of(vault.write("sys/wrapping/wrap", {"a": "b"}, wrap_ttl_seconds=60)).token


def test_strangers_cannot_fill_the_quota_of_leases(vault: Client) -> None:
    assert isinstance(vault.write("sys/quotas/lease-count/all", {"max_leases": 2}), Response)

    outcomes = [vault.read(MOUNTS, token="", wrap_ttl_seconds=TEN_YEARS) for _ in range(3)]

    assert set(map(rejection, outcomes)) == {REJECTED}
    assert auth_of(log_in(vault))


@pytest.mark.parametrize(("token", "expected"), [("", REJECTED), ("hvs.unknown", DEAD_TOKEN)])
def test_a_stranger_cannot_store_a_text_of_its_own(vault: Client, token: str, expected: str) -> None:
    fields, index = {"encoded_token": "QUJD", "otp": "abc"}, vault.fake.replica.index

    assert rejection(vault.write("sys/decode-token", fields, token=token, wrap_ttl_seconds=60)) == expected
    assert vault.fake.replica.index == index


def test_a_token_or_a_login_can_wrap_at_a_public_path(vault: Client) -> None:
    token = auth_of(unwrapped(vault, log_in(vault, wrap_ttl_seconds=60))).client_token

    outcome = vault.read(MOUNTS, token=token, remote_address="127.0.0.1", wrap_ttl_seconds=60)

    assert "cubbyhole/" in data_of(unwrapped(vault, outcome))["secret"]


def test_wrapping_at_a_public_path_counts_as_a_use(vault: Client) -> None:
    token = vault.new_token(policies=["default"], num_uses=1).client_token
    wrap_info_of(vault.read(MOUNTS, token=token, wrap_ttl_seconds=60))

    assert rejection(vault.read(MOUNTS, token=token, wrap_ttl_seconds=60)) == DEAD_TOKEN


def test_a_token_cannot_wrap_above_its_namespace(vault: Client) -> None:
    vault.write("sys/namespaces/team")
    token = auth_of(vault.write("team/auth/token/create", {"policies": ["default"]})).client_token

    outcome = vault.write("sys/decode-token", {"encoded_token": "QUJD", "otp": "abc"}, token=token, wrap_ttl_seconds=60)

    assert rejection(outcome) == "PermissionDenied: permission denied"


@pytest.mark.parametrize("path", ["sys/health", "sys/seal-status", "sys/leader", "sys/internal/specs/openapi"])
def test_the_header_is_harmless_where_nothing_is_wrapped(vault: Client, path: str) -> None:
    outcome = vault.read(path, token="", wrap_ttl_seconds=60)

    assert isinstance(outcome, Response)
    assert outcome.wrap_info is None


def demand_codes(vault: Client) -> tuple[str, str]:
    """Enforce MFA for the role's entity; return the method's id and the current code."""
    entity_id = auth_of(log_in(vault)).entity_id
    method_id = data_of(vault.write("identity/mfa/method/totp", {"issuer": "Corp"}))["method_id"]
    made = vault.write("identity/mfa/method/totp/admin-generate", {"method_id": method_id, "entity_id": entity_id})
    vault.write("identity/mfa/login-enforcement/e", {"mfa_method_ids": [method_id], "identity_entity_ids": [entity_id]})
    key = CodeKey(base64.b32decode(dict(parse_qsl(urlsplit(data_of(made)["url"]).query))["secret"]))
    return method_id, key.code(key.step_at(vault.fake.clock.now_ns))


def test_a_first_factor_holds_one_wrapping_token_for_as_long_as_its_login_waits(vault: Client) -> None:
    method_id, code = demand_codes(vault)
    vault.write("sys/quotas/lease-count/all", {"max_leases": 4})

    *_, last = [log_in(vault, wrap_ttl_seconds=TEN_YEARS) for _ in range(5)]

    assert wrap_info_of(last).ttl == 300
    demand = auth_of(unwrapped(vault, last)).mfa_requirement or {}
    fields = {"mfa_request_id": demand["mfa_request_id"], "mfa_payload": {method_id: [code]}}
    finished = vault.write("sys/mfa/validate", fields, token="", wrap_ttl_seconds=60)
    assert auth_of(unwrapped(vault, finished)).client_token


@pytest.mark.parametrize(("seconds", "is_cut"), [(300, False), (301, True)])
def test_an_unfinished_login_warns_if_its_wrapping_is_cut(vault: Client, seconds: int, *, is_cut: bool) -> None:
    demand_codes(vault)

    outcome = log_in(vault, wrap_ttl_seconds=seconds)

    assert isinstance(outcome, Response)
    assert any("only 300 seconds" in each for each in outcome.warnings) == is_cut


@pytest.mark.parametrize("path", ["unwrap", "rewrap"])
def test_an_unfinished_login_cannot_move_to_another_wrapping_token(vault: Client, path: str) -> None:
    demand_codes(vault)
    token = wrap_info_of(log_in(vault, wrap_ttl_seconds=60)).token

    outcome = vault.write(f"sys/wrapping/{path}", token=token, wrap_ttl_seconds=60)

    assert rejection(outcome) == f"InvalidRequest: {UNFINISHED_LOGIN}"


def test_an_unfinished_login_cannot_move_through_its_cubbyhole(vault: Client) -> None:
    demand_codes(vault)
    token = wrap_info_of(log_in(vault, wrap_ttl_seconds=60)).token

    outcome = vault.read("cubbyhole/response", token=token, wrap_ttl_seconds=TEN_YEARS)

    assert rejection(outcome) == f"InvalidRequest: {UNFINISHED_LOGIN}"


@on_loop
async def test_a_standby_passes_on_the_rejection() -> None:
    async with started_vault() as leader, started_standby(leader) as standby:
        assert rejection(await standby.read(MOUNTS, token="", wrap_ttl_seconds=60)) == REJECTED


# -- wrapping tokens --


@pytest.mark.parametrize("path", [MOUNTS, "sys/wrapping/lookup", "sys/internal/ui/token"])
def test_a_wrapping_token_cannot_multiply(vault: Client, path: str) -> None:
    token = wrapping_token(vault)

    assert rejection(vault.read(path, token=token, wrap_ttl_seconds=60)) == REJECTED
    assert data_of(vault.write("sys/wrapping/unwrap", token=token)) == {"a": "b"}


def test_a_wrapping_token_can_be_replaced_by_another(vault: Client) -> None:
    token = wrapping_token(vault)

    outcome = vault.write("sys/wrapping/unwrap", token=token, wrap_ttl_seconds=60)

    assert data_of(unwrapped(vault, outcome)) == {"a": "b"}
    assert "not valid" in rejection(vault.write("sys/wrapping/unwrap", token=token))


def test_the_token_of_a_held_request_cannot_multiply(vault: Client) -> None:
    vault.write("sys/policies/acl/guard", {"policy": guarded_rule("secret/*")})
    requester = auth_of(log_in(vault)).entity_id
    vault.write(f"identity/entity/id/{requester}", {"policies": ["guard"]})
    sender = {"token": auth_of(log_in(vault)).client_token, "remote_address": "127.0.0.1"}
    token = wrap_info_of(vault.read("secret/data/a", **sender)).token

    assert rejection(vault.read("cubbyhole/response", token=token, wrap_ttl_seconds=60)) == REJECTED
    assert isinstance(vault.read("cubbyhole/response", token=token), Response)


@pytest.mark.parametrize("path", ["help/secret/config", "help/nothing/config", "ui/mounts/cubbyhole/response"])
def test_a_wrapping_token_finds_no_mounts(vault: Client, path: str) -> None:
    outcome = vault.read(f"sys/internal/{path}", token=wrapping_token(vault))

    assert rejection(outcome) == "PermissionDenied: permission denied"


@pytest.mark.parametrize("path", [MOUNTS, "sys/internal/specs/openapi"])
def test_a_wrapping_token_sees_what_everybody_sees(vault: Client, path: str) -> None:
    assert vault.read(path, token=wrapping_token(vault)) == vault.read(path, token="")


@pytest.mark.parametrize("namespace", ["", "team/"])
@pytest.mark.parametrize("route", sorted(GRANTED))
def test_a_wrapping_token_cannot_use_what_needs_no_rule(vault: Client, route: str, namespace: str) -> None:
    vault.write("sys/namespaces/team")
    kind, path = route.split()

    outcome = vault.ask(Operation(kind), namespace + path, token=wrapping_token(vault))

    assert rejection(outcome) == "PermissionDenied: 1 error occurred:\n\t* permission denied\n\n"


# -- the core's own engines --


class Careless(Engine):
    """Stores for everybody."""

    type = "careless"

    @operation("at-once", update=True, authenticated=False)
    def at_once(self, ctx):
        """Write."""
        ctx.storage.put("a", b"")
        return Response()

    @operation("in-a-step", update=True, authenticated=False)
    async def in_a_step(self, ctx):
        """Write before the last step."""
        await ctx.atomically(lambda step: step.storage.put("a", b""))
        return Response()


@pytest.mark.parametrize("path", ["at-once", "in-a-step"])
@pytest.mark.parametrize(("module", "entries"), [("conclave.engines.careless", 0), ("conclave_careless", 1)])
def test_only_a_plugin_can_store_without_a_declared_bound(
    path: str, module: str, entries: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Careless, "__module__", module)
    with client({"careless": Careless()}) as vault:
        vault.run(vault.fake.mount("careless/", "careless"))
        index = vault.fake.replica.index

        outcome = vault.write(f"careless/{path}", token="")

        assert (vault.fake.replica.index - index, isinstance(outcome, Response)) == (entries, bool(entries))
