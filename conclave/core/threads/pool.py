"""The threads for computations that are too long for the event loop, shared fairly (`core/threads/fair_queue.py`).

Requests without a token have their own threads and a limited queue, because anybody can send them, and each login costs a
password hash. The queue of the others is limited by the number of connections.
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

type NewExecutor = Callable[[int, str], Executor]
"""Creates at most a number of threads, with a name. Tests on virtual time run the work on the event loop instead."""

THREADS_EACH_MIN: Final = 4
"""A namespace can occupy a thread for each core with each kind of request. With a token, it gets at least this many, so that
short computations do not wait for an RSA key."""
SPARE_THREADS: Final = 2
"""Further threads of each kind, which remain for the other namespaces."""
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
        usual = max(THREADS_EACH_MIN, cores)
        self._executor = new_executor(usual + cores + 2 * SPARE_THREADS, "arithmetic")
        self._seconds = seconds
        self._usual = JobQueue[_Job](usual + SPARE_THREADS, usual)
        self._anonymous = JobQueue[_Job](cores + SPARE_THREADS, cores, WAITING_EACH_MAX)
        self._lock = threading.Lock()  # A thread takes its next job itself, without waiting for the event loop.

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

    def _work(self, queue: JobQueue[_Job], started: tuple[str, Hashable, _Job] | None) -> None:
        while started is not None:
            is_failed_login = _perform(*started[2])
            with self._lock:
                queue.finish(started[0], started[1], is_failed_login=is_failed_login)
                started = _start(queue, self._seconds())


def _start(queue: JobQueue[_Job], now_seconds: float) -> tuple[str, Hashable, _Job] | None:
    """Return the next job that may run, and reject the dropped ones."""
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
