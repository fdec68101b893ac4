"""Leases of secrets, such as accounts, which an engine creates and must revoke.

    pending    before the secret is created: the record is in the area `unborn-leases`, invisible to clients
    active     the entry with the client's response moves it to the leases
    revoking   it expired, or it, its token or its mount was revoked: a job revokes the secret
    gone       the entry with the result of the job removes the record

Each transition is one atomic step, so whichever node fails, no account is left without a lease or a job. A pending
lease whose request fails is rolled back at once, and again when no operation can be in progress any more: the external
system may execute a failed leader's request late.

A token *holds* the leases that are revoked with it. The area `held-leases` has the id of each such lease, at
`<name of a token>/<last part of a lease id>`. It is in the token's namespace, which may be above that of the lease. All
namespaces share `unborn-leases`.

A *grant* (`core/grants/`) is a permission that may be limited in time. A lease must not outlive the grant that permits it.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct

from conclave.cluster.clock_steps import renewal_times
from conclave.core.events.emitting import emit, is_recording
from conclave.core.leases.jobs import Job, JobKind, Jobs
from conclave.core.leases.store import ID_CHARACTERS, LeaseKind, LeaseRecord, leases_of, postpone
from conclave.core.routing.locations import Location
from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.view import AREA_HELD, StateView
from conclave.core.tokens.store import USES_SPENT, TokenRecord
from conclave.core.tokens.ttl import Lifetime, least, lifetime
from conclave.crypto.primitives import new_base62
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import HeldLease, Lease, MountInfo, TokenParameters
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.records import Records

AREA_PENDING_LEASES: Final = "unborn-leases"
SETTLE_SECONDS: Final = 12
"""How long after the end of its request the secret of a lease can still be created."""
LAST_USE: Final = "a token with one use left cannot get credentials, because they would be revoked with it"
LOST: Final = "the secret of this request was revoked, because its mount or the leader has changed; try again"


class LeaseOptions(Struct, frozen=True):
    """An engine's settings for a lease. A TTL of 0 stands for that of the mount."""

    ttl_seconds: int = 0
    max_ttl_seconds: int = 0
    is_renewable: bool = True
    target: str = ""  # the external system that has the secret
    granted_seconds: int = 0  # the remaining time of the grant that permits the request; 0: no limit


# -- creation --


def new_lease(
    view: StateView,
    mount: MountInfo,
    token: TokenRecord | None,
    location: Location,
    data: Struct,
    options: LeaseOptions,
) -> tuple[LeaseRecord, Lifetime]:
    """Return the record and the lifetime of a new lease.

    Args:
        view: for the time, and for randomness.
        mount: of the engine.
        token: the client's token, with which the lease is revoked; None if there is none.
        location: of the request; the lease id starts with its path.
        data: the engine's data for the revocation.
        options: the engine's settings.

    Raises:
        InvalidRequest: this request is the token's last use.
    """
    if token is not None and token.num_uses == USES_SPENT:
        raise InvalidRequest(LAST_USE)
    now_ns = view.now_ns
    parameters = _parameters(options, options.granted_seconds)
    life = lifetime(parameters, mount, created_ns=now_ns, now_ns=now_ns)
    # A batch token has no lease whose expiry would revoke this one, so this one must expire no later than the token.
    if token is not None and token.is_batch and token.expires_ns:
        expires_ns = min(life.expires_ns, token.expires_ns)
        life = Lifetime((expires_ns - now_ns) // NANOSECONDS, expires_ns, life.warnings)
    holder = ""
    if token is not None:
        holder = token.name or token.parent  # A batch token has no name, so its parent holds the lease.
    record = LeaseRecord(
        id=qualified(f"{location.path}/{new_base62(view.random, ID_CHARACTERS)}", view.namespace.id),
        kind=LeaseKind.SECRET,
        issued_ns=now_ns,
        expires_ns=life.expires_ns,
        token=holder,
        is_renewable=options.is_renewable,
        ttl_seconds=life.ttl_seconds,
        max_ttl_seconds=options.max_ttl_seconds,
        mount_uuid=mount.uuid,
        data=msgspec.msgpack.encode(data),
        target=options.target,
        granted_seconds=options.granted_seconds,
    )
    return record, life


def _parameters(options: LeaseOptions, granted_seconds: int) -> TokenParameters:
    # `least` ignores 0, which stands for a limit that is not set.
    longest = least(options.max_ttl_seconds, granted_seconds)
    return TokenParameters(ttl_seconds=options.ttl_seconds, max_ttl_seconds=longest)


def begin(view: StateView, record: LeaseRecord, request_seconds: float) -> None:
    """Store a lease before its secret is created, by a request with this time limit.

    Raises:
        TooManyRequests: its quota is full.
    """
    leases_of(view).quotas.check_capacity(record.path)
    # `settles_ns` is the time of the second rollback, in case the request fails.
    record = msgspec.structs.replace(record, settles_ns=settles_after(view.now_ns + int(request_seconds * NANOSECONDS)))
    view.root.area(AREA_PENDING_LEASES).put(last_part(record.id), encrypted(view, record))


def settles_after(ended_ns: int) -> int:
    """Return the time after which the external system can no longer execute a call of a request that ends at `ended_ns`."""
    return ended_ns + SETTLE_SECONDS * NANOSECONDS


def activate_lease(view: StateView, lease: Lease, token: TokenRecord | None) -> None:
    """Activate a pending lease, in the step that makes the response with `lease`.

    If `lease` expires earlier than the pending record, that expiry counts. Otherwise the lifetime starts again now, as in
    Vault: the client counts from the response, however long it has waited for the external system.

    Raises:
        Unavailable: it no longer exists.
        TooManyRequests: other requests have filled its quota since it was begun.
    """
    pending = view.root.area(AREA_PENDING_LEASES)
    record = pending.get(last_part(lease.lease_id), LeaseRecord)
    if record is None or record.id != lease.lease_id:
        raise Unavailable(LOST)
    pending.delete(last_part(lease.lease_id))
    if lease.expires_ns < record.expires_ns:
        seconds = max(0, lease.expires_ns - record.issued_ns) // NANOSECONDS
        record = msgspec.structs.replace(record, expires_ns=lease.expires_ns, ttl_seconds=seconds)
    elif not (record.granted_seconds or (token and token.is_batch)):
        # A lease of a grant or a batch token keeps its expiry, because it must not outlive them.
        waited_ns = max(0, view.now_ns - record.issued_ns) // NANOSECONDS * NANOSECONDS  # in whole seconds
        record = msgspec.structs.replace(
            record, issued_ns=record.issued_ns + waited_ns, expires_ns=record.expires_ns + waited_ns
        )
    register(view, opened(view, record))


def encrypted(view: StateView, record: LeaseRecord) -> LeaseRecord:
    """Return a lease with the engine's data under the key of its namespace, for an area that all namespaces share."""
    if view.cipher is None:  # The namespace has no key of its own.
        return record
    return msgspec.structs.replace(record, data=view.cipher.encrypt(record.id.encode(), record.data))


def opened(view: StateView, pending: LeaseRecord) -> LeaseRecord:
    """Return a pending lease with the engine's data in clear."""
    if view.cipher is None:
        return pending
    return msgspec.structs.replace(pending, data=view.cipher.decrypt(pending.id.encode(), pending.data))


def register(view: StateView, record: LeaseRecord) -> None:
    """Store an active lease."""
    leases_of(view).register(record)
    _attach_to_token(view, record)
    _emit(view, "lease/issued", record)


def renew(view: StateView, record: LeaseRecord, lease: Lease, began_ns: int) -> None:
    """Change the expiry of an active lease.

    `began_ns` is when the engine began the renewal. Later jumps of the wall clock shorten the new lifetime
    (`cluster/clock_steps.py`).
    """
    times = renewal_times(record.arrived_ns, began_ns, lease.expires_ns, lease.steps_ns)
    _emit(view, "lease/renewed", leases_of(view).renew(record, *times))


def _emit(view: StateView, event_type: str, record: LeaseRecord) -> None:
    """Name a lease only by a hash until it has ended, because the default policy lets everybody with its id renew it."""
    if is_recording(view):
        names = {"lease_id_sha256": sha256(record.id.encode()).hexdigest()}
        if event_type in ("lease/revoked", "lease/expired"):
            names["lease_id"] = record.id
        emit(
            view, event_type, record.path, **names, expire_time=rfc3339(view.to_wall(record.end_ns(view), view.now_ns))
        )


def add_imported(view: StateView, record: LeaseRecord) -> None:
    """Store an active lease from an import, whatever its quota."""
    leases_of(view).add_imported(record)
    _attach_to_token(view, record)


def _attach_to_token(view: StateView, record: LeaseRecord) -> None:
    if record.token:
        _held(view, record).put(f"{record.token}/{last_part(record.id)}", record.id.encode())


def as_returned(record: LeaseRecord, now_ns: int) -> Lease:
    """Return a lease in the form for a response."""
    seconds = -((now_ns - record.expires_ns) // NANOSECONDS)  # the remaining time, rounded up
    return Lease(record.id, seconds, record.is_renewable, record.expires_ns)


def as_held(record: LeaseRecord, increment_seconds: int = 0) -> HeldLease:
    """Return a lease in the form for its engine."""
    # "Held" means here that the engine has the lease. It has nothing to do with the token that holds it.
    return HeldLease(
        id=record.id,
        issued_ns=record.issued_ns,
        expires_ns=record.expires_ns,
        data=record.data,
        target=record.target,
        increment_seconds=increment_seconds,
        arrived_ns=record.arrived_ns,
        granted_seconds=record.granted_seconds,
    )


# -- revocation --


def revoke(view: StateView, record: LeaseRecord) -> None:
    """Revoke a lease: a job revokes its secret as soon as possible."""
    if record.is_revoking:
        return
    leases = leases_of(view)
    # `remove` deletes the record and takes the lease out of the schedule of expiries. `keep` then stores only the record
    # again, which stays until the job has revoked the secret.
    leases.remove(record.id)
    revoking = msgspec.structs.replace(record, is_revoking=True, expires_ns=min(record.expires_ns, view.now_ns))
    leases.keep(revoking)
    _detach_from_token(view, record)
    Jobs(view).plan(job_of(record, view.now_ns))
    _emit(view, "lease/expired" if record.expires_ns <= view.now_ns else "lease/revoked", revoking)


def job_of(record: LeaseRecord, due_ns: int = 0) -> Job:
    """Return the job that revokes a lease's secret."""
    return Job(JobKind.LEASE, record.id, record.mount_uuid, due_ns, record.target)


def forget(view: StateView, record: LeaseRecord) -> None:
    """Remove a lease and its job, even if its secret was not revoked."""
    leases_of(view).remove(record.id)
    _detach_from_token(view, record)
    Jobs(view).remove(job_of(record))
    if not record.is_revoking:
        _emit(view, "lease/revoked", msgspec.structs.replace(record, expires_ns=min(record.expires_ns, view.now_ns)))


def revoke_held(view: StateView, token: str, limit: int) -> int:
    """Revoke at most `limit` leases of the revoked token with this name; return their number."""
    held = view.area(AREA_HELD)
    names, _ = held.directory.list_piece(token, limit=limit)
    for name in names:
        lease_id = (held.get(f"{token}/{name}") or b"").decode()
        lease_view = view.view_of_id(lease_id)  # None if the lease's namespace is gone
        if lease_view is not None and lease_view.is_sealed:  # The lease is revoked once its namespace is unsealed.
            postpone(lease_view, lease_id)
        elif lease_view is not None and (record := leases_of(lease_view).lookup(lease_id)) is not None:
            revoke(lease_view, record)
        held.delete(f"{token}/{name}")
    return len(names)


def holds_leases(view: StateView, token: str) -> bool:
    return view.area(AREA_HELD).exists(f"{token}/")


def roll_back_pending(view: StateView, names: Iterable[str], *, has_ended: bool = False) -> list[Job]:
    """Schedule the rollback of pending leases that will never be returned; return the jobs.

    Args:
        view: in a transaction that writes.
        names: the last parts of the leases' ids; active leases are ignored.
        has_ended: whether their request has just ended, so that `SETTLE_SECONDS` count from now. Otherwise they count from
            the request's deadline, because a request on a former leader may run until then.
    """
    pending = view.root.area(AREA_PENDING_LEASES)
    planned: list[Job] = []
    for name in names:
        record = pending.get(name, LeaseRecord)
        if record is not None:
            pending.delete(name)
            if has_ended:
                record = msgspec.structs.replace(record, settles_ns=settles_after(view.now_ns))
            planned.append(plan_rollback(view, record))
    return planned


def plan_rollback(view: StateView, pending: LeaseRecord) -> Job:
    """Schedule the revocation of a pending lease. Its record is no longer stored anywhere else, so the job contains it."""
    data = msgspec.msgpack.encode(pending)
    job = Job(JobKind.PENDING, pending.id, pending.mount_uuid, view.now_ns, pending.target, data=data)
    Jobs(view).plan(job)
    return job


def pending_in(job: Job) -> LeaseRecord:
    """Return the lease of a job from `plan_rollback`."""
    return msgspec.msgpack.decode(job.data, type=LeaseRecord)


def renewed(lease: HeldLease, mount: MountInfo, options: LeaseOptions, now_ns: int) -> Lifetime:
    """Return the new lifetime of a lease after a renewal.

    Raises:
        InvalidRequest: it has reached its maximum age.
    """
    parameters = _parameters(options, lease.granted_seconds)
    increment = lease.increment_seconds
    return lifetime(parameters, mount, created_ns=lease.issued_ns, now_ns=now_ns, increment_seconds=increment)


def _detach_from_token(view: StateView, record: LeaseRecord) -> None:
    if record.token:
        _held(view, record).delete(f"{record.token}/{last_part(record.id)}")


def _held(view: StateView, record: LeaseRecord) -> Records:
    # `view` has the lease's namespace. The token's is the same or an ancestor, so the root namespace needs no lookup.
    token_view = view.above(namespace_id_in(record.token)) if view.namespace.id else view
    return token_view.area(AREA_HELD)


def last_part(lease_id: str) -> str:
    """Return the unique part of a lease id: its random end."""
    return lease_id.rpartition("/")[2]
