"""YAML with the quoting and key order of Go's yaml.v2. Both it and PyYAML lay out their lines as libyaml does."""

import re
from collections.abc import Iterator
from typing import Any

import yaml

from conclave.formats.documents import yaml_document
from conclave.formats.gotemplate.values import Number, Record, printed


def parsed(text: str) -> Any:
    """Return the value of a document.

    Raises:
        ValueError: it is not YAML.
    """
    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError):  # their messages quote the text
        raise ValueError("the string is not valid YAML") from None


def written(value: Any) -> str:
    """Return a document without surrounding white space."""
    events = [
        yaml.StreamStartEvent(),
        yaml.DocumentStartEvent(),
        *_events(value),
        yaml.DocumentEndEvent(),
        yaml.StreamEndEvent(),
    ]
    text: str = yaml.emit(events, Dumper=getattr(yaml, "CSafeDumper", yaml.SafeDumper), allow_unicode=True)
    return text.removesuffix("\n...\n").strip()


def _events(value: Any) -> Iterator[object]:
    if isinstance(value, dict):
        yield yaml.MappingStartEvent(None, None, implicit=True)
        for key in value if isinstance(value, Record) else sorted(value, key=_natural):
            yield _scalar(key.lower() if isinstance(value, Record) else key)
            yield from _events(value[key])
        yield yaml.MappingEndEvent()
    elif isinstance(value, list):
        yield yaml.SequenceStartEvent(None, None, implicit=True)
        for each in value:
            yield from _events(each)
        yield yaml.SequenceEndEvent()
    else:
        yield _scalar(value)


def _scalar(value: Any) -> object:
    style = None
    if isinstance(value, Number):
        value = int(value) if value.lstrip("-").isdecimal() else float(value)
    elif isinstance(value, str):
        style = "|" if "\n" in value else '"' if yaml_document(value).startswith('"') else None
    return yaml.ScalarEvent(None, None, (True, True), "null" if value is None else printed(value), style=style)


def _natural(key: object) -> list[tuple[int, int]]:
    """Order punctuation before numbers, numbers by value, and letters last."""
    parts = re.findall(r"\d+|\D", str(key))
    return [(1, int(part)) if part.isdecimal() else (2 * part.isalpha(), ord(part)) for part in parts]
