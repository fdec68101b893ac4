"""Copies of a record that fill its directory, made without knowing its type.

`growth.py` checks that the work of a request does not grow with the data, so it needs large directories of any engine. The
copies are made from the bytes of an existing record, so no index learns of them.

A copy's name has the length and the alphabet of the original's name, so that it passes as an id, and sorts after the
original. If the record contains its own name, the copy's record gets the new name in that place.
"""

import string
from collections.abc import Iterator
from itertools import count
from typing import Final

from conclave.storage.barrier.tree import Directory

EXAMPLE: Final = "example"
"""The name for records and placeholders without a better one."""
_COUNTED_CHARACTERS_MIN: Final = 4
"""A name with fewer letters and digits is extended by zeros, so that there are enough names to count through."""
_ALPHABETS: Final = (
    string.digits + "abcdef",
    string.digits + string.ascii_lowercase,
    string.digits + string.ascii_uppercase + string.ascii_lowercase,
)


def copies_in(top: Directory, path: str) -> Iterator[tuple[str, bytes]]:
    """Yield path and value of ever more copies of a directory's last record. An empty directory gets empty records.

    `path` is the directory's path below `top`. If it has only sub-directories, the last one is copied, with one record.
    """
    name, rest = _original(top, path)
    value = top.get(path + name + rest) or b""
    for new in _names_after(name):
        copied_value = value
        if len(new) == len(name):  # msgpack stores the length of a string, so another length would corrupt the record.
            copied_value = value.replace(name.encode(), new.encode(), 1)
        yield path + new + rest, copied_value


def _original(top: Directory, path: str) -> tuple[str, str]:
    """Return the name to copy, and for a sub-directory the rest of the path to a record."""
    names = top.list(path) or [EXAMPLE]
    if records := [name for name in names if not name.endswith("/")]:
        return records[-1], ""
    directory = names[-1]
    inner_name, inner_rest = _original(top, path + directory)
    return directory.removesuffix("/"), f"/{inner_name}{inner_rest}"


def _names_after(name: str) -> Iterator[str]:
    """Count upwards in the letters and digits before the first dot.

    They are the digits of a number, in the smallest of `_ALPHABETS` that has them all. All other characters stay. So
    "a0-9e.json" is hexadecimal, and is followed by "a0-9f.json" and "a0-a0.json".
    """
    stem, dot, suffix = name.partition(".")
    alphanumeric = _ALPHABETS[-1]
    if sum(character in alphanumeric for character in stem) < _COUNTED_CHARACTERS_MIN:
        stem += "0" * _COUNTED_CHARACTERS_MIN
    places = [place for place, character in enumerate(stem) if character in alphanumeric]
    used = {stem[place] for place in places}
    alphabet = next(candidate for candidate in _ALPHABETS if used.issubset(candidate))
    for number in count(1):
        characters = list(stem)
        carry = number  # Add `number` to the stem, digit by digit from the right.
        for place in reversed(places):
            carry, digit = divmod(carry + alphabet.index(stem[place]), len(alphabet))
            characters[place] = alphabet[digit]
            if not carry:
                break
        yield "".join(characters) + dot + suffix
