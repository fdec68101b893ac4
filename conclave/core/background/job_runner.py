"""Runs the jobs of engines (`core/leases/jobs.py`) on the leader, and manages the resources that they need.

A *job* is stored work of one of three kinds: the revocation of a lease, the rollback of a pending lease, or a *task* that an
engine has scheduled. A *pending lease* is stored before its account is created, and is rolled back unless a client gets it.
A *resource* is something that a mount keeps open, such as its connections to a database.

* Each job runs in an asyncio task with a time limit of `REQUEST_SECONDS_MAX`. The number of running jobs is limited, in total
  and per mount.
* Namespaces take turns at starting a job; so do the mounts of each, and the queues of each mount (`turns.py`).
* An unreachable system is tried again with one job at a time, within seconds. Its other jobs wait, without writes.
* If a system rejects a job, that job is retried after 1, 2, 4 … seconds, at most ten minutes.
* The entry that removes a job also records its result. If that entry is lost, the job is run again.
* With `pause_jobs`, and on a primary in doubt, jobs that call external systems wait, without writes.
* On a primary that may have a successor, revocations and cleanups run, but other tasks that call external systems fail. A
  task that only waited would stay first in its queue. The failure postpones it, so that the revocations behind it can run.

A primary is *in doubt* while it has yet to check that no other cluster was promoted in its place, as its *successor*
(`core/standing.py`). A *cleanup* is a task that outlasts its mount.

A mount has one queue for each external system. The runner knows when the first job of each queue is due: initially from the
state, then from its subscription to committed writes. A queue is in one of these states:

    sleeping    `next_ns` is in the future: no job is due, or its system's pause lasts
    due         `next_ns` has passed; the next round of the loop lines it up in `Turns`
    waiting     `is_waiting`; at its turn, it starts one job, and lines up again
    crowded     in `_crowded`: a limit has kept its job from starting; it sleeps until another job ends or becomes slow

The runner stops when this node loses leadership; the next leader continues from the state, and rolls back pending leases.
"""

import asyncio
import contextlib
import logging
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from functools import partial
from operator import countOf
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.core.background.turns import TimeSlices, Turns
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import WRITE_OUTSIDE_STEP, RequestContext
from conclave.core.events.emitting import is_recording
from conclave.core.leases import secret_leases
from conclave.core.leases.disabled_mounts import disabled_mounts, mount_of
from conclave.core.leases.jobs import TABLE_JOBS, Job, JobKind, Jobs
from conclave.core.leases.secret_leases import AREA_PENDING_LEASES
from conclave.core.leases.store import LeaseRecord, leases_of
from conclave.core.local_node import LocalNode
from conclave.core.request.pacing import Throttle
from conclave.core.request.pipeline import EXIT_CALLED, NO_RESPONSE
from conclave.core.request.slow_log import name_job
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.scope import ENDED, Scope
from conclave.core.state.mount_index import AREA_MOUNT_INDEX, view_of_mount
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.core.state.state_machine import ProposalResult, result_of
from conclave.core.state.view import (
    AREA_DISABLED_MOUNTS,
    AREA_MOUNTS,
    AREA_UNFINISHED_MOUNTS,
    AREA_UNSEALED,
    StateView,
    area_id,
)
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import redacted
from conclave.sdk.connectors.deadlines import time_limit
from conclave.sdk.connectors.resources import BlockingCalls, Copy, ResourcePool
from conclave.sdk.engine import JobResult, MountInfo, Operation, Request, Resource, Response, Step
from conclave.sdk.errors import InvalidRequest, RequestError, Sealed, Unavailable
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from conclave.sdk.registry import NotLoaded
from conclave.storage.barrier.queues import queue_of, time_of
from conclave.storage.errors import StorageError, TransactionClosed
from conclave.tasks import together

log = logging.getLogger(__name__)


RUNNING_MAX: Final = 64
"""Limit of simultaneous jobs, besides those that requests run."""
MOUNT_RUNNING_MAX: Final = 16
"""The same, per mount."""
SLOW_SECONDS: Final = 1.0
"""After this time, a job counts only for its own queue, so that a slow system does not delay the others."""
UNREACHABLE_SECONDS: Final = (1, 2, 4, 5)
"""Pauses after the first, second … failure to reach a system; the last value is repeated."""
SLEEP_SECONDS_MAX: Final = 60.0
FROZEN_SECONDS: Final = 1.0
"""Pause of the loop while a snapshot is being restored."""
PENDING_MAX: Final = 64
"""Pending leases whose rollback one step schedules."""
FINISHED_MAX: Final = 64
"""Leases that a revocation by prefix revokes at the same time."""
CLEARING_SECONDS: Final = 0.01
"""Pause while a revocation by prefix waits for the leases to be marked."""
READ_AHEAD: Final = 96
"""Jobs of a queue that are read together."""
QUEUES_MAX: Final = 256
"""How many queues are looked up or served at once, before requests get the event loop again."""
FAILED_TASKS_MAX: Final = 256
"""How many failed tasks are remembered for the status of the cluster."""
TASK_PAUSE_NS: Final = NANOSECONDS
"""The least time from a task to the next that it schedules, so that one that is overdue does not spin."""
_DUE_AT_ONCE: Final = 0
"""A `due_ns` that has always passed, so that the loop examines the queue in its next round."""
NOT_WRITTEN: Final = "leadership was lost, or too much is in flight; it is tried again by itself"
GONE: Final = "its mount is not there any more"
PAUSED: Final = "pause_jobs is set: this node changes nothing in external systems, and sends no webhooks"


class Paused(InvalidRequest):
    """The work would reach an external system, but `pause_jobs` is set, as it is on a copy of the cluster."""


class InDoubt(Unavailable):
    """The work would reach an external system from a primary that may have been replaced."""


class LacksPlugin(str):
    """The reason of a job's failure, if this node cannot use its plugin. The type lets callers recognize that case."""

    __slots__ = ()


class Patience:
    """Limits how long a forced revocation by prefix waits for external systems.

    It waits for a batch of revocations until none has ended for `seconds`. The systems of the unfinished ones then count as
    *silent*, until one of their revocations succeeds. If only silent systems remain, a later batch waits a tenth of that
    time.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._silent: set[tuple[str, str]] = set()  # a system is a mount's uuid and a target

    async def wait(self, batch: Mapping[asyncio.Task[str], LeaseRecord]) -> None:
        systems = {task: (lease.mount_uuid, lease.target) for task, lease in batch.items()}
        while running := {task: system for task, system in systems.items() if not task.done()}:
            were_all_silent = self._silent.issuperset(running.values())
            seconds = self._seconds / 10 if were_all_silent else self._seconds
            ended, _ = await asyncio.wait(running, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            if not ended:
                break
        self._silent.update(running.values())
        for task, system in systems.items():
            if task.done():
                failure = task.result()
                if not failure:
                    self._silent.discard(system)


class _Queue:
    """The state of one queue.

    Attributes:
        due_ns: when the first job that is not running is due; may be too early.
        failures: number of consecutive failures to reach its system.
        closed_until_ns: no job starts before this time.
        groups: its namespaces and its mount, for `Turns`; empty until it is first due.
        is_waiting: whether it waits for its turn.
        ready: paths of due jobs, read in advance.
        running: number of running jobs.
    """

    __slots__ = ("closed_until_ns", "due_ns", "failures", "groups", "is_waiting", "ready", "running")

    def __init__(self, due_ns: int) -> None:
        self.due_ns = due_ns
        self.failures = 0
        self.closed_until_ns = 0
        self.groups: list[bytes] = []
        self.is_waiting = False
        self.ready: deque[str] = deque()
        self.running = 0

    def pause(self, now_ns: int) -> int:
        """Count a failure, pause the queue, and return the pause in seconds."""
        seconds = UNREACHABLE_SECONDS[min(self.failures, len(UNREACHABLE_SECONDS) - 1)]
        self.failures += 1
        self.closed_until_ns = now_ns + seconds * NANOSECONDS
        return seconds

    def resume(self) -> None:
        """End the pause and forget the failures, because its system has responded."""
        self.failures = self.closed_until_ns = 0

    @property
    def next_ns(self) -> int:
        """The next time to examine it."""
        return max(self.due_ns, self.closed_until_ns)


class JobRunner:
    """Runs the jobs of one node."""

    def __init__(
        self, node: LocalNode, flush_archives: Callable[[], Awaitable[None]], reason_to_wait: Callable[[bool], str]
    ) -> None:
        self.is_paused = False  # the key `pause_jobs`
        self.failed_tasks: deque[str] = deque(maxlen=FAILED_TASKS_MAX)  # their paths; some have succeeded since
        # Returns why external systems must not be called now, or "". Its argument tells whether a client has caused the work.
        # For example, a primary in doubt has a reason for all work. One that may have a successor has one for scheduled work.
        self._reason_to_wait = reason_to_wait
        self.flush_archives = flush_archives
        self.confirm = node.confirm
        self._node = node
        self._resources = ResourcePool(node.spawn)
        self._calls = BlockingCalls()
        # The mount's uuid and the target of each connection that is being deleted; it gets no new pending leases.
        self.closing_targets: list[tuple[str, str]] = []
        self._scope = ENDED  # until `start`
        self._throttle = Throttle(node.pacer)
        self._turns = Turns()
        self._slices = TimeSlices(node.store.monotonic_seconds)
        self._wake = asyncio.Event()
        self._queues: dict[bytes, _Queue] = {}
        # The tasks of running jobs, by the path of the job. A task returns the reason of its failure, or "".
        self._running: dict[str, asyncio.Task[str]] = {}
        # The mount's uuid for each running job that counts towards the limits, by the path of the job. Slow ones do not.
        self._counted: dict[str, str] = {}
        # For the id of each pending lease, the task of its request and its deadline.
        self._expected: dict[str, tuple[asyncio.Task[Any] | None, float]] = {}
        self._has_pending = True  # there may be pending leases without a request, which must be rolled back
        self._has_unused_resources = False  # a disabled mount may have open resources
        self._crowded: list[_Queue] = []  # queues with due jobs that could not start yet

    def start(self, scope: Scope) -> None:
        """Run the jobs of the state until the scope ends."""
        self._reset()
        self._scope = scope
        scope.defer(self._reset)
        subscribe = self._node.store.overlay.subscribe
        barrier = self._node.reading().barrier
        scope.defer(subscribe(area_id(barrier, TABLE_JOBS), self._job_changed))
        for area in (AREA_MOUNTS, AREA_DISABLED_MOUNTS, AREA_MOUNT_INDEX, AREA_UNSEALED):
            scope.defer(subscribe(area_id(barrier, area), self._mounts_changed))
        scope.spawn(self._run())

    def _reset(self) -> None:
        # The requests with pending leases are cancelled. The next leader rolls those leases back, and a request that went on
        # could create an account after its rollback.
        for task, _ in self._expected.values():
            if task is not None:
                task.cancel()
        self._queues = {}
        self._running = {}
        self._counted = {}
        self._expected = {}
        self._has_pending = True
        self._crowded = []
        self._turns = Turns()
        self.close_resources()

    def close_resources(self) -> None:
        """Start to close the connections of all mounts."""
        self._resources.close()

    async def await_closed_resources(self) -> None:
        """Wait until the connections of all mounts are closed, when the node stops."""
        await self._resources.aclose()

    def _job_changed(self, _index: int, key: bytes) -> None:
        # The storage key of a row in `TABLE_JOBS` contains the id of its queue, and the time at which the job is due.
        due_ns = time_of(key)
        queue = self._queues.setdefault(queue_of(key), _Queue(due_ns))
        queue.due_ns = min(queue.due_ns, due_ns)
        self._wake.set()

    def _mounts_changed(self, _index: int, _key: bytes) -> None:
        self._has_unused_resources = True
        self._wake.set()

    def _close_unused_resources(self) -> None:
        """Close the resources of removed mounts, and of those in sealed namespaces."""
        if self._has_unused_resources and (opened := self._resources.mounts()):
            view = self._view()
            for mount_uuid in opened:
                owner = view_of_mount(view, mount_uuid)
                if owner.is_sealed or mount_of(owner, mount_uuid) is None:
                    self._resources.close(mount_uuid)
        self._has_unused_resources = False

    # -- for engines --

    def require_unpaused(self, *, is_requested: bool = True) -> None:
        """Raise `Paused` or `InDoubt` if this node must leave external systems alone; before any change.

        `is_requested`: a client has caused the work. Scheduled work must wait in more cases.
        """
        if self.is_paused:
            raise Paused(PAUSED)
        if reason := self._reason_to_wait(is_requested):
            raise InDoubt(reason)

    def expect(self, lease_id: str, seconds_max: float) -> None:
        """Register a pending lease of this task's request, until it calls `settle`."""
        self._expected[lease_id] = asyncio.current_task(), self._node.store.monotonic_seconds() + seconds_max

    def settle(self, lease_ids: Collection[str], handed_out: str) -> None:
        """Finish the pending leases of a request; all but the one that the client got are rolled back.

        `handed_out` is the id of that lease; empty if the client got none.
        """
        for lease_id in lease_ids:
            self._expected.pop(lease_id, None)
        # Unless the client got the request's only lease, the loop looks for leases to roll back (`_plan_pending`).
        if {*lease_ids} != {handed_out}:
            self._has_pending = True
            self._wake.set()

    async def roll_back(self, lease_ids: Sequence[str], seconds: float) -> None:
        """Roll back the leases of a failed request now, as far as possible within this time.

        The rest is rolled back later, and everything again once no earlier operation can still be in progress.
        """
        with contextlib.suppress(TimeoutError, ClusterError, RequestError, StorageError):
            async with asyncio.timeout(seconds):
                view = self._node.writing(self._scope)
                planned = secret_leases.roll_back_pending(view, map(secret_leases.last_part, lease_ids), has_ended=True)
                await self._commit(self._scope, view)
                await together(map(self.finish, planned))  # A failure ends only the waiting: `finish` shields its job.

    def resource[S: Struct, R: Resource](self, mount: MountInfo, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return something that is open; see `MountContext.resource`.

        Raises:
            Unavailable: this process was frozen, and the next leader may have rolled back what the request is about to
                create.
        """
        task = asyncio.current_task()
        now = self._node.store.monotonic_seconds()
        if any(deadline < now for holder, deadline in self._expected.values() if holder is task):
            raise Unavailable(NO_RESPONSE)
        return self._resources.get(mount.uuid, name, settings, make)

    def copy_of(self, mount_uuid: str, name: str) -> Copy | None:
        """Return a worker's substitute for an open resource, if it has one."""
        return self._resources.copy_of(mount_uuid, name)

    def resources[R: Resource](self, kind: type[R]) -> list[R]:
        """Return the open resources of one type, of all mounts."""
        return self._resources.of_type(kind)

    def release(self, mount_uuid: str, name: str) -> None:
        """Close one resource after its current uses."""
        self._resources.release(mount_uuid, name)

    def reopen(self, mount_uuid: str) -> None:
        """Close the connections of a mount; the next request opens them again."""
        self._resources.reopen(mount_uuid)

    async def call[T](self, mount: MountInfo, work: Callable[[], T]) -> T:
        """Run a blocking call; see `MountContext.call`."""
        return await self._calls.run(mount.uuid, work)

    # -- the loop --

    async def _run(self) -> None:
        is_new = True
        while True:
            self._wake.clear()
            try:
                if is_new:
                    await self._find_queues()
                    is_new = False
                while self._has_pending:
                    await self._plan_pending()
                self._close_unused_resources()
                pause_seconds = self._begin_due()
                if not self._running:
                    self._throttle.caught_up()
                elif self._throttle.pause_seconds:
                    await asyncio.sleep(self._throttle.pause_seconds)
            except (ClusterError, StorageError, RequestError) as error:
                log.warning("jobs are delayed", extra={"reason": str(error)})
                pause_seconds = 1.0
            except Exception:  # the edge of the loop: jobs must continue whatever happens to one record
                log.exception("jobs failed")
                pause_seconds = 1.0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_seconds):
                    await self._wake.wait()

    async def catch_up(self) -> None:
        """Run all jobs that are due, and wait for them. The loop does not notice a clock that a test has advanced."""
        await self._find_queues()
        while True:
            while self._has_pending:
                await self._plan_pending()
            pause_seconds = self._begin_due()
            if self._running:
                await asyncio.wait(self._running.values())
            elif pause_seconds > 0:
                return
            await asyncio.sleep(0)

    async def _find_queues(self) -> None:
        after = b""
        while found := Jobs(self._view()).next_times(after, QUEUES_MAX):
            for queue, due_ns in found:
                self._queues.setdefault(queue, _Queue(due_ns))
            after, _ = found[-1]
            await asyncio.sleep(0)

    async def _plan_pending(self) -> None:
        """Schedule the rollback of pending leases whose requests are gone."""
        view = self._node.writing(self._scope)
        pending = view.area(AREA_PENDING_LEASES)
        cursor = b""
        abandoned: list[str] = []
        while len(abandoned) < PENDING_MAX:
            names, cursor = pending.directory.list_piece("", cursor, limit=PENDING_MAX)
            expected = set(map(secret_leases.last_part, self._expected))
            abandoned += [name for name in names if name not in expected]
            if not cursor:
                break
        if not abandoned:
            self._has_pending = False
            return
        secret_leases.roll_back_pending(view, abandoned)
        await self._commit(self._scope, view)

    def _begin_due(self) -> float:
        """Begin the jobs that are due, up to the limit; return the seconds until the next one is due."""
        if self._node.store.is_frozen:  # a snapshot is being restored, and nothing could be committed
            return FROZEN_SECONDS
        now_ns = self._node.store.now_ns()
        due = {key: queue for key, queue in self._queues.items() if queue.next_ns <= now_ns and not queue.is_waiting}
        due_for_first_time = [key for key, queue in due.items() if not queue.groups]
        for queue_id in due_for_first_time[:QUEUES_MAX]:
            self._find_groups(queue_id, due[queue_id], now_ns)
        for queue_id, queue in due.items():
            self._line_up(queue_id, queue)
        self._serve_turns(now_ns)
        if not self._queues or len(self._counted) >= RUNNING_MAX:
            return SLEEP_SECONDS_MAX  # A new job, or the end of one, wakes the loop.
        next_ns = min(queue.next_ns for queue in self._queues.values())
        return min(SLEEP_SECONDS_MAX, max(0.0, (next_ns - now_ns) / NANOSECONDS))

    def _find_groups(self, queue_id: bytes, queue: _Queue, now_ns: int) -> None:
        """Set a queue's `groups` from its first job, whose path starts with the mount's uuid; forget an empty queue."""
        view = self._view()
        # The queue is put to sleep first. If a corrupt row makes the read fail, the next round serves the other queues.
        queue.due_ns = now_ns + int(SLEEP_SECONDS_MAX) * NANOSECONDS
        if not (rows := Jobs(view).first(queue_id, 1)):
            del self._queues[queue_id]
            return
        _, path = rows[0]
        mount_uuid = path.partition("/")[0]
        namespace = view_of_mount(view, mount_uuid).namespace
        # With the extra group "mounts", all mounts of a namespace together get as many turns as each of its children.
        queue.groups = [name.encode() for name in (*namespace.ancestors, namespace.id, "mounts", mount_uuid)]
        queue.due_ns = now_ns

    def _line_up(self, queue_id: bytes, queue: _Queue) -> None:
        # A queue without `groups` stays due, until a later round has time for its `_find_groups`.
        if queue.groups:
            queue.is_waiting = True
            self._turns.add(*queue.groups, queue_id)

    def _serve_turns(self, now_ns: int) -> None:
        # While the leader is busy with reads, the throttle lets fewer jobs start in this round.
        counted_max = min(RUNNING_MAX, len(self._counted) + self._throttle.share(RUNNING_MAX, now_ns))
        jobs: Jobs | None = None
        for _ in range(QUEUES_MAX):
            if not self._turns.waiting or len(self._counted) >= counted_max:
                return
            jobs = jobs or Jobs(self._view())
            queue_id = self._turns.take()
            queue = self._queues[queue_id]
            queue.is_waiting = False
            if queue.next_ns <= now_ns:
                self._begin_in(queue_id, queue, jobs, now_ns)

    def _begin_in(self, queue_id: bytes, queue: _Queue, jobs: Jobs, now_ns: int) -> None:
        """Start the next due job of a queue, within its own limit and its mount's."""
        # If no job can start, the queue sleeps. The end of a job makes it due again (`make_room`).
        queue.due_ns = now_ns + int(SLEEP_SECONDS_MAX) * NANOSECONDS
        if not queue.ready:
            self._read_ahead(queue_id, queue, jobs, now_ns)
        if not queue.ready:
            return
        # The job may have been removed, postponed or started since its path was read.
        job = jobs.at(queue.ready[0])
        if job is not None and job.due_ns <= now_ns and job.path not in self._running:
            is_mount_full = countOf(self._counted.values(), job.mount_uuid) >= MOUNT_RUNNING_MAX
            queue_running_max = 1 if queue.failures else MOUNT_RUNNING_MAX  # An unreachable system gets one job.
            if is_mount_full or queue.running >= queue_running_max:
                self._crowded.append(queue)
                return
            self._begin(job, queue)
            self._counted[job.path] = job.mount_uuid
            # The queue moves to the end of the dict, so that its mount's other queues line up before it.
            self._queues[queue_id] = self._queues.pop(queue_id)
        queue.ready.popleft()
        queue.due_ns = now_ns
        self._line_up(queue_id, queue)

    def _read_ahead(self, queue_id: bytes, queue: _Queue, jobs: Jobs, now_ns: int) -> None:
        """Fill `ready` with a queue's due jobs. If none is due, note when the next one is; forget an empty queue."""
        rows = jobs.first(queue_id, READ_AHEAD)
        if not rows:
            del self._queues[queue_id]
            return
        queue.ready.extend(path for due_ns, path in rows if due_ns <= now_ns and path not in self._running)
        if queue.ready:
            return
        for due_ns, _ in rows:
            if due_ns > now_ns:
                queue.due_ns = min(queue.due_ns, due_ns)
                return

    def _begin(self, job: Job, queue: _Queue) -> asyncio.Task[str]:
        task = self._scope.spawn(self._do(job, queue, self._scope))
        self._running[job.path] = task
        queue.running += 1

        # This runs when the job becomes slow, and when it ends. The job stops counting towards the limits, so the queues that
        # waited for room are examined again. `_running` lacks the task if `_reset` has run meanwhile.
        def make_room() -> None:
            if self._running.get(job.path) is task:
                self._counted.pop(job.path, None)
                for each in (queue, *self._crowded):
                    each.due_ns = _DUE_AT_ONCE
                self._crowded.clear()
                self._wake.set()

        def ended(_: object) -> None:
            timer.cancel()
            make_room()
            if self._running.get(job.path) is task:
                del self._running[job.path]
                queue.running -= 1

        timer = asyncio.get_running_loop().call_later(SLOW_SECONDS, make_room)
        task.add_done_callback(ended)
        return task

    async def finish(self, job: Job) -> str:
        """Run a job now, regardless of its system's pause; return the reason of a failure, or an empty string."""
        return await asyncio.shield(self._hurry(job))

    def _hurry(self, job: Job) -> asyncio.Task[str]:
        if running := self._running.get(job.path):
            return running
        found = Jobs(self._view()).at(job.path)
        if found is None:  # The job is done, so its task only reports success.
            return self._scope.spawn(asyncio.sleep(0, result=""))
        return self._begin(found, _Queue(_DUE_AT_ONCE))  # A new queue has no pause.

    async def finish_below(
        self, namespace_id: str, prefix: str, until_ns: int, patience: Patience | None = None
    ) -> tuple[list[tuple[str, str]], int]:
        """Revoke the leases of secrets below a prefix that were issued before `until_ns`.

        They are revoked in batches, and the first batch with a failure is the last. Revocations that outlast `patience` go
        on, but count as failed.

        Returns:
            the ids of the failed leases, each with the reason; and the number of leases whose revocation was attempted.
        """
        count = 0
        while True:
            view = self._view().of(namespace_id)
            below = [] if view is None else leases_of(view).secrets(prefix, until_ns, FINISHED_MAX)
            revoking = [lease for lease in below if lease.is_revoking]
            failed = await self._finish_batch(revoking, patience)
            count += len(revoking)
            if failed or not below:
                return failed, count
            # The background work marks the leases as revoking, step by step. If it has marked none yet, it needs time.
            await asyncio.sleep(0 if revoking else CLEARING_SECONDS)

    async def _finish_batch(self, leases: Sequence[LeaseRecord], patience: Patience | None) -> list[tuple[str, str]]:
        """Run the revocations of these leases now; return the ids of the failed ones, each with the reason."""
        # Engines are imported first, because `patience` would take the time of an import for a system's silence.
        for mount_uuid in {lease.mount_uuid for lease in leases}:
            await self.load_engine(mount_uuid, view_of_mount(self._view(), mount_uuid))
        tasks = [self._hurry(secret_leases.job_of(lease)) for lease in leases]
        if patience:
            await patience.wait(dict(zip(tasks, leases, strict=True)))
        elif tasks:
            await asyncio.wait(tasks)
        # `patience` may have run out before some tasks have even started. Time slices are given in order of arrival, and the
        # tasks have asked for theirs already. So once this call gets one, each task has called its engine.
        await self._slices.enter()
        failed = []
        for lease, task in zip(leases, tasks, strict=True):
            failure = task.result() if task.done() else NO_RESPONSE
            if failure:
                failed.append((lease.id, failure))
        return failed

    # -- one job --

    async def _do(self, job: Job, queue: _Queue, scope: Scope) -> str:
        """Run a job; return the reason of a failure, or an empty string."""
        try:
            # Before each external call, `confirm` raises `Unavailable` if another node may have taken over the job.
            async with time_limit(REQUEST_SECONDS_MAX, partial(self.confirm, scope)):
                await self._attempt(job, scope)
        except SystemExit:
            return await self._failed(job, scope, EXIT_CALLED)
        except ClusterError as error:  # it is done again: by the next leader, or when less is in flight
            log.info("a job could not be committed", extra={"reason": str(error)})
            queue.pause(self._node.store.now_ns())
            return NOT_WRITTEN
        except (Sealed, Paused, InDoubt) as error:  # it waits, without writes
            queue.pause(self._node.store.now_ns())
            return NAMESPACE_SEALED if isinstance(error, Sealed) else ", ".join(error.messages)
        except NotLoaded as error:
            return LacksPlugin(await self._failed(job, scope, ", ".join(error.messages), queue_to_pause=queue))
        except Unavailable as error:
            return await self._failed(job, scope, ", ".join(error.messages), queue_to_pause=queue)
        except OSError as error:
            reason = NO_RESPONSE if isinstance(error, TimeoutError) else str(error) or type(error).__name__
            return await self._failed(job, scope, reason, queue_to_pause=queue)
        except RequestError as error:  # Only this job was rejected, so the queue's other jobs may run.
            queue.resume()
            return await self._failed(job, scope, ", ".join(error.messages))
        except Exception as error:  # noqa: BLE001  # the edge of an engine: the job is tried again, and others go on
            self._node.failure(error)
            if isinstance(error, TransactionClosed):
                return await self._failed(job, scope, WRITE_OUTSIDE_STEP)
            return await self._failed(job, scope, f"internal error ({type(error).__name__})")
        queue.resume()
        return ""

    async def _attempt(self, job: Job, scope: Scope) -> None:
        await self.load_engine(job.mount_uuid, view_of_mount(self._view(), job.mount_uuid))
        await self._slices.enter()
        view = self._node.writing(scope)
        if job.kind is JobKind.TASK:
            planned = Jobs(view).at(job.path)
            if planned is None or planned.due_ns > view.now_ns:
                return  # The task was cancelled or postponed while it waited.
        context = self._context(job, view)
        if context is None:  # its mount was disabled, and had nothing in external systems
            self._conclude(job, view)
            await self._commit(scope, view)
            return
        name_job(f"{'task' if job.kind is JobKind.TASK else 'revocation'} in {context.mount.path}")
        self._require_may_run(job, context)
        work = self._work(job, context)
        if work is None:  # The engine has finished at once, so its changes share one entry with the removal of the job.
            self._conclude(job, view)
            await self._commit(scope, view)
            return
        # The engine has returned a coroutine, so `view` is never committed. The coroutine may return a last step, whose
        # changes share one entry with the removal of the job.
        try:
            step = await work
        except BaseException:  # also the cancellation at its time limit
            if context.failure_event:
                self._node.pipeline.metrics.rotation_failures.add()
            self.emit_failure(context.failure_event)
            raise
        view = self._node.writing(scope)
        self._conclude(job, view)
        if step is not None:
            step_context = self._context(job, view)
            if step_context is not None:  # A forced removal of the mount does not wait for its jobs.
                step(step_context)
        await self._commit(scope, view)

    def _require_may_run(self, job: Job, context: RequestContext) -> None:
        """Check that this node may call the external system of a job, if it has one.

        Raises:
            Paused, InDoubt: the job waits, without writes.
            InvalidRequest: the job is a task that fails, so that it moves behind the revocations.
        """
        engine = context.engine
        if not engine.calls_outside:
            return
        if engine.only_reads_outside and not self.is_paused:
            return
        # The first check makes every job wait. The second makes a task fail if only requested work may run. Revocations,
        # rollbacks and cleanups count as requested.
        self.require_unpaused()
        counts_as_requested = job.kind is not JobKind.TASK or job.is_cleanup
        if reason := self._reason_to_wait(counts_as_requested):
            raise InvalidRequest(reason)

    @staticmethod
    def _work(job: Job, context: RequestContext) -> JobResult:
        """Call the engine for a job. Return its coroutine, or None if nothing is left to wait for."""
        engine = context.engine
        if job.kind is JobKind.TASK:
            # The task is removed first, because it may schedule itself again. If the engine returns a coroutine, this
            # removal is never committed, and `_conclude` does it in a later transaction.
            Jobs(context.view).remove(job)
            return _started(partial(engine.run_task, context, job.name), context.view)
        record = _record_of(job, context.view)
        if record is not None and job.kind is JobKind.PENDING:
            record = secret_leases.opened(context.view, record)  # This decrypts the engine's data.
        if record is None:
            return None
        return _started(partial(engine.end_lease, context, secret_leases.as_held(record)), context.view)

    @staticmethod
    def _conclude(job: Job, view: StateView) -> None:
        """Remove a completed job, or plan it once more."""
        if job.kind is JobKind.LEASE:
            _conclude_revocation(job, view)
        elif job.kind is JobKind.PENDING:
            _conclude_rollback(job, view)
        elif Jobs(view).at(job.path) == job:  # Otherwise the task is removed already, or was scheduled again.
            Jobs(view).remove(job)

    async def _failed(self, job: Job, scope: Scope, error: str, queue_to_pause: _Queue | None = None) -> str:
        """Record a failure, and return its reason. Pass `queue_to_pause` if the job's system was not reached."""
        error = redacted(error)
        retry_seconds = None if queue_to_pause is None else queue_to_pause.pause(self._node.store.now_ns())
        fields = {"kind": job.kind.value, "target": job.target, "attempts": job.attempts + 1, "reason": error}
        log.info("a job failed and will be retried", extra=fields)
        if job.kind is JobKind.TASK and job.path not in self.failed_tasks:
            self.failed_tasks.append(job.path)
        try:
            view = self._node.writing(scope)
            jobs = Jobs(view)
            if jobs.at(job.path) is not None:  # otherwise its removal was forced
                jobs.failed(job, error, retry_seconds)
                await self._commit(scope, view)
        except (ClusterError, RequestError, StorageError) as problem:
            log.warning("cannot record the failure of a job", extra={"reason": str(problem)})
        return error

    def emit_failure(self, event: bytes) -> None:
        """Propose the event of `MountContext.emit_on_failure`, if there is one and this node can still write."""
        if event:
            with contextlib.suppress(ClusterError, RequestError, StorageError):
                view = self._node.writing(self._scope)
                if is_recording(view):
                    view.transaction.add_event(event)
                    self._node.propose(self._scope, view, lambda _result: None)

    # -- contexts and steps --

    def _view(self) -> StateView:
        self._scope.require_open()
        return self._node.reading()

    async def _commit(self, scope: Scope, view: StateView) -> None:
        view.transaction.close()
        if not view.transaction.has_changes:
            return
        if await result_of(partial(self._node.propose, scope, view)) is not ProposalResult.COMMITTED:
            raise NotLeader

    async def _step(self, scope: Scope, mount: Mount, step: Step) -> Response:
        """Run one atomic step of an engine that does a job."""
        view = self._node.writing(scope)
        response = step(self.context(mount, view_of_mount(view, mount.uuid)))
        await self._commit(scope, view)
        await self._slices.enter()  # One commit resumes many jobs.
        return response

    def _context(self, job: Job, view: StateView) -> RequestContext | None:
        view = view_of_mount(view, job.mount_uuid)
        if view.is_sealed:
            raise Sealed(NAMESPACE_SEALED)
        mount = mount_of(view, job.mount_uuid)
        if mount is None and view.root.area(AREA_UNFINISHED_MOUNTS).exists(job.mount_uuid):
            raise Unavailable("the mount is still being recovered")
        return None if mount is None else self.context(mount, view)

    def context(self, mount: Mount, view: StateView) -> RequestContext:
        """Return the context in which an engine works for a mount without a request.

        Raises:
            NotLoaded: this node cannot use that engine.
        """
        pipeline = self._node.pipeline
        engine = view.engines_of(mount).require(mount.engine_key)
        info = mount.info(view.limits.default_lease_ttl_seconds, view.limits.max_lease_ttl_seconds)
        plan = Plan(engine, None, {}, Location(mount.path, mount, "", view.namespace), info)
        request = Request(str(uuid.uuid4()), Operation.UPDATE, mount.path, namespace=view.namespace.path)
        context = RequestContext(plan, request, view, None, pipeline.runtime)
        context.run_step = partial(self._step, self._scope, mount)
        context.earliest_task_ns = view.now_ns + TASK_PAUSE_NS
        return context

    async def load_engine(self, mount_uuid: str, view: StateView) -> None:
        """Wait for the import of a mount's engine, before its context is created."""
        mount = None if view.is_sealed else mount_of(view, mount_uuid)
        if mount is not None and view.is_loading(mount):
            await view.load_engines([mount])

    def context_of(self, mount_uuid: str, view: StateView) -> RequestContext:
        """Return the context in which the engine of a mount works for a request to `sys/`.

        Raises:
            RequestError: the mount no longer exists, has no such engine, or is paused.
        """
        mount = mount_of(view, mount_uuid)
        if mount is None:
            raise InvalidRequest(GONE)
        context = self.context(mount, view)
        if context.engine.calls_outside:
            self.require_unpaused()
        return context

    def mounts(self, view: StateView) -> Mapping[str, Mount]:
        """Return the mounts by their ids, including disabled ones with pending jobs."""
        return {**view.router.by_uuid} | {mount.uuid: mount for mount in disabled_mounts(view)}


def _started(call: Callable[[], JobResult], view: StateView) -> JobResult:
    """Call an engine for a job. If it returns a coroutine, the transaction is never committed, so it must not write there.

    Raises:
        TransactionClosed: an ordinary function wrote, and then returned a coroutine.
    """
    transaction = view.transaction
    before = transaction.write_set(time_ns=0)  # The write sets are only compared, so their time does not matter.
    work = call()
    if work is not None:
        transaction.close()
        if transaction.write_set(time_ns=0) != before or transaction.events:
            if isinstance(work, Coroutine):
                work.close()
            raise TransactionClosed("a job wrote before it returned a coroutine")
    return work


def _conclude_revocation(job: Job, view: StateView) -> None:
    record = _record_of(job, view)
    if record is not None:
        secret_leases.forget(view.above(namespace_id_in(record.id)), record)
    else:
        Jobs(view).remove(job)


def _conclude_rollback(job: Job, view: StateView) -> None:
    """Remove the rollback of a pending lease, or plan it once more.

    The call that creates the lease's account may still be in progress when the rollback runs, and create the account after
    it. So a rollback is repeated at `settles_ns`, when no such call can be in progress any more.
    """
    record = _record_of(job, view)
    assert record is not None, "a pending lease's job holds its record"
    is_wanted = Jobs(view).remove(job)  # False if a forced revocation has removed the job meanwhile
    settles_ns = secret_leases.settles_after(view.now_ns)
    # If the first attempt has succeeded, the time in the record applies. After failed attempts, the wait starts anew: the
    # system was unreachable, and may run the call that creates the account only now.
    if not job.attempts:
        settles_ns = min(settles_ns, record.settles_ns)
    if is_wanted and view.now_ns < settles_ns:  # An earlier call may still be in progress.
        Jobs(view).plan(msgspec.structs.replace(job, due_ns=settles_ns, attempts=0, error=""))


def _record_of(job: Job, view: StateView) -> LeaseRecord | None:
    if job.kind is JobKind.PENDING:
        return secret_leases.pending_in(job)
    owner = view.view_of_id(job.name)  # not that of the mount, if the mount has moved
    return None if owner is None else leases_of(owner).lookup(job.name)
