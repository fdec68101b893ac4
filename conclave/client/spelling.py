"""Suggests the name that a user probably meant. Pure."""

from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final
lazy from difflib import get_close_matches

from conclave.formats.text import printable

CHOICES_MAX: Final = 10_000
CHARACTERS_MAX: Final = 256
"""A comparison takes quadratic time, and nobody types a longer name."""
_SIMILARITY_MIN: Final = 0.65
_SIMILAR_CHOICES_MAX: Final = 3


def did_you_mean(word: str, choices: Iterable[str]) -> str:
    """Return a further line for an error message; "" if no choice is near."""
    found = nearest(word, choices)
    return f'\nDid you mean "{printable(found)}"?' if found else ""


def nearest(word: str, choices: Iterable[str]) -> str:
    """Return the most similar other choice, or the only one that starts with the word; "" if there is none."""
    if not 0 < len(word) <= CHARACTERS_MAX:
        return ""
    by_lower = {each.lower(): each for each in islice(choices, CHOICES_MAX) if each != word}
    ranked = _ranked(word, by_lower)
    return by_lower[ranked[0]] if ranked else ""


def _ranked(word: str, choices: Collection[str]) -> list[str]:
    """Return the lower-case choices that a word may mean, the most probable first."""
    lower = word.lower()
    similar = get_close_matches(lower, choices, _SIMILAR_CHOICES_MAX, _SIMILARITY_MIN)
    # Swapped letters give an anagram. In a short word, they can make the similarity too low: "vk" for "kv".
    anagrams = [each for each in choices if len(each) == len(word) and sorted(each) == sorted(lower)]
    similar_anagrams = [each for each in similar if each in anagrams]
    if similar_anagrams:
        return similar_anagrams
    if similar:
        return similar
    if anagrams:
        return anagrams
    completions = [each for each in choices if each.startswith(lower)]
    return completions if len(completions) == 1 else []
