"""Errands: pending work of engines, stored in the replicated state so that every leader can do it.

    LEASE     the end of a lease: revoke its secret
    UNBORN    the same for a lease whose request was never answered
    TASK      a task scheduled by an engine (`MountContext.schedule`)

Errands wait in queues, ordered by the time at which they are due. A mount has one queue for each of its targets (the other
systems that it works with), so that an unreachable system delays nothing else. A failed errand remains, is retried later, and
is never given up. Finding due errands takes time proportional to their number, not to that of all errands.
`core/background/job_runner.py` runs them.

Area `errands`: `<mount uuid>/<ident>` the errands, `failing/<ident>` those of leases that fail repeatedly. The table
`errand-queues` has a row for each errand. All namespaces share both; `failing.<id>/` lists the failing errands of one.
"""

from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.view import Services, area_id
from conclave.crypto.primitives import hash_text
from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.queues import Queues

AREA_ERRANDS: Final = "errands"
TABLE_ERRANDS: Final = "errand-queues"
FAILING_ATTEMPTS: Final = 6
"""Failures after which operators can see an errand; Vault calls such a lease irrevocable."""
RETRY_SECONDS_MAX: Final = 600
"""The longest pause between two attempts at a refused operation."""
DROPPED_MAX: Final = 1024
"""Errands examined when some of a mount's are dropped."""
_FAILING: Final = "failing"
_ERROR_CHARACTERS_MAX: Final = 500


class ErrandKind(StrEnum):
    """The kind of work."""

    LEASE = "lease"
    UNBORN = "unborn"
    TASK = "task"


class Errand(Struct, array_like=True, frozen=True):
    """Pending work of an engine. New fields go last, with defaults."""

    kind: ErrandKind
    name: str  # of the lease or the task
    mount_uuid: str
    due_ns: int
    target: str = ""  # the other system
    attempts: int = 0  # number of failed attempts
    error: str = ""  # the reason of the last failure
    data: bytes = b""  # for an unborn lease: its record

    @property
    def ident(self) -> str:
        """Its identifier: the hash of its kind and name."""
        return hash_text(f"{self.kind}:{self.name}", "errand")[:32]

    @property
    def is_irrevocable(self) -> bool:
        """Whether it belongs to a lease whose revocation fails repeatedly; it is still retried."""
        return self.kind is not ErrandKind.TASK and self.attempts >= FAILING_ATTEMPTS

    @property
    def path(self) -> str:
        """The path of its record in the area."""
        return f"{self.mount_uuid}/{self.ident}"


class Errands:
    """The errands of the vault, within one transaction."""

    __slots__ = ("_queues", "_services", "_storage")

    def __init__(self, services: Services) -> None:
        self._services = services
        self._storage = services.root.area(AREA_ERRANDS)
        table_id = area_id(services.barrier, TABLE_ERRANDS)
        self._queues = Queues(services.transaction, services.barrier, table_id)

    def plan(self, errand: Errand) -> None:
        """Add an errand, replacing an earlier one with the same name."""
        self.remove(errand)
        self._storage.put(errand.path, errand)
        self._queues.put(self._queue_of(errand), errand.due_ns, errand.ident.encode(), errand.path.encode())

    def find(self, kind: ErrandKind, name: str, mount_uuid: str) -> Errand | None:
        """Return an errand; None if it does not exist."""
        return self.at(Errand(kind, name, mount_uuid, 0).path)

    def at(self, path: str) -> Errand | None:
        """Return the errand at a path of the area; None if it does not exist."""
        return self._storage.get(path, Errand)

    def remove(self, errand: Errand) -> bool:
        """Remove an errand, by its kind, name and mount; return False if it does not exist."""
        found = self.at(errand.path)
        if found is None:
            return False
        self._storage.delete(errand.path)
        self._queues.delete(self._queue_of(found), found.due_ns, found.ident.encode())
        if found.is_irrevocable:
            for path in _failing_paths(found):
                self._storage.delete(path)
        return True

    def failed(self, errand: Errand, error: str, retry_seconds: int | None = None) -> Errand:
        """Reschedule a failed errand, and return its new state.

        Args:
            errand: its state at the attempt.
            error: the reason of the failure, visible to operators.
            retry_seconds: the pause; None: grows with the number of failures.
        """
        attempts = errand.attempts + 1
        if retry_seconds is None:
            retry_seconds = min(2 ** min(attempts - 1, 16), RETRY_SECONDS_MAX)
        due_ns = self._services.now_ns + retry_seconds * NANOSECONDS
        error = error[:_ERROR_CHARACTERS_MAX]
        again = msgspec.structs.replace(errand, attempts=attempts, error=error, due_ns=due_ns)
        self.plan(again)
        if again.is_irrevocable:
            for path in _failing_paths(errand):
                self._storage.put(path, errand.path.encode())
        return again

    def first(self, queue: bytes, limit: int) -> list[tuple[int, str]]:
        """Return the due times of a queue's first errands, and the paths of their records."""
        return [(time_ns, path.decode()) for time_ns, path in self._queues.first(queue, limit)]

    def next_times(self, after: bytes, limit: int) -> list[tuple[bytes, int]]:
        """Return the queues after this one, and the due time of each one's first errand."""
        return self._queues.next_times(after, limit=limit)

    def has_any(self, mount_uuid: str) -> bool:
        """Whether a mount has errands."""
        return self._storage.exists(f"{mount_uuid}/")

    def drop(self, mount_uuid: str, kind: ErrandKind, prefix: str = "") -> None:
        """Drop a mount's errands of one kind whose names start with a prefix; at most `DROPPED_MAX` at once."""
        names, _ = self._storage.directory.list_piece(mount_uuid, limit=DROPPED_MAX)
        for errand in [self.at(f"{mount_uuid}/{name}") for name in names]:
            if errand is not None and errand.kind is kind and errand.name.startswith(prefix):
                self.remove(errand)

    def count_failing(self, limit: int) -> int:
        """Return the number of repeatedly failing errands of leases, at most `limit`."""
        return self._storage.directory.count(_FAILING, limit=limit)

    def failing(self, limit: int) -> list[Errand]:
        """Return repeatedly failing errands of leases, at most this many; the root namespace sees those of all."""
        names, _ = self._storage.directory.list_piece(qualified(_FAILING, self._services.namespace.id), limit=limit)
        paths = [self._storage.get(f"{_FAILING}/{name}") for name in names]
        found = [self.at(path.decode()) for path in paths if path is not None]
        return [errand for errand in found if errand is not None]

    def _queue_of(self, errand: Errand) -> bytes:
        return self._queues.queue_id(f"{errand.mount_uuid}/{errand.target}")


def _failing_paths(errand: Errand) -> set[str]:
    return {f"{qualified(_FAILING, each)}/{errand.ident}" for each in ("", namespace_id_in(errand.name))}
