"""The work of the commands that fetch, list and verify backups without a server, and without the keys of their cluster.

An *archive* is a directory or a bucket with *bases*, which are snapshots, and *segments*, which have the log entries after
them (`segment.py`). A *bundle* is a base and its segments up to some date, as one file that is accepted wherever a snapshot
is (`bundle.py`). `Replay` reads either kind of file, and yields the records of the resulting state.

Verification checks the exact format, all checksums, and that the records are complete and in order. Only a server can check
that the snapshot was encrypted by its keys, which it does before a restore.
"""

import asyncio
import contextlib
import errno
import os
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Final

from conclave.formats.files import is_file
from conclave.storage.archive.bundle import MAGIC, fetch_or_advise
from conclave.storage.archive.catalog import Archive, Plan
from conclave.storage.archive.replay import Replay, Replayed
from conclave.storage.archive.times import Times
from conclave.storage.archive.urls import OpenBucket, open_url
from conclave.storage.errors import Full, StorageError

_DIRECTORY_BYTES: Final = 16
"""A storage key starts with the id of its directory or table (docs/internals/storage.md)."""


class Unusable(Exception):
    """A file or an archive gives no state that a server could restore; the message says why."""


def fetch_file(
    url: str,
    file: IO[bytes],
    *,
    date_ns: int | None,
    file_prefix: str,
    open_bucket: OpenBucket,
    progress: Callable[[int, int], None],
) -> Plan:
    """Download the bundle for a date from the archive at `url` into `file`, and return its plan.

    Args:
        date_ns: None for the archive's end.
        file_prefix: the start of the names of the archive's objects; empty to find it out from the listing.

    Raises:
        Unusable: the archive cannot be read, or cannot restore that date.
        OSError: the file cannot be written.
    """

    async def download() -> Plan:
        archive = await _open(url, file_prefix, open_bucket)
        plan = await archive.find(date_ns)
        async with contextlib.aclosing(fetch_or_advise(archive, plan, progress)) as pieces:
            async for piece in pieces:
                file.write(piece)
        return plan

    try:
        return asyncio.run(download())
    except StorageError as error:
        raise Unusable(str(error)) from error


def list_times(url: str, *, file_prefix: str, open_bucket: OpenBucket, warn: Callable[[str], None]) -> Times:
    """Return the dates that an archive can restore; raises `Unusable`, also if there is none."""

    async def survey() -> Times:
        archive = await _open(url, file_prefix, open_bucket)
        found = await archive.survey(tries_bases=True)
        if not (periods := found.restorable(found.periods)):
            reason = "; ".join(found.warnings) or "no base snapshot has its segments"
            raise Unusable(f"the archive in {archive.store.url()} cannot restore any time: {reason}")
        for warning in found.warnings:
            warn(warning)
        return Times(periods)

    try:
        return asyncio.run(survey())
    except StorageError as error:
        raise Unusable(str(error)) from error


async def _open(url: str, file_prefix: str, open_bucket: OpenBucket) -> Archive:
    store = open_url(url, open_bucket)
    return Archive(store, file_prefix) if file_prefix else await Archive.discover(store)


def is_bundle(file: Path) -> bool:
    """Whether a file can be read, and starts like a bundle."""
    with contextlib.suppress(OSError):
        if is_file(file):
            with file.open("rb") as source:
                return source.read(len(MAGIC)) == MAGIC
    return False


def verify_snapshot(file: Path) -> Replayed:
    """Verify a whole snapshot or bundle, in bounded memory.

    Raises:
        Unusable: it is not a snapshot, or it was changed.
        OSError: it cannot be read, or there is no temporary space.
    """
    with _replaying(file) as replay:
        for _ in replay.records():  # Reading the records checks them.
            pass
        return replay.result()


def count_records(file: Path, *, is_by_directory: bool, prefix: str = "") -> list[tuple[str, int, int]]:
    """Count the records of a snapshot or bundle whose names start with `prefix`.

    Without the keys, a record's name is its storage key in hex: "DIRECTORY/RECORD". The result has a row for each record, or
    with `is_by_directory` for each directory: its name, its number of records, and their bytes. The highest number is first.

    Raises:
        Unusable, OSError: as `verify_snapshot`.
    """
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    with _replaying(file) as replay:
        for key, value in (pair for pairs in replay.records() for pair in pairs):
            directory = key[:_DIRECTORY_BYTES].hex()
            whole = f"{directory}/{key[_DIRECTORY_BYTES:].hex()}"
            if whole.startswith(prefix):
                name = directory if is_by_directory else whole
                counts[name] += 1
                sizes[name] += len(key) + len(value)
    return [(name, count, sizes[name]) for name, count in counts.most_common()]


@contextlib.contextmanager
def _replaying(file: Path) -> Iterator[Replay]:
    # `Replay` needs a temporary directory only to sort a large bundle. `tempfile.gettempdir` would fail at once without a
    # writable one, so the directory is chosen here.
    with file.open("rb") as source, Replay(source, Path(os.environ.get("TMPDIR") or "/tmp")) as replay:  # noqa: S108
        try:
            yield replay
        except Full as error:
            raise OSError(errno.ENOSPC, str(error)) from error
        except StorageError as error:
            raise Unusable(str(error)) from error
