"""Patterns and expressions select events, and the index finds everybody whose pattern matches."""

import random
import re

import pytest

from conclave.core.events.emitting import Event
from conclave.sdk.errors import InvalidRequest
from conclave.system.events.index import PatternIndex
from conclave.system.events.selection import Selection

EVENT = Event("kv-v2/data-write", "secret/data/shop/db.main", mount_path="secret/")


def test_paths_match_like_their_regular_expressions_and_the_index_finds_them():
    chance, index, selections = random.Random(1), PatternIndex(), {}
    for number in range(150):
        head = [chance.choice(["a", "ab", "+"]) for _ in range(chance.randint(0, 3))]
        pattern = "/".join([*head, chance.choice(["a", "+", "*", "a*", "*b", "*/a", "a+"])])
        selections[number] = Selection(["*"], [pattern])
        index.put(number, [pattern], ("kv*",))

    for _ in range(60):
        path = "/".join(chance.choices(["a", "ab", "b", "a+", "+"], k=chance.randint(1, 4)))
        matching = {number for number, each in selections.items() if each.matches(Event("kv", path))}
        assert matching == {
            number for number, each in selections.items() if re.fullmatch(regex_of(each.paths[0]), path)
        }
        assert matching <= index.find(path, "kv")
        assert index.find(path, "lease") == set()

    for number in selections:
        index.discard(number)
    assert (index._root.below, index._root.members) == ({}, {})


def regex_of(pattern):
    return "/".join("[^/]*" if each == "+" else re.escape(each).replace(r"\*", ".*") for each in pattern.split("/"))


@pytest.mark.parametrize(
    ("expression", "holds"),
    [
        ('data_path == secret/data/shop/db.main and operation != "data-write"', False),
        ('data_path==`secret/data/shop/db.main` and operation=="data-write"', True),
        ("event_type == x or event_type == kv-v2/data-write and source_plugin_mount == secret/", True),
        ("(event_type == kv-v2/data-write or event_type == x) and namespace is not empty", False),
        ('not ("shop" in "/data_path")', False),
        ("bank not in data_path and data_path contains shop and namespace is empty", True),
        (r"data_path matches `^bank|^secret/.*/db\.main$`", True),
        ('data_path not matches "^shop"', True),
    ],
)
def test_an_expression_selects_events(expression, holds):
    assert Selection(["*"], expression=expression).matches(EVENT) is holds


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("path == a", 'unknown selector "path"'),
        ("operation = a", "expected ==, !="),
        ("operation ==", "at its end"),
        ('operation == "a', 'before "'),
        ("(operation == a", 'a ")" is missing'),
        ("operation == a b", 'expected "and" or "or" before b'),
        (r'operation == "\q"', "invalid escape"),
        ('operation matches "(a+)+"', "supports only"),
        ("not " * 20 + "operation == a", "nested more than"),
        ("a" * 3000, "more than 2048"),
    ],
    ids=range(10),
)
def test_an_invalid_expression_names_its_fault(expression, message):
    with pytest.raises(InvalidRequest, match=re.escape(message)):
        Selection(["*"], expression=expression)


@pytest.mark.parametrize("paths", [["a/*/+/b"], ["a" * 1025], [str(number) for number in range(257)]], ids=range(3))
def test_invalid_patterns_are_rejected(paths):
    with pytest.raises(InvalidRequest, match="pattern"):
        Selection(["*"], paths)
