"""The cluster page, and the part of it that a script refreshes.

It also works without a quorum and on a secondary, where no session can be checked or begun. There it shows only what the API
tells every client. So it is declared without authentication, and resumes the session itself.

A *right* is a name in `reading.RIGHTS`: a part or a button of the page that the token may use. The whole page asks the API
for the token's rights, and puts them into the URL of its refreshes: `may=audit metrics status`. So a refresh need not ask
again, and makes two audited calls at most: the status and the metrics. A forged `may` gains nothing, because it only selects
what is tried and offered. A refresh does not extend the session.

`may` differs from the token's rights in two cases: it is only the marker `UNCHECKED` if the session could not be checked, and
it lacks "audit" once an audit device has been seen.
"""

import time
from contextlib import suppress
from typing import Any, Final

from starlette.responses import Response

from conclave.sdk.errors import PermissionDenied, Sealed, Unavailable
from conclave.status.facts import Status
from conclave.status.judging import problems_of
from conclave.ui import navigation, rendering, session
from conclave.ui.addresses import address_of
from conclave.ui.context import PageContext
from conclave.ui.failures import SignedOut
from conclave.ui.pages.cluster.picture import picture_of
from conclave.ui.pages.cluster.reading import RIGHTS, public_status, rights_of, with_details
from conclave.ui.routing import page

CLUSTER_PATH: Final = "sys/cluster"
UNCHECKED: Final = "unchecked"
"""Among the rights: the page was rendered without checking the session, and is loaded again when that is possible."""

_PURPOSES: Final = {
    "snapshot": "download a snapshot",
    "backups": "set up backups",
    "recovery": "recover secrets from a backup",
    "step-down": "let the leader step down",
    "remove": "remove a node",
    "seal": "seal a node",
}
"""The rights whose absence the page explains."""
_LONE_SIDEBAR: Final = {"System": [entry for entry in navigation.SECTIONS["System"] if entry.path == CLUSTER_PATH]}
"""The sidebar while the session cannot be checked, because no other page works then."""


@page(CLUSTER_PATH, authenticated=False)
async def cluster_page(ctx: PageContext) -> Response:
    api = ctx.api.using(namespace="")
    status = await public_status(api)
    rights: set[str] | None = None  # It stays None if the session cannot be checked.
    if status.accepts_sessions:
        if ctx.session is None:
            raise SignedOut
        if not ctx.session.reaches(ctx.namespace):
            return ctx.redirect(address_of(CLUSTER_PATH, ctx.session.namespace))
        with suppress(Unavailable):  # the quorum was lost a moment ago
            await ctx.load_mounts()  # This checks the session's token, and fills the sidebar.
            ctx.session = await session.keep_alive(ctx.session, ctx.api, ctx.cookies)
            rights = await rights_of(api)
    if rights is None:
        rights = {UNCHECKED}
        ctx.sidebar = _LONE_SIDEBAR if ctx.session else {}
    status = await with_details(api, status, rights)
    # `capabilities.lacking` in the template explains each action that is not allowed. It takes these tuples: whether the
    # action is allowed, its purpose, the capabilities that it needs, and their path.
    actions = []
    if UNCHECKED not in rights:
        actions = [
            (name in rights, _PURPOSES[name], needed, path)
            for name, (path, needed) in RIGHTS.items()
            if name in _PURPOSES
        ]
    return ctx.render("cluster/page.html", actions=actions, **_values(ctx, status, rights))


@page(CLUSTER_PATH, view="live", authenticated=False, while_sealed=True)
async def live_part(ctx: PageContext) -> Response:
    """Return the changing part; or lead to the whole page, which deals with a sealed node and an ended session."""
    api = ctx.api.using(namespace="")
    rights = set(ctx.query.get("may", "").split())
    whole_page = ctx.url(CLUSTER_PATH)
    try:
        status = await public_status(api)
        was_session_checked = UNCHECKED not in rights
        # Sessions work, but the page has none that was checked: for example, it was loaded before the quorum returned.
        needs_session = status.accepts_sessions and (not was_session_checked or ctx.session is None)
        # A secondary checks no sessions. So this cluster has become a secondary since the page was loaded.
        was_demoted = status.replication.is_secondary and was_session_checked
        if ctx.is_sealed or needs_session or was_demoted:
            return ctx.redirect(whole_page)
        status = await with_details(api, status, rights)
    except PermissionDenied, Sealed:
        return ctx.redirect(whole_page)
    return rendering.Page("cluster/live.html", {"ctx": ctx, **_values(ctx, status, rights)})


def _values(ctx: PageContext, status: Status, rights: set[str]) -> dict[str, Any]:
    """Return the variables of both templates, including the address of the next refresh."""
    # Once an audit device is known, refreshes do not read `sys/audit` again, because each read would be audited.
    rights_of_refresh = rights - {"audit"} if status.has_audit_device else rights
    now_seconds = time.time()
    return {
        "cluster": status,
        "problems": problems_of(status, now_seconds),
        "picture": picture_of(status.members) if status.members else None,
        "may": rights,
        "now_seconds": now_seconds,
        "live_address": ctx.url(CLUSTER_PATH, view="live", may=" ".join(sorted(rights_of_refresh))),
    }
