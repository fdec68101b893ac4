"""Runs the steps of requests, with what reads and writes have in common: error handling, the slow log, and audit records.

A request ends with an *outcome*: its `Response`, or a `RequestError`. A *step* is a function that begins or resumes a
request. It returns nothing. Instead it passes the outcome to the callback `done`, at once or later. `Runner` turns the
exceptions of a step into outcomes, and reports its duration to the *slow log* (`core/request/slow_log.py`).

Hashing a large request or response for the audit log would block the event loop, so it waits for a thread here.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.core.audit.broker import AuditBroker
from conclave.core.audit.large_records import is_large_response
from conclave.core.context.plans import Plan
from conclave.core.local_node import LocalNode
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.request.authorization import is_stranger
from conclave.core.request.outcomes import Done, Outcome
from conclave.core.request.request_audit import RequestAudit
from conclave.core.request.slow_log import Place, SlowLog
from conclave.core.threads.pool import NODE, Threads
from conclave.sdk.engine import Later, Request, Response
from conclave.sdk.errors import RequestError, Unavailable

STOPPING: Final = "this node is stopping"


class Runner:
    """Runs the requests of one node on the event loop.

    Several methods have a parameter `stopped`: what `done` gets if the node stops while the request waits. By default, that
    is an error for the client. `execution.py` passes a `Reply` instead, such as `NOT_HAPPENED`; `T` is the type of that
    value.
    """

    def __init__(self, node: LocalNode, broker: AuditBroker, threads: Threads) -> None:
        self.slow_log = SlowLog(node.store.monotonic_seconds, self.place_of, self._count_stall)
        self.broker = broker
        self._node = node
        self._threads = threads

    def run[T](
        self,
        step: Callable[[Request, Callable[[Outcome | T], None]], None],
        request: Request,
        done: Callable[[Outcome | T], None],
        stopped: T | None = None,
    ) -> None:
        """Run a step that begins or resumes a request. If it raises, `done` gets the error."""
        # With tracing, the step must run within the observer, which calls this method again.
        if (observer := self._node.pipeline.observer) is not None and not observer.is_running(request):
            observer.run(partial(self.run, step, stopped=stopped), request, done)
            return
        began = self.slow_log.now()
        try:
            # A large request is hashed first, unless it is from a *stranger*: a client without a valid token.
            # This method then runs again. The broker has the hashes by then, so `has_to_hash` is false, and the step runs.
            if request.body and self.broker.has_to_hash(request) and not is_stranger(request, self._node.reading()):
                self._node.spawn(self._hash_first(partial(self.run, step, request), request, done, stopped))
            else:
                step(request, done)
        except (Exception, SystemExit) as error:  # noqa: BLE001  # The server goes on, even after a plugin's sys.exit.
            done(self.error_of(error, request.id))
        self.slow_log.ended(request, began)

    def run_when_loaded[T](
        self,
        plan: Plan,
        step: Callable[[Request, Callable[[Outcome | T], None]], None],
        request: Request,
        done: Callable[[Outcome | T], None],
        stopped: T | None = None,
    ) -> None:
        """Import the engine of a plan's mount, and then run a step again, even if the import has failed."""
        mount = plan.location.mount
        pipeline = self._node.pipeline
        assert mount is not None, "only mounts have engines"
        if_stopped = Unavailable(STOPPING) if stopped is None else stopped

        async def resume() -> None:
            try:
                await (pipeline.methods if mount.is_auth else pipeline.engines).load(mount.engine_key)
            except asyncio.CancelledError:
                done(if_stopped)
                raise
            self.run(step, request, done, stopped)

        if self._node.is_stopping:  # A new task would be cancelled before it starts, and so never call `done`.
            done(if_stopped)
        else:
            self._node.spawn(resume())

    def error_of(self, error: BaseException, request_id: str) -> RequestError:
        """Return the client's error for an exception."""
        return error if isinstance(error, RequestError) else self._node.failure(error, request_id)

    def respond(self, request: Request, result: Outcome | Later, done: Done) -> None:
        """Pass on an outcome at once, or that of a coroutine when it ends."""
        if isinstance(result, (Response, RequestError)):
            done(result)
        else:
            self._node.spawn(self.slow_log.watch(self._await(result, request.id, done), request))

    def record[T](
        self, audit: RequestAudit, done: Callable[[Outcome | T], None], outcome: Outcome, stopped: T | None = None
    ) -> None:
        """Pass on an outcome after it is in the audit log."""
        # A request without `subject` gets no audit record. During a stop, a new task would be cancelled before it starts.
        may_wait = audit.subject is not None and not self._node.is_stopping
        if may_wait and isinstance(outcome, Response) and is_large_response(outcome):
            self._node.spawn(self._record_large(audit, outcome, done, stopped))
            return
        try:
            outcome = audit.recorded(outcome)
        except Exception as error:  # noqa: BLE001  # as in run()
            outcome = self.error_of(error, audit.subject.request.id if audit.subject else "")
        done(outcome)

    def place_of(self, request: Request) -> Place:
        """Describe a request for the slow log."""
        return self._node.pipeline.planner.place_of(request, self._node.reading_if_unsealed())

    def _count_stall(self, *labels: str) -> None:
        self._node.pipeline.metrics.slow_steps.add(*labels)

    async def _await(self, work: Later, request_id: str, done: Done) -> None:
        outcome: Outcome
        try:
            outcome = await work
        except NotLeader:
            outcome = self._node.unavailable(NO_LEADER)
        except ClusterError as error:
            outcome = Unavailable(str(error))
        except (Exception, SystemExit) as error:  # noqa: BLE001  # as in run()
            outcome = self.error_of(error, request_id)
        except asyncio.CancelledError:
            done(Unavailable(STOPPING))
            raise
        done(outcome)

    async def _hash_first[T](
        self,
        resume: Callable[[Callable[[Outcome | T], None]], None],
        request: Request,
        done: Callable[[Outcome | T], None],
        stopped: T | None,
    ) -> None:
        """Hash a request in a thread, and then resume it. The broker keeps the hashes until the request ends."""

        def forget_and_finish(outcome: Outcome | T) -> None:
            self.broker.forget(request)
            done(outcome)

        try:
            await self._threads.run(partial(self.broker.hash_ahead, request), NODE)
        except asyncio.CancelledError:
            forget_and_finish(Unavailable(STOPPING) if stopped is None else stopped)
            raise
        resume(forget_and_finish)

    async def _record_large[T](
        self, audit: RequestAudit, response: Response, done: Callable[[Outcome | T], None], stopped: T | None
    ) -> None:
        assert audit.subject is not None, "record() has checked that"
        outcome: Outcome
        try:
            lines = await self._threads.run(partial(audit.large_lines, response), NODE)
            outcome = audit.recorded(response, lines)
        except Exception as error:  # noqa: BLE001  # as in run()
            outcome = self.error_of(error, audit.subject.request.id)
        except asyncio.CancelledError:
            done(Unavailable(STOPPING) if stopped is None else stopped)
            raise
        done(outcome)
