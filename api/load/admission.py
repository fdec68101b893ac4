"""Decides when the requests of one process start, and rejects them under overload.

Requests share the event loop with consensus. If a flood of them all started at once, heartbeats would be late. So
`Admission` stands between the connections and the *handler*, which is the core's side of `api/handler.py`.

* Ordinary requests, essential requests, rejections and TLS handshakes each get a *slice*: a limited time in each iteration
  of the event loop. Work that does not fit into its slice waits for a later iteration.
* The handler does not serve a read at once, but queues it for a batch. While that queue is full, requests wait here, where
  they can be rejected.
* A queue is overloaded if it is both long and slow. A burst is only long, and a slow machine with few clients is only slow.
* Requests that have started and not finished count as queues, too: one for the reads of each mount, and one for its other
  requests. So a slow database or slow logins cause rejections only at their own mount.
* A rejected request has not started. Routes with `Works.UNDER_OVERLOAD` have their own slices, and are never rejected.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Sized
from functools import partial
from time import perf_counter
from typing import Final

from conclave.api.handler import Handler
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Request, Works
from conclave.sdk.errors import Unavailable
from conclave.system.routes.whole import PLACES
from conclave.telemetry.metrics import Counter

SLICE_SECONDS: Final = 0.01
"""The length of one slice. All slices of an iteration together take about one interval of heartbeats."""
LONG_QUEUE: Final = 1024
LONG_QUEUE_SECONDS_MAX: Final = 1.0
"""A queue of more than `LONG_QUEUE` requests is overloaded if its oldest has waited longer than this."""
SHORT_QUEUE: Final = 256
SHORT_QUEUE_SECONDS_MAX: Final = 5.0
"""The same for more than `SHORT_QUEUE` requests. A shorter queue is never overloaded."""
REJECTION_SECONDS: Final = 0.001
"""A rejection is delayed by this time for each rejection that is still unsent. That slows down clients that retry at once."""
REJECTION_SECONDS_MAX: Final = 0.5
ESSENTIAL_PATHS: Final = PLACES.paths(Works.UNDER_OVERLOAD)
OVERLOADED: Final = "this node is overloaded, and has not started the request; try again later"

_READ: Final = Operation.READ
type _Done = Callable[[Outcome], None]
type _Work = Callable[[], None]


def is_overloaded(length: int, waited_seconds: float) -> bool:
    """Judge a queue by its length, and by the age of its oldest request."""
    seconds_max = LONG_QUEUE_SECONDS_MAX if length > LONG_QUEUE else SHORT_QUEUE_SECONDS_MAX
    return length > SHORT_QUEUE and waited_seconds > seconds_max


class Slices:
    """Runs work in order, for one slice in each iteration of the event loop.

    Args:
        backlog: a queue that the work fills, and each iteration shortens. A slice also ends at `SHORT_QUEUE` items there.

    Attributes:
        open_until: until this time of `perf_counter`, new work may run at once. It is 0.0 while work is waiting, so that new
            work cannot overtake it.
    """

    def __init__(self, backlog: Sized = ()) -> None:
        self._backlog = backlog
        self.open_until = 0.0
        self.waiting: deque[_Work] = deque()
        self._has_begun = False  # whether this iteration has begun a slice, and so scheduled `_next_iteration`

    def run(self, work: _Work) -> None:
        """Run work at once, or in a later iteration."""
        # The work runs at once if a slice is open and the backlog has room. A slice stays open until its time is over, even
        # into later iterations.
        is_open = perf_counter() < self.open_until
        is_full = len(self._backlog) >= SHORT_QUEUE
        # Each iteration may begin one slice. It does so for a full backlog, too, although the work must wait: only `_begin`
        # schedules `_next_iteration`, which runs the waiting work.
        if not self._has_begun and (is_full or not is_open):
            self.open_until = self._begin()
            is_open = True
        if is_open and not is_full:
            work()
        else:
            self.open_until = 0.0
            self.waiting.append(work)

    def _begin(self) -> float:
        # Begins the slice of this iteration, and returns the time at which it ends.
        self._has_begun = True
        asyncio.get_running_loop().call_soon(self._next_iteration)
        return perf_counter() + SLICE_SECONDS

    def _next_iteration(self) -> None:
        self._has_begun = False
        if not self.waiting:
            return
        end = self._begin()
        while self.waiting:
            if len(self._backlog) >= SHORT_QUEUE:
                return
            self.waiting.popleft()()
            if perf_counter() >= end:
                return
        self.open_until = end


class Handshakes:
    """Runs the steps of TLS handshakes.

    A client cannot be rejected before its handshake. So an overloaded queue serves the newest first: a health check passes
    at once, and no time goes to clients that have given up.

    Attributes:
        later_steps: runs the steps of handshakes that have begun, so that they do not wait behind new handshakes.
    """

    def __init__(self) -> None:
        self.later_steps = Slices()
        self._first_steps = Slices()
        self._waiting: OrderedDict[object, tuple[float, _Work]] = OrderedDict()  # each first step with its arrival time
        # A turn is a call of `_begin_next` that waits in `_first_steps`. It picks its handshake only when it runs, so the
        # turn of a cancelled handshake serves another one.
        self._turns = 0

    def begin(self, key: object, step: _Work) -> None:
        """Run a first step, at once or later."""
        self._waiting[key] = perf_counter(), step
        if self._turns < len(self._waiting):
            self._turns += 1
            self._first_steps.run(self._begin_next)

    def cancel(self, key: object) -> None:
        self._waiting.pop(key, None)

    def _begin_next(self) -> None:
        self._turns -= 1
        if self._waiting:
            oldest_arrival, _ = next(iter(self._waiting.values()))
            serves_newest = is_overloaded(len(self._waiting), perf_counter() - oldest_arrival)
            _key, (_arrival, step) = self._waiting.popitem(last=serves_newest)
            step()


class Admission:
    """A `Handler` that starts requests in another one, or rejects them under overload.

    Started requests form one queue for each kind (`_kind_of`). Finding the kind costs time, and matters only if a queue may
    be long. So a started request first goes into `_unsorted`, under a ticket that identifies it. Only when more than
    `SHORT_QUEUE` requests are in progress does `_sort_and_judge` move them into the queues of `_started`.

    Args:
        connections: those of the process.
        shed: counts the rejections.
        reads: those that wait in the handler for their batch.
    """

    def __init__(self, handler: Handler, connections: Sized, shed: Counter, reads: Sized = ()) -> None:
        self.requests = Slices(reads)
        self._essential = Slices()
        self._rejections = Slices()
        self.handshakes = Handshakes()
        self._handler = handler
        self._connections = connections
        self._shed = shed
        self._reads = reads
        self._started: dict[Hashable, OrderedDict[object, float]] = {}  # start times, by kind and ticket
        self._kinds: dict[object, Hashable] = {}  # the kind of each ticket in `_started`
        self._unsorted: dict[object, tuple[Request, float]] = {}  # requests with their start times, by ticket
        self._pending_rejections = 0

    def handle(self, request: Request, done: _Done, /) -> None:
        now = perf_counter()
        is_open = now < self.requests.open_until and len(self._reads) < SHORT_QUEUE
        if is_open and request.operation is _READ and len(self._connections) <= SHORT_QUEUE:
            # The most frequent case needs no ticket. A connection has one request in progress at a time, so these few
            # connections cannot make a queue of reads long.
            self._handler.handle(request, done)
        elif request.path in ESSENTIAL_PATHS:
            self._essential.run(partial(self._handler.handle, request, done))
        elif is_open:
            self._start(request, done, now)
        else:
            self.requests.run(partial(self._dequeued, request, done, now))

    def _dequeued(self, request: Request, done: _Done, arrived: float) -> None:
        now = perf_counter()
        if is_overloaded(len(self.requests.waiting), now - arrived):
            self._reject(done)
        else:
            self._start(request, done, now)

    def _start(self, request: Request, done: _Done, now: float) -> None:
        in_progress = len(self._unsorted) + len(self._kinds)
        if in_progress > SHORT_QUEUE and self._sort_and_judge(request, now):
            self._reject(done)
            return
        ticket = object()
        self._unsorted[ticket] = request, now
        self._handler.handle(request, partial(self._finish, ticket, done))

    def _finish(self, ticket: object, done: _Done, outcome: Outcome) -> None:
        was_unsorted = self._unsorted.pop(ticket, None) is not None
        if not was_unsorted and (kind := self._kinds.pop(ticket, None)) is not None:
            queue = self._started[kind]
            del queue[ticket]
            if not queue:
                del self._started[kind]
        done(outcome)

    def _sort_and_judge(self, request: Request, now: float) -> bool:
        """Sort the started requests into their queues, and tell whether the queue of this request's kind is overloaded."""
        for ticket, (other, began) in self._unsorted.items():
            kind = self._kinds[ticket] = _kind_of(other)
            self._started.setdefault(kind, OrderedDict())[ticket] = began
        self._unsorted.clear()
        queue = self._started.get(_kind_of(request))
        if queue is None or len(queue) <= SHORT_QUEUE:
            return False
        return is_overloaded(len(queue), now - next(iter(queue.values())))

    def _reject(self, done: _Done) -> None:
        """Reject in a slice of its own, so that rejections cannot take the time of the admitted requests."""
        delay_seconds = min(self._pending_rejections * REJECTION_SECONDS, REJECTION_SECONDS_MAX)
        self._pending_rejections += 1
        asyncio.get_running_loop().call_later(delay_seconds, self._rejections.run, partial(self._send_rejection, done))

    def _send_rejection(self, done: _Done) -> None:
        self._pending_rejections -= 1
        self._shed.add()
        done(Unavailable(OVERLOADED))


def _kind_of(request: Request) -> Hashable:
    """Return what similar requests have in common. The start of the path stands for the mount."""
    first, _, rest = request.path.partition("/")
    second = rest.partition("/")[0] if first in {"auth", "sys"} else ""
    return request.namespace, first, second, request.operation is _READ
