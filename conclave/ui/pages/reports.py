"""The page with the report of stale and expiring objects, and its download as CSV.

Both show the response of `sys/reports/findings`. A *finding* is one row of that report: an object, and what is wrong with it.
"""

import asyncio
from typing import Any, Final

from starlette.responses import Response

from conclave.formats.spreadsheet import csv_lines
from conclave.formats.text import clean_value, printable
from conclave.sdk.errors import InvalidRequest
from conclave.system.events.reports.findings import Finding
from conclave.system.events.reports.settings import Kind
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.navigation import NEW_ARCHIVE
from conclave.ui.routing import page

FINDINGS: Final = "sys/reports/findings"
CONFIG: Final = "sys/reports/config"
PAGE_FINDINGS: Final = 100
DOWNLOAD_BYTES_MAX: Final = 32 << 20
"""About 150,000 findings; a download is complete before it is sent, so that a failure cannot cut it short."""
_FILTERS: Final = ("kind", "path", "owner", "unused_for", "expires_within")
_PIECE_FINDINGS: Final = 200
"""The findings that a download fetches with one request."""


@page(FINDINGS)
async def report(ctx: PageContext) -> Response:
    fields = _filters(ctx)
    values: dict[str, Any] = {"fields": fields, "kinds": list(Kind), "printable": printable}
    try:
        query = {**fields, "limit": str(PAGE_FINDINGS), "after": ctx.query.get("after", "")}
        reply = await ctx.api.call("GET", FINDINGS, query=query)
    except InvalidRequest as error:
        return ctx.render("reports/findings.html", status=400, error=filters.message(error), reply=None, **values)
    findings = reply.data["findings"]
    # A row links to the page of its object if there is one, and the user may read it. An empty address means no link.
    paths = [await _page_of(ctx, each) for each in findings]
    # The right to write `NEW_ARCHIVE`, the settings of a backup archive, decides whether the page offers to set up backups.
    permissions = await ctx.api.permissions([CONFIG, NEW_ARCHIVE, *filter(None, paths)])
    addresses = [ctx.url(path) if path and permissions.allows(path, "read") else "" for path in paths]
    return ctx.render(
        "reports/findings.html",
        error="",
        reply=reply,
        rows=list(zip(findings, addresses, strict=True)),
        may_configure=not ctx.namespace and permissions.allows(CONFIG, "read"),
        may_back_up=not ctx.namespace and permissions.allows_with_sudo(NEW_ARCHIVE, "update"),
        **values,
    )


@page(FINDINGS, view="csv")
async def download(ctx: PageContext) -> Response:
    columns = Finding.__struct_fields__
    query = _filters(ctx) | {"limit": str(_PIECE_FINDINGS)}
    content = bytearray(csv_lines([columns]).encode())
    while True:
        data = await ctx.api.read(FINDINGS, **query)
        content += csv_lines([each[name] for name in columns] for each in data["findings"]).encode()
        if len(content) > DOWNLOAD_BYTES_MAX:
            raise InvalidRequest("this report is too large to download; use filters, or `conclave report -format=csv`")
        if not data["next"]:
            headers = {"content-disposition": 'attachment; filename="report.csv"'}
            return Response(bytes(content), media_type="text/csv", headers=headers)
        query["after"] = data["next"]
        await asyncio.sleep(0)


def _filters(ctx: PageContext) -> dict[str, str]:
    typed = {name: clean_value(ctx.query.get(name, "")) for name in _FILTERS}
    return {name: text for name, text in typed.items() if text}


async def _page_of(ctx: PageContext, finding: dict[str, Any]) -> str:
    """Return the API path of the page about a finding's object; empty if there is none."""
    path: str = finding["path"]
    mount = await ctx.mounts.at(path)
    if mount is None or finding["kind"] == Kind.ROOT_TOKEN:
        return ""
    if mount.kind == "kv-v2":
        return f"{mount.path}metadata/{path.removeprefix(mount.path)}"
    return path
