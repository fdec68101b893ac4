"""What the packed data holds from 0.5.0 on.

It has no displaced password, which needs a running database, and no invitation, which lasts an hour at most.
"""

from typing import Final

from tests.e2e.upgrade.contents.since_0_1_0 import Question
from tests.e2e.upgrade.contents.since_0_1_1 import Do, written
from tests.e2e.upgrade.contents.since_0_3_0 import PASSWORD

LONG_PASSWORDS: Final = 'length = 500\nrule "charset" { charset = "abc" }'


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    policy = written(do, {"sys/policies/password/long": {"policy": LONG_PASSWORDS}})
    return [*policy, *_listener_ca(do), *_blocked_people(do, tokens)]


def _listener_ca(do: Do) -> list[Question]:
    """Stop in the middle of a rotation. A restore keeps the cluster's own CA, so only an upgraded cluster is asked."""
    do("POST", "sys/tls/config", {"names": ["vault.shop.example"]})
    shown = {"data": do("POST", "sys/tls/rotate", {})["data"]}
    return [Question("GET", "sys/tls/config", is_asked_once=True, status=200, response=shown)]


def _blocked_people(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Block one person who has logged in, and one who never has."""
    names = ("leaver", "newcomer")
    for name in names:
        do("POST", f"auth/userpass/users/{name}", {**PASSWORD, "token_policies": ["team"]})
    tokens["leaver"] = do("POST", "auth/userpass/login/leaver", PASSWORD, "")["auth"]["client_token"]
    for name in names:
        do("POST", "sys/access/revoke", {"name": f"userpass/{name}"})
    return [
        Question("GET", "auth/token/lookup-self", token="leaver"),
        *(Question("POST", f"auth/userpass/login/{name}", PASSWORD, token="") for name in names),
    ]
