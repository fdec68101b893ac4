"""sys/internal/counters/activity and …/config: the number of clients by month, namespace and auth method.

A *client* is an entity, or else all tokens of a namespace with the same policies. `core/request/activity.py` stores one
record for each client and month in which it got or renewed a token. This module counts those records.

A month is an `int` here: 12 times the year, plus 0 for January to 11 for December.

Source: Vault's API page "sys/internal/counters"; JSON recorded from a real server.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Annotated, Any, Final, NamedTuple
lazy import calendar

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.policy.language import parse_time_ns
from conclave.core.request import activity
from conclave.core.request.activity import AREA_ACTIVITY, MONTHS, Activity, ActivityConfig, month_name, month_of
from conclave.core.request.namespace_routing import ONLY_IN_ROOT
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import keeps_omitted, one_of
from conclave.sdk.listing import all_paths

AT_ONCE: Final = 128
"""Records read before yielding to the event loop."""
DISABLED: Final = "Clients are not being counted; write enabled=enable to sys/internal/counters/config."


@keeps_omitted
class Counting(Struct):
    """The settings of counting; missing fields stay unchanged."""

    enabled: Annotated[
        str | None,
        Meta(description="`enable`, `disable` or `default`; counting is off by default."),
        one_of("default", "enable", "disable"),
    ] = None
    retention_months: Annotated[int | None, Meta(description="Past months to keep; `48` by default.")] = None


class Period(Struct):
    """The months of a report."""

    start_time: Annotated[
        str, Meta(description="A time in the first month, in RFC 3339; the oldest month by default.")
    ] = ""
    end_time: Annotated[str, Meta(description="A time in the last month; the current month by default.")] = ""
    limit_namespaces: Annotated[
        int, Meta(description="Show only this many namespaces, those with the most clients; 0: all.")
    ] = 0


class _Place(NamedTuple):
    """What clients are counted by: where they were active, and whether they are entities."""

    namespace_id: str
    namespace_path: str
    mount_path: str
    mount_type: str
    is_entity: bool


class ActivityOperations:
    """The client counts' part of `sys/`."""

    # The web interface does not offer the paths that start like this (`Engine.unlisted`).
    unlisted = ("internal/",)

    @operation("internal/counters/config", read=True, works=Works.IN_NAMESPACES)
    def read_counting(self, ctx: RequestContext) -> Response:
        """Show whether clients are counted."""
        config = activity.read_config(ctx.view)
        return Response(
            {
                "billing_start_timestamp": "0001-01-01T00:00:00Z",
                "enabled": "default-disabled" if config.enabled == "default" else config.enabled,
                "minimum_retention_months": 0,
                "queries_available": ctx.view.root.area(AREA_ACTIVITY).exists(MONTHS),
                "reporting_enabled": False,
                "retention_months": config.retention_months,
            }
        )

    @operation("internal/counters/config", update=Counting, works=Works.IN_NAMESPACES)
    def configure_counting(self, ctx: RequestContext, body: Counting) -> Response:
        """Change whether clients are counted, for the whole cluster. Only in the root namespace."""
        if ctx.view.namespace.id:
            raise InvalidRequest(ONLY_IN_ROOT)
        before = activity.read_config(ctx.view)
        # A read shows "default" as "default-disabled", so that spelling is accepted, too.
        enabled = before.enabled if body.enabled is None else body.enabled.removesuffix("-disabled")
        months = before.retention_months if body.retention_months is None else body.retention_months
        if enabled not in ("default", "enable", "disable"):
            raise InvalidRequest('enabled must be one of "default", "enable", "disable"')
        if months < 0:
            raise InvalidRequest("retention_months must be greater than or equal to 0")
        if months > activity.RETENTION_MONTHS_MAX:
            months = activity.RETENTION_MONTHS_MAX
            ctx.warn(f"retention_months cannot be greater than {months}; capped to {months}.")
        activity.write_config(ctx.view, ActivityConfig(enabled, months))
        return Response()

    # The two reports change nothing. `writes` only makes them run on the leader.
    @operation("internal/counters/activity", read=Period, writes=True, works=Works.IN_NAMESPACES)
    async def report_activity(self, ctx: RequestContext, body: Period) -> Response:
        """Count the distinct clients of some months, in this namespace and those below it."""
        now = month_of(ctx.wall_ns)
        kept = range(now - activity.read_config(ctx.view).retention_months, now + 1)
        area = ctx.view.root.area(AREA_ACTIVITY)
        recorded = [month for month in kept if area.exists(f"{MONTHS}{month_name(month)}/")]
        last = min(_month("end_time", body.end_time, now), now)
        first = _month("start_time", body.start_time, min([*recorded, last]))
        if first > last:
            raise InvalidRequest("start_time is later than end_time")
        total, months = await _count(ctx, [month for month in recorded if first <= month <= last])
        namespaces = _by_namespace(total)
        return Response(
            {
                "by_namespace": namespaces[: body.limit_namespaces] if body.limit_namespaces > 0 else namespaces,
                "end_time": _end_of(last),
                "months": months,
                "start_time": _start_of(first),
                "total": _counts(total),
            }
        )

    @operation("internal/counters/activity/monthly", read=True, writes=True, works=Works.IN_NAMESPACES)
    async def report_month(self, ctx: RequestContext) -> Response:
        """Count the distinct clients of the current month, in this namespace and those below it."""
        total, months = await _count(ctx, [month_of(ctx.wall_ns)])
        return Response({**_counts(total), "by_namespace": _by_namespace(total), "months": months})


def _month(name: str, given: str, default: int) -> int:
    try:
        return month_of(parse_time_ns(given.strip())) if given.strip() else default
    except ValueError, OverflowError:
        raise InvalidRequest(f"{name} must be a time in RFC 3339, or seconds since 1970") from None


def _start_of(month: int) -> str:
    return f"{month_name(month)}-01T00:00:00Z"


def _end_of(month: int) -> str:
    year, months_since_january = divmod(month, 12)
    _, last_day = calendar.monthrange(year, months_since_january + 1)
    return f"{month_name(month)}-{last_day}T23:59:59Z"


async def _count(ctx: RequestContext, months: Iterable[int]) -> tuple[Counter[_Place], list[dict[str, Any]]]:
    """Return the distinct clients by the place of their first activity, and the description of each month."""
    if not activity.read_config(ctx.view).is_enabled:
        ctx.warn(DISABLED)
    area = ctx.view.root.area(AREA_ACTIVITY)
    seen: set[str] = set()  # A record's name is a hash of the client's id, so it is the same in each month.
    total: Counter[_Place] = Counter()
    described = []
    for month in months:
        directory = f"{MONTHS}{month_name(month)}/"
        active: Counter[_Place] = Counter()
        new: Counter[_Place] = Counter()  # the clients that no earlier month of this report has
        async for name in cooperatively(all_paths(area, directory), AT_ONCE):
            found = area.get(directory + name, Activity)
            if found is None or not _is_visible(ctx, found):
                continue
            place = _Place(
                found.namespace_id, found.namespace_path, found.mount_path, found.mount_type, found.is_entity
            )
            active[place] += 1
            if name not in seen:
                seen.add(name)
                new[place] += 1
        total.update(new)
        described.append({"timestamp": _start_of(month), **_describe(active), "new_clients": _describe(new)})
    return total, described


def _is_visible(ctx: RequestContext, found: Activity) -> bool:
    """Whether a client is of the request's namespace or one below; those of deleted ones count for the root namespace."""
    here = ctx.view.namespace
    if not here.id:
        return True
    owner = ctx.view.namespaces.get(found.namespace_id)
    return owner is not None and owner.is_within(here.id)


def _describe(clients: Counter[_Place]) -> dict[str, Any]:
    return {"counts": _counts(clients), "namespaces": _by_namespace(clients)}


def _counts(clients: Counter[_Place]) -> dict[str, int]:
    entities = sum(count for place, count in clients.items() if place.is_entity)
    return {
        "acme_clients": 0,  # ACME accounts get no tokens
        "clients": clients.total(),
        "entity_clients": entities,
        "non_entity_clients": clients.total() - entities,
        "secret_syncs": 0,
    }


def _by_namespace(clients: Counter[_Place]) -> list[dict[str, Any]]:
    return [
        {
            **namespace,
            "counts": _counts(within),
            "mounts": [
                {**mount, "counts": _counts(part)} for mount, part in _split(within, "mount_path", "mount_type")
            ],
        }
        for namespace, within in _split(clients, "namespace_id", "namespace_path")
    ]


def _split(clients: Counter[_Place], *fields: str) -> list[tuple[dict[str, str], Counter[_Place]]]:
    """Return the clients for each value of some fields, the largest group first."""
    groups: dict[tuple[str, ...], Counter[_Place]] = {}
    for place, count in clients.items():
        groups.setdefault(tuple(getattr(place, name) for name in fields), Counter())[place] = count
    ordered = sorted(groups.items(), key=lambda group: (-group[1].total(), group[0]))
    return [(dict(zip(fields, values, strict=True)), group) for values, group in ordered]
