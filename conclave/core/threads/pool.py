"""The threads for computations that are too long for the event loop, shared fairly (`core/threads/fair_queue.py`).

There are two queues, each with its own share of the threads. Requests without a token have the *anonymous* queue. Its length
is limited, because anybody can send them, and each login costs a password hash. The queue of all other work needs no such
limit, because the number of connections limits it.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any, Final, NamedTuple

from conclave.config.cpu_count import usable_cores
from conclave.core.threads.fair_queue import JobQueue
from conclave.sdk.errors import InvalidCredentials, TooManyRequests

type _Job = tuple[Callable[[], Any], Future[Any]]
type _Started = tuple[str, Hashable, _Job]
"""A job that may run, after the ids of its namespace and its client."""

type NewExecutor = Callable[[int, str], Executor]
"""Creates at most a number of threads, with a name. Tests on virtual time run the work on the event loop instead."""

THREADS_EACH_MIN: Final = 4
"""In each queue, one namespace can occupy as many threads as there are cores. For requests with a token, it can occupy at
least this many, so that short computations do not wait for the generation of an RSA key."""
SPARE_THREADS: Final = 2
"""Further threads of each queue, which remain for the other namespaces."""
WAITING_EACH_MAX: Final = 256
"""Waiting requests without a token in one namespace: about five seconds of password hashes on four cores."""
BUSY: Final = "too many requests without a token are waiting; try again"


class Requester(NamedTuple):
    """The namespace and client in whose queue a computation waits."""

    namespace_id: str
    mount_uuid: str = ""
    address: str = ""
    path: str = ""  # of the request, which names the user of a login
    is_anonymous: bool = False


NODE: Final = Requester("(node)")
"""The node's own work, such as the hashes of audit records; no namespace delays it."""


def new_threads(count: int, name: str) -> Executor:
    """Return real threads."""
    return ThreadPoolExecutor(count, thread_name_prefix=name)


class Threads:
    """The threads of one process.

    Args:
        seconds: a monotonic clock, for the fair queues.
    """

    def __init__(self, new_executor: NewExecutor = new_threads, seconds: Callable[[], float] = time.monotonic) -> None:
        cores = usable_cores()
        usual_each_max = max(THREADS_EACH_MIN, cores)
        usual_max = usual_each_max + SPARE_THREADS
        anonymous_max = cores + SPARE_THREADS
        self._executor = new_executor(usual_max + anonymous_max, "arithmetic")
        self._seconds = seconds
        self._usual = JobQueue[_Job](running_max=usual_max, running_each_max=usual_each_max)
        self._anonymous = JobQueue[_Job](
            running_max=anonymous_max, running_each_max=cores, waiting_each_max=WAITING_EACH_MAX
        )
        # The queues need a lock, because a thread takes its next job itself, without waiting for the event loop.
        self._lock = threading.Lock()

    async def run[T](self, work: Callable[[], T], requester: Requester) -> T:
        """Run a computation from the fair queue. If it raises `InvalidCredentials`, it counts as a failed login.

        Raises:
            TooManyRequests: it has no token, and too many others are waiting.
        """
        queue = self._anonymous if requester.is_anonymous else self._usual
        client_id = requester.mount_uuid, requester.address
        future: Future[T] = Future()
        with self._lock:
            queue.add(requester.namespace_id, client_id, (work, future), self._seconds(), requester.path)
            started = _start(queue, self._seconds())
        if started is not None:
            self._executor.submit(self._work, queue, started)
        return await asyncio.wrap_future(future)

    def stop(self) -> None:
        """Stop the threads; waiting computations are cancelled."""
        with self._lock:
            for _, future in self._usual.waiting() + self._anonymous.waiting():
                future.cancel()
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _work(self, queue: JobQueue[_Job], started: _Started | None) -> None:
        """Run a job in this thread, and then further jobs of its queue, until none may start."""
        while started is not None:
            namespace_id, client_id, job = started
            is_failed_login = _perform(*job)
            del job  # A failed job's traceback refers to this frame, too; see `_perform`.
            with self._lock:
                queue.finish(namespace_id, client_id, is_failed_login=is_failed_login)
                started = _start(queue, self._seconds())


def _start(queue: JobQueue[_Job], now_seconds: float) -> _Started | None:
    """Return the next job that may run, and reject the jobs that the queue has dropped."""
    started = queue.start(now_seconds)
    while queue.dropped:
        _, future = queue.dropped.pop()
        if future.set_running_or_notify_cancel():
            future.set_exception(TooManyRequests(BUSY, headers={"Retry-After": "1"}))
    return started


def _perform[T](work: Callable[[], T], future: Future[T]) -> bool:
    """Run a job unless it is cancelled; return whether it was a failed login."""
    if not future.set_running_or_notify_cancel():
        return False
    try:
        future.set_result(work())
    except BaseException as error:  # noqa: BLE001  # the edge of a thread: the waiting request gets it
        future.set_exception(error)
        del future  # Otherwise the traceback forms a cycle, which keeps the request in memory.
        return isinstance(error, InvalidCredentials)
    return False
