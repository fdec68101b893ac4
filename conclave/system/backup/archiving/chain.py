"""The end of an archive as its writer knows it: the last stored segment, and those that wait for their upload.

An archive has *bases*, which are snapshots, and numbered *segments*, each with the log entries since the previous one. A
segment has the checksum of the previous one, and a *tag*, which is a MAC. A *reset* is a segment that starts again from a new
base (`storage/archive/segment.py`). A *claim* is a segment by which a cluster takes the archive over (`claims.py`).

Other writers can append, too: the previous leader, or another cluster.

* The only lock is that a segment is created on the condition that its number is free. After a conflict or an error, the
  archive is listed again (`refresh`).
* An upload that has failed can land later. It is repeated with the same bytes, so either attempt may win.
* The previous leader's last uploads can come before this writer's first one. Their entries are in this node's log.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from conclave.core.standing import BEHIND
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header, Segment
from conclave.storage.errors import Corrupt, ObjectStoreError
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving.claims import is_superseded

WRITTEN_MAX: Final = 128
"""More than the segments between two inspections, at the usual `sync_interval`."""
TAKEN_OVER: Final = (
    "another cluster has taken the archive over; unless it is a promoted secondary, stop it, "
    "then run `conclave operator take-over`"
)


class TakenOver(ObjectStoreError):
    """Another cluster or history owns the archive, unless this node has a successor of which it does not know yet."""


class Chain:
    """Appends segments to one archive. It holds no keys. Its coroutines raise `StorageError`.

    Args:
        is_ahead: tells whether a segment of this cluster ends with an entry that this node's log lacks (`history.py`).
        is_authentic: judges a segment that another writer has stored.

    Attributes:
        head: the last stored segment.
        unsent: the segments after it.
        unverified: a head that may be forged. Only a reset may follow it. An ordinary segment would have the head's checksum
            under its own valid tag, and so would make the head look authentic.
        is_broken: whether objects are lost or damaged, so that only a new base helps.
        on_reached: called as soon as the store has responded during a `refresh`.
        written_sizes: the numbers and sizes of the last consecutive segments that it has stored.
    """

    def __init__(
        self,
        archive: Archive,
        settings: ArchiveSettings,
        is_ahead: Callable[[Header], bool],
        is_authentic: Callable[[Segment], bool],
    ) -> None:
        self.archive = archive
        self.head: Segment | None = None
        self.unsent: deque[Segment] = deque()
        self.unverified: Segment | None = None
        self.is_broken = False
        self.on_reached: Callable[[], None] = lambda: None
        self.written_sizes: deque[tuple[int, int]] = deque(maxlen=WRITTEN_MAX)
        self._settings = settings
        # `_is_current` means that `head` is known to be the archive's end. A check or an upload clears it before it waits, so
        # a failure leaves `refresh` due. A success sets it again, so `forget_end` needs its own flag, `_is_forgotten`.
        self._is_current = self._has_written = self._is_forgotten = False
        self._is_ahead = is_ahead
        self._is_authentic = is_authentic

    @property
    def tip(self) -> Segment | None:
        """The segment that a new one follows."""
        return self.unsent[-1] if self.unsent else self.head

    async def check(self) -> None:
        """Make `refresh` due if the archive has lost the head, and now ends with another cluster's segment.

        While the head is stored, another cluster's claim takes the next number, so this writer's next upload meets it. But
        an emptied archive starts again at 1, and a claim there would conflict with no upload.
        """
        head = self.head
        if head is None or not self._is_current:
            return
        self._is_current = False
        if await self.archive.store.read(self.archive.segment_name(head.header.number)) == head.encoded:
            self._is_current = True
        else:
            last = await self.archive.head()
            self._is_current = last is None or last.header.owner == self._settings.owner

    def forget_end(self) -> None:
        """Make `refresh` due, also if an upload or a check is about to succeed."""
        self._is_forgotten = True

    async def refresh(self, *, is_forced: bool = False) -> None:
        """Find the last segment, unless it is known."""
        if self._is_current and not (is_forced or self._is_forgotten):
            return
        self._is_current = self._is_forgotten = False
        try:
            found = await self.archive.head(self.on_reached)
            if found and self.head is None:
                # If old objects were copied back into an emptied archive, its owner's segments are not the last ones.
                self._require_ownership(await self.archive.newest(found.header))
            self._adopt(found)
        except Corrupt as error:
            raise ObjectStoreError(f"{error}; delete that segment, or choose another path_prefix") from error
        if self.head is not None and self.head.header.base.name not in await self.archive.bases():
            self.is_broken = True
        self._is_current = True

    def _adopt(self, found: Segment | None) -> None:
        """Make the archive's last segment the head; `found` is None if the archive is empty."""
        if found and self.unsent and found.checksum == self.unsent[0].checksum:
            self._advance()  # An upload has landed, although it seemed to fail.
            return
        found_checksum = found.checksum if found else None
        head_checksum = self.head.checksum if self.head else None
        if found_checksum == head_checksum:
            return
        # Another writer has appended, or segments are lost. The unsent segments do not follow the new end.
        self.unsent.clear()
        if found:
            self._require_ownership(found.header)
        self.written_sizes.clear()
        self.unverified = found if found and not self._is_authentic(found) else None
        self.head = found
        if self._has_written:  # Only before this writer's first upload may the previous leader still change the end.
            self.is_broken = True

    def _require_ownership(self, header: Header) -> None:
        if is_superseded(self._settings, header):
            raise TakenOver(TAKEN_OVER)
        if self._is_ahead(header):
            raise TakenOver(BEHIND)

    async def send(self) -> bool:
        """Upload the unsent segments; return False if another segment was first, after which `refresh` is due."""
        while self.unsent:
            self._is_current = False
            if not await self.archive.append(self.unsent[0], is_conditional=self._settings.is_conditional):
                self.unsent.clear()
                return False
            self._advance()
            self._is_current = True
        return True

    def _advance(self) -> None:
        """Note that the first unsent segment is stored."""
        self.head = self.unsent.popleft()
        self._has_written = True
        self.written_sizes.append((self.head.header.number, len(self.head.encoded)))
        if self.head.header.is_reset:
            self.is_broken = False
