"""sys/quotas: rate limits, their common settings, and lease-count quotas.

How they work: `core/quotas/rate_limits.py` and `core/quotas/lease_counts.py`. Source: Vault's API pages
"sys/quotas/rate-limit", "sys/quotas/config" and "sys/quotas/lease-count"; the first two recorded from a real server.
"""

import math
from contextlib import suppress
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import normal_scope
from conclave.core.leases.store import leases_of
from conclave.core.quotas.lease_counts import LeaseQuota
from conclave.core.quotas.rate_limits import RateLimit, RateLimitTable
from conclave.core.quotas.scopes import is_inheritable
from conclave.core.routing.locations import Location
from conclave.core.state.cluster_settings import QuotaSettings, Settings
from conclave.core.state.encoded_names import read_encoded_page
from conclave.core.state.view import AREA_QUOTAS, AREA_SETTINGS
from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value
from conclave.sdk.engine import Later, Response, operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.marks import DURATION_TEXT, HIDDEN, common, normalized, refers_to
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_keys
from conclave.sdk.records import Records

RATE_MAX: Final = 1e9
"""More requests in an interval than any client can send."""
INTERVAL_SECONDS_MAX: Final = 366 * 24 * 3600
LEASES_MAX: Final = 2**53
TEXT_BYTES_MAX: Final = 1024
"""Limit of the name, the path and the role of a lease-count quota."""
_OTHER_GROUPINGS: Final = frozenset({"none", "entity_then_ip", "entity_then_none"})
_PATH: Final = Meta(
    description="A namespace, a mount, a path in one, or a prefix that ends in `*`; empty: all requests. A write without "
    "this field keeps the stored values of all omitted fields."
)
# This mark is for the policies that restrict the field `path`; the handler gets the value as it was sent. A rule that denies
# `secret` also denies `secret/`. But each must be allowed by itself, because they are the same quota only for a mount or a
# namespace.
_SCOPE: Final = normalized(
    lambda path: path.lstrip("/") if path.endswith("*") else f"{path.strip('/')}/", only_denies=True
)
_INHERITABLE: Final = Meta(
    description="Whether a namespace's quota also applies in the namespaces below it; by default only if "
    "`path` is empty."
)
_ROLE: Final = Meta(description="A role of the auth method at `path`: the quota applies only to logins with this role.")


class QuotaConfig(Struct):
    """Settings of all rate limits; a field that is not sent gets its default."""

    enable_rate_limit_audit_logging: Annotated[bool, Meta(description="Whether rejected requests are audited.")] = False
    enable_rate_limit_response_headers: Annotated[
        bool, Meta(description="Whether responses show how many requests are left.")
    ] = False
    rate_limit_exempt_paths: Annotated[
        list[str] | None,
        Meta(
            description="Paths without a limit; a last `/` or `*` makes a prefix. By default, `sys/health` and the "
            "paths for unsealing and for a new root token."
        ),
    ] = None
    absolute_rate_limit_exempt_paths: Annotated[
        list[str] | None,
        Meta(
            description="Paths without a limit, including their namespace. Those of `rate_limit_exempt_paths` apply "
            "within every namespace."
        ),
    ] = None


@common("rate", "interval", "path", "block_interval")
class RateLimitWrite(Struct):
    """A limit to create or replace."""

    rate: Annotated[float, Meta(description="Required. How many requests an address may send within the interval.")] = (
        0.0
    )
    path: Annotated[str, _PATH, refers_to("mounts", is_checked=False), _SCOPE] = ""
    interval: Annotated[str, Meta(description="The period of `rate`; `1s` by default."), DURATION_TEXT] = ""
    block_interval: Annotated[
        str, Meta(description="How long a client is rejected after exceeding the rate."), DURATION_TEXT
    ] = ""
    type: Annotated[str, Meta(description="`rate-limit` by default; no other value is valid.")] = ""
    role: Annotated[str, _ROLE, normalized(str.lower)] = ""
    inheritable: Annotated[bool | None, _INHERITABLE] = None
    group_by: Annotated[str, Meta(description="Requests are only counted by client address; `ip` by default.")] = ""
    secondary_rate: Annotated[float, Meta(description="Must be 0: requests are not counted by entity."), HIDDEN] = 0.0


@common("max_leases", "path")
class LeaseQuotaWrite(Struct):
    """A lease-count quota to create or replace."""

    max_leases: Annotated[int, Meta(description="Required. The highest number of live leases.")] = 0
    path: Annotated[str, _PATH, refers_to("mounts", is_checked=False), _SCOPE] = ""
    role: Annotated[str, _ROLE, normalized(str.lower)] = ""
    type: Annotated[str, Meta(description="`lease-count` by default; no other value is valid.")] = ""
    inheritable: Annotated[bool | None, _INHERITABLE] = None


class QuotaOperations:
    """The quotas' part of `sys/`."""

    @operation("quotas/config", read=True)
    @hints(title="Quota settings")
    def read_quota_config(self, ctx: RequestContext) -> Response:
        """Show the configuration of all rate limits."""
        settings = Settings(ctx.view.area(AREA_SETTINGS)).quotas
        return Response(
            {
                "absolute_rate_limit_exempt_paths": settings.absolute_exempt_paths or None,
                "enable_rate_limit_audit_logging": settings.is_rejection_audited,
                "enable_rate_limit_response_headers": settings.has_response_headers,
                "rate_limit_exempt_paths": settings.exempt_paths,
            }
        )

    # With `applies_locally`, a standby applies a write before it responds. So it uses the new settings for the next request.
    @operation("quotas/config", update=QuotaConfig, applies_locally=True)
    def write_quota_config(self, ctx: RequestContext, body: QuotaConfig) -> Response:
        """Replace the configuration of all rate limits."""
        exempt = QuotaSettings().exempt_paths if body.rate_limit_exempt_paths is None else body.rate_limit_exempt_paths
        Settings(ctx.view.area(AREA_SETTINGS)).quotas = QuotaSettings(
            is_rejection_audited=body.enable_rate_limit_audit_logging,
            has_response_headers=body.enable_rate_limit_response_headers,
            exempt_paths=_exempt_paths("rate_limit_exempt_paths", exempt),
            absolute_exempt_paths=_exempt_paths(
                "absolute_rate_limit_exempt_paths", body.absolute_rate_limit_exempt_paths or []
            ),
        )
        return Response()

    @operation("quotas/rate-limit", list=Page)
    @hints(title="Rate limits")
    def list_rate_limits(self, ctx: RequestContext, body: Page) -> Later:
        """List the names of all rate limits."""
        return _list(_table(ctx).storage, body)

    @operation("quotas/rate-limit/{name}", read=True)
    def read_rate_limit(self, ctx: RequestContext, name: str) -> Response:
        """Show a rate limit."""
        limit = _table(ctx).at(name)
        if limit is None:
            raise NotFound
        described = _describe(limit)
        _, within_namespace = ctx.view.namespaces.descend(ctx.view.namespace, limit.path)
        is_of_namespace = limit.path and not within_namespace
        # Only OpenBao has limits of whole namespaces, and Terraform's state of such a limit lacks `group_by`. So the response
        # matches that state, unless the field was written.
        if is_of_namespace and not limit.group_by:
            del described["group_by"]
        return Response(described)

    @operation("quotas/rate-limit/{name}", update=RateLimitWrite, applies_locally=True)
    def write_rate_limit(self, ctx: RequestContext, name: str, body: RateLimitWrite) -> Response:
        """Create or replace a rate limit; its count starts again."""
        if not 0 < body.rate <= RATE_MAX or not math.isfinite(body.rate):
            raise InvalidRequest("'rate' is invalid")
        if body.type not in ("", "rate-limit"):
            raise InvalidRequest(f'quota type "{body.type}" is not rate-limit')
        _check_grouping(body)
        if before := _table(ctx).at(name):
            intervals = {"interval": str(before.interval_seconds), "block_interval": str(before.block_interval_seconds)}
            body = _completed(ctx, body, before, **intervals)
        path = _checked_path(ctx, body)
        interval_seconds = _interval("interval", body.interval)
        limit = RateLimit(
            name=name,
            path=path,
            rate=body.rate,
            interval_seconds=interval_seconds or 1,
            block_interval_seconds=_interval("block_interval", body.block_interval),
            role=_checked_role(ctx, path, body.role),
            inheritable=body.inheritable,
            group_by=body.group_by,
        )
        _table(ctx).put(limit)
        return Response()

    @operation("quotas/rate-limit/{name}", delete=True, applies_locally=True)
    def delete_rate_limit(self, ctx: RequestContext, name: str) -> Response:
        """Remove a rate limit."""
        _table(ctx).remove(name)
        return Response()

    @operation("quotas/lease-count", list=Page)
    @hints(title="Lease quotas")
    def list_lease_quotas(self, ctx: RequestContext, body: Page) -> Response | Later:
        """List the names of all lease-count quotas."""
        quotas = leases_of(ctx.view).quotas
        if table := quotas.table:
            return _list(table.storage, body)
        # There is no table without quotas, or while they are still in the single record of release 0.3.0.
        return list_keys((quota.name for quota in quotas.all()), body)

    @operation("quotas/lease-count/{name}", read=True)
    def read_lease_quota(self, ctx: RequestContext, name: str) -> Response:
        """Show a lease-count quota; `counter` is the number of its leases."""
        quotas = leases_of(ctx.view).quotas
        quota = quotas.at(name)
        if quota is None:
            raise NotFound
        if quotas.cursor is not None:  # the position of the count that follows a change of quotas
            ctx.warn("Existing leases are still being counted; the counter may be too low.")
        more = {"counter": quotas.count(quota), "inheritable": is_inheritable(quota), "type": "lease-count"}
        return Response(structs.asdict(quota) | more)

    @operation("quotas/lease-count/{name}", update=LeaseQuotaWrite, applies_locally=True)
    def write_lease_quota(self, ctx: RequestContext, name: str, body: LeaseQuotaWrite) -> Response:
        """Create or replace a lease-count quota; existing leases count towards `max_leases`."""
        if not 0 < body.max_leases <= LEASES_MAX:
            raise InvalidRequest("'max_leases' is invalid")
        if body.type not in ("", "lease-count"):
            raise InvalidRequest(f'quota type "{body.type}" is not lease-count')
        if any(len(text.encode()) > TEXT_BYTES_MAX for text in (name, body.path, body.role)):
            raise InvalidRequest(f"the name, path and role of a quota can have {TEXT_BYTES_MAX} bytes each")
        leases = leases_of(ctx.view)
        if before := leases.quotas.at(name):
            body = _completed(ctx, body, before)
        path = _checked_path(ctx, body)
        quota = LeaseQuota(
            name=name,
            path=normal_scope(ctx.view, path),
            role=_checked_role(ctx, path, body.role),
            max_leases=body.max_leases,
            inheritable=body.inheritable,
        )
        # Release 0.3.0 kept all quotas in one record, and the first `put` moves them to the table. On that occasion, their
        # paths get the normal spelling, which the paths of leases have.
        if not leases.quotas.table:
            for older in leases.quotas.all():
                normal = normal_scope(ctx.view, older.path)
                if normal != older.path:
                    with suppress(InvalidRequest):  # Another quota has that path.
                        leases.quotas.put(structs.replace(older, path=normal))
        leases.quotas.put(quota)
        leases.count_step()  # If the leases must be counted again, this does the first part, and the leader does the rest.
        return Response()

    @operation("quotas/lease-count/{name}", delete=True, applies_locally=True)
    def delete_lease_quota(self, ctx: RequestContext, name: str) -> Response:
        """Remove a lease-count quota."""
        leases = leases_of(ctx.view)
        leases.quotas.remove(name)
        leases.count_step()
        return Response()


async def _list(storage: Records, page: Page) -> Response:
    names = await read_encoded_page(storage, page, read=bool)  # Only the names are needed, so `read` reads no record.
    return list_keys(names, Page())  # They are one page already.


def _completed[B: (RateLimitWrite, LeaseQuotaWrite)](
    ctx: RequestContext, body: B, before: RateLimit | LeaseQuota, **more: str
) -> B:
    """If a write lacks `path`, fill its omitted fields with the stored values; `more` has those of further fields.

    Otherwise, a new `rate` alone would turn the quota of one mount into a limit for the whole cluster. A write with `path`
    replaces the quota, because Terraform's provider removes a setting by leaving it out.
    """
    sent = {name for name, value in ctx.request.parameters().items() if value is not None}
    if "path" in sent:
        return body
    stored = {"path": before.path, "role": before.role, "inheritable": before.inheritable, **more}
    return structs.replace(body, **{name: value for name, value in stored.items() if name not in sent})


def _exempt_paths(name: str, given: list[str]) -> list[str]:
    paths = [path.lstrip("/") for path in given]
    if not all(paths):
        raise InvalidRequest(f"'{name}' has an entry without a path")
    return paths


def _check_grouping(body: RateLimitWrite) -> None:
    if body.group_by in _OTHER_GROUPINGS:
        raise InvalidRequest(f'grouping mode "{body.group_by}" is not supported: requests are counted by "ip" only')
    if body.group_by not in ("", "ip"):
        raise InvalidRequest(f'invalid grouping mode "{body.group_by}"')
    if body.secondary_rate:
        raise InvalidRequest("secondary rate is only valid when using entity-based grouping")


def _checked_role(ctx: RequestContext, path: str, role: str) -> str:
    role = clean_value(role).lower()
    if not role:
        return ""
    location = _locate(ctx, path)
    mount = location.mount
    if mount is None or not mount.is_auth or not ctx.view.methods.require(mount.engine_key).has_roles:
        raise InvalidRequest(f'Mount path "{path}" does not support use with role-based quotas')
    if location.path != mount.path:
        raise InvalidRequest("a quota cannot have both a role and a path within the mount")
    return role


def _table(ctx: RequestContext) -> RateLimitTable:
    return RateLimitTable(ctx.view.area(AREA_QUOTAS))


def _locate(ctx: RequestContext, path: str) -> Location:
    namespace, within = ctx.view.namespaces.descend(ctx.view.namespace, path)
    return ctx.view.within(namespace).router.locate(within, namespace)


def _checked_path(ctx: RequestContext, body: RateLimitWrite | LeaseQuotaWrite) -> str:
    """Return the path of a quota as it is stored. That of a whole namespace or mount gets a slash at its end."""
    path = body.path.lstrip("/")
    # `descend` splits off the namespace: "team/secret/" gives the namespace "team/", and "secret/" within it.
    namespace, within = ctx.view.namespaces.descend(ctx.view.namespace, path.removesuffix("/") + "/")
    if not path or not within:  # The quota is for all requests, or for a whole namespace.
        return namespace.path
    mount = _locate(ctx, path.rstrip("*")).mount
    if mount is None:
        raise InvalidRequest(f'invalid mount path "{path}"')
    if body.inheritable:
        ctx.advise("'inheritable' has no effect: only the quota of a namespace is inherited")
    is_whole_mount = within == mount.path
    return namespace.path + within if is_whole_mount else path


def _interval(name: str, given: str) -> int:
    try:
        seconds = parse_seconds(given) if given else 0
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    if not 0 <= seconds <= INTERVAL_SECONDS_MAX:
        raise InvalidRequest(f"'{name}' is invalid")
    return seconds


def _describe(limit: RateLimit) -> dict[str, Any]:
    return {
        "block_interval": limit.block_interval_seconds,
        "group_by": "ip",
        "inheritable": is_inheritable(limit),
        "interval": limit.interval_seconds,
        "name": limit.name,
        "path": limit.path,
        "rate": int(limit.rate) if limit.rate == int(limit.rate) else limit.rate,
        "role": limit.role,
        "secondary_rate": 0,
        "type": "rate-limit",
    }
