"""What the packed data holds from 0.4.0 on.

Its external key is only a link, because the holder would be missing when the data is opened.
"""

import time
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.upgrade.contents.since_0_1_0 import LIFE, Question
from tests.e2e.upgrade.contents.since_0_1_1 import NOWHERE, YEARS_SECONDS, Do, written
from tests.e2e.upgrade.contents.since_0_3_0 import GUARDED, PASSWORD
from tests.support.identity_provider import pem, sign

REVIEWED: Final = GUARDED.replace("guarded", "reviewed")
WITH_REASON: Final = GUARDED.replace("control_group = {", "control_group = {\n    require_reason = true")


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    return [*_approved_write(do, tokens), *_spellings(do), *_generated_values(do), *_ml_dsa(do), *_settings(do)]


def _approved_write(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "secret/data/reviewed", {"data": {"password": "first"}})
    do("PUT", "sys/policies/acl/writer", {"policy": REVIEWED})
    do("POST", "auth/userpass/users/writer", {**PASSWORD, "token_policies": ["writer"]})
    tokens["writer"] = do("POST", "auth/userpass/login/writer", PASSWORD, "")["auth"]["client_token"]
    held = do("POST", "secret/data/reviewed", {"data": {"password": "second"}}, "writer")["wrap_info"]
    do("POST", "sys/control-group/authorize", {"accessor": held["accessor"]}, "approver")
    tokens["write"] = held["token"]
    second = {"data": {"version": 2}}
    return [Question("POST", "sys/wrapping/unwrap", {}, "write", is_asked_once=True, status=200, response=second)]


def _spellings(do: Do) -> list[Question]:
    """Give two spellings of one address their own entities."""
    do("POST", "sys/auth/mail", {"type": "jwt"})
    key = ec.generate_private_key(ec.SECP256R1())
    do("POST", "auth/mail/config", {"jwt_validation_pubkeys": [pem(key)], "jwt_supported_algs": ["ES256"]})
    do("POST", "auth/mail/role/people", {"role_type": "jwt", "user_claim": "email", "bound_audiences": ["vault"]})
    now = int(time.time())
    questions = []
    for number, address in enumerate(("kim@shop.example", "Kim@shop.example")):
        claims = {"sub": str(number), "email": address, "aud": "vault", "iat": now, "exp": now + YEARS_SECONDS}
        login: dict[str, Any] = {"role": "people", "jwt": sign(claims, key)}
        entity = do("POST", "auth/mail/login", login, "")["auth"]["entity_id"]
        do("POST", f"identity/entity/id/{entity}", {"policies": [("team", "limited")[number]]})
        questions.append(Question("POST", "auth/mail/login", login, token=""))
    return questions


def _generated_values(do: Do) -> list[Question]:
    do("POST", "secret/metadata/generated", {"generate": {"key": "", "pin": "short"}, "rotation_period": LIFE})
    do("POST", "secret/rotate/generated", {})
    return [Question("GET", f"secret/{part}/generated") for part in ("data", "metadata")]


def _ml_dsa(do: Do) -> list[Question]:
    do("POST", "sys/mounts/ml-dsa", {"type": "pki"})
    do("POST", "ml-dsa/root/generate/internal", {"key_type": "mldsa", "ttl": "43000h", "common_name": "Root"})
    return [Question("GET", "ml-dsa/issuer/default"), Question("GET", "ml-dsa/key/default")]


def _settings(do: Do) -> list[Question]:
    holder = "sys/external-keys/configs/central"
    questions = written(
        do,
        {
            "sys/config/control-group": {"max_ttl": LIFE},
            "sys/policies/acl/with-reason": {"policy": WITH_REASON},
            holder: {"plugin": "transit", "address": f"http://{NOWHERE}", "token": "of-the-holder", "verify": False},
            f"{holder}/keys/orders": {"name": "orders", "version": 1, "verify": False},
            "database/config/scheduled": {
                "plugin_name": "postgresql-database-plugin",
                "connection_url": f"postgres://{{{{username}}}}:{{{{password}}}}@{NOWHERE}/shop",
                "username": "admin",
                "password": "admin-password",
                "verify_connection": False,
                "rotation_period": LIFE,
            },
        },
    )
    for mount in ("transit", "not-mounted"):
        do("POST", f"{holder}/keys/orders/grants/{mount}", {})
    return [*questions, Question("LIST", f"{holder}/keys/orders/grants")]
