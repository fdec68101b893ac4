"""The queues of challenges that wait for validation, and the task that works on each queue.

An order has an *authorization* for each of its names. The client proves such a name by a *challenge*, for example by serving
a token under that name. The server validates the challenge in the background, with a `Prober` (`probes.py`).

The queues are stored, so a new leader continues them. There are few of them, so that slow hosts cannot occupy all tasks of
the mount and delay its CRLs. An account uses one queue of its group. Failures are retried (RFC 8555, section 8.2).

`engines/pki/acme/limits.py` explains the *groups* of accounts. The group `UNBOUND` has the *strangers*, whose accounts
anybody can register.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final
from zlib import crc32

from msgspec import Struct

from conclave.engines.pki.acme import settings, strangers
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import ORDERS, UNBOUND, Account, Order, Status
from conclave.sdk import MountContext, Response, Step
from conclave.sdk.cooperative import together
from conclave.sdk.formats import NANOSECONDS
lazy from conclave.engines.pki.acme.challenges.probes import Prober

log = logging.getLogger(__name__)

TASK: Final = "acme/queues/"
"""The prefix of the tasks. The name of a task is also the path of its queue."""
QUEUES: Final = 4
"""For each of the three groups of accounts."""
WAITING_MAX: Final = 500
"""Challenges in one queue, which is a single record."""
BATCH_MAX: Final = 25
"""Challenges of one queue that are validated at the same time."""
RETRY_SECONDS: Final = (2, 4, 8, 16)
"""Pauses between attempts. Together they are below the 90 seconds that certbot waits."""
STRANGER_LOOKUPS_MAX: Final = 8
"""Half of a mount's threads. A lookup blocks one until the resolver gives up, and strangers can name slow DNS servers."""

type _Call = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Runs a blocking function in a thread, like `MountContext.call`."""


class _Waiting(Struct, frozen=True, array_like=True, order=True):
    """A challenge in a queue. `position` is the index of its authorization in the order."""

    due_ns: int
    order_id: str
    position: int


class _Queue(Struct, frozen=True, array_like=True):
    waiting: list[_Waiting]  # sorted


class _Capacity(Struct, frozen=True):
    """The settings of `_StrangerLookups`; `MountContext.resource` needs them as a struct."""

    count: int


class _StrangerLookups:
    """Limits the threads that the challenges of strangers occupy in one mount."""

    def __init__(self, capacity: _Capacity) -> None:
        self._places = asyncio.Semaphore(capacity.count)
        self._running: set[asyncio.Future[Any]] = set()

    async def call(self, ctx: MountContext, work: Callable[[], Any]) -> Any:
        """Run a blocking call. It keeps its place until its thread ends, even if the caller stops waiting."""
        await self._places.acquire()
        running = asyncio.ensure_future(ctx.call(work))
        self._running.add(running)
        running.add_done_callback(self._release)
        return await asyncio.shield(running)

    def _release(self, ended: asyncio.Future[Any]) -> None:
        self._running.discard(ended)
        self._places.release()
        if not ended.cancelled():
            ended.exception()  # The caller may be gone, and asyncio logs an exception that nobody has retrieved.

    async def aclose(self) -> None:
        for each in self._running:
            each.cancel()


def enqueue(ctx: MountContext, account: Account, order_id: str, position: int) -> None:
    """Schedule the validation of an authorization.

    Raises:
        Problem: the account's queue is full.
    """
    task = f"{TASK}{account.group}-{crc32(account.id.encode()) % QUEUES}"
    waiting = _load(ctx, task)
    if len(waiting) >= WAITING_MAX:
        raise Problem("rateLimited", "too many challenges wait for validation; try again in a minute", retry_seconds=60)
    _store(ctx, task, [*waiting, _Waiting(ctx.now_ns, order_id, position)])


async def run(ctx: MountContext, task: str) -> Step:
    """Validate the due challenges of a queue; the returned step records the results."""
    due = [each for each in _load(ctx, task)[:BATCH_MAX] if each.due_ns <= ctx.now_ns]
    current = settings.load(ctx)
    call: _Call = ctx.call
    if task.startswith(TASK + UNBOUND):
        # All queues of the strangers share this resource, and so its limit.
        lookups = ctx.resource("acme-lookups", _Capacity(STRANGER_LOOKUPS_MAX), _StrangerLookups)
        call = partial(lookups.call, ctx)
    # The first use of `Prober` imports its module, which must not block the event loop.
    prober = await ctx.in_thread(lambda: _prober(current, call))
    problems = await together(_attempt(ctx, prober, each) for each in due)
    results = dict(zip(due, problems, strict=True))

    def record(step: MountContext) -> Response:
        still_waiting: list[_Waiting] = []
        for waiting in _load(step, task):  # Requests may have added challenges during the validation.
            if waiting not in results:
                still_waiting.append(waiting)
                continue
            retry = _conclude(step, waiting, results[waiting])
            if retry is not None:
                still_waiting.append(retry)
        _store(step, task, still_waiting)
        return Response()

    return record


def _prober(current: settings.Settings, call: _Call) -> Prober:
    return Prober(current, call)


async def _attempt(ctx: MountContext, prober: Prober, waiting: _Waiting) -> Problem | None:
    """Check a challenge once. Return why it failed; None if it passed."""
    order = _pending(ctx, waiting)
    account = None if order is None else order.owner(ctx.storage)
    if order is None or account is None or account.status is not Status.VALID or not settings.load(ctx).enabled:
        return Problem("unauthorized", "the authorization or its account is no longer valid, or ACME is disabled")
    proof = order.authorizations[waiting.position]
    try:
        key_authorization = f"{proof.token}.{account.key.thumbprint}"  # RFC 8555, section 8.1
        await prober.check(proof.challenge, proof.identifier.host, key_authorization)
    except Problem as problem:
        return problem
    except Exception:  # The edge of the libraries: one strange host must not stop its whole queue.
        log.exception("an ACME challenge failed unexpectedly", extra={"type": proof.challenge})
        return Problem("serverInternal", "the validation failed unexpectedly; see the server's log")
    return None


def _conclude(ctx: MountContext, waiting: _Waiting, problem: Problem | None) -> _Waiting | None:
    """Record an attempt, and return the next one if there is any."""
    order = _pending(ctx, waiting)
    account = None if order is None else order.owner(ctx.storage)
    if order is None or account is None:
        return None
    proof = order.authorizations[waiting.position]
    retry = None
    if problem is None:
        proof.status = Status.VALID
        proof.validated_ns = ctx.wall_ns
        strangers.note_proof(ctx, account, order)
    elif proof.attempts < len(RETRY_SECONDS):
        retry = _Waiting(ctx.now_ns + RETRY_SECONDS[proof.attempts] * NANOSECONDS, order.id, waiting.position)
    else:
        proof.status = Status.INVALID
    proof.error = None if problem is None else (problem.kind, problem.detail)
    proof.attempts += 1
    order.save(ctx.storage)
    return retry


def _pending(ctx: MountContext, waiting: _Waiting) -> Order | None:
    """Return the order of a challenge; None if the order is gone, or the challenge's authorization is no longer pending."""
    order = ctx.storage.get(ORDERS + waiting.order_id, Order)
    if order is None or order.status_of(order.authorizations[waiting.position], ctx.now_ns) is not Status.PENDING:
        return None
    return order


def _load(ctx: MountContext, task: str) -> list[_Waiting]:
    return (ctx.storage.get(task, _Queue) or _Queue([])).waiting


def _store(ctx: MountContext, task: str, waiting: list[_Waiting]) -> None:
    if waiting:
        ctx.storage.put(task, _Queue(sorted(waiting)))
        ctx.schedule(task, min(waiting).due_ns)
    else:
        ctx.storage.delete(task)
