"""Opening LMDB, once for the whole package.

An `Environment` is one directory with LMDB's two files. Rules it enforces:

* Directories have mode 0700 and files 0600, independent of the umask.
* A directory has one owner: opening it twice, also from another process, raises `InUse`. The lock is on the directory
  itself, so no lock file remains.
* Every write transaction is synced. A failure that leaves the content of the disk unknown fences the environment: there is
  no later write, because a repeated sync may report success for pages that the kernel dropped (PostgreSQL's "fsyncgate",
  2018). A full disk is not such a failure: LMDB never overwrites pages in use and writes its meta page last, so the
  transaction has no effect.
* The map is reserved at full size, never grown. A terabyte of address space costs nothing, but growing a map requires that
  there are no readers, and a snapshot's reader may live for minutes (docs/internals/adr/0003-storage-layout.md).

This module does not interpret the tables' content.
"""

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import lmdb

from conclave.formats.files import exists, is_directory, sync_directory
from conclave.storage.errors import Corrupt, Fenced, Full, InUse, NotCreated, StorageError

MAP_BYTES: int = 1 << 40
"""Address space reserved for one environment; also the most it can hold."""
MAP_BYTES_MIN: int = 1 << 28
"""The smallest map to try on a machine with little address space (a small `ulimit -v`)."""
SHORT_WRITE_BYTES_MAX: int = 1 << 20
"""With less free space than this, a failed write is taken for a full disk."""
READERS_MAX: int = 126
"""The most concurrent read transactions: the event loop's, the storage thread's, one per worker and per snapshot."""

LMDB_FILE: Final = "data.mdb"
"""LMDB's name for its data file."""

_SIGNS_OF_DAMAGE: Final = (
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)

type Table = lmdb._Database  # noqa: SLF001  (the only name py-lmdb has for it)
type Transaction = lmdb.Transaction[bytes]


class Environment:
    """One LMDB environment: a directory, its tables, its single writer."""

    def __init__(self, directory: Path, tables: Sequence[str], *, map_bytes: int = MAP_BYTES) -> None:
        """Open `directory`, creating it and its tables where they are missing.

        Args:
            directory: created with mode 0700.
            tables: names of the tables, opened for the life of the environment.
            map_bytes: address space to reserve; less if the machine rejects this amount.

        Raises:
            InUse: the directory is already open.
            Corrupt: the files are not an LMDB environment.
            Full: the disk has no space for an empty environment.
            Fenced: the first sync failed.
        """
        self.directory = directory
        self._fenced = ""  # why no write is allowed any more; empty while writes are allowed
        make_private_directory(directory)
        self._lock = lock_directory(directory)
        try:
            with self._translated():
                self._env = _open(directory, len(tables), map_bytes)
                self._env.reader_check()  # as in `forget_dead_readers`
                self._env.sync(True)  # the previous process may have ended between a write and its sync
            sync_directory(directory)  # the file's entry in the directory may be unsynced, too
            for file in directory.iterdir():
                restrict(file, 0o600)
            with self._translated():
                self._tables = {name: self._env.open_db(name.encode()) for name in tables}
        except BaseException:
            os.close(self._lock)
            raise

    def table(self, name: str) -> Table:
        """Return one of the tables that were opened."""
        return self._tables[name]

    @contextlib.contextmanager
    def write(self) -> Iterator[Transaction]:
        """Open the one write transaction; commit and sync it at the end, or abort it if the block raises.

        Raises:
            Full: no space; nothing was written.
            Fenced: this or an earlier transaction failed; the disk's content is unknown.
        """
        if self._fenced:
            raise Fenced(self._fenced)
        with self._translated(fence=True):
            transaction = self._env.begin(write=True)
            try:
                yield transaction
                self._commit(transaction)
            except BaseException:
                transaction.abort()
                raise

    def read(self) -> Transaction:
        """Open a read transaction, which sees the state of one moment. The caller must end it."""
        with self._translated():
            return self._env.begin()

    def forget_dead_readers(self) -> None:
        """Release the read transactions of dead processes, which keep pages from being reused."""
        with self._translated():
            self._env.reader_check()

    def meaning(self, error: lmdb.Error) -> StorageError:
        """Translate an LMDB error of a read into one of ours."""
        return _translate(error, self.directory)

    def close(self) -> None:
        """Close the environment; no transaction may be open."""
        self._env.close()
        if self._lock >= 0:  # It is -1 after the first call.
            os.close(self._lock)
            self._lock = -1

    def _commit(self, transaction: Transaction) -> None:
        """Commit and sync. The only place that waits for the disk, so that tests can make it fail."""
        transaction.commit()

    @contextlib.contextmanager
    def _translated(self, *, fence: bool = False) -> Iterator[None]:
        """Translate LMDB's errors into ours. With `fence`, an error that leaves the disk unknown fences the environment."""
        try:
            yield
        except lmdb.Error as error:
            translated = _translate(error, self.directory)
            if fence and isinstance(translated, Fenced):
                self._fenced = str(translated)
            raise translated from error


class GuestEnvironment(Environment):
    """An environment that another process owns, opened for reading. It changes nothing but LMDB's table of readers."""

    def __init__(self, directory: Path, tables: Sequence[str], *, map_bytes: int = MAP_BYTES) -> None:
        """Open `directory`; raise `NotCreated` if its file or a table is missing."""
        self.directory = directory
        self._fenced = "another process owns this environment"
        file = directory / LMDB_FILE
        unfinished = NotCreated(f"{directory.name}: it is not created yet")
        if not exists(file) or not file.stat().st_size:
            raise unfinished
        # The owner may replace the directory at any time, as when it installs a snapshot. LMDB opens two files by name, and
        # the data of one directory with the lock file of another would corrupt both. So LMDB gets the path of a descriptor,
        # which stays with one directory. Here, `_lock` is only that descriptor, and locks nothing.
        self._lock = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        with contextlib.ExitStack() as cleanup, self._translated():
            cleanup.callback(os.close, self._lock)
            self._env = _open(Path(f"/proc/self/fd/{self._lock}"), len(tables), map_bytes, is_read_only=True)
            cleanup.callback(self._env.close)
            try:
                self._tables = {name: self._env.open_db(name.encode(), create=False) for name in tables}
            except lmdb.NotFoundError:
                raise unfinished from None
            cleanup.pop_all()


def make_private_directory(directory: Path) -> None:
    """Create `directory` if it is missing, and `restrict` it to mode 0700."""
    make_directory(directory)
    restrict(directory, 0o700)


def restrict(file: Path | int, mode: int) -> None:
    """Set the mode of a path or descriptor, unless it belongs to another user, as on a volume that a group shares."""
    with contextlib.suppress(PermissionError):
        os.chmod(file, mode)  # noqa: PTH101  (also for a descriptor)


def make_directory(directory: Path) -> None:
    """Create `directory` and its missing parents durably, with mode 0700."""
    if not exists(directory):
        make_directory(directory.parent)
        with contextlib.suppress(FileExistsError):
            directory.mkdir(mode=0o700)
        with contextlib.suppress(PermissionError):  # a directory may be entered and written to, and not opened
            sync_directory(directory.parent)


def lock_directory(directory: Path) -> int:
    """Return a descriptor that owns `directory` while it is open.

    Raises:
        InUse: the directory already has an owner.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise InUse(f"{directory.name}: another process has this directory open") from error
    return descriptor


def _open(directory: Path, table_count: int, map_bytes: int, *, is_read_only: bool = False) -> lmdb.Environment:
    # Keys are random, so readahead would only load unrelated pages. `metasync` and `sync` stay on: every commit is durable.
    return open_lmdb(
        directory, map_bytes, max_dbs=table_count, max_readers=READERS_MAX, readahead=False, readonly=is_read_only
    )


def open_lmdb(path: Path, map_bytes: int, **options: Any) -> lmdb.Environment:
    """Open a directory or a single file, with a smaller map if the address space lacks room: a Raspberry Pi has 512 GiB."""
    file = path / LMDB_FILE if is_directory(path) else path
    used_bytes = file.stat().st_size if exists(file) else 0
    if not used_bytes:
        # Fix the format of a new file. The environment variable LMDB_DEFAULT_LIB_VERSION could otherwise select one that
        # `state/verification.py` cannot check.
        options["lib_version"] = 0
    size = max(map_bytes, 2 * used_bytes)  # This gives a full map more room at the next start.
    while True:
        try:
            return lmdb.open(str(path), map_size=size, subdir=is_directory(path), mode=0o600, **options)
        except lmdb.MemoryError:
            if size // 2 < MAP_BYTES_MIN:
                raise
            size //= 2


def _translate(error: lmdb.Error, directory: Path) -> StorageError:
    where = directory.name
    if isinstance(error, lmdb.MapFullError):
        return Full(f"{where}: the map is full; it grows when the node is started again")
    if (
        isinstance(error, lmdb.DiskError)
        or _errno(error) in {errno.ENOSPC, errno.EDQUOT}
        or _was_cut_short(error, directory)
    ):
        return Full(f"{where}: no space left on the device")
    if isinstance(error, _SIGNS_OF_DAMAGE):
        return Corrupt(f"{where}: {error}")
    return Fenced(f"{where}: {error}")


def _was_cut_short(error: lmdb.Error, directory: Path) -> bool:
    """Tell whether a write failed for lack of space, which LMDB reports as an input/output error.

    A failed sync of a full disk looks the same and is as harmless: the next transaction writes its pages again.
    """
    if _errno(error) != errno.EIO:
        return False
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize < SHORT_WRITE_BYTES_MAX


def _errno(error: lmdb.Error) -> int:
    return getattr(error, "code", 0)
