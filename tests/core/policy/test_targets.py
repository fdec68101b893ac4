"""What the path of a rule says about a target."""

import pytest

from conclave.core.policy.targets import Fold, Target
from conclave.sdk.engine import Operation

TUNE = Target("m/auth/ab/cd/tune", names={2: "ab/cd", 3: "ab/cd"}, starts={"path": 2}, literals=(0, 1))


@pytest.mark.parametrize(
    ("is_first", "is_last", "normal"),
    [(True, True, "a"), (True, False, "a "), (False, True, " a"), (False, False, " a ")],
)
def test_a_name_is_trimmed_only_at_its_ends(is_first, is_last, normal):
    assert Fold(str.strip, is_first, is_last)(" a ") == normal


@pytest.mark.parametrize("prefix", ["", "team/", "team/dev/"])
@pytest.mark.parametrize(
    ("rule", "count", "facts"),
    [
        ("m*", 0, ""),
        ("m/*", 0, ""),
        ("m/a*", 0, "meant"),
        ("m/+/a*", 1, "reached"),
        ("m/auth/*", 0, "meant reached"),
        ("m/auth/+/cd/*", 3, "meant reached"),
        ("m/auth/ab/+", 3, "meant reached"),
        ("m/auth/ab/c*", 4, "meant reached"),
        ("m/auth/ab/cd*", 5, "meant reached named"),
        ("m/auth/ab/cd", 6, "meant reached named"),
    ],
)
def test_a_rule_says_the_same_about_a_name_in_every_namespace(prefix, rule, count, facts):
    target, rule = TUNE.below(prefix), prefix + rule

    assert target.spelled_by(rule) == {"ab/cd": count}
    assert target.is_meant_by(rule) is ("meant" in facts)
    assert target.is_named_by(rule) is ("named" in facts)
    assert target.reached_by(rule) == ({"path"} if "reached" in facts else set())


@pytest.mark.parametrize(
    ("rule", "is_named"), [("config/ca", True), ("+/ca", True), ("config/+", False), ("config/*", False)]
)
def test_the_path_of_a_single_object_is_its_name(rule, is_named):
    assert Target("config/ca", is_singleton=True).is_named_by(rule) is is_named
    assert not Target("config/ca").is_named_by(rule)


def test_spellings_and_other_routes_move_into_a_namespace():
    fold = Fold(str.lower)

    target = Target("a/x", others=lambda: [Target("b/x", {1: fold})]).below("team/dev/")

    assert (target.path, target.others()) == ("team/dev/a/x", [Target("team/dev/b/x", {3: fold})])


@pytest.mark.parametrize("path", ["a", "a/"])
def test_only_a_listing_gets_a_slash(path):
    assert Target(path).of(Operation.SCAN) == Target("a/", listing=Operation.SCAN)
    assert Target(path).of(Operation.READ) == Target(path)
