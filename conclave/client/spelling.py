"""Suggests the name that a user probably meant. Pure."""

from collections.abc import Iterable
from itertools import islice
from typing import Final
lazy from difflib import get_close_matches

from conclave.formats.text import printable

CHOICES_MAX: Final = 10_000
CHARACTERS_MAX: Final = 256
"""A comparison takes quadratic time, and nobody types a longer name."""
_SIMILARITY_MIN: Final = 0.65


def did_you_mean(word: str, choices: Iterable[str]) -> str:
    """Return a further line for an error message; "" if no choice is near."""
    found = nearest(word, choices)
    return f'\nDid you mean "{printable(found)}"?' if found else ""


def nearest(word: str, choices: Iterable[str]) -> str:
    """Return the most similar other choice, or the only one that starts with the word; "" if there is none."""
    if not 0 < len(word) <= CHARACTERS_MAX:
        return ""
    by_lower = {each.lower(): each for each in islice(choices, CHOICES_MAX) if each != word}
    near = get_close_matches(word.lower(), by_lower, 3, _SIMILARITY_MIN)
    swapped = [each for each in by_lower if len(each) == len(word) and sorted(each) == sorted(word.lower())]
    longer = [each for each in by_lower if each.startswith(word.lower())]
    found = [each for each in near if each in swapped] or near or swapped or (longer if len(longer) == 1 else [])
    return by_lower[found[0]] if found else ""
