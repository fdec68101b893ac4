"""Executes a write in a worker: token, policies, handler and encryption, on the committed state.

That has no effect by itself. The main process commits the result if its read set is unchanged
(`workers/pool/validation.py`). Otherwise, and after any rejection, it executes the request itself. Only handlers in
`Engine.preparable` run here.
"""

from typing import Final

from conclave.core.context.caches import CACHED_PLANS_MAX, bounded_put
from conclave.core.context.plans import Plan
from conclave.core.request.authorization import NeedsLeader
from conclave.core.state.view import AREA_AUDIT, AREA_TOKENS, StateView, area_id
from conclave.core.tokens.store import REVOKED_PREFIXES, RevokedPrefixes
from conclave.sdk.engine import Request, Response
from conclave.storage.state.writeset import WriteSet
from conclave.workers.ipc.messages import Commit
from conclave.workers.ipc.read_set import ReadSet
from conclave.workers.worker.local_state import LocalState
from conclave.workers.worker.recording import DeferredAudit
from conclave.workers.worker.runtime import WorkerRuntime

SKIPS_PER_FAILURE: Final = 2
"""Writes to a path that are relayed at once after a failed preparation, so that contention wastes little work."""
SKIPS_MAX: Final = 64


class Preparer:
    """Prepares the writes of one worker."""

    def __init__(self, local: LocalState, runtime: WorkerRuntime) -> None:
        self._local = local
        self._runtime = runtime
        self._skips: dict[int, int] = {}  # by the hash of a path

    def wants(self, plan: Plan, request: Request) -> bool:
        """Tell whether to prepare this write."""
        if not (plan.is_preparable and self._local.is_leading) or request.wrap_ttl_seconds:
            return False
        skips = self._skips.pop(hash(request.path), 0)
        if skips > 1:
            self._skips[hash(request.path)] = skips - 1
        return not skips

    def failed(self, request: Request) -> None:
        """Record that a preparation was wasted."""
        key = hash(request.path)
        bounded_put(self._skips, key, min(SKIPS_MAX, self._skips.get(key, 0) + SKIPS_PER_FAILURE), CACHED_PLANS_MAX)

    def prepare(self, request: Request) -> tuple[Commit, Response]:
        """Execute a request; return the message that commits it, and the response for that case.

        Raises:
            NeedsLeader, RequestError: the main process must execute it.
        """
        pipeline, overlay, root = self._local.pipeline, self._local.mirror.overlay, self._local.view(is_writing=True)
        overlay.read_set = ReadSet(overlay.applied_index, areas={area_id(root.barrier, AREA_AUDIT)})
        root.barrier.encryption_count = 0
        pipeline.metrics.token_creation.values.clear()
        self._runtime.borrowed = []
        try:
            return self._execute(*pipeline.planner.route(request, root))
        except NeedsLeader:
            if self._runtime.borrowed:  # the copy may lack a new key
                self._runtime.forget_copies()
            raise
        finally:
            self._runtime.borrowed = None

    def _execute(self, plan: Plan, request: Request, view: StateView) -> tuple[Commit, Response]:
        local, now_ns = self._local, view.now_ns
        pipeline = local.pipeline
        if not plan.is_preparable or (local.recorder is not None and local.recorder.is_too_large(request)):
            raise NeedsLeader
        # A revocation by prefix compares times, so a lease must not be older than a revocation that precedes it in the log.
        view.area(AREA_TOKENS).recall(REVOKED_PREFIXES, RevokedPrefixes)
        audit = DeferredAudit(has_devices=local.recorder is not None)
        response, login = pipeline.prepare(plan, request, view, audit)
        subject = audit.subject
        changes = view.transaction.write_set(now_ns) or WriteSet(now_ns)
        record = (
            local.recorder.record(subject, response, now_ns, local.now_ns()) if local.recorder and subject else None
        )
        return Commit(
            generation=local.generation,
            time_ns=now_ns,
            read_set=local.mirror.overlay.read_set,
            puts=changes.puts,
            deletes=changes.deletes,
            events=view.transaction.events,
            encryptions=view.barrier.encryption_count,
            login=login,
            borrowed=self._runtime.borrowed or [],
            tokens=list(pipeline.metrics.token_creation.values),
            record=record,
        ), response
