"""Jobs: pending work of engines, stored in the replicated state so that every leader can do it.

    LEASE     revoke the secret of an expired or revoked lease
    PENDING   roll back a pending lease: one that was stored before its account was created, and whose request never
              got a response
    TASK      a task scheduled by an engine (`MountContext.schedule`)

Jobs wait in queues, ordered by the time at which they are due. A mount has one queue for each of its targets (the
external systems that it works with), so that an unreachable system delays nothing else. A failed job remains, is
retried later, and is never given up. Finding due jobs takes time proportional to their number, not to that of all jobs.
`core/background/job_runner.py` runs them.

All namespaces share the storage. Its names call a job an "errand". The area `AREA_JOBS`, a directory of records, has:

    <mount uuid>/<ident>              each job; see `Job.ident`
    failing/<ident>                   the path of each job of a lease that fails repeatedly
    failing.<namespace id>/<ident>    the same again, for the leases of one namespace other than the root

The queues are in the table `TABLE_JOBS` (`storage/barrier/queues.py`). Each job has a row there, with its path.
"""

from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.view import StateView, area_id
from conclave.crypto.primitives import hash_text
from conclave.formats.backoff import backoff_seconds
from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.queues import Queues

AREA_JOBS: Final = "errands"
TABLE_JOBS: Final = "errand-queues"
FAILING_ATTEMPTS: Final = 6
"""Failures after which operators can see a job; Vault calls such a lease irrevocable."""
RETRY_SECONDS_MAX: Final = 600
"""The longest pause between two attempts at a rejected operation."""
DROPPED_MAX: Final = 1024
"""How many of a mount's jobs one call of `Jobs.drop` examines."""
FAILING: Final = "failing"
_ERROR_CHARACTERS_MAX: Final = 500


class JobKind(StrEnum):
    LEASE = "lease"
    PENDING = "unborn"
    TASK = "task"


class Job(Struct, array_like=True, frozen=True):
    """Pending work of an engine. New fields go last, with defaults."""

    kind: JobKind
    name: str  # of the lease or the task
    mount_uuid: str
    due_ns: int
    target: str = ""  # the external system
    attempts: int = 0  # number of failed attempts
    error: str = ""  # the reason of the last failure
    data: bytes = b""  # for a pending lease: its record
    is_cleanup: bool = False  # for a task: it outlasts its mount

    @property
    def ident(self) -> str:
        """Its identifier: the hash of its kind and name."""
        return hash_text(f"{self.kind}:{self.name}", "errand")[:32]

    @property
    def is_irrevocable(self) -> bool:
        """Whether it belongs to a lease whose revocation fails repeatedly; it is still retried."""
        return self.kind is not JobKind.TASK and self.attempts >= FAILING_ATTEMPTS

    @property
    def path(self) -> str:
        """The path of its record in the area."""
        return f"{self.mount_uuid}/{self.ident}"


class Jobs:
    """The jobs of all namespaces, within one transaction."""

    __slots__ = ("_queues", "_storage", "_view")

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._storage = view.root.area(AREA_JOBS)
        table_id = area_id(view.barrier, TABLE_JOBS)
        self._queues = Queues(view.transaction, view.barrier, table_id)

    def plan(self, job: Job) -> None:
        """Add a job, replacing an earlier one with the same name."""
        self.remove(job)
        self._storage.put(job.path, job)
        self._queues.put(self._queue_of(job), job.due_ns, job.ident.encode(), job.path.encode())

    def find(self, kind: JobKind, name: str, mount_uuid: str) -> Job | None:
        """Return a job; None if it does not exist."""
        return self.at(Job(kind, name, mount_uuid, due_ns=0).path)  # The path does not depend on the time.

    def at(self, path: str) -> Job | None:
        """Return the job at a path of the area; None if it does not exist."""
        return self._storage.get(path, Job)

    def remove(self, job: Job) -> bool:
        """Remove a job, by its kind, name and mount; return False if it does not exist."""
        found = self.at(job.path)
        if found is None:
            return False
        self._storage.delete(job.path)
        self._queues.delete(self._queue_of(found), found.due_ns, found.ident.encode())
        if found.is_irrevocable:
            for path in _failing_paths(found):
                self._storage.delete(path)
        return True

    def failed(self, job: Job, error: str, retry_seconds: int | None = None) -> Job:
        """Reschedule a failed job, and return its new state.

        Args:
            job: its state at the attempt.
            error: the reason of the failure, visible to operators.
            retry_seconds: the pause; None: grows with the number of failures.
        """
        attempts = job.attempts + 1
        if retry_seconds is None:
            retry_seconds = int(backoff_seconds(attempts, first_seconds=1, longest_seconds=RETRY_SECONDS_MAX, jitter=0))
        due_ns = self._view.now_ns + retry_seconds * NANOSECONDS
        error = error[:_ERROR_CHARACTERS_MAX]
        again = msgspec.structs.replace(job, attempts=attempts, error=error, due_ns=due_ns)
        self.plan(again)
        if again.is_irrevocable:
            for path in _failing_paths(job):
                self._storage.put(path, job.path.encode())
        return again

    def first(self, queue: bytes, limit: int) -> list[tuple[int, str]]:
        """Return the due times of a queue's first jobs, and the paths of their records."""
        return [(time_ns, path.decode()) for time_ns, path in self._queues.first(queue, limit)]

    def next_times(self, after: bytes, limit: int) -> list[tuple[bytes, int]]:
        """Return the ids of the queues after the id `after` (b"": from the first), each with its first job's due time."""
        return self._queues.next_times(after, limit=limit)

    def has_any(self, mount_uuid: str) -> bool:
        return self._storage.exists(f"{mount_uuid}/")

    def drop(self, mount_uuid: str, kind: JobKind, prefix: str = "", *, keeps_cleanups: bool = False) -> list[Job]:
        """Drop and return a mount's jobs of one kind whose names start with a prefix; at most `DROPPED_MAX` at once."""
        names, _ = self._storage.directory.list_piece(mount_uuid, limit=DROPPED_MAX)
        dropped = []
        for name in names:
            job = self.at(f"{mount_uuid}/{name}")
            if job is None or job.kind is not kind:
                continue
            is_kept = keeps_cleanups and job.is_cleanup
            if job.name.startswith(prefix) and not is_kept:
                dropped.append(job)
        for job in dropped:
            self.remove(job)
        return dropped

    def count_failing(self, limit: int) -> int:
        """Return the number of repeatedly failing jobs of leases, at most `limit`."""
        return self._storage.directory.count(FAILING, limit=limit)

    def failing(self, limit: int) -> list[Job]:
        """Return repeatedly failing jobs of leases, at most this many; the root namespace sees those of all."""
        names, _ = self._storage.directory.list_piece(qualified(FAILING, self._view.namespace.id), limit=limit)
        paths = [self._storage.get(f"{FAILING}/{name}") for name in names]
        found = [self.at(path.decode()) for path in paths if path]
        return [job for job in found if job is not None]

    def _queue_of(self, job: Job) -> bytes:
        return self._queues.queue_id(f"{job.mount_uuid}/{job.target}")


def _failing_paths(job: Job) -> set[str]:
    # A failing job is listed for the root namespace, whose id is "", and for the namespace of its lease. The lease's name
    # ends with that namespace's id.
    namespace_ids = ("", namespace_id_in(job.name))
    return {f"{qualified(FAILING, each)}/{job.ident}" for each in namespace_ids}
