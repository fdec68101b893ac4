"""Only `*` is special."""

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis.strategies import text

from conclave.formats.globs import matches_glob


@pytest.mark.parametrize(
    ("pattern", "text"),
    [("a", "a"), ("*", ""), ("a*c", "abbc"), ("*b*", "abc"), ("a?[b]", "a?[b]"), ("a[!b]*", "a[!b]\n"), ("**", "x")],
)
def test_a_star_stands_for_anything(pattern: str, text: str) -> None:
    assert matches_glob(pattern, text)


@pytest.mark.parametrize(
    ("pattern", "text"), [("a", "A"), ("a", "ab"), ("", "a"), ("a?", "ab"), ("[ab]", "a"), ("a*a", "a")]
)
def test_every_other_character_stands_for_itself(pattern: str, text: str) -> None:
    assert not matches_glob(pattern, text)


@given(text("ab*", max_size=8), text("ab*", max_size=8))
def test_the_result_is_that_of_the_standard_library(pattern: str, name: str) -> None:
    assert matches_glob(pattern, name) == fnmatchcase(name, pattern)


def test_a_pattern_may_have_very_many_stars() -> None:
    assert not matches_glob("*a" * 200_000 + "*b*", "a" * 1000)
