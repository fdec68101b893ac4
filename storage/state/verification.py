"""Checks the file of a closed state, page by page, before LMDB uses it.

LMDB trusts its file. A damaged page can abort the process or hide records, and a damaged free list lets it overwrite pages
that are in use. So this module reads the file without LMDB, and checks that:

* both meta pages are valid, and of consecutive transactions;
* each page is of the kind that its place in the tree requires, and its nodes fill it without gaps or overlaps;
* keys ascend, and lie between the keys of their parent, so that every lookup finds its record;
* each table has as many records as it says;
* no page is used twice, or is both used and free.

The file consists of pages. Pages 0 and 1 are *meta pages*, which transactions write in turn. The newer one has the roots of
two B-trees: the *free list* has the unused pages, and the *catalog* has the root of each named table. A page of a tree has a
header, the 2-byte offsets of its *nodes*, free space from `lower` to `upper`, and then the nodes. A node is a key with a
value in a leaf page, or with the number of a child in a branch page. A large value lies in consecutive *overflow pages*.

`lmdb.verify` is not enough: it accepts wrong branch keys and overlapping nodes. Source of the layout: `MDB_meta`, `MDB_db`,
`MDB_page` and `MDB_node` in mdb.c of LMDB 0.9, on a 64-bit little-endian machine. Files of another layout are not checked.
"""

import contextlib
import errno
import os
import struct
import sys
from collections.abc import Collection, Iterator
from operator import gt, lt
from pathlib import Path
from typing import Final, NamedTuple

from conclave.storage.environment import LMDB_FILE
from conclave.storage.errors import Corrupt

# flags, magic, version, free list, catalog, last page, transaction
_META: Final = struct.Struct("<10xH4xII16x48s48sQQ")
_TREE: Final = struct.Struct("<IHH24xQQ")  # the fields of `_Tree`
_PAGE: Final = struct.Struct("<Q2xHHH")  # number, flags, start and end of the free space
_OVERFLOW_PAGE: Final = struct.Struct("<Q2xHI")  # number, flags, count of pages
_NODE: Final = struct.Struct("<IHH")  # size of the value or number of the child, flags, size of the key
_NUMBER_BYTES: Final = 8
_MAGIC: Final = 0xBEEFC0DE
_OTHER_MAGIC_OFFSETS: Final = (12, 24)  # on a 32-bit machine, and in LMDB 1.0
_NO_PAGE: Final = 2**64 - 1
_PAGE_SIZES: Final = (4096, 8192, 16384, 32768)
_DEPTH_MAX: Final = 32
# Flags with the names of mdb.c: `_P_` for the kind of a page, `_F_` for a node.
_P_BRANCH = 1
_P_LEAF = 2
_P_OVERFLOW = 4
_P_META = 8
_F_BIGDATA = 1  # The value lies in overflow pages.
_F_SUBDATA = 2  # The value describes a table, as in the catalog.
_INTEGER_KEYS: Final = 8  # a flag of a tree
_ABOVE_ALL_KEYS: Final = b"\xff" * 512

type _Leaf = tuple[list[bytes], list[bytes]]  # keys and values


class _Tree(NamedTuple):
    page_bytes: int  # the file's page size, but only in the tree of the free list
    flags: int
    depth: int
    record_count: int
    root: int


class _Meta(NamedTuple):
    transaction: int
    free_list: _Tree
    catalog: _Tree
    last_page: int


def verify_file(directory: Path, tables: Collection[str]) -> None:
    """Check an environment that nobody writes, and change nothing. A missing or empty file is a new one.

    Raises:
        Corrupt: it is damaged, or has other tables.
        OSError: it cannot be opened.
    """
    try:
        with (directory / LMDB_FILE).open("rb", buffering=0) as file:
            if _has_known_layout(file.read(_META.size)):
                _File(file.fileno()).verify(tables)
    except FileNotFoundError:
        return
    except (Corrupt, struct.error, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.EIO:
            raise
        finding = "a page is malformed" if isinstance(error, struct.error) else error
        raise Corrupt(f"{directory.name}/{LMDB_FILE} is damaged: {finding}") from error


def readable_pairs(
    directory: Path, table: bytes, page_bytes: int, fallback: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values that can still be read from a damaged table. Unreadable pages and nodes are skipped.

    Args:
        table: the table's record in the catalog. The caller keeps the read transaction open in which it has found it.
        fallback: is yielded instead if the file has another layout, or the table is empty.
    """

    def below(number: int, height: int) -> Iterator[tuple[bytes, bytes]]:
        with contextlib.suppress(Corrupt, struct.error, OSError):
            page = os.pread(file.fileno(), page_bytes, number * page_bytes)
            stored_number, _, lower, _ = _PAGE.unpack_from(page)
            _require(stored_number == number, "a wrong header")
            for (start,) in struct.iter_unpack("<H", page[_PAGE.size : lower]):
                with contextlib.suppress(struct.error, OSError, OverflowError):
                    size, flags, key_bytes = _NODE.unpack_from(page, start)
                    key_end = start + _NODE.size + key_bytes
                    key = page[start + _NODE.size : key_end]
                    if height > 1:  # In a branch page, the field for the size holds the number of the child.
                        yield from below(size, height - 1)
                    elif flags != _F_BIGDATA:
                        yield key, page[key_end : key_end + size]
                    else:
                        (first_page,) = struct.unpack_from("<Q", page, key_end)
                        offset = first_page * page_bytes
                        _, _, page_count = _OVERFLOW_PAGE.unpack(os.pread(file.fileno(), _PAGE.size, offset))
                        if size < page_count * page_bytes:
                            yield key, os.pread(file.fileno(), size, offset + _PAGE.size)

    with (directory / LMDB_FILE).open("rb", buffering=0) as file:
        tree = _tree(table) if _has_known_layout(file.read(_META.size)) else None
        if tree and tree.depth:
            yield from below(tree.root, tree.depth)
        else:
            yield from fallback


def _has_known_layout(start: bytes) -> bool:
    # Only a magic number at the place of another layout excludes a file. A missing one is damage, which the check reports.
    return (
        bool(start)
        and sys.byteorder == "little"
        and start.find(_MAGIC.to_bytes(4, "little")) not in _OTHER_MAGIC_OFFSETS
    )


class _File:
    """One walk over a file. It does not map the file, because a read error would then end the process."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._size_bytes = os.fstat(descriptor).st_size
        first = self._read_meta(0)
        self._page_bytes = first.free_list.page_bytes
        second = self._read_meta(self._page_bytes)
        # Page 0 gets the transactions with even numbers.
        is_consecutive = first.transaction % 2 == 0 and abs(first.transaction - second.transaction) == 1
        is_new = first == second and first.transaction == 0
        _require(
            (is_consecutive or is_new) and second.free_list.page_bytes == self._page_bytes, "the meta pages disagree"
        )
        self._meta = max(first, second)  # the one of the later transaction
        self._taken = bytearray(self._size_bytes // self._page_bytes)  # for each page of the file; see `_take`
        self._unwritten: set[int] = set()  # Free pages may lie beyond the end of the file.

    def _read_meta(self, offset: int) -> _Meta:
        flags, magic, version, free_list, catalog, last_page, transaction = _META.unpack(self._read(offset, _META.size))
        meta = _Meta(transaction, _tree(free_list), _tree(catalog), last_page)
        is_meta_page = flags == _P_META and magic == _MAGIC and version == 1
        has_usual_trees = meta.free_list.flags == _INTEGER_KEYS and meta.catalog.flags == 0
        is_valid = is_meta_page and has_usual_trees and meta.free_list.page_bytes in _PAGE_SIZES
        _require(is_valid, "a meta page is invalid")
        return meta

    def verify(self, tables: Collection[str]) -> None:
        meta = self._meta
        for names, values in self._leaves(meta.catalog):
            for name, tree in zip(names, map(_tree, values), strict=True):
                _require(name.decode(errors="replace") in tables and not tree.flags, "it has an unknown table")
                for _ in self._leaves(tree):  # The walk itself does the checks.
                    pass
        # A record of the free list has the number of a transaction as its key, and the pages that it has freed as its value.
        for transactions, values in self._leaves(meta.free_list):
            is_past = all(len(key) == _NUMBER_BYTES and int.from_bytes(key) <= meta.transaction for key in transactions)
            _require(is_past, "the free list has an unknown transaction")
            for value in values:
                self._take_free(value)
        _require(meta.last_page < len(self._taken) + len(self._unwritten), "it ends too early")

    def _take_free(self, value: bytes) -> None:
        # The value has a count, and then that many page numbers in descending order.
        (count,) = struct.unpack_from("<Q", value)
        numbers = struct.unpack_from(f"<{count}Q", value, _NUMBER_BYTES)
        _require(all(map(gt, numbers, numbers[1:], strict=False)), "the free list is out of order")
        for number in numbers:
            if len(self._taken) <= number <= self._meta.last_page and number not in self._unwritten:
                self._unwritten.add(number)
            else:
                self._take(number)

    def _leaves(self, tree: _Tree) -> Iterator[_Leaf]:
        _require((tree.root == _NO_PAGE) == (tree.depth == 0) and tree.depth <= _DEPTH_MAX, "a table has a wrong depth")
        count = 0
        if tree.depth:
            for keys, values in self._walk(tree, tree.root, tree.depth, b"\0", _ABOVE_ALL_KEYS):
                count += len(keys)
                yield keys, values
        _require(count == tree.record_count, f"a table has {count} of {tree.record_count} records")

    def _walk(self, tree: _Tree, number: int, height: int, low: bytes, high: bytes) -> Iterator[_Leaf]:
        """Yield the leaves below a page, whose keys must be at least `low`, and below `high`."""
        is_leaf = height == 1
        keys, values = self._nodes(number, is_leaf=is_leaf, is_catalog=is_leaf and tree is self._meta.catalog)
        if tree.flags == _INTEGER_KEYS:
            # The free list's keys are little-endian numbers. Reversed, they compare correctly as bytes.
            keys = [key[::-1] for key in keys]
        if not is_leaf:
            keys[0] = low  # LMDB ignores the first key of a branch page.
        following = [*keys[1:], high]
        _require(
            keys[0] >= low and all(map(lt, keys, following, strict=False)),
            f"the keys of page {number} are out of order",
        )
        if is_leaf:
            yield keys, values
            return
        children = [int.from_bytes(value, "little") for value in values]
        if hasattr(os, "posix_fadvise"):  # macOS lacks it
            for child in children:  # After a boot, the disk then reads them in parallel.
                os.posix_fadvise(self._descriptor, child * self._page_bytes, self._page_bytes, os.POSIX_FADV_WILLNEED)
        for child, child_low, child_high in zip(children, keys, following, strict=True):
            yield from self._walk(tree, child, height - 1, child_low, child_high)

    def _nodes(self, number: int, *, is_leaf: bool, is_catalog: bool) -> _Leaf:
        """Return the keys of a page, with their values or the numbers of their children."""
        self._take(number)
        page = self._read(number * self._page_bytes, self._page_bytes)
        stored_number, kind, lower, upper = _PAGE.unpack_from(page)
        is_expected = (stored_number, kind) == (number, _P_LEAF if is_leaf else _P_BRANCH)
        _require(is_expected and _PAGE.size < lower <= upper and lower % 2 == 0, f"page {number} has a wrong header")
        starts = struct.unpack_from(f"<{(lower - _PAGE.size) // 2}H", page, _PAGE.size)
        keys = []
        values = []
        ends = [upper]
        inline_flags = _F_SUBDATA if is_catalog else 0  # of a node without overflow pages
        for start in starts:
            size, flags, key_bytes = _NODE.unpack_from(page, start)
            key_end = start + _NODE.size + key_bytes
            keys.append(page[key_end - key_bytes : key_end])
            if flags != inline_flags:  # The number of the value's first overflow page follows the key.
                _require(flags == _F_BIGDATA and is_leaf and not is_catalog, f"a node of page {number} has wrong flags")
                end = key_end + _NUMBER_BYTES
                values.append(self._overflow(int.from_bytes(page[key_end:end], "little"), size))
            elif is_leaf:
                end = key_end + size
                values.append(page[key_end:end])
            else:  # In a branch page, the field for the size holds the number of the child.
                end = key_end
                values.append(size.to_bytes(4, "little"))
            ends.append(end + end % 2)  # Nodes are padded to an even size.
        # Without gaps or overlaps, the first node starts at `upper`, each other one where a node ends, and the last one
        # ends the page.
        _require(sorted(ends) == [*sorted(starts), self._page_bytes], f"the nodes of page {number} do not fill it")
        return keys, values

    def _overflow(self, number: int, size_bytes: int) -> bytes:
        offset = number * self._page_bytes
        stored_number, kind, count = _OVERFLOW_PAGE.unpack(self._read(offset, _PAGE.size))
        has_room = _PAGE.size + size_bytes <= count * self._page_bytes
        _require((stored_number, kind) == (number, _P_OVERFLOW) and has_room, f"page {number} has a wrong header")
        for each in range(number, number + count):
            self._take(each)
        return self._read(offset + _PAGE.size, size_bytes)

    def _take(self, number: int) -> None:
        """Account for a page as used or free; raise `Corrupt` if it does not exist, or was accounted for before."""
        # Pages 0 and 1 are the meta pages.
        if not 2 <= number <= self._meta.last_page or number >= len(self._taken):
            raise Corrupt(f"page {number} is missing")
        if self._taken[number]:
            raise Corrupt(f"page {number} is used twice")
        self._taken[number] = True

    def _read(self, offset: int, size_bytes: int) -> bytes:
        _require(offset + size_bytes <= self._size_bytes, "it ends too early")
        return os.pread(self._descriptor, size_bytes, offset)


def _tree(stored: bytes) -> _Tree:
    return _Tree(*_TREE.unpack(stored))


def _require(holds: bool, finding: str) -> None:
    if not holds:
        raise Corrupt(finding)
