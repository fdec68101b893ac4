"""The context of an engine that works without a request: for a job, or to prolong a lease."""

import uuid
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import Attempt, RequestContext
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import Engine, Lease, Operation, Request, Response, Step

if TYPE_CHECKING:
    from conclave.core.node.vault import Vault

TASK_PAUSE_NS: Final = 10**9
"""The least time from the end of a task to the next that it plans."""
RunStep: TypeAlias = Callable[["JobContext", Step], Awaitable[Response]]
"""Runs one atomic step of an engine, and returns when it is committed."""


class JobContext(RequestContext):
    """The context of an engine that works without a request."""

    __slots__ = ("_run_step", "_vault")
    _run_step: RunStep
    _vault: "Vault"

    @property
    def engine(self) -> Engine:
        """The engine that works."""
        assert self.plan.engine is not None, "a job has one"
        return self.plan.engine

    @classmethod
    def of(cls, vault: "Vault", run_step: RunStep, engine: Engine, mount: Mount, view: StateView) -> "JobContext":
        """Return the context for a mount."""
        limits = view.limits
        info = mount.info(limits.default_lease_ttl_seconds, limits.max_lease_ttl_seconds)
        plan = Plan(engine, None, {}, Location(mount.path, mount, "", view.namespace), info)
        request = Request(
            id=str(uuid.uuid4()), operation=Operation.UPDATE, path=mount.path, namespace=view.namespace.path
        )
        attempt = Attempt(b"", vault.leading_term)
        context = cls(plan, request, view, None, vault.pipeline.caches, vault.execution, attempt)
        context._run_step = run_step
        context._vault = vault
        return context

    def within(self, view: StateView) -> "JobContext":
        """Return the same context in another transaction."""
        assert self.plan.location.mount is not None, "a job has one"
        return JobContext.of(self._vault, self._run_step, self.engine, self.plan.location.mount, view)

    def schedule(self, task: str, due_ns: int, *, target: str = "") -> None:
        """Plan a task; one that plans itself for a time that is past has a pause at least."""
        super().schedule(task, max(due_ns, self.now_ns + TASK_PAUSE_NS), target=target)

    async def begin_lease(self, data: Struct, **options: object) -> Lease:
        """Nobody would get the response that hands it out."""
        raise AssertionError(f"a lease ({type(data).__name__}, {options}) is begun for a request")

    async def atomically(self, step: Step) -> Response:
        """Run one atomic step and return its response once it is committed."""
        return await self._run_step(self, step)
