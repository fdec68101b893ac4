"""The one way to read, in the main process and in workers.

    queue ─▶ view ─▶ plans ─▶ read lease or barrier ─▶ authorizations ─▶ handlers ─▶ audit write ─▶ responses

The reads of one iteration of the event loop take each step together, so its code stays in the processor's caches.
The *view* is the state that the whole batch reads. A *plan* has the namespace, the mount and the handler of a request. A read
has no effect, so both its audit records, of the request and of the response, can follow its handler. No callback runs between
the view and the audit write, so keys, state and audit devices stay the same.

A read moves through three queues: `_authorize` takes it from the waiting reads to `Batch.checked`, `_perform` to
`Batch.performed`, and `_format` adds its audit lines. If time runs out, the reads in between begin again in the next batch.

A read can also *leave* its batch, and go on alone after the audit write. It does so if it turns out to be a write, its
handler is a coroutine, or its response is large. A read that may have effects leaves, too, because its request must be
recorded before its handler runs.

The pipeline has an *observer* only while requests are traced. Each read then takes all its steps at once, within its span.
`Reader` has one subclass for the main process (`core/node/reads.py`), and one for workers (`workers/worker/reads.py`).
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sized
from contextvars import copy_context
from functools import partial
from itertools import takewhile
from operator import attrgetter
from typing import ClassVar, Final, TypeGuard

from msgspec import Struct, field

from conclave.core.audit.large_records import LARGE_BODY_BYTES, is_large_response
from conclave.core.audit.records import BatchLines, Style
from conclave.core.context.plans import Plan
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.pacing import Pacer
from conclave.core.request.pipeline import Pipeline
from conclave.core.request.planning import is_about_system
from conclave.core.request.request_audit import DeferredAudit, RequestAudit
from conclave.core.request.slow_log import BLOCKING_SECONDS_MAX, SlowLog
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Later, Operation, Request, Response
from conclave.sdk.errors import RequestError, forget_frames

log = logging.getLogger(__name__)


READS_MAX: Final = 64
SECONDS_MAX: Final = 0.01
"""A step ends at either limit, so that heartbeats stay on time. The other reads begin again in the next batch."""
_READ: Final = Operation.READ


class Read(DeferredAudit):
    """A request that changes nothing.

    The base class keeps the data for its audit records in `subject`. That is None if the batch has nothing to record for it.

    Attributes:
        done: gets its outcome.
        route: an earlier result of `Planner.route`, for the state with this `revision`: the plan, the routed request, and
            the view of its namespace.
        is_confirmed: whether it has passed a read barrier.
        began_ns: the time of its audit records, by the wall clock.
        own_audit: writes its audit records if they cannot join a batch, because the read may have effects or a large body.
    """

    request: Request
    done: Done
    route: tuple[Plan, Request, StateView] | None = None
    revision: int = 0
    is_confirmed: bool = False
    began_ns: int = 0
    token: TokenRecord | None = None
    own_audit: RequestAudit | None = None
    plan: Plan | None = None
    outcome: Outcome | None = None

    def route_in(self, root: StateView) -> tuple[Plan, Request, StateView] | None:
        """Return `route` with a newer view, if the state has not changed since; None if the read must be planned again.

        A namespace with a seal of its own can be sealed or unsealed without a log entry, so its routes are never reused.
        """
        assert self.route is not None, "the caller has checked that"
        plan, routed, old = self.route
        is_same = old.transaction is root.transaction and self.revision == root.transaction.revision.number
        return (plan, routed, root.within(old.namespace)) if is_same and not old.namespace.seal_ids else None


class Batch(Struct):
    """The reads of one iteration.

    Attributes:
        is_current: whether the read lease has held after the arrival of these reads, for the state of `view`.
        styles: of the audit devices, by their paths; None without any.
        checked, performed: the reads that wait for the next step. A denied one already has its `outcome`.
        lines: by the path of each audit device, two for each of `audited`, in the same order.
        audited, unaudited: the finished reads with their outcomes; those with audit lines, and those without.
        unconfirmed: the reads that must pass a read barrier first, and then join a later batch.
        afterwards: the steps of reads that leave the batch.
    """

    view: StateView
    is_current: bool
    styles: Mapping[str, Style] | None
    checked: deque[Read] = field(default_factory=deque)
    performed: deque[Read] = field(default_factory=deque)
    lines: BatchLines = {}
    audited: list[tuple[Read, Outcome]] = []
    unaudited: list[tuple[Read, Outcome]] = []
    unconfirmed: list[Read] = []
    afterwards: deque[Callable[[], None]] = field(default_factory=deque)

    def add(self, read: Read, outcome: Outcome, now_ns: int) -> None:
        """Keep an outcome with its records. If this raises, nothing is kept."""
        if read.subject is None or self.styles is None:
            self.unaudited.append((read, outcome))
            return
        try:
            for path, style in self.styles.items():
                self.lines.setdefault(path, []).extend(read.lines(style, outcome, read.began_ns, now_ns))
        except Exception:  # Lines are matched to reads by position, so no device may keep this pair.
            for lines in self.lines.values():
                del lines[2 * len(self.audited) :]
            raise
        self.audited.append((read, outcome))

    def leave[T](self, step: Callable[[Read, T], None], read: Read, result: T) -> None:
        """Let a read go on after the batch, in the context of its trace."""
        self.afterwards.append(partial(copy_context().run, step, read, result))


class Reader(ABC):
    """Serves the reads of one process. A subclass connects it to that process's state, consensus and devices.

    Args:
        dispatch: takes any request, counts it for rate limits, and passes a read on to `add`.
    """

    has_all_routes: ClassVar[bool]
    """False in a worker, which passes a read to `dispatch` if the plan rejects it: the main process may have the route."""

    def __init__(
        self, pipeline: Pipeline, pacer: Pacer, slow_log: SlowLog, dispatch: Callable[[Request, Done], None]
    ) -> None:
        self._pipeline = pipeline
        self._pacer = pacer
        self._slow_log = slow_log
        self._dispatch = dispatch
        self._waiting: deque[Read] = deque()
        self.waiting: Sized = self._waiting  # for admission
        self._reads_max = READS_MAX  # fewer while reads are slow, so that few begin again
        self._is_scheduled = False

    def handle(self, request: Request, done: Done) -> None:
        """Serve any request: `done` gets its outcome exactly once.

        A request that looks like a plain read is queued without a plan. If its batch finds otherwise, it goes to `dispatch`.
        """
        is_plain = not (request.body or request.arrived_sealed or is_about_system(request.path))
        if request.operation is _READ and is_plain and self._pipeline.observer is None:
            self.add(Read(request, done))
        else:
            self._dispatch(request, done)

    def add(self, read: Read) -> None:
        """Serve a read with the next batch."""
        self._waiting.append(read)
        if not self._is_scheduled:
            self._schedule()

    def confirmed(self, reads: list[Read]) -> None:
        """Queue reads that have passed a read barrier: after those that passed one earlier, and before all others."""
        earlier = sum(1 for _ in takewhile(attrgetter("is_confirmed"), self._waiting))
        for position, read in enumerate(reads, earlier):
            read.is_confirmed = True
            self._waiting.insert(position, read)
        self._schedule()

    def _schedule(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._serve_next)

    def _serve_next(self) -> None:
        try:
            if (batch := self._begin()) is None:
                for _ in range(min(len(self._waiting), READS_MAX)):
                    read = self._waiting.popleft()
                    self._dispatch(read.request, read.done)
            else:
                self._fill(batch)
                self._end(batch)
        finally:
            self._is_scheduled = False
            self._schedule()

    def _fill(self, batch: Batch) -> None:
        first_step = self._authorize if self._pipeline.observer is None else self._observe
        self._step(first_step, self._waiting, batch)
        self._step(self._perform, batch.checked, batch)
        self._step(self._format, batch.performed, batch)
        # These reads are unfinished. They begin again as new `Read`s at the front of the queue, because the next batch
        # has another view.
        left = batch.performed + batch.checked
        served = len(batch.audited) + len(batch.unaudited)
        # If time ran out, the next batch takes only as many reads as this one has served. Otherwise the limit doubles.
        self._reads_max = max(1, served) if left else min(READS_MAX, 2 * self._reads_max)
        for read in reversed(left):
            self._waiting.appendleft(Read(read.request, read.done, is_confirmed=read.is_confirmed))
        self._pacer.read_count += served

    def _step(self, step: Callable[[Read, Batch], None], reads: deque[Read], batch: Batch) -> None:
        """Take reads from a queue through one step, up to the limits of number and time. The rest stays in the queue."""
        now = self._slow_log.now
        first = began = now()
        for _ in range(min(len(reads), self._reads_max)):
            try:
                step(read := reads.popleft(), batch)
            except (Exception, SystemExit) as error:  # noqa: BLE001  # the edge of a request: the others go on
                batch.leave(self._fail, read, error)
            # A slow read is logged only after the batch: the slow log takes a view, which may outdate that of the batch.
            if (ended := now()) - began > BLOCKING_SECONDS_MAX:
                batch.leave(lambda it, took: self._slow_log.ended(it.request, now() - took), read, ended - began)
            if (began := ended) - first > SECONDS_MAX:
                break

    def _observe(self, read: Read, batch: Batch) -> None:
        """Run `_authorize` within the read's trace."""
        assert self._pipeline.observer is not None, "the caller has checked that"

        def serve(*_: object) -> None:
            try:
                self._authorize(read, batch)
            except (Exception, SystemExit) as error:  # noqa: BLE001  # as in `_step`, but within its trace
                batch.leave(self._fail, read, error)

        self._pipeline.observer.run(serve, read.request, read.done)

    def _authorize(self, read: Read, batch: Batch) -> None:
        """Plan a read, and check its token and policies.

        Before that check, the read goes to `dispatch` if it is no ordinary read (`is_other`), or must still be counted for a
        rate limit. It goes to `Batch.unconfirmed` if the state may lack an acknowledged write.
        """
        pipeline = self._pipeline
        request = read.request
        read.route = (read.route and read.route_in(batch.view)) or pipeline.planner.route(request, batch.view)
        plan, routed, view = read.route
        # These are not ordinary reads: a write, a request about this node, one whose engine is still being imported,
        # and in a worker, one that the plan rejects.
        is_other = plan.writes or plan.is_local or plan.is_loading or (plan.rejection and not self.has_all_routes)
        may_count = pipeline.rate_limiter.has_limits and not request.is_counted
        if is_other or (may_count and pipeline.is_limited(plan, routed, view)):
            batch.afterwards.append(partial(self._dispatch, request, read.done))
            return
        if not (batch.is_current or read.is_confirmed):
            # `route_in` reuses the plan after the barrier if the state still has this revision.
            read.revision = view.transaction.revision.number
            batch.unconfirmed.append(read)
            return
        read.plan = plan
        read.is_audited = batch.styles is not None
        read.began_ns = view.now_ns - view.ahead_ns  # the cluster's time, converted to the wall clock
        if plan.may_have_effects or len(request.body) > LARGE_BODY_BYTES:
            read.own_audit = self._own_audit()
        try:
            # `authorize` reports its decision to an audit. `own_audit` records the request at once. The read itself, as
            # a `DeferredAudit`, only keeps the decision for its later lines. In a worker, `own_audit` is always None.
            read.token = pipeline.authorize(plan, routed, view, read.own_audit or read)
        except RequestError as error:
            forget_frames(error)
            read.outcome = error
        if read.own_audit is None and pipeline.observer is None:
            batch.checked.append(read)
        else:  # It has a record or a span now, so it must not begin again.
            self._perform(read, batch)

    def _perform(self, read: Read, batch: Batch) -> None:
        """Run the handler of a permitted read. Each read then leaves the batch, is finished, or waits for `_format`."""
        assert read.route is not None, "it was planned"
        plan, request, view = read.route
        try:
            # A read that was denied has its error in `outcome`, and its handler does not run.
            result = self._pipeline.perform(plan, request, view, read.token) if read.outcome is None else read.outcome
        except RequestError as error:
            forget_frames(error)
            result = error
        # The first case that applies:
        # * It has its own audit, or its result is a coroutine or slow to hash: it leaves the batch.
        # * It has nothing to record, has a body, or is traced: it is finished now, with its audit lines if it needs any.
        # * Any other read waits for `_format`, which makes its audit lines.
        if read.own_audit is not None or not fits_batch(result, read):
            self._pacer.read_count += 1
            batch.leave(self._finish_alone, read, result)
        elif read.subject is None or request.body or self._pipeline.observer is not None:
            batch.add(read, result, read.began_ns)
        else:
            read.outcome = result
            batch.performed.append(read)

    def _format(self, read: Read, batch: Batch) -> None:
        assert read.outcome is not None, "it was performed"
        batch.add(read, read.outcome, read.began_ns)

    def _end(self, batch: Batch) -> None:
        # The audit write must precede `afterwards` and the responses: their callbacks may change keys, state or audit
        # devices. `_confirm` may come first, because it passes its reads on only in a later iteration.
        if batch.unconfirmed:
            self._confirm(batch.unconfirmed)
        recorded = self._record(batch) if batch.audited else ()
        while batch.afterwards:
            try:
                batch.afterwards.popleft()()
            except Exception:  # as in respond()
                log.exception("a response failed")
        respond(recorded)
        respond(batch.unaudited)

    @abstractmethod
    def _begin(self) -> Batch | None:
        """Return an empty batch; None if `dispatch` would now reject, hold or pass on each read."""

    @abstractmethod
    def _confirm(self, reads: list[Read]) -> None:
        """Pass reads to `confirmed` after a read barrier, or end them; in a later iteration."""

    @abstractmethod
    def _own_audit(self) -> RequestAudit | None:
        """Return an audit that records a request before its handler runs, if this process can."""

    @abstractmethod
    def _record(self, batch: Batch) -> Iterable[tuple[Read, Outcome]]:
        """Write the lines; return the outcomes that may leave now, and take over the others. It must not raise."""

    @abstractmethod
    def _finish_alone(self, read: Read, result: Outcome | Later) -> None:
        """Record and pass on a result that does not fit a batch."""

    @abstractmethod
    def _fail(self, read: Read, error: BaseException) -> None:
        """Take over a read that needs the leader, or has failed unexpectedly."""


def fits_batch(result: Outcome | Later, read: Read) -> TypeGuard[Outcome]:
    """Tell whether a result is complete, and it and its request are quick to hash."""
    # Without a `subject`, the batch makes no audit lines for the read. Nothing is hashed then, so sizes do not matter.
    if read.subject is not None and len(read.request.body) > LARGE_BODY_BYTES:
        return False
    if isinstance(result, Response):
        return read.subject is None or (result.download is None and not is_large_response(result))
    return isinstance(result, RequestError)


def respond(outcomes: Iterable[tuple[Read, Outcome]]) -> None:
    for read, outcome in outcomes:
        try:
            read.done(outcome)
        except Exception:  # the edge of a request: the others must get their responses
            log.exception("a response failed")


def with_errors(outcomes: list[tuple[Read, Outcome]], errors: Mapping[int, Outcome]) -> list[tuple[Read, Outcome]]:
    """Replace the outcomes at some positions, because their records were not written."""
    for position, error in errors.items():
        outcomes[position] = outcomes[position][0], error
    return outcomes
