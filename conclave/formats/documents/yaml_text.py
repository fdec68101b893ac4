"""Writes YAML as Go's library yaml.v2 does, because scripts compare the output.

That library and PyYAML both lay out their lines as libyaml does, but they quote different strings. So this module does not
call `yaml.dump`. It chooses the style of each string itself, and passes a stream of *events* to PyYAML's emitter.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import yaml

from conclave.formats.documents.json_text import scalar

type Entries = Callable[[dict[Any, Any]], Iterable[tuple[Any, Any]]]
type Leaf = Callable[[Any], str]

_UNLIMITED: Final = 2**31 - 1
# An event's `implicit`: the emitter omits a scalar's tag, both if it writes the scalar without quotes and with them.
_WITHOUT_TAG: Final = (True, True)
# Unquoted strings that YAML 1.1 would read as another type. The lines match: null, booleans and the merge key; integers and
# numbers in base 60; floats; infinity and NaN; dates. The last `?` adds the empty string, which would be read as null.
_RESOLVES: Final = re.compile(
    r"""(~|null|Null|NULL|y|Y|yes|Yes|YES|n|N|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF|<<
    |[-+]?(0b[01_]+|0o?[0-7_]+|0x[0-9a-fA-F_]+|[0-9][0-9_]*(:[0-5]?[0-9])*(\.[0-9_]*)?|[0-9][0-9_]*)
    |[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?
    |[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)
    |\d{4}-\d\d?-\d\d?([Tt\ ].*)?)?""",
    re.VERBOSE,
)


def yaml_document(
    value: Any,
    *,
    entries: Entries = lambda mapping: sorted(mapping.items()),
    leaf: Leaf = lambda value: scalar(value, none="null"),
    columns_max: int = _UNLIMITED,
) -> str:
    """Write a block-style document without a newline at its end.

    Args:
        entries: returns the keys and values of a map, in their order.
        leaf: returns the text of a value that is no map, list or string.
        columns_max: longer lines are folded.
    """
    events = [
        yaml.StreamStartEvent(),
        yaml.DocumentStartEvent(),
        *_events(value, entries, leaf),
        yaml.DocumentEndEvent(),
        yaml.StreamEndEvent(),
    ]
    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)  # The zip application conclave.pyz lacks the compiled one.
    text: str = yaml.emit(events, Dumper=dumper, allow_unicode=True, width=columns_max)
    # The emitter marks the end of a document with "..." after some strings.
    return text.removesuffix("\n...\n") if text.endswith("\n...\n") else text.removesuffix("\n")


def _events(value: Any, entries: Entries, leaf: Leaf) -> Iterator[object]:
    if isinstance(value, dict):
        yield yaml.MappingStartEvent(anchor=None, tag=None, implicit=True)
        for key, item in entries(value):
            yield from _events(key, entries, leaf)
            yield from _events(item, entries, leaf)
        yield yaml.MappingEndEvent()
    elif isinstance(value, list | tuple):
        yield yaml.SequenceStartEvent(anchor=None, tag=None, implicit=True)
        for item in value:
            yield from _events(item, entries, leaf)
        yield yaml.SequenceEndEvent()
    elif type(value) is str:  # not `isinstance`: the numbers of a template are a subclass of `str`, and get no quotes
        valid = value.encode(errors="replace").decode()  # JSON can hold half of a surrogate pair.
        yield yaml.ScalarEvent(anchor=None, tag=None, implicit=_WITHOUT_TAG, value=valid, style=_style(valid))
    else:
        yield yaml.ScalarEvent(anchor=None, tag=None, implicit=_WITHOUT_TAG, value=leaf(value))


def _style(text: str) -> str | None:
    """Return the style that Go chooses; None leaves the choice between no quotes and single ones to the emitter."""
    if "\n" in text:
        return "|"
    return '"' if _RESOLVES.fullmatch(text) or not text.isprintable() else None
