"""Ends a cluster's time as the primary: when another cluster has claimed the archive, or a demotion's last writes are stored.

A primary appends its log to an *archive*, in numbered *segments*, which its secondaries replay. A promoted secondary becomes
the archive's *owner* with a *claim*: a segment that names it, with a higher *generation* (`claims.py`). The old primary must
then become a secondary. In a planned demotion, it does so once its writer has stored the *final* segment.

Each check for a claim also reports to the *role gate*, which holds work back while this primary is *in doubt* about being
the newest cluster (`core/standing.py`). A check that finds nothing wrong is what ends the doubt.

The demoter runs beside the archive's writer, because that can be paused, or busy with uploading a snapshot. It obeys a claim
without checking the segment's MAC, because a forced promotion may use a key term that this cluster lacks.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Final

from msgspec import structs

from conclave.core.node.vault import Vault
from conclave.core.standing import State
from conclave.core.state.role import Mode, read_role, store_role
from conclave.core.state.view import StateView
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header
from conclave.system.backup.archive_settings import ArchiveSettings, store_pairings
from conclave.system.backup.archiving.chain import TAKEN_OVER
from conclave.system.backup.archiving.claims import is_superseded
from conclave.system.backup.archiving.writer import CHECK_SECONDS, Writer
from conclave.system.backup.schedule import failure_of

log = logging.getLogger(__name__)

POLL_SECONDS_MAX: Final = 2.0
"""The time between two checks for a claim. Each is a request to the bucket, which costs money."""
RETRY_SECONDS: Final = 0.1
"""The pause after a failure while writes are waiting, or have to be stopped."""


class Demoter:
    """Watches the archive of replication, for as long as one writer exists.

    Attributes:
        has_looked: set once a check has found no claim, or the task has ended. It is also set if the first two checks fail,
            unless this primary is in doubt, as it is after a start.
        task: runs until it is cancelled.
    """

    def __init__(self, vault: Vault, writer: Writer, open_archive: Callable[[], Awaitable[Archive]]) -> None:
        self.writer = writer
        self.has_looked = asyncio.Event()
        self._vault = vault
        self._open_archive = open_archive
        self._has_found_claim = False
        self._archive: Archive | None = None
        self.task = writer.scope.spawn(self._run())
        self.task.add_done_callback(lambda _: self.has_looked.set())

    async def _run(self) -> None:
        gate = self._vault.role_gate
        fault = ""
        for attempt in count():
            # `failure_of` returns the step's error as text, and logs it unless it equals the previous `fault`.
            fault = await failure_of(self._step(), "cannot check whether this cluster is still the primary", fault)
            if fault:
                gate.note_failed_read()
            # After a start, an election or a stall, the role gate holds writes until `has_looked`, or until a timeout.
            #
            #     outcome of the step                   `has_looked`   pause
            #     a claim is known                      not set here   short, to finish the demotion
            #     the first attempt has failed          not set here   short
            #     a later one has failed, in doubt      not set here   grows with the attempts
            #     a later one has failed, no doubt      set            regular
            #     success, and no claim                 set            regular
            #
            # The writer pauses with the reason `TAKEN_OVER` if it meets the claim itself.
            must_demote = self._has_found_claim or self.writer.status.pause == TAKEN_OVER
            has_first_attempt_failed = bool(fault) and attempt == 0
            if must_demote or has_first_attempt_failed:
                await asyncio.sleep(RETRY_SECONDS)
            elif fault and gate.doubt:
                await asyncio.sleep(min(attempt * RETRY_SECONDS, POLL_SECONDS_MAX))
            else:
                self.has_looked.set()
                await asyncio.sleep(self._regular_pause_seconds())

    def _regular_pause_seconds(self) -> float:
        status = self.writer.status
        if not status.pause:
            return min(2 * status.settings.sync_interval_seconds, POLL_SECONDS_MAX)
        if self._vault.role_gate.doubt:  # Calls to external systems wait until a check ends the doubt.
            return min(CHECK_SECONDS, POLL_SECONDS_MAX)
        return CHECK_SECONDS

    async def _step(self) -> None:
        # In a planned demotion, the writer `is_final`: it stores the remaining entries, and then has a `final_segment`.
        if self.writer.is_final:
            await self.writer.flush()
        if final := self.writer.final_segment:
            log.info("archived the last writes as the primary", extra={"segment": final.header.number})
            await self._demote(final.header.number)
        elif self._has_found_claim:
            await self._demote(last_segment=0)
        # If the writer has already met the claim, the archive is not read again, because the bucket may be gone by now.
        elif self.writer.status.pause == TAKEN_OVER or await self._is_superseded():
            log.warning("another cluster has claimed the archive; demoting this one")
            self._has_found_claim = True
            await self._demote(last_segment=0)

    async def _is_superseded(self) -> bool:
        """Return whether another cluster has claimed the archive. If none has, confirm this primary, or raise a doubt."""
        gate = self._vault.role_gate
        writer = self.writer
        settings = self.writer.status.settings
        # The count is taken before the read. If the gate begins a new check meanwhile, this read ends no doubt.
        check_count = gate.standing.check_count
        # `is_behind` means that the archive has writes which this cluster lacks. That holds even if the read below fails.
        if settings.is_behind:
            gate.raise_doubt(State.DISPUTED)
        # If the settings have no owner, this cluster was promoted without the right to claim, and has left the archive.
        last = await self._last_header() if settings.owner else None
        if last is not None and is_superseded(settings, last):
            return True
        if _has_later_owner(settings, writer.status.highest):
            return True
        # There is no claim. But two findings raise a doubt, which holds back calls to external systems:
        #
        # * `is_ahead`: this cluster has written the last segment, but its log lacks that segment's last entry.
        # * `must_await_operator`: this primary is already in doubt, has secondaries, and the archive does not end with a
        #   segment of its own. The archive may then have lost a claim, too.
        if settings.is_behind or (last is not None and writer.is_ahead(last)):
            gate.raise_doubt(State.DISPUTED)
        elif writer.must_await_operator(last):
            gate.raise_doubt(State.EMPTIED)
        else:
            gate.confirm(check_count)
        return False

    async def _last_header(self) -> Header | None:
        status = self.writer.status
        archive = self._archive or await self._open_archive()
        last = status.head
        self._archive = archive
        gate = self._vault.role_gate
        # The *head* is the segment with the highest number. The *newest* is another one only if an emptied archive has begun
        # again at 1, and its old segments were then copied back. Finding it takes further reads.
        needs_newest = (status.pause or gate.doubt) and not status.settings.is_behind
        is_first_look = not self.has_looked.is_set()
        # The writer's own head is a shortcut only while the writer runs, and after the first check. `note_response` tells
        # the role gate that the bucket responds, so that the gate waits longer for this check.
        if needs_newest or last is None or status.pause or is_first_look:
            head = await archive.head(gate.note_response)
            if head is None:
                return None
            return await archive.newest(head.header) if needs_newest else head.header
        # The writer's status can lag, so read on from its head until the end, or until a segment of another owner.
        # If the archive has lost objects, `Chain.check` notices that.
        while last.owner == status.settings.owner:
            following = await archive.segment(last.number + 1)
            if following is None:
                break
            last = following.header
        return last

    async def _demote(self, last_segment: int) -> None:
        """Make this cluster a secondary. `last_segment` is the final segment of a planned demotion, or else 0."""
        role = self._vault.role

        def demote(view: StateView) -> None:
            if read_role(view) == role:  # Otherwise, an operator's change is in flight.
                store_role(
                    view, structs.replace(role, mode=Mode.SECONDARY, is_demoting=False, last_segment=last_segment)
                )
                store_pairings(view, {})

        await self._vault.commit(self.writer.scope, demote)


def _has_later_owner(settings: ArchiveSettings, highest: Header | None) -> bool:
    """Tell whether another cluster has written the segment `Status.highest`, in a later generation than this one's."""
    # `highest` is a segment of the highest generation that the last listing of the archive found. After a loss of objects,
    # it need not be the last segment. A generation of 0 is unknown.
    if not highest or settings.generation <= 0:
        return False
    return highest.owner != settings.owner and highest.stored_generation > settings.generation
