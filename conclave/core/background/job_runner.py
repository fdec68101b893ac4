"""Runs the errands of engines (`core/leases/jobs.py`) on the leader, and manages the resources that they need.

* Each errand is a task with a time limit of `CALL_SECONDS_MAX`. Their number is limited, in total and per mount.
* An unreachable system is tried again with one errand at a time, within seconds. Its other errands wait, without writes.
* If a system refuses an errand, that errand is retried after 1, 2, 4 … seconds, at most ten minutes.
* The entry that removes an errand also records its result. If that entry is lost, the errand is run again.

The runner knows when the first errand of each queue is due, initially from the state, then from the feed. It stops when this
node loses leadership; the next leader continues from the state, and reverts operations that were begun but never answered.
"""

import asyncio
import contextlib
import logging
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec
from msgspec import Struct

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.core.background.job_context import ErrandContext
from conclave.core.leases import secret_leases
from conclave.core.leases.disabled_mounts import closing_mount, closing_mounts
from conclave.core.leases.jobs import TABLE_ERRANDS, Errand, ErrandKind, Errands
from conclave.core.leases.secret_leases import AREA_UNBORN
from conclave.core.leases.store import LeaseRecord, leases_of
from conclave.core.request.pacing import Throttle
from conclave.core.request.pipeline import NO_ANSWER
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.mount_index import AREA_HOMES, home_of_mount
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.core.state.state_machine import Settlement, settlement_of
from conclave.core.state.view import AREA_CLOSING, AREA_MOUNTS, AREA_UNSEALED, Services, area_id
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import redacted
from conclave.sdk.connectors.resources import BlockingCalls, Copy, OpenThings
from conclave.sdk.engine import (
    CALL_SECONDS_MAX,
    Ending,
    MountInfo,
    Open,
    Response,
    Step,
)
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Sealed, Unavailable
from conclave.storage.barrier.queues import queue_of, time_of
from conclave.storage.errors import StorageError

if TYPE_CHECKING:
    from conclave.core.node.vault import Vault

log = logging.getLogger(__name__)

S = TypeVar("S", bound=Struct)
R = TypeVar("R", bound=Open)
T = TypeVar("T")

RUNNING_MAX: Final = 64
"""Limit of simultaneous errands."""
MOUNT_RUNNING_MAX: Final = 16
"""The same, per mount."""
UNREACHABLE_SECONDS: Final = (1, 2, 4, 5)
"""Pauses after the first, second … failure to reach a system; the last value is repeated."""
SLEEP_SECONDS_MAX: Final = 60.0
FROZEN_SECONDS: Final = 1.0
UNBORN_MAX: Final = 64
"""Unanswered leases whose reversal one step schedules."""
FINISHED_MAX: Final = 64
"""Leases that a revocation by prefix reverts at the same time."""
CLEARING_SECONDS: Final = 0.01
"""Pause while a revocation by prefix waits for the leases to be marked."""
READ_AHEAD: Final = 96
"""Errands of a queue that are read together."""
QUEUES_MAX: Final = 256
"""How many queues are looked up between two requests."""
NOT_WRITTEN: Final = "leadership was lost, or too much is in flight; it is tried again by itself"
GONE: Final = "its mount is not there any more"


class _Queue:
    """The state of one queue.

    Attributes:
        due_ns: when the first errand that is not running is due; may be too early.
        failures: number of consecutive failures to reach its system.
        closed_until_ns: no errand starts before this time.
        ready: paths of due errands, read in advance.
        running: number of running errands.
    """

    __slots__ = ("closed_until_ns", "due_ns", "failures", "ready", "running")

    def __init__(self, due_ns: int) -> None:
        self.due_ns = due_ns
        self.failures = 0
        self.closed_until_ns = 0
        self.ready: deque[str] = deque()
        self.running = 0

    def unreachable(self, now_ns: int) -> int:
        """Pause the queue, and return the pause in seconds."""
        seconds = UNREACHABLE_SECONDS[min(self.failures, len(UNREACHABLE_SECONDS) - 1)]
        self.failures += 1
        self.closed_until_ns = now_ns + seconds * NANOSECONDS
        return seconds

    def reached(self) -> None:
        """Record that its system answers."""
        self.failures = self.closed_until_ns = 0

    @property
    def next_ns(self) -> int:
        """The next time to examine it."""
        return max(self.due_ns, self.closed_until_ns)


class ErrandRunner:
    """Runs the errands of one node.

    Args:
        vault: the owner of the errands.
    """

    def __init__(self, vault: "Vault") -> None:
        self._vault = vault
        self._open_things = OpenThings(vault.spawn)
        self._calls = BlockingCalls()
        self._task: asyncio.Task[None] | None = None
        self._term = 0
        self._throttle = Throttle(vault.pacer)
        self._wake = asyncio.Event()
        self._unsubscribe: list[Callable[[], None]] = []
        self._queues: dict[bytes, _Queue] = {}
        self._running: dict[str, asyncio.Task[str]] = {}  # by the path of the errand
        self._running_by_mount: Counter[str] = Counter()
        self._expected: dict[str, tuple[asyncio.Task[Any] | None, float]] = {}  # by lease: who has begun it, and when
        self._has_unborn = True
        self._has_left = False  # an ended mount may have open resources
        self._crowded: list[_Queue] = []  # queues with due errands that could not start yet

    # -- leadership --

    def start(self) -> None:
        """Start, after this node has become active."""
        self.stop()
        keys = self._vault.keys
        assert keys is not None, "an active node is unsealed"
        self._term = self._vault.leading_term
        subscribe, barrier = self._vault.store.overlay.subscribe, keys.barrier
        self._unsubscribe = [
            subscribe(area_id(barrier, TABLE_ERRANDS), self._errand_changed),
            subscribe(area_id(barrier, AREA_MOUNTS), self._mounts_changed),
            subscribe(area_id(barrier, AREA_CLOSING), self._mounts_changed),
            subscribe(area_id(barrier, AREA_HOMES), self._mounts_changed),
            subscribe(area_id(barrier, AREA_UNSEALED), self._mounts_changed),
        ]
        self._task = self._vault.spawn(self._run())

    def stop(self) -> None:
        """Stop at once: this node is no longer active."""
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        self._unsubscribe = []
        # What a request has begun is the next leader's to undo: it must not be made after that.
        for task in (self._task, *self._running.values(), *(task for task, _ in self._expected.values())):
            if task is not None:
                task.cancel()
        self._task = None
        self._queues, self._running, self._running_by_mount = {}, {}, Counter()
        self._expected = {}
        self._has_unborn = True
        self._crowded = []
        self._open_things.close()

    def _errand_changed(self, _index: int, key: bytes) -> None:
        due_ns = time_of(key)
        queue = self._queues.setdefault(queue_of(key), _Queue(due_ns))
        queue.due_ns = min(queue.due_ns, due_ns)
        self._wake.set()

    def _mounts_changed(self, _index: int, _key: bytes) -> None:
        self._has_left = True
        self._wake.set()

    def _close_what_is_over(self) -> None:
        """Close the resources of removed mounts, and of those in sealed namespaces."""
        if self._has_left and (opened := self._open_things.mounts()):
            services = self._services()
            for mount_uuid in opened:
                home = home_of_mount(services, mount_uuid)
                if home.is_sealed or self._mount(mount_uuid, home) is None:
                    self._open_things.close(mount_uuid)
        self._has_left = False

    # -- services for engines (Helper) --

    def expect(self, lease_id: str) -> None:
        """Hear that the request of this task has begun a lease, and will say what became of it (`settle`)."""
        self._expected[lease_id] = asyncio.current_task(), self._vault.store.monotonic_seconds()

    def settle(self, lease_ids: Collection[str], handed_out: str) -> None:
        """Hear that a request is over which has begun these leases; what it has not handed out is undone."""
        for lease_id in lease_ids:
            self._expected.pop(lease_id, None)
        if {*lease_ids} != {handed_out}:
            self._has_unborn = True
            self._wake.set()

    async def undo(self, lease_ids: Sequence[str], seconds: float) -> None:
        """Revert the leases of a failed request now, as far as possible within this time.

        The rest is reverted later, and everything again once no earlier operation can still be in progress.
        """
        with contextlib.suppress(TimeoutError, ClusterError, RequestError, StorageError):
            async with asyncio.timeout(seconds):
                services = self._writing()
                planned = secret_leases.undo_unborn(services, map(secret_leases.last_part, lease_ids))
                await self._commit(services)
                await asyncio.gather(*map(self.finish, planned))

    def resource(self, mount: MountInfo, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return something that is open; see `MountContext.resource`.

        Raises:
            Unavailable: this process was frozen, and the next leader may have undone what the request is about to make.
        """
        task, latest = asyncio.current_task(), self._vault.store.monotonic_seconds() - CALL_SECONDS_MAX
        if any(began < latest for holder, began in self._expected.values() if holder is task):
            raise Unavailable(NO_ANSWER)
        return self._open_things.get(mount.uuid, name, settings, make)

    def copy_of(self, mount_uuid: str, name: str) -> Copy | None:
        """Return a worker's substitute for an open resource, if it has one."""
        return self._open_things.copy_of(mount_uuid, name)

    def resources(self, kind: type[R]) -> list[R]:
        """Return the open resources of one type, of all mounts."""
        return self._open_things.of_type(kind)

    def reopen(self, mount_uuid: str) -> None:
        """Close the connections of a mount; the next request opens them again."""
        self._open_things.reopen(mount_uuid)

    async def call(self, mount: MountInfo, work: Callable[[], T]) -> T:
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
                while self._has_unborn:
                    await self._plan_unborn()
                self._close_what_is_over()
                pause_seconds = self._begin_due()
                if not self._running:
                    self._throttle.caught_up()
                elif self._throttle.pause_seconds:
                    await asyncio.sleep(self._throttle.pause_seconds)
            except (ClusterError, StorageError, RequestError) as error:
                log.warning("errands are delayed", extra={"reason": str(error)})
                pause_seconds = 1.0
            except Exception:  # the edge of the loop: errands must continue whatever happens to one record
                log.exception("errands failed")
                pause_seconds = 1.0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_seconds):
                    await self._wake.wait()

    async def _find_queues(self) -> None:
        after = b""
        while found := Errands(self._services()).next_times(after, QUEUES_MAX):
            for queue, due_ns in found:
                self._queues.setdefault(queue, _Queue(due_ns))
            after = found[-1][0]
            await asyncio.sleep(0)

    async def _plan_unborn(self) -> None:
        """Schedule the reversal of leases that no request will answer."""
        services = self._writing()
        unborn = services.area(AREA_UNBORN)
        cursor = b""
        left: list[str] = []
        while len(left) < UNBORN_MAX:
            names, cursor = unborn.directory.list_piece("", cursor, limit=UNBORN_MAX)
            expected = set(map(secret_leases.last_part, self._expected))
            left += [name for name in names if name not in expected]
            if not cursor:
                break
        if not left:
            self._has_unborn = False
            return
        secret_leases.undo_unborn(services, left)
        await self._commit(services)

    def _begin_due(self) -> float:
        """Begin the tasks that are due, up to the limit; return the time until the next one."""
        if self._vault.store.is_frozen:  # a snapshot is being restored, and nothing could be written down
            return FROZEN_SECONDS
        now_ns = self._vault.store.now_ns()
        share = self._throttle.share(MOUNT_RUNNING_MAX, now_ns)
        errands: Errands | None = None
        for queue_id, queue in list(self._queues.items()):
            if queue.next_ns > now_ns or len(self._running) >= RUNNING_MAX:
                continue
            errands = errands or Errands(self._services())
            self._begin_in(queue_id, queue, errands, now_ns, share)
        next_ns = min((queue.next_ns for queue in self._queues.values()), default=now_ns + 2**62)
        if len(self._running) >= RUNNING_MAX:
            return SLEEP_SECONDS_MAX  # the end of an errand wakes it
        return min(SLEEP_SECONDS_MAX, max(0.0, (next_ns - now_ns) / NANOSECONDS))

    def _begin_in(self, queue_id: bytes, queue: _Queue, errands: Errands, now_ns: int, share: int) -> None:
        """Start up to `share` due errands of one queue, within the limits."""
        queue.due_ns = now_ns + int(SLEEP_SECONDS_MAX) * NANOSECONDS  # the end of an errand checks it again
        while not queue.ready:
            rows = errands.first(queue_id, READ_AHEAD)
            if not rows:
                del self._queues[queue_id]
                return
            queue.ready.extend(path for due_ns, path in rows if due_ns <= now_ns and path not in self._running)
            if not queue.ready:
                later = (due_ns for due_ns, _ in rows if due_ns > now_ns)
                queue.due_ns = min(queue.due_ns, next(later, queue.due_ns))
                return
        room = 1 if queue.failures else MOUNT_RUNNING_MAX
        while queue.ready:
            errand = errands.at(queue.ready[0])
            if errand is not None and errand.due_ns <= now_ns and errand.path not in self._running:
                is_full = self._running_by_mount[errand.mount_uuid] >= MOUNT_RUNNING_MAX
                if is_full or queue.running >= room or len(self._running) >= RUNNING_MAX:
                    self._crowded.append(queue)
                    return
                if not share:  # the others start after the waiting reads
                    queue.due_ns = now_ns
                    return
                share -= 1
                self._begin(errand, queue)
            queue.ready.popleft()
        if not queue.running:  # none was due any more
            queue.due_ns = now_ns

    def _begin(self, errand: Errand, queue: _Queue) -> asyncio.Task[str]:
        task = self._vault.spawn(self._do(errand, queue))
        self._running[errand.path] = task
        self._running_by_mount[errand.mount_uuid] += 1
        queue.running += 1

        def ended(_: object) -> None:
            if self._running.get(errand.path) is task:
                del self._running[errand.path]
                self._running_by_mount[errand.mount_uuid] -= 1
                queue.running -= 1
                for each in (queue, *self._crowded):
                    each.due_ns = 0
                self._crowded.clear()
                self._wake.set()

        task.add_done_callback(ended)
        return task

    async def finish(self, errand: Errand) -> str:
        """Run an errand now, regardless of its system's pause; return the reason of a failure, or an empty text."""
        running = self._running.get(errand.path)
        if running is None:
            found = Errands(self._services()).at(errand.path)
            if found is None:
                return ""
            running = self._begin(found, _Queue(0))
        return await asyncio.shield(running)

    async def finish_below(self, namespace_id: str, prefix: str, until_ns: int) -> tuple[list[tuple[str, str]], int]:
        """Revert the leases of secrets below a prefix that were issued before a certain time.

        Returns:
            the failed leases, each with the reason, and the number of all.
        """
        count = 0
        while True:
            services = self._services().of(namespace_id)
            below = [] if services is None else leases_of(services).secrets(prefix, until_ns, FINISHED_MAX)
            ending = [lease for lease in below if lease.is_ending]
            errors = await asyncio.gather(*(self.finish(secret_leases.errand_of(lease)) for lease in ending))
            failed = [(lease.id, error) for lease, error in zip(ending, errors, strict=True) if error]
            count += len(ending)
            if failed or not below:
                return failed, count
            if not ending:
                await asyncio.sleep(CLEARING_SECONDS)  # the background work revokes them step by step

    # -- one errand --

    async def _do(self, errand: Errand, queue: _Queue) -> str:
        """Run an errand; return the reason of a failure, or an empty text."""
        try:
            async with asyncio.timeout(CALL_SECONDS_MAX):
                await self._attempt(errand)
        except ClusterError as error:  # it is done again: by the next leader, or when less is in flight
            log.info("an errand could not be written down", extra={"reason": str(error)})
            queue.unreachable(self._vault.store.now_ns())
            return NOT_WRITTEN
        except Sealed:  # it waits, without writes
            queue.unreachable(self._vault.store.now_ns())
            return NAMESPACE_SEALED
        except Unavailable as error:
            return await self._failed(errand, ", ".join(error.messages), queue)
        except OSError as error:
            reason = NO_ANSWER if isinstance(error, TimeoutError) else str(error) or type(error).__name__
            return await self._failed(errand, reason, queue)
        except RequestError as error:
            queue.reached()
            return await self._failed(errand, ", ".join(error.messages))
        except Exception as error:  # noqa: BLE001  # the edge of an engine: the errand is tried again, and others go on
            self._vault.failure(error)
            return await self._failed(errand, f"internal error ({type(error).__name__})")
        queue.reached()
        return ""

    async def _attempt(self, errand: Errand) -> None:
        services = self._writing()
        context = self._context(errand, services)
        if context is None:  # its mount was disabled, and had nothing in other systems
            self._conclude(errand, services)
            await self._commit(services)
            return
        work = self._work(errand, context)
        if work is None:  # an ordinary function: its changes share the errand's entry
            self._conclude(errand, services)
            await self._commit(services)
            return
        step = await work
        services = self._writing()
        self._conclude(errand, services)
        if step is not None:
            later = self._context(errand, services)
            assert later is not None, "a mount's records are kept while it has errands"
            step(later)
        await self._commit(services)

    @staticmethod
    def _work(errand: Errand, context: ErrandContext) -> Ending:
        engine = context.engine
        if errand.kind is ErrandKind.TASK:
            Errands(context.services).remove(errand)  # the task may schedule itself again
            return engine.run_task(context, errand.name)
        record = _record_of(errand, context.services)
        if record is not None and errand.kind is ErrandKind.UNBORN:
            record = secret_leases.opened(context.services, record)
        return None if record is None else engine.end_lease(context, secret_leases.as_held(record))

    @staticmethod
    def _conclude(errand: Errand, services: Services) -> None:
        """Remove a completed errand."""
        if errand.kind is ErrandKind.LEASE:
            record = _record_of(errand, services)
            if record is not None:
                secret_leases.forget(services.above(namespace_id_in(record.id)), record)
            else:
                Errands(services).remove(errand)
        elif errand.kind is ErrandKind.UNBORN:
            record = _record_of(errand, services)
            assert record is not None, "an unborn lease's errand holds its record"
            is_wanted = Errands(services).remove(errand)  # else somebody has forced its end
            settles_ns = record.settles_ns
            if errand.attempts:  # the system was away: what it had received before, it may carry out only now
                settles_ns = services.now_ns + secret_leases.SETTLE_SECONDS * NANOSECONDS
            if is_wanted and services.now_ns < settles_ns:  # an order may still be on its way
                Errands(services).plan(msgspec.structs.replace(errand, due_ns=settles_ns, attempts=0, error=""))
        elif Errands(services).at(errand.path) == errand:  # else it has planned itself again
            Errands(services).remove(errand)

    async def _failed(self, errand: Errand, error: str, unreachable: _Queue | None = None) -> str:
        """Record a failure, and return its reason."""
        error = redacted(error)
        retry_seconds = None if unreachable is None else unreachable.unreachable(self._vault.store.now_ns())
        fields = {"kind": errand.kind.value, "target": errand.target, "attempts": errand.attempts + 1, "reason": error}
        log.info("an errand failed and will be retried", extra=fields)
        try:
            services = self._writing()
            errands = Errands(services)
            if errands.at(errand.path) is not None:  # otherwise its removal was forced
                errands.failed(errand, error, retry_seconds)
                await self._commit(services)
        except (ClusterError, RequestError, StorageError) as problem:
            log.warning("cannot record the failure of an errand", extra={"reason": str(problem)})
        return error

    # -- contexts and steps --

    def _services(self) -> Services:
        keys = self._vault.keys
        if keys is None or self._vault.leading_term != self._term:
            raise NotLeader
        return self._vault.services(keys, self._vault.store.reading())

    def _writing(self) -> Services:
        keys = self._vault.keys
        if keys is None or self._vault.leading_term != self._term:
            raise NotLeader
        return self._vault.services(keys, self._vault.store.writing())

    async def _commit(self, services: Services) -> None:
        if not services.transaction.has_changes:
            return
        settlement = await settlement_of(lambda done: self._vault.store.commit(services.transaction, done))
        if settlement is not Settlement.COMMITTED:
            raise NotLeader

    async def step(self, context: ErrandContext, step: Step) -> Response:
        """Run one atomic step of an engine that does an errand."""
        services = self._writing()
        response = step(context.within(home_of_mount(services, context.mount.uuid)))
        await self._commit(services)
        return response

    def _context(self, errand: Errand, services: Services) -> ErrandContext | None:
        services = home_of_mount(services, errand.mount_uuid)
        if services.is_sealed:
            raise Sealed(NAMESPACE_SEALED)
        mount = self._mount(errand.mount_uuid, services)
        return None if mount is None else self.context(mount, services)

    def context(self, mount: Mount, services: Services) -> ErrandContext:
        """Return the context in which an engine works for a mount without a request.

        Raises:
            InternalError: this node has no such engine.
        """
        pipeline = self._vault.pipeline
        engine = pipeline.engine_of(mount)
        if engine is None:
            raise InternalError(f"no engine of type {mount.type!r}")
        return ErrandContext.of(self._vault, self.step, engine, mount, services)

    def context_of(self, mount_uuid: str, services: Services) -> ErrandContext:
        """Return the context in which the engine of a mount works for a request to `sys/`.

        Raises:
            RequestError: the mount no longer exists, or has no such engine.
        """
        mount = self._mount(mount_uuid, services)
        if mount is None:
            raise InvalidRequest(GONE)
        return self.context(mount, services)

    def mounts(self, services: Services) -> Mapping[str, Mount]:
        """Return the mounts by their ids, including closing ones."""
        return {**services.router.by_uuid} | {mount.uuid: mount for mount in closing_mounts(services)}

    @staticmethod
    def _mount(mount_uuid: str, services: Services) -> Mount | None:
        return services.router.by_uuid.get(mount_uuid) or closing_mount(services, mount_uuid)


def _record_of(errand: Errand, services: Services) -> LeaseRecord | None:
    if errand.kind is ErrandKind.UNBORN:
        return msgspec.msgpack.decode(errand.data, type=LeaseRecord)
    home = services.home_of(errand.name)  # not that of the mount, if the mount has moved
    return None if home is None else leases_of(home).lookup(errand.name)
