"""Opens a node's storage, and builds its part in the cluster. Nothing else in a server depends on the kind of storage.

An external store has its own class (`external_storage/`). Every other storage runs Raft, on disk or in memory. If it
`takes_joins` and `has_peers`, other nodes can join it. Otherwise, the node is alone.

A damaged state is *marked*: a file beside it has the description of the damage. A server starts with a marked state, so that
it can be repaired. `open_storage`, which commands use, rejects it.
"""

import contextlib
import logging
import os
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol, override

from conclave.cluster.errors import ClusterError
from conclave.cluster.membership.records import MembershipRecord, decode_identity, decode_record
from conclave.cluster.node.node import Node, TransportFactory, tls_transport_factory
from conclave.cluster.replica import ClusterNode, StateMachine
from conclave.config.addresses import Addresses
from conclave.config.schema import ExternalStorage, RaftStorage, ServerConfig, Storage
from conclave.core.state.state_machine import WHAT_TO_DO_ABOUT_CORRUPTION, ReplicatedState
from conclave.server.options import StartFailed
from conclave.server.recover import use_peers_file
from conclave.server.settings import node_settings
from conclave.storage.environment import make_directory
from conclave.storage.errors import Corrupt, StorageError, is_corruption
from conclave.storage.state.shrinking import shrink
from conclave.storage.state.store import (
    LmdbState,
    StateStore,
    keep_damaged_file,
    mark_damage,
    marked_damage,
    require_unmarked,
)
from conclave.storage.wal.file_log import FileLog
from conclave.storage.wal.store import LogStore
from conclave.telemetry.metrics import Metrics
lazy from conclave.cluster.external.compaction import RecordCheck
lazy from conclave.cluster.transport.isolated import IsolatedTransport
lazy from conclave.server.external_storage import StoreAndCache
lazy from conclave.storage.state.memory import MemoryState
lazy from conclave.storage.wal.memory import MemoryLog

log = logging.getLogger(__name__)

_FILES_OF_VAULT: Final = ("vault.db", "raft/raft.db", "core/_keyring", "core/_seal-config", "core/_master")
"""Of its Raft storage, and of its file storage; OpenBao has the same."""
_RESTORE: Final = "restore a snapshot into a new data directory"
_REPLACE_NODE: Final = (
    "if other nodes are whole, remove this one from the cluster (operator raft remove-peer), wipe its data directory and "
    "join it anew; if none is, restore a snapshot"
)


class NodeStorage(Protocol):
    """The open storage of one node.

    Attributes:
        directory: has its files, and space for uploaded snapshots; None if it keeps everything in memory.
        advice_on_corruption: what an operator should do about a corrupt state.
    """

    node_id: str
    state: StateStore
    directory: Path | None
    advice_on_corruption: str

    def new_node(self, machine: StateMachine, check: RecordCheck) -> ClusterNode:
        """Return the node's part in the cluster; `check` authenticates records before they replace the only copy."""

    def report_to(self, metrics: Metrics) -> None:
        """Use the node's metrics, if there is something to measure besides consensus."""

    def close(self) -> None:
        """Close it, after the node has stopped."""


def open_node_storage(config: ServerConfig, where: Addresses) -> NodeStorage:
    """Open the storage of a configuration.

    Raises:
        StartFailed: it cannot be opened.
    """
    if isinstance(config.storage, ExternalStorage):
        return StoreAndCache(config.storage, where, advice_on_corruption(config.storage))
    return _Raft(config, where)


class _Raft(NodeStorage):
    """A log and a state of its own."""

    def __init__(self, config: ServerConfig, where: Addresses) -> None:
        self._config = config
        self._where = where
        self.directory = config.storage.data_directory
        self.advice_on_corruption = advice_on_corruption(config.storage)
        self._log, self.state = _open_stores(config, self._open_state)
        _use_peers_file(config, self._log, self.state)
        self.node_id = _node_id(config, self._log)
        if config.storage.takes_joins:
            return
        membership = self.state.membership  # empty if the node has no cluster yet
        if membership and (problem := lone_node_problem(config.storage, decode_record(membership))):
            self.close()
            raise StartFailed(problem)

    def _open_state(self, directory: Path, log_store: LogStore) -> LmdbState:
        """Open the state.

        If the file of a cluster's member is unusable, it is set aside. The node starts with an empty state that is marked as
        damaged, so that a repair replaces it by that of another member.
        """
        try:
            return _open_for_server(directory, log_store)
        except Corrupt as error:
            # `Corrupt` includes intact data in a format that this program cannot read. `is_corruption` excludes that case.
            if not (is_corruption(error) and self._config.storage.takes_joins and _is_member(log_store)):
                raise
            # The mark comes before the file is moved, so that a crash cannot leave an empty state without a mark.
            mark_damage(directory, str(error))
        keep_damaged_file(directory)
        return LmdbState(directory)

    @override
    def new_node(self, machine: StateMachine, check: RecordCheck) -> ClusterNode:
        return Node(
            node_id=self.node_id,
            cluster_address=self._where.cluster,
            log=self._log,
            state=self.state,
            machine=machine,
            connect=_transport_factory(self._config, self._where),
            settings=node_settings(self._config),
            use_threads=self._config.storage.is_durable,
        )

    @override
    def report_to(self, metrics: Metrics) -> None:
        pass

    @override
    def close(self) -> None:
        self.state.close()
        self._log.close()


def _open_for_server(directory: Path, log_store: LogStore) -> LmdbState:
    """Open the state, and check that the log can bring it up to date.

    The log must begin no later than the entry after the state's last one. If it begins later, a state with entries raises
    `Corrupt`, and an empty state is marked as damaged.
    """
    with contextlib.ExitStack() as cleanup:
        state = cleanup.enter_context(contextlib.closing(LmdbState(directory)))
        index, _ = state.applied
        first = log_store.first_index
        has_gap = index < first - 1
        if has_gap and index > 0:
            raise Corrupt(f"the state ends at entry {index}, but the log begins at {first}")
        if not marked_damage(directory):
            if has_gap:
                mark_damage(directory, "its file is missing or empty")
            else:
                shrink(state)  # This rewrites a file that is mostly free space.
        cleanup.pop_all()  # The state is closed only after an error.
    return state


def _is_member(log_store: LogStore) -> bool:
    stored = log_store.get_identity()
    return bool(stored and decode_identity(stored).raft_id)


def track_corruption(machine: ReplicatedState, state: StateStore, metrics: Metrics) -> None:
    """Make a finding of corruption outlast a restart.

    A *finding* is the description of the damage; it is empty for an intact state. It stays in a marker file beside the state
    until the state is replaced. A marker from before this start is reported to `machine` again.
    """
    if not isinstance(state, LmdbState):
        return

    if marked := marked_damage(state.directory):
        machine.note_corruption(Corrupt(marked))
        # `machine` keeps its first finding. If it had one already, that counts as marked, and the file stays as it is.
        marked = machine.finding

    def update_marker() -> None:
        nonlocal marked
        if machine.finding == marked:
            return
        marked = machine.finding
        if not marked:
            metrics.state_repairs.add()
        try:
            mark_damage(state.directory, marked)  # An empty finding removes the marker.
        except OSError as error:
            log.warning("cannot record whether the state is corrupt", extra={"reason": str(error)})

    update_marker()  # The node has read the state while it was built, and may have found damage already.
    machine.replica.health.subscribe(update_marker)


def open_storage(config: ServerConfig) -> tuple[LogStore, StateStore]:
    """Open the log and the state of a stopped node for a command, creating them if they are missing.

    Raises:
        StartFailed: they are corrupt, Vault's, open in another process, or the directory cannot be created.
    """

    def open_intact(directory: Path, _log_store: LogStore) -> LmdbState:
        require_unmarked(directory)
        return LmdbState(directory)

    return _open_stores(config, open_intact)


def _open_stores(
    config: ServerConfig, open_state: Callable[[Path, LogStore], LmdbState]
) -> tuple[LogStore, StateStore]:
    directory = config.storage.data_directory
    if directory is None:
        return MemoryLog(), MemoryState()
    require_no_data_of_vault(directory)
    try:
        make_directory(directory)
        log_store = FileLog(directory / "log")
    except (OSError, StorageError) as error:
        advice = _REPLACE_NODE if config.storage.takes_joins else _RESTORE
        raise StartFailed(f"the log in {directory} cannot be opened: {error}{_advice(error, advice)}") from error
    try:
        return log_store, open_state(directory / "state", log_store)
    except (OSError, StorageError) as error:
        log_store.close()
        raise StartFailed(
            f"the state in {directory} cannot be opened: {error}{_advice(error, advice_on_corruption(config.storage))}"
        ) from error


def require_no_data_of_vault(directory: Path) -> None:
    """Check that a node would not start empty beside Vault's data. This changes nothing.

    Raises:
        StartFailed: it would.
    """
    found = next((name for name in _FILES_OF_VAULT if os.access(directory / name, os.F_OK)), None)
    if found is not None and not os.access(directory / "state", os.F_OK):
        raise StartFailed(
            f"{directory} holds the data of Vault or OpenBao ({found}), which Conclave cannot run on; nothing was changed. "
            "Set path to an empty directory, and move the data with `conclave operator import`"
        )


def _advice(error: Exception, advice: str) -> str:
    """Return the end of an error's message: the advice if the error is corruption, and otherwise nothing."""
    return f"; {advice}" if is_corruption(error) else ""


def advice_on_corruption(storage: Storage) -> str:
    """Return what an operator should do about a corrupt state."""
    if isinstance(storage, ExternalStorage):
        return "this node repairs itself from the store; if that does not help, restore a snapshot"
    return WHAT_TO_DO_ABOUT_CORRUPTION if storage.takes_joins else _RESTORE


def lone_node_problem(storage: Storage, membership: MembershipRecord) -> str:
    """Return why a node that takes no joins cannot run on a state with these members; empty if it can."""
    count = len(membership.members)
    if storage.takes_joins or count <= 1:
        return ""
    return (
        f'{storage.data_directory} belongs to a cluster of {count} nodes, and storage "{storage.name}" is for one; '
        'use storage "raft", or make this node the only member with `conclave operator raft recover`'
    )


def _use_peers_file(config: ServerConfig, log_store: LogStore, state_store: StateStore) -> None:
    """Make this node the only member if a peers.json in its data directory says so."""
    directory = config.storage.data_directory
    if directory is None:
        return
    try:
        if use_peers_file(directory, log_store, state_store):
            log.warning("peers.json was used: this node is the only member of its cluster now")
    except (OSError, ValueError, StorageError, ClusterError) as error:
        state_store.close()
        log_store.close()
        raise StartFailed(str(error)) from error


def _node_id(config: ServerConfig, log_store: LogStore) -> str:
    """Return this node's id: the stored one, else the configured one, else a new one."""
    stored = log_store.get_identity()
    wanted = config.storage.node_id if isinstance(config.storage, RaftStorage) else ""
    if not stored:
        return wanted or str(uuid.uuid4())
    known = decode_identity(stored).node_id
    if wanted and wanted != known:
        raise StartFailed(f"the data directory belongs to node_id {known!r}, the configuration says {wanted!r}")
    return known


def _transport_factory(config: ServerConfig, where: Addresses) -> TransportFactory:
    # Here only storage "raft" has peers. "inmem" sets `takes_joins`, too, but has no cluster port, and so stays alone.
    if config.storage.has_peers:
        return tls_transport_factory(where.cluster_listen)
    return lambda _: IsolatedTransport()
