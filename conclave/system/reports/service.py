"""Starts and stops the background work of reports as the settings and the node's role change. By default there is none."""

import asyncio
from typing import TYPE_CHECKING

from conclave.cluster.features import PROTOCOL
from conclave.core.local_node import Event, StopPhase
from conclave.core.node.forwarding import RpcKind
from conclave.core.node.vault import Vault
from conclave.storage.errors import StorageError
from conclave.system.reports.settings import ReportSettings, read_settings

if TYPE_CHECKING:
    from conclave.system.reports.recording import Recorder


class Reporting:
    """The background work of one node. It must subscribe before the workers do, whose rules depend on it."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._settings = ReportSettings()
        self._recorder: Recorder | None = None
        self._recording: asyncio.Task[None] | None = None
        self._counting: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None
        vault.forwarder.writers[RpcKind.USES] = self._store
        vault.subscribe(Event.RULES_CHANGED, self._follow_settings)
        vault.subscribe(Event.SEAL_CHANGED, self._restart_checking)
        vault.subscribe(Event.ACTIVE, self._restart_counting)
        vault.subscribe(Event.STANDBY, self._restart_counting)
        vault.stop_steps[StopPhase.SERVING]["storing read times"] = self._flush_if_active
        vault.stop_steps[StopPhase.DRAINED]["storing read times"] = self.flush

    async def flush(self) -> None:
        """Store the notes of this node and its workers now, if a leader takes them."""
        poll_workers = self._vault.http_rules.poll_workers
        if self._recorder is not None and poll_workers is not None:
            await poll_workers()
        if self._recorder is not None:
            await self._recorder.flush()

    async def _flush_if_active(self) -> None:
        if self._vault.is_active:  # If no other node takes over, this is the last chance to write.
            await self.flush()

    def _follow_settings(self) -> None:
        vault = self._vault
        keys = None if vault.role.is_secondary else vault.keys
        try:
            settings = read_settings(vault.view(keys, vault.store.reading())) if keys else ReportSettings()
        except StorageError as error:  # called by the feed, which must not be blocked; the old ones remain
            vault.failure(error)
            return
        if settings != self._settings:
            self._settings = settings
            self._adjust_recording()
            self._restart_counting()

    def _adjust_recording(self) -> None:
        vault = self._vault
        if not self._settings.recording_since_ns:
            if self._recording is not None:
                self._recording.cancel()
            self._recorder = self._recording = vault.pipeline.runtime.uses = None
        elif self._recorder is not None:
            self._recorder.configure(self._settings)
        elif not vault.is_stopping:
            from conclave.system.reports.recording import Recorder  # noqa: PLC0415  (only when it is turned on)

            self._recorder = Recorder(vault, self._settings)
            self._recording = vault.spawn(self._recorder.run())
            vault.pipeline.runtime.uses = self._recorder.notes

    def _restart_counting(self) -> None:
        vault = self._vault
        if self._counting is not None:
            self._counting.cancel()
            self._counting = None
            vault.pipeline.metrics.findings.follow(dict)
        if self._settings.metrics_interval_seconds and vault.is_active and not vault.is_stopping:
            from conclave.system.reports.counting import keep_counting  # noqa: PLC0415  (as above)

            self._counting = vault.spawn(keep_counting(vault, self._settings))

    def _restart_checking(self) -> None:
        vault = self._vault
        if self._checking is not None:
            self._checking.cancel()
            self._checking = None
        if vault.keys and not vault.is_stopping and vault.membership.cluster_version() < PROTOCOL:
            from conclave.system.reports.upgrades import keep_checking  # noqa: PLC0415  (only during an upgrade)

            self._checking = vault.spawn(keep_checking(vault))

    async def _store(self, notes: bytes) -> bool:
        from conclave.system.reports.recording import store  # noqa: PLC0415  (as above)

        return await store(self._vault, notes)
