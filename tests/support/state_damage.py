"""Damage to a state's LMDB file: to a page of a chosen kind, or to one record of a file that stays valid.

Only pages of the newest transaction are chosen, and only their bytes in use. Some damage is harmless all the same: LMDB
ignores a few fields, and a changed key of a branch page may still separate its children.

The layout is that of LMDB 0.9 on a 64-bit machine (`MDB_page`, `MDB_node`, `MDB_db` and `MDB_meta` in mdb.c).
"""

import contextlib
import random
import struct
from collections.abc import Iterator, Mapping
from enum import StrEnum
from pathlib import Path
from typing import Final

import lmdb
from msgspec import Struct

from conclave.storage.environment import LMDB_FILE, MAP_BYTES
from conclave.storage.state.store import DATA_TABLES, TABLES, load_applied

_HEADER: Final = struct.Struct("=10xHH2x")  # flags, lower
_NODE: Final = struct.Struct("=IHH")  # size of the value or number of the child, flags, size of the key
_META: Final = struct.Struct("=40xI36xQ40xQ8xQ")  # page size, root of the free list, root of the catalog, transaction
_TABLE: Final = struct.Struct("=40xQ")  # root
_PAGE_NUMBER: Final = struct.Struct("=Q")
_NO_PAGE: Final = 2**64 - 1
_P_BRANCH, _F_BIGDATA, _F_SUBDATA = 1, 1, 2


class PageKind(StrEnum):
    """The use of a page."""

    META = "meta"
    CATALOG = "catalog"  # LMDB's main table, with the root and the counts of each named table
    BRANCH = "branch"
    LEAF = "leaf"
    OVERFLOW = "overflow"
    FREE_LIST = "free list"


class Damage(StrEnum):
    """A change of a page."""

    HEADER_BIT = "header bit"  # in the header of the page or of a node, or in a node's offset
    CONTENT_BIT = "content bit"  # in a key or value
    ZEROED = "zeroed"


class Page(Struct, frozen=True):
    """A page in use. The ranges are offsets in the file; `table` is empty for LMDB's own pages."""

    kind: PageKind
    table: str
    whole: range
    headers: list[range]
    contents: list[range]


def damage_page(directory: Path, kind: PageKind, damage: Damage, chooser: random.Random) -> str:
    """Damage a random page of a closed state, and return a description."""
    return damage_pages(directory, {kind: damage}, chooser)


def damage_pages(directory: Path, damages: Mapping[PageKind, Damage], chooser: random.Random) -> str:
    """Do the same for several kinds of pages."""
    pages = pages_of(directory)
    return "; ".join(_damage(directory, pages, kind, damage, chooser) for kind, damage in damages.items())


def _damage(directory: Path, pages: list[Page], kind: PageKind, damage: Damage, chooser: random.Random) -> str:
    candidates = [page for page in pages if page.kind is kind]
    assert candidates, f"the state has no {kind} page"
    page = chooser.choice(candidates)
    name = f"{kind} page {page.whole.start // len(page.whole)}" + (f" of `{page.table}`" if page.table else "")
    if damage is Damage.ZEROED:
        zero_page(directory, page)
        return f"{name} is zeroed"
    parts = page.headers if damage is Damage.HEADER_BIT else page.contents
    offset, bit = chooser.choice([offset for part in parts for offset in part]), chooser.randrange(8)
    flip_bit(directory, offset, bit)
    return f"{damage} {bit} of byte {offset - page.whole.start} in {name} is flipped"


def zero_page(directory: Path, page: Page) -> None:
    """Overwrite a page with zeros."""
    with (directory / LMDB_FILE).open("r+b") as file:
        file.seek(page.whole.start)
        file.write(bytes(len(page.whole)))


def flip_bit(directory: Path, offset: int, bit: int) -> None:
    """Flip one bit of a state's file."""
    with (directory / LMDB_FILE).open("r+b") as file:
        file.seek(offset)
        (old,) = file.read(1)
        file.seek(offset)
        file.write(bytes([old ^ 1 << bit]))


def pages_of(directory: Path) -> list[Page]:
    """Return the pages that a closed state uses; of a value on several overflow pages, the first one."""
    return list(_File((directory / LMDB_FILE).read_bytes()).pages())


class _File:
    def __init__(self, content: bytes) -> None:
        self._content = content
        self._page_bytes: int = _META.unpack_from(content)[0]

    def pages(self) -> Iterator[Page]:
        starts = 0, self._page_bytes
        for start in starts:
            yield self._plain_page(PageKind.META, "", start, _META.size - _HEADER.size)
        _, free_list, catalog, _ = max(
            (_META.unpack_from(self._content, at) for at in starts), key=lambda each: each[3]
        )
        yield from self._tree(free_list, "", PageKind.FREE_LIST)
        yield from self._tree(catalog, "", PageKind.CATALOG)

    def _plain_page(self, kind: PageKind, table: str, start: int, used_bytes: int) -> Page:
        header = _span(start, _HEADER.size)
        return Page(kind, table, _span(start, self._page_bytes), [header], [_span(header.stop, used_bytes)])

    def _tree(self, root: int, table: str, kind: PageKind | None = None) -> Iterator[Page]:
        if root == _NO_PAGE:
            return
        content, start = self._content, root * self._page_bytes
        page_flags, lower = _HEADER.unpack_from(content, start)
        is_branch = page_flags & _P_BRANCH
        headers, contents = [_span(start, lower)], []
        for (offset,) in struct.iter_unpack("=H", content[start + _HEADER.size : start + lower]):
            number, flags, key_bytes = _NODE.unpack_from(content, start + offset)
            key = _span(start + offset + _NODE.size, key_bytes)
            headers.append(_span(start + offset, _NODE.size))
            contents.append(key)
            if is_branch:
                yield from self._tree(number, table, kind)
            elif flags & _F_BIGDATA:
                headers.append(_span(key.stop, _PAGE_NUMBER.size))
                (first,) = _PAGE_NUMBER.unpack_from(content, key.stop)
                yield self._plain_page(kind or PageKind.OVERFLOW, table, first * self._page_bytes, number)
            else:
                contents.append(_span(key.stop, number))
                if flags & _F_SUBDATA:
                    yield from self._tree(
                        _TABLE.unpack_from(content, key.stop)[0], content[key.start : key.stop].decode()
                    )
        kind = kind or (PageKind.BRANCH if is_branch else PageKind.LEAF)
        yield Page(kind, table, _span(start, self._page_bytes), headers, contents)


def _span(start: int, size: int) -> range:
    return range(start, start + size)


def records_of(directory: Path) -> dict[bytes, bytes]:
    """Return the flushed records of a state, which another process may have open."""
    with _live_table(directory, is_writing=False) as cursor:
        return dict(iter(cursor))


def plant_record(directory: Path, key: bytes, value: bytes | None) -> None:
    """Set a record, or delete it, behind the log's back. Another process may have the state open: LMDB's lock orders both."""
    with _live_table(directory, is_writing=True) as cursor:
        if value is None:
            assert cursor.pop(key) is not None, "the state has no such record"
        else:
            cursor.put(key, value)


@contextlib.contextmanager
def _live_table(directory: Path, *, is_writing: bool) -> Iterator[lmdb.Cursor[bytes]]:
    with (
        lmdb.open(str(directory), map_size=MAP_BYTES, readonly=not is_writing, max_dbs=len(TABLES)) as env,
        env.begin(write=is_writing) as transaction,
    ):
        applied = load_applied(transaction, env.open_db(b"meta", transaction, create=False))
        yield transaction.cursor(env.open_db(DATA_TABLES[applied.is_swapped].encode(), transaction, create=False))
