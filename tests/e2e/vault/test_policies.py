"""Tokens with two or three policies that only grant: Vault and Conclave must permit the same requests.

They may differ only as "Spellings and routes" in the manual says, and as its table of differences says about listings.
"""

import json
from random import Random
from typing import NamedTuple

import pytest

from conclave.sdk.errors import OTHER_ROUTE
from tests.compat.policies import started_server
from tests.support.harness import conclave
from tests.support.programs import program
from tests.support.servers import free_port

pytestmark = [pytest.mark.suite("vault"), pytest.mark.programs("vault")]

TOKENS = 5
"""For each family and seed."""
ALL = ("create", "read", "update", "delete", "list", "sudo")
GRANTS = (ALL, ("read",), ("read",), ("read", "list"), ("create", "update"), ("create", "update", "sudo"))
NEEDED = {"GET": "read", "POST": "update", "DELETE": "delete", "LIST": "list"}


class Family(NamedTuple):
    """The routes of one request. Without a body, and without roles, no request changes anything or calls out."""

    routes: tuple[str, ...]
    methods: tuple[str, ...] = ("GET", "POST")
    changed: tuple[str, ...] = ()  # the names of the object that a write changes


FAMILIES = [
    Family(("sys/policy/web", "sys/policies/acl/web"), ("GET", "POST", "DELETE"), ("web",)),
    Family(("sys/policy", "sys/policies/acl"), ("LIST",)),
    Family(("sys/auth/people/tune", "sys/mounts/auth/people/tune"), changed=("people",)),
    Family(("sys/auth/absent", "sys/mounts/auth/absent"), ("POST", "DELETE"), ("absent",)),
    Family(("sys/leases/renew", "sys/renew"), ("POST",)),
    Family(("sys/leases/revoke-prefix/aws", "sys/revoke-prefix/aws"), ("POST",), ("aws",)),
    Family(("sys/rotate/config",)),
    Family(("identity/group/name/leads", "identity/group/id/GROUP"), changed=("leads", "GROUP")),
    Family(("identity/entity/name/ada", "identity/entity/id/ENTITY"), changed=("ada", "ENTITY")),
    Family(("aws/creds/app", "aws/sts/app")),
    Family(tuple(f"pki/{each}/sign-intermediate" for each in ("root", "issuer/main", "issuer/default")), ("POST",)),
    Family(("pki/issuer/main", "pki/issuer/default"), ("GET",)),
    Family(("pki/sign/web", "pki/issuer/default/sign/web"), ("POST",)),
    Family(("pki/roles",), ("LIST",)),
    Family(("transit/hmac/key", "transit/hmac/key/sha2-256"), ("POST",)),
]


class Side:
    """A server with the objects of all families."""

    def __init__(self, server):
        self.server = server
        for engine in ("aws", "pki", "transit"):
            self.write(f"sys/mounts/{engine}", type=engine)
        self.write("sys/auth/people", type="userpass")
        self.write("pki/root/generate/internal", common_name="ca", key_type="ec", issuer_name="main")
        self.group = self.write("identity/group", name="leads")["data"]["id"]
        self.entity = self.write("identity/entity", name="ada")["data"]["id"]

    def write(self, path, **fields):
        status, body = self.server.ask("POST", path, fields)
        assert status < 300, body
        return body

    def with_ids(self, path):
        return path.replace("GROUP", self.group).replace("ENTITY", self.entity)

    def denials(self, policies, requests):
        """Return the message of each request's denial, or ""."""
        names = [f"p{number}" for number in range(len(policies))]
        for name, policy in zip(names, policies, strict=True):
            rules = {self.with_ids(path): {"capabilities": each} for path, each in policy.items()}
            self.write(f"sys/policy/{name}", policy=json.dumps({"path": rules}))
        token = self.write("auth/token/create", policies=names)["auth"]["client_token"]
        responses = [self.server.ask(method, self.with_ids(path), token=token) for method, path in requests]
        return [body["errors"][0] if status == 403 else "" for status, body in responses]


@pytest.fixture(scope="module")
def sides():
    with started_server(free_port(), [program("vault")]) as vault, started_server(free_port(), conclave()) as ours:
        yield Side(vault), Side(ours)


def random_policies(random, family):
    """Return a wide policy, sometimes with an exception, and one or two narrow ones."""

    def rules(count):
        for route in random.choices(family.routes, k=count):
            segments = route.split("/")
            patterns = ["/".join(segments[:end]) + "/*" for end in range(1, len(segments))]
            yield random.choice([route, *patterns, *[route + "/*"] * ("LIST" in family.methods)]), random.choice(GRANTS)

    wide = dict(rules(random.choice((0, 0, 1)))) | {"*": ALL}
    return [wide, *(dict(rules(random.randint(1, 2))) for _ in range(random.randint(1, 2)))]


def covers(rule, path, method):
    return rule == path or (rule.endswith("*") and (path + "/" * (method == "LIST")).startswith(rule[:-1]))


def may_restrict(policies, family, method, path):
    """Tell whether another route has an exception of a granting policy, or a rule that names the changed object."""
    needed = {NEEDED[method], *["sudo"] * ("revoke-prefix" in path or path.startswith("sys/auth/"))}
    for policy in policies:
        is_granting = any(covers(rule, path, method) and NEEDED[method] in each for rule, each in policy.items())
        for rule, granted in policy.items():
            is_elsewhere = any(covers(rule, other, method) for other in family.routes if other != path)
            protects = method != "GET" and any(name in rule.split("/") for name in family.changed)
            if is_elsewhere and not needed.issubset(granted) and (is_granting or protects):
                return True
    return False


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("family", FAMILIES, ids=lambda family: family.routes[0])
def test_policies_that_only_grant_permit_what_they_permit_in_vault(sides, family, seed):
    random = Random(f"{seed} {family.routes}")
    requests = [(method, path) for method in family.methods for path in family.routes]

    for policies in (random_policies(random, family) for _ in range(TOKENS)):
        denials = [side.denials(policies, requests) for side in sides]

        for (method, path), theirs, ours in zip(requests, *denials, strict=True):
            case = (method, path, policies, ours)
            if OTHER_ROUTE in ours:
                assert theirs or may_restrict(policies, family, method, path), case
            elif bool(ours) != bool(theirs):  # The pattern within a listed folder decides, as in OpenBao.
                within = [each for policy in policies for each in policy.get(f"{path}/*", ())]
                assert (method, bool(within), "list" in within) == ("LIST", True, not ours), case
