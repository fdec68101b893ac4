"""Walks through the paths of records in sorted order and in short steps, for reports.

The storage keeps names encrypted and unordered, so a directory has to be read whole before its first name is known. A small
one is read and sorted here; a large one comes from the cache of `storage/barrier/sorted_names.py`. That can take long, so a
walk also yields None after a step without a result. At each yield, the caller can let other requests run.

The storage must be that of a reading transaction. Records may come and go during a walk.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from typing import Final

from conclave.sdk.records import Records
from conclave.storage.barrier.sorted_names import LARGE_NAMES, LargeListing

STEP_NAMES: Final = 16
"""Names of a small directory that one step decrypts."""
PAGE_NAMES: Final = 1024
"""Names taken from the cache at once."""
_PAUSE: Final = ""
"""Stands for a step without a result within a stream of names. It sorts before all names, so `merge` passes it on at once."""


def paths_from(
    storage: Records, directories: Sequence[str], start: str, prefix: str, is_wanted: Callable[[str], bool]
) -> Iterator[str | None]:
    """Yield the paths of the records below some directories, relative to those, and each only once.

    Args:
        start: lower paths are skipped.
        prefix: only paths that start with it are yielded.
        is_wanted: tells whether to open a folder ("a/b/").
    """
    start = max(start, prefix)

    def below(folder: str) -> Iterator[str | None]:
        # A folder on the way to `start` is entered in its middle: for "a/b/c", the folder "a/" begins at the name "b/".
        first = ""
        if start.startswith(folder):
            head, slash, _ = start.removeprefix(folder).partition("/")
            first = head + slash
        runs = [_names_from(storage, directory + folder, first) for directory in directories]
        last = None
        for name in merge(*runs):
            if name in (_PAUSE, last):  # A name repeats if several directories have it.
                yield None
                continue
            last = name
            path = folder + name
            is_folder = name.endswith("/")
            leads_to_prefix = is_folder and prefix.startswith(path)
            if not path.startswith(prefix) and not leads_to_prefix:
                return  # The names are sorted, so no later one has the prefix.
            if not is_folder:
                yield path
            elif is_wanted(path):
                yield None
                yield from below(path)
            else:
                yield None

    return below("")


def _names_from(storage: Records, folder: str, first: str) -> Iterator[str]:
    # Yield the sorted names in one folder from `first` on, with pauses among them. The listings below return only the names
    # after `first`, so that one is looked up by itself.
    if first and storage.exists(folder + first):
        yield first
    if storage.directory.count(folder, limit=LARGE_NAMES) < LARGE_NAMES:
        yield from _few_names(storage, folder, first)
        return
    listing = storage.directory.listing(folder)
    after = first
    assert isinstance(listing, LargeListing), "it has just been counted"
    while True:
        yield _PAUSE
        for _ in listing.steps():
            yield _PAUSE
        page = listing.page(after, PAGE_NAMES)
        yield from page
        if len(page) < PAGE_NAMES:
            return
        after = page[-1]


def _few_names(storage: Records, folder: str, after: str) -> Iterator[str]:
    found, cursor = storage.directory.list_piece(folder, limit=STEP_NAMES)
    while cursor:
        yield _PAUSE
        names, cursor = storage.directory.list_piece(folder, cursor, limit=STEP_NAMES)
        found += names
    yield from sorted(name for name in found if name > after)
