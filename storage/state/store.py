"""The applied state on disk: encrypted records by storage key, and the log position that they reflect.

A node applies entries in memory, in the *overlay* (`overlay.py`), and later *flushes* many of them to this store together.
A whole state can be replaced in two ways:

* *Staging* is for a restore. Entries of the log fill a second table with the new records, and a last entry makes it live.
* An *installation* is for a snapshot from elsewhere, such as another member. It is built in `<directory>.new`, which then
  replaces the directory.

A *guest* is another process, such as a worker, that only reads the state.

Rules it enforces:

* The applied index, its term, the time and the membership are written in the same transaction as the data. So after a
  crash, the state reflects exactly one log position.
* `get` and `keys` see the state of the last `refresh`. A flush runs in a thread, and becomes visible with the next
  `refresh`; so the event loop never reads a state that is ahead of the overlay's layers.
* The applied index never decreases.
* There are two tables of records; `Applied` says which one is live. The other one is empty, or holds a snapshot that is being
  restored. The flush that makes it live also empties the old one.
* The process that owns the state verifies the file before it opens it. A state that is marked as damaged stays so until it
  is replaced. Its file is then kept in `<directory>.damaged`, where it overwrites an earlier damaged file.

This module decrypts nothing. Values are encrypted, and their authentication tags detect corruption. The records that a
sealed node can read are as opaque here as all others.

Layout (docs/internals/storage.md): tables `data` and `staged`: storage key -> value; table `meta`: `applied` -> CRC-32C (4) +
`Applied` as a msgpack array.
"""

import contextlib
import errno
import logging
import os
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol, override

import lmdb
import msgspec
from msgspec import structs

from conclave.formats.files import exists, sync_directory
from conclave.storage.checksums import checksum
from conclave.storage.environment import (
    LMDB_FILE,
    MAP_BYTES,
    Environment,
    GuestEnvironment,
    Table,
    Transaction,
    lock_directory,
    make_private_directory,
)
from conclave.storage.errors import Corrupt, InUse, StorageError, UnsupportedFormat
from conclave.storage.state.verification import readable_pairs, verify_file

log = logging.getLogger(__name__)

FORMAT_VERSION: Final = 1
TABLES: Final = ("data", "staged", "meta")
DATA_TABLES: Final = ("data", "staged")
"""The two tables of records, by number: `int(applied.is_swapped)` is the live one's."""
DAMAGE_MARKER: Final = "DAMAGED"
"""A file whose text, the *finding*, describes the damage. It is in the state's directory, so one rename replaces both."""
COPY_MARKER: Final = "COPIED"
"""An empty file in the same place; see `StateStore.is_copy`."""
RECENT_RECORDS_MAX: Final = 256
RECENT_BYTES_MAX: Final = 4096
"""`get` caches the first `RECENT_RECORDS_MAX` records of at most this size that it reads after a `refresh`.

Most requests read the same few records, such as a configuration or a marker.
"""


class Applied(msgspec.Struct, frozen=True, array_like=True):
    """The log position that the state reflects.

    Attributes:
        index: of the last applied entry; 0 in a new state.
        term: of that entry.
        time_ns: the clock of the newest write set, in nanoseconds since 1970.
        membership: the membership at `index`, in the encoding of `cluster`; empty before the first one.
        version: of the state's format.
        is_swapped: whether the second table is the live one.
        staging_since: the index of the entry that began the staged state; 0 if there is none.
        staged_count: the number of staged records.
    """

    index: int = 0
    term: int = 0
    time_ns: int = 0
    membership: bytes = b""
    version: int = FORMAT_VERSION
    is_swapped: bool = False
    staging_since: int = 0
    staged_count: int = 0

    def alone(self) -> Applied:
        """Return the position as a snapshot has it: live state in the first table, nothing staged."""
        return structs.replace(self, is_swapped=False, staging_since=0, staged_count=0)


class Staging(msgspec.Struct, frozen=True):
    """Changes of a flush beyond those of the live table. The new applied record says which table is live.

    Attributes:
        puts: records to stage.
        clears_live: whether the live table is emptied before its changes.
        clears_staged: the same for the other table.
    """

    puts: Mapping[bytes, bytes | None]
    clears_live: bool
    clears_staged: bool


class StateReader(Protocol):
    """A consistent read of a whole state during writes. One thread at a time may use it."""

    @property
    def applied(self) -> Applied:
        """The log position of this read; see `alone`."""

    @property
    def is_staging(self) -> bool:
        """Whether a state was being staged at that moment; it is not part of the read."""

    @property
    def count(self) -> int:
        """The number of records."""

    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the records whose keys come after `after`, in order."""

    def remains(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the records that are left in a damaged state, without checking them.

        Damaged pages are skipped. At those, LMDB would abort the process.
        """

    def keys(self) -> Iterator[bytes]:
        """Iterate over all keys, in order. Reads no values."""

    def get(self, key: bytes) -> bytes | None:
        """Look up a value."""

    def close(self) -> None:
        """End the read."""


class StateInstaller(Protocol):
    """Collects a snapshot's records until they can replace a state; see `stream.Installation`."""

    def progress(self) -> bytes | None:
        """Return the progress that the last `put` stored, or None."""

    def start(self, progress: bytes) -> None:
        """Drop all records, and store this progress."""

    def put(self, pairs: list[tuple[bytes, bytes]], progress: bytes) -> None:
        """Add records and store the progress in one durable step."""

    def complete(self, applied: Applied, progress: bytes) -> None:
        """Mark the records as a complete state, durably."""

    def close(self) -> None:
        """Stop. Durable records stay, so that a later installation can continue."""


class StateStore(Protocol):
    """The applied data. `LmdbState` keeps it on disk, `memory.MemoryState` in memory; the same tests check both."""

    @property
    def applied(self) -> tuple[int, int]:
        """Index and term of the last flushed entry, as of the last refresh."""

    @property
    def applied_record(self) -> Applied:
        """The same with time and membership."""

    @property
    def membership(self) -> bytes:
        """The membership record stored with the applied index."""

    def get(self, key: bytes, table: int | None = None) -> bytes | None:
        """Return a value, as of the last refresh.

        Args:
            table: 0 or 1; None: the live one.
        """

    def keys(self, prefix: bytes, start: bytes = b"", table: int | None = None) -> Iterator[bytes]:
        """Iterate over the keys that begin with `prefix`, in order, as of the last refresh. Reads no values.

        Args:
            prefix: see above.
            start: the lowest key to return; empty: from the beginning.
            table: as for `get`.

        The iterator must not be used after the next `refresh`.
        """

    def flush(self, puts: Mapping[bytes, bytes | None], applied: Applied, staging: Staging | None = None) -> None:
        """Write changes (None deletes) and the applied record in one synced transaction. May run in a thread.

        Args:
            puts: changes of the live table according to `applied`.
            applied: the new record.
            staging: further changes, if any.

        Raises:
            Corrupt: the number of staged records contradicts the log; nothing was written.
            Full: nothing was written; can be retried.
            Fenced: the content of the disk is unknown; must not be retried.
        """

    def refresh(self) -> None:
        """Show flushed changes to `get`, `keys` and `applied`. Call it on the reading thread."""

    def open_reader(self, *, is_salvage: bool = False) -> StateReader:
        """Begin a consistent read of the flushed state.

        A *salvage* saves what is left of a damaged state. It takes the applied record from memory, not from the file.
        """

    @property
    def has_readers(self) -> bool:
        """Whether a reader is open. The state cannot be replaced while there is one."""

    def open_installer(self) -> StateInstaller:
        """Begin or continue the installation of a snapshot that will replace this state. One at a time."""

    def open_installed(self) -> StateStore:
        """Open the completed and closed installation, to bring it up to date. Close it before `install`."""

    def discard_installation(self) -> None:
        """Remove a closed installation, if there is one."""

    @property
    def is_copy(self) -> bool:
        """Whether the state came from another member, and has not yet matched those of all members. Durable."""

    def clear_copy_mark(self) -> None:
        """Record that it has matched them."""

    def install(self, *, is_copy: bool = False) -> None:
        """Replace this state with the completed and closed installation. All readers must be closed.

        Raises:
            Corrupt: there is no completed installation.
        """

    def close(self) -> None:
        """Close the store; no other call may follow."""


class LmdbState(StateStore):
    """A `StateStore` in one LMDB environment."""

    def __init__(self, directory: Path, *, map_bytes: int = MAP_BYTES, is_guest: bool = False) -> None:
        """Open the state in `directory`. Create it if it is missing, and finish a replacement that a crash interrupted.

        With `is_guest`, only read the state of another process, without creating, completing or verifying it.

        Raises:
            Corrupt: the file or the applied record is corrupt, or the directory has another format.
            InUse: the directory is already open.
        """
        self.directory = directory
        self._map_bytes = map_bytes
        self._guard = threading.Lock()  # readers are opened and counted by any thread
        self._reader_count = 0
        self._environment_class = GuestEnvironment if is_guest else Environment
        if not is_guest:
            recover(directory)
            _verify(directory)
        self._open()

    def _open(self) -> None:
        self._env = self._environment_class(self.directory, TABLES, map_bytes=self._map_bytes)
        try:
            self._tables = tuple(self._env.table(name) for name in DATA_TABLES)
            self._meta = self._env.table("meta")
            self._begin_view()
            self._applied = load_applied(self._view, self._meta)
            lacks_applied = self._view.get(b"applied", db=self._meta) is None  # Only an empty state may lack it.
            if lacks_applied and any(self._view.stat(table)["entries"] for table in self._tables):
                raise Corrupt("state: the applied record is missing")  # noqa: TRY301  (the handler only closes)
        except BaseException:
            self._env.close()
            raise

    @property
    @override
    def applied(self) -> tuple[int, int]:
        return self._applied.index, self._applied.term

    @property
    @override
    def applied_record(self) -> Applied:
        return self._applied

    @property
    @override
    def membership(self) -> bytes:
        return self._applied.membership

    @override
    def get(self, key: bytes, table: int | None = None) -> bytes | None:
        if table is None:
            table = self._applied.is_swapped  # As an index, this is the live table's number; see `DATA_TABLES`.
        recent = self._recent[table]
        if key in recent:
            return recent[key]
        try:
            value = self._view.get(key, db=self._tables[table])
        except lmdb.Error as error:
            raise self._failed(error) from error
        if len(recent) < RECENT_RECORDS_MAX and (value is None or len(value) <= RECENT_BYTES_MAX):
            recent[key] = value
        return value

    @override
    def keys(self, prefix: bytes, start: bytes = b"", table: int | None = None) -> Iterator[bytes]:
        if table is None:
            table = self._applied.is_swapped
        try:
            with self._view.cursor(self._tables[table]) as cursor:
                if cursor.set_range(max(prefix, start)):
                    for key in cursor.iternext(keys=True, values=False):
                        if not key.startswith(prefix):
                            return
                        yield key
        except lmdb.Error as error:
            raise self._failed(error) from error

    def _begin_view(self) -> None:
        # The *view* is the read transaction of `get` and `keys`. Its content never changes, so the cache of each table
        # stays valid as long as the view.
        self._recent: tuple[dict[bytes, bytes | None], ...] = ({}, {})
        self._view = self._env.read()

    def _failed(self, error: lmdb.Error) -> StorageError:
        """Translate an error of a read, and begin a new read transaction, because LMDB aborts the old one.

        The new transaction may include the running flush. That is harmless: the overlay has the same changes.
        """
        self._view.abort()
        self._begin_view()
        return self._env.meaning(error)

    @override
    def flush(self, puts: Mapping[bytes, bytes | None], applied: Applied, staging: Staging | None = None) -> None:
        live = self._tables[applied.is_swapped]
        other = self._tables[not applied.is_swapped]
        with self._env.write() as transaction:
            stored = load_applied(transaction, self._meta)
            assert applied.index >= stored.index, "the applied index never goes back"
            if staging is not None:
                _stage(transaction, live, other, staging)
                check_staged(applied, transaction.stat(other)["entries"])
            _write(transaction, live, puts)
            transaction.put(b"applied", encode_applied(applied), db=self._meta)

    @override
    def refresh(self) -> None:
        self._view.abort()
        self._begin_view()
        self._applied = load_applied(self._view, self._meta)

    @override
    def open_reader(self, *, is_salvage: bool = False) -> StateReader:
        with self._guard:
            self._reader_count += 1
        try:
            transaction = self._env.read()
            applied = self._applied if is_salvage else load_applied(transaction, self._meta)
            return _LmdbReader(self, transaction, self._tables, applied)
        except BaseException:
            self._reader_closed()
            raise

    @property
    @override
    def has_readers(self) -> bool:
        return self._reader_count > 0

    @override
    def open_installer(self) -> StateInstaller:
        return _LmdbInstaller(_new(self.directory), self._map_bytes)

    @override
    def open_installed(self) -> StateStore:
        return LmdbState(_new(self.directory), map_bytes=self._map_bytes)

    @property
    @override
    def is_copy(self) -> bool:
        return exists(self.directory / COPY_MARKER)

    @override
    def clear_copy_mark(self) -> None:
        (self.directory / COPY_MARKER).unlink(missing_ok=True)  # If a crash undoes this, the node compares again.

    @override
    def install(self, *, is_copy: bool = False) -> None:
        assert self._reader_count == 0, "a reader of the old state is still open"
        if not _is_complete(_new(self.directory), self._map_bytes):
            raise Corrupt("state: there is no completed snapshot to install")
        if is_copy:
            (_new(self.directory) / COPY_MARKER).touch(0o600)
            sync_directory(_new(self.directory))
        self._view.abort()
        self._env.close()
        try:
            # At index 0, this is the empty state that took the place of a damaged file. It must not overwrite that file.
            if self._applied.index and marked_damage(self.directory):
                keep_damaged_file(self.directory)
            replace_directory(self.directory)
        finally:
            self._open()

    @override
    def close(self) -> None:
        self._view.abort()
        self._env.close()

    @property
    def used_bytes(self) -> int:
        """The size of the pages that hold records."""
        tables = [self._view.stat(table) for table in self._tables]
        return sum(
            each["psize"] * (each["branch_pages"] + each["leaf_pages"] + each["overflow_pages"]) for each in tables
        )

    @override
    def discard_installation(self) -> None:
        remove_directory(_new(self.directory))

    def forget_dead_readers(self) -> None:
        """Release the views of guests that have ended."""
        self._env.forget_dead_readers()

    def _reader_closed(self) -> None:
        with self._guard:
            self._reader_count -= 1


class _LmdbReader:
    """One read transaction over a whole state."""

    def __init__(self, owner: LmdbState, transaction: Transaction, tables: Sequence[Table], applied: Applied) -> None:
        self._owner = owner
        self._transaction = transaction
        self._is_open = True
        self._data = tables[applied.is_swapped]
        self._name = DATA_TABLES[applied.is_swapped].encode()
        self.applied = applied.alone()
        self.is_staging = applied.staging_since > 0
        self.count = transaction.stat(self._data)["entries"]

    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        try:
            with self._transaction.cursor(self._data) as cursor:
                found = cursor.set_range(after) if after else cursor.first()
                if found and cursor.key() == after:
                    found = cursor.next()
                if found:  # Without a position, `iternext` would start again at the first record.
                    yield from cursor.iternext()
        except lmdb.Error as error:
            raise self._owner._env.meaning(error) from error  # noqa: SLF001  # as in close()

    def remains(self) -> Iterator[tuple[bytes, bytes]]:
        # LMDB's main database has a record for each table, by its name. That record leads to the table's pages.
        table = self._transaction.get(self._name) or b""
        page_bytes = self._transaction.stat(self._data)["psize"]
        return readable_pairs(self._owner.directory, table, page_bytes, self.pairs())

    def keys(self) -> Iterator[bytes]:
        try:
            yield from self._transaction.cursor(self._data).iternext(keys=True, values=False)
        except lmdb.Error as error:
            raise self._owner._env.meaning(error) from error  # noqa: SLF001  # as in close()

    def get(self, key: bytes) -> bytes | None:
        try:
            return self._transaction.get(key, db=self._data)
        except lmdb.Error as error:
            raise self._owner._env.meaning(error) from error  # noqa: SLF001  # as in close()

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._transaction.abort()
            self._owner._reader_closed()  # noqa: SLF001  # the reader is a part of its owner


class _LmdbInstaller:
    """A second environment beside the state. It gets its `applied` record when it is complete."""

    def __init__(self, directory: Path, map_bytes: int) -> None:
        self._env = Environment(directory, TABLES, map_bytes=map_bytes)
        self._data = self._env.table("data")
        self._meta = self._env.table("meta")

    def progress(self) -> bytes | None:
        with self._env.read() as transaction:
            return transaction.get(b"progress", db=self._meta)

    def start(self, progress: bytes) -> None:
        with self._env.write() as transaction:
            transaction.drop(self._data, delete=False)
            transaction.drop(self._meta, delete=False)
            transaction.put(b"progress", progress, db=self._meta)

    def put(self, pairs: list[tuple[bytes, bytes]], progress: bytes) -> None:
        with self._env.write() as transaction:
            for key, value in pairs:
                transaction.put(key, value, db=self._data, append=True)
            transaction.put(b"progress", progress, db=self._meta)

    def complete(self, applied: Applied, progress: bytes) -> None:
        with self._env.write() as transaction:
            transaction.put(b"applied", encode_applied(applied.alone()), db=self._meta)
            transaction.put(b"progress", progress, db=self._meta)

    def close(self) -> None:
        self._env.close()


def check_staged(applied: Applied, staged_count: int) -> None:
    """Check the number of staged records against the log.

    Raises:
        Corrupt: they differ.
    """
    if applied.staged_count != staged_count:
        raise Corrupt(f"state: {staged_count} records are staged; the log has {applied.staged_count}")


def _stage(transaction: Transaction, live: Table, other: Table, staging: Staging) -> None:
    if staging.clears_live:
        transaction.drop(live, delete=False)
    if staging.clears_staged:
        transaction.drop(other, delete=False)
    _write(transaction, other, staging.puts)


def _write(transaction: Transaction, table: Table, puts: Mapping[bytes, bytes | None]) -> None:
    pairs: list[tuple[bytes, bytes]] = []
    for key in sorted(puts):  # in order: neighbours share a page, which is then copied once
        value = puts[key]
        if value is None:
            transaction.delete(key, db=table)
        else:
            pairs.append((key, value))
    with transaction.cursor(table) as cursor:
        cursor.putmulti(pairs)


def encode_applied(applied: Applied) -> bytes:
    """Return the stored form of an applied record."""
    record = msgspec.msgpack.encode(applied)
    return checksum(record).to_bytes(4, "big") + record


def decode_applied(stored: bytes) -> Applied:
    """Return the applied record that `encode_applied` wrote.

    Raises:
        Corrupt: a wrong checksum, or a format that a newer version wrote.
    """
    if len(stored) < 4 or int.from_bytes(stored[:4], "big") != checksum(stored[4:]):
        raise Corrupt("state: the applied record has a wrong checksum")
    applied = msgspec.msgpack.decode(stored[4:], type=Applied)
    if applied.version != FORMAT_VERSION:
        raise UnsupportedFormat(f"state: format {applied.version} is not {FORMAT_VERSION}; a newer version wrote it")
    return applied


def load_applied(transaction: Transaction, meta: Table) -> Applied:
    """Return a state's applied record, or that of an empty state."""
    stored = transaction.get(b"applied", db=meta)
    return Applied() if stored is None else decode_applied(stored)


# -- damage --


def _verify(directory: Path) -> None:
    """Raise `Corrupt` if a state's file is damaged. A damaged installation beside it is just removed."""
    make_private_directory(directory)
    lock = lock_directory(directory)
    try:
        try:
            verify_file(_new(directory), TABLES)
        except Corrupt:
            remove_directory(_new(directory))
        verify_file(directory, TABLES)
    finally:
        os.close(lock)


def verify_unless_open(directory: Path) -> None:
    """Raise `Corrupt` if a state is damaged, or marked so. If a process has it open, that one has verified it."""
    require_unmarked(directory)
    with contextlib.suppress(InUse):
        os.close(lock_directory(directory))  # Holding the lock would keep a server from starting.
        verify_file(directory, TABLES)


def marked_damage(directory: Path) -> str:
    """Return the finding with which a state is marked as damaged; empty if it is not."""
    marker = directory / DAMAGE_MARKER
    if not exists(marker):
        return ""
    return marker.read_text(errors="replace").strip() or "it is marked as damaged"  # On a full disk, it stays empty.


def require_unmarked(directory: Path) -> None:
    """Raise `Corrupt` if a state is marked as damaged."""
    if finding := marked_damage(directory):
        raise Corrupt(f"{directory.name}/{DAMAGE_MARKER} says: {finding}")


def mark_damage(directory: Path, finding: str) -> None:
    """Mark a state as damaged, durably; an empty finding removes the mark."""
    marker = directory / DAMAGE_MARKER
    if finding:
        marker.touch(0o600)
        with contextlib.suppress(OSError):
            marker.write_text(finding + "\n")
    else:
        marker.unlink(missing_ok=True)
    sync_directory(directory)


def keep_damaged_file(directory: Path) -> None:
    """Move the file of a closed and marked state aside, which leaves an empty state."""
    if not exists(directory / LMDB_FILE):
        return
    kept = directory.with_name(directory.name + ".damaged")
    make_private_directory(kept)
    (directory / LMDB_FILE).replace(kept / LMDB_FILE)
    (directory / "lock.mdb").unlink(missing_ok=True)  # Guests of the old file must not share it with a new one.
    sync_directory(kept)
    sync_directory(directory)
    log.warning("kept the damaged state for inspection", extra={"file": str(kept / LMDB_FILE)})


# -- replacing a state with a snapshot: after a crash at any step, `recover` completes or rolls back the replacement --


def _new(directory: Path) -> Path:
    return directory.with_name(directory.name + ".new")


def _old(directory: Path) -> Path:
    return directory.with_name(directory.name + ".old")


def replace_directory(directory: Path) -> None:
    """Replace `directory` with the completed `<directory>.new`; neither may be open.

    This takes several renames, the first of which moves the old directory aside. Each rename is durable before the next one,
    so that `recover` can tell after a crash which steps are missing.
    """
    remove_directory(_old(directory))
    directory.rename(_old(directory))
    sync_directory(directory.parent)
    _new(directory).rename(directory)
    sync_directory(directory.parent)
    remove_directory(_old(directory))


def recover(directory: Path) -> None:
    """Complete a replacement that a crash interrupted; without one, change nothing."""
    if not exists(directory) and exists(_old(directory)):
        # Only replace_directory moves the old state aside, and only for a completed new one.
        survivor = _new(directory) if exists(_new(directory)) else _old(directory)
        survivor.rename(directory)
        sync_directory(directory.parent)
    if exists(directory):
        remove_directory(_old(directory))


def remove_directory(directory: Path) -> None:
    """Remove an environment's directory and files, if it exists."""
    while exists(directory):
        for file in directory.iterdir():
            file.unlink()
        try:
            directory.rmdir()
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:  # a guest that was just opening it has created the lock file again
                raise


def _is_complete(directory: Path, map_bytes: int) -> bool:
    if not exists(directory):
        return False
    env = Environment(directory, TABLES, map_bytes=map_bytes)
    with contextlib.closing(env), env.read() as transaction:
        return transaction.get(b"applied", db=env.table("meta")) is not None
