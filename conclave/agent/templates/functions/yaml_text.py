"""Reads and writes YAML for the template functions in `documents.py`, with the key order and the numbers of Go's yaml.v2."""

import re
from collections.abc import Iterator
from typing import Any, Final

import yaml

from conclave.formats.documents.yaml_text import yaml_document
from conclave.formats.gotemplate.values import Number, Record, printed

_PUNCTUATION_RANK: Final = 0
_NUMBER_RANK: Final = 1
_LETTER_RANK: Final = 2


def parsed(text: str) -> Any:
    """Return the value of a document.

    Raises:
        ValueError: it is not YAML.
    """
    try:
        return yaml.safe_load(text)
    except yaml.YAMLError, ValueError:  # their messages quote the text
        raise ValueError("the string is not valid YAML") from None


def written(value: Any) -> str:
    """Return a document without surrounding white space."""
    return yaml_document(value, entries=_entries, leaf=_leaf, columns_max=80).strip()


def _entries(mapping: dict[Any, Any]) -> Iterator[tuple[Any, Any]]:
    # A `Record` stands for a Go struct: its fields keep their order, and get lower-case names. A map's keys are sorted.
    if isinstance(mapping, Record):
        return ((key.lower(), value) for key, value in mapping.items())
    return ((key, mapping[key]) for key in sorted(mapping, key=_natural))


def _leaf(value: Any) -> str:
    if isinstance(value, Number):  # a number from a JSON document, which is kept as its text
        value = int(value) if value.lstrip("-").isdecimal() else float(value)
    return "null" if value is None else printed(value)


def _natural(key: object) -> list[tuple[int, int]]:
    """Order punctuation before numbers, numbers by value, and letters last."""
    # A part is a run of digits, or one other character. So "a2" comes before "a10".
    order: list[tuple[int, int]] = []
    for part in re.findall(r"\d+|\D", str(key)):
        if part.isdecimal():
            order.append((_NUMBER_RANK, int(part)))
        elif part.isalpha():
            order.append((_LETTER_RANK, ord(part)))
        else:
            order.append((_PUNCTUATION_RANK, ord(part)))
    return order
