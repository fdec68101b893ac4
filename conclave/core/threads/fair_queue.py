"""The order of computations that wait for a thread: round-robin among namespaces, and among the clients in each. Pure.

Without it, one client with a burst of logins could keep all others waiting. A *job* here is one computation, such as a
password hash. A *client* is one address at one mount. A job's *subject* is its request's path, which names the user of a
login. `pool.py` has the threads, and calls `add`, `start` and `finish`.

* A namespace runs a limited number of jobs at once, so threads remain for the others.
* A client's jobs run in order of arrival. But one address may stand for many users (a load balancer). While most of its
  logins fail, its newest job runs first, so that a good login does not wait behind a burst of guesses. Jobs with the same
  subject keep their order, so a lockout stops the later guesses for a name. The order never depends on whether a user exists,
  because the waiting time would reveal that.
* If a namespace has too many waiting jobs, the client with the most loses the one that would run last.

Source: round-robin fair queuing (RFC 970); adaptive LIFO (Maurer, "Fail at Scale").
"""

from collections import deque
from collections.abc import Hashable
from typing import Final, NamedTuple

WAIT_SECONDS_MAX: Final = 5.0
"""How long newer jobs may overtake an older one before it is dropped: well below a standby's wait for the leader."""


class _Waiting[J](NamedTuple):
    since_seconds: float
    job: J
    subject: str


class _Client[J]:
    """The jobs of one client; it is forgotten when it has none."""

    def __init__(self) -> None:
        self.waiting: deque[_Waiting[J]] = deque()
        self.running = 0
        self.failure_lead = 0  # failed logins minus other finished jobs; never below 0

    @property
    def is_failing(self) -> bool:
        return self.failure_lead > 1  # A single one is a typing error.

    def take(self) -> J:
        """Remove and return the next job."""
        if not self.is_failing:
            return self.waiting.popleft().job
        # The newest job chooses the subject, and the oldest job with that subject runs. If the jobs for alice, bob, carol and
        # again bob have arrived in this order, the first one for bob runs.
        subject = self.waiting[-1].subject
        place, found = next((place, each) for place, each in enumerate(self.waiting) if each.subject == subject)
        del self.waiting[place]
        return found.job


class _Namespace[J]:
    """The clients of one namespace, in round-robin order."""

    def __init__(self) -> None:
        self.clients: dict[Hashable, _Client[J]] = {}
        self.waiting = 0
        self.running = 0


class JobQueue[J]:
    """Waiting and running jobs.

    Args:
        running_max: jobs that run at once.
        running_each_max: the same for one namespace.
        waiting_each_max: waiting jobs of one namespace; None: unlimited.

    Attributes:
        dropped: the jobs that will not run; the caller rejects and removes them.
    """

    def __init__(self, running_max: int, running_each_max: int, waiting_each_max: int | None = None) -> None:
        self.dropped: list[J] = []
        self._free = running_max  # how many more jobs may run
        self._running_each_max = running_each_max
        self._waiting_each_max = waiting_each_max
        self._namespaces: dict[str, _Namespace[J]] = {}  # in round-robin order

    def add(self, namespace_id: str, client_id: Hashable, job: J, now_seconds: float, subject: str) -> None:
        """Let a job wait; if its namespace has too many, this or another one is dropped."""
        namespace = self._namespaces.setdefault(namespace_id, _Namespace())
        namespace.clients.setdefault(client_id, _Client()).waiting.append(_Waiting(now_seconds, job, subject))
        namespace.waiting += 1
        if self._waiting_each_max is not None and namespace.waiting > self._waiting_each_max:
            # Of several clients with equally many jobs, `reversed` chooses the one whose turn comes last.
            longest_id = max(reversed(namespace.clients), key=lambda each: len(namespace.clients[each].waiting))
            longest = namespace.clients[longest_id]
            last_to_run = longest.waiting.popleft() if longest.is_failing else longest.waiting.pop()
            self.dropped.append(last_to_run.job)
            namespace.waiting -= 1
            self._forget_idle(namespace_id, longest_id)

    def start(self, now_seconds: float) -> tuple[str, Hashable, J] | None:
        """Return the next job with its namespace and client, and count it as running; None if none may start."""
        if not self._free:
            return None
        for namespace_id, namespace in self._namespaces.items():
            if namespace.waiting and namespace.running < self._running_each_max:
                client_id = next(each for each, client in namespace.clients.items() if client.waiting)
                # Both have had their turn, so they move to the end of their dicts.
                self._namespaces[namespace_id] = self._namespaces.pop(namespace_id)
                namespace.clients[client_id] = client = namespace.clients.pop(client_id)
                return namespace_id, client_id, self._start_of(namespace, client, now_seconds)
        return None

    def _start_of(self, namespace: _Namespace[J], client: _Client[J], now_seconds: float) -> J:
        """Start the next job of a client, and drop its jobs that have been overtaken for too long."""
        job = client.take()
        namespace.waiting -= 1
        while client.is_failing and client.waiting and now_seconds - client.waiting[0].since_seconds > WAIT_SECONDS_MAX:
            self.dropped.append(client.waiting.popleft().job)
            namespace.waiting -= 1
        self._free -= 1
        namespace.running += 1
        client.running += 1
        return job

    def finish(self, namespace_id: str, client_id: Hashable, *, is_failed_login: bool) -> None:
        """Record the end of a job that `start` has returned."""
        namespace = self._namespaces[namespace_id]
        client = namespace.clients[client_id]
        client.failure_lead = max(0, client.failure_lead + (1 if is_failed_login else -1))
        self._free += 1
        namespace.running -= 1
        client.running -= 1
        self._forget_idle(namespace_id, client_id)

    def waiting(self) -> list[J]:
        """Return the waiting jobs of all clients."""
        clients = (client for namespace in self._namespaces.values() for client in namespace.clients.values())
        return [each.job for client in clients for each in client.waiting]

    def _forget_idle(self, namespace_id: str, client_id: Hashable) -> None:
        clients = self._namespaces[namespace_id].clients
        if not (clients[client_id].waiting or clients[client_id].running):
            del clients[client_id]
        if not clients:
            del self._namespaces[namespace_id]
