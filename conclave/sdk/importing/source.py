"""What an import reads: the decrypted records of a snapshot of Vault or OpenBao, by their paths in its storage."""

from collections.abc import Iterator
from typing import Final, Protocol

from conclave.sdk.importing.record import Record

LAST: Final = "\U0010ffff"
"""Sorts after the characters of every path. So a scan from `prefix + LAST` skips all paths with that prefix."""


class SortedRecords(Protocol):
    def get(self, path: str) -> bytes | None:
        """Return a record's value."""

    def scan(self, start: str) -> Iterator[tuple[str, bytes]]:
        """Yield the records from a path on, in order."""


class Source:
    """The records below a prefix; paths are relative to it. Nothing is held in memory."""

    __slots__ = ("_prefix", "_records")

    def __init__(self, records: SortedRecords, prefix: str = "") -> None:
        self._records = records
        self._prefix = prefix

    def below(self, prefix: str) -> Source:
        return Source(self._records, self._prefix + prefix)

    def get(self, path: str) -> bytes | None:
        return self._records.get(self._prefix + path)

    def record(self, path: str) -> Record | None:
        """Return a JSON record."""
        value = self.get(path)
        return None if value is None else Record(value)

    def items(self, prefix: str = "", *, start: str = "") -> Iterator[tuple[str, bytes]]:
        """Yield the rest of the path and the value of each record below a prefix, at any depth, in order.

        `start` is such a rest of a path. The records before it are skipped.
        """
        whole = self._prefix + prefix
        for path, value in self._records.scan(whole + start):
            if not path.startswith(whole):
                return
            yield path[len(whole) :], value

    def records(self, prefix: str = "") -> Iterator[tuple[str, Record]]:
        """Yield the JSON records below a prefix, like `items`."""
        return ((name, Record(value)) for name, value in self.items(prefix))

    def names(self, directory: str = "") -> Iterator[str]:
        """Yield the names in a directory; sub-directories have a trailing slash."""
        start = ""
        while found := next(self.items(directory, start=start), None):
            path, _value = found
            name, slash, _ = path.partition("/")
            yield name + slash
            # Continue after the whole sub-directory, or at the first possible path after this record.
            start = name + (slash + LAST if slash else "\0")

    def other_items(self, known: tuple[str, ...]) -> Iterator[tuple[str, bytes]]:
        """Yield the records whose paths start with none of the known prefixes. The known ones are not read."""
        records = self.items()
        while found := next(records, None):
            path, _value = found
            if path.startswith(known):
                prefix = next(each for each in known if path.startswith(each))
                records = self.items(start=prefix + LAST)
            else:
                yield found

    def other_paths(self, known: tuple[str, ...]) -> Iterator[str]:
        """Yield the paths of `other_items`."""
        return (path for path, _ in self.other_items(known))
