"""Patterns with `*` as the only wildcard. Pure.

Clients write both the patterns and the strings, so no input may make a match slow. So a pattern is not compiled to a regular
expression, which could backtrack, and a match is one pass over the string.
"""

import re
from typing import Final

_PIECE: Final = re.compile(r"[^*]+")


def matches_glob(pattern: str, text: str) -> bool:
    """Whether a string matches a pattern."""
    # For "a*b*c*d", the text must start with "a" and end with "d". Between those, "b" and then "c" must occur.
    first, star, rest = pattern.partition("*")
    if not star:
        return pattern == text
    middle, _, last = rest.rpartition("*")
    at = len(first)
    end = len(text) - len(last)
    if at > end or not text.startswith(first) or not text.endswith(last):
        return False
    for found in _PIECE.finditer(middle):
        at = text.find(found[0], at, end)  # the earliest place leaves the most room for the other pieces
        if at < 0:
            return False
        at += len(found[0])
    return True
