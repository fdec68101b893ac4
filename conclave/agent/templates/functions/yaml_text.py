"""YAML with the key order and the numbers of Go's yaml.v2."""

import re
from collections.abc import Iterator
from typing import Any

import yaml

from conclave.formats.documents.yaml_text import yaml_document
from conclave.formats.gotemplate.values import Number, Record, printed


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
    if isinstance(mapping, Record):
        return ((key.lower(), value) for key, value in mapping.items())
    return ((key, mapping[key]) for key in sorted(mapping, key=_natural))


def _leaf(value: Any) -> str:
    if isinstance(value, Number):
        value = int(value) if value.lstrip("-").isdecimal() else float(value)
    return "null" if value is None else printed(value)


def _natural(key: object) -> list[tuple[int, int]]:
    """Order punctuation before numbers, numbers by value, and letters last."""
    parts = re.findall(r"\d+|\D", str(key))
    return [(1, int(part)) if part.isdecimal() else (2 * part.isalpha(), ord(part)) for part in parts]
