"""A JSON record of Vault, as Go writes it: any field may be absent or null, durations are nanoseconds, bytes are Base64.

A record remembers which fields were read, so that an import can report the others.
"""

import base64
import datetime as dt
import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from conclave.formats.durations import NANOSECONDS

_ZERO_TIME: Final = "0001-01-01T00:00:00Z"


class Record:
    """A JSON object. A getter returns its type's zero value for an absent field, and raises ValueError for another type."""

    __slots__ = ("_children", "_content", "_read")

    def __init__(self, content: bytes | Mapping[str, Any]) -> None:
        self._content = content
        self._read: set[str] = set()
        self._children: dict[str, Record] = {}

    @property
    def fields(self) -> Mapping[str, Any]:
        """All fields; using this marks none as read. The text is decoded at the first use."""
        if isinstance(self._content, bytes):
            try:
                decoded = msgspec.json.decode(self._content)
            except msgspec.ValidationError:  # a number with thousands of digits
                decoded = json.loads(self._content)
            self._content = _as(dict, decoded, "the record")
        return self._content

    def get(self, name: str) -> Any:
        """Return a field as it is; None if it is absent."""
        self._read.add(name)
        return self.fields.get(name)

    def take(self, *names: str, **renamed: str) -> dict[str, Any]:
        """Return the fields that are present, for `convert_fields`; `new="old"` renames one."""
        stored_names = {name: name for name in names} | renamed
        values = {name: self.get(stored_name) for name, stored_name in stored_names.items()}
        return {name: value for name, value in values.items() if value is not None}

    def ignore(self, *names: str) -> None:
        """Mark fields as read that are dropped on purpose."""
        self._read.update(names)

    def text(self, name: str) -> str:
        return _as(str, self.get(name), name)

    def flag(self, name: str) -> bool:
        return _as(bool, self.get(name), name)

    def integer(self, name: str) -> int:
        return _as(int, self.get(name), name)

    def texts(self, name: str) -> list[str]:
        return [_as(str, each, name) for each in _as(list, self.get(name), name)]

    def text_map(self, name: str) -> dict[str, str]:
        return {key: _as(str, each, name) for key, each in _as(dict, self.get(name), name).items()}

    def data(self, name: str) -> bytes:
        return base64.b64decode(self.text(name), validate=True)

    def seconds(self, name: str) -> int:
        """Return a duration; see `seconds_of`."""
        return seconds_of(self.integer(name))

    def time_ns(self, name: str) -> int:
        """Return a time in nanoseconds since 1970; 0 if it is not set."""
        return time_ns_of(self.text(name))

    def child(self, name: str) -> Record:
        """Return an object within this one; its unread fields count as this record's."""
        if name not in self._children:
            self._children[name] = Record(_as(dict, self.get(name), name))
        return self._children[name]

    def unread(self) -> Iterator[str]:
        """Yield the names of fields that have a value, and were not read."""
        fields = self.fields
        yield from sorted(name for name in fields.keys() - self._read if _has_value(fields[name]))
        for name, child in self._children.items():
            yield from (f"{name}.{each}" for each in child.unread())


def seconds_of(duration_ns: int) -> int:
    """Return a stored duration in seconds; a fraction is rounded up, because 0 often means unlimited."""
    return -(-duration_ns // NANOSECONDS)  # Division rounds down, so dividing the negative rounds up.


def time_ns_of(text: str) -> int:
    """Return a stored time in nanoseconds since 1970; 0 if it is not set."""
    if not text or text.startswith("0001-"):  # Go writes an unset time as the year 1.
        return 0
    # `datetime` keeps only microseconds, so the fraction is parsed apart: "…:05.25+02:00" is "…:05+02:00" and 250,000,000 ns.
    whole, dot, rest = text.partition(".")
    if not dot:
        return _seconds_at(text) * NANOSECONDS
    zone = rest.lstrip("0123456789")
    fraction = rest.removesuffix(zone)
    return _seconds_at(whole + zone) * NANOSECONDS + int(fraction[:9].ljust(9, "0"))


def _seconds_at(text: str) -> int:
    return int(dt.datetime.fromisoformat(text).timestamp())


def _as[T](kind: type[T], value: Any, name: str) -> T:
    if value is None:
        return kind()
    if type(value) is not kind:
        raise ValueError(f"{name} is not of the type {kind.__name__}")
    return value


def _has_value(value: Any) -> bool:
    if isinstance(value, dict):
        return any(map(_has_value, value.values()))
    return bool(value) and value != _ZERO_TIME
