"""Listings of a directory whose names are percent-encoded, as those of policies and quotas are.

A listing is sorted by the decoded names, but storage sorts the encoded ones: there, an escape precedes every other character.
For example, "a-b" is listed before "a/b", but the stored "a%2Fb" sorts before "a-b".

A small directory is simply decoded and sorted. For a large one, a page must cost only as much as its size. The two orders
agree within a range of names that has no further escapes. So `_Merge` keeps a heap of ranges, ordered by the lowest decoded
name that each may have. If the first name of the lowest range has no further escape, it is the next name. Otherwise the range
is split: the names that start with "a%2F" become a range of their own, and the names after them another one.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from heapq import heappop, heappush
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote, unquote_to_bytes

from conclave.sdk.cooperative import cooperatively
from conclave.sdk.listing import VISITED_AT_ONCE, Page
from conclave.sdk.records import Records
from conclave.storage.barrier.sorted_names import LargeListing

_ESCAPE_CHARACTERS: Final = 3  # as in "%2F"
_AFTER_ESCAPES: Final = "&"
"""The character after "%". With a prefix before it, it sorts after all names that continue that prefix with an escape."""
_FIRST_PLAIN: Final = b"-"
"""The lowest character that is stored without an escape."""
_LAST: Final = "\x7f"
"""Higher than every stored character. With a prefix before it, it sorts after all names with that prefix."""


async def read_encoded_page[T](
    storage: Records, page: Page, read: Callable[[str], T | None], prefix: str = ""
) -> dict[str, T]:
    """Return a page of the decoded names that continue `prefix`, as `sdk.listing.read_page` does."""
    found: dict[str, T] = {}
    async for name in _names(storage, max(page.after, prefix)):
        if not name.startswith(prefix):
            break
        if (result := read(name)) is not None:
            found[name] = result
            if len(found) == page.limit:
                break
    return found


async def _names(storage: Records, after: str) -> AsyncIterator[str]:
    listing = storage.directory.listing("")
    if isinstance(listing, LargeListing):
        await listing.page_in_steps("", 1)  # This loads the names without blocking, so that `_Merge` need not wait.
        names = _Merge(listing).after(after)
    else:
        decoded = (unquote(name) for name in listing if not name.endswith("/"))
        names = iter(sorted(name for name in decoded if name > after))
    async for name in cooperatively(names, VISITED_AT_ONCE):
        if name:  # An empty one only lets other requests run.
            yield name


class _Range(NamedTuple):
    """The encoded names from `first` up to `end`, which share their first `shared` characters."""

    bound: bytes  # No decoded name is lower. The heap is ordered by this field.
    first: str  # a stored name
    end: str  # exclusive
    # Escapes in the shared characters are the same in all names, and so do not affect their order.
    shared: int


class _Merge:
    def __init__(self, listing: LargeListing) -> None:
        self._listing = listing
        self._ranges: list[_Range] = []

    def after(self, after: str) -> Iterator[str]:
        """Yield the decoded names after one, in order. A step that finds no name yields "", so that the caller can pause."""
        start = ""  # the encoded form of the bytes of `after` that the loop has passed
        # A later name shares a prefix with `after`, and then has a higher byte: either escaped or plain. So each prefix gives
        # two ranges. The `else` adds the names that continue the whole of `after`. For the "/" (%2F) of "a/b", they are:
        #
        #     a higher escape        after all of "a%2F…", and before "a&"     has "a%3Ax", which is "a:x"
        #     a higher plain byte    after all of "a/…", to the end of "a…"    has "a0" and "ab", but not "a-b"
        for byte in after.encode(errors="surrogatepass"):
            higher_escapes_after = f"{start}%{byte:02X}{_LAST}"
            # For a low byte such as a space, `max` keeps the escapes out of the plain range.
            higher_plain_after = start + max(chr(byte), _AFTER_ESCAPES) + _LAST
            self._add(after=higher_escapes_after, end=start + _AFTER_ESCAPES, shared=len(start))
            self._add(after=higher_plain_after, end=start + _LAST, shared=len(start))
            start += quote_from_bytes(bytes([byte]), safe="")
            if not self._next(start).startswith(start):  # No stored name continues this prefix.
                break
            yield ""
        else:
            self._add(after=start, end=start + _LAST, shared=len(start))
        while self._ranges:
            yield self._take()

    def _take(self) -> str:
        """Return the first name of the lowest range; "" if that is a subdirectory, or if the range had to be split."""
        _, first, end, shared = heappop(self._ranges)
        escape = first.find("%", shared)
        if escape < 0:
            self._add(after=first, end=end, shared=shared)
            return "" if first.endswith("/") else unquote(first)
        start = first[: escape + _ESCAPE_CHARACTERS]
        self._push(first, end=start + _LAST, shared=len(start))  # the names with this escape
        self._add(after=start + _LAST, end=end, shared=shared)  # the rest of the range
        return ""

    def _add(self, after: str, end: str, shared: int) -> None:
        """Add the range of the stored names between `after` and `end`, both exclusive, unless it is empty."""
        first = self._next(after)
        if first and first < end:
            self._push(first, end, shared)

    def _push(self, first: str, end: str, shared: int) -> None:
        escape = first.find("%", shared)
        bound = unquote_to_bytes(first if escape < 0 else first[: escape + _ESCAPE_CHARACTERS])
        if escape >= 0:
            # A later name in the range may have a plain character here, which can be lower than the escaped one.
            # If "a%3Ax" ("a:x") is first, "a-b" may follow it. So the bound is "a-" instead of "a:".
            bound = bound[:-1] + min(bound[-1:], _FIRST_PLAIN)
        heappush(self._ranges, _Range(bound, first, end, shared))

    def _next(self, after: str) -> str:
        """Return the first stored name after a text; "" if there is none."""
        return "".join(self._listing.page(after, 1))
