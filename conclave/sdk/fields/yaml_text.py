"""YAML or JSON in a request's field, read once and with limits. Long YAML takes 100 ms, so read it in a thread.

JSON is tried first; its parser is many times faster. YAML is built from the parser's events, so that the work stops at the
first limit. Anchors are rejected: they can turn a small document into an enormous value.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

import msgspec
lazy import yaml

from conclave.formats.text import plain_lines

TEXT_CHARACTERS_MAX: Final = 65_536
DEPTH_MAX: Final = 32
"""Rules and selectors of Kubernetes have four levels."""
_TYPED_CHARACTERS_MAX: Final = 64
"""A longer scalar is a string. Converting a long number takes quadratic time."""
_TAGS: Final = "tag:yaml.org,2002:"
_TYPED: Final = frozenset(_TAGS + name for name in ("null", "bool", "int", "float"))
_TOO_DEEP: Final = f"the text has more than {DEPTH_MAX} levels"
_NOT_YAML: Final = "the text is not YAML"


def read_yaml(text: str) -> Any:
    """Parse YAML or JSON into the values of JSON; a date stays a string.

    Raises:
        ValueError: it is invalid, exceeds a limit, or has anchors.
    """
    if len(text) > TEXT_CHARACTERS_MAX:
        raise ValueError(f"the text has more than {TEXT_CHARACTERS_MAX} characters")
    text = plain_lines(text)
    try:
        value = msgspec.json.decode(text)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except ValueError:
        return _from_yaml(text)
    _check_depth(value)
    return value


def _check_depth(value: Any) -> None:
    level = [value]
    for _ in range(DEPTH_MAX + 1):  # The additional round sees the members of the deepest allowed collections.
        collections = [each for each in level if type(each) in (dict, list)]
        if not collections:
            return
        level = []
        for collection in collections:
            level.extend(collection.values() if type(collection) is dict else collection)
    raise ValueError(_TOO_DEEP)


def _from_yaml(text: str) -> Any:
    try:
        loader_class = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # The C parser exists only with libyaml.
        loader = loader_class(text)
        # A second document is an error, so there is no need to read a third.
        documents = list(islice(_Builder(yaml, loader).documents(), 2))
    except (yaml.YAMLError, UnicodeError, LookupError, TypeError) as error:  # also a wrong tag, a list as a key
        is_deep = "nesting depth" in str(error)  # libyaml reads ahead, and has its own limit
        raise ValueError(_TOO_DEEP if is_deep else _NOT_YAML) from None
    if len(documents) > 1:
        raise ValueError("the text has more than one document")
    return documents[0] if documents else None


class _Builder:
    """Builds values from the parser's events."""

    def __init__(self, yaml: Any, loader: Any) -> None:
        self._yaml = yaml
        self._loader = loader

    def documents(self) -> Iterator[Any]:
        while (event := self._loader.get_event()) is not None:
            if isinstance(event, self._yaml.NodeEvent):
                yield self._value(event, 1)

    def _value(self, event: Any, depth: int) -> Any:
        if event.anchor is not None:
            raise ValueError("the text has an anchor")
        if isinstance(event, self._yaml.ScalarEvent):
            return self._scalar(event)
        if depth > DEPTH_MAX:
            raise ValueError(_TOO_DEEP)
        # A tag names a type, as in `!!int`. None and "!" name no particular one.
        if event.tag not in (None, "!", _TAGS + "seq", _TAGS + "map"):
            raise ValueError(_NOT_YAML)
        members = []
        while not isinstance(inner := self._loader.get_event(), self._yaml.CollectionEndEvent):
            members.append(self._value(inner, depth + 1))
        if isinstance(event, self._yaml.SequenceStartEvent):
            return members
        keys, values = members[::2], members[1::2]  # They alternate in the events of a mapping.
        mapping = dict(zip(keys, values, strict=True))
        # YAML's merge key "<<" has a mapping as its value, whose entries apply unless this mapping has their keys itself.
        merged = mapping.pop("<<", {})
        return {**merged, **mapping}

    def _scalar(self, event: Any) -> Any:
        if event.tag not in (None, "!", _TAGS + "str", *_TYPED):
            raise ValueError(_NOT_YAML)
        if len(event.value) > _TYPED_CHARACTERS_MAX:
            return event.value
        # Without a tag, the loader derives the type from the text. Types that JSON lacks, such as dates, stay strings.
        tag = event.tag or self._loader.resolve(self._yaml.ScalarNode, event.value, event.implicit)
        if tag not in _TYPED:
            return event.value
        return self._loader.yaml_constructors[tag](self._loader, self._yaml.ScalarNode(tag, event.value))
