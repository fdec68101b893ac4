"""Background work of the active node: expiry of leases, and cleanup after revoked tokens and disabled mounts.

* expired leases are revoked on time; children of revoked tokens and directories to delete are removed
* expired records of engines are removed (`core/background/sweeper.py`)
* namespaces with such work are visited, and deleted ones are emptied (`core/background/namespace_cleanup.py`)
* the members of external groups are indexed after an upgrade (`core/background/member_indexing.py`)
* engines learn that the wall clock was set (`core/background/clock_tasks.py`)
* leases are counted after a change of the lease-count quotas
* old rows of the event log are deleted (`core/events/trimming.py`)
* the keyring is rotated before a key has encrypted too many records

Each piece of work is a limited step with an entry of its own, so requests are served in between. A new leader continues where
the old one stopped, because the state contains the remaining work. `core/leases/revocation.py` and
`core/seal/rotation.py` define the steps; this module schedules them. They pause during the restore of a snapshot.

One task runs all steps, and then sleeps until the next lease expires. It subscribes to the committed writes (the *feed*) in
some *areas*, which are the top-level directories of the state (`core/state/view.py`). Such a write wakes it for earlier work.

Two rare cases change expiry. If another cluster may have renewed this one's leases, as after a promotion, expired leases with
secrets in external systems are *spared* for now (`core/leases/spared.py`). And after an operator has accepted a forward jump
of the wall clock, *stepped* expiry revokes the leases that the jump has shortened (`core/leases/stepped.py`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final

import conclave
from conclave.cluster.errors import ClusterError
from conclave.core.background.clock_tasks import CHANGE_NS_MIN, NOTIFIED_MAX, ClockTasks
from conclave.core.background.member_indexing import INDEXED_MAX, MemberIndexing
from conclave.core.background.namespace_cleanup import NamespaceCleanup
from conclave.core.background.sweeper import SWEPT_MAX, Sweeper
from conclave.core.core_node import CoreNode
from conclave.core.events.trimming import TRIMMED_MAX, Trimming
from conclave.core.leases.jobs import AREA_JOBS
from conclave.core.leases.revocation import (
    CLEARED_MAX,
    DISABLED_MOUNTS_MAX,
    EMPTIED_MAX,
    EXPIRED_MAX,
    clear_step,
    disabled_mounts_step,
    empty_step,
    expire_due,
    next_clearing_ns,
)
from conclave.core.leases.spared import expire_or_spare, expire_spared, walk_step
from conclave.core.leases.stepped import SteppedExpiry
from conclave.core.leases.store import COUNTED_MAX, leases_of
from conclave.core.quotas.lease_counts import RULES
from conclave.core.request.pacing import Throttle
from conclave.core.scope import Scope
from conclave.core.seal.keys import Keys
from conclave.core.seal.rotation import restore_count, rotation_step
from conclave.core.state.clock import ACCEPTED
from conclave.core.state.state_machine import ProposalResult, result_of
from conclave.core.state.versions import note_version
from conclave.core.state.view import (
    AREA_BUSY,
    AREA_CLUSTER,
    AREA_LEASE_QUOTAS,
    AREA_PENDING_DELETIONS,
    AREA_TOKENS,
    TABLE_EXPIRY,
    StateView,
    area_id,
)
from conclave.core.tokens.store import REVOKED_PREFIXES
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import Corrupt, LimitExceeded, StorageError, is_corruption
from conclave.storage.state.event_rows import RECORDING_KEY
from conclave.storage.state.overlay import PREFIX_BYTES

log = logging.getLogger(__name__)

SLEEP_SECONDS_MAX: Final = 60.0
"""The longest sleep, because the clock may have been set, and key usage must be checked."""
RETRY_SECONDS: Final = 1.0
"""Pause after a step that could not be committed, or has to wait."""
SKIPPED_MAX: Final = 256
"""Failed items that a cleanup step skips before it pauses; each is tried again in the next round."""
_TIME_BYTES: Final = slice(16, 24)
"""The part of a key in `TABLE_EXPIRY` that holds the lease's expiry, in nanoseconds."""


type Work = Callable[[StateView, Keys, int, int], int]
"""Gets the most records to process, and how many failed items to skip; returns the amount of work done, 0 if none is due.

Work that has no way to skip items can return 0 if `skip` is set. After a failure, it then waits until all other work is done.
The function's name appears in the log of slow work.
"""


class _StepResult(Enum):
    """The result of running a cleanup step once."""

    NOTHING_DUE = auto()
    DONE = auto()  # There may be more work.
    NOT_COMMITTED = auto()


class _CleanupStep:
    """One kind of work, and its progress.

    If a step fails, because a record does not open or a change is too large, the rest of the work must continue. After a
    failure the steps become smaller; a single failing record is skipped until all others are done.

    For example, the first of 8 records is corrupt. Steps of size 8, 4, 2 and 1 fail, and `skip` becomes 1. The next steps
    start at the second record, and double in size. When no work of any kind is left, `Background.step` raises the error.
    The corrupt record is tried again after a pause.
    """

    def __init__(self, work: Work, size: int) -> None:
        self.work = work
        self._size_max = self.size = size
        self.skip = 0
        self.has_given_up = False  # If set, this work rests until all other kinds of work are done.
        self.failure: StorageError | None = None  # the error of a skipped item since the last pause

    def succeeded(self) -> None:
        """Increase the size of the steps."""
        self.size = min(2 * self.size, self._size_max)

    def failed(self, error: StorageError) -> None:
        """Reduce the size of the steps, or skip the first item; pause if no record is at fault."""
        if not isinstance(error, (Corrupt, LimitExceeded)):
            self.failure = error
            self.has_given_up = True
        elif self.size > 1:
            self.size //= 2
        else:
            self.skip += 1
            self.failure = error
            self.has_given_up = self.skip > SKIPPED_MAX

    def begin_again(self) -> StorageError | None:
        """Start from the beginning next time; return the error of a skipped item, if there was one."""
        failure, self.failure = self.failure, None
        self.skip = 0
        self.has_given_up = False
        return failure


class Background:
    """The background work of one node.

    Args:
        spared_until_ns: normally returns 0. Otherwise, another cluster may have renewed the leases that were issued up to
            the returned time, so these are spared.
    """

    def __init__(self, node: CoreNode, spared_until_ns: Callable[[], float]) -> None:
        self._node = node
        self._spared_until_ns = spared_until_ns
        self._wake = asyncio.Event()
        self._sleeps_until_ns = 0
        self._throttle = Throttle(node.pacer)
        self._is_expiry_last = False
        self._waking_keys: tuple[bytes, ...] = ()
        self._sweeper = Sweeper(0)
        self._namespace_cleanup = NamespaceCleanup()
        self._indexing = MemberIndexing()
        self._trimming = Trimming()
        self._stepped = SteppedExpiry()
        self._clock_tasks = ClockTasks(self._node.store.ahead_ns)
        self._steps = self._new_steps()

    def _new_steps(self) -> tuple[_CleanupStep, ...]:
        # One item for each kind of work, by priority. `_next_steps` relies on the positions of the first two.
        return (
            _CleanupStep(self._trim, TRIMMED_MAX),  # first, because the others can add events for a long time
            _CleanupStep(self._expire, EXPIRED_MAX),
            # The remains of revoked tokens, and the leases of revoked prefixes and logins.
            _CleanupStep(_clear, CLEARED_MAX),
            # The spared leases themselves, once sparing has ended.
            _CleanupStep(self._expire_spared, EXPIRED_MAX),
            # The secrets below spared leases that are in no external system, and so need not wait.
            _CleanupStep(_walk_spared, EXPIRED_MAX),
            _CleanupStep(self._expire_stepped, EXPIRED_MAX),
            _CleanupStep(_count_leases, COUNTED_MAX),
            _CleanupStep(_finish_disabled_mounts, DISABLED_MOUNTS_MAX),
            # The records of pending deletions, such as the storage of a disabled mount.
            _CleanupStep(_empty, EMPTIED_MAX),
            _CleanupStep(_rotate, 1),
            # A record of this release in the version history, when it leads for the first time.
            _CleanupStep(_note_version, 1),
            _CleanupStep(self._sweep, SWEPT_MAX),
            _CleanupStep(self._clean_namespaces, EMPTIED_MAX),
            _CleanupStep(self._index_members, INDEXED_MAX),
            _CleanupStep(self._schedule_clock_tasks, NOTIFIED_MAX),
        )

    def start(self, scope: Scope) -> None:
        """Start from the beginning."""
        self._sweeper = Sweeper(self._node.store.now_ns(), self._node.pipeline.lockouts)
        self._namespace_cleanup = NamespaceCleanup()
        self._indexing = MemberIndexing()
        self._trimming = Trimming()
        self._stepped = SteppedExpiry()
        self._clock_tasks = ClockTasks(self._node.store.ahead_ns)
        self._steps = self._new_steps()
        keys = self._node.serving_keys()
        overlay = self._node.store.overlay
        tokens = area_id(keys.barrier, AREA_TOKENS)
        quotas = area_id(keys.barrier, AREA_LEASE_QUOTAS)
        cluster = area_id(keys.barrier, AREA_CLUSTER)
        # The feed reports hashed keys. In these three areas, only a change of one record brings work.
        self._waking_keys = (
            keys.barrier.child_key(cluster, ACCEPTED.encode()),  # An operator has accepted a jump of the wall clock.
            keys.barrier.child_key(tokens, REVOKED_PREFIXES.encode()),  # All leases below a path were revoked.
            keys.barrier.child_key(quotas, RULES.encode()),  # The lease-count quotas have changed.
        )
        for prefix, changed in (
            (area_id(keys.barrier, TABLE_EXPIRY), self._lease_changed),
            (area_id(keys.barrier, AREA_PENDING_DELETIONS), self._something_to_clear),
            (area_id(keys.barrier, AREA_BUSY), self._something_to_clear),  # the namespaces with background work
            # The jobs of a mount have a directory, which appears with the first job and disappears with the last.
            (area_id(keys.barrier, AREA_JOBS), self._something_to_clear),
            (keys.barrier.descend(tokens, "ending/"), self._ending_changed),  # the tokens that wait for their deletion
            (RECORDING_KEY[:PREFIX_BYTES], self._something_to_clear),  # The recording of events starts or stops.
            (tokens, self._record_changed),
            (quotas, self._record_changed),
            (cluster, self._record_changed),
        ):
            scope.defer(overlay.subscribe(prefix, changed))
        try:
            # Continue the stored count of the records that the active key has encrypted, on which its rotation depends.
            restore_count(self._node.pipeline.view(self._node.store.reading(), keys.barrier, 0), keys)
        except StorageError as error:  # called while this node becomes active, which must not be delayed
            self._node.failure(error)
        scope.spawn(self._run(scope))

    def wake(self) -> None:
        """Look for work that the feed does not report."""
        self._wake.set()

    def clock_steered(self) -> None:
        """Start a round of clock tasks if the wall clock was set."""
        ahead_ns = self._node.store.ahead_ns
        if abs(ahead_ns - self._clock_tasks.ahead_ns) >= CHANGE_NS_MIN:
            self._clock_tasks = ClockTasks(ahead_ns)
            self.wake()
        elif self._clock_tasks.is_waiting:  # The round has paused for an engine that was being imported.
            self.wake()

    def _lease_changed(self, _index: int, key: bytes) -> None:
        if int.from_bytes(key[_TIME_BYTES], "big") < self._sleeps_until_ns:
            self._wake.set()

    def _something_to_clear(self, _index: int, _key: bytes) -> None:
        self._wake.set()

    def _ending_changed(self, _index: int, key: bytes) -> None:
        # Only a new record in `ending/` is work. Deletions are frequent, because each unwrapping causes one.
        if self._node.store.overlay.get(key, uncommitted=False) is not None:
            self._wake.set()

    def _record_changed(self, _index: int, key: bytes) -> None:
        if key in self._waking_keys:
            self._wake.set()

    async def _run(self, scope: Scope) -> None:
        while True:
            self._wake.clear()
            try:
                while await self.step(scope):  # noqa: ASYNC110  (not polling: it yields to waiting requests)
                    await asyncio.sleep(self._throttle.pause_seconds)
                self._throttle.caught_up()
                pause_seconds = self._pause_seconds()
            except (ClusterError, StorageError, Unavailable) as error:  # `Unavailable`: a demotion is in flight
                log.warning("background work is delayed", extra={"reason": str(error)})
                if is_corruption(error):
                    self._node.store.note_corruption(error)
                pause_seconds = RETRY_SECONDS
            except Exception, SystemExit:  # the edge of the loop: expiry must continue whatever happens to one record
                log.exception("background work failed")
                pause_seconds = RETRY_SECONDS
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._wake.wait(), pause_seconds)

    async def step(self, scope: Scope) -> bool:
        """Do one step of the due work, and return after its commit; return False if nothing is due, or the commit failed.

        Raises:
            ClusterError: this node no longer leads, or too much is in flight.
            StorageError: everything is done except failed items.
        """
        if not scope.is_open or self._node.store.is_frozen:  # The restore of a snapshot freezes the log.
            return False
        for step in self._next_steps():
            if step.has_given_up:
                continue
            try:
                result = await self._run_step(step, scope)
            except StorageError as error:
                step.failed(error)
                return True  # The next call tries a smaller step, skips the item, or turns to other work.
            if result is not _StepResult.NOTHING_DUE:
                step.succeeded()
                return result is _StepResult.DONE
        # Each kind of work is finished or has given up. All of them begin again before a failure is raised.
        failures = [step.begin_again() for step in self._steps]
        for failure in failures:
            if failure is not None:
                raise failure
        return False

    def _next_steps(self) -> tuple[_CleanupStep, ...]:
        """Return the steps by priority.

        Only the first step with work runs. While expiry is throttled, it may have work for a long time, and would block the
        others. So it then comes last every second time.
        """
        self._is_expiry_last = self._throttle.pause_seconds > 0 and not self._is_expiry_last
        trim, expire, *others = self._steps
        return (trim, *others, expire) if self._is_expiry_last else self._steps

    async def _run_step(self, step: _CleanupStep, scope: Scope) -> _StepResult:
        node = self._node
        view = node.writing(scope)
        began = node.slow_log.now()
        count = step.work(view, node.serving_keys(), step.size, step.skip)
        node.slow_log.job_ended(f"cleanup: {step.work.__name__.lstrip('_')}", began)
        if not count:
            return _StepResult.NOTHING_DUE
        if not view.transaction.has_changes:
            return _StepResult.DONE
        proposal = await result_of(partial(node.propose, scope, view))
        return _StepResult.DONE if proposal is ProposalResult.COMMITTED else _StepResult.NOT_COMMITTED

    def _expire(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        # While the leader is busy with reads, the throttle lowers the size, and `_run` pauses between the steps.
        size = self._throttle.share(size, view.now_ns)
        if until_ns := self._spared_until_ns():
            count = expire_or_spare(view, size, skip, until_ns)
        else:
            count = expire_due(view, size, skip)
        if count:
            self._node.pipeline.metrics.lease_expiration.add(count)
        return count

    def _expire_spared(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        return 0 if self._spared_until_ns() else expire_spared(view, size, skip)

    def _expire_stepped(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        return 0 if skip or self._spared_until_ns() else self._stepped.step(view, size)

    def _trim(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        return 0 if skip else self._trimming.step(view, size)

    def _sweep(self, view: StateView, _keys: Keys, size: int, _skip: int) -> int:
        # The sweeper and the cleanup of namespaces need no `skip`: they advance their cursors before they process a record.
        return self._sweeper.step(view, size)

    def _clean_namespaces(self, view: StateView, _keys: Keys, size: int, _skip: int) -> int:
        return self._namespace_cleanup.step(view, size)

    def _index_members(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        return 0 if skip else self._indexing.step(view, size)

    def _schedule_clock_tasks(self, view: StateView, _keys: Keys, size: int, skip: int) -> int:
        return 0 if skip else self._clock_tasks.step(view, size)

    def _pause_seconds(self) -> float:
        """Return the time until something is due."""
        node = self._node
        keys = node.keys
        if keys is None:
            return SLEEP_SECONDS_MAX
        if node.store.is_frozen or self._spared_until_ns():  # due work has to wait
            return RETRY_SECONDS
        now_ns = node.store.now_ns()
        # Like the steps, this view includes uncommitted writes. Work that such a write has done must not count as due.
        # The view is only read. `may_share` keeps it from closing a log entry that is still collecting small writes.
        view = node.pipeline.view(node.store.writing(may_share=True), keys.barrier, now_ns)
        latest_ns = now_ns + int(SLEEP_SECONDS_MAX * NANOSECONDS)
        due_ns = (
            leases_of(view).next_expiry_ns(),
            next_clearing_ns(view),
            self._namespace_cleanup.due_ns,
            self._trimming.next_ns(now_ns),
            latest_ns,
        )
        self._sleeps_until_ns = min(each_ns for each_ns in due_ns if each_ns is not None)
        return max(0.0, (self._sleeps_until_ns - now_ns) / NANOSECONDS)


def _clear(view: StateView, _keys: Keys, size: int, skip: int) -> int:
    return clear_step(view, size, skip)


def _walk_spared(view: StateView, _keys: Keys, size: int, skip: int) -> int:
    return walk_step(view, size, skip)


def _count_leases(view: StateView, _keys: Keys, size: int, skip: int) -> int:
    return 0 if skip else leases_of(view).count_step(size)


def _finish_disabled_mounts(view: StateView, _keys: Keys, size: int, skip: int) -> int:
    return disabled_mounts_step(view, size, skip)


def _empty(view: StateView, _keys: Keys, size: int, skip: int) -> int:
    return empty_step(view, size, skip)


def _rotate(view: StateView, keys: Keys, _size: int, skip: int) -> int:
    return 0 if skip else rotation_step(view, keys)


def _note_version(view: StateView, _keys: Keys, _size: int, skip: int) -> int:
    return 0 if skip else note_version(view, conclave.SERVED_VERSION)
