"""A table of classes by name that imports each class at its first use, so that a node pays only for what it mounts."""

import pkgutil
from collections.abc import Iterator, Mapping, MutableMapping
from typing import TypeVar

from typing_extensions import override

T = TypeVar("T")


class Registry(MutableMapping[str, type[T]]):
    """Classes by name. Testing for a name and listing the names import nothing.

    Args:
        references: "module:Class" by name, as in an entry point.
    """

    def __init__(self, references: Mapping[str, str]) -> None:
        self._entries: dict[str, str | type[T]] = dict(references)

    @override
    def __getitem__(self, name: str) -> type[T]:
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        loaded: type[T] = pkgutil.resolve_name(entry)
        self._entries[name] = loaded
        return loaded

    @override
    def __setitem__(self, name: str, loaded: type[T]) -> None:
        self._entries[name] = loaded

    @override
    def __delitem__(self, name: str) -> None:
        del self._entries[name]

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._entries

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    @override
    def __len__(self) -> int:
        return len(self._entries)
