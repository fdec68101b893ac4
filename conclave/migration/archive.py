"""The file of a Raft snapshot of Vault or OpenBao: a gzipped tar, whose `state.bin` has the encrypted records.

The tar has four *members*, or files: `meta.json`, `state.bin`, the checksums of these two in `SHA256SUMS`, and a copy of the
checksums that the server's seal has encrypted. A snapshot can be larger than memory, so it is read as a stream, and more than
once. Each reading from start to end is a *pass*.

Rules it enforces:

* Memory holds a few pieces of the file at a time, whatever lengths the file claims. Each length is checked before it is used.
* A pass over the records ends without an error only if their paths ascend, and the whole file matches its checksums.
* Every later pass must see the checksums of the first. So a file that changes meanwhile is noticed.

Anyone can compute the checksums; `snapshot.py` compares them with their sealed copy.
Source: POSIX.1-2001 (ustar and pax), and snapshots of real servers.
"""

import gzip
import hashlib
import os
import re
import stat
import tarfile
from collections.abc import Generator, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager
from io import BufferedIOBase, BufferedReader
from pathlib import Path
from typing import Annotated, Final

import msgspec
from isal import igzip, igzip_lib
from msgspec import Struct

from conclave.formats.protobuf import DecodeError, message
from conclave.migration.errors import Unreadable, damaged

RECORD_BYTES_MAX: Final = 16 << 20
"""Sixteen times Vault's default `max_entry_size`. On its way to the server, a record is in memory about eight times."""
PATH_CHARACTERS_MAX: Final = 32 << 10
"""The longest key of Vault's database."""
SMALL_BYTES_MAX: Final = 1 << 20
"""The size limit of each part of the tar but `state.bin`."""
PIECE_BYTES: Final = 2 << 20

_META, _STATE, _SUMS, _SEALED_SUMS = _MEMBERS = "meta.json", "state.bin", "SHA256SUMS", "SHA256SUMS.sealed"
_LENGTH_BYTES_MAX: Final = 5
"""The longest varint for the length of a record."""
# The forms of the snapshot's id in `meta.json`, which show what program has written the file.
_CONCLAVE_ID: Final = re.compile(r"[0-9a-f]{32}")
_CONSUL_ID: Final = re.compile(r"\d+-\d+-\d+")
"""Consul and Nomad use this form, but so do early versions of Vault. So it only explains a failure, and never causes one."""
_PAX_SIZE: Final = re.compile(rb"^\d+ size=(\d{1,18})$", re.MULTILINE)
_Entry: Final = message("Entry", path=(1, str), value=(2, bytes))

_OF_CONCLAVE: Final = "the file is a snapshot of Conclave; use `conclave operator raft snapshot restore` for it"
_SAVE: Final = "save one with `vault operator raft snapshot save`"
_FOREIGN: Final = f"the file is not a Raft snapshot of Vault or OpenBao; {_SAVE}"
_CUT: Final = "the snapshot is incomplete (the file ends too early); copy it again, or save a new one"
_CHANGED: Final = "the snapshot has changed while it was read; wait until it is complete, and try again"


class _Meta(Struct, frozen=True):
    snapshot_id: str = msgspec.field(default="", name="ID")
    index: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] = msgspec.field(default=0, name="Index")


@contextmanager
def open_archive(file: Path) -> Iterator[Archive]:
    """Open a file, and keep it open for all passes.

    Raises:
        Unreadable: it cannot be opened, or is no regular file.
    """
    try:
        mode = file.stat().st_mode
        if stat.S_ISDIR(mode):
            raise Unreadable(f"this is a directory, not a snapshot; {_SAVE}")
        if not stat.S_ISREG(mode):
            raise Unreadable("the snapshot is read twice, so it cannot be a pipe or a device; save it to a file")
        opened = file.open("rb")
    except OSError as error:
        raise Unreadable(f"the file cannot be opened: {(error.strerror or 'failed').lower()}") from None
    with opened:
        yield Archive(opened)


class Archive:
    """An open file. Its attributes are set once a pass over `entries` has ended.

    Attributes:
        index: the Raft index at which the snapshot was taken.
        sums: the lines of `SHA256SUMS`.
        sealed_sums: the same, encrypted by the seal of the server that took the snapshot.
    """

    def __init__(self, file: BufferedReader) -> None:
        self._file = file
        self._meta = _Meta()
        self.size_bytes = os.fstat(file.fileno()).st_size
        self.index = 0
        self.sums: list[bytes] = []
        self.sealed_sums = b""

    @property
    def position_bytes(self) -> int:
        """How far the current pass has come in the file."""
        return os.lseek(self._file.fileno(), 0, os.SEEK_CUR)  # `tell` would wait for the thread of `_State`

    def entries(self) -> Iterator[tuple[str, bytes]]:
        """Yield the path and the stored value of each record, and then check the file.

        Raises:
            Unreadable: the file is truncated, damaged or foreign, or has changed.
        """
        try:
            yield from self._read(self._unpacked())
        except Unreadable:
            if self.sums:  # An earlier pass has succeeded, so the file was intact then.
                raise Unreadable(_CHANGED) from None
            raise

    def _unpacked(self) -> BufferedIOBase:
        """Return the tar from its start. Some browsers unpack what they download."""
        self._file.seek(0)
        start = _read_up_to(self._file, tarfile.BLOCKSIZE)
        self._file.seek(0)
        if not start:
            raise Unreadable(f"the file is empty; {_SAVE}")
        if start.startswith(b"CNCLBDL"):  # a file from Conclave's `snapshot fetch`
            raise Unreadable(_OF_CONCLAVE)
        if start.startswith(b"PK\3\4"):
            raise Unreadable("the file is a zip archive, not a snapshot; if it contains one, unpack it first")
        is_gzipped = start.startswith(b"\x1f\x8b")
        if not is_gzipped:
            return self._file
        return igzip.GzipFile(fileobj=self._file)  # type: ignore[no-untyped-call]  # it lacks annotations

    def _read(self, tar: BufferedIOBase) -> Iterator[tuple[str, bytes]]:
        contents: dict[str, bytes] = {}  # of all members but the state
        hashes: dict[str, str] = {}
        for name, size_bytes in _members(tar):
            if name == _STATE:
                hashes[name] = yield from self._read_state(tar, size_bytes)
            else:
                contents[name] = _read_exactly(tar, size_bytes)
            if name == _META:
                self._meta = _meta_of(contents[name])
                hashes[name] = hashlib.sha256(contents[name]).hexdigest()
        sums = sorted(f"{digest}  {name}".encode() for name, digest in hashes.items())
        if missing := [name for name in _MEMBERS if name not in contents and name not in hashes]:
            problem = f"the snapshot is incomplete (it has no {missing[0]}); save a new one"
            raise self._consul_error() or Unreadable(problem)
        differs_from_first_pass = bool(self.sums) and self.sums != sums
        if sum_lines(contents[_SUMS]) != sums or differs_from_first_pass:
            raise damaged("its checksums do not match")
        self.index = self._meta.index
        self.sums = sums
        self.sealed_sums = contents[_SEALED_SUMS]

    def _read_state(self, tar: BufferedIOBase, size_bytes: int) -> Generator[tuple[str, bytes], None, str]:
        """Yield the records, and return the member's checksum."""
        with ThreadPoolExecutor(1, "unpack") as thread:
            state = _State(tar, size_bytes, thread)
            try:
                yield from state.records()
            except ValueError as error:
                raise self._consul_error() or damaged(str(error)) from None
        return state.hash.hexdigest()

    def _consul_error(self) -> Unreadable | None:
        """Return the better error for a failed pass if the snapshot's id has Consul's form; otherwise None."""
        if not _CONSUL_ID.fullmatch(self._meta.snapshot_id):
            return None
        return Unreadable(
            "the file is a snapshot of Consul or Nomad, not of Vault's Raft storage; "
            "migrate Vault to Raft storage first, or copy through its API with -from"
        )


def sum_lines(sums: bytes) -> list[bytes]:
    """Return the lines of a list of checksums, whose order varies."""
    return sorted(sums.splitlines())


def _meta_of(content: bytes) -> _Meta:
    try:
        meta = msgspec.json.decode(content, type=_Meta)
    except ValueError, RecursionError:
        raise damaged(f"{_META} is invalid") from None
    if _CONCLAVE_ID.fullmatch(meta.snapshot_id):
        raise Unreadable(_OF_CONCLAVE)
    return meta


def _members(tar: BufferedIOBase) -> Iterator[tuple[str, int]]:
    """Yield the name and size of each member, whose content the caller reads; then read to the end.

    `tarfile` would read an extended header of any length into memory.
    """
    seen: set[str] = set()
    while (member := _next_member(tar, is_first=not seen)) is not None:
        if member.name not in _MEMBERS or member.name in seen or not member.isreg():
            raise damaged("it has an unexpected member") if seen else Unreadable(_FOREIGN)
        if member.size < 0 or (member.name != _STATE and member.size > SMALL_BYTES_MAX):
            raise damaged(f"{member.name} has an impossible size")
        seen.add(member.name)
        yield member.name, member.size
        _read_exactly(tar, -member.size % tarfile.BLOCKSIZE)  # the padding up to a whole block
    if not seen:
        raise Unreadable(_FOREIGN)
    trailer = _read_up_to(tar, SMALL_BYTES_MAX + 1)  # at the end, gzip checks its own checksum
    if len(trailer) > SMALL_BYTES_MAX or trailer.strip(b"\0"):
        raise damaged("data follows its end")


def _next_member(tar: BufferedIOBase, *, is_first: bool) -> tarfile.TarInfo | None:
    """Read a header. The size of a member of 8 GiB or more is in an extended header before it."""
    member = _header(tar, is_first=is_first)
    if member is None or member.type != tarfile.XHDTYPE or not 0 <= member.size <= SMALL_BYTES_MAX:
        return member
    padding_bytes = -member.size % tarfile.BLOCKSIZE
    size = _PAX_SIZE.search(_read_exactly(tar, member.size + padding_bytes))
    member = _header(tar, is_first=is_first)
    if member is not None and size is not None:
        member.size = int(size[1])
    return member


def _header(tar: BufferedIOBase, *, is_first: bool) -> tarfile.TarInfo | None:
    # A file that is shorter than one header may be foreign rather than truncated, so the first read may be short.
    read = _read_up_to if is_first else _read_exactly
    block = read(tar, tarfile.BLOCKSIZE)
    if not block.strip(b"\0"):  # A block of zeros ends a tar.
        return None
    try:
        return tarfile.TarInfo.frombuf(block, "utf-8", "replace")
    except tarfile.HeaderError:
        # A header starts with the member's name, and a snapshot starts with `meta.json`.
        is_foreign = is_first and not block.startswith(_META.encode())
        raise (Unreadable(_FOREIGN) if is_foreign else damaged("a header of its archive is invalid")) from None


class _State:
    """`state.bin`: each record is a varint with its length, and a message with its path and value.

    A thread unpacks and hashes the next piece while the records of the current one are used.
    """

    def __init__(self, tar: BufferedIOBase, size_bytes: int, thread: Executor) -> None:
        self._tar = tar
        self._thread = thread
        self._unread_bytes = size_bytes
        self.hash = hashlib.sha256()
        self._next_piece = thread.submit(self._read, min(PIECE_BYTES, size_bytes))

    def records(self) -> Iterator[tuple[str, bytes]]:
        """Yield the records.

        Raises:
            ValueError: one is invalid, or out of order.
        """
        buffer = b""
        start = 0  # the position of the first unparsed byte in `buffer`
        previous = ""
        parse = _Entry.FromString
        while start < len(buffer) or self._unread_bytes:
            if len(buffer) - start < _LENGTH_BYTES_MAX:
                buffer, start = buffer[start:] + self._piece(), 0
            length, start = _varint(buffer, start)
            if start + length > len(buffer):
                buffer, start = self._completed(buffer[start:], length), 0
            try:
                entry = parse(buffer[start : start + length])
                path = entry.path
            except DecodeError, UnicodeDecodeError:
                raise ValueError("a record is invalid") from None
            if path <= previous:
                raise ValueError("its records are not in order")
            if len(path) > PATH_CHARACTERS_MAX:
                raise ValueError("a record's path is too long")
            start = start + length
            previous = path
            yield path, entry.value

    def _completed(self, beginning: bytes, length: int) -> bytes:
        """Return the beginning of a record with as many further pieces as it needs."""
        missing_bytes = length - len(beginning)
        if missing_bytes > self._unread_bytes:
            raise ValueError("a record is longer than the file")
        if length > RECORD_BYTES_MAX:
            raise Unreadable(f"the snapshot is damaged, or has a record of more than {RECORD_BYTES_MAX >> 20} MiB")
        return b"".join([beginning, *(self._piece() for _ in range(0, missing_bytes, PIECE_BYTES))])

    def _piece(self) -> bytes:
        piece = self._next_piece.result()
        self._unread_bytes -= len(piece)
        self._next_piece = self._thread.submit(self._read, min(PIECE_BYTES, self._unread_bytes))
        return piece

    def _read(self, size_bytes: int) -> bytes:
        piece = _read_exactly(self._tar, size_bytes)
        self.hash.update(piece)
        return piece


def _varint(buffer: bytes, start: int) -> tuple[int, int]:
    """Return a varint of Protocol Buffers, and the position after it.

    Each byte has seven bits of the number, the lowest first. A byte below 0x80 is the last.
    """
    first = buffer[start]
    if first < 0x80:
        return first, start + 1
    if start + 1 < len(buffer) and (second := buffer[start + 1]) < 0x80:  # nearly all records
        return first & 0x7F | second << 7, start + 2
    number = shift = 0
    for byte in buffer[start : start + _LENGTH_BYTES_MAX]:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return number, start + shift // 7
    raise ValueError("a record's length is invalid")


def _read_exactly(source: BufferedIOBase, size_bytes: int) -> bytes:
    content = _read_up_to(source, size_bytes)
    if len(content) < size_bytes:
        raise Unreadable(_CUT)
    return content


def _read_up_to(source: BufferedIOBase, size_bytes: int) -> bytes:
    try:
        return source.read(size_bytes)
    except EOFError:
        raise Unreadable(_CUT) from None
    except gzip.BadGzipFile, igzip_lib.IsalError:  # type: ignore[misc]  # its stub does not declare a class
        raise damaged("its compression is invalid") from None
    except OSError as error:
        raise Unreadable(f"the file cannot be read: {(error.strerror or 'failed').lower()}") from None
