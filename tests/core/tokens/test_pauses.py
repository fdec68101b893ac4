"""Every route treats a token, lease or policy that a pause has ended like one that has expired."""

import json
from contextlib import asynccontextmanager

import pytest
from msgspec import structs

from conclave.core.tokens.store import USES_SPENT, Tokens
from conclave.methods.tokens.method import TokenMethod
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import PermissionDenied
from conclave.system.routes.whole import System
from tests.clients import auth_of
from tests.support.accounts import Accounts
from tests.support.approvals import guarded_rule
from tests.support.clocks import HOUR, Node, World
from tests.support.fakes import data_of, on_loop, started_vault

DAY = 24 * HOUR
RULE = 'path "secret/*" { capabilities = ["read"] }'
IT = "<it>"
TOKEN, ACCESSOR, LEASE, POLICIES = {"token": IT}, {"accessor": IT}, {"lease_id": IT}, {"policies": [IT]}
QUESTION = {"path": "secret/a", "operation": "read"}
POLICY_PATHS = ("sys/policies/acl", "sys/policy")
LISTS = (*POLICY_PATHS, "sys/policies/detailed/acl")
DECISIONS = ("request", "authorize", "deny", "withdraw")

USES = [
    ("READ auth/token/lookup", "token", TOKEN),
    *((f"UPDATE auth/token/{each}", "token", TOKEN) for each in ("lookup", "renew", "revoke-orphan")),
    *((f"UPDATE auth/token/{each}-self", "client", {}) for each in ("lookup", "renew", "revoke")),
    *((f"UPDATE auth/token/{each}-accessor", "accessor", ACCESSOR) for each in ("lookup", "renew")),
    *((f"UPDATE auth/token/create{each}", "policy", POLICIES) for each in ("", "-orphan", "/{role_name}")),
    ("UPDATE sys/capabilities", "token", TOKEN | {"paths": ["a"]}),
    ("UPDATE sys/capabilities-accessor", "accessor", ACCESSOR | {"paths": ["a"]}),
    ("UPDATE sys/capabilities-self", "client", {"paths": ["a"]}),
    ("UPDATE sys/policies/explain", "token", TOKEN | QUESTION),
    ("UPDATE sys/policies/explain", "accessor", ACCESSOR | QUESTION),
    ("UPDATE sys/policies/explain", "policy", POLICIES | QUESTION),
    ("UPDATE sys/policies/access", "policy", QUESTION),
    ("READ sys/wrapping/lookup", "wrapping", TOKEN),
    *((f"UPDATE sys/wrapping/{each}", "wrapping", TOKEN) for each in ("lookup", "rewrap", "unwrap")),
    *((f"UPDATE sys/control-group/{each}", "held request", ACCESSOR) for each in DECISIONS),
    *(("UPDATE sys/leases/lookup", kind, LEASE) for kind in ("lease", "token's lease")),
    *((f"UPDATE sys/{a}renew{b}", "lease", LEASE) for a in ("", "leases/") for b in ("", "/{url_lease_id...}")),
    ("READ sys/policy", "policy", {}),
    *((f"LIST {path}{rest}", "policy", {}) for path in LISTS for rest in ("", "/{name...}")),
    *((f"READ {path}/{{name...}}", "policy", {}) for path in POLICY_PATHS),
    ("PATCH sys/policies/acl/{name...}", "policy", {"ttl": HOUR}),
    *((f"UPDATE {path}/{{name...}}", "policy", {"policy": RULE, "cas": 1}) for path in POLICY_PATHS),
]
"""Each route with what it is given, and its fields."""
REMOVALS = [
    ("UPDATE auth/token/revoke", "token", TOKEN),
    ("UPDATE auth/token/revoke-accessor", "accessor", ACCESSOR),
    *((f"UPDATE sys/{a}revoke{b}", "lease", LEASE) for a in ("", "leases/") for b in ("", "/{url_lease_id...}")),
    *((f"DELETE {path}/{{name...}}", "policy", {}) for path in POLICY_PATHS),
]
OMITTED = {
    "UPDATE sys/control-group/history": "shows only requests that have ended",
    "UPDATE sys/replication/dr/secondary/enable": "an activation token",
    "UPDATE sys/replication/dr/secondary/update-primary": "an activation token",
    "UPDATE sys/external-keys/configs/{config}": "another system's token",
    "PATCH sys/external-keys/configs/{config}": "another system's token",
    "UPDATE sys/events/webhooks/{name}": "stores any names; needs a receiver",
}


@asynccontextmanager
async def serving():
    """Yield a node that deletes nothing in the background, so that each route must see an expiry itself."""
    async with started_vault(engines={"accounts": Accounts()}) as fake:
        node = Node(World(), fake)
        fake.end_work("cleanup")
        await fake.mount("accounts/", "accounts")
        await fake.write("accounts/roles/a", {"ttl": HOUR})
        await fake.write("auth/token/roles/role", {"allowed_entity_aliases": ["*"]})
        await fake.write("sys/policies/acl/guarded", {"policy": guarded_rule("accounts/*")})
        yield node


def elapse(node, seconds=0, paused_seconds=0):
    node.world.seconds += 1 + seconds
    node.wrong_seconds = paused_seconds


async def new_token(fake):
    return auth_of(await fake.write("auth/token/create", {"ttl": HOUR, "policies": ["default"]}))


async def issue(fake, kind, number):
    """Return the name of something that lasts an hour."""
    if kind == "policy":
        await fake.write(f"sys/policies/acl/team/{number}", {"policy": RULE, "ttl": HOUR})
        return f"team/{number}"
    if kind == "lease":
        return (await fake.read("accounts/creds/a")).lease.lease_id
    if kind == "wrapping":
        return (await fake.write("sys/wrapping/wrap", {"a": "b"}, wrap_ttl_seconds=HOUR)).wrap_info.token
    if kind == "held request":
        asker = auth_of(await fake.write("auth/token/create/role", {"entity_alias": "a", "policies": ["guarded"]}))
        return (await fake.read("accounts/creds/a", token=asker.client_token)).wrap_info.accessor
    auth = await new_token(fake)
    if kind == "token's lease":
        return Tokens(fake.view()).lookup(auth.client_token).lease_id
    return auth.accessor if kind == "accessor" else auth.client_token


async def respond(fake, route, kind, fields, name):
    """Return a response as text, without the random name."""
    verb, path = route.replace("...", "").split()
    path = path.format(name="team" if verb == "LIST" else name, url_lease_id=name, role_name="role")
    given = {"query" if verb in ("READ", "LIST") else "fields": json.loads(json.dumps(fields).replace(IT, name))}
    outcome = await fake.ask(Operation[verb], path, token=name if kind == "client" else fake.root, **given)
    if isinstance(outcome, Response):
        outcome = (outcome.status, outcome.data and data_of(outcome), outcome.warnings)
    return repr(outcome).replace(name, IT)


async def responses(**time):
    async with serving() as node:
        cases = [(*case, await issue(node.fake, case[1], number)) for number, case in enumerate(USES + REMOVALS)]
        elapse(node, **time)
        return {case[:2]: await respond(node.fake, *case) for case in cases}


@on_loop
async def test_every_route_responds_after_a_pause_as_after_an_expiry():
    valid, expired, paused = await responses(), await responses(seconds=DAY), await responses(paused_seconds=DAY)

    assert paused == expired
    assert {case for case in valid if valid[case] == expired[case]} == {case[:2] for case in REMOVALS}


def test_every_route_that_takes_a_token_an_accessor_a_lease_or_a_policy_is_listed():
    routes = {
        f"{each.operation.name} {mount}{each.pattern}"
        for mount, engine in (("sys/", System), ("auth/token/", TokenMethod))
        for each in engine.declarations()
        if (mount + each.pattern).startswith(LISTS)
        or (TOKEN | ACCESSOR | LEASE | POLICIES).keys() & getattr(each.fields, "__struct_fields__", ())
    }

    assert routes - {route for route, _, _ in USES + REMOVALS} == OMITTED.keys()


@pytest.mark.parametrize(("route", "field"), [("revoke", "token"), ("revoke-accessor", "accessor")])
@on_loop
async def test_a_correction_does_not_revive_a_token_that_was_revoked_meanwhile(route, field):
    async with serving() as node:
        revoked, other = await new_token(node.fake), await new_token(node.fake)
        elapse(node, paused_seconds=DAY)

        name = revoked.accessor if field == "accessor" else revoked.client_token
        await node.fake.write(f"auth/token/{route}", {field: name})
        elapse(node)

        assert [await node.ttl(each.client_token) for each in (revoked, other)] == [None, HOUR - 2]


@on_loop
async def test_a_pause_ends_a_token_during_its_last_use(monkeypatch):
    async with serving() as node:
        fake, token, calls = node.fake, await node.token(), []
        authorizer = fake.vault.pipeline.authorizer
        authorize = type(authorizer).authorize
        monkeypatch.setattr(type(authorizer), "authorize", lambda *a, **k: calls.append(a) or authorize(*a, **k))
        await fake.write("cubbyhole/a", {"a": "b"}, token=token)
        plan, request = calls[0][1:3]
        spent = structs.replace(Tokens(fake.view()).lookup(token), num_uses=USES_SPENT)
        assert authorizer.reauthorize(plan, request, fake.view(), spent) == spent

        elapse(node, paused_seconds=DAY)

        assert await node.ttl(token) is None
        with pytest.raises(PermissionDenied):
            authorizer.reauthorize(plan, request, fake.view(), spent)
