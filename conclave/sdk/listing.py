"""Listings: the names in a directory, optionally in pages. Engines respond to LIST and SCAN with them.

`list_page` is for directories that stay small. Directories without a limit are listed by `list_names` and `scan_names` in
steps, and other requests run in between. Such a listing contains every name that existed throughout, and none that
never existed; it is a consistent snapshot only if a single step is sufficient. The pages of a large directory come from a
cache of its sorted names.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, groupby, islice
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct

from conclave.sdk.engine import Later, Response, Storage
from conclave.sdk.errors import NotFound
from conclave.sdk.records import Records

PIECE_NAMES: Final = 256
"""Names read in one step; reading one for the first time takes about 15 microseconds."""
MERGED_AT_ONCE: Final = 4096
"""Names sorted in one step."""

_Select: TypeAlias = Callable[[str], bool]


class Page(Struct):
    """A page of a listing."""

    after: Annotated[str, Meta(description="Only names after this one.")] = ""
    limit: Annotated[int, Meta(description="Maximum number of names; unlimited by default.")] = 0


def list_page(storage: Storage, directory: str, page: Page) -> Response:
    """Return the names in a directory, given with or without a trailing slash.

    Raises:
        NotFound: there are none; like Vault, this does not distinguish an empty directory from a missing one.
    """
    return _listed(storage.list(directory.rstrip("/"), after=page.after, limit=page.limit if page.limit > 0 else None))


def _listed(names: list[str]) -> Response:
    if not names:
        raise NotFound
    return Response({"keys": names})


def list_names(
    storage: Storage, directory: str, page: Page, show: Callable[[list[str]], Response] = _listed
) -> Response | Later:
    """Respond like `list_page`, for a directory of any size; `show` creates the response from the sorted names."""
    return list_merged(storage, [directory], page, show)


def list_selected(storage: Storage, directories: Iterable[str], page: Page, select: _Select) -> Response | Later:
    """Respond like `list_names`, with the selected names of several directories."""
    return list_merged(storage, directories, page, select=select)


def list_merged(
    storage: Storage,
    directories: Iterable[str],
    page: Page,
    show: Callable[[list[str]], Response] | None = None,
    *,
    is_deep: bool = False,
    select: _Select = bool,
) -> Response | Later:
    """Respond like `list_names`, or with `is_deep` like `scan_names`, for directories that are read one after the other."""
    directories = list(directories)
    if page.limit > 0 and len(directories) == 1 and not is_deep and select is bool:
        steps = _page_of_large(storage, directories[0], page)
        if steps is not None:
            names = next(steps)
            return _page_later(steps, show or _listed) if names is None else (show or _listed)(names)
    pieces = (names for directory in directories for names in _names(storage, directory, is_deep=is_deep))
    return _respond(pieces, page, show or (_scanned if is_deep else _listed), select)


def _page_of_large(storage: Storage, directory: str, page: Page) -> Iterator[list[str] | None] | None:
    """Return the steps of `Directory.list_sorted`; None if the directory is small, or the cache cannot be used."""
    assert isinstance(storage, Records), "engines get this type"
    path = directory.rstrip("/")
    is_large = storage.directory.count(path, limit=PIECE_NAMES) == PIECE_NAMES
    return storage.directory.list_sorted(path, after=page.after, limit=page.limit) if is_large else None


async def _page_later(steps: Iterator[list[str] | None], show: Callable[[list[str]], Response]) -> Response:
    for names in steps:
        if names is not None:
            return show(names)
        await asyncio.sleep(0)
    raise AssertionError("the last step yields the names")


def all_paths(storage: Storage, directory: str) -> Iterator[str]:
    """Yield the paths of the records below a directory, unordered; they are read in pieces, and may be deleted meanwhile."""
    return chain.from_iterable(_names(storage, directory, is_deep=True))


def scan_names(
    storage: Storage, directory: str, page: Page, show: Callable[[list[str]], Response] | None = None
) -> Response | Later:
    """Return the paths of all records below a directory, relative to it; `show` as for `list_names`.

    Without records, the response is empty, as measured, instead of a rejection.
    """
    return list_merged(storage, [directory], page, show, is_deep=True)


def _scanned(names: list[str]) -> Response:
    return Response({"keys": names} if names else {})


def _names(storage: Storage, directory: str, *, is_deep: bool) -> Iterator[list[str]]:
    """Yield the names in a directory in steps, unordered; with `is_deep`, the paths of all records."""
    assert isinstance(storage, Records), "engines get this type"
    top = directory.rstrip("/")
    top = top and top + "/"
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


def _respond(
    pieces: Iterator[list[str]], page: Page, show: Callable[[list[str]], Response], select: _Select = bool
) -> Response | Later:
    found: list[str] = []
    looked_at = 0
    for names in pieces:
        found += filter(select, names)
        looked_at += 1 + len(names)
        if looked_at >= PIECE_NAMES:
            return _respond_later(pieces, found, page, show, select)
    return show(list(_paged(iter(sorted(found)), page)))


async def _respond_later(
    pieces: Iterator[list[str]], found: list[str], page: Page, show: Callable[[list[str]], Response], select: _Select
) -> Response:
    runs = [sorted(found)]
    found, looked_at = [], 0
    for names in pieces:
        found += filter(select, names)
        looked_at += 1 + len(names)
        if looked_at >= PIECE_NAMES:
            runs.append(sorted(found))
            found, looked_at = [], 0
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
    return islice(behind, page.limit if page.limit > 0 else None)
