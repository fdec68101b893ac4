"""Commits the writes that workers have prepared, if executing them here and now would have the same result.

Check and proposal are one step on the event loop, so a prepared write is as atomic as any other.
"""

from functools import partial
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.features import PROTOCOL
from conclave.core.node.forwarding import UNKNOWN_OUTCOME
from conclave.core.node.vault import Vault
from conclave.core.state.state_machine import ProposalResult
from conclave.sdk.errors import RequestError
from conclave.storage.barrier.cipher import RECORDS_PER_KEY_MAX
from conclave.storage.errors import StorageError
from conclave.workers.ipc.channel import Replied, rejection
from conclave.workers.ipc.messages import DONE, REDO, Commit
from conclave.workers.ipc.read_set import ReadSetCheck
from conclave.workers.pool.feed import Feed

AGE_NS_MAX: Final = 250_000_000
"""An older preparation is repeated: its token may have expired, and its lifetimes would start too early."""


class Validation:
    """The main process's side of prepared writes."""

    def __init__(self, vault: Vault, feed: Feed) -> None:
        self.read_set = ReadSetCheck(vault.store.overlay)
        self._vault = vault
        self._feed = feed

    def commit(self, prepared: Commit, reply: Replied) -> None:
        """Propose a prepared write, and reply once its outcome is known."""
        vault = self._vault
        try:
            if vault.keys is None or not self._is_valid(prepared, vault.keys.barrier.encryption_count):
                reply(REDO)
                return
            vault.keys.barrier.encryption_count += prepared.encryptions
            if prepared.record is not None:
                vault.audit_broker.request_lines(prepared.record.request)
            vault.store.commit_changes(
                prepared.puts, prepared.deletes, prepared.events, partial(self._settled, prepared, reply)
            )
        except RequestError as error:
            reply(rejection(error))
        except (ClusterError, StorageError):  # nothing was proposed; the usual path has the right response
            reply(REDO)

    def _is_valid(self, prepared: Commit, encryption_count: int) -> bool:
        vault = self._vault
        for mount_uuid, name, version in prepared.borrowed:
            copy = vault.jobs.copy_of(mount_uuid, name)
            if copy is None or copy.version != version:
                return False
        has_entry = bool(prepared.puts or prepared.deletes or prepared.events)
        return (
            vault.is_active
            and (has_entry or vault.replica.has_read_lease())  # one of them must prove that this node leads
            and prepared.generation == self._feed.generation
            and not vault.store.is_frozen
            and 0 <= vault.store.now_ns() - prepared.time_ns <= AGE_NS_MAX
            and encryption_count + prepared.encryptions < RECORDS_PER_KEY_MAX
            and not (prepared.login is not None and vault.pipeline.lockouts.has_failures(*prepared.login))
            and vault.membership.cluster_version() == PROTOCOL
            and self.read_set.holds(prepared.read_set)
        )

    def _settled(self, prepared: Commit, reply: Replied, result: ProposalResult) -> None:
        vault = self._vault
        if result is ProposalResult.UNKNOWN:
            reply(rejection(vault.unavailable(UNKNOWN_OUTCOME)))
            return
        if result is ProposalResult.LOST:
            reply(REDO)
            return
        for labels in prepared.tokens:
            vault.pipeline.metrics.token_creation.add(*labels)
        try:
            if prepared.record is not None:
                vault.audit_broker.write_response_lines(prepared.record.response)
        except RequestError as error:
            reply(rejection(error))
        else:
            reply(DONE)
