"""The bases of one archive: saving and verifying them.

An *archive* is a continuous backup (`writer.py`). It has *bases*, which are snapshots, and numbered *segments* with the log
entries that follow. Each segment's header names the newest base. A *replay* applies the entries of segments to a base.

A *regular* base follows from the previous base and the segments since, so their replay must give the same records. The base
of a *reset* does not follow from them, as after a restore.

* A regular base is read back, and compared with the replay of the previous one, before a segment names it. So a later leader
  knows that every named regular base is verified.
* The base of a reset has nothing to be compared with. It is only read back.
* A snapshot is *matched* if another member has confirmed that it has the same records. If the base of a reset is not matched,
  its node may have lacked a record. So the writer later compares the replay of that base with a matched state (`compare`).
* A base that fails is deleted. Where that is not possible, as in an append-only archive, only a few may fail in each of the
  archive's intervals between two bases.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from pathlib import Path
from typing import Final

from msgspec import msgpack

from conclave.core.node.vault import Vault
from conclave.storage.archive.bundle import check_base, fetch
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.replay import Replay
from conclave.storage.archive.segment import Base, Header
from conclave.storage.archive.times import Period
from conclave.storage.errors import Corrupt, ObjectStoreError, ReadDenied, SnapshotMismatch, StorageError
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving.status import Status
from conclave.system.backup.opening import paced, receive, replaying
from conclave.system.backup.schedule import RETRY_SECONDS
from conclave.system.backup.snapshots import SavedFile

log = logging.getLogger(__name__)

FAILURES_MAX: Final = 3
FAILURE_SECONDS_MAX: Final = 3600
"""A failure counts for the archive's interval between two bases, but no longer than this."""


class Failures:
    """Counts the recent bases that were uploaded in vain, so that they do not pile up."""

    def __init__(self, settings: ArchiveSettings, monotonic_seconds: Callable[[], float]) -> None:
        self._now_seconds = monotonic_seconds
        self._lifetime_seconds = min(settings.interval_seconds, FAILURE_SECONDS_MAX)
        self._expiries: deque[float] = deque(maxlen=FAILURES_MAX)

    def add(self) -> None:
        self._expiries.append(self._now_seconds() + self._lifetime_seconds)

    @property
    def are_too_many(self) -> bool:
        """Whether even the oldest of the last `FAILURES_MAX` failures still counts."""
        return len(self._expiries) == FAILURES_MAX and self._now_seconds() < self._expiries[0]


class Bases:
    """Works on the bases of an archive, and keeps their part of its status.

    Attributes:
        verified_name: of the last base that this object has verified.
        matched_name: of the last base that is known to agree with another member.
    """

    def __init__(self, vault: Vault, spool_directory: Path, archive: Archive, status: Status) -> None:
        self.verified_name = self.matched_name = ""
        self._vault = vault
        self._spool_directory = spool_directory
        self._archive = archive
        self._status = status
        self._failures = Failures(status.settings, vault.store.monotonic_seconds)
        self._last_failure = ""

    def check_failures(self) -> None:
        """Raise `ObjectStoreError` if the next base for `verify_new` has to wait."""
        if self._failures.are_too_many:
            raise ObjectStoreError(
                f"{FAILURES_MAX} base snapshots have failed their verification: {self._last_failure}; "
                "the next one follows within an hour, or when you write the settings again"
            )

    async def upload(self, saved: SavedFile, after: Header | None) -> Base:
        """Upload a snapshot as a base. `after` is the last segment that was stored before it was saved; None without any."""
        status = self._status
        wall_ns = self._vault.store.wall_ns
        began_ns = status.saving_since_ns = wall_ns()
        try:
            base = await self._archive.upload_base(
                saved,
                index=saved.applied.index,
                key_term=saved.key_term,
                first_segment=after.number + 1 if after else 1,
            )
        finally:
            status.saving_since_ns = 0
            status.last_save_ns = began_ns, wall_ns()
        if saved.is_matched:
            self.matched_name = base.name
        log.info("archived a base snapshot", extra={"file": base.name, "size_bytes": base.size_bytes})
        return base

    async def verify_new(self, base: Base, head: Header | None = None) -> None:
        """Verify a base that no segment names yet, and discard it if that fails. `head` is as for `verify`."""
        try:
            while not await self._try_verify(base, head):  # noqa: ASYNC110  (a pause between attempts)
                await asyncio.sleep(RETRY_SECONDS)
        except Exception as error:  # Whatever has failed, the writer's next attempt uploads another base.
            if not await self._delete(base):
                self._failures.add()
                self._last_failure = str(error) if isinstance(error, StorageError) else "the log has the reason"
            raise
        finally:
            self._status.faults["reading"] = ""

    async def _try_verify(self, base: Base, head: Header | None) -> bool:
        """Verify a base. Return False if reading has failed, and the same base should be tried again.

        That is so in an append-only archive that still lists the base: it cannot be deleted, so new ones would pile up.
        """
        try:
            await self.verify(base, head)
        except ObjectStoreError as error:
            if not self._status.settings.is_append_only or base.name not in await self._archive.bases():
                raise
            if not self._status.faults.get("reading"):
                log.error("archiving failed", extra={"reason": str(error)})  # noqa: TRY400  (its text says it)
            self._status.faults["reading"] = str(error)
            return False
        return True

    async def _delete(self, base: Base) -> bool:
        if not self._status.settings.is_append_only:
            with contextlib.suppress(ObjectStoreError):  # Retention deletes it later.
                await self._archive.store.delete([base.name])
                return True
        return False

    async def verify(self, base: Base, head: Header | None = None) -> None:
        """Read a base back, and compare it with a replay if there is a `head`.

        Args:
            head: the header of a segment that has reached the index of `base`. The replay starts at the earlier base that
                this header names.

        Raises:
            Corrupt, SnapshotMismatch, WrongKey: the archive is damaged.
        """
        digest = await self.digest(self._download(base))
        if head is not None:
            try:
                await self.compare(head, base.index, digest)
            except ReadDenied as error:
                # An object of the replay is denied. `Corrupt` makes the writer start again with a reset. That helps only if
                # new objects can be read, so this call raises if the new base is denied, too, as in an outage.
                await self._archive.store.check_readable(base.name)
                raise Corrupt(str(error)) from error
        self.verified_name = base.name
        self._status.verified_ns = self._vault.store.wall_ns()

    async def compare(self, head: Header, index: int, digest: bytes) -> None:
        """Compare the replay up to an entry with the `digest` of the state there; raises like `verify`."""
        plan = await self._archive.find_index(Period(head.base, head), index)
        if await self.digest(fetch(self._archive, plan)) != digest:
            raise SnapshotMismatch(f"the replay of {head.base.name} differs from the state at entry {index}")

    async def _download(self, base: Base) -> AsyncGenerator[bytes]:
        digest = hashlib.sha256()
        async with contextlib.aclosing(self._archive.store.stream(base.name)) as pieces:
            async for piece in pieces:
                digest.update(piece)
                yield piece
        check_base(base, digest.digest())

    async def digest(self, pieces: AsyncGenerator[bytes]) -> bytes:
        """Return a hash of the records that a restore of this file would give."""
        store = self._vault.store
        directory = self._spool_directory
        digest = hashlib.sha256()
        async with contextlib.aclosing(pieces):
            file = await receive(self._vault, pieces, directory)
        try:
            with replaying(self._vault, file, directory) as replay:
                async for encoded in paced(store, _encoded_records(replay)):
                    digest.update(encoded)
                replay.authenticate(self._vault.reading().barrier.keyring)
        finally:
            store.in_thread_later(file.close)
        return digest.digest()


def _encoded_records(replay: Replay) -> Iterator[bytes]:
    return (b"".join(map(msgpack.encode, pairs)) for pairs in replay.records())
