"""Ends a cluster's time as the primary: when another cluster has claimed the archive, or a demotion's last writes are stored.

It runs beside the archive's writer, which can be paused, or busy with a base. It obeys a claim without checking the tag,
because a forced promotion may use a key term that this cluster lacks.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Final

from msgspec import structs

from conclave.core.node.vault import Vault
from conclave.core.state.role import Mode, read_role, store_role
from conclave.core.state.view import StateView
from conclave.storage.archive.catalog import Archive
from conclave.system.backup.archive_settings import store_pairings
from conclave.system.backup.archiving.chain import is_superseded
from conclave.system.backup.archiving.writer import CHECK_SECONDS, Writer
from conclave.system.backup.schedule import LOOK_SECONDS, failure_of

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 0.1
"""The pause after a failure while writes are waiting, or have to be stopped."""


class Demoter:
    """Watches the archive of replication, for as long as one writer exists.

    Attributes:
        has_looked: set once it has found no claim, has failed twice to read the archive, or has stopped.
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
        status, fault = self.writer.status, ""
        for attempt in count():
            pause_seconds = CHECK_SECONDS if status.pause else min(status.settings.sync_interval_seconds, LOOK_SECONDS)
            fault = await failure_of(self._step(), "cannot check whether this cluster is still the primary", fault)
            if self._has_found_claim or (fault and not attempt):
                pause_seconds = RETRY_SECONDS
            else:
                self.has_looked.set()
            await asyncio.sleep(pause_seconds)

    async def _step(self) -> None:
        if self.writer.is_final:
            await self.writer.flush()
        if final := self.writer.final_segment:
            log.info("archived the last writes as the primary", extra={"segment": final.header.number})
            await self._demote(final.header.number)
        elif self._has_found_claim:
            await self._demote(0)
        elif await self._is_superseded():
            log.warning("another cluster has claimed the archive; demoting this one")
            self._has_found_claim = True
            await self._demote(0)

    async def _is_superseded(self) -> bool:
        status = self.writer.status
        if not status.settings.owner:  # It was promoted without the right to claim, and has left the archive.
            return False
        archive = self._archive = self._archive or await self._open_archive()
        # Retention keeps each claim, so the next numbers are enough.
        found = await (archive.segment(status.head.number + 1) if status.head and not status.pause else archive.head())
        while found is not None and found.header.owner == status.settings.owner:  # The writer's status can lag.
            found = await archive.segment(found.header.number + 1)
        return found is not None and is_superseded(status.settings, found.header)

    async def _demote(self, last_segment: int) -> None:
        role = self._vault.role

        def demote(view: StateView) -> None:
            if read_role(view) == role:  # Otherwise, an operator's change is in flight.
                store_role(
                    view, structs.replace(role, mode=Mode.SECONDARY, is_demoting=False, last_segment=last_segment)
                )
                store_pairings(view, {})

        await self._vault.commit(self.writer.scope, demote)
