"""A subscription that would stay silent says why."""

import pytest

from conclave.core.policy.acl import Acl
from conclave.system.events.access import Access
from conclave.system.events.advice import warnings_for
from conclave.system.events.selection import Selection
from tests.support.fakes import on_loop, started_vault
from tests.support.manual import POLICY
from tests.support.subscriptions import ROUTE, Listener, new_token, put, request, rule


@pytest.mark.parametrize(
    ("policy", "types", "paths", "withheld"),
    [
        (rule("*", capabilities=["read"]), "*", [], ["events"]),
        (rule("*", types=[]), "*", [], ["events"]),
        (rule("*", types=["kv*"]), "kv-v2/*,pki*,*write", [], ['events of the type "pki*"']),
        (rule("secret/data/a"), "kv*", ["secret/a", "secret/+/a"], ['events of the path "secret/a"']),
        (rule("secret/*", types=["pki*"]) + rule("other/*"), "kv*", ["secret/*"], ['events of the type "kv*"']),
        (rule("+/data/*", types=["of-a/plugin"]), "*", ["secret/data/a"], []),
        (POLICY, "*", ["secret/*"], []),
    ],
    ids=range(7),
)
@on_loop
async def test_a_warning_names_what_no_rule_permits(policy, types, paths, withheld):
    async with started_vault() as fake:
        response = await request(fake, types, paths=paths, token=await new_token(fake, ROUTE + policy))

    assert [each.partition(":")[0].removeprefix("this token receives no ") for each in response.warnings] == withheld


@pytest.mark.parametrize(("path", "count"), [("team/secret/*", 0), ("secret/*", 1)])
@on_loop
async def test_rules_are_relative_to_the_namespace_of_the_token(path, count):
    async with started_vault() as fake:
        await fake.write("sys/namespaces/team", {})
        token = await new_token(fake, ROUTE.replace("sys/", "team/sys/") + rule(path))

        assert len((await request(fake, prefix="team/", paths=["secret/*"], token=token)).warnings) == count


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("kv", "kv*"),
        ("data-write", "*data-write"),
        ("kv-v2/data-wirte", "kv-v2/data-write"),
        ("leases/*", "lease/*"),
        ("secret/app", "*"),
    ],
)
@on_loop
async def test_an_unknown_type_gets_a_suggestion(typed, meant):
    async with started_vault() as fake:
        [warning] = (await request(fake, typed)).warnings

    assert f'"{meant}"' in warning


def test_an_unknown_type_may_be_that_of_a_plugin():
    access = Access(Acl.compile([]), "", 0, set())

    [warning] = warnings_for(Selection(["tickets/issue"]), access, "", has_plugins=True)

    assert "tickets" not in warning


@on_loop
async def test_a_warned_subscriber_gets_events_once_its_policy_permits_them():
    async with started_vault() as fake:
        listener = Listener(await request(fake, token=await new_token(fake, ROUTE)))

        await fake.write("sys/policies/acl/reader", {"policy": ROUTE + rule("*")})
        await put(fake, "a")

    assert listener.names == ["a"]
