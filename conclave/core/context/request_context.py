"""The context of a request's handler: the `Context` of the engine contract, and its extensions for the vault's own engines.

A context belongs to one transaction. A coroutine keeps it longer than that transaction lasts, so it changes state only
through `atomically`, which passes a new context to each step. It may still read the old transaction's storage, but other
changes are lost.
"""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, TypeVar

from conclave.core.context.caches import Caches
from conclave.core.context.mount_context import LeaderServices, MountTools
from conclave.core.identity.templates import TemplateEntity
from conclave.core.policy.acl import Acl
from conclave.core.routing.locations import Location
from conclave.core.state.view import StateView
from conclave.core.threads.pool import NODE, Requester
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import MountInfo, Request, Response, Step, Storage, TokenView
from conclave.sdk.feature_gates import FeatureGates

if TYPE_CHECKING:
    from conclave.core.context.plans import Plan

T = TypeVar("T")


class Attempt:
    """One attempt to execute a request on the leader; all its steps belong to the term in which it began.

    Attributes:
        request_id: identifies a forwarded request in the log; empty for a request of this node's own clients.
        term: a leader of another term may have executed the request, or reported that it did not happen.
        is_concluded: whether its last step was run.
        has_committed: whether a part of it is in the log, so that it must not be restarted.
        lease_ids: the leases that it has begun (`core/leases/secret_leases.py`).
        handed_out: the lease in the response of its last step.
        is_uncertain: whether the outcome of a step is unknown; it may still be committed.
        is_confidential: whether its response must stay out of the log, which a namespace's key does not encrypt.
    """

    __slots__ = (
        "handed_out",
        "has_committed",
        "is_concluded",
        "is_confidential",
        "is_uncertain",
        "lease_ids",
        "request_id",
        "term",
    )

    def __init__(self, request_id: bytes, term: int) -> None:
        self.request_id = request_id
        self.term = term
        self.is_concluded = False
        self.has_committed = False
        self.is_uncertain = False
        self.is_confidential = False
        self.lease_ids: list[str] = []
        self.handed_out = ""


class Runtime(Protocol):
    """The services of the vault for handlers."""

    @property
    def leader_services(self) -> LeaderServices:
        """The node's resources and threads for engines."""

    @property
    def leader_address(self) -> str:
        """The leader's API address; raises `Unavailable` if it is unknown."""

    @property
    def cluster_version(self) -> int:
        """The lowest protocol version among the members."""

    async def in_thread(self, work: Callable[[], T], requester: Requester = NODE) -> T:
        """Run a computation in a thread."""

    async def atomically(self, context: "RequestContext", step: Step, *, is_last: bool = False) -> Response:
        """Run a step in a transaction of its own, and return its response after the commit.

        Args:
            context: of the coroutine.
            step: called with a context of that transaction.
            is_last: whether its response is the request's.
        """


class RequestContext(MountTools, FeatureGates):
    """The context of one authenticated or unauthenticated request.

    Args:
        plan: the handler and mount of the request.
        request: the request.
        view: the vault's records within the request's transaction.
        token_record: the token's record after this use; None for an unauthenticated operation.
        caches: compiled policies.
        runtime: runs the steps of a coroutine.
        attempt: the attempt of a coroutine's steps; None if nothing can be changed.
    """

    __slots__ = (
        "_caches",
        "_person",
        "_runtime",
        "_storage",
        "attempt",
        "now_ns",
        "plan",
        "request",
        "token_record",
        "view",
        "warnings",
    )

    def __init__(
        self,
        plan: "Plan",
        request: Request,
        view: StateView,
        token_record: TokenRecord | None,
        caches: Caches,
        runtime: Runtime,
        attempt: Attempt | None = None,
    ) -> None:
        self.plan = plan
        self.request = request
        self.view = view
        self.token_record = token_record
        self.now_ns = view.now_ns
        self.attempt = attempt
        self.warnings: list[str] = []
        self._caches = caches
        self._runtime = runtime
        self._storage: Storage | None = None
        self._person: TemplateEntity | None = None

    @property
    def storage(self) -> Storage:
        """This mount's storage."""
        if self._storage is None:
            self._storage = self.view.mount_storage(self.mount.uuid)
        return self._storage

    @property
    def location(self) -> Location:
        """The mount and path of the request."""
        return self.plan.location

    @property
    def mount(self) -> MountInfo:
        """This mount."""
        info = self.plan.info
        assert info is not None, "a handler belongs to a mount"
        return info

    @property
    def leader_services(self) -> LeaderServices:
        """The node's resources and threads for engines."""
        return self._runtime.leader_services

    @property
    def leader_address(self) -> str:
        """The leader's API address; raises `Unavailable` if it is unknown."""
        return self._runtime.leader_address

    @property
    def token(self) -> TokenView | None:
        """The part of the token's data that engines may see."""
        return None if self.token_record is None else self.token_record.view()

    @property
    def acl(self) -> Acl | None:
        """The permissions of that token."""
        return None if self.token_record is None else self._caches.acl(self.view, self.token_record)

    @property
    def cluster_version(self) -> int:
        """The lowest protocol version among the members."""
        return self._runtime.cluster_version

    def random(self, length: int) -> bytes:
        """Return random bytes."""
        return self.view.random(length)

    def warn(self, text: str) -> None:
        """Add a warning to the response."""
        self.warnings.append(text)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Run a computation in a thread."""
        request, is_anonymous = self.request, not self.plan.is_authenticated
        requester = Requester(
            self.view.namespace.id, self.mount.uuid, request.remote_address, request.path, is_anonymous
        )
        return await self._runtime.in_thread(work, requester)

    def person(self) -> TemplateEntity | None:
        """Return the entity of the request's token; it is read once, however many templates there are."""
        if self._person is None:
            self._person = super().person()
        return self._person

    async def atomically(self, step: Step) -> Response:
        """Run one atomic step, and return its response after the commit."""
        return await self._runtime.atomically(self, step)

    def keep_response_out_of_log(self) -> None:
        """Do not record the response for the node that has forwarded the request; it is lost if this leader fails."""
        assert self.attempt is not None, "only answers of writes are recorded"
        self.attempt.is_confidential = True

    async def conclude(self, step: Step) -> Response:
        """Run the last step now, and return its complete answer, which the handler must return.

        For the vault's own operations with work after the last step; others return the step.
        """
        return await self._runtime.atomically(self, step, is_last=True)


class NodeContext(FeatureGates):
    """The context of an operation that also works on sealed nodes.

    There is no token, and no sealed data.
    """

    __slots__ = ("_runtime", "now_ns", "request", "warnings")

    def __init__(self, request: Request, now_ns: int, runtime: Runtime) -> None:
        self.request = request
        self.now_ns = now_ns
        self.warnings: list[str] = []
        self._runtime = runtime

    @property
    def storage(self) -> Storage:
        """There is none."""
        raise AssertionError("an operation that a sealed node answers has no storage")

    @property
    def mount(self) -> MountInfo:
        """There is none."""
        raise AssertionError("an operation that a sealed node answers has no mount")

    @property
    def token(self) -> TokenView | None:
        """There is none."""
        return None

    @property
    def cluster_version(self) -> int:
        """The lowest protocol version among the members."""
        return self._runtime.cluster_version

    def random(self, length: int) -> bytes:
        """Return random bytes."""
        return os.urandom(length)

    def warn(self, text: str) -> None:
        """Add a warning to the response."""
        self.warnings.append(text)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Run a computation in a thread."""
        return await self._runtime.in_thread(work)

    async def atomically(self, step: Step) -> Response:
        """There is no state to change."""
        del step
        raise AssertionError("an operation that a sealed node answers changes no state in a step")
