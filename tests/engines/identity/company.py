"""A server with the user alice, who is in the group ops, which is in the group staff."""

import base64
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import bcrypt
import jwt

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from conclave.sdk.totp import CodeKey
from tests.clients import Client, auth_of
from tests.support.fakes import data_of

ALICE = {"password_hash": bcrypt.hashpw(b"pw", bcrypt.gensalt(5)).decode(), "token_policies": "own"}


class Company:
    def __init__(self, vault: Client) -> None:
        self.vault = vault
        self.put("sys/auth/userpass", type="userpass")
        self.put("sys/policies/acl/own", policy='path "identity/*" { capabilities = ["read", "update"] }')
        self.put("auth/userpass/users/alice", **ALICE)
        self.accessor = vault.data("sys/auth/userpass")["accessor"]
        auth = auth_of(self.login())
        self.token, self.alice = auth.client_token, auth.entity_id
        self.put(f"identity/entity/id/{self.alice}", name="alice", metadata="team=red", policies="own")
        self.ops = self.put("identity/group", name="ops", member_entity_ids=self.alice)["id"]
        self.staff = self.put("identity/group", name="staff", member_group_ids=self.ops)["id"]

    @property
    def now_ns(self) -> int:
        return self.vault.fake.vault.store.now_ns()

    def put(self, path: str, **fields: Any) -> Any:
        """Return the data of a write that must succeed."""
        outcome = self.vault.write(path, fields)
        assert isinstance(outcome, Response), outcome
        return outcome.data and data_of(outcome)

    def login(self, *codes: str, **more: Any) -> Outcome:
        headers = {"x-vault-mfa": list(codes)}
        return self.vault.write(
            "auth/userpass/login/alice", {"password": "pw"}, token="", passed_headers=headers, **more
        )

    def wait(self, seconds: float) -> None:
        self.vault.fake.clock.advance(seconds)

    def verified(self, token: str, path: str, audience: str) -> dict[str, Any]:
        """Return a token's claims, checked as an application would. Its times are those of the fake clock."""
        keys = jwt.PyJWKSet.from_dict(self.vault.data(f"{path}/.well-known/keys", token=""))
        issuer = self.vault.data(f"{path}/.well-known/openid-configuration", token="")["issuer"]
        key = keys[jwt.get_unverified_header(token)["kid"]]
        return jwt.decode(
            token, key, audience=audience, issuer=issuer, options={"verify_exp": False, "verify_iat": False}
        )


def code_at(url: str, now_ns: int) -> str:
    """Return the code that an authenticator app shows."""
    query = dict(parse_qsl(urlsplit(url).query))
    key = CodeKey(base64.b32decode(query["secret"]), query["algorithm"], int(query["digits"]), int(query["period"]))
    return key.code(key.step_at(now_ns))


def request_id(outcome: Outcome) -> str:
    """Return the id of a login that must be unfinished."""
    auth = auth_of(outcome)
    assert not auth.client_token
    assert auth.mfa_requirement is not None
    return str(auth.mfa_requirement["mfa_request_id"])
