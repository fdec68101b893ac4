"""YAML and JSON give their values, within limits."""

import json

import pytest
import yaml

from conclave.sdk.fields.yaml_text import DEPTH_MAX, read_yaml


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# nothing",
        "rules:\n- apiGroups: ['']\n  verbs: [get, \"list\"]\n",
        "---\na: {b: 1, c: 1.5, d: yes, e: ~, f: '1', g: !!str 2, h: 0x1f}\n",
        "a: |\n  one\n  two\n",
        "\ufeffa: 1\r\nb: 2\r\n",
        "<<: {a: 1, b: 1}\nb: 2",
        '{"a": [1, true, null]}',
        '{"a": [1, ], }',
    ],
)
def test_the_values_are_those_of_the_library(text: str) -> None:
    assert read_yaml(text) == yaml.safe_load(text)


def test_json_may_have_tabs_and_many_values() -> None:
    value = {"values": ["a"] * 7000}

    assert read_yaml("\ufeff" + json.dumps(value, indent="\t")) == value


def test_only_the_length_limits_the_number_of_values() -> None:
    assert read_yaml("[" + "a," * 32_767 + "]") == ["a"] * 32_767


def test_dates_and_endless_numbers_are_texts() -> None:
    assert read_yaml(f"[2026-01-31, {'1:' * 9000}1]") == ["2026-01-31", "1:" * 9000 + "1"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("rules: " + "[" * 5000 + "]" * 5000, "levels"),
        ("[" * 30_000 + "]" * 30_000, "levels"),
        ("[" * (DEPTH_MAX + 1) + "]" * (DEPTH_MAX + 1), "levels"),
        ("- " * 30_000, "levels"),
        ("a: " + "{a: " * 10_000, "levels"),
        ("a" * 70_000, "characters"),
        ("a: &x 1\nb: *x", "anchor"),
        ("---\na\n" * 5000, "one document"),
        ("a: !!python/name:os.getcwd ''", "not YAML"),
        ("a: !!bool maybe", "not YAML"),
        ("[a]: 1", "not YAML"),
        ("a: \ud800", "not YAML"),
        ("a: [", "not YAML"),
    ],
    ids=range(13),
)
def test_a_rejection_names_its_cause(text: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        read_yaml(text)
