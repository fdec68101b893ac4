"""sys/leases: look up, list, renew and revoke leases.

Leases of tokens are revoked here, and renewed through `auth/token/`. Those of secrets are renewed and revoked by their engine
(`core/leases/secret_leases.py`). With `sync`, the default, the response waits until the secret is revoked or that has failed;
a failed revocation is retried automatically.

Revoking by prefix invalidates tokens at once, however many there are. Renewal and revocation also have their older paths,
without `leases/`.

A *job* is the stored task of revoking a secret in its external system (`core/leases/jobs.py`). A lease is *irrevocable* while
its job keeps failing. A forced revocation *forgets* such a lease: it deletes the record, although the secret may stay valid.

Source: Vault's API page "sys/leases"; messages and JSON recorded from a real server.
"""

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.background.job_runner import NOT_WRITTEN, JobRunner, LacksPlugin, Patience, Paused
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import target_at
from conclave.core.leases import secret_leases
from conclave.core.leases.jobs import Job, Jobs
from conclave.core.leases.revocation import forget_pending, lookup_lease, revoke_lease, revoke_prefix
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of
from conclave.core.policy.targets import as_target
from conclave.core.request.pipeline import NO_RESPONSE
from conclave.core.state.view import AREA_LEASES
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import redacted
from conclave.formats.text import clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Later, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable, unsupported_path
from conclave.sdk.fields.marks import in_path, normalized
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_names
from conclave.sdk.registry import NotLoaded

IRREVOCABLE_MAX: Final = 10_000
"""Limit of the irrevocable leases that are listed and counted."""
PREFIX_SECONDS_MAX: Final = 45.0
"""How long a revocation by prefix delays its response. Vault's clients give up after a minute."""
FORCE_SECONDS_MAX: Final = 5
"""How long a forced revocation waits for an external system that does not respond, before it forgets the leases."""
_WORKS: Final = Works.IN_NAMESPACES | Works.IN_DELETED_NAMESPACES
"""All routes here also work in a namespace that is being deleted.

Operators of the namespaces above it must be able to see the leases that delay the deletion, and to force their revocation.
"""


class WhichLease(Struct):
    lease_id: Annotated[
        str,
        Meta(description="The lease's id; required, except on routes with `{url_lease_id}`."),
        in_path("url_lease_id"),
        normalized(clean_value),
    ] = ""


class RevokeLease(WhichLease):
    sync: Annotated[bool, Meta(description="Whether to wait until the secret is revoked.")] = True


class RenewLease(WhichLease):
    """A lease, and for how long."""

    increment: Annotated[
        Seconds, Meta(description="The requested TTL, from now; the role's or mount's by default.")
    ] = 0


class RevokePrefix(Struct):
    """How to revoke leases."""

    sync: Annotated[
        bool, Meta(description="Whether to wait until the secrets are revoked; `revoke-force` always waits.")
    ] = True


class Count(Struct):
    """Which leases to count."""

    type: Annotated[str, Meta(description="Required. Only `irrevocable`: leases whose revocation keeps failing.")] = ""


@dataclass
class LeaseOperations:
    """The leases' part of `sys/`."""

    jobs: JobRunner
    # The generated pages of the web interface do not offer the paths that start like these.
    unlisted = ("leases", "renew", "revoke")

    # With `writes=False`, this update need not run on the leader.
    @operation("leases/lookup", update=WhichLease, writes=False, works=_WORKS)
    def lookup_lease(self, ctx: RequestContext, body: WhichLease) -> Response:
        """Describe a lease."""
        lease = lookup_lease(ctx.view, _required(body.lease_id))
        if lease is None:
            raise InvalidRequest("invalid lease")
        return Response(_describe(ctx, lease))

    @operation("leases/lookup", list=Page, sudo=True, works=_WORKS)
    @operation("leases/lookup/{prefix...}", list=Page, sudo=True, works=_WORKS)
    def list_leases(self, ctx: RequestContext, body: Page, prefix: str = "") -> Response | Later:
        """List the leases and prefixes directly below a prefix."""
        return list_names(ctx.view.area(AREA_LEASES), prefix, body)

    @operation("leases/renew", update=RenewLease, calls_outside=True, works=_WORKS)
    @operation("renew", update=RenewLease, calls_outside=True, works=_WORKS)
    async def renew_lease(self, ctx: RequestContext, body: RenewLease) -> Step:
        """Renew a lease."""
        return await self._renew(ctx, _required(body.lease_id), body.increment)

    @operation("leases/renew/{url_lease_id...}", update=RenewLease, calls_outside=True, works=_WORKS)
    @operation("renew/{url_lease_id...}", update=RenewLease, calls_outside=True, works=_WORKS)
    async def renew_named_lease(self, ctx: RequestContext, url_lease_id: str, body: RenewLease) -> Step:
        """Renew the lease in the path."""
        return await self._renew(ctx, _named(url_lease_id, body), body.increment)

    async def _renew(self, ctx: RequestContext, lease_id: str, increment_seconds: int) -> Step:
        lease = _renewable(ctx, lease_id)
        await self.jobs.load_engine(lease.mount_uuid, ctx.view)
        context = self.jobs.context_of(lease.mount_uuid, ctx.view)
        held = secret_leases.as_held(lease, increment_seconds)
        try:
            renewed = await context.engine.extend_lease(context, held)
        except OSError as error:
            raise Unavailable(str(error) or NO_RESPONSE) from None

        def keep(step: RequestContext) -> Response:
            # The lease is checked again, because it may have ended while the engine renewed it.
            secret_leases.renew(step.view, _renewable(step, lease_id), renewed, context.now_ns)
            return Response(lease=renewed, warnings=context.warnings)

        return keep  # type: ignore[return-value]  # built-in engines get a larger context

    @operation("leases/revoke", update=RevokeLease, calls_outside=True, works=_WORKS)
    @operation("revoke", update=RevokeLease, calls_outside=True, works=_WORKS)
    def revoke_lease(self, ctx: RequestContext, body: RevokeLease) -> Response | Later:
        """Revoke a lease."""
        return self._revoke(ctx, _required(body.lease_id), is_awaited=body.sync)

    @operation("leases/revoke/{url_lease_id...}", update=RevokeLease, calls_outside=True, works=_WORKS)
    @operation("revoke/{url_lease_id...}", update=RevokeLease, calls_outside=True, works=_WORKS)
    def revoke_named_lease(self, ctx: RequestContext, url_lease_id: str, body: RevokeLease) -> Response | Later:
        """Revoke the lease in the path."""
        return self._revoke(ctx, _named(url_lease_id, body), is_awaited=body.sync)

    def _revoke(self, ctx: RequestContext, lease_id: str, *, is_awaited: bool) -> Response | Later:
        lease = leases_of(ctx.view).lookup(lease_id)  # also that of an expired token, which may still have accounts
        if lease is None:
            return Response()
        if lease.kind is LeaseKind.SECRET and is_awaited:
            return self._revoke_now(ctx, lease)
        revoke_lease(ctx.view, lease)
        ctx.advise_if_revocations_wait()
        # 202 means that the secret's revocation is still to come; 0 is the usual status.
        return Response(status=202 if lease.kind is LeaseKind.SECRET else 0)

    async def _revoke_now(self, ctx: RequestContext, lease: LeaseRecord) -> Response:
        def revoke(step: RequestContext) -> Response:
            revoke_lease(step.view, lookup_lease(step.view, lease.id) or lease)
            return Response()

        await ctx.atomically(revoke)  # type: ignore[arg-type]  # built-in engines get a larger context
        # That step has stored the job. `finish` runs it now, and returns the reason of a failure, or "".
        error = await self.jobs.finish(secret_leases.job_of(lease))
        # `NOT_WRITTEN` is no failure of the external system: the job could not write to the log, and is retried.
        if error == NOT_WRITTEN:
            raise Unavailable(error)
        if error:
            raise _not_revoked(ctx, error)
        return Response()

    @operation("leases/revoke-prefix/{prefix...}", update=RevokePrefix, sudo=True, calls_outside=True, works=_WORKS)
    @operation("revoke-prefix/{prefix...}", update=RevokePrefix, sudo=True, calls_outside=True, works=_WORKS)
    @hints(wipes=True)
    def revoke_prefix(self, ctx: RequestContext, prefix: str, body: RevokePrefix) -> Response | Later:
        """Revoke all leases below a prefix."""
        prefixes = _spellings(ctx, prefix)
        has_secrets = _has_secrets(ctx, prefixes)
        if has_secrets and body.sync:
            return self._revoke_all_now(ctx, prefixes)
        _revoke_below(prefixes, ctx)
        ctx.advise_if_revocations_wait()
        return Response(status=202 if has_secrets else 0)

    async def _revoke_all_now(self, ctx: RequestContext, prefixes: set[str]) -> Response:
        await ctx.atomically(partial(_revoke_below, prefixes))
        jobs = self.jobs
        namespace_id = ctx.view.namespace.id
        try:
            async with asyncio.timeout(_prefix_seconds(ctx)):
                results = [await jobs.finish_below(namespace_id, each, ctx.now_ns) for each in prefixes]
        except TimeoutError:
            ctx.advise_if_revocations_wait()
            return Response(status=202, warnings=["There are many leases; their revocation goes on."])
        for failed, count in results:
            if failed:
                lease_id, error = failed[0]
                raise _not_revoked(ctx, error, f'failed to revoke "{lease_id}" ({len(failed)} / {count}): ')
        return Response()

    @operation("leases/revoke-force/{prefix...}", update=RevokePrefix, sudo=True, calls_outside=True, works=_WORKS)
    @operation("revoke-force/{prefix...}", update=RevokePrefix, sudo=True, calls_outside=True, works=_WORKS)
    @hints(wipes=True)
    def force_revocation(self, ctx: RequestContext, prefix: str, body: RevokePrefix) -> Response | Later:
        """Revoke all leases below a prefix, even if their engines cannot revoke the secrets."""
        del body
        prefixes = _spellings(ctx, prefix)
        if _has_secrets(ctx, prefixes):
            return self._try_then_force(ctx, prefixes)
        ctx.advise_if_revocations_wait()  # Tokens can have leases.
        _advise_of_forgotten(ctx, _force_rest(prefixes, ctx))
        return Response()

    async def _try_then_force(self, ctx: RequestContext, prefixes: set[str]) -> Response:
        """Try to revoke each lease, and forget those that fail."""
        jobs = self.jobs
        namespace_id = ctx.view.namespace.id
        seconds = _prefix_seconds(ctx)
        # If no revocation of a batch ends for this long, the unfinished ones count as failed, and so are forgotten.
        patience = Patience(min(FORCE_SECONDS_MAX, seconds / 3))
        forgotten: list[str] = []

        def require_no_doubt() -> None:
            # A primary that may have been replaced is "in doubt", and leaves external systems alone. It would forget the
            # accounts without any attempt, so `InDoubt` ends the request. A copy of the cluster, which runs with
            # `pause_jobs` and raises `Paused`, may forget them.
            with contextlib.suppress(Paused):
                jobs.require_unpaused()

        def forget(failed: list[tuple[str, str]], step: RequestContext) -> None:
            require_no_doubt()
            for lease_id, error in failed:
                # After `NOT_WRITTEN`, the external system has not failed, so the lease stays, and its job is retried.
                if error != NOT_WRITTEN and (lease := leases_of(step.view).lookup(lease_id)):
                    secret_leases.forget(step.view, lease)
                    forgotten.append(lease_id)

        require_no_doubt()
        await ctx.atomically(partial(_revoke_below, prefixes))
        try:
            async with asyncio.timeout(seconds):
                for prefix in prefixes:
                    while True:  # `finish_below` stops at the first batch with failures.
                        failed, _ = await jobs.finish_below(namespace_id, prefix, ctx.now_ns, patience)
                        if not failed:
                            break
                        await ctx.atomically(partial(forget, failed))
        except TimeoutError:
            _advise_of_forgotten(ctx, len(forgotten))
            return Response(status=202, warnings=["Leases remain; their revocation goes on. Repeat to force it."])
        dropped_count = await ctx.atomically(partial(_force_rest, prefixes))
        _advise_of_forgotten(ctx, len(forgotten) + dropped_count)
        return Response()

    @operation("leases/count", read=Count, works=_WORKS)
    def count_leases(self, ctx: RequestContext, body: Count) -> Response:
        """Count the irrevocable leases, by mount."""
        failing = _irrevocable(ctx, body)
        mounts = self.jobs.mounts(ctx.view)
        accessors = [mounts[job.mount_uuid].accessor for job in failing if job.mount_uuid in mounts]
        return Response({"counts": dict(Counter(accessors)), "lease_count": len(failing)})

    @operation("leases", read=Count, sudo=True, works=_WORKS)
    def irrevocable_leases(self, ctx: RequestContext, body: Count) -> Response:
        """List the irrevocable leases, with their errors. Their revocation is still retried."""
        failing = _irrevocable(ctx, body)
        leases = [{"lease_id": job.name, "error": redacted(job.error)} for job in failing]
        return Response({"lease_count": len(leases), "leases": sorted(leases, key=lambda each: each["lease_id"])})

    @operation("leases/tidy", update=True, writes=False, works=_WORKS)
    def tidy(self, ctx: RequestContext) -> Response:
        """Do nothing: expired leases are removed automatically."""
        del ctx
        return Response(status=202, warnings=["Expired leases are removed continuously; nothing was left."])


def _not_revoked(ctx: RequestContext, reason: str, start: str = "") -> InvalidRequest | NotLoaded:
    message = f"{start}failed to revoke entry: {reason}"
    if isinstance(reason, LacksPlugin):  # a subclass of `str`, for a job whose plugin this node cannot use
        return NotLoaded(message).for_client(is_forwarded=bool(ctx.request.forwarded_by))
    return InvalidRequest(message)


def _spellings(ctx: RequestContext, prefix: str) -> set[str]:
    """Return a prefix in its normal spelling, and as it was typed: earlier releases created leases with such ids."""
    if not (prefix := prefix.strip("/")):
        raise unsupported_path()
    return {prefix, as_target(target_at(ctx.view, prefix)).path}


def _prefix_seconds(ctx: RequestContext) -> float:
    return min(PREFIX_SECONDS_MAX, ctx.request.seconds_max / 2)


def _has_secrets(ctx: RequestContext, prefixes: set[str]) -> bool:
    return any(leases_of(ctx.view).secrets(prefix, until_ns=ctx.now_ns, limit=1) for prefix in prefixes)


def _revoke_below(prefixes: set[str], ctx: RequestContext) -> None:
    for prefix in prefixes:
        revoke_prefix(ctx.view, prefix)


def _force_rest(prefixes: set[str], ctx: RequestContext) -> int:
    """Do the last step of a forced revocation, and return the number of pending leases that it forgets.

    Leases whose revocation has not been tried yet are revoked as usual, and not forgotten. A *pending* lease is one whose
    request has not succeeded. Its rollback, the job that would remove its secret, is dropped; it counts if it was unfinished.
    """
    _revoke_below(prefixes, ctx)
    return sum(forget_pending(ctx.view, prefix.rstrip("/") + "/") for prefix in prefixes)


def _advise_of_forgotten(ctx: RequestContext, forgotten: int) -> None:
    if forgotten:
        ctx.advise(f"Leases forgotten without being revoked: {forgotten}. Their secrets may still be valid.")


def _named(in_url: str, body: WhichLease) -> str:
    """Return the lease in a request's path. Policies have judged that one, so the body cannot name another."""
    if in_url and clean_value(body.lease_id) not in ("", clean_value(in_url)):
        raise InvalidRequest("'lease_id' differs from the lease in the path; send only one of them")
    return _required(in_url or body.lease_id)


def _required(given: str) -> str:
    lease_id = clean_value(given)
    if not lease_id:
        raise InvalidRequest("lease_id must be specified")
    return lease_id


def _irrevocable(ctx: RequestContext, body: Count) -> list[Job]:
    """Return the leases whose revocation keeps failing; no other kind can be counted, as in Vault."""
    if body.type != "irrevocable":
        raise NotFound
    return Jobs(ctx.view).failing(IRREVOCABLE_MAX)


def _describe(ctx: RequestContext, lease: LeaseRecord) -> dict[str, Any]:
    end_ns = lease.end_ns(ctx.view)
    described = {
        "expire_time": rfc3339(ctx.to_wall(end_ns, ctx.now_ns)) if end_ns else None,
        "id": lease.id,
        "issue_time": rfc3339(ctx.to_wall(lease.issued_ns, lease.arrived_ns)),
        "last_renewal": rfc3339(ctx.to_wall(lease.renewed_ns, lease.arrived_ns)) if lease.renewed_ns else None,
        "path": lease.path,
        "renewable": lease.is_renewable and not lease.is_revoking,
        "ttl": max(0, end_ns - ctx.now_ns) // NANOSECONDS,
    }
    if ctx.view.namespace.id:
        described["namespace_path"] = ctx.view.namespace.path
    job = Jobs(ctx.view).at(secret_leases.job_of(lease).path) if lease.is_revoking else None
    if job is not None and job.error:
        described["revoke_error"] = redacted(job.error)
    return described


def _renewable(ctx: RequestContext, lease_id: str) -> LeaseRecord:
    """Return the lease of a secret that can be renewed.

    Raises:
        InvalidRequest: it cannot.
    """
    lease = lookup_lease(ctx.view, lease_id)
    if lease is None:
        raise InvalidRequest("lease not found")
    if lease.kind is LeaseKind.TOKEN:
        raise InvalidRequest("tokens cannot be renewed through this endpoint")
    if lease.is_revoking or lease.end_ns(ctx.view) <= ctx.now_ns:
        raise InvalidRequest("lease expired")
    if not lease.is_renewable:
        raise InvalidRequest("lease is not renewable")
    return lease
