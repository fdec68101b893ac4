"""The end of an archive as its writer knows it: the last stored segment, and those that wait for their upload.

* The conditional creation of the next segment is the only lock. After a conflict or an error, the archive is listed again.
* An upload that has failed can land later. It is repeated with the same bytes, so either attempt may win.
* The previous leader's last uploads can come before this writer's first one. Any later stranger is another cluster.
"""

from collections import deque
from typing import Final

from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header, Segment
from conclave.storage.errors import Corrupt, ObjectStoreError
from conclave.system.backup.archive_settings import ArchiveSettings

TAKEN_OVER: Final = (
    "another cluster has taken the archive over; unless it is a promoted secondary, stop it, then write take_over=true"
)


class TakenOver(ObjectStoreError):
    """Another cluster writes to the archive, unless this node has a successor of which it does not know yet."""


def is_superseded(settings: ArchiveSettings, header: Header) -> bool:
    """Tell whether a segment belongs to another cluster's claim, which these settings may not replace."""
    return header.owner != settings.owner and settings.replaced_claim not in header.claims[-1:]


class Chain:
    """Appends segments to one archive. It holds no keys. Its coroutines raise `StorageError`.

    Attributes:
        head: the last stored segment.
        unsent: the segments after it.
        is_broken: whether objects are lost or damaged, so that only a new base helps.
    """

    def __init__(self, archive: Archive, settings: ArchiveSettings) -> None:
        self.archive = archive
        self.head: Segment | None = None
        self.unsent: deque[Segment] = deque()
        self.is_broken = False
        self._settings = settings
        self._is_current = self._has_written = False
        self._lost_checksum = b""  # of a head that has vanished, and may return with its share

    @property
    def tip(self) -> Segment | None:
        """The segment that a new one follows."""
        return self.unsent[-1] if self.unsent else self.head

    async def check(self) -> None:
        """Look for a claim, and for the loss of the base, without listing the segments."""
        if self.head is not None and self._is_current:
            self._is_current = False
            has_base = self.head.header.base.name in await self.archive.bases()
            self._is_current = has_base and await self.archive.segment(self.head.header.number + 1) is None

    async def refresh(self, *, is_forced: bool = False) -> None:
        """Find the last segment, unless it is known."""
        if self._is_current and not is_forced:
            return
        self._is_current = False
        try:
            self._adopt(await self.archive.head())
        except Corrupt as error:
            raise ObjectStoreError(f"{error}; delete that segment, or choose another path_prefix") from error
        if self.head is not None and self.head.header.base.name not in await self.archive.bases():
            self.is_broken = True
        self._is_current = True

    def _adopt(self, found: Segment | None) -> None:
        if found and self.unsent and found.checksum == self.unsent[0].checksum:
            self._advance()
        elif (found and found.checksum) != (self.head and self.head.checksum):
            self.unsent.clear()
            if found and self._is_of_another(found):
                raise TakenOver(TAKEN_OVER)
            self._lost_checksum = self.head.checksum if self.head else self._lost_checksum
            self.head, self.is_broken = found, self.is_broken or self._has_written

    def _is_of_another(self, found: Segment) -> bool:
        header = found.header
        if header.owner != self._settings.owner:
            return is_superseded(self._settings, header)
        # A copy of this cluster's disk or store has the same id.
        is_later = header.number > (self.head.header.number if self.head else 0)
        return self._has_written and is_later and found.checksum != self._lost_checksum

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
        self.head, self._has_written = self.unsent.popleft(), True
        if self.head.header.is_reset:
            self.is_broken = False
