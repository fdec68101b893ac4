"""Selectors and rules, from JSON and YAML."""

import pytest

from conclave.sdk.connectors.kubernetes_objects import Rule, read_rules, read_selector


def expression(operator: str, values: str = "[]") -> str:
    return f"matchExpressions: [{{key: a, operator: {operator}, values: {values}}}]"


@pytest.mark.parametrize(
    ("text", "labels", "is_selected"),
    [
        ("{}", {}, True),
        ("matchLabels: {a: b}", {"a": "b", "c": "d"}, True),
        ("matchLabels: {a: b, c: x}", {"a": "b", "c": "d"}, False),
        (expression("In", "[x, b]"), {"a": "b"}, True),
        (expression("In", "[x]"), {}, False),
        (expression("NotIn", "[x]"), {}, True),
        (expression("NotIn", "[x]"), {"a": "x"}, False),
        (expression("NotIn", "[true, 7]"), {"a": "true"}, False),
        (expression("Exists"), {"a": ""}, True),
        (expression("Exists", "null"), {}, False),
        (expression("DoesNotExist"), {"a": ""}, False),
        (expression("DoesNotExist"), {}, True),
        ('{"matchlabels": {"a": "b"}}', {"a": "x"}, False),
        ('{"MatchLabels": {"a": "b"}}', {"a": "b"}, True),
        ('{"matchLabels": {"A": "b"}}', {"a": "b"}, False),
        ("MATCHEXPRESSIONS: [{Key: a, Operator: NotIn, Values: [b]}]", {"a": "b"}, False),
        ("\ufeff  matchLabels:\r\n    a: b\r\n  matchExpressions: []\r\n", {"a": "b"}, True),
    ],
)
def test_all_parts_of_a_selector_must_hold(text: str, labels: dict[str, str], is_selected: bool) -> None:
    assert read_selector(text).matches(labels) is is_selected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("team: blue", "unknown key 'team'"),
        ("matchLabels: {a: b}\nmatchExpression: []", "unknown key 'matchExpression'"),
        ("matchExpressions: [{key: a, operator: NotIn, value: [b]}]", "unknown key 'value'"),
        ("matchLabels: {a: b}\nmatchlabels: {}", "appears twice"),
        ("matchLabels:", "no label and no expression"),
        (expression("NotIn"), "needs values"),
        (expression("In"), "needs values"),
        (expression("Exists", "[b]"), "takes no values"),
        (expression("NotIn", "['b, c']"), "invalid label name or value"),
        (expression("notin", "[b]"), "operator"),
        ("team=blue", "not an object"),
        ("matchLabels: {version: 1.10}", "Expected `str`"),
    ],
)
def test_a_selector_that_could_admit_too_much_is_rejected(text: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        read_selector(text)


@pytest.mark.parametrize(
    "text", ['{"matchLabels":{}}', "matchExpressions: []", "---\n{}", "{} # all", "matchlabels: {}"]
)
def test_an_empty_selector_selects_every_namespace(text: str) -> None:
    assert read_selector(text).matches({"team": "shop"})


def test_rules_are_read_in_any_case_and_from_a_whole_role() -> None:
    parsed = read_rules("kind: Role\nRules: [{Verbs: [get], resourcenames: [a], nonResourceUrls: [/b]}]")

    assert parsed.rules == [Rule(["get"], resource_names=["a"], non_resource_urls=["/b"])]


def test_a_misspelt_restriction_of_a_rule_is_rejected() -> None:
    with pytest.raises(ValueError, match="unknown key 'resourceName'"):
        read_rules("rules: [{verbs: [get], resourceName: [a]}]")
