"""The common part of engine contexts: leases, tasks, open resources, external systems (`contract.MountContext`)."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, TypeVar, cast

from msgspec import Struct

from conclave.core.identity.templates import TemplateEntity, fill_text, template_entity_of
from conclave.core.leases import secret_leases
from conclave.core.leases.jobs import Job, JobKind, Jobs
from conclave.core.leases.secret_leases import LeaseOptions
from conclave.core.leases.store import LeaseRecord
from conclave.core.policy.passwords import DEFAULT_POLICY, generate_password, parse_password_policy, stored_policy
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import SYSTEM_PATH, MountTable
from conclave.core.state.view import AREA_MOUNTS
from conclave.sdk.engine import HeldLease, Lease, MountContext, MountInfo, Request, Resource, Response, Step
from conclave.sdk.errors import InvalidRequest

if TYPE_CHECKING:
    from conclave.core.context.request_context import Attempt
    from conclave.core.state.view import StateView
    from conclave.core.tokens.store import TokenRecord

S = TypeVar("S", bound=Struct)
R = TypeVar("R", bound=Resource)
T = TypeVar("T")


class LeaderServices(Protocol):
    """The services of the leader for its engines."""

    def expect(self, lease_id: str) -> None:
        """Register a lease that a request has begun, until the request calls `settle`."""

    def resource(self, mount: MountInfo, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return an open resource; see `MountContext.resource`."""

    async def call(self, mount: MountInfo, work: Callable[[], T]) -> T:
        """Run a blocking call; see `MountContext.call`."""


class Tooled(Protocol):
    """The attributes of a context that these methods need."""

    @property
    def view(self) -> "StateView":
        """The vault's records."""

    @property
    def token_record(self) -> "TokenRecord | None":
        """The record of the client's token."""

    @property
    def attempt(self) -> "Attempt | None":
        """The attempt that the request's steps belong to."""

    @property
    def request(self) -> Request:
        """The request."""

    @property
    def location(self) -> Location:
        """The mount and path of the request."""

    @property
    def mount(self) -> MountInfo:
        """The engine's mount."""

    @property
    def leader_services(self) -> LeaderServices:
        """The node's resources and threads for engines."""

    def person(self) -> TemplateEntity | None:
        """Return the entity of the request's token."""

    def warn(self, text: str) -> None:
        """Add a warning to the response."""

    async def atomically(self, step: Step) -> Response:
        """Run one atomic step."""


class MountTools:
    """A mix-in for the contexts of engines."""

    __slots__ = ()

    @property
    def headers(self: Tooled) -> Mapping[str, Sequence[str]]:
        """The request headers that the mount passes on; see `MountContext.headers`."""
        allowed, token = self.mount.request_headers, self.request.token
        return {
            name: [value for value in values if not token or token not in value]  # the token is for the vault only
            for name, values in self.request.passed_headers.items()
            if name in allowed
        }

    def fill_identity(self: Tooled, text: str, forbidden: str = "") -> str | None:
        """Fill identity templates; see `MountContext.fill_identity`."""
        if "{{" not in text:
            return text
        return fill_text(text, self.person(), forbidden)

    def person(self: Tooled) -> TemplateEntity | None:
        """Return the entity of the request's token; None if it has none."""
        record = self.token_record
        return template_entity_of(self.view, record.entity_id) if record else None

    # -- leases --

    async def begin_lease(
        self: Tooled,
        data: Struct,
        *,
        ttl_seconds: int = 0,
        max_ttl_seconds: int = 0,
        is_renewable: bool = True,
        target: str = "",
    ) -> Lease:
        """Begin a lease before creating anything in an external system; see `MountContext.begin_lease`."""
        record = _new_lease(self, data, LeaseOptions(ttl_seconds, max_ttl_seconds, is_renewable, target))
        assert self.attempt is not None, "a lease is begun by an operation with writes=True"
        self.attempt.lease_ids.append(record.id)
        self.leader_services.expect(record.id)

        def begin(step: MountContext) -> Response:
            secret_leases.begin(cast("Tooled", step).view, record)
            return Response()

        await self.atomically(begin)
        return secret_leases.as_returned(record, record.issued_ns)

    def lease(
        self: Tooled,
        data: Struct,
        *,
        ttl_seconds: int = 0,
        max_ttl_seconds: int = 0,
        is_renewable: bool = True,
        target: str = "",
    ) -> Lease:
        """Create a lease for something stored in the vault itself; see `MountContext.lease`."""
        record = _new_lease(self, data, LeaseOptions(ttl_seconds, max_ttl_seconds, is_renewable, target))
        secret_leases.register(self.view, record)
        return secret_leases.as_returned(record, record.issued_ns)

    def renewed(self: Tooled, lease: HeldLease, *, ttl_seconds: int = 0, max_ttl_seconds: int = 0) -> Lease:
        """Return a lease after a renewal; see `MountContext.renewed`."""
        lives = secret_leases.renewed(lease, self.mount, LeaseOptions(ttl_seconds, max_ttl_seconds), self.view.now_ns)
        for text in lives.warnings:
            self.warn(text)
        return Lease(lease.id, lives.ttl_seconds, renewable=True, expires_ns=lives.expires_ns)

    # -- tasks --

    def schedule(self: Tooled, task: str, due_ns: int, *, target: str = "") -> None:
        """Schedule a task; see `MountContext.schedule`."""
        Jobs(self.view).plan(Job(JobKind.TASK, task, self.mount.uuid, due_ns, target))

    def unschedule(self: Tooled, task: str) -> None:
        """Cancel a task; see `MountContext.unschedule`."""
        Jobs(self.view).remove(Job(JobKind.TASK, task, self.mount.uuid, 0))

    def planned(self: Tooled, task: str) -> int | None:
        """Return when a task is due; see `MountContext.planned`."""
        job = Jobs(self.view).find(JobKind.TASK, task, self.mount.uuid)
        return None if job is None else job.due_ns

    # -- external systems --

    def resource(self: Tooled, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return a resource that stays open between requests; see `MountContext.resource`."""
        return self.leader_services.resource(self.mount, name, settings, make)

    async def call(self: Tooled, work: Callable[[], T]) -> T:
        """Run a blocking call in a thread; see `MountContext.call`."""
        return await self.leader_services.call(self.mount, work)

    def password(self: Tooled, policy: str = "") -> str:
        """Return a new password; see `MountContext.password`."""
        if not policy:
            return generate_password(DEFAULT_POLICY, self.view.random)
        system = MountTable(self.view.area(AREA_MOUNTS)).at(SYSTEM_PATH)
        assert system is not None, "sys/ is always mounted"
        stored = stored_policy(self.view.mount_storage(system.uuid), policy)
        if stored is None:
            raise InvalidRequest(f"unknown password policy {policy!r}")
        return generate_password(parse_password_policy(stored.text), self.view.random)


def _new_lease(context: Tooled, data: Struct, options: LeaseOptions) -> LeaseRecord:
    record, lives = secret_leases.new_lease(
        context.view, context.mount, context.token_record, context.location, data, options
    )
    for text in lives.warnings:
        context.warn(text)
    return record
