"""The start page: open requests for approval, first steps on a new server, recent secrets, and the secrets engines.

The recent secrets are kept in a cookie, not on the server. The page of a secret adds itself to it with `note_recent`.
"""

from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct
from starlette.responses import Response

from conclave.core.policy.rule_index import rule_below
from conclave.formats.text import printable
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import RequestError
from conclave.ui import held_requests, navigation
from conclave.ui.client import PAGE_NAMES, Permissions
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount
from conclave.ui.routing import page
from conclave.ui.rules import granted_below, starting_point

REQUESTS_MAX: Final = 5
"""The page shows this many of the requests that wait for the person, and as many of their own. The inbox has all."""
FOLDERS_MAX: Final = 12
"""The links to folders and secrets that the token's policies name. The page of each mount has all."""
RECENT_MAX: Final = 6
RECENT_BYTES_MAX: Final = 700
"""All cookies of a response must fit into a proxy's buffer, which is often 4 KiB."""
RECENT_SECONDS_MAX: Final = 30 * 86_400
_COOKIE: Final = "recent"


class Recent(Struct, frozen=True, array_like=True):
    """The content of the cookie: the namespace and the API path of each secret, the newest first."""

    person: bytes  # `Session.person`. If somebody else logs in with this browser, the list is ignored.
    places: list[tuple[str, str]]


class Row(NamedTuple):
    """A recent secret, with its name as `kv get` takes it, its API path, and the time of its last change."""

    name: str
    path: str
    changed: str  # empty if the token may not know


class Step(NamedTuple):
    """One of the first steps on a new server: a link to the page at `path`, with that `view`."""

    label: str
    icon: str
    path: str
    view: str
    written_path: str  # the token needs `update` there


_ENGINE: Final = Step("Create a place for secrets", "key", "sys/mounts", "new", "sys/mounts/new")
_LOGIN: Final = Step("Let people and applications log in", "door", "sys/auth", "new", "sys/auth/new")
_TEAM: Final = Step("Give a team its own folder", "people", "sys/guides/team", "", "identity/group")
_BACKUPS: Final = Step("Back up this server", "history", navigation.BACKUPS_PATH, "", navigation.NEW_ARCHIVE)


@page("")
async def home(ctx: PageContext) -> Response:
    ctx.follow()  # The open page is updated when the mounts change.
    # One mount beyond the page shows that another page follows, and the hidden mounts are dropped after the fetch.
    fetched = await ctx.mounts.page("secret", ctx.query.get("after", ""), PAGE_NAMES + 1 + len(navigation.HIDDEN_KINDS))
    mounts = navigation.secrets_engines(fetched)
    permissions = await ctx.api.permissions(
        ["sys/mounts", *(step.written_path for step in (_ENGINE, _LOGIN, _TEAM, _BACKUPS))]
    )
    can_list = permissions.allows("sys/mounts", "read")
    can_enable = permissions.allows("sys/mounts/new", "update")  # "new" stands for the path of any new mount.
    shown = sorted(mounts[:PAGE_NAMES], key=lambda mount: mount.kind == "cubbyhole")  # The cubbyhole is last.
    return ctx.render(
        "home.html",
        engines=[(mount, navigation.icon_of(mount)) for mount in shown],
        folders=await _own_folders(ctx, shown),
        next_after=mounts[PAGE_NAMES - 1].path if len(mounts) > PAGE_NAMES else "",
        recent=[] if ctx.query.get("after") else await _rows(ctx),
        can_list=can_list,
        can_enable=can_enable,
        requests=await _requests(ctx),
        requests_max=REQUESTS_MAX,
        printable=printable,
        steps=_first_steps(ctx, permissions) if can_enable and permissions.is_known else [],
    )


async def _own_folders(ctx: PageContext, mounts: list[Mount]) -> list[tuple[str, str]]:
    """Return the names and API paths of the first folders and secrets that the token's policies name for reading."""
    stores = [mount for mount in mounts if mount.kind in ("kv", "kv-v2")]
    rules = await granted_below(ctx, "") if stores else {}
    found = {}
    reading_rules = [rule for rule, capabilities in rules.items() if "read" in capabilities]
    async for rule in cooperatively(reading_rules, PAGE_NAMES):
        for mount in stores:
            if not rule.startswith(mount.path):
                continue
            if name := _name_in(mount, rule):
                found[mount.path + name] = _api_path(mount, name)
    return sorted(found.items())[:FOLDERS_MAX]


def _name_in(mount: Mount, rule: str) -> str:
    """Return the secret or folder of a kv mount whose values a rule covers; empty if the rule names none."""
    values_path = f"{mount.path}data/" if mount.kind == "kv-v2" else mount.path
    return starting_point(rule_below(rule, values_path) or "")


def _api_path(mount: Mount, name: str) -> str:
    """Return the path that lists a folder, or reads a secret."""
    if mount.kind != "kv-v2":
        return mount.path + name
    area = "metadata" if name.endswith("/") else "data"
    return f"{mount.path}{area}/{name}"


async def _requests(ctx: PageContext) -> list[dict[str, Any]]:
    """Return the requests that wait for the person's approval, and those that the person has filed."""
    found: list[dict[str, Any]] = []
    # Most people have neither, and need no call. `approvals` is the number of waiting requests, which came with the mounts;
    # it is None unless the person is an approver.
    if ctx.mounts.approvals or held_requests.has_filed(ctx):
        with suppress(RequestError):  # The page works without them.
            found = await held_requests.open_requests(ctx)
    shown = [each for each in found if each["is_own"] or _awaits_person(each)]
    is_approver = ctx.mounts.approvals is not None
    if shown or is_approver:
        ctx.poll()  # The open page reloads itself at intervals, to show new requests and decisions.
    return shown


def _awaits_person(request: dict[str, Any]) -> bool:
    return bool(request["can_approve"]) and not request["approved"]


def _first_steps(ctx: PageContext, permissions: Permissions) -> list[Step]:
    """Return what the token can set up, while the namespace lacks a secrets engine or an auth method."""
    has_engine = any(mount.kind != "cubbyhole" for mount in navigation.secrets_engines(ctx.mounts.first))
    has_login = any(mount.is_auth and mount.path != "auth/token/" for mount in ctx.mounts.first)
    steps = []
    if not has_engine:
        steps.append(_ENGINE)
    if not has_login and permissions.allows_with_sudo(_LOGIN.written_path, "update"):
        steps.append(_LOGIN)
    if not steps:  # The remaining steps are only offered beside _ENGINE or _LOGIN.
        return []
    if has_engine and permissions.allows(_TEAM.written_path, "update"):
        steps.append(_TEAM)
    if not ctx.namespace and permissions.allows_with_sudo(_BACKUPS.written_path, "update"):
        steps.append(_BACKUPS)
    return steps


def note_recent(ctx: PageContext, *, exists: bool = True) -> None:
    """Put the page's secret first among the recent ones, or forget it."""
    assert ctx.session is not None, "the page is authenticated"
    before = _places(ctx)
    place = (ctx.namespace, ctx.path)
    places = [each for each in before if each != place]
    if exists:
        places.insert(0, place)
    del places[RECENT_MAX:]
    while len(msgspec.msgpack.encode(places)) > RECENT_BYTES_MAX:  # The longest entries are dropped first.
        places.remove(max(places, key=lambda each: len("".join(each))))
    if places != before and not ctx.is_background:  # A script's refresh of an open page is no new visit.
        ctx.cookies.set(_COOKIE, Recent(ctx.session.person, places), RECENT_SECONDS_MAX)


def _places(ctx: PageContext) -> list[tuple[str, str]]:
    recent = ctx.cookies.get(_COOKIE, Recent)
    return recent.places if recent and ctx.session and recent.person == ctx.session.person else []


async def _rows(ctx: PageContext) -> list[Row]:
    """Return the recent secrets that the token may still read. Only metadata is read, so this is no use of them."""
    # Both are keyed by the secret's API path. Only a kv-v2 secret has metadata.
    names = {}
    metadata_paths = {}
    for namespace, path in _places(ctx):
        if namespace == ctx.namespace and (mount := await ctx.mounts.at(path)):
            names[path] = path
            if mount.kind == "kv-v2":
                name = path.removeprefix(mount.path).removeprefix("data/")
                names[path] = mount.path + name
                metadata_paths[path] = f"{mount.path}metadata/{name}"
    permissions = await ctx.api.permissions([*names, *metadata_paths.values()])
    rows = []
    for path in (each for each in names if permissions.allows(each, "read")):
        is_described = (
            path in metadata_paths and permissions.is_known and permissions.allows(metadata_paths[path], "read")
        )
        try:
            changed = (await ctx.api.read(metadata_paths[path]))["updated_time"] if is_described else ""
        except RequestError:  # such as a secret that was moved or deleted
            continue
        rows.append(Row(names[path], path, changed))
    # The page's layout names each read that needs an approval (`withheld`). But the person has not asked for these reads.
    ctx.api.withheld.clear()
    return rows
