"""The lists of mounts: sys/mounts, sys/auth and sys/internal/ui/mounts.

The mounts form two *tables*: the auth methods, whose paths lie in the *folder* "auth/", and the secrets engines, whose folder
is "". A *public* mount is listed even for a client without a token.

A long list must not block other requests. So a generator fills the response, and yields after each mount; each yield is a
*step*. A page (`after`, `limit`) takes time only for the mounts that it returns. Vault and OpenBao have no pages here.

Source: Vault's API pages "sys/mounts", "sys/auth", "sys/internal/ui/mounts"; recorded from a real server.
"""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, groupby, islice
from operator import attrgetter
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from conclave.core.context.caller import acl_of_caller, usable_token
from conclave.core.context.request_context import RequestContext
from conclave.core.policy.acl import Acl
from conclave.core.routing.mounts import Mount
from conclave.core.routing.router import Router
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.listing import Page
from conclave.sdk.names import AUTH_PREFIX
from conclave.system.routes.preflight import described_for_clients
lazy from conclave.core.request.approvals.review import approving_groups, awaited

DESCRIBED_AT_ONCE: Final = 128
"""How many mounts are described before yielding to the event loop: about 2 ms."""
APPROVALS_COUNTED_MAX: Final = 10
"""The menu shows "10+", so that a full inbox does not slow down every page."""
_FOLDERS: Final = {"auth": AUTH_PREFIX, "secret": ""}
"""The start of the paths in each table."""
_UNNAMED: Final = "\0/"
"""A path that no mount has, because their paths are printable. If an ACL permits something there, a wildcard does so.

Such an ACL may show any mount. Otherwise, only the mounts that its rules name, and the public ones, need a check.
"""

_path_of: Final = attrgetter("path")


class VisibleMounts(Page):
    """A part of the visible mounts; `after` and `limit` apply to each table."""

    table: Annotated[
        Literal["", "auth", "secret"],
        Meta(description="`auth` lists only auth methods, `secret` only secrets engines."),
    ] = ""
    path: Annotated[str, Meta(description="Only the mount that this path belongs to.")] = ""
    approvals: Annotated[
        bool, Meta(description="Also count the requests that wait for the client's approval, up to 10.")
    ] = False


class MountListOperations:
    """The lists of mounts."""

    # The web interface generates no pages for the paths that start like these (`Engine.unlisted`).
    unlisted = ("auth", "internal/", "mounts")

    @operation("mounts", read=Page, works=Works.IN_NAMESPACES)
    def list_mounts(self, ctx: RequestContext, body: Page) -> Response | Later:
        """List the secrets engines."""
        return _describe_table(ctx, "", body)

    @operation("auth", read=Page, works=Works.IN_NAMESPACES)
    def list_methods(self, ctx: RequestContext, body: Page) -> Response | Later:
        """List the auth methods."""
        return _describe_table(ctx, AUTH_PREFIX, body)

    @operation("internal/ui/mounts", read=VisibleMounts, authenticated=False, works=Works.IN_NAMESPACES)
    def visible_mounts(self, ctx: RequestContext, body: VisibleMounts) -> Response | Later:
        """List the mounts that the client's token has access to, and those that are visible without a token."""
        # This route needs no token, so `ctx.acl` is set only for a read in a loaded snapshot, which is always authenticated.
        acl = ctx.acl or acl_of_caller(ctx)
        router = ctx.view.router
        if body.path:  # List from a router that has only the path's mount, if there is one.
            router = Router(filter(None, [router.locate(body.path).mount]))
        tables: dict[str, dict[str, Any]] = {table: {} for table in _FOLDERS}

        def steps(shown: dict[str, Any], folder: str) -> Iterator[None]:
            for mount in _candidates(router, acl, folder, folder + body.after):
                # The ACL *reaches* a mount if it permits anything at or below the mount's path.
                if acl is not None and acl.reaches(mount.path):
                    shown[mount.table_path] = described_for_clients(ctx, mount)
                elif mount.is_public:
                    public = {"description": mount.description, "options": mount.shown_options, "type": mount.type}
                    shown[mount.table_path] = public
                if 0 < body.limit <= len(shown):
                    return
                yield

        wanted = [body.table] if body.table else list(_FOLDERS)
        listing = (step for each in wanted for step in steps(tables[each], _FOLDERS[each]))
        token = usable_token(ctx.view, ctx.request) if body.approvals else None
        if token is not None and (groups := approving_groups(ctx.view, token)):
            # The steps of `listing` yield None. Those of `awaited` yield whether a request waits for this client's approval.
            as_approver = RequestContext(ctx.plan, ctx.request, ctx.view, token, ctx.runtime)
            return _with_approvals(chain(listing, awaited(as_approver, groups)), tables)
        return _respond_after(listing, Response(tables))


async def _with_approvals(steps: Iterator[bool | None], tables: dict[str, dict[str, Any]]) -> Response:
    """Take the steps, and respond with the tables and the number of waiting requests, for the menu of the web interface.

    Every page asks for the mounts anyway. A separate request for the count would add audit records to each page.
    """
    waiting = 0
    async for is_waiting in cooperatively(steps, DESCRIBED_AT_ONCE):
        if is_waiting:
            waiting += 1
        if waiting == APPROVALS_COUNTED_MAX:
            break
    return Response({**tables, "approvals": waiting})


def _describe_table(ctx: RequestContext, folder: str, page: Page) -> Response | Later:
    described: dict[str, Any] = {}
    mounts = _in_table(ctx.view.router, folder, start=folder, after=folder + page.after)

    def steps() -> Iterator[None]:
        for mount in mounts:
            described[mount.table_path] = mount.describe(ctx.view.version_of(mount))
            if 0 < page.limit <= len(described):
                return
            yield

    # As in Vault, each mount also appears at the top level of the response, beside `data`.
    return _respond_after(steps(), Response(described, is_doubled=True))


def _in_table(router: Router, folder: str, start: str, after: str) -> Iterator[Mount]:
    """Yield the mounts of a table whose paths begin with `start` and sort after `after`, in order."""
    # The router sorts both tables together: "apps/", "auth/ldap/", "auth/token/", "kv/". So a list of secrets engines jumps
    # over the auth methods. It continues after "auth0", because "0" is the character after the slash.
    for mount in router.starting_with(start, after):
        if mount.is_auth and not folder:
            yield from router.starting_with(start, after=AUTH_PREFIX.replace("/", "0"))
            return
        yield mount


def _candidates(router: Router, acl: Acl | None, folder: str, after: str) -> Iterator[Mount]:
    """Yield the mounts of a table in order, without those that neither a rule nor their visibility can show."""
    if acl is not None and acl.reaches(folder + _UNNAMED):
        return _in_table(router, folder, start=folder, after=after)
    # The next literal segments of the rules that grant something: "team" for `team/kv/*`, and "app-" for `app-*`. Only
    # mounts that start with one of them can be reached.
    names: list[str] = []
    if acl is not None:
        names = sorted({name for branch in acl.branches(folder) for name in branch.granted})
    named = (mount for name in _shortest(names) for mount in _in_table(router, folder, folder + name, after))
    public = _in_table(router.public, folder, start=folder, after=after)
    in_order = merge(named, public, key=_path_of)
    # A mount that is both named and public comes twice.
    return (next(duplicates) for _, duplicates in groupby(in_order, _path_of))


def _shortest(names: Iterable[str]) -> Iterator[str]:
    """Yield those of some sorted names that do not start with another one."""
    prefix = None
    for name in names:
        if prefix is None or not name.startswith(prefix):
            prefix = name
            yield name


def _respond_after(steps: Iterator[None], response: Response) -> Response | Later:
    """Take all steps, which fill `response`, and return it. If there are many, return a coroutine for the rest."""

    async def later() -> Response:
        async for _ in cooperatively(steps, DESCRIBED_AT_ONCE):
            pass
        return response

    first_steps = list(islice(steps, DESCRIBED_AT_ONCE))
    is_finished = len(first_steps) < DESCRIBED_AT_ONCE
    return response if is_finished else later()
