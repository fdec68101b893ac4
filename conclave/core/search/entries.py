"""The entries of an index, in the order of their paths, and how words match them. Pure.

A word matches any part of a text, regardless of case and of Unicode's equivalent forms. An entry has one folded text for all
of its parts, in the order of `Detail`. So the part that a token may see is always a prefix of that text.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final
from unicodedata import normalize

import msgspec
from msgspec import Struct

from conclave.sdk.search import Detail, Summary

BLOCK_ENTRIES_MAX: Final = 512
"""A larger block is split. A search looks at one block in about 50 microseconds."""
ENTRY_OVERHEAD_BYTES: Final = 400
"""The memory of an entry's objects and of its storage key, besides its texts."""

_SEPARATOR: Final = "\n"
"""No word contains white space, so none matches across it."""
_encode_parts = msgspec.msgpack.Encoder().encode
_decode_parts = msgspec.msgpack.Decoder(tuple[list[str], dict[str, str]]).decode
path_of: Final = attrgetter("path")


def fold(text: str) -> str:
    """Return a text in the form in which it is compared: Unicode's NFKC with case folding, and "İ" as "i"."""
    if text.isascii():
        return text.lower()
    return normalize("NFKC", normalize("NFKC", text).casefold()).replace("i\u0307", "i")


class Matches(Struct, frozen=True):
    """The parts of a secret that contain at least one of the words."""

    path: bool
    keys: list[str]
    custom_metadata: dict[str, str]


class Entry(Struct, frozen=True, gc=False):
    """One secret in an index.

    Attributes:
        path: relative to its mount.
        text: the mount with the path, the custom metadata, and the keys; folded.
        path_end, metadata_end: where these parts of `text` end.
        parts: the keys and the custom metadata as they were written, encoded to save memory.
        keys_until_ns, has_data: see `Summary`.
    """

    path: str
    text: str
    path_end: int
    metadata_end: int
    parts: bytes
    keys_until_ns: int
    has_data: bool

    @staticmethod
    def of(mount_path: str, path: str, summary: Summary) -> "Entry":
        """Return the entry of a secret."""
        keys, metadata = summary.keys, summary.custom_metadata
        text = fold(mount_path + path)
        path_end = len(text)
        if metadata:
            text += fold(_SEPARATOR.join(("", *metadata, *metadata.values())))
        whole = text + fold(_SEPARATOR.join(("", *keys)))
        parts = _encode_parts((keys, metadata))
        return Entry(path, whole, path_end, len(text), parts, summary.keys_until_ns, summary.has_data)

    @property
    def size_bytes(self) -> int:
        """Its approximate memory use."""
        width = 1 if self.text.isascii() else 4
        return ENTRY_OVERHEAD_BYTES + width * (len(self.path) + len(self.text)) + len(self.parts)

    def matches(self, words: Sequence[str], detail: Detail, now_ns: int) -> Matches:
        """Return where folded words occur in the parts up to `detail`."""

        def has_word(text: str) -> bool:
            return any(word in text for word in words)

        keys, metadata = _decode_parts(self.parts)
        shows_keys = detail is Detail.KEYS and not 0 < self.keys_until_ns <= now_ns
        items = metadata.items() if detail >= Detail.METADATA else ()
        return Matches(
            has_word(self.text[: self.path_end]),
            sorted(key for key in keys if has_word(fold(key))) if shows_keys else [],
            {name: text for name, text in sorted(items) if has_word(fold(name + _SEPARATOR + text))},
        )


def containing(entries: list[Entry], words: Iterable[str]) -> list[Entry]:
    """Return the entries with all folded words in any of their parts: a quick selection that ignores policies."""
    for word in words:
        entries = [each for each in entries if word in each.text]
    return entries


def showing(entries: list[Entry], words: Iterable[str], detail: Detail, now_ns: int) -> list[Entry]:
    """Return those of the entries from `containing` that have all words in their parts up to `detail`."""
    if detail is Detail.NOTHING:
        return []
    for word in words:
        if detail is Detail.NAME:
            entries = [each for each in entries if word in each.text[: each.path_end]]
        elif detail is Detail.METADATA:
            entries = [each for each in entries if word in each.text[: each.metadata_end]]
        else:
            entries = [
                each
                for each in entries
                if not 0 < each.keys_until_ns <= now_ns or word in each.text[: each.metadata_end]
            ]
    return entries


class SortedEntries:
    """Entries by path, in blocks, so that a change moves only a few of them.

    Attributes:
        size_bytes: their approximate memory use.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._blocks: list[list[Entry]] = [[]]
        self._starts = [""]  # the lowest path that belongs to each block

    def put(self, entry: Entry) -> None:
        """Add an entry, or replace the one with its path."""
        number = bisect_right(self._starts, entry.path) - 1
        block = self._blocks[number]
        place = bisect_left(block, entry.path, key=path_of)
        if place < len(block) and block[place].path == entry.path:
            self.size_bytes -= block.pop(place).size_bytes
        block.insert(place, entry)
        self.size_bytes += entry.size_bytes
        if len(block) > BLOCK_ENTRIES_MAX:
            half = len(block) // 2
            self._blocks[number : number + 1] = block[:half], block[half:]
            self._starts.insert(number + 1, block[half].path)

    def remove(self, path: str) -> None:
        """Remove the entry with a path, if there is one."""
        number = bisect_right(self._starts, path) - 1
        block = self._blocks[number]
        place = bisect_left(block, path, key=path_of)
        if place < len(block) and block[place].path == path:
            self.size_bytes -= block.pop(place).size_bytes
        if number and not block:
            del self._blocks[number], self._starts[number]

    def block_from(self, path: str) -> list[Entry]:
        """Return the next entries from a path on, at most one block; none at the end."""
        number = bisect_right(self._starts, path) - 1
        block = self._blocks[number]
        found = block[bisect_left(block, path, key=path_of) :]
        return found if found or number + 1 == len(self._blocks) else self._blocks[number + 1][:]
