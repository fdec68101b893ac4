"""Starts the runs of audit chains, and commits their checkpoints: the leader itself, and a standby through the leader.

In a *chain*, each audit record of a device has a MAC that covers the record before it (`core/audit/chain/`). That reveals a
changed or missing record, but not a log whose end was cut off. So each node regularly commits *checkpoints* to the replicated
state. A checkpoint names the last record of a *run*: an uninterrupted series of one device's records under one key. It is
*due* while it is ahead of the last one that this node has seen committed for that run.

A checkpoint is not a request, so it causes no audit record and no event. The task that commits checkpoints ends when none
is due, and the next record starts it again (`wake`).
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from hashlib import sha256
from typing import Final, override

import msgspec

from conclave.cluster.errors import ClusterError
from conclave.core.audit.broker import AuditBroker, AuditDevice
from conclave.core.audit.chain.links import Checkpoint, log_id, run_id
from conclave.core.audit.chain.table import CheckpointTable
from conclave.core.audit.chain.writer import Keeper, Run, Writer
from conclave.core.audit.options import destination
from conclave.core.core_node import CoreNode
from conclave.core.levels import Level
from conclave.core.state.state_machine import ProposalResult, result_of
from conclave.sdk.errors import RequestError
from conclave.storage.barrier.derived_keys import NO_EPOCH, chain_keys, newest_chain_key
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

CHECKPOINT_SECONDS: Final = 1.0
"""Pause between two checkpoints. Records of this period can be cut off unnoticed."""
FINISH_SECONDS_MAX: Final = 2.0
"""How long a stopping node tries to commit its last checkpoints."""
FINISH_RETRY_SECONDS: Final = 0.05
ENDED_MAX: Final = 64
"""Limit of ended runs that a node remembers, also while it cannot commit their checkpoints."""
_STORED: Final = (ProposalResult.COMMITTED, ProposalResult.NOTHING)
_NO_PROGRESS: Final = (0, False)
"""The `Checkpoint.progress` of a run without a committed checkpoint: no records, and not final."""
_FAILURES: Final = (ClusterError, RequestError, StorageError)


class Checkpointer(Keeper):
    """The chains of one node.

    Args:
        send: passes a message to `serve` of the leader, and returns its result.
    """

    def __init__(self, node: CoreNode, broker: AuditBroker, send: Callable[[bytes], Awaitable[bool]]) -> None:
        self.is_awake = False  # whether `_work` is running
        self._node = node
        self._broker = broker
        self._send = send
        self._running: dict[Run, AuditDevice] = {}
        self._ended: list[Checkpoint] = []  # the last checkpoint of each ended run, oldest first
        self._committed: dict[str, tuple[int, bool]] = {}  # `Checkpoint.progress`, by run
        self._last_start: Checkpoint | None = None  # that of the newest run of any device
        # Identifies the cluster in which the runs began: the hash of its first chain key, which no rotation changes.
        self._key_hash = b""
        self._is_failing = False

    # -- runs --

    def writer(self, device: AuditDevice) -> Writer:
        """Return the chain for a device that is being opened."""
        return Writer(self, partial(self._start, device))

    def _start(self, device: AuditDevice) -> Run:
        run = self.new_run(device)
        self._running[run] = device
        return run

    def new_run(self, device: AuditDevice) -> Run:
        """Return a run that follows this node's last one; the caller commits its checkpoints."""
        node = self._node
        view = self._node.reading_if_unsealed()
        keyring = self._node.committed_keyring
        assert view is not None, "only an unsealed node has devices"
        assert keyring is not None, "it comes with the keys"
        epoch, key = newest_chain_key(keyring)
        first_key = chain_keys(keyring)[NO_EPOCH]
        now_ns = node.store.wall_ns()
        self._key_hash = sha256(first_key).digest()
        name = log_id(first_key, device.path, device.type, destination(device.type, device.options))
        known = [each for each in self._ended if each.log == name]
        with contextlib.suppress(StorageError):  # A corrupt checkpoint must not stop the audit log.
            stored = CheckpointTable(view).latest(name, node.node_id)
            if stored:
                known.append(stored)
        # The run's first record links to the newest checkpoint of this log, whether that is committed or not.
        previous = max(known, key=lambda each: (each.run, each.records), default=None)
        # The new id must be higher than all earlier ones. `previous` is not enough for that: a run whose first record has
        # timed out has no checkpoint, but may be in the log.
        after = max(filter(None, (previous, self._last_start)), key=lambda each: each.run, default=None)
        start = self._last_start = Checkpoint(
            log=name,
            device=device.path,
            node_id=node.node_id,
            run=run_id(now_ns, os.urandom(4), after),
            records=0,
            mac="",
            time_ns=now_ns,
            epoch=epoch,
        )
        return Run(key, start, previous, device.options.get("prefix", "").encode())

    @override
    def ended(self, run: Run) -> None:
        del self._running[run]
        final = run.checkpoint(self._node.store.wall_ns())
        if final is not None:
            self._ended = [*self._ended, final][-ENDED_MAX:]
            if self.is_awake and not self._node.is_stopping:
                # The last checkpoint must not wait for the pause in `_work`.
                self._node.spawn(self._deliver([final]))
            self.wake()

    def forget_foreign_runs(self) -> None:
        """Drop the ended runs if the state has another cluster's keys, which could never verify them."""
        view = self._node.reading_if_unsealed()
        if view is not None and sha256(chain_keys(view.barrier.keyring)[NO_EPOCH]).digest() != self._key_hash:
            self._ended = []

    def of_files(self) -> list[Checkpoint]:
        """Return the current checkpoint of each file device's run, committed or not.

        A file already has the record that such a checkpoint names. A collector at a socket or behind syslog may not.
        """
        now_ns = self._node.store.wall_ns()
        found = (run.checkpoint(now_ns) for run, device in self._running.items() if device.type == "file")
        return [each for each in found if each is not None]

    # -- committing --

    @override
    def wake(self) -> None:
        if not self.is_awake and not self._node.is_stopping:
            self.is_awake = True
            self._node.spawn(self._work())

    async def _work(self) -> None:
        try:
            while due := self._due():
                await self._deliver(due)
                await asyncio.sleep(CHECKPOINT_SECONDS)
        finally:
            self.is_awake = False

    async def flush(self) -> None:
        """Commit the due checkpoints now, or give up after `FINISH_SECONDS_MAX`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FINISH_SECONDS_MAX):
                while (due := self._due()) and not await self._deliver(due):  # noqa: ASYNC110  (a pause between attempts)
                    await asyncio.sleep(FINISH_RETRY_SECONDS)

    async def finish(self) -> None:
        """End the runs, and flush."""
        self._broker.end_runs()
        await self.flush()

    def propose_now(self) -> None:
        """End the runs, and propose the due checkpoints if this node leads: it is about to stop writing."""
        self._broker.end_runs()
        due = self._due()

        def settled(result: ProposalResult) -> None:
            if result in _STORED:
                self._note_committed(due)

        with contextlib.suppress(*_FAILURES):  # The checkpoints stay due.
            self._propose(due, settled)

    def _note_committed(self, due: Sequence[Checkpoint]) -> None:
        self._committed |= {each.run: each.progress for each in due}
        self._broker.metrics.audit_checkpoint.add()

    def _due(self) -> list[Checkpoint]:
        if self._node.role.is_secondary:  # A demoted primary's last checkpoints wait for its next promotion.
            return []
        # Workers add records to the same runs. Count those first, so that the checkpoints include them.
        self._broker.follow_workers()
        now_ns = self._node.store.wall_ns()
        known = [*self._ended, *filter(None, (run.checkpoint(now_ns) for run in self._running))]
        # Rebuilding `_committed` also drops the runs that are neither running nor in `_ended`.
        self._committed = {each.run: self._committed.get(each.run, _NO_PROGRESS) for each in known}
        return [each for each in known if each.progress > self._committed[each.run]]

    async def _deliver(self, due: Sequence[Checkpoint]) -> bool:
        try:
            is_committed = await (self._commit(due) if self._node.leads else self._forward(due))
        except _FAILURES:
            is_committed = False
        if is_committed:
            self._note_committed(due)
        elif not self._node.is_sealed and not self._node.role.is_secondary:
            self._broker.metrics.audit_checkpoint_failure.add()
            if not self._is_failing:
                log.warning("cannot commit a checkpoint of the audit log yet")
        self._is_failing = not is_committed
        return is_committed

    async def _forward(self, due: Sequence[Checkpoint]) -> bool:
        if self._node.replica.leader is None:
            return False
        return await self._send(msgspec.msgpack.encode(due))

    async def serve(self, message: bytes) -> bool:
        """Commit the checkpoints of another node; return whether that succeeded."""
        try:
            return await self._commit(msgspec.msgpack.decode(message, type=list[Checkpoint]))
        except _FAILURES:
            return False

    async def _commit(self, due: Sequence[Checkpoint]) -> bool:
        return await result_of(partial(self._propose, due)) in _STORED

    def _propose(self, due: Sequence[Checkpoint], done: Callable[[ProposalResult], None]) -> None:
        scope = self._node.scope(Level.LEADING)
        view = self._node.writing(scope)
        table = CheckpointTable(view)
        for checkpoint in due:
            table.advance(checkpoint)
        self._node.propose(scope, view, done)
