"""Opens the place of an archive, and checks it when it is configured.

An *archive* is a continuous backup, and its *place* is its bucket or directory. It consists of *bases*, which are full
snapshots, and of *segments* with the log entries between them. The *mark* is a segment that the cluster remembers writing. A
place that does not reach the mark lacks the newest backups. `archive_settings.py` explains the settings.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, override

from msgspec import convert, structs

from conclave.core.node.vault import Vault
from conclave.formats.files import is_directory
from conclave.providers.aws.s3.settings import S3Settings
from conclave.providers.aws.s3.store import S3Store
from conclave.sdk.errors import InvalidRequest
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.objects import Stamp
from conclave.storage.errors import ObjectStoreError
from conclave.system.backup.archive_settings import RETAIN_MAX, ArchiveSettings, Mark
from conclave.system.backup.archiving.evidence import newest_header, reaches
from conclave.system.backup.archiving.ownership import owned
from conclave.system.backup.schedule import NoSpace, require_space

NOT_ALLOWED: Final = (
    'the directory (path_prefix) must be an absolute path without "..", within allowed_paths; '
    "set that in the snapshots block of each node's configuration, and restart the nodes"
)
OUTDATED: Final = (
    "{0} lacks the newest backups, so no new ones are written; mount the share on every node. "
    "If they are gone for good, or on a node's own disk, then run `conclave backup enable {0}` again"
)
NO_CONDITIONS: Final = (
    "this server ignores or rejects conditional writes (If-None-Match), so two writers could overwrite each other; "
    "use another server, or set sync_interval=0 to store only full snapshots"
)


async def open_archive(
    settings: ArchiveSettings,
    allowed_paths: Sequence[Path],
    *,
    may_create: bool = False,
    mark: Callable[[], Mark | None] = lambda: None,
) -> Archive:
    """Return the archive that the settings name, or raise `ObjectStoreError`. For the flags, see `_LimitedDirectory`."""
    if settings.storage_type != "local":
        bucket = await asyncio.to_thread(S3Store, convert(settings.aws, S3Settings), settings.path_prefix)
        return Archive(bucket, settings.file_prefix)
    path = Path(settings.path_prefix)
    if not path.is_absolute() or ".." in path.parts or not settings.path_prefix.isprintable():
        raise ObjectStoreError(NOT_ALLOWED)
    directory = _LimitedDirectory(settings, allowed_paths, may_create=may_create, mark=mark)
    await directory.resolve()
    return directory.archive


async def checked(
    settings: ArchiveSettings,
    allowed_paths: Sequence[Path],
    *,
    vault: Vault,
    takes_over: bool,
    is_forced: bool,
    keeps_bases: bool,
    is_retain_implied: bool,
    may_begin_again: bool,
    try_place: Callable[[Archive, ArchiveSettings], Awaitable[bool]],
) -> ArchiveSettings:
    """Try the place of changed settings, and return the settings adjusted to it. Another cluster's archive is only read.

    Args:
        takes_over: whether this cluster is to replace another one as the archive's writer (`claims.py`).
        is_forced: whether it does so even if a primary is still working there.
        keeps_bases: whether `retain` grows to the number of bases in the place, and in a take-over to its last retention.
        is_retain_implied: whether the client has omitted `retain`. In a new place, that has the effect of `keeps_bases`.
        may_begin_again: whether a place that lacks the newest backups counts as a new one, which gives those backups up.
        try_place: `Trial.run` in `trial.py`; it returns whether the place honours conditional writes.

    Raises:
        InvalidRequest, StorageError: the place cannot be used.
    """
    archive = await open_archive(structs.replace(settings, local_max_space=0), allowed_paths, may_create=True)
    # `settings.url` still names the previous place, or is empty. URLs are compared because a path has several spellings.
    if is_retain_implied and settings.url != archive.store.url():
        keeps_bases = True
    # These are the settings with this cluster as the owner, or None if it may only read the archive.
    writable = await owned(vault, archive, settings, takes_over=takes_over, is_forced=is_forced)
    if writable:
        # A place is *known* if the settings named it before. It keeps its mark, so lost backups are noticed. With
        # `may_begin_again`, a place that has had segments, and no longer reaches its mark, counts as new instead.
        is_known_place = writable.url == archive.store.url()
        if is_known_place and may_begin_again and not settings.may_be_empty:
            is_known_place = await reaches(archive, writable.mark)
        if is_known_place:
            # `may_be_empty` says that an archive without segments is normal, and `owned` sets it if it finds none. But if
            # a known place has had segments, they are lost, so the flag must stay False.
            writable = structs.replace(writable, may_be_empty=writable.may_be_empty and settings.may_be_empty)
        else:  # The settings of a new place have no `url`.
            writable = structs.replace(writable, url="", mark=Mark())
        settings = structs.replace(writable, is_conditional=await try_place(archive, writable))
    if keeps_bases:
        base_count = len(await archive.bases())
        if base_count > settings.retain:
            settings = structs.replace(settings, retain=min(base_count, RETAIN_MAX))
    if keeps_bases and takes_over:
        # The newest segment has its owner's interval and `retain`. `keeping` retains at least as many bases, for as long.
        newest = await newest_header(archive)
        if newest and newest.retention:
            settings = settings.keeping(*newest.retention)
    if settings.sync_interval_seconds and not settings.is_conditional:
        raise InvalidRequest(NO_CONDITIONS)
    return structs.replace(settings, url=archive.store.url())


class _LimitedDirectory(DirectoryStore):
    """A directory that stays within `allowed_paths` and `local_max_space`, and leaves space for the node's own data.

    The directory is often a network share. While that is not mounted, the path is missing, or is a bare mount point on this
    node's own disk. Neither must be taken for an empty archive, so `check` reports both as an outage. A share can vanish or
    return during a listing, so it is checked before and afterwards.

    Args:
        may_create: whether a missing directory is acceptable.
        mark: returns the mark that the directory must reach, which a bare mount point does not; None to skip that check.
    """

    def __init__(
        self,
        settings: ArchiveSettings,
        allowed_paths: Sequence[Path],
        *,
        may_create: bool,
        mark: Callable[[], Mark | None],
    ) -> None:
        super().__init__(Path(settings.path_prefix))
        self.archive = Archive(self, settings.file_prefix)
        self._allowed_paths = allowed_paths
        self._may_create = may_create
        self._mark = mark
        self._bytes_max = settings.local_max_space
        self._stored_bytes: int | None = None  # None: to be measured
        self._uploading_bytes = 0

    async def resolve(self) -> None:
        """Follow symbolic links, so that a directory has one URL; raises like `check`."""
        # `_run` calls a function in a thread. Its first two arguments are the verb and the object's name for error messages.
        self._path = Path(await self._run("use", "", lambda: os.path.realpath(self._path)))
        # `check` reads the mark through this plain store. The methods of this class would call `check` again.
        self._unchecked = Archive(DirectoryStore(self._path), self.archive.file_prefix)
        await self.check()

    async def check(self, wanted_bytes: int = 0) -> None:
        """Raise `ObjectStoreError` unless the directory is usable, and this much may be written.

        The path is compared with `allowed_paths` each time, because a symbolic link can appear at any time.
        """
        await self._run("use", "", partial(self._check_disk, wanted_bytes))
        mark = self._mark()
        if mark and not await reaches(self._unchecked, mark):
            raise ObjectStoreError(OUTDATED.format(self._path))
        if not (wanted_bytes and self._bytes_max):
            return
        if self._stored_bytes is None:
            sizes = await self.archive.bases() | await self.list(self.archive.segment_directory)
            self._stored_bytes = sum(sizes.values())
        if self._stored_bytes + self._uploading_bytes + wanted_bytes > self._bytes_max:
            self._stored_bytes = None
            raise ObjectStoreError(
                f"the archive would exceed local_max_space, {self._bytes_max} bytes; raise that, or lower retain"
            )

    def _check_disk(self, wanted_bytes: int) -> None:
        allowed = [os.path.realpath(each) for each in self._allowed_paths]
        for directory in (self._path, self._path / self.archive.segment_directory):
            if not any(map(Path(os.path.realpath(directory)).is_relative_to, allowed)):
                raise ObjectStoreError(NOT_ALLOWED)
        if not (self._may_create or is_directory(self._path)):
            raise ObjectStoreError(f"{self._path} is missing; mount it, or write the settings again to create it")
        try:
            if wanted_bytes:
                require_space(self._path, wanted_bytes)
        except NoSpace as error:
            raise ObjectStoreError(str(error)) from error

    @override
    async def read(self, name: str) -> bytes | None:
        if (content := await super().read(name)) is None:
            # The share may have been away. If it is back by the time of the check, the second read finds the object.
            await self.check()
            return await super().read(name)
        return content

    @override
    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        await self.check()
        sizes = await super().list(directory, after=after, before=before)
        await self.check()
        return sizes

    @override
    async def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp]]:
        await self.check()
        async for page in super().pages(directory, after=after):
            yield page
        await self.check()

    @override
    async def create(self, name: str, data: bytes, sha256: str = "") -> bool:
        await self.check(len(data))
        if self._stored_bytes is not None:
            self._stored_bytes += len(data)
        return await super().create(name, data)

    @override
    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        async def counted() -> AsyncIterator[bytes]:
            async for piece in pieces:
                await self.check(len(piece))
                self._uploading_bytes += len(piece)
                yield piece

        await self.check()
        try:
            await super().upload(name, counted())
        finally:
            self._stored_bytes = None
            self._uploading_bytes = 0

    @override
    async def delete(self, names: Sequence[str]) -> None:
        await self.check()
        await super().delete(names)
        self._stored_bytes = None
