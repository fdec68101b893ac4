"""`conclave report`: lists stale and expiring objects. It needs `sys/reports`, which Vault and OpenBao do not have.

A *finding* is one row of the report. The server returns the findings in pages. If there may be more, a page has `next`, which
the following request sends as `after`.
"""

from typing import Any, Final

from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_secret, show_warnings
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, Rejected, ServerError, UsageError
from conclave.client.responses import Secret, secret_of
from conclave.formats.durations import format_duration_ns
from conclave.formats.spreadsheet import csv_lines
from conclave.formats.text import printable

PAGE_FINDINGS: Final = 1000
"""The most findings that a server returns in one page."""
COLUMNS: Final = ("kind", "path", "mount", "name", "owner", "due_time", "last_used_time", "unused_since", "detail")
NO_REPORTS: Final = "this server has no reports; it needs a newer Conclave"
_IN_TABLE: Final = ("kind", "path", "name", "owner", "detail")


@command(
    "report [options]",
    FORMAT._replace(help="table, json, yaml or csv."),
    Flag(
        "kind",
        "Only this kind: unused-secret, overdue-secret, expiring-secret, expired-secret, expiring-certificate, "
        "unused-role, root-token, incompatible or unsafe. Can be repeated.",
        Kind.STRINGS,
    ),
    Flag("path", "Only paths that start with this; they include the mount."),
    Flag("owner", "Only secrets with this owner."),
    Flag("unused-for", "Time without a read after which an object is unused; by default 90d.", Kind.DURATION),
    Flag("expires-within", "Time before its expiry from which an object is expiring; by default 30d.", Kind.DURATION),
    Flag("limit", "The maximum number of findings; all by default.", Kind.COUNT),
    own_formats=("csv",),
)
def report(call: Call) -> int:
    """List unused, overdue and expiring secrets, expiring certificates, unused roles, root tokens and unsafe settings.

    It shows only what the token may list or read. Unused secrets and roles need an operator to turn on the
    recording of reads: conclave write sys/reports/config record_reads=true

    $ conclave report
    $ conclave report -kind=unused-secret -unused-for=180d -path=secret/shop/
    $ conclave report -format=csv > report.csv
    """
    fields = _fields(call)
    limit = call.flags.integer("limit")  # 0: all findings
    findings: list[dict[str, str]] = []
    warnings: dict[str, None] = {}  # an ordered set, because pages may repeat a warning
    while True:
        wanted = min(limit - len(findings), PAGE_FINDINGS) if limit else PAGE_FINDINGS
        with doing("Error reading the report"):
            page = _page(call, fields | {"limit": str(wanted)})
        if page.wrap_info is not None:  # With -wrap-ttl, the response has only a wrapping token.
            return show_secret(call, page)
        findings += page.data["findings"]
        warnings |= dict.fromkeys(page.warnings or ())
        fields["after"] = page.data.get("next")
        has_reached_limit = 0 < limit <= len(findings)
        if not fields["after"] or has_reached_limit:
            break
    if fields["after"]:
        warnings[f"The report stops after {limit} findings; there may be more."] = None
    last_page = {name: page.data[name] for name in page.data if name != "next"}
    _show(call, last_page | {"findings": findings, "warnings": list(warnings)})
    show_warnings(call, list(warnings))
    return EXIT_OK


def _fields(call: Call) -> dict[str, str]:
    flags = call.flags
    fields = {"kind": ",".join(flags.strings("kind")), "path": flags.text("path"), "owner": flags.text("owner")}
    for name in filter(flags.is_given, ("unused-for", "expires-within")):
        if flags.integer(name) < 0:
            raise UsageError(f"-{name} must not be negative")
        fields[name.replace("-", "_")] = format_duration_ns(flags.integer(name))
    return fields


def _page(call: Call, fields: dict[str, str]) -> Secret:
    try:
        given = {name: text for name, text in fields.items() if text}
        page = secret_of(call.client.fetch("GET", "sys/reports/findings", params=given))
    except Rejected as error:
        if "unsupported path" in " ".join(error.messages):
            raise ServerError(NO_REPORTS) from None
        raise
    has_findings = isinstance(page.data, dict) and isinstance(page.data.get("findings"), list)
    if page.wrap_info is None and not has_findings:
        raise ServerError(NO_REPORTS)
    return page


def _show(call: Call, document: dict[str, Any]) -> None:
    findings = document["findings"]
    if call.flags.text("format").lower() == "csv":
        rows = [[each[name] for name in COLUMNS] for each in findings]
        call.out(csv_lines([COLUMNS, *rows]), end="")
    elif not show_document(call, document):
        rows = [[printable(each[name]) for name in _IN_TABLE] for each in findings]
        call.out(table([name.title() for name in _IN_TABLE], rows) if rows else "No findings.")
