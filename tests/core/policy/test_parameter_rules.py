"""Whether fields fit a rule: by their meanings, and under each of their names."""

import pytest

from conclave.core.policy import parameter_rules
from conclave.core.policy.parameter_rules import parameters_fit
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.decoded import Decoded


def words(value):
    """Decode like a field with a list of names. Only texts without "!" are valid."""
    if not isinstance(value, str) or "!" in value:
        return None
    return [each.strip("/") for each in value.lower().split(",") if each]


def field(sent, **more):
    return Decoded(sent, words, **more)


def allows(values, sent, name="x"):
    return parameters_fit({name: values}, {}, {name: sent})


def denies(values, sent):
    return not parameters_fit({}, {"x": values}, {"x": sent})


@pytest.mark.parametrize(
    ("glob", "matching"), [("ab", "ab"), ("ab*", "ab abc"), ("*ab", "ab cab"), ("*ab*", "ab abc cab cabc"), ("a*b", "")]
)
def test_a_star_is_a_wildcard_only_at_the_ends(glob, matching):
    texts = ["a", "b", "ab", "abc", "cab", "cabc", "acb", "AB"]

    assert [each for each in texts if allows([glob], each)] == matching.split()
    assert [each for each in texts if denies([glob], each)] == matching.split()


@pytest.mark.parametrize(
    ("values", "allowed", "others"),
    [
        ([], ["a", None, field("!")], []),
        (["*"], [], ["a", "*", field("a"), field("*")]),
        ([1, False, "a"], [1, 1.0, False, [1, ["a"]]], [True, 0, "1", None, {}, [1, 2], [["b"]]]),
        (
            ["A", "b", "c!"],
            [field("a"), field("B,a"), field("c!")],
            [field("a,c"), field(""), field("a!"), field(None)],
        ),
        (["a,b"], [field("A,B")], [field("a"), field("b,a")]),
        ([""], [field(",")], [field("a")]),
        (["A*"], [field("ab,ac")], [field("Ab,c")]),
        (["a*/", "/*b"], [field("a*")], [field("ax"), field("xb")]),
        (["/*b*", "*c*/"], [], [field("xbx"), field("xcx")]),
        (["a"], [], [Decoded("b", lambda it: [{"key": it}])]),
        (["a/*", "/"], [field("a/")], [field("a")]),
        ([5], [Decoded("5", lambda it: [int(it)])], [Decoded("6", lambda it: [int(it)]), Decoded(None, lambda _: [5])]),
    ],
)
def test_a_value_is_allowed_by_its_meaning(values, allowed, others):
    assert [each for each in allowed + others if allows(values, each)] == allowed


@pytest.mark.parametrize(
    ("values", "denied", "others"),
    [
        ([], ["a", None], []),
        (["*"], ["a", ""], []),
        ([True, 5], [True, "true", "5", ["a", [5]]], [False, "false", 1]),
        (["false"], [False], [True]),
        (["A*"], [field("b,ab")], [field("ba")]),
        (["A", "c!"], [field("a"), field("b,A"), field("b, a "), field("c!")], [field("b"), field("a!"), field(None)]),
        (["a,b"], [field("B,c,A")], [field("a"), field("b,c")]),
        ([""], [field(",")], [field("a"), Decoded(None, lambda _: [])]),
        (["a"], [field("7", implied=("a",))], [field("7", implied=("b",))]),
        (["a"], [field("a!", loose_decode=lambda it: [it.strip("!")])], [field("b", loose_decode=words)]),
    ],
)
def test_a_value_is_denied_by_its_meaning_and_by_its_text(values, denied, others):
    assert [each for each in denied + others if denies(values, each)] == denied


@pytest.mark.parametrize("name", ["policies", "token_policies"])
def test_a_policy_is_allowed_only_by_its_normal_spelling(name):
    assert [each for each in ("a", "A", " a", "a,", "*", 5) if allows([each], "A", name)] == ["a"]
    assert not parameters_fit({}, {name: ["a"]}, {name.upper(): "b,A"})


@pytest.mark.parametrize(
    ("allowed", "denied", "fits"),
    [
        ({"old": ["a"]}, {}, True),
        ({"old": ["b"]}, {}, False),
        ({"old": ["b"], "older": ["a"]}, {}, True),
        ({"new": ["b"], "old": ["a"]}, {}, False),
        ({"new": ["a"], "old": ["b"]}, {}, True),
        ({"other": []}, {}, False),
        ({"*": []}, {}, True),
        ({}, {"old": []}, False),
        ({}, {"old": ["a"], "new": ["b"]}, False),
        ({}, {"old": [], "new": ["b"]}, True),
        ({"new": []}, {"old": []}, True),
        ({"new": []}, {"new": []}, False),
        ({"old": []}, {"older": []}, False),
    ],
)
def test_a_rule_for_one_name_of_a_field_holds_for_its_other_names(allowed, denied, fits):
    assert parameters_fit(allowed, denied, {"New": field("a", names=("Old", "older"))}) is fits


def test_a_required_field_needs_a_value_under_one_of_its_names():
    enough = [{"x": ""}, {"x": 0}, {"y": field("a", names=("x",))}]
    lacking = [{}, {"x": None}, {"x": field(None)}, {"X": "a"}]

    assert [each for each in enough + lacking if parameters_fit({}, {}, each, ["x"])] == enough


@pytest.mark.parametrize(
    ("allowed", "denied", "in_rule", "fits"),
    [
        ({"y": []}, {}, [], True),
        ({}, {"*": []}, [], True),
        ({"x": ["b"]}, {}, ["name"], False),
        ({}, {"x": ["a"]}, ["name"], False),
        ({}, {"x": []}, ["name"], True),
        ({}, {"x": []}, ["other"], False),
    ],
)
def test_a_value_in_the_path_is_judged_but_is_no_field_of_the_body(allowed, denied, in_rule, fits):
    assert parameters_fit(allowed, denied, {"x": field("a", is_in_path=True, placeholder="name")}, (), in_rule) is fits
    assert not parameters_fit(allowed, denied, {"x": field("a", placeholder="name")}, (), in_rule)


def test_spellings_are_counted_for_each_parameter():
    assert parameters_fit({}, {"ab": ["x"]}, dict.fromkeys(["ab", "aB", "Ab", "AB", "c"], "y"))


@pytest.mark.parametrize("compare", [allows, denies])
@pytest.mark.parametrize("value", ["a" * 8, 2**23, ["aaaa", ["aaaa", None, 0.5]], {"aaaa": "aaaa"}])
def test_the_length_of_a_compared_value_is_limited(compare, value, monkeypatch):
    monkeypatch.setattr(parameter_rules, "FIELDS_BYTES_MAX", 8)

    assert not compare(["x"], value)
    with pytest.raises(InvalidRequest, match="has at most"):
        compare(["x"], [value, "a"])


@pytest.mark.parametrize("more", [{"x": ["a", "b", "c", "d"]}, {"x": "a" * 768}, {"y": "a"}])
def test_the_comparisons_of_a_whole_request_are_limited(more, monkeypatch):
    monkeypatch.setattr(parameter_rules, "COMPARISONS_MAX", 6)
    denied, fields = {"x": ["p*", "*q", "r"], "y": ["p*"]}, {"x": ["a" * 256, "b"]}

    assert parameters_fit({}, denied, fields)
    with pytest.raises(InvalidRequest, match="too many or too long"):
        parameters_fit({}, denied, fields | more)
