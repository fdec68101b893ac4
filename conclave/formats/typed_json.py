"""Converts between JSON and dataclasses with the standard library alone, because the client conclave.pyz has no msgspec.

Pure. The reader follows the declared type through the text, and leaves only single values to the module `json`. So a field of
the type `Raw` can get its text unchanged.

A type is a dataclass, `list[T]`, `tuple[T, ...]`, `dict[str, T]`, `dict[int, T]`, `T | None`, `str`, `int`, `float`,
`bool`, `datetime`, `Any` or `Raw`. A field's metadata can have its `name` in JSON. Errors never quote the text.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import MISSING, Field, fields, is_dataclass
from datetime import datetime
from types import UnionType
from typing import Any, Final, NoReturn, cast, get_args, get_origin

from conclave.formats.annotations import unaliased

Raw = bytes
"""The unchanged text of a JSON value, so that numbers keep their digits."""


class Mismatch(ValueError):
    """A value does not have its declared type."""


def _reject(_text: str = "") -> NoReturn:
    raise ValueError("it is not JSON")


_VALUES: Final = json.JSONDecoder(parse_constant=_reject)
"""Decodes a value. It rejects `NaN` and `Infinity`, which `json` would accept."""
_ENDS: Final = json.JSONDecoder(parse_int=len, parse_float=len, parse_constant=_reject)
"""Only finds the end of a `Raw` value. Its result is discarded, so `len` stands in for the conversion of numbers."""
_NOT_SPACE: Final = re.compile(r"[^ \t\r\n]")
_NOUNS: Final = {str: "a string", int: "a whole number", float: "a number", bool: "true or false"}


def decode[T](text: str | bytes, as_type: type[T], *, is_strict: bool = False) -> T:
    """Read one document. Unknown fields are ignored, unless it `is_strict`.

    Raises:
        ValueError: it is not JSON, or a `Mismatch`.
        RecursionError: it is nested too deeply.
    """
    reader = _Reader(text if isinstance(text, str) else text.decode(), is_strict=is_strict)
    value = reader.read(unaliased(as_type), "the value")
    if reader.peek():
        _reject()
    return cast("T", value)


def encode(value: Any) -> bytes:
    """Write one document without white space."""
    if isinstance(value, Raw):
        return value
    if is_dataclass(value):
        value = members(value)
    if isinstance(value, dict):
        return b"{%b}" % b",".join(encode(str(name)) + b":" + encode(each) for name, each in value.items())
    if isinstance(value, list | tuple):
        return b"[%b]" % b",".join(map(encode, value))
    return json.dumps(value, ensure_ascii=False).encode()


def members(record: Any) -> dict[str, Any]:
    """Return the fields of a dataclass by their names in JSON.

    A field is left out if it is None. If the class sets `omits_defaults`, a field is instead left out if it has its default.
    """
    omits_defaults = getattr(record, "omits_defaults", False)
    found = {}
    for field in fields(record):
        value = getattr(record, field.name)
        omitted_value = _default(field) if omits_defaults else None
        if value != omitted_value:
            found[_name(field)] = value
    return found


def plain(value: Any) -> Any:
    """Return a value as `json` would read it. Unlike `encode`, this keeps all fields."""
    if is_dataclass(value):
        return {_name(field): plain(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, list | tuple):
        return list(map(plain, value))
    return value.isoformat().replace("+00:00", "Z") if isinstance(value, datetime) else value


def _name(field: Field[Any]) -> str:
    return str(field.metadata.get("name", field.name))


def _default(field: Field[Any]) -> Any:
    return field.default if field.default_factory is MISSING else field.default_factory()


class _Reader:
    """A position in a document."""

    def __init__(self, text: str, *, is_strict: bool) -> None:
        self._text = text
        self._position = 0
        self._is_strict = is_strict

    def peek(self) -> str:
        """Skip white space, and return the next character; "" at the end."""
        found = _NOT_SPACE.search(self._text, self._position)
        self._position = found.start() if found else len(self._text)
        return found[0] if found else ""

    def read(self, kind: Any, name: str) -> Any:
        """Return the next value; `name` is for errors."""
        first = self.peek()
        origin = get_origin(kind)
        inner = get_args(kind)
        if origin is UnionType:  # `T | None`
            is_null = first == "n"
            return self.read(Any if is_null else inner[0], name)
        if origin in (list, tuple):
            return origin(self.read(inner[0], f"an item of {name}") for _ in self._items("[]", name))
        if origin is dict:
            key_type, value_type = inner
            return {
                key_type(self._key()): self.read(value_type, f"an entry of {name}") for _ in self._items("{}", name)
            }
        if is_dataclass(kind):
            return self._record(kind, name)
        return datetime.fromisoformat(self._scalar(str, name)) if kind is datetime else self._scalar(kind, name)

    def _scalar(self, kind: Any, name: str) -> Any:
        start = self._position
        value, self._position = (_ENDS if kind is Raw else _VALUES).raw_decode(self._text, start)
        if kind is Raw:
            return self._text[start : self._position].encode()
        if kind is float and type(value) is int:
            return float(value)
        if kind is not Any and type(value) is not kind:
            raise Mismatch(f"{name} must be {_NOUNS[kind]}")
        if kind is str:
            value.encode()  # This rejects half of a surrogate pair.
        return value

    def _record(self, kind: Any, name: str) -> Any:
        declared = {_name(field): field for field in fields(kind)}
        values = {}
        for _ in self._items("{}", name):
            if (key := self._key()) in declared:
                values[declared[key].name] = self.read(unaliased(declared[key].type), f'"{key}"')
            elif self._is_strict:
                raise Mismatch(f"{name} has an unknown field")
            else:
                self.read(Raw, name)  # This skips the value of the unknown field.
        for key, field in declared.items():
            if field.name not in values and _default(field) is MISSING:
                raise Mismatch(f'{name} lacks "{key}"')
        return kind(**values)

    def _items(self, brackets: str, name: str) -> Iterator[None]:
        """Consume a list or an object, as `brackets` says: "[]" or "{}". Yield before each member, which the caller reads."""
        if not self._take(brackets[0]):
            raise Mismatch(f"{name} must be {'a list' if brackets == '[]' else 'an object'}")
        if self.peek() != brackets[1]:
            yield
            while self._take(","):
                yield
        if not self._take(brackets[1]):
            _reject()

    def _key(self) -> str:
        key: str = self.read(str, "a key")
        return key if self._take(":") else _reject()

    def _take(self, character: str) -> bool:
        is_next = self.peek() == character
        if is_next:
            self._position += 1
        return is_next
