"""What the packed data holds from 0.6.0 on: grants."""

from tests.e2e.upgrade.contents.since_0_1_0 import LIFE, Question
from tests.e2e.upgrade.contents.since_0_1_1 import Do
from tests.e2e.upgrade.contents.since_0_3_0 import PASSWORD


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    do("POST", "sys/mounts/granted", {"type": "kv-v2"})
    secrets = ("shop/db", "shop/prod/db", "billing/db", "other/db")
    for path in secrets:
        do("POST", f"granted/data/{path}", {"data": {"of": path}})
    people = ("grantee", "colleague")
    for name in people:
        do("POST", f"auth/userpass/users/{name}", PASSWORD)
        tokens[name] = do("POST", f"auth/userpass/login/{name}", PASSWORD, "")["auth"]["client_token"]
        do("POST", "sys/access/add-member", {"group": "shopkeepers", "name": name, "create": True})
    for grant in (
        {"group": "shopkeepers", "level": "write", "path": "granted/shop/"},
        {"name": "grantee", "level": "read", "path": "granted/shop/prod/"},
        {"name": "grantee", "level": "read", "path": "granted/billing/", "ttl": LIFE},
    ):
        do("POST", "sys/access/grant", grant)
    capabilities = {"paths": ["granted/data/shop/prod/db"]}
    return [
        *(Question("GET", f"granted/data/{path}", token=name) for name in people for path in secrets),
        *(Question("POST", "sys/capabilities-self", capabilities, token=name) for name in people),
    ]
