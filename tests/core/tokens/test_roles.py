"""Globs of token roles: `*` for any string, and nothing else; a long list is read once."""

import re

from hypothesis import given
from hypothesis.strategies import lists, text

from conclave.core.tokens.roles import NAMES_MAX, _fits, _parts

SMALL = text("ab*?[", max_size=6)


@given(text("ab?[", max_size=8), lists(SMALL, max_size=4))
def test_a_star_stands_for_any_text_and_nothing_else_has_a_meaning(name: str, globs: list[str]) -> None:
    patterns = [".*".join(map(re.escape, glob.split("*"))) for glob in globs]

    assert _fits(name, globs) is any(re.fullmatch(pattern, name) for pattern in patterns)


def test_a_long_list_of_globs_is_taken_apart_once() -> None:
    globs = [f"team-{number}-*" for number in range(NAMES_MAX)]
    _parts.cache_clear()

    assert not any(_fits(f"policy-{number}", globs) for number in range(256))

    assert _parts.cache_info().misses == 1
