"""Decides which cluster may write to an archive. Pure. See docs/internals/adr/0046-generations.md.

Several clusters can have the settings of one archive: a primary, its secondaries, and a copy that was restored from a backup.
Only one, the *owner*, may append *segments*, the numbered objects with log entries. A cluster takes the archive over with a
*claim*: a segment that names it as the new owner.

* Each claim has a higher *generation* than the one that it replaces. Segments carry it, and so do their owner's settings.
* A cluster replaces only a lower generation. So the order of the owners outlives the objects of the archive.
* Of two claims with one generation, the one in the archive wins.

For example, primary A writes with generation 1, and its secondary B is promoted with generation 2. If A comes back, it finds
B's segments and stops writing. If the bucket is emptied and A fills it again, B may replace A's segments, but never the
reverse.

A *place* is the bucket or directory of an archive. `head` is the segment with the highest number there. `newest` differs from
it only if an emptied archive has begun again at 1, and its old objects were then copied back (`Archive.newest`).
"""

from typing import Final

from msgspec import Struct, structs

from conclave.sdk.errors import InvalidRequest
from conclave.storage.archive.segment import Header
from conclave.system.backup.archive_settings import ArchiveSettings

OTHER_OWNER: Final = (
    "the archive belongs to another cluster; choose another path_prefix, or claim it with take_over=true"
)
MAY_BE_A_COPY: Final = "this node has pause_jobs, so it may be a copy, which must not claim the archive"


def is_superseded(settings: ArchiveSettings, header: Header) -> bool:
    """Tell whether a segment belongs to another cluster's claim, which these settings may not replace."""
    if header.owner == settings.owner or header.generation < settings.generation:
        return False
    if header.stored_generation:
        return True
    # A segment of release 0.3.0 stores no generation, so `generation` only counts its claims. Its claim may be replaced only
    # if a promotion has put that claim's segment number into `replaced_claim`, which is otherwise 0.
    # `claims` has the segment numbers of all claims so far; the last one is that of the segment's owner.
    return settings.replaced_claim not in header.claims[-1:]


class Claim(Struct, frozen=True, kw_only=True):
    """A cluster's wish to write to a place, with the facts that decide it. `ownership.py` gathers them.

    Attributes:
        settings: the cluster's settings of the archive; `granted` returns them with their new owner and generation.
        head: of the last segment in the place; None if the place is empty.
        is_known: whether the settings had this place before.
        is_paused: whether this node has `pause_jobs`, as a copy of a cluster should.
        takes_over: whether it wants to replace another owner, as with `take_over=true`.
    """

    settings: ArchiveSettings
    cluster_id: str
    head: Header | None
    is_known: bool
    is_paused: bool
    is_secondary: bool
    takes_over: bool

    def may_write(self) -> bool:
        """Return False if it may only read; raise `InvalidRequest` if it must not use the place, or not take it over."""
        # On a node without `pause_jobs`, a take-over always gives True. Without a take-over:
        #
        #     the cluster's own archive, or a new and empty place           True
        #     the known place, which another cluster owns                   False
        #     a new place with the segments of a secondary's primary        False
        #     any other new place with another cluster's segments           OTHER_OWNER
        #
        # With `pause_jobs`, a node takes no archive from another cluster. If it may be a copy, it does not even write to
        # its own.
        is_own = self._is_own(newest=None)
        may_be_a_copy = self._may_be_a_copy()
        if self.takes_over:
            if may_be_a_copy or (self.is_paused and not is_own):
                raise InvalidRequest(MAY_BE_A_COPY)
            return True
        if is_own and not may_be_a_copy:
            return True
        if not self._may_read():
            raise InvalidRequest(OTHER_OWNER)
        return False

    def displaces(self, newest: Header) -> bool:
        """Tell whether it would stop the writer of the newest segment.

        That writer is another cluster, or it has this cluster's id and has archived writes that this cluster's state lacks
        (`is_behind`).
        """
        return self.takes_over and (self.settings.is_behind or not self._is_own(newest))

    def granted(self, newest: Header | None) -> ArchiveSettings:
        """Return the settings with this cluster as the owner."""
        settings = self.settings
        generation = max(settings.generation, newest.generation if newest else 0, 1)
        if not self._is_own(newest):  # A claim needs a higher generation than the one that it replaces.
            settings = structs.replace(settings, generation=generation + 1, replaced_claim=0)
        elif not settings.replaced_claim:  # The owner stays, and so does the highest generation.
            settings = structs.replace(settings, generation=generation)
        # A cluster that lacks some of its archived writes may go on if it gives them up, or if it moves to another place.
        if settings.is_behind and (self.takes_over or not self.is_known):
            settings = structs.replace(settings, is_behind=False, abandoned_ns=self._abandoned_ns(newest))
        # A node that gets the archive in spite of `pause_jobs` is no copy, so `ignores_pause` lets it write.
        return structs.replace(settings, owner=self.cluster_id, ignores_pause=self.is_paused, may_be_empty=not newest)

    def _may_be_a_copy(self) -> bool:
        """Tell whether this node may run on a copy of the owner's disk, which has the same cluster id."""
        has_owner = self.is_known or self.head is not None  # An archive that was emptied still has its owner.
        return self.is_paused and not self.settings.ignores_pause and has_owner

    def _may_read(self) -> bool:
        """Tell whether this is the archive that the settings had before. A secondary may reach it by another endpoint."""
        if self.is_known:
            return True
        return self.is_secondary and self.head is not None and self.head.owner == self.settings.owner

    def _abandoned_ns(self, newest: Header | None) -> int:
        """Return the time up to which a take-over gives up this cluster's archived writes; 0 if it gives up none."""
        if self.takes_over and newest and newest.owner == self.cluster_id:
            return newest.last.time_ns
        return 0

    def _is_own(self, newest: Header | None) -> bool:
        """Tell whether this cluster may write to the place without a new claim. With None, only `head` is judged."""
        settings = self.settings
        head = self.head
        for header in (head, newest):
            if header and header.owner != self.cluster_id and is_superseded(settings, header):
                return False
        if head and head.owner == self.cluster_id:
            return True
        # Now the place is empty, or its head belongs to a claim that these settings may replace, or to their own `owner`.
        if self.is_known:
            return settings.owner == self.cluster_id
        return head is None  # A new place is free if it is empty.
