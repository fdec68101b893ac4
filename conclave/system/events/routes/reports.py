"""sys/reports/findings and sys/reports/config.

A *finding* is a row of a report, such as an expired secret or an unused role. These routes check the fields, and
`events/reports/survey.py` does the search. Every valid token may read the findings (`is_granted`), because they are limited
to the objects that it could list and read.
"""

from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs, to_builtins

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS, format_short
from conclave.formats.text import clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Later, Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import keeps_omitted
from conclave.sdk.hints import hints
from conclave.system.events.reports.settings import (
    DAY_SECONDS,
    UNUSED_KINDS,
    Kind,
    ReportSettings,
    read_settings,
    write_settings,
)
lazy from conclave.system.events.reports.backups import backup_warning
lazy from conclave.system.events.reports.findings import Criteria
lazy from conclave.system.events.reports.survey import Page, Survey

FINDINGS_DEFAULT: Final = 100
FINDINGS_MAX: Final = 1000
RESOLUTION_SECONDS_MAX: Final = 30 * DAY_SECONDS
FLUSH_INTERVAL_SECONDS_MAX: Final = 3600
NOT_RECORDED: Final = (
    "Reads are not being recorded, so unused secrets and roles cannot be reported. "
    "An operator can turn that on: conclave write sys/reports/config record_reads=true"
)
_MEMBERS: Final = "sys/storage/raft/members"
"""A token that may read this path may also learn whether there is a recent backup."""


class ReportFields(Struct):
    """What to report, and a page of it."""

    kind: Annotated[
        list[str],
        Meta(
            description=f"Any of {', '.join(f'`{each}`' for each in Kind)}; all by default. "
            "See docs/reference/reports.md for their meanings."
        ),
    ] = []
    path: Annotated[str, Meta(description="Only objects whose mount and path start with this: `secret/shop/`.")] = ""
    owner: Annotated[str, Meta(description="Only secrets with this owner, ignoring case.")] = ""
    unused_for: Annotated[
        Seconds | None,
        Meta(description="Time without a read that counts as unused; that of `sys/reports/config` by default."),
    ] = None
    expires_within: Annotated[
        Seconds | None,
        Meta(description="Remaining lifetime that counts as expiring; that of `sys/reports/config` by default."),
    ] = None
    limit: Annotated[int, Meta(description="Maximum number of findings, at most 1000; `100` by default.")] = 0
    after: Annotated[str, Meta(description="The `next` of the previous page.")] = ""


@keeps_omitted
class ConfigFields(Struct):
    """The settings of reports; missing fields stay unchanged."""

    record_reads: Annotated[bool | None, Meta(description="Record when secrets are read and roles are used.")] = None
    resolution: Annotated[
        Seconds | None,
        Meta(description="A read within this time after a recorded one is not recorded; `1h` by default."),
    ] = None
    flush_interval: Annotated[
        Seconds | None, Meta(description="How often each node sends its reads to the leader; `1m` by default.")
    ] = None
    metrics_interval: Annotated[
        Seconds | None, Meta(description="How often findings are counted for the metrics; 0: never.")
    ] = None
    unused_for: Annotated[
        Seconds | None, Meta(description="Time without a read after which an object is unused; `90d` by default.")
    ] = None
    expires_within: Annotated[
        Seconds | None, Meta(description="Time before its expiry from which an object is expiring; `30d` by default.")
    ] = None


@dataclass
class ReportOperations:
    """The reports' part of `sys/`."""

    node: LocalNode
    unlisted = ("reports/findings",)  # The web interface does not offer this path among the generic ones.

    @operation("reports/findings", read=ReportFields, is_granted=True, works=Works.IN_NAMESPACES)
    def report_findings(self, ctx: RequestContext, body: ReportFields) -> Later:
        """List unused, overdue and expiring secrets, expiring certificates, unused roles and root tokens."""
        if not 0 <= body.limit <= FINDINGS_MAX:
            raise InvalidRequest(f"limit must be between 1 and {FINDINGS_MAX}")
        node = self.node
        kinds = _kinds(body)
        settings = _changed(read_settings(ctx.view), unused_for=body.unused_for, expires_within=body.expires_within)
        if kinds & UNUSED_KINDS:
            _warn_of_recording(ctx, settings)
        criteria = Criteria(
            kinds=settings.knowable(kinds),  # without the unused objects, unless reads are recorded
            now_ns=ctx.wall_ns,
            recording_since_ns=settings.recording_since_ns,
            unused_for_seconds=settings.unused_for_seconds,
            expires_within_seconds=settings.expires_within_seconds,
            prefix=clean_value(body.path).lstrip("/"),
            owner=clean_value(body.owner).casefold(),
        )
        backup = _backup_fields(ctx, node, body)
        page = Page(body.after, body.limit or FINDINGS_DEFAULT)
        # The survey takes many steps on the committed state. It checks the token's permissions with a context of that state.
        committed = node.reading().within(ctx.view.namespace)
        client = RequestContext(ctx.plan, ctx.request, committed, ctx.token_record, ctx.runtime)
        survey = Survey(node, committed, criteria, client)

        async def respond() -> Response:
            await survey.run(page.fill(survey))
            for path in survey.unusable:
                ctx.warn(f"The mount {path} is not in the report: this node cannot load its engine.")
            return Response(
                {**_describe(settings), **backup, "findings": to_builtins(page.findings), "next": page.next}
            )

        return respond()

    @operation("reports/config", read=True)
    @hints(title="Reports")
    def read_report_settings(self, ctx: RequestContext) -> Response:
        """Show the settings of reports."""
        settings = read_settings(ctx.view)
        intervals = {
            "flush_interval": settings.flush_interval_seconds,
            "metrics_interval": settings.metrics_interval_seconds,
        }
        return Response(_describe(settings) | intervals)

    # With `applies_locally`, a standby applies this write before it responds.
    @operation("reports/config", update=ConfigFields, applies_locally=True)
    def write_report_settings(self, ctx: RequestContext, body: ConfigFields) -> Response:
        """Change the settings of reports, for the whole cluster."""
        for name, seconds, seconds_max in (
            ("resolution", body.resolution, RESOLUTION_SECONDS_MAX),
            ("flush_interval", body.flush_interval, FLUSH_INTERVAL_SECONDS_MAX),
        ):
            if seconds is not None and not 1 <= seconds <= seconds_max:
                raise InvalidRequest(f"{name} must be between 1s and {format_short(seconds_max)}")
        durations = structs.asdict(body)
        del durations["record_reads"]
        settings = _changed(read_settings(ctx.view), **durations)
        if body.record_reads is not None:
            # Only the start of the recording is stored, and 0 turns it off. A running recording keeps its start.
            since_ns = (settings.recording_since_ns or ctx.wall_ns) if body.record_reads else 0
            settings = structs.replace(settings, recording_since_ns=since_ns)
        write_settings(ctx.view, settings)
        return Response()


def _kinds(body: ReportFields) -> frozenset[Kind]:
    try:
        kinds = frozenset(Kind(clean_value(each).lower()) for each in body.kind) or frozenset(Kind)
    except ValueError:
        raise InvalidRequest(f"kind must be one of {', '.join(Kind)}") from None
    if clean_value(body.owner):  # Only secrets have an owner.
        return kinds - {Kind.EXPIRING_CERTIFICATE, Kind.UNUSED_ROLE, Kind.ROOT_TOKEN, Kind.INCOMPATIBLE, Kind.UNSAFE}
    return kinds


def _backup_fields(ctx: RequestContext, node: LocalNode, body: ReportFields) -> dict[str, bool]:
    """Warn of a missing backup, in the root namespace's unfiltered report, if the token may read the same facts elsewhere."""
    is_filtered = bool(body.kind or body.path or body.owner)
    if is_filtered or ctx.view.namespace.path:
        return {}
    if not permits(ctx, _MEMBERS, Operation.READ):
        return {}
    if warning := backup_warning(node, ctx.view):
        ctx.warn(warning)
    return {"has_recent_backup": not warning}


def _changed(settings: ReportSettings, **durations: int | None) -> ReportSettings:
    """Return the settings with the durations that are not None. The API's `unused_for` sets `unused_for_seconds`."""
    given = {f"{name}_seconds": seconds for name, seconds in durations.items() if seconds is not None}
    return structs.replace(settings, **given)


def _warn_of_recording(ctx: RequestContext, settings: ReportSettings) -> None:
    """Say why an empty list of unused objects would prove nothing."""
    if not settings.recording_since_ns:
        ctx.warn(NOT_RECORDED)
    elif ctx.wall_ns - settings.recording_since_ns < settings.unused_for_seconds * NANOSECONDS:
        days, rest = divmod(settings.unused_for_seconds, DAY_SECONDS)
        period = format_short(settings.unused_for_seconds) if rest else f"{days}d"
        ctx.warn(
            f"Reads have only been recorded since {_since(settings)}, so nothing is known to be unused for {period}. "
            "Choose a shorter time to see what has not been read since then."
        )


def _since(settings: ReportSettings) -> str:
    return rfc3339(settings.recording_since_ns // NANOSECONDS * NANOSECONDS) if settings.recording_since_ns else ""


def _describe(settings: ReportSettings) -> dict[str, Any]:
    return {
        "expires_within": settings.expires_within_seconds,
        "record_reads": settings.recording_since_ns > 0,
        "recording_since": _since(settings),
        "resolution": settings.resolution_seconds,
        "unused_for": settings.unused_for_seconds,
    }
