"""Login MFA: a login under an enforcement gets no token without a fresh code."""

import json
from pathlib import Path
from typing import Any

import pytest

from conclave.core.background.sweeper import Sweeper
from conclave.core.login import tickets
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from tests.clients import auth_of, rejection
from tests.engines.identity.company import Company, code_at, request_id
from tests.support.fakes import data_of

TOTP = "identity/mfa/method/totp"
RULE = "identity/mfa/login-enforcement/rule"
DENIED = "PermissionDenied: permission denied"


class App:
    """A method, and alice's authenticator for it."""

    def __init__(self, company: Company, name: str, **settings: Any) -> None:
        self.company, self.name = company, name
        self.id = company.put(TOTP, issuer="Corp", method_name=name, qr_size=0, **settings)["method_id"]
        self.url = company.put(f"{TOTP}/admin-generate", method_id=self.id, entity_id=company.alice)["url"]

    def code(self, shift_seconds: int = 0) -> str:
        return f"{self.name}:{code_at(self.url, self.company.now_ns + shift_seconds * 10**9)}"


@pytest.fixture
def phone(company: Company) -> App:
    app = App(company, "phone")
    company.put(RULE, mfa_method_ids=app.id, auth_method_types="userpass")
    return app


def validate(company: Company, begun: str, payload: Any) -> Outcome:
    return company.vault.write("sys/mfa/validate", {"mfa_request_id": begun, "mfa_payload": payload}, token="")


def test_the_token_is_created_by_the_second_request_and_only_once(company: Company, phone: App) -> None:
    before = company.vault.keys("auth/token/accessors")
    begun = request_id(company.login())
    assert "failed to satisfy enforcement rule" in rejection(validate(company, begun, "phone:wrong"))
    assert company.vault.keys("auth/token/accessors") == before

    auth = auth_of(validate(company, begun, {phone.id: [f" passcode={phone.code()[-6:]}\r\n"]}))

    assert (auth.entity_id, auth.policies, auth.metadata) == (company.alice, ["default", "own"], {"username": "alice"})
    assert auth_of(company.vault.write("auth/token/renew-self", token=auth.client_token)).renewable
    assert rejection(validate(company, begun, phone.code(30))) == "InvalidRequest: invalid request ID"


def test_each_code_within_the_skew_works_once(company: Company, phone: App) -> None:
    codes = [phone.code(shift) for shift in (30, -30, 0)]

    assert all(auth_of(company.login(code)).client_token for code in codes)
    assert {rejection(company.login(code)) for code in [*codes, phone.code(60)]} == {DENIED}


@pytest.mark.parametrize(
    ("field", "attribute"),
    [
        ("auth_method_accessors", "accessor"),
        ("identity_entity_ids", "alice"),
        ("identity_group_ids", "ops"),
        ("identity_group_ids", "staff"),
    ],
)
def test_a_condition_selects_its_logins_only(company: Company, field: str, attribute: str) -> None:
    app = App(company, "app", algorithm="SHA512", digits=8, period="1m")
    company.put(RULE, mfa_method_ids=app.id, **{field: getattr(company, attribute)})
    company.put("sys/auth/approle", type="approle")
    company.put("auth/approle/role/r", role_id="r")
    secret_id = company.put("auth/approle/role/r/secret-id")["secret_id"]

    assert auth_of(validate(company, request_id(company.login()), app.code())).client_token
    assert auth_of(company.vault.write("auth/approle/login", {"role_id": "r", "secret_id": secret_id})).client_token


def test_every_enforcement_needs_one_of_its_methods_even_if_it_is_new(company: Company, phone: App) -> None:
    begun = request_id(company.login())
    watch, card = App(company, "watch"), App(company, "card")
    company.put(RULE + "2", mfa_method_ids=[watch.id, card.id], identity_group_ids=company.ops)
    company.put(RULE + "3", mfa_method_ids=phone.id, identity_group_ids=company.ops)

    assert "enforcement rule2" in rejection(validate(company, begun, phone.code()))
    assert auth_of(validate(company, begun, f"{phone.code()}, {card.code()}")).client_token


def test_wrong_codes_cause_a_pause_that_doubles(company: Company, phone: App) -> None:
    begun = request_id(company.login())
    for seconds in (30, 60):
        assert [rejection(company.login("phone:wrong")) for _ in range(5)] == [DENIED] * 5
        assert f"try again in {seconds} seconds" in rejection(validate(company, begun, phone.code()))
        company.wait(seconds)

    assert auth_of(validate(company, begun, phone.code())).client_token


def test_a_request_has_one_guess_for_a_method(company: Company, phone: App) -> None:
    assert rejection(company.login(phone.code(), f"{phone.id}:000000")) == DENIED


@pytest.mark.parametrize(
    "payload", [{}, 5, [[]], ":", "phone", {"phone": []}, {"phone": [1]}, {"": [""]}, "a:1," * 999]
)
def test_an_odd_payload_is_rejected(company: Company, phone: App, payload: Any) -> None:
    begun = request_id(company.login())

    assert rejection(validate(company, begun, payload)).startswith(("InvalidRequest", "PermissionDenied"))
    assert auth_of(validate(company, begun, phone.code())).client_token


@pytest.mark.parametrize(
    "change",
    [
        lambda company: company.vault.delete("auth/userpass/users/alice"),
        lambda company: company.put("auth/userpass/users/alice", token_policies="fewer"),
        lambda company: company.vault.delete("sys/auth/userpass"),
        lambda company: company.put("sys/remount", **{"from": "auth/userpass", "to": "auth/moved"}),
        lambda company: company.put("identity/entity/name/alice", disabled=True),
        lambda company: company.vault.delete("identity/entity/name/alice"),
    ],
)
def test_a_change_between_the_requests_ends_the_login(company: Company, phone: App, change: Any) -> None:
    begun = request_id(company.login())

    change(company)

    assert rejection(validate(company, begun, phone.code())).startswith("PermissionDenied")


def test_an_unfinished_login_expires_and_is_swept(company: Company, phone: App) -> None:
    begun, sweeper = request_id(company.login()), Sweeper(company.now_ns)
    company.wait(200)
    company.login()
    company.wait(100)

    assert rejection(validate(company, begun, phone.code())) == "InvalidRequest: invalid request ID"
    view = company.vault.fake.view()
    while sweeper.step(view, 64):
        pass
    assert len(tickets._storage(view).list(tickets.DIRECTORY)) == 1


def test_a_wrapped_login_for_a_batch_token_needs_a_code_too(company: Company, phone: App) -> None:
    company.put("auth/userpass/users/alice", token_type="batch")
    wrapped: Any = company.login(wrap_ttl_seconds=60)

    begun = request_id(company.vault.write("sys/wrapping/unwrap", token=wrapped.wrap_info.token))

    assert auth_of(validate(company, begun, phone.code())).token_type == "batch"


def test_enforcement_and_authenticator_follow_a_merge(company: Company, phone: App) -> None:
    company.put(RULE, auth_method_types=[], identity_entity_ids=company.alice)
    heir = company.put("identity/entity")["id"]

    company.put("identity/entity/merge", from_entity_ids=company.alice, to_entity_id=heir)

    assert auth_of(validate(company, request_id(company.login()), phone.code())).entity_id == heir


def test_merging_two_authenticators_needs_force(company: Company, phone: App) -> None:
    other = company.put("identity/entity")["id"]
    company.put(f"{TOTP}/admin-generate", method_id=phone.id, entity_id=other)
    merge = {"from_entity_ids": other, "to_entity_id": company.alice}

    assert "conflicting MFA" in rejection(company.vault.write("identity/entity/merge", merge))
    company.put("identity/entity/merge", **merge, force=True)
    assert auth_of(company.login(phone.code())).client_token


def test_a_secret_is_replaced_only_after_it_is_destroyed(company: Company, phone: App) -> None:
    def generate() -> Outcome:
        return company.vault.write(f"{TOTP}/generate", {"method_id": phone.id}, token=company.token)

    assert generate() == Response(
        warnings=['Entity already has a secret for MFA method "phone"'], mount_type="identity"
    )
    company.put(f"{TOTP}/admin-destroy", method_id=phone.id, entity_id=company.alice)
    assert rejection(company.login(phone.code())) == DENIED
    phone.url = data_of(generate())["url"]
    assert auth_of(company.login(phone.code())).client_token


def test_a_method_is_deleted_only_after_its_enforcement(company: Company, phone: App) -> None:
    assert "still used" in rejection(company.vault.delete(f"{TOTP}/{phone.id}"))
    assert company.vault.keys(TOTP) == company.vault.data(RULE)["mfa_method_ids"] == [phone.id]

    company.vault.delete(RULE)
    company.vault.delete(f"{TOTP}/{phone.id}")

    assert rejection(company.vault.list(TOTP)) == "NotFound"
    assert auth_of(company.login()).client_token


def test_invalid_settings_are_rejected_by_name(company: Company, phone: App) -> None:
    of_method = {"digits": 7, "skew": 2, "key_size": 1, "qr_size": -1, "algorithm": "MD5", "method_name": "a:b"}
    for name, value in of_method.items():
        assert name in rejection(company.vault.write(f"{TOTP}/{phone.id}", {name: value}))
    for name in ("mfa_method_ids", "auth_method_accessors", "auth_method_types", "identity_group_ids"):
        assert name in rejection(company.vault.write(RULE, {name: "typo/"}))


def test_the_audit_log_has_the_login_but_no_secret(company: Company, phone: App, tmp_path: Path) -> None:
    company.put("sys/audit/file", type="file", options={"file_path": str(tmp_path / "log")})
    begun = request_id(company.login())

    token = auth_of(validate(company, begun, phone.code())).client_token

    text = (tmp_path / "log").read_text()
    assert json.loads(text.splitlines()[-1])["auth"]["entity_id"] == company.alice
    assert [secret for secret in (begun, token, phone.code()) if secret in text] == []
