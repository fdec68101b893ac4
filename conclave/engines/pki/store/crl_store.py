"""The CRL store of an authority: its CRL entries in the order of their revocation, and its published CRLs.

A CRL is a signed list of revoked certificates; `crl.py` builds them. An *authority* is the issuers with one subject and key.
Each revocation adds one *entry*, at the next *position*. A *full* CRL has all entries, and a *delta* CRL only those since a
full one. Both omit the certificates that expired before the *cutoff*.

    ledgers/<authority>/state        a `CrlState`
    ledgers/<authority>/pages/<n>    the encoded entries of 128 consecutive positions
    ledgers/<authority>/full, delta  a `Published` CRL

A published CRL holds no copy of its entries, only a `Selection` of them and the signed bytes around them. So publishing
writes about a kilobyte to the log, whatever the size of the CRL.

Invariant: the entries of a published selection never change. New entries get later positions, and `tidy` removes
an entry only after CRLs with a later cutoff are published.
"""

import asyncio
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.sdk import Storage

PAGE_ENTRIES: Final = 128
"""A revocation rewrites one page, 6 KiB at most."""
SMALL_PAGES_MAX: Final = 64
"""The most pages that one atomic step reads, in about 2 ms."""
FULL: Final = "full"
DELTA: Final = "delta"


class CrlState(Struct, array_like=True):
    """The state of an authority's CRLs. New fields go last, with defaults."""

    start: int = 0  # all entries before this position have expired before the cutoff
    end: int = 0  # the position of the next entry
    cutoff: int = 0  # CRLs omit entries that expired before this second
    crl_number: int = 0  # the last one; full and delta CRLs share the sequence (RFC 5280, section 5.2.3)
    revision: int = 0  # grows with each change that needs a new full CRL


class Selection(Struct, frozen=True, array_like=True):
    """The entries from `start` to before `end` that did not expire before `cutoff`."""

    start: int
    end: int
    cutoff: int

    @property
    def pages(self) -> range:
        """The numbers of its pages."""
        end_page = (self.end + PAGE_ENTRIES - 1) // PAGE_ENTRIES  # rounded up
        return range(self.start // PAGE_ENTRIES, end_page)

    @property
    def is_small(self) -> bool:
        """Whether one step can read it."""
        return len(self.pages) <= SMALL_PAGES_MAX


class Published(Struct, array_like=True, dict=True):
    """A signed CRL without its entries. New fields go last, with defaults."""

    number: int
    revision: int  # `CrlState.revision` when it was built
    this_update: int
    next_update: int
    selection: Selection
    before: bytes  # the CRL's DER up to its entries
    after: bytes  # the DER after its entries, with the signature
    entry_bytes: int  # the size of all selected entries together
    entry_count: int = -1  # -1: unknown, because an earlier release has built it

    @cached_property
    def assembled(self) -> dict[str, bytes]:
        """The complete CRL by format, once a client has requested it.

        It is not stored. `CrlStore.published` uses `Storage.recall`, which returns the same cached object while the record
        is unchanged. So later requests find this attribute, and the lock below, again.
        """
        return {}

    @cached_property
    def assembling(self) -> asyncio.Lock:
        """Lets simultaneous downloads share one copy."""
        return asyncio.Lock()


class Entries(NamedTuple):
    """Encoded entries of a CRL."""

    content: bytes
    entry_count: int


class _Page(Struct, array_like=True):
    entries: list[tuple[int, int, bytes]] = []  # position, expiry, DER


class CrlStore:
    """The records of one authority."""

    def __init__(self, storage: Storage, authority: str) -> None:
        self._storage = storage
        self._directory = f"ledgers/{authority}"

    def state(self) -> CrlState:
        """Return a copy of the state."""
        return self._storage.get(f"{self._directory}/state", CrlState) or CrlState()

    def save(self, state: CrlState) -> None:
        self._storage.put(f"{self._directory}/state", state)

    def published(self, kind: str) -> Published | None:
        """Return the current `FULL` or `DELTA` CRL."""
        return self._storage.recall(f"{self._directory}/{kind}", Published)

    def publish(self, kind: str, crl: Published) -> None:
        """Replace the current `FULL` or `DELTA` CRL."""
        self._storage.put(f"{self._directory}/{kind}", crl)

    def withdraw(self) -> None:
        """Remove the published CRLs."""
        for kind in (FULL, DELTA):
            self._storage.delete(f"{self._directory}/{kind}")

    def append(self, expires_at: int, entry: bytes) -> int:
        """Add an entry, and return its position."""
        state = self.state()
        position = state.end
        path, entries = self._page(position // PAGE_ENTRIES)
        self._storage.put(path, _Page([*entries, (position, expires_at, entry)]))
        state.end += 1
        self.save(state)
        return position

    def remove(self, position: int) -> None:
        """Remove an entry that no published CRL selects."""
        path, entries = self._page(position // PAGE_ENTRIES)
        remaining = [(other, expiry, der) for other, expiry, der in entries if other != position]
        if remaining:
            self._storage.put(path, _Page(remaining))
        else:
            self._storage.delete(path)

    def count(self) -> int:
        """Return the number of entries that the next full CRL will have at most; 0 if that is unknown."""
        full = self.published(FULL)
        if full is None or full.entry_count < 0:
            return 0
        appended_since = self.state().end - full.selection.end
        return full.entry_count + appended_since

    def read(self, selection: Selection) -> Iterator[bytes]:
        """Yield the selected entries of each page."""
        return (page.content for page in self.read_counted(selection))

    def read_counted(self, selection: Selection) -> Iterator[Entries]:
        """Yield the selected entries of each page, with their number."""
        start = selection.start
        end = selection.end
        cutoff = selection.cutoff
        for number in selection.pages:
            _, entries = self._page(number)
            chosen = [der for position, expiry, der in entries if start <= position < end and expiry >= cutoff]
            yield Entries(b"".join(chosen), len(chosen))

    def _page(self, number: int) -> tuple[str, list[tuple[int, int, bytes]]]:
        """Return the storage path of a page, and its entries; a missing page has none."""
        path = f"{self._directory}/pages/{number}"
        return path, (self._storage.get(path, _Page) or _Page()).entries
