"""The entries of an index, in the order of their paths, and how words match them. Pure.

A search finds secrets by their paths, their custom metadata and the names of their keys. The *index* is in memory, and has
one entry for each secret. A word matches any part of a text, regardless of case and of Unicode's equivalent forms, because
both are *folded* first (`fold`).

A token's `Detail` says how much of a secret it may see: nothing, the path, also the custom metadata, or also the keys. An
entry has one folded text with these parts in that order, so what a token may see is always a prefix of the text. For example,
the secret "secret/App" with the metadata owner=Ann and the key "url" has these lines:

    secret/app      up to `path_end`
    owner
    ann             up to `metadata_end`
    url

A search first selects entries by their whole text (`containing`), and then keeps those that match for the token (`showing`).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final
from unicodedata import normalize

import msgspec
from msgspec import Struct

from conclave.sdk.search import Detail, Summary

BLOCK_ENTRIES_MAX: Final = 128
"""A larger block is split. A block is one step of a search: at most about 30 microseconds."""
ENTRY_OVERHEAD_BYTES: Final = 370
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
        keys_until_ns: when its keys expire, and stop matching; 0: never.
        has_data: see `Summary`.
    """

    path: str
    text: str
    path_end: int
    metadata_end: int
    parts: bytes
    keys_until_ns: int
    has_data: bool

    @staticmethod
    def of(mount_path: str, path: str, summary: Summary) -> Entry:
        """Return the entry of a secret."""
        keys = summary.keys
        metadata = summary.custom_metadata
        text = fold(mount_path + path)
        path_end = len(text)
        if metadata:
            text += fold(_SEPARATOR.join(("", *metadata, *metadata.values())))
        whole = text + fold(_SEPARATOR.join(("", *keys)))
        parts = _encode_parts((keys, metadata))
        return Entry(path, whole, path_end, len(text), parts, summary.keys_until_ns, summary.has_data)

    @property
    def size_bytes(self) -> int:
        """Its approximate memory use; its block has a copy of the text."""
        width = 1 if self.text.isascii() else 4  # bytes per character, at most
        return ENTRY_OVERHEAD_BYTES + width * (len(self.path) + 2 * len(self.text)) + len(self.parts)

    def matches(self, words: Sequence[str], detail: Detail, now_ns: int) -> Matches:
        """Return where folded words occur in the parts up to `detail`."""

        def has_word(text: str) -> bool:
            return any(word in text for word in words)

        keys, metadata = _decode_parts(self.parts)
        matching_keys: list[str] = []
        has_expired_keys = 0 < self.keys_until_ns <= now_ns  # 0: they never expire
        if detail is Detail.KEYS and not has_expired_keys:
            matching_keys = sorted(key for key in keys if has_word(fold(key)))
        matching_metadata: dict[str, str] = {}
        if detail >= Detail.METADATA:
            pairs = sorted(metadata.items())
            matching_metadata = {name: text for name, text in pairs if has_word(fold(name + _SEPARATOR + text))}
        return Matches(has_word(self.text[: self.path_end]), matching_keys, matching_metadata)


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
            # `containing` has found the word in the whole text. That is enough unless the entry's keys have expired;
            # then the word must occur before them.
            entries = [
                each
                for each in entries
                if not 0 < each.keys_until_ns <= now_ns or word in each.text[: each.metadata_end]
            ]
    return entries


class Block:
    """Neighbouring entries in the order of their paths."""

    __slots__ = ("_text", "entries")

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = entries
        self._text: bytes | None = None

    def containing(self, words: Sequence[str]) -> list[Entry]:
        """Return the entries with all folded words in any of their parts: a quick selection that ignores policies."""
        if self._text is None:  # Entries are scattered in memory, so one text for all is searched ten times faster.
            self._text = _SEPARATOR.join([each.text for each in self.entries]).encode()
        if not all(word.encode() in self._text for word in words):
            return []
        entries = self.entries
        for word in words:
            entries = [each for each in entries if word in each.text]
        return entries

    def replace(self, path: str, entry: Entry | None) -> int:
        """Set or remove the entry with a path, and return by how many bytes the block has grown."""
        place = bisect_left(self.entries, path, key=path_of)
        is_there = place < len(self.entries) and self.entries[place].path == path
        grown_bytes = -self.entries.pop(place).size_bytes if is_there else 0
        if entry is not None:
            self.entries.insert(place, entry)
            grown_bytes += entry.size_bytes
        self._text = None
        return grown_bytes


class SortedEntries:
    """Entries by path, in blocks, so that a change moves only a few of them.

    Attributes:
        size_bytes: their approximate memory use.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._blocks = [Block([])]
        self._starts = [""]  # the lowest path that belongs to each block

    def replace(self, path: str, entry: Entry | None) -> None:
        """Set the entry with a path, or remove it."""
        number = bisect_right(self._starts, path) - 1
        self.size_bytes += self._blocks[number].replace(path, entry)
        entries = self._blocks[number].entries
        if len(entries) > BLOCK_ENTRIES_MAX:
            half = len(entries) // 2
            self._blocks[number : number + 1] = Block(entries[:half]), Block(entries[half:])
            self._starts.insert(number + 1, entries[half].path)
        elif number and not entries:  # The first block stays even if it is empty, so that every path has a block.
            del self._blocks[number], self._starts[number]

    def containing(self, words: Sequence[str], start: str, prefix: str) -> Iterator[list[Entry]]:
        """Yield the entries with all folded words: one list for each block, which may be empty.

        The caller may change entries between two lists. So the position is kept as a path, not as the number of a block.

        Args:
            words: at least one.
            start: the lowest path.
            prefix: of all paths.
        """
        start = max(start, prefix)
        while start.startswith(prefix):
            following = bisect_right(self._starts, start)
            found = self._blocks[following - 1].containing(words)
            next_start = self._starts[following] if following < len(self._starts) else None
            if found:
                # The entries are sorted, so if the first and the last are in the range, all are.
                are_all_in_range = found[0].path >= start and found[-1].path.startswith(prefix)
                if not are_all_in_range:
                    found = [each for each in found if each.path >= start and each.path.startswith(prefix)]
            yield found
            if next_start is None:
                return
            start = next_start
