"""Policies decide each event as they are at that moment, and a stream ends with its token."""

import random

import pytest

from conclave.formats.globs import matches_glob
from conclave.sdk.errors import PermissionDenied
from tests.support.fakes import data_of, on_loop, started_standby, started_vault, until
from tests.support.subscriptions import ROUTE, new_token, put, request, rule, settle, subscribe
from tests.support.teams import SEAL

ALL = ROUTE + rule("secret/*")


@pytest.mark.parametrize(
    ("policy", "names"),
    [
        (rule("secret/data/a"), ["a"]),
        (rule("secret/data/a", capabilities=["subscribe"]), ["a"]),
        (rule("secret/*", capabilities=["read", "list"]), []),
        (rule("secret/*", types=[]), []),
        (rule("secret/*", types=["kv-v2/data-delete"]), []),
        (rule("secret/*", types=["kv*write"]), ["a", "b"]),
        (rule("secret/*") + rule("secret/data/a", capabilities=["deny"]), ["b"]),
        (rule("secret/*") + 'path "secret/data/a" { capabilities = ["read"] }', ["b"]),
        (rule("secret/+/b", types=[]) + rule("secret/+/b", capabilities=["read"]), ["b"]),
        (rule("secret/data/b") + "".join(rule(f"secret/data/x{number}") for number in range(300)), ["b"]),
    ],
    ids=range(10),
)
@on_loop
async def test_an_event_needs_subscribe_and_its_type_in_the_deciding_rule(policy, names):
    async with started_vault() as fake:
        listener = await subscribe(fake, token=await new_token(fake, ROUTE + policy))

        await put(fake, "a", "b")

    assert listener.names == names


@pytest.mark.parametrize("prefix", ["", "app/"])
@on_loop
async def test_a_rule_in_another_spelling_hides_an_event_but_grants_none(prefix):
    folder = f"{prefix}sys/policies/acl"
    rules = rule(f"{folder}/a*") + rule(f"{folder}/Admin", capabilities=["deny"]) + rule(f"{folder}/B")
    async with started_vault() as fake:
        await fake.write("sys/namespaces/app", {})
        token = await new_token(fake, rule(f"{prefix}sys/events/subscribe/*", capabilities=["read"]) + rules)
        listener = await subscribe(fake, "policy/*", prefix=prefix, token=token)

        for name in ("admin", "b", "another"):
            await fake.write(f"{folder}/{name}", {"policy": ROUTE})
        await settle()

    assert listener.names == ["another"]


@on_loop
async def test_each_type_needs_read_on_its_route():
    async with started_vault() as fake:
        token = await new_token(fake, 'path "sys/events/subscribe/kv*" { capabilities = ["read"] }')

        await subscribe(fake, "kv-v1/*,kv-v2/*", token=token)
        for types in ("*", "lease/*", "kv,lease/*"):
            assert isinstance(await request(fake, types, token=token), PermissionDenied)


async def login(fake):
    """Return the `auth` of a user with the policy `reader`."""
    await fake.write("sys/auth/approle", {"type": "approle"})
    fields = {"token_policies": ["reader"], "bind_secret_id": False, "token_bound_cidrs": ["127.0.0.0/8"]}
    await fake.write("auth/approle/role/app", fields | {"role_id": "app"})
    return (await fake.write("auth/approle/login", {"role_id": "app"}, remote_address="127.0.0.1")).auth


@on_loop
async def test_changes_of_policies_entities_and_groups_apply_to_the_next_event():
    async with started_vault() as fake:
        await new_token(fake, ROUTE + rule("secret/data/{{identity.entity.metadata.team}}"))
        await new_token(fake, rule("secret/data/c"), "more")
        auth = await login(fake)
        listener = await subscribe(fake, token=auth.client_token, remote_address="127.0.0.1")
        seen = []

        for path, fields in [
            (f"identity/entity/id/{auth.entity_id}", {"metadata": {"team": "a"}}),
            (f"identity/entity/id/{auth.entity_id}", {"metadata": {"team": "b"}}),
            ("identity/group/name/first", {"member_entity_ids": [auth.entity_id]}),
            ("identity/group/name/second", {"member_entity_ids": [auth.entity_id], "policies": ["more"]}),
            ("sys/policies/acl/reader", {"policy": ROUTE}),
            ("identity/group/name/second", {"member_entity_ids": []}),
        ]:
            data_of(await fake.write(path, fields))
            await put(fake, "a", "b", "c")
            seen.append("".join(listener.names))
            listener.frames.clear()

    assert seen == ["a", "b", "b", "bc", "c", ""]


@pytest.mark.parametrize("cause", ["revoked", "prefix", "unmounted", "entity", "route"])
@on_loop
async def test_an_idle_stream_ends_with_its_login(cause):
    async with started_vault() as leader, started_standby(leader) as standby:
        await new_token(leader, ALL)
        auth = await login(leader)
        listener = await subscribe(standby, token=auth.client_token, remote_address="127.0.0.1")

        await {
            "revoked": lambda: leader.write("auth/token/revoke", {"token": auth.client_token}),
            "prefix": lambda: leader.write("sys/leases/revoke-prefix/auth/approle"),
            "unmounted": lambda: leader.delete("sys/auth/approle"),
            "entity": lambda: leader.write(f"identity/entity/id/{auth.entity_id}", {"disabled": True}),
            "route": lambda: leader.delete("sys/policies/acl/reader"),
        }[cause]()
        await put(leader, "a")

        assert (await listener.end(), listener.events) == (403, [])


@pytest.mark.parametrize("token_type", ["service", "batch"])
@pytest.mark.parametrize("is_revoked", [True, False])
@on_loop
async def test_a_stream_ends_with_the_parent_of_its_token(token_type, is_revoked):
    async with started_vault() as leader, started_standby(leader) as standby:
        parent = await new_token(leader, ALL + 'path "auth/token/create" { capabilities = ["update"] }', ttl="1h")
        child = await leader.write("auth/token/create", {"type": token_type, "ttl": "2h"}, token=parent)
        listener = await subscribe(standby, token=child.auth.client_token)

        if is_revoked:
            await leader.write("auth/token/revoke", {"token": parent})
        else:
            standby.clock.advance(3601)

        assert await listener.end() == 403


@on_loop
async def test_a_stream_lasts_as_long_as_its_renewed_token_and_its_rules():
    async with started_vault() as fake:
        ending = fake.store.now_ns() // 10**9 + 90
        policy = ROUTE + rule("secret/data/a") + rule("secret/data/b").replace("{", f'{{ expiration = "{ending}"\n')
        token = await new_token(fake, policy, ttl="60s")
        listener = await subscribe(fake, token=token)
        await fake.write("auth/token/renew", {"token": token, "increment": "120s"})

        for seconds in (70, 30, 30):
            fake.clock.advance(seconds)
            await put(fake, "a", "b")

        assert (await listener.end(), listener.names) == (403, ["a", "b", "a"])


@on_loop
async def test_a_subscription_is_one_use_of_its_token():
    async with started_vault() as leader, started_standby(leader) as standby:
        token = await new_token(leader, ALL, num_uses=2)
        listener = await subscribe(standby, token=token)
        await put(leader, "a")

        assert data_of(await leader.write("auth/token/lookup", {"token": token}))["num_uses"] == 1
        assert "last use" in str(await request(standby, token=token))
        assert (await listener.end(), listener.names) == (403, ["a"])


@pytest.mark.parametrize(("types", "expected"), [(["*"], True), (["kv-v1/write"], False)])
@on_loop
async def test_a_proxy_may_cache_a_secret_only_if_it_gets_all_its_events(types, expected):
    async with started_vault() as fake:
        await fake.mount("one/", "kv")
        await fake.write("one/a", {"a": "1"})
        token = await new_token(fake, ROUTE + rule("one/*", capabilities=["read", "subscribe"], types=types))
        await subscribe(fake, token=token)

        assert (await fake.read("one/a", token=token, is_from_proxy=True)).is_cacheable == expected


@on_loop
async def test_a_proxy_may_not_cache_a_secret_of_a_namespace():
    async with started_vault() as fake:
        await add_namespace(fake, "team")
        await fake.write("team/sys/mounts/one", {"type": "kv"})
        await fake.write("team/one/a", {"a": "1"})
        await subscribe(fake)

        assert not (await fake.read("team/one/a", is_from_proxy=True)).is_cacheable


async def add_namespace(fake, name, parent="", **fields):
    shares = data_of(await fake.write(f"{parent}sys/namespaces/{name}", fields)).get("key_shares", [])
    for share in shares[:2]:
        await fake.write(f"sys/namespaces/{name}/unseal", {"key": share})
    await fake.write(f"{parent}{name}/sys/mounts/secret", {"type": "kv-v2"})
    return shares[:2]


@on_loop
async def test_namespaces_are_included_on_request_and_only_downwards():
    async with started_vault() as fake:
        for name, parent in [("team", ""), ("app", "team/"), ("other", "")]:
            await add_namespace(fake, name, parent)
        admin = await new_token(fake, ROUTE + ROUTE.replace("sys/", "app/sys/") + rule("*"), prefix="team/")
        narrow = await new_token(fake, ROUTE + rule("team/app/secret/*"))
        listeners = [
            await subscribe(fake),
            await subscribe(fake, query={"namespaces": "team/app,other"}, paths=["secret/+/a"]),
            await subscribe(fake, query={"namespaces": "*"}, token=narrow),
            await subscribe(fake, query={"namespaces": "*"}, token=admin, namespace="team/"),
            await subscribe(fake, token=admin, prefix="team/app/"),
        ]

        for namespace in ("", "team/", "team/app/", "other/"):
            await put(fake, "a", mount=namespace + "secret")

        assert [[path.removesuffix("secret/data/a") for path in each.paths] for each in listeners] == [
            [""],
            ["", "team/app/", "other/"],
            ["team/app/"],
            ["team/", "team/app/"],
            ["team/app/"],
        ]
        assert isinstance(await request(fake, token=admin), PermissionDenied)


@pytest.mark.parametrize(("action", "status"), [("lock", 503), ("delete", 403)])
@on_loop
async def test_a_stream_ends_with_its_namespace(action, status):
    async with started_vault() as fake:
        await add_namespace(fake, "team")
        listener = await subscribe(fake, prefix="team/")

        await (
            fake.write("sys/namespaces/api-lock/lock/team") if action == "lock" else fake.delete("sys/namespaces/team")
        )

        assert await listener.end() == status


@on_loop
async def test_the_events_of_a_sealed_namespace_wait_for_its_key():
    async with started_vault() as fake:
        shares = await add_namespace(fake, "safe", seal=SEAL)
        inside = await subscribe(fake, prefix="safe/")
        await put(fake, "a", mount="safe/secret")
        await put(fake, "b")
        start = inside.frames[0].id

        await fake.write("sys/namespaces/safe/seal")
        above = await subscribe(fake, query={"namespaces": "*"}, last_event_id=start)
        await until(lambda: above.events)
        for share in shares:
            await fake.write("sys/namespaces/safe/unseal", {"key": share})
        again = await subscribe(fake, prefix="safe/", last_event_id=start)
        await until(lambda: again.events)

        assert (await inside.end(), above.names, again.names) == (503, ["b"], ["a"])


@on_loop
async def test_a_node_without_the_key_of_an_unsealed_namespace_skips_no_event():
    async with started_vault() as fake:
        await add_namespace(fake, "safe", seal=SEAL)
        above, beside = await subscribe(fake, query={"namespaces": "*"}), await subscribe(fake)
        await put(fake, "a", mount="safe/secret")

        fake.pipeline.namespace_keys.clear()
        resumed = await subscribe(fake, query={"namespaces": "*"}, last_event_id=above.frames[0].id)

        assert (await resumed.end(), beside.task.done()) == (503, False)


SEGMENTS = ["a", "b", "ab"]
TYPES = ["*", "kv*", "*write", "kv-v2/data-delete", "lease/*"]


def random_pattern(chance):
    segments = [chance.choice([*SEGMENTS, "+"]) for _ in range(chance.randint(0, 2))]
    return "/".join(["secret", chance.choice(["data", "+"]), *segments, chance.choice([*SEGMENTS, "*", "*", "a*"])])


def random_rules(chance):
    """Return the capabilities of some paths, and the event types of all these rules."""
    choices = [["subscribe"], ["list", "subscribe"], ["read", "subscribe"], ["read", "list"], ["deny"]]
    return {random_pattern(chance): chance.choice(choices) for _ in range(chance.randint(1, 6))}, chance.sample(
        TYPES, 2
    )


@pytest.mark.parametrize("seed", range(3))
@on_loop
async def test_a_subscriber_gets_exactly_the_paths_that_its_token_may_see(seed):
    chance = random.Random(seed)
    async with started_vault() as fake:
        tokens = [await new_token(fake, ROUTE, f"p{number}") for number in range(5)]
        listeners = [await subscribe(fake, token=token) for token in tokens]
        types, expected = [[] for _ in tokens], [[] for _ in tokens]

        for step in range(60):
            if step < len(tokens) or chance.random() < 0.3:
                number = step % len(tokens)
                rules, types[number] = random_rules(chance)
                policy = ROUTE + "".join(rule(path, types[number], granted) for path, granted in rules.items())
                await fake.write(f"sys/policies/acl/p{number}", {"policy": policy})
            name = "/".join(chance.choices(SEGMENTS, k=chance.randint(1, 3)))
            await put(fake, name)
            for number, token in enumerate(tokens):
                told = data_of(await fake.write("sys/capabilities", {"token": token, "path": f"secret/data/{name}"}))
                if "subscribe" in told["capabilities"] and any(
                    matches_glob(t, "kv-v2/data-write") for t in types[number]
                ):
                    expected[number].append(f"secret/data/{name}")
        await settle()

    assert any(expected)
    assert [each.paths for each in listeners] == expected


@on_loop
async def test_the_deletion_of_a_denying_policy_already_applies_to_its_own_event():
    async with started_vault() as fake:
        await new_token(fake, rule("sys/policies/acl/*", capabilities=["deny"]), "denying")
        token = await new_token(fake, ROUTE + rule("sys/policies/acl/*"), policies=["reader", "denying"])
        await new_token(fake, ROUTE, "other")
        listener = await subscribe(fake, "*", token=token)

        for name in ("other", "denying"):
            await fake.delete(f"sys/policies/acl/{name}")
            await settle()

    assert listener.names == ["denying"]


@on_loop
async def test_the_end_of_a_denying_rule_applies_to_the_next_event():
    async with started_vault() as fake:
        ending = fake.store.now_ns() // 10**9 + 20
        denying = rule("secret/*", capabilities=["deny"]).replace("{", f'{{ expiration = "{ending}"\n')
        listener = await subscribe(fake, token=await new_token(fake, ALL + denying))
        await put(fake, "a")

        fake.clock.advance(30)
        await put(fake, "b")

    assert listener.names == ["b"]
