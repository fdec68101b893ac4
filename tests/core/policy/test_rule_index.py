"""The index finds what a look at each rule would find."""

import re
from itertools import product
from random import Random

import pytest

from conclave.core.policy.rule_index import RuleIndex, is_pattern, precedence, rule_below
from conclave.core.policy.targets import Fold

PATHS = ["/".join(each) for depth in (1, 2, 3) for each in product(["a", "ab", "b"], repeat=depth)]


def random_rules(seed):
    random = Random(seed)
    segments = ["a", "a", "A", "ab", "aB", "a-", "a0", "a*", "b", "+"]
    paths = ("/".join(random.choices(segments, k=random.randint(1, 3))) for _ in range(4 + 6 * seed))
    return sorted({(each + random.choice(["", "", "*", "/*", "/"])).replace("+*", "+") for each in paths})


def covers(rule, path):
    return re.fullmatch(re.escape(rule.removesuffix("*")).replace(r"\+", "[^/]*") + ".*" * rule.endswith("*"), path)


@pytest.mark.parametrize("seed", range(6))
def test_all_matching_rules_are_found(seed):
    rules = random_rules(seed)
    index = RuleIndex(reversed(rules))

    for path in [*PATHS, "a/", "a*/a"]:
        assert sorted(index.matches(path)) == [each for each in rules if covers(each, path)]


@pytest.mark.parametrize("seed", range(6))
def test_all_matching_rules_are_found_by_their_normal_spellings(seed):
    rules, folded, by_normal = random_rules(seed), seed % 2, {}
    index = RuleIndex(rules)
    for rule in rules:
        normal = "/".join(each.lower() if at == folded else each for at, each in enumerate(rule.split("/")))
        by_normal.setdefault(normal, []).append(rule)

    for path in PATHS:
        found = {
            normal: sorted(each) for normal, each in index.spelled_matches(path, {folded: Fold(str.lower)}).items()
        }
        assert found == {normal: each for normal, each in by_normal.items() if covers(normal, path)}


def test_each_normalisation_has_its_own_spellings():
    index = RuleIndex(["A", " a"])

    assert index.spelled_matches("a", {0: Fold(str.lower)}) == {"a": ["A"]}
    assert index.spelled_matches("a", {0: Fold(str.strip)}) == {"a": [" a"]}


def test_the_rules_are_normalised_once():
    calls, index = [], RuleIndex(["a/B"])
    folds = {1: Fold(lambda name: calls.append(name) or name.lower())}

    for _ in range(2):
        assert index.spelled_matches("a/b", folds)
        assert index.matches("a/B")
        assert index.reaches("a/")

    assert calls == ["B"]


@pytest.mark.parametrize(("name", "found"), [("a", {"a*": ["a *"]}), ("a b", {"a *": ["a *"]}), ("ab", {})])
def test_a_stem_is_trimmed_only_where_it_is_the_whole_name(name, found):
    assert RuleIndex(["a *"]).spelled_matches(name, {0: Fold(str.strip)}) == found


@pytest.mark.parametrize("granting", ["a", "a*", "*", "a/b", "a/b/c", "a/b/d", "a/c", "+/b", "a/b*", "a/c*", "b/b"])
def test_only_a_granting_rule_reaches_a_folder(granting):
    index = RuleIndex({granting, "a*", "a/b", "a/b/c", "a/b/d"}, granting.__eq__)

    assert index.reaches("a/b/") is (granting not in ("a", "a/c", "a/c*", "b/b"))


def test_the_rules_below_a_folder_are_examined_once():
    asked = []
    index = RuleIndex(["a/b"], asked.append)

    assert [index.reaches("a/"), index.reaches("a/")] == [False, False]
    assert asked == ["a/b"]


def test_precedence_is_that_of_vault():
    order = [
        "a/b/c",
        "a/b/c*",
        "a/b/+",
        "a/b/*",
        "a/b*",
        "a/+/c",
        "a/+/+",
        "a/*",
        "a/+/c*",
        "a/+/*",
        "+/b/+",
        "+/+/c",
        "*",
    ]

    assert sorted(sorted(order), key=precedence, reverse=True) == order
    assert precedence("+/+/long") > precedence("+/b/+")
    assert precedence("a+b/*") > precedence("a+*") > precedence("a+b/+")


def test_a_plus_within_a_segment_is_no_wildcard():
    assert list(filter(is_pattern, ["a", "a+", "a*b", "a/+", "a*"])) == ["a/+", "a*"]


def test_a_rule_is_cut_to_its_part_within_a_folder():
    rests = {"a/bc/d": "d", "+/+/d/*": "d/*", "a/b*": "*", "*": "*", "a/x*": None, "a/bc": None, "x/bc/d": None}

    assert {rule: rule_below(rule, "a/bc/") for rule in rests} == rests


def test_the_first_segment_may_be_empty():
    assert RuleIndex(["/ab", "/c", "d"]).matches("/ab") == ["/ab"]
