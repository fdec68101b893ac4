"""Each auth method together with login MFA, quotas, wrapping and the audit log."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from tests.clients import Client, auth_of, client, rejection
from tests.engines.identity.company import code_at, request_id
from tests.support.certificates import CA, issue
from tests.support.fakes import data_of
from tests.support.identity_provider import NOW, RSA, pem, sign
from tests.support.kubernetes_cluster import Cluster
from tests.support.outside import outside_server
from tests.support.radius_server import radius_server
from tests.support.slapd import slapd_server

pytestmark = pytest.mark.servers
ROOT = issue("CN=Root", None, CA)
WEB = issue("CN=web", ROOT)
PASSWORD = "ann lee-0"
LOGINS = {
    "approle": ("login", {"role_id": "app-id"}),
    "cert": ("login", {"name": "App"}),
    "jwt": ("login", {"jwt": sign({"sub": "job", "aud": "app", "iat": NOW, "exp": NOW + 3600}, RSA)}),
    "kubernetes": ("login", {"role": "App", "jwt": Cluster().token()}),
    "ldap": ("login/ann lee", {"password": PASSWORD}),
    "radius": ("login/ann", {"password": PASSWORD}),
}
WITH_ROLES = ["approle", "cert", "jwt", "kubernetes"]
QUOTA = "sys/quotas/lease-count/q"
CHANGED = "has changed; log in again"


@pytest.fixture(scope="module")
def records() -> Iterator[dict[str, Any]]:
    """Yield the settings of each method by path, while the providers run."""
    with ExitStack() as stack:
        slapd, radius = stack.enter_context(slapd_server()), stack.enter_context(radius_server())
        api = stack.enter_context(outside_server(Cluster().respond))
        slapd.add_group("ops", slapd.add_person("ann lee"))
        radius.passwords["ann"] = PASSWORD
        cluster = {"kubernetes_host": api.address, "kubernetes_ca_cert": ROOT.pem, "token_reviewer_jwt": "reviewer"}
        yield {
            "approle": {"role/app": {"role_id": "app-id", "bind_secret_id": False, "token_bound_cidrs": "127.0.0.1"}},
            "cert": {"certs/app": {"certificate": ROOT.pem}},
            "jwt": {
                "config": {"jwt_validation_pubkeys": [pem(RSA)], "default_role": "App"},
                "role/app": {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"},
            },
            "kubernetes": {
                "config": cluster | {"disable_local_ca_jwt": True},
                "role/app": {"bound_service_account_names": "*", "bound_service_account_namespaces": "*"},
            },
            "ldap": {
                "config": slapd.login_config,
                "users/ann lee": {"policies": "own"},
                "groups/ops": {"policies": "ops"},
            },
            "radius": {"config": radius.config, "users/ann": {"policies": "own"}},
        }


class User:
    """A client of the method at `auth/m/`."""

    def __init__(self, vault: Client, method: str) -> None:
        self.vault, self.method, self.url = vault, method, ""

    def put(self, path: str, /, **fields: Any) -> Any:
        """Return the data of an operator's write that must succeed."""
        outcome = self.vault.write(path, fields)
        assert isinstance(outcome, Response), outcome
        return outcome.data and data_of(outcome)

    def send(self, path: str, fields: Any = None, token: str = "", **more: Any) -> Outcome:
        sender = {"token": token, "remote_address": "127.0.0.1", "client_certificates": (WEB.der,)}
        return self.vault.write(path, fields, **sender, **more)

    def login(self, **more: Any) -> Outcome:
        path, fields = LOGINS[self.method]
        return self.send(f"auth/m/{path}", fields, **more)

    def enroll(self) -> None:
        """Log in once, and require a code for the entity's further logins."""
        entity = auth_of(self.login()).entity_id
        method = self.put("identity/mfa/method/totp", issuer="Corp", method_name="phone", qr_size=0)["method_id"]
        self.url = self.put("identity/mfa/method/totp/admin-generate", method_id=method, entity_id=entity)["url"]
        self.put("identity/mfa/login-enforcement/rule", mfa_method_ids=method, identity_entity_ids=entity)

    @property
    def code(self) -> str:
        return f"phone:{code_at(self.url, self.vault.fake.vault.store.now_ns())}"

    def validate(self, begun: str, **more: Any) -> Outcome:
        return self.send("sys/mfa/validate", {"mfa_request_id": begun, "mfa_payload": self.code}, **more)


@pytest.fixture
def user(method: str, records: dict[str, Any]) -> Iterator[User]:
    with client() as vault:
        user = User(vault, method)
        user.put("sys/auth/m", type=method)
        for path, fields in records[method].items():
            user.put(f"auth/m/{path}", **fields)
        yield user


@pytest.mark.parametrize("method", LOGINS)
def test_a_wrapped_login_with_a_code_can_be_renewed_and_logs_no_secret(user: User, tmp_path: Path) -> None:
    user.enroll()
    user.put("sys/audit/file", type="file", options={"file_path": str(tmp_path / "log")})
    headers = {"x-vault-mfa": [user.code], "authorization": ["Basic c2VjcmV0"]}

    wrapped: Any = user.validate(request_id(user.login()), wrap_ttl_seconds=60)
    token = auth_of(user.send("sys/wrapping/unwrap", token=wrapped.wrap_info.token)).client_token

    assert auth_of(user.send("auth/token/renew-self", token=token)).renewable
    assert rejection(user.login(passed_headers=headers)) == "PermissionDenied: permission denied"
    text = (tmp_path / "log").read_text()
    assert [secret for secret in (token, user.code, PASSWORD, "c2VjcmV0") if secret in text] == []


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("approle", "role/app"),
        ("cert", "certs/app"),
        ("jwt", "role/app"),
        ("kubernetes", "role/app"),
        ("ldap", "users/ann lee"),
        ("ldap", "groups/ops"),
        ("radius", "users/ann"),
    ],
)
def test_deleting_a_role_user_or_group_ends_an_unfinished_login(user: User, path: str) -> None:
    user.enroll()
    begun = request_id(user.login())

    user.vault.delete(f"auth/m/{path}")

    assert CHANGED in rejection(user.validate(begun))


@pytest.mark.parametrize("method", ["ldap", "radius"])
def test_a_new_configuration_ends_an_unfinished_login(user: User) -> None:
    user.enroll()
    begun = request_id(user.login())

    user.put("auth/m/config", token_bound_cidrs="127.0.0.2")

    assert CHANGED in rejection(user.validate(begun))


@pytest.mark.parametrize("method", ["ldap"])
@pytest.mark.parametrize("name", ["ANN LEE", "ann  lee", "\N{FULLWIDTH LATIN SMALL LETTER A}nn lee"])
@pytest.mark.parametrize("keeps_case", [False, True])
def test_every_spelling_of_a_name_needs_the_code(user: User, name: str, keeps_case: bool) -> None:
    user.put("auth/m/config", username_as_alias=True, case_sensitive_names=keeps_case)
    user.enroll()

    begun = request_id(user.send(f"auth/m/login/{name}", {"password": PASSWORD}))

    assert auth_of(user.validate(begun)).client_token


@pytest.mark.parametrize("method", WITH_ROLES)
def test_a_roles_full_quota_spends_neither_the_login_nor_the_code(user: User) -> None:
    user.enroll()
    user.put(QUOTA, path="auth/m", role="app", max_leases=1)
    begun = request_id(user.login())

    assert "quota exceeded" in rejection(user.validate(begun))
    assert "quota exceeded" in rejection(user.login(passed_headers={"x-vault-mfa": [user.code]}))
    user.put(QUOTA, path="auth/m", role="app", max_leases=2)
    auth_of(user.send("auth/token/renew-self", token=auth_of(user.validate(begun)).client_token))
    assert user.vault.data(QUOTA)["counter"] == 2
    user.put("sys/leases/revoke-prefix/auth/m")
    assert user.vault.data(QUOTA)["counter"] == 0


@pytest.mark.parametrize("method", WITH_ROLES)
def test_a_rate_limit_applies_to_its_role_only(user: User) -> None:
    for role, expected in (("other", [True, True]), ("app", [True, False])):
        user.put("sys/quotas/rate-limit/r", path="auth/m", role=role, rate=1, interval="1h")

        assert [isinstance(user.login(), Response) for _ in range(2)] == expected


@pytest.mark.parametrize("method", WITH_ROLES)
def test_an_odd_role_is_rejected_under_a_rate_limit(user: User) -> None:
    user.put("sys/quotas/rate-limit/r", path="auth/m", role="app", rate=100)

    for role in ("a" * 5000, "app/", "/", "..", "\0", {"a": 1}, 5):
        fields = LOGINS[user.method][1] | dict.fromkeys(("role", "role_id", "name"), role)

        assert rejection(user.send("auth/m/login", fields)).startswith(("Invalid", "TooLarge", "PermissionDenied"))


@pytest.mark.parametrize("method", ["cert"])
def test_a_new_crl_ends_an_unfinished_login(user: User) -> None:
    user.enroll()
    begun = request_id(user.login())

    user.put("auth/m/crls/root", crl=ROOT.revocation_list(WEB).decode())

    assert CHANGED in rejection(user.validate(begun))
