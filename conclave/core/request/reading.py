"""The one way to read, in the main process and in workers.

    queue ─▶ view ─▶ plans ─▶ read lease or barrier ─▶ authorizations ─▶ handlers ─▶ audit write ─▶ responses

The reads of one iteration of the event loop take each step together, so its code stays in the processor's caches.
A read has no effect, so both its audit records can follow its handler. No callback runs between the view and the audit
write, so keys, state and devices stay the same.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sized
from contextvars import copy_context
from functools import partial
from typing import ClassVar, Final, TypeGuard, TypeVar

from msgspec import Raw, Struct, field

from conclave.core.audit.large_records import LARGE_BODY_BYTES, is_large_response
from conclave.core.audit.records import BatchLines, Style, Subject, record_pairs
from conclave.core.context.plans import Plan
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.pacing import Pacer
from conclave.core.request.pipeline import Pipeline
from conclave.core.request.planning import is_about_system
from conclave.core.request.request_audit import Describe, RequestAudit
from conclave.core.request.slow_log import BLOCKING_SECONDS_MAX, SlowLog
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import Later, Operation, Request, Response
from conclave.sdk.errors import RequestError, forget_frames

log = logging.getLogger(__name__)

T = TypeVar("T")

READS_MAX: Final = 64
SECONDS_MAX: Final = 0.01
"""A step ends at either limit, so that heartbeats stay on time. The other reads begin again in the next batch."""
SMALL_BYTES: Final = 2048
"""The records of such responses need no time limit."""
_READ: Final = Operation.READ


class Read(Struct):
    """A request that changes nothing. It is also the `Audit` that keeps the data for its records.

    Attributes:
        route: an earlier result of `Planner.route`, for the state with this `revision`.
        is_counted: whether `dispatch` has applied the rate limits.
        is_confirmed: whether it has passed a read barrier.
        is_audited: whether there were devices when it was served, at `began_ns`.
        own_audit: has its records instead, because they cannot join a batch.
    """

    request: Request
    done: Done
    route: tuple[Plan, Request, StateView] | None = None
    revision: int = 0
    is_counted: bool = False
    is_confirmed: bool = False
    is_audited: bool = False
    began_ns: int = 0
    token: TokenRecord | None = None
    describe: Describe | None = None
    subject: Subject | None = None
    denial: RequestError | None = None
    own_audit: RequestAudit | None = None
    plan: Plan | None = None

    def route_in(self, root: StateView) -> tuple[Plan, Request, StateView] | None:
        """Return `route` with a newer view, if it still holds. The keys of a namespace come and go without an entry."""
        assert self.route is not None, "the caller has checked that"
        plan, routed, old = self.route
        is_same = old.transaction is root.transaction and self.revision == root.transaction.revision.number
        return (plan, routed, root.within(old.namespace)) if is_same and not old.namespace.seal_ids else None

    def authorized(self, describe: Describe, token: TokenRecord | None) -> None:
        self.describe = describe
        if self.is_audited:
            self.subject = describe(token)

    def denied(self, describe: Callable[[], Subject], error: RequestError) -> None:
        if self.is_audited:
            self.subject, self.denial = describe(), error


class Batch(Struct):
    """The reads of one iteration.

    Attributes:
        is_current: whether the read lease has held after the arrival of these reads, for the state of `view`.
        styles: of the audit devices, by their paths; None without any.
        lines: two for each of `audited`.
        afterwards: the steps of reads that leave the batch.
    """

    view: StateView
    is_current: bool
    styles: Mapping[str, Style] | None
    authorized: deque[Read] = field(default_factory=deque)
    small: list[tuple[Read, Response]] = []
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
        for path, pair in record_pairs(self.styles, read.subject, outcome, read.began_ns, now_ns, read.denial):
            self.lines.setdefault(path, []).extend(pair)
        self.audited.append((read, outcome))

    def leave(self, step: Callable[[Read, T], None], read: Read, result: T) -> None:
        """Let a read go on after the batch, in the context of its trace."""
        self.afterwards.append(partial(copy_context().run, step, read, result))


class Reader(ABC):
    """Serves the reads of one process. A subclass connects it to that process's state, consensus and devices.

    Args:
        dispatch: takes any request, counts it for rate limits, and passes a read on to `add`.
    """

    has_all_routes: ClassVar[bool]

    def __init__(
        self, pipeline: Pipeline, pacer: Pacer, slow_log: SlowLog, dispatch: Callable[[Request, Done], None]
    ) -> None:
        self._pipeline = pipeline
        self._pacer = pacer
        self._slow_log = slow_log
        self._dispatch = dispatch
        self._waiting: deque[Read] = deque()
        self.waiting: Sized = self._waiting  # for admission
        self._is_scheduled = False

    def handle(self, request: Request, done: Done) -> None:
        """Serve any request: `done` gets its outcome exactly once. A probable read is only planned in its batch."""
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
        """Serve reads that have passed a barrier, before any others."""
        for read in reads:
            read.is_confirmed = True
        self._waiting.extendleft(reversed(reads))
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
        slow = self._step(first_step, self._waiting, batch) + self._step(self._perform, batch.authorized, batch)
        for read in reversed(batch.authorized):
            self._waiting.appendleft(Read(read.request, read.done, None, 0, read.is_counted, read.is_confirmed))
        for read, response in batch.small:
            try:
                batch.add(read, response, read.began_ns)
            except Exception as error:  # noqa: BLE001  # the edge of a request: the others go on
                batch.leave(self._fail, read, error)
        for request, seconds in slow:  # This takes a new view, for which a worker's mirror may start again.
            self._slow_log.ended(request, self._slow_log.now() - seconds)

    def _step(
        self, step: Callable[[Read, Batch], None], reads: deque[Read], batch: Batch
    ) -> list[tuple[Request, float]]:
        """Take reads through one step; return the one that has blocked the event loop, if any, with its seconds."""
        now = self._slow_log.now
        first = began = now()
        for _ in range(min(len(reads), READS_MAX)):
            step(read := reads.popleft(), batch)
            if (ended := now()) - first > SECONDS_MAX:
                return [(read.request, ended - began)] if ended - began > BLOCKING_SECONDS_MAX else []
            began = ended
        return []

    def _observe(self, read: Read, batch: Batch) -> None:
        assert self._pipeline.observer is not None, "the caller has checked that"
        self._pipeline.observer.run(lambda *_: self._authorize(read, batch), read.request, read.done)

    def _authorize(self, read: Read, batch: Batch) -> None:
        pipeline, request = self._pipeline, read.request
        try:
            route = (read.route and read.route_in(batch.view)) or pipeline.planner.route(request, batch.view)
            plan, routed, view = route
            is_other = plan.writes or plan.is_local or plan.is_loading or (plan.rejection and not self.has_all_routes)
            if is_other or (
                pipeline.rate_limiter.has_limits and not read.is_counted and pipeline.is_limited(plan, routed, view)
            ):
                batch.afterwards.append(partial(self._dispatch, request, read.done))
                return
            read.route = route
            if not (batch.is_current or read.is_confirmed):
                read.revision = view.transaction.revision.number
                batch.unconfirmed.append(read)
                return
            read.plan, read.is_audited, read.began_ns = plan, batch.styles is not None, view.now_ns - view.ahead_ns
            self._pacer.read_count += 1
            if plan.may_have_effects or len(request.body) > LARGE_BODY_BYTES:
                read.own_audit = self._own_audit()
            try:
                read.token = pipeline.authorize(plan, routed, view, read.own_audit or read)
            except RequestError as error:
                forget_frames(error)
                self._finish(read, error, batch)
                return
        except Exception as error:  # noqa: BLE001  # the edge of a request: the others go on
            batch.leave(self._fail, read, error)
            return
        if read.own_audit is None and pipeline.observer is None:
            batch.authorized.append(read)
        else:  # It has a record or a span now, so it must not begin again.
            self._perform(read, batch)

    def _perform(self, read: Read, batch: Batch) -> None:
        assert read.route is not None, "it was authorized"
        plan, request, view = read.route
        result: Outcome | Later
        try:
            try:
                result = self._pipeline.perform(plan, request, view, read.token)
            except RequestError as error:
                forget_frames(error)
                result = error
            if read.own_audit is None and _is_small(result) and not request.body:
                batch.small.append((read, result))
            else:
                self._finish(read, result, batch)
        except Exception as error:  # noqa: BLE001  # the edge of a request: the others go on
            batch.leave(self._fail, read, error)

    def _finish(self, read: Read, result: Outcome | Later, batch: Batch) -> None:
        if read.own_audit is None and fits_batch(result, read):
            batch.add(read, result, read.began_ns)
        else:
            batch.leave(self._finish_alone, read, result)

    def _end(self, batch: Batch) -> None:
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
    def _fail(self, read: Read, error: Exception) -> None:
        """Take over a read that needs the leader, or has failed unexpectedly."""


def _is_small(result: Outcome | Later) -> TypeGuard[Response]:
    if not isinstance(result, Response) or result.download is not None:
        return False
    return isinstance(result.data, Raw) and memoryview(result.data).nbytes <= SMALL_BYTES


def fits_batch(result: Outcome | Later, read: Read) -> TypeGuard[Outcome]:
    """Tell whether a result is complete, and quick to hash."""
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
