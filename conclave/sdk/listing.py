"""Listings: the names in a directory, optionally in pages. Engines respond to LIST and SCAN with them.

`list_names`, `list_described` and `scan_names` respond for a directory of any size, and `names_in` iterates over one. They
work in steps, and other requests run in between. `list_page`, `list_keys` and `list_details` are for short lists.

LIST returns the names in one directory, and SCAN the paths of all records below it. A function with the result
`Response | Later` responds at once if one step is enough, and otherwise returns a coroutine; a handler returns either.

For a small directory, storage returns a list of sorted names. For a large one, it returns a `LargeListing`, which fills a
cache of the sorted names in steps. Either way, the listing of one directory shows one moment. Scans, listings with `select`
and listings of several directories are a consistent snapshot only if a single step is sufficient. They contain every name
that existed throughout, and none that never existed.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from heapq import merge
from itertools import chain, groupby, islice
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Storage
from conclave.sdk.errors import NotFound
from conclave.sdk.records import Records
from conclave.storage.barrier.sorted_names import LargeListing

PIECE_NAMES: Final = 256
"""Names read in one step; reading one for the first time takes about 15 microseconds."""
MERGED_AT_ONCE: Final = 4096
"""Names sorted in one step, or returned without waiting for other requests."""
VISITED_AT_ONCE: Final = 64
"""Names that `names_in` yields in one step; its caller reads a few records for each."""

type _Select = Callable[[str], bool]
type _Show = Callable[[list[str]], Response]


class Page(Struct):
    """A page of a listing."""

    after: Annotated[str, Meta(description="Only names that sort after this one.")] = ""
    limit: Annotated[int, Meta(description="Maximum number of names; unlimited by default.")] = 0


def list_page(storage: Storage, directory: str, page: Page) -> Response:
    """Return the names in a directory, given with or without a trailing slash.

    Raises:
        NotFound: there are none; like Vault, this does not distinguish an empty directory from a missing one.
    """
    return _listed(storage.list(directory.rstrip("/"), after=page.after, limit=_limit_of(page)))


def list_keys(names: Iterable[str], page: Page) -> Response:
    """Respond like `list_page`, with names that are in memory. A page is sorted; a whole listing keeps their order."""
    if page.after or page.limit > 0:
        names = _paged(iter(sorted(names)), page)
    return _listed(list(names))


def list_details(details: Mapping[str, object], page: Page) -> Response:
    """Respond like `list_keys`, with the details of each name in `key_info`."""
    names = list_keys(details, page).data["keys"]
    return Response({"key_info": {name: details[name] for name in names}, "keys": names})


def _listed(names: list[str]) -> Response:
    if not names:
        raise NotFound
    return Response({"keys": names})


def list_names(storage: Storage, directory: str, page: Page, show: _Show = _listed) -> Response | Later:
    """Respond like `list_page`, for a directory of any size; `show` creates the response from the sorted names."""
    return list_merged(storage, [directory], page, show)


async def list_described(
    storage: Storage, directory: str, page: Page, describe: Callable[[str], object | None]
) -> Response:
    """Respond like `list_details`, for a directory of any size. `describe` returns a name's details, or None to omit it."""
    details = await read_page(storage, directory, page, describe)
    return Response({"key_info": details, **_listed(list(details)).data})


async def read_page[T](storage: Storage, directory: str, page: Page, read: Callable[[str], T | None]) -> dict[str, T]:
    """Return a page of a directory's names, in order, each with the result of `read`. Other names are not read.

    `read` returns None to omit a name, for example if its record has just been deleted. Later names then fill the page.
    """
    found: dict[str, T] = {}
    async for name in names_in(storage, directory, after=page.after):
        if (result := read(name)) is not None:
            found[name] = result
            if len(found) == page.limit:
                break
    return found


async def names_in(storage: Storage, directory: str, *, after: str = "") -> AsyncIterator[str]:
    """Iterate over the sorted names in a directory of any size; sub-directories have a trailing slash.

    Other requests run after every few names, so a name's record may be gone when the caller reads it.

    A handler that is an `async def` runs on the leader. So the handler of a read or a list should be an ordinary function
    that returns the coroutine with this loop; then any node can serve it.
    """
    assert isinstance(storage, Records), "engines get this type"
    listing = storage.directory.listing(directory.rstrip("/"))
    while True:
        if isinstance(listing, LargeListing):
            names = await listing.page_in_steps(after, PIECE_NAMES)
        else:
            names = [name for name in listing if name > after]
        async for name in cooperatively(names, VISITED_AT_ONCE):
            yield name
        if len(names) < PIECE_NAMES:
            return
        after = names[-1]


def sorted_pieces(storage: Storage, directory: str, after: str = "") -> Iterator[list[str]]:
    """Yield the names of `names_in` in pieces, for a caller that pauses by itself. Each takes one step, and may be empty."""
    assert isinstance(storage, Records), "engines get this type"
    listing = storage.directory.listing(directory.rstrip("/"))
    if not isinstance(listing, LargeListing):
        yield [name for name in listing if name > after]
        return
    while True:
        for _ in listing.steps():  # These steps fill the cache of sorted names, and have no names for the caller yet.
            yield []
        yield (names := listing.page(after, PIECE_NAMES))
        if len(names) < PIECE_NAMES:
            return
        after = names[-1]


def list_renamed(
    storage: Storage, directories: Iterable[str], page: Page, rename: Callable[[str], str]
) -> Response | Later:
    """Respond like `list_names`, with what `rename` makes of the names of several directories; it returns "" to omit one."""
    pieces = (names for directory in directories for names in _names(storage, directory, is_deep=False))
    return _respond((list(map(rename, names)) for names in pieces), page, _listed)


def list_merged(
    storage: Storage,
    directories: Iterable[str],
    page: Page,
    show: _Show | None = None,
    *,
    is_deep: bool = False,
    select: _Select = bool,
) -> Response | Later:
    """Respond like `list_names`, or with `is_deep` like `scan_names`, with the names of several directories, each once.

    The directories are read one after the other. Only the names that pass `select` are listed; by default, all do.
    """
    directories = list(directories)
    if show is None:
        show = _scanned if is_deep else _listed
    if len(directories) == 1 and not is_deep:
        return _list_one(storage, directories[0], page, show, select)
    pieces = (names for directory in directories for names in _names(storage, directory, is_deep=is_deep))
    return _respond(pieces, page, show, select)


def _list_one(storage: Storage, directory: str, page: Page, show: _Show, select: _Select) -> Response | Later:
    assert isinstance(storage, Records), "engines get this type"
    listing = storage.directory.listing(directory.rstrip("/"))
    limit = _limit_of(page)
    if not isinstance(listing, LargeListing):
        return show([name for name in listing if name > page.after and select(name)][:limit])
    if select is not bool:  # `bool` is the default, which selects every name.
        return _select_later(listing, page, show, select)
    if listing.is_quick(limit, MERGED_AT_ONCE):
        return show(listing.page(page.after, limit))
    return _page_later(listing, page, show)


async def _page_later(listing: LargeListing, page: Page, show: _Show) -> Response:
    return show(await listing.page_in_steps(page.after, _limit_of(page)))


async def _select_later(listing: LargeListing, page: Page, show: _Show, select: _Select) -> Response:
    found: list[str] = []
    after = page.after
    limit = _limit_of(page)
    while True:
        names = await listing.page_in_steps(after, PIECE_NAMES)
        wanted_count = None if limit is None else min(limit - len(found), PIECE_NAMES)
        found += islice(filter(select, names), wanted_count)
        if len(names) < PIECE_NAMES or len(found) == limit:
            return show(found)
        after = names[-1]


def _limit_of(page: Page) -> int | None:
    return page.limit if page.limit > 0 else None


def all_paths(storage: Storage, directory: str) -> Iterator[str]:
    """Yield the paths of the records below a directory, unordered; they are read in pieces, and may be deleted meanwhile."""
    return chain.from_iterable(_names(storage, directory, is_deep=True))


def scan_names(storage: Storage, directory: str, page: Page, show: _Show | None = None) -> Response | Later:
    """Return the paths of all records below a directory, relative to it; `show` as for `list_names`.

    Without records, the response is empty, whereas `list_names` raises `NotFound`.
    """
    return list_merged(storage, [directory], page, show, is_deep=True)


def _scanned(names: list[str]) -> Response:
    return Response({"keys": names} if names else {})


def _names(storage: Storage, directory: str, *, is_deep: bool) -> Iterator[list[str]]:
    """Yield the names in a directory in steps, unordered; with `is_deep`, the paths of all records."""
    assert isinstance(storage, Records), "engines get this type"
    top = directory.rstrip("/")
    if top:
        top += "/"
    # The directories that are still to be read: the path below `top`, and the cursor at which its listing continues.
    walk = [("", b"")]
    while walk:
        below, cursor = walk.pop()
        names, cursor = storage.directory.list_piece(top + below, cursor, limit=PIECE_NAMES)
        if cursor:
            walk.append((below, cursor))
        if is_deep:
            walk.extend((below + name, b"") for name in names if name.endswith("/"))
            names = [below + name for name in names if not name.endswith("/")]
        yield names


def _respond(pieces: Iterator[list[str]], page: Page, show: _Show, select: _Select = bool) -> Response | Later:
    """Respond at once if the unordered pieces have few names. Otherwise, return a coroutine that reads the rest."""
    found: list[str] = []
    looked_at = 0
    for names in pieces:
        found += filter(select, names)
        looked_at += 1 + len(names)  # Reading an empty piece is work, too.
        if looked_at >= PIECE_NAMES:
            return _respond_later(pieces, found, page, show, select)
    return show(list(_paged(iter(sorted(found)), page)))


async def _respond_later(
    pieces: Iterator[list[str]], found: list[str], page: Page, show: _Show, select: _Select
) -> Response:
    """Finish `_respond` with a merge sort, because one sort of all names would block the event loop.

    Each step sorts the names that it has read into a *run*. The runs are then merged, again in steps.
    """
    runs = [sorted(found)]
    found = []
    looked_at = 0
    for names in pieces:
        found += filter(select, names)
        looked_at += 1 + len(names)
        if looked_at >= PIECE_NAMES:
            runs.append(sorted(found))
            found = []
            looked_at = 0
            await asyncio.sleep(0)
    ordered = _paged(merge(*runs, sorted(found)), page)
    listed: list[str] = []
    while piece := list(islice(ordered, MERGED_AT_ONCE)):
        listed += piece
        await asyncio.sleep(0)
    return show(listed)


def _paged(names: Iterator[str], page: Page) -> Iterator[str]:
    """Return a page of sorted names, each once."""
    behind = (name for name, _ in groupby(names) if name > page.after)
    return islice(behind, _limit_of(page))
