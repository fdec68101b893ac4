"""The names that rules distinguish in a folder."""

import pytest

from conclave.core.policy.rule_tree import descend, rule_tree, successor


def tree(granting, others="", **more):
    return rule_tree([(each, each in granting.split()) for each in f"{granting} {others}".split()], **more)


def test_a_branch_has_the_names_and_stems_of_all_rules_and_knows_the_granted_ones():
    (branch,) = descend([tree("k/ k/* k/b k/c/y k/de* k/g*/x k/+/w", "k/a k/c/x k/f*")], "k/")

    assert (set(branch.names), branch.stems) == ({"a", "b", "c", "g*"}, ["de", "f"])
    assert branch.granted == {"b", "c", "de", "g*"}
    assert (set(branch.wildcard.names), branch.names["b"].names) == ({"w"}, {})


def test_only_a_granting_rule_leads_toward_a_folder_wildcard():
    root = tree("+/x/y a/+/x a/b b/+ c/x e+/x f", "d/+/x")

    assert root.toward_wildcard == {"+", "a"}
    assert (root.names["a"].toward_wildcard, root.wildcard.toward_wildcard) == ({"+"}, set())


def test_without_wildcards_every_segment_is_a_name():
    root = tree("+/x a*", has_wildcards=False)

    assert (set(root.names), root.stems, root.wildcard, root.toward_wildcard) == ({"+", "a*"}, [], None, set())


@pytest.mark.parametrize(
    ("rules", "count"), [("a/b/c", 1), ("a/b/c*", 1), ("a/b/+", 1), ("a/b/c +/b/d a/+/e", 3), ("a/b a/b/* a/c/d", 0)]
)
def test_a_descent_keeps_the_branches_that_distinguish_names(rules, count):
    assert len(descend([tree(rules)], "a/b/")) == count


def test_bounds_enclose_each_secret_folder_and_stem():
    assert tree("x a*").bounds == ["a", "a\0", "a/", "a0", "b", "x", "x\0", "x/", "x0"]


@pytest.mark.parametrize(("prefix", "after"), [("abc", "abd"), ("a\U0010ffff", "b"), ("\U0010ffff", ""), ("", "")])
def test_the_successor_follows_all_texts_with_a_prefix(prefix, after):
    assert successor(prefix) == after
