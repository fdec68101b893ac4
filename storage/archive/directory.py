"""A directory as an object store, usually on a network file system.

* A file has mode 0600, and is synced before it gets its name. A hard link gives it that name only if the name is free.
* Only `upload`, which stores the archive's snapshots, creates the directory. If the directory vanishes with these snapshots,
  `create` must fail, because further segments of the log would be useless without them.
* Each call runs in a daemon thread, so a hanging file system blocks neither other work nor the end of the process.
"""

import asyncio
import contextlib
import errno
import heapq
import os
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, override

from conclave.formats.files import exists, sync_directory, sync_file
from conclave.storage.archive.nfs import mount_warnings
from conclave.storage.archive.objects import DELETE_DENIED, PAGE_NAMES_MAX, PIECE_BYTES, ObjectStore, Stamp, deadline
from conclave.storage.archive.segment import SEGMENT_BYTES_MAX
from conclave.storage.errors import ObjectStoreError

THREADS_MAX: Final = 64
"""Calls at a time, including those that hang beyond their deadline."""
DELETES_MAX: Final = 200
"""Files that are deleted within one deadline."""
ABANDONED_SECONDS: Final = 3600
"""An incomplete file that has not grown for this long was left by a crash."""
_BAD_LINK: Final = frozenset({errno.ELOOP, errno.EACCES, errno.ENOTDIR, errno.ENAMETOOLONG})
"""Why the target of a foreign symbolic link cannot be examined."""
_NO_LINKS: Final = frozenset({errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK})
"""The errors of a file system without hard links."""
_INCOMPLETE: Final = ".upload-{}.incomplete"
"""The name of a file until `_publish` gives it its own."""


class DirectoryStore(ObjectStore):
    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._threads = threading.Semaphore(THREADS_MAX)

    @override
    def url(self, name: str = "") -> str:
        return (self._path / name).as_uri()

    @override
    async def create(self, name: str, data: bytes, sha256: str = "") -> bool:
        return await self._run("write", name, partial(self._create, name, data), len(data))

    def _create(self, name: str, data: bytes) -> bool:
        fresh = self._new_file()
        try:
            _append(fresh, data)
            return self._publish(fresh, name, _link)
        finally:
            fresh.unlink(missing_ok=True)

    @override
    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        await self._run("write", "", self._prepare)
        fresh = await self._run("write", "", self._new_file)
        size_bytes = 0
        try:
            async for piece in pieces:
                size_bytes += len(piece)
                await self._run("write", name, partial(_append, fresh, piece), len(piece))
            await self._run("write", name, partial(self._publish, fresh, name, os.replace), size_bytes)
        except BaseException:
            self._start(fresh.unlink)  # It is not awaited, because the file system may hang.
            raise

    @override
    async def upload_sample(self, name: str, data: bytes) -> Sequence[str]:
        await super().upload_sample(name, data)
        return await self._run("use", "", partial(mount_warnings, self._path))

    def _prepare(self) -> None:
        """Create the directory, and delete the incomplete files that crashes have left."""
        for directory in (*reversed(self._path.parents), self._path):
            _make_directory(directory)
        for file in self._path.glob(_INCOMPLETE.format("*")):
            with contextlib.suppress(OSError):  # It may be gone, or somebody else's.
                if file.stat().st_mtime < time.time() - ABANDONED_SECONDS:
                    file.unlink()

    def _new_file(self) -> Path:
        fresh = self._path / _INCOMPLETE.format(os.urandom(8).hex())
        fresh.touch(0o600, exist_ok=False)
        return fresh

    def _publish(self, fresh: Path, name: str, give_name: Callable[[Path, Path], None]) -> bool:
        """Make a complete file durable under its name. Return False if `give_name` has found that name taken."""
        target = self._path / name
        with fresh.open("r+b") as file:
            sync_file(file.fileno())
        _make_directory(target.parent)
        try:
            give_name(fresh, target)
        except FileExistsError:
            return False
        finally:  # Even a taken name is synced: an earlier attempt may have created it, and then failed before this sync.
            sync_directory(target.parent)
        return True

    @override
    async def read(self, name: str) -> bytes | None:
        def content() -> bytes | None:
            try:
                return _read(self._path / name, 0, SEGMENT_BYTES_MAX)
            except FileNotFoundError:
                return None

        return await self._run("read", name, content)

    @override
    async def check_readable(self, name: str) -> None:
        def read_byte() -> None:
            with contextlib.suppress(FileNotFoundError):
                _read(self._path / name, 0, 1)

        await self._run("read", name, read_byte)

    @override
    async def stream(self, name: str) -> AsyncGenerator[bytes]:
        offset = 0
        while piece := await self._run("read", name, partial(_read, self._path / name, offset, PIECE_BYTES)):
            offset += len(piece)
            yield piece

    @override
    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        found = self._stamps(directory, after, before)
        return await self._run("list", directory, lambda: {name: stamp.size_bytes for name, stamp in found})

    @override
    async def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp]]:
        found = self._stamps(directory, after, "")
        while page := await self._run("list", directory, lambda: dict(islice(found, PAGE_NAMES_MAX))):
            yield page

    def _stamps(self, directory: str, after: str, before: str) -> Iterator[tuple[str, Stamp]]:
        """Yield the files between two names, in order. This touches the disk only in the thread that iterates."""
        # The names are sorted in short runs and then merged, because one long sort would keep the GIL from the event loop.
        runs = []
        with contextlib.suppress(FileNotFoundError), os.scandir(self._path / directory) as files:
            names = (f"{directory}/{file.name}" if directory else file.name for file in files if _is_file(file))
            wanted = (name for name in names if after < name and (not before or name < before))
            while run := sorted(islice(wanted, PAGE_NAMES_MAX)):
                runs.append(run)
        for name in heapq.merge(*runs):
            with contextlib.suppress(FileNotFoundError):
                found = (self._path / name).stat()
                # A copy can keep the time of modification, so only the ctime shows that a file was replaced.
                yield name, Stamp(found.st_size, found.st_ctime_ns)

    @override
    async def delete(self, names: Sequence[str]) -> None:
        def unlink(start: int) -> None:
            for name in names[start : start + DELETES_MAX]:
                try:
                    (self._path / name).unlink(missing_ok=True)
                except PermissionError as error:
                    raise OSError(error.errno, f"{error.strerror}; {DELETE_DENIED}") from error

        for start in range(0, len(names), DELETES_MAX):
            await self._run("delete in", "", partial(unlink, start))

    async def _run[T](self, verb: str, name: str, work: Callable[[], T], size_bytes: int = 0) -> T:
        """Run work in a thread, with a deadline that grows with `size_bytes`. `verb` and `name` are for the error message."""
        failure = f"cannot {verb} {self._path / name}"
        try:
            async with deadline(failure, size_bytes):
                return await asyncio.wrap_future(self._start(work))
        except OSError as error:
            raise ObjectStoreError(f"{failure}: {(error.strerror or 'it failed').lower()}") from error

    def _start[T](self, work: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()  # A deadline cannot cancel it now, so the thread can always set its result.

        def run() -> None:
            try:
                future.set_result(work())
            except Exception as error:  # noqa: BLE001  (the caller gets it)
                future.set_exception(error)
            finally:
                self._threads.release()

        if self._threads.acquire(blocking=False):
            threading.Thread(target=run, name="archive", daemon=True).start()
        else:
            future.set_exception(ObjectStoreError(f"{self._path} does not respond"))
        return future


def _link(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError as error:
        if error.errno in _NO_LINKS:
            raise OSError(error.errno, "an archive needs a file system with hard links") from error
        raise


def _is_file(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_file()
    except OSError as error:
        if entry.is_symlink() and error.errno in _BAD_LINK:
            return False
        raise


def _make_directory(path: Path) -> None:
    if not exists(path):
        path.mkdir(0o700, exist_ok=True)
        sync_directory(path.parent)


def _append(path: Path, data: bytes) -> None:
    with path.open("r+b") as file:  # Unlike "a", this mode does not create a deleted file again.
        file.seek(0, os.SEEK_END)
        file.write(data)


def _read(path: Path, offset: int, bytes_max: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(min(bytes_max, os.fstat(file.fileno()).st_size))
