"""The bases of one archive: saving them, verifying them, and deleting old ones.

* A regular base is read back, and compared with the replay of the previous one, before a segment names it. So each leader
  knows that it is verified.
* The base of a reset has nothing to be compared with. It neither starts retention nor counts for it: after a restore, the old
  history is needed most. In an archive without segments it is enough to read a base back, unless it is a claim's.
* The node that has made a reset may have lacked a record, while no member could tell. So the replay of that base is compared
  with a state that a member has matched.
"""

import contextlib
import hashlib
import logging
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path

from msgspec import msgpack

from conclave.core.node.vault import Vault
from conclave.storage.archive.bundle import check_base, fetch
from conclave.storage.archive.catalog import Archive, Period
from conclave.storage.archive.replay import Replay
from conclave.storage.archive.segment import Base, Header
from conclave.storage.errors import ObjectStoreError, SnapshotMismatch
from conclave.system.backup.archiving.status import Status
from conclave.system.backup.opening import paced, receive, replaying
from conclave.system.backup.schedule import expired
from conclave.system.backup.snapshots import SavedFile

log = logging.getLogger(__name__)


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

    async def upload(self, saved: SavedFile, after: Header | None) -> Base:
        """Upload a state that was saved after a segment was stored."""
        status, wall_ns = self._status, self._vault.store.wall_ns
        began_ns = status.saving_since_ns = wall_ns()
        try:
            base = await self._archive.upload_base(
                saved,
                index=saved.applied.index,
                key_term=saved.key_term,
                first_segment=after.number + 1 if after else 1,
            )
        finally:
            status.saving_since_ns, status.last_save_ns = 0, (began_ns, wall_ns())
        if saved.is_matched:
            self.matched_name = base.name
        log.info("archived a base", extra={"file": base.name, "size_bytes": base.size_bytes})
        return base

    async def verify_new(self, base: Base, head: Header | None = None) -> None:
        """Verify a base that no segment names yet, and delete it if that fails."""
        try:
            await self.verify(base, head)
        except Exception:  # Each retry uploads another base, whatever has failed.
            with contextlib.suppress(ObjectStoreError):  # Retention deletes it later.
                await self._archive.store.delete([base.name])
            raise

    async def verify(self, base: Base, head: Header | None = None) -> None:
        """Read a base back. With a segment that has reached its index, also compare it with the replay of that one's base.

        Raises:
            Corrupt, SnapshotMismatch, WrongKey: the archive is damaged.
        """
        digest = await self.digest(self._download(base))
        if head is not None:
            await self.compare(head, base.index, digest)
        self.verified_name, self._status.verified_ns = base.name, self._vault.store.wall_ns()

    async def compare(self, head: Header, index: int, digest: bytes) -> None:
        """Compare the replay up to an entry with the `digest` of the state there; raises like `verify`."""
        plan = await self._archive.find_index(Period(head.base, head), index)
        if await self.digest(fetch(self._archive, plan)) != digest:
            raise SnapshotMismatch(f"the replay of {head.base.name} differs from the state at entry {index}")

    async def _download(self, base: Base) -> AsyncGenerator[bytes, None]:
        digest = hashlib.sha256()
        async with contextlib.aclosing(self._archive.store.stream(base.name)) as pieces:
            async for piece in pieces:
                digest.update(piece)
                yield piece
        check_base(base, digest.digest())

    async def digest(self, pieces: AsyncGenerator[bytes, None]) -> bytes:
        """Return a hash of the records that a restore of this file would give."""
        store, directory, digest = self._vault.store, self._spool_directory, hashlib.sha256()
        async with contextlib.aclosing(pieces):
            file = await receive(self._vault, pieces, directory)
        try:
            with replaying(self._vault, file, directory) as replay:
                async for encoded in paced(store, _encoded_records(replay)):
                    digest.update(encoded)
                replay.authenticate(self._vault.serving_keys().barrier.keyring)
        finally:
            store.in_thread_later(file.close)
        return digest.digest()

    async def delete_old(self, periods: list[Period]) -> None:
        """Delete what lies before the retained bases, which end with the newest verified one."""
        settings, bases = self._status.settings, [period.base for period in periods]
        while bases and not self._starts_retention(bases[-1], periods[-1].last):
            bases.pop()
        if not bases or periods[-1].last.owner != settings.owner:
            return
        counted = [base for base in bases if not (base.is_reset and settings.sync_interval_seconds)]
        oldest = counted[len(expired(counted, settings.retain))] if len(counted) >= settings.retain else bases[0]
        self._status.bases = kept = [period.base for period in periods[bases.index(oldest) :]]
        # Interrupted uploads leave bases that no segment names. A newer one may be in progress.
        older = {name for name in await self._archive.bases() if name < bases[-1].name}
        await self._archive.store.delete(sorted(older - {base.name for base in kept}))
        await self._archive.delete_segments(before=kept[0].first_segment, keep=periods[-1].last.claims)

    def _starts_retention(self, base: Base, head: Header) -> bool:
        if base.is_reset and not self._status.settings.sync_interval_seconds:
            return base.name == self.verified_name and base.segment not in head.claims
        return not base.is_reset


def _encoded_records(replay: Replay) -> Iterator[bytes]:
    return (b"".join(map(msgpack.encode, pairs)) for pairs in replay.records())
