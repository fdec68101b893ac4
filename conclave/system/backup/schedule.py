"""Scheduled snapshots: a node saves and verifies them by itself, at an interval, in a directory of its own.

    due ▸ save under a temporary name ▸ sync ▸ verify as before a restore ▸ rename ▸ remove the oldest

Rules it enforces:

* A file with a final name is complete, durable, and can be restored by this cluster: it was read to its last byte, and
  its seal was opened. Incomplete files have other names.
* The newest files are kept, as many as the schedule says; an old one is removed only after a new one was verified.
* The names of the existing files determine when the next one is due, so a restart neither skips nor repeats one.
* A file with a date in the future proves that a clock is or was wrong, but not which. It neither counts nor is removed.
* Nothing is saved while this node is sealed. Failures are logged, shown in its health, and retried soon.
* The log and the state may share the disk, so a snapshot is written only while enough space remains for them. An incomplete
  file is removed at once, and again at the start of the node.

Each node with a schedule saves its own copies, because a copy may be lost with its disk. The snapshots in archives, their
*bases*, follow the same rules for timing, failures, retention and disk space. So `archiving/` uses `Timer`, `failure_of` and
`require_space`, too.
"""

import asyncio
import contextlib
import datetime as dt
import logging
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Final
lazy import shutil

from msgspec import Struct

from conclave.cluster.errors import ClusterError
from conclave.cluster.health import Check
from conclave.core.scope import Scope
from conclave.formats.files import sync_directory, sync_file
from conclave.sdk.errors import RequestError, Unavailable
from conclave.storage.errors import Corrupt, StorageError, is_corruption
from conclave.system.backup.snapshots import CORRUPT_HERE, Snapshots
lazy from conclave.core.node.vault import Vault
lazy from conclave.system.backup.opening import DISK_RESERVE_BYTES

log = logging.getLogger(__name__)


LOOK_SECONDS: Final = 1.0
"""How often to check whether a snapshot is due."""
RETRY_SECONDS: Final = 60.0
"""Pause after a failed snapshot."""
RESERVED_PART: Final = 0.25
"""The part of a disk that must stay free for the log and the state, up to `DISK_RESERVE_BYTES`."""
SPACE_CHECK_BYTES: Final = 1 << 20
"""Number of bytes written between two checks of the free space."""
NAME_FORMAT: Final = "conclave-%Y%m%dT%H%M%SZ.snap"
FAILING: Final = "the last scheduled snapshot has failed; the log of this node has the reason"
_PATTERN: Final = "conclave-*Z.snap"
_UNFINISHED: Final = ".unfinished.snap"


class Schedule(Struct, frozen=True):
    """The schedule.

    Attributes:
        retain_count: number of newest files to keep, at least 1.
    """

    directory: Path
    interval_seconds: float
    retain_count: int


class NoSpace(OSError):
    """The disk does not have enough space for another snapshot."""


class DamagedFile(Corrupt):
    """A written snapshot fails its verification. Its disk may be at fault, so the state does not count as corrupt."""


class ScheduledSnapshots:
    """The scheduled snapshots of one node.

    Args:
        vault: the core to save.
        snapshots: saves and verifies.
        schedule: the interval and the directory.
    """

    def __init__(
        self,
        vault: Vault,
        snapshots: Snapshots,
        schedule: Schedule,
        utc_now: Callable[[], dt.datetime] | None = None,
    ) -> None:
        self._vault = vault
        self._snapshots = snapshots
        self._schedule = schedule
        self._utc_now = utc_now or (lambda: dt.datetime.fromtimestamp(vault.store.wall_ns() / 1e9, dt.UTC))
        self._timer = Timer(schedule.interval_seconds, vault.store.monotonic_seconds)
        self._has_files = False  # at the last check, to notice if they disappear

    def create_directory(self) -> None:
        """Create the directory, before the node starts.

        Raises:
            OSError: the directory cannot be created.
        """
        directory = self._schedule.directory
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise OSError(f"the directory for snapshots, {directory}, cannot be created: {error.strerror}") from error

    def start(self, scope: Scope) -> None:
        """Save snapshots whenever this node is unsealed."""
        self._snapshots.report(interval_seconds=self._schedule.interval_seconds)
        scope.spawn(self._run())

    async def _run(self) -> None:
        while True:
            has_failed = bool(await failure_of(self._save_if_due(), "scheduled snapshot failed"))
            self._snapshots.report(is_failing=has_failed)
            self._vault.health.report(Check.SNAPSHOTS, FAILING if has_failed else "")
            await asyncio.sleep(RETRY_SECONDS if has_failed else LOOK_SECONDS)

    async def _save_if_due(self) -> None:
        if self._vault.is_sealed:
            return
        now = self._utc_now()
        newest = await self._vault.store.in_thread(lambda: self._newest(now))
        if self._has_files and not newest:
            log.warning("the scheduled snapshots are gone; check the mount of their directory")
        self._has_files = newest is not None
        self._snapshots.report(scheduled_seconds=int(newest.timestamp()) if newest else 0)
        # No snapshot is saved before the scrubber has checked all records for damage once.
        if self._vault.scrubber.rounds and self._is_due(now, newest):
            try:
                await self.save()
            except StorageError as error:
                if is_corruption(error) and not isinstance(error, DamagedFile):
                    self._vault.store.note_corruption(error)
                raise

    def is_due(self) -> bool:
        """Tell whether the newest file is older than the interval, or missing."""
        now = self._utc_now()
        return self._is_due(now, self._newest(now))

    def _is_due(self, now: dt.datetime, newest: dt.datetime | None) -> bool:
        return self._timer.is_due((now - newest).total_seconds() if newest else None)

    async def save(self) -> Path:
        """Save a snapshot, verify it, and remove old ones; return its path.

        Raises:
            OSError: it cannot be written, or there is not enough space.
            StorageError: the written file differs from the state, or the state cannot be read.
            RequestError, ClusterError: as for `Snapshots.save`; also if the state is corrupt, because the file would replace
                an intact one.
        """
        directory = self._schedule.directory
        in_thread = self._vault.store.in_thread
        final = directory / self._utc_now().strftime(NAME_FORMAT)
        unfinished = directory / _UNFINISHED
        await in_thread(self._require_space_for_another)
        saved = await self._snapshots.save()
        # If this task is cancelled, the thread may still create the file afterwards. So the thread adds the file to this
        # stack itself, and closing the stack is queued behind that.
        opened = contextlib.ExitStack()
        try:
            file = await in_thread(lambda: opened.enter_context(_created(unfinished)))
            unchecked_bytes = 0
            async for piece in saved:
                await in_thread(_writing(file, piece))
                unchecked_bytes += len(piece)
                if unchecked_bytes >= SPACE_CHECK_BYTES:
                    unchecked_bytes = 0
                    await in_thread(lambda: require_space(directory))
            await in_thread(lambda: _sync(file))
            count = await self._check(file)
            if self._vault.store.is_corrupt:
                raise Unavailable(CORRUPT_HERE)
            size_bytes = await in_thread(lambda: self._publish(unfinished, final))
        finally:
            self._vault.store.in_thread_later(opened.close)
            saved.close()
        self._timer.restart()
        log.info("saved a scheduled snapshot", extra={"file": final.name, "size_bytes": size_bytes, "records": count})
        return final

    async def _check(self, file: IO[bytes]) -> int:
        try:
            return await self._snapshots.check(file)
        except Corrupt as error:
            raise DamagedFile(str(error)) from error

    def _require_space_for_another(self) -> None:
        """Check that there is enough space for a file like the newest one.

        Raises:
            NoSpace: there is not.
        """
        names = self._names()
        require_space(self._schedule.directory, (self._schedule.directory / names[-1]).stat().st_size if names else 0)

    def _newest(self, now: dt.datetime) -> dt.datetime | None:
        """Return the date of the newest file that is not in the future; None if there is none."""
        latest = now.strftime(NAME_FORMAT)  # The names sort like their dates.
        names = [name for name in self._names() if name <= latest]
        return dt.datetime.strptime(names[-1], NAME_FORMAT).replace(tzinfo=dt.UTC) if names else None

    def _names(self) -> list[str]:
        """Return the names of the existing snapshots, oldest first; other files in the directory are ignored."""
        return sorted(file.name for file in self._schedule.directory.glob(_PATTERN) if _is_ours(file.name))

    def _publish(self, unfinished: Path, final: Path) -> int:
        """Give a verified file its final name, and remove the expired files; return its size in bytes."""
        unfinished.rename(final)
        sync_directory(final.parent)
        names = self._names()
        count = names.index(final.name) + 1
        if future := names[count:]:
            log.warning("snapshots with a date in the future are kept", extra={"count": len(future), "file": future[0]})
        for name in expired(names[:count], self._schedule.retain_count):
            (final.parent / name).unlink(missing_ok=True)
        return final.stat().st_size


class Timer:
    """Tells when the next snapshot is due."""

    def __init__(self, interval_seconds: float, monotonic_seconds: Callable[[], float]) -> None:
        self._interval_seconds = interval_seconds
        self._monotonic_seconds = monotonic_seconds
        self.restart()

    def restart(self) -> None:
        """Note that a snapshot has been saved."""
        self._saved_seconds = self._monotonic_seconds()

    def is_due(self, age_seconds: float | None) -> bool:
        """Decide by the age of the newest snapshot; None if there is none."""
        # The time since the last save counts, too, because a file's date may come from a wrong clock. Assume an interval of
        # an hour, a save at 00:00, and an old file that is dated 00:59. At 01:00, that file seems to be one minute old.
        waited_seconds = self._monotonic_seconds() - self._saved_seconds
        return age_seconds is None or max(age_seconds, waited_seconds) >= self._interval_seconds


async def failure_of(work: Awaitable[object], message: str, known: str = "") -> str:
    """Run a step of a backup; return why it failed, or "". A reason other than the `known` one is logged."""
    try:
        await work
    except (RequestError, ClusterError, StorageError, OSError) as error:
        reason = str(error) or type(error).__name__
        if reason != known:
            log.error(message, extra={"reason": reason})  # noqa: TRY400  (its text says it)
        return reason
    except Exception:  # the edge of a loop: one failure must not end all backups
        log.exception(message)
        return "internal error; the node's log has the details"
    return ""


def expired[T](snapshots: Sequence[T], retain_count: int) -> Sequence[T]:
    """Return the snapshots to delete. `snapshots` is sorted oldest first, and ends with the newest verified one."""
    return snapshots[:-retain_count]


def _is_ours(name: str) -> bool:
    with contextlib.suppress(ValueError):
        dt.datetime.strptime(name, NAME_FORMAT).replace(tzinfo=dt.UTC)
        return True
    return False


def require_space(directory: Path, wanted_bytes: int = 0) -> None:
    """Check that a disk has space for this many bytes, and for the growth of the log and the state.

    Raises:
        NoSpace: it does not.
    """
    disk = shutil.disk_usage(directory)
    reserved_bytes = min(DISK_RESERVE_BYTES, int(disk.total * RESERVED_PART))
    if disk.free < wanted_bytes + reserved_bytes:
        raise NoSpace(
            f"the disk of {directory} has {disk.free >> 20} MiB free; "
            f"{(wanted_bytes + reserved_bytes) >> 20} MiB are needed: "
            "free some space, or keep fewer snapshots (retain)"
        )


def remove_unfinished(directory: Path) -> None:
    """Remove the files of interrupted snapshots, because their space may be needed."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        (directory / _UNFINISHED).unlink()


@contextlib.contextmanager
def _created(path: Path) -> Iterator[IO[bytes]]:
    """Create a file. At the end, close it, and delete it unless it was renamed."""
    path.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b") as file:
            yield file
    finally:
        path.unlink(missing_ok=True)


def _writing(file: IO[bytes], piece: bytes) -> Callable[[], int]:
    return lambda: file.write(piece)


def _sync(file: IO[bytes]) -> None:
    file.flush()
    sync_file(file.fileno())
