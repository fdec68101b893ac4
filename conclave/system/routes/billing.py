"""sys/billing/overview: the current number of secrets, roles and keys in all namespaces, in the form of Vault's report.

Nothing is billed, and nothing is stored: each request counts, through the engines' own listings. So the report has the
current month only, and lacks Vault's figures about calls and certificates.

Source: the JSON of that report, as recorded from a real server.
"""

import re
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.activity import month_name, month_of
from conclave.core.request.inner_reads import InnerRead
from conclave.core.request.namespace_routing import open_namespaces
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation, Response, operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.marks import ignored
from conclave.sdk.listing import MERGED_AT_ONCE

AT_ONCE: Final = 8
"""Mounts or namespaces counted before yielding to the event loop."""
_MONTH: Final = re.compile(r"\d{4}-(0[1-9]|1[0-2])", re.ASCII)


class _Listing(NamedTuple):
    """A listing of an engine whose names are counted."""

    metric: str  # the report's `metric_name`
    type: str  # the row among that metric's details
    path: str  # within the mount
    operation: Operation = Operation.LIST


_LISTINGS: Final = {
    "kv": [_Listing("static_secrets", "kv", "", Operation.SCAN)],
    "kv-v2": [_Listing("static_secrets", "kv", "metadata", Operation.SCAN)],
    "azure": [_Listing("dynamic_roles", "azure_dynamic", "roles")],
    "consul": [_Listing("dynamic_roles", "consul_dynamic", "roles")],
    "aws": [
        _Listing("dynamic_roles", "aws_dynamic", "roles"),
        _Listing("auto_rotated_roles", "aws_static", "static-roles"),
    ],
    "database": [
        _Listing("dynamic_roles", "database_dynamic", "roles"),
        _Listing("auto_rotated_roles", "database_static", "static-roles"),
    ],
    "kubernetes": [_Listing("dynamic_roles", "kubernetes_dynamic", "roles")],
    "ldap": [
        _Listing("dynamic_roles", "ldap_dynamic", "role"),
        _Listing("auto_rotated_roles", "ldap_static", "static-role"),
    ],
    "nomad": [_Listing("dynamic_roles", "nomad_dynamic", "role")],
    "rabbitmq": [_Listing("dynamic_roles", "rabbitmq_dynamic", "roles")],
    "totp": [_Listing("managed_keys", "totp", "keys")],
}
"""What counts, by `Mount.engine_key`."""


class Months(Struct):
    """The months of a report."""

    start_month: Annotated[str, Meta(description="The first month, as `2026-12`. Only the current month has data.")] = (
        ""
    )
    end_month: Annotated[str, Meta(description="The last month; the current month by default.")] = ""
    refresh_data: Annotated[bool, ignored("each report is counted when it is read")] = False


class BillingOperations:
    """The billing part of `sys/`."""

    unlisted = ("billing/",)  # The web interface does not offer these paths.

    # This read changes nothing. `writes=True` makes it run on the leader.
    @operation("billing/overview", read=Months, writes=True)
    async def billing_overview(self, ctx: RequestContext, body: Months) -> Response:
        """Count the secrets, roles and TOTP keys of all unsealed namespaces."""
        if not all(_MONTH.fullmatch(given) for given in (body.start_month, body.end_month) if given):
            raise InvalidRequest("start_month and end_month have the form YYYY-MM")
        month = month_name(month_of(ctx.wall_ns))
        if not body.start_month <= month <= (body.end_month or month):
            return Response({"months": []})
        # The counts by metric and type. Each starts at 0, so that the report also has the types without a mount.
        counts: dict[str, Counter[str]] = {}
        for listing in chain.from_iterable(_LISTINGS.values()):
            counts.setdefault(listing.metric, Counter())[listing.type] = 0
        async for view in cooperatively(open_namespaces(ctx.view), AT_ONCE):
            async for mount in cooperatively(view.router.mounts, AT_ONCE):
                if mount.is_auth:  # An auth method can have the same type as an engine, such as "aws".
                    continue
                for listing in _LISTINGS.get(mount.engine_key, ()):
                    await view.load_engines([mount])
                    view.engines_of(mount).require(mount.engine_key)  # It raises if this node cannot use the engine.
                    read = partial(InnerRead, view, ctx.runtime, mount, operation=listing.operation)
                    counts[listing.metric][listing.type] += await _count(read, listing.path)
        metrics = [_describe(name, by_type) for name, by_type in counts.items()]
        return Response({"months": [{"month": month, "updated_at": rfc3339(ctx.wall_ns), "usage_metrics": metrics}]})


async def _count(read: Callable[[str], InnerRead], path: str) -> int:
    """Count the names that an engine lists at a path and below it."""
    try:
        names = (await read(path).response()).data.get("keys", [])
    except NotFound:
        return 0
    directories = [name async for name in cooperatively(names, MERGED_AT_ONCE) if name.endswith("/")]
    below = [await _count(read, f"{path}/{name[:-1]}") async for name in cooperatively(directories, AT_ONCE)]
    return len(names) - len(directories) + sum(below)


def _describe(name: str, by_type: Counter[str]) -> dict[str, Any]:
    details = [{"count": count, "type": kind} for kind, count in by_type.items()]
    return {"metric_name": name, "metric_data": {"metric_details": details, "total": by_type.total()}}
