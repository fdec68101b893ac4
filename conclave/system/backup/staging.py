"""Replaces the state through the log, for a restore, an import or a reload: every node has the old state or the new one.

A state is too large for one log entry. So the leader *freezes* the log, which rejects all other writes. It then *stages* the
new records in many entries, which each node collects beside its live state. One last entry, the *swap*, replaces the live
state by them. A *reload* is such a replacement on a secondary, with its primary's state.

`storage/state/overlay.py` holds the staged records; see docs/internals/adr/0009-restoring-through-the-log.md.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Final

from conclave.cluster.errors import NotLeader
from conclave.core.node.forwarding import UNKNOWN_OUTCOME
from conclave.core.node.vault import Vault
from conclave.core.state.local_records import (
    ARCHIVES_KEY,
    LISTENER_CA,
    LOCAL_NAMES,
    OWN_RECORDS,
    REPLICATION_DIRECTORY,
    SHARE_BACKUPS,
    cluster_key,
)
from conclave.core.state.role import DEMOTED, ROLE_KEY, read_role
from conclave.core.state.state_machine import RESTORING, Freeze, ProposalResult, ReplicatedState, result_of
from conclave.sdk.errors import InternalError, InvalidRequest, Unavailable
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring, wrap_keyring
from conclave.storage.barrier.seal import CLEAR_KEYS, KEYRING_KEY
from conclave.storage.errors import Corrupt, StorageError
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.event_rows import EVENT_TABLE
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import Stage

log = logging.getLogger(__name__)

STAGED_BYTES: Final = 512 * 1024
"""Size of the records in one entry, unless a single one is larger: the log can take this much between two requests."""
IN_FLIGHT_MAX: Final = 4
"""Entries in flight at the same time: enough to keep the disks busy."""
RECORD_OVERHEAD_BYTES: Final = 8
"""What a record counts towards `STAGED_BYTES`, besides its key and its value."""

BROKEN_OFF: Final = "leadership was lost while the snapshot was being restored; nothing has changed, try again"
NOT_WHOLE: Final = "the staged records differ from the snapshot; nothing has changed"


@contextlib.contextmanager
def replacing_state(
    vault: Vault,
    *,
    changes_keys: bool = False,
    is_reload: bool = False,
    reason: str = RESTORING,
    broken_off: str = BROKEN_OFF,
) -> Iterator[Staging]:
    """Stop all other writes while the block stages a new state.

    Args:
        changes_keys: whether the new state has other keys, so that this node seals itself with the swap.
        is_reload: whether the state is the primary's. A secondary accepts no other.
        reason: the message for rejected writes.
        broken_off: the message if leadership is lost.

    Raises:
        NotLeader: this node does not lead.
        Unavailable: another restore or import is in progress, leadership was lost, or the cluster was demoted.
    """
    # A role that cannot be read does not stop the restore, because a restore is the way out of a damaged state.
    with contextlib.suppress(Corrupt):
        if not is_reload and read_role(vault.reading(vault.store.writing())).is_secondary:
            raise Unavailable(DEMOTED)
    freeze = vault.store.freeze(changes_keys=changes_keys, reason=reason)
    try:
        yield Staging(vault.store, freeze)
    except NotLeader as error:
        raise Unavailable(broken_off) from error
    finally:
        vault.store.thaw(freeze)
        vault.staged_records.wake()  # This task drops the staged records if there was no swap.
        vault.background.wake()  # It has paused during the freeze.


class Staging:
    """Writes records to the log, a few entries at a time.

    Args:
        store: where to propose the entries.
        freeze: the exclusive right to propose.
        in_flight_max: the number of entries at a time.

    The caller may set these attributes at any time before the swap.

    Attributes:
        before_swap: called after the last staged record; an exception prevents the swap.
        time_ns: returns the cluster's time in the new state; 0 by default. It is a function, because that time may be known
            only when all records are staged.
        rewinds: whether the cluster's time may go back to `time_ns`; see `ReplicatedState.swap`.
    """

    def __init__(self, store: ReplicatedState, freeze: Freeze, in_flight_max: int = IN_FLIGHT_MAX) -> None:
        self._store = store
        self._in_flight_max = in_flight_max
        self._freeze = freeze
        self.time_ns: Callable[[], int] = lambda: 0
        self.rewinds = False
        self.before_swap: Callable[[], None] = lambda: None
        self._in_flight: deque[asyncio.Future[ProposalResult]] = deque()
        self._count = 0  # of the staged records; the swap happens only if the log has delivered this many

    async def run(self, portions: AsyncIterator[Pairs]) -> None:
        """Stage portions of records, one per entry, then replace the state by them.

        Raises:
            NotLeader: leadership was lost; nothing has changed.
            Unavailable: an entry did not finish in time; the message tells the consequence.
            InternalError: some records are missing; nothing has changed.
        """
        self._stage(Stage.BEGIN, [])
        async for puts in portions:
            await self._wait(self._in_flight_max - 1)
            self._stage(Stage.PUTS, puts)
        await self._wait(0)
        self.before_swap()
        await self._swap()

    async def settle(self) -> None:
        """Wait until everything that was proposed before the freeze is applied; raises like `run`."""
        _check(await result_of(self._store.settled))

    def _stage(self, stage: Stage, puts: Pairs) -> None:
        future: asyncio.Future[ProposalResult] = asyncio.get_running_loop().create_future()
        self._store.stage(self._freeze, stage, puts, _setter(future))
        self._in_flight.append(future)
        self._count += len(puts)

    async def _wait(self, left_count: int) -> None:
        """Wait until at most this many entries are in flight."""
        while len(self._in_flight) > left_count:
            _check(await self._in_flight.popleft())

    async def _swap(self) -> None:
        future: asyncio.Future[ProposalResult] = asyncio.get_running_loop().create_future()
        index = self._store.swap(self._freeze, self._count, _setter(future), self.time_ns(), rewinds=self.rewinds)
        result = await future
        if result is ProposalResult.UNKNOWN:
            raise Unavailable(UNKNOWN_OUTCOME)
        if result is not ProposalResult.COMMITTED:
            raise NotLeader("leadership was lost before the swap")
        if self._store.overlay.swapped_at != index:  # The entry is committed, but applying it has not swapped.
            raise InternalError(NOT_WHOLE)


def require_alone(vault: Vault, message: str) -> None:
    """Check that this node is the only member of its cluster, and that none is joining.

    This stays true during a freeze with `changes_keys`, because such a freeze rejects joins.
    """
    if vault.admitting or len(vault.membership.peers()) != 1:
        raise InvalidRequest(message)


async def flush_new_state(store: ReplicatedState) -> None:
    """Flush, so that a restart does not start with the old state and its keys; the log has the new one in any case."""
    try:
        await store.flush_up_to(store.overlay.swapped_at)
    except (StorageError, Unavailable) as error:
        log.warning("the restored state is not on disk yet, only in the log", extra={"reason": str(error)})


def own_records(vault: Vault, state: Transaction, keyring: Keyring) -> dict[bytes, bytes | None]:
    """Return the records that a new state takes from this one, by storage key; None for those that stay absent.

    Some records belong to the cluster, and not to its data, such as its seal and the key of its certificate authority.
    `core/state/local_records.py` lists these *local* records. With replication, all of them are taken from this state,
    because another cluster may have written the new one.

    Args:
        keyring: of the new state. The records are encrypted again with it, because its key terms can differ. At a
            secondary's first load, the key that hashes names differs, too, so the records get other storage keys.
    """
    keys = vault.serving_keys()
    old = keys.barrier
    new = Barrier(keyring)
    # The records that no keyring encrypts, such as the seal's configuration, are copied as they are. Only the keyring's own
    # record is replaced: the new keyring is wrapped with this cluster's root key.
    own = {key: state.get(key) for key in CLEAR_KEYS} | {KEYRING_KEY: wrap_keyring(keys.root_key, keyring)}

    def keep(key: bytes, new_key: bytes) -> None:
        stored = state.get(key)
        if stored:
            stored = new.encrypt_record(new_key, old.decrypt_record(key, stored))
        own[new_key] = stored

    # Where the new state gets each named record from:
    #
    #   record                            with replication    without replication
    #   `OWN_RECORDS`                     this state          this state if it has the record; otherwise the snapshot
    #   `SHARE_BACKUPS`                   this state          this state
    #   cluster info, autopilot rules     this state          the snapshot
    #
    # If a record comes from this state, and this state lacks it, `keep` stores None, which drops the snapshot's copy.
    is_replicated = state.get(ROLE_KEY) is not None
    for name in LOCAL_NAMES if is_replicated else (*OWN_RECORDS, *SHARE_BACKUPS):
        key, new_key = cluster_key(old, name), cluster_key(new, name)
        # A backup of shares that this state lacks was deleted on purpose, so it stays absent.
        if is_replicated or name in SHARE_BACKUPS or state.get(key) is not None:
            try:
                keep(key, new_key)
            except Corrupt:  # A restore goes on without the CA, because an operator can create another.
                if name != LISTENER_CA or vault.role.is_secondary:
                    raise
    for key in (ARCHIVES_KEY, *state.keys(REPLICATION_DIRECTORY)):  # These storage keys do not depend on the keyring.
        try:
            keep(key, key)
        except Corrupt:  # A restore goes on without the record. A secondary must not: without its role, it would serve.
            if vault.role.is_secondary:
                raise
    return own


async def portions_of(records: AsyncIterator[Pairs], own: Mapping[bytes, bytes | None]) -> AsyncIterator[Pairs]:
    """Yield records in portions for one entry each; those of `own` come first, and replace the snapshot's."""
    portion: Pairs = [(key, value) for key, value in own.items() if value is not None]
    size_bytes = sum(len(key) + len(value) + RECORD_OVERHEAD_BYTES for key, value in portion)
    async for pairs in records:
        for key, value in pairs:
            if key in own:
                continue
            record_bytes = len(key) + len(value) + RECORD_OVERHEAD_BYTES
            if portion and size_bytes + record_bytes > STAGED_BYTES:
                yield portion
                portion = []
                size_bytes = 0
            portion.append((key, value))
            size_bytes += record_bytes
    if portion:
        yield portion


def next_chunk(records: Iterator[tuple[bytes, bytes]]) -> Pairs:
    """Return the next records, about as many as fit into one log entry."""
    chunk = []
    size_bytes = 0
    for record in records:
        chunk.append(record)
        key, value = record
        size_bytes += len(key) + len(value)
        if size_bytes >= STAGED_BYTES:
            break
    return chunk


def without_events(pairs: Pairs) -> Pairs:
    """Drop the rows of the event log.

    A new state changes records without any event. A subscriber that resumed from its cursor would miss those changes, so no
    cursor may stay valid.
    """
    return [pair for pair in pairs if not pair[0].startswith(EVENT_TABLE)]


def _check(result: ProposalResult) -> None:
    # This runs only before the swap is proposed. So even after an unknown outcome, the state has not been replaced.
    if result is ProposalResult.UNKNOWN:
        raise Unavailable("the cluster did not take the snapshot in time; nothing has changed, try again")
    if result is ProposalResult.LOST:
        raise NotLeader("leadership was lost before the swap")


def _setter(future: asyncio.Future[ProposalResult]) -> Callable[[ProposalResult], None]:
    return lambda result: None if future.done() else future.set_result(result)
