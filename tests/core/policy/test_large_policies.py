"""Large policies cost a request little, or are rejected."""

from typing import Any

import pytest

from conclave.caching import BUDGET
from conclave.core.policy import compiling
from conclave.core.policy import store as policy_store
from conclave.core.policy.acl import Acl
from conclave.core.policy.permissions import Permissions, merged
from conclave.core.policy.rule_index import RuleIndex
from conclave.core.policy.rule_tree import descend, rule_tree
from conclave.core.policy.rules import Policy, Rule
from conclave.sdk.engine import Operation
from tests.clients import client, rejection
from tests.support.fakes import on_loop
from tests.support.many_mounts import work_of

READ = frozenset({"read"})


def document(paths: list[str]) -> dict[str, str]:
    return {"policy": "".join(f'path "{path}" {{ capabilities = ["read"] }}\n' for path in paths)}


@on_loop
async def test_the_first_match_does_not_visit_the_rules_of_other_folders() -> None:
    async def match(count: int) -> Any:
        index = RuleIndex(["kv/a/*", *(f"kv/b/{number}/+/*" for number in range(count))][::-1])
        return (await work_of(ask(index))).lines

    async def ask(index: RuleIndex) -> None:
        assert index.matches("kv/a/x") == ["kv/a/*"]
        assert index.reaches("kv/")

    assert await match(1000) == await match(100)


@on_loop
async def test_the_depth_of_a_rule_costs_nothing_until_a_path_follows_it() -> None:
    async def use(depth: int) -> None:
        path = "kv/" + "a/" * depth + "*"
        assert RuleIndex([path]).matches("kv/b") == []
        assert descend([rule_tree([(path, True)])], "kv/")[0].granted == {"a"}

    assert (await work_of(use(1000))).lines == (await work_of(use(100))).lines


@pytest.mark.parametrize("policy_count", [1, 256])
def test_rules_for_one_path_do_not_copy_all_earlier_ones(policy_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    copied = []

    def counted(one: Permissions, other: Permissions) -> Permissions:
        copied.append(len(one.allowed) + len(other.allowed))
        return merged(one, other)

    monkeypatch.setattr(compiling, "merged", counted)
    rules = [Rule("a", READ, {f"p{number}": []}) for number in range(256)]

    acl = Acl.compile([Policy(f"{at}", tuple(rules[at::policy_count])) for at in range(policy_count)])

    assert acl.check("a", Operation.READ, parameters=lambda: {f"p{number}": 1 for number in range(256)})
    assert not acl.check("a", Operation.READ, parameters=lambda: {"other": 1})
    assert sum(copied) <= 256 * 8


def test_rules_too_large_for_the_cache_are_not_compiled_for_each_request(monkeypatch: pytest.MonkeyPatch) -> None:
    with client() as vault:
        deep = "a/" * (BUDGET.limit_bytes // 800)
        vault.write("sys/policies/acl/deep", document(["secret/*", deep + "*"]))
        token = vault.new_token(policies=["deep"]).client_token
        vault.read("secret/data/a", token=token)
        monkeypatch.delattr(Acl, "compile")

        assert rejection(vault.read("secret/data/a", token=token)) == "NotFound"


@pytest.mark.parametrize(
    "more",
    [document([f"a/{number}" for number in range(20)]), document(["+/" * 20]), {"policy": "#" + "a" * 256 * 20}],
    ids=["rules", "wildcards", "text"],
)
def test_a_token_with_too_many_rules_is_denied(more: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy_store, "TOKEN_RULES_MAX", 30)
    with client() as vault:
        vault.write("sys/policies/acl/one", document(["secret/*"]))
        vault.write("sys/policies/acl/more", more)
        small, large = (vault.new_token(policies=names).client_token for names in (["one"], ["one", "more"]))

        assert rejection(vault.read("secret/data/a", token=small)) == "NotFound"
        assert "at most 30 rules together" in rejection(vault.read("secret/data/a", token=large))
