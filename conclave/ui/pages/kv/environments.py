"""The page that compares kv folders, such as dev/ and prod/: a column for each folder, and a row for each key of a secret.

The page shows no value. Each cell has a letter instead, and equal values in a row share it:

    db          dev/   test/   prod/      verdict
      user      A      A       A          equal
      password  A      A       B          different
      port      A      A       missing    missing

Each path that any folder lists is read in all of them. Only the API's "not found" makes a secret missing, never a denial.
"""

import heapq
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby, islice
from string import ascii_uppercase
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from starlette.responses import Response

from conclave.copying.kv.trees import walk
from conclave.copying.outcome import Report
from conclave.copying.remote import Remote
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.tasks import together
from conclave.ui import filters
from conclave.ui.client import PAGE_NAMES
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.folders import EXAMINED_NAMES_MAX
from conclave.ui.pages.kv.places import Place, place_at
from conclave.ui.pages.kv.remote import with_remote
from conclave.ui.pages.kv.store import Snapshot, Store, folder_of, folders_above, is_folder, secret_page
from conclave.ui.pages.kv.values import UNKNOWN, canonical

FOLDERS_MAX: Final = 8
"""More columns do not fit on a laptop's screen."""
PAGE_SECRETS: Final = 1000
"""Secrets that one page reads, in all folders together."""
PAGE_CELLS: Final = 10_000
"""A page ends with the path at which its keys, times the folders, reach this number."""
SECRET_KEYS_MAX: Final = 500
"""Rows of one path; missing keys are the last to be left out."""
VERDICTS: Final = ("missing", "unknown", "different", "equal")
"""In the order of the page."""


class Row(NamedTuple):
    """One key in all folders.

    Attributes:
        key: None for a secret without known keys.
        cells: one for each folder: "missing"; "unknown" if the token cannot find out whether the key exists; "present" if
            the key exists, but the token may not read its value; or else a letter, from "A" on, that equal values share.
    """

    key: str | None
    cells: list[str]

    @property
    def verdict(self) -> str:
        """One of `VERDICTS`. It is "unknown" if the answer depends on a cell that the token may not read."""
        kinds = set(self.cells)
        existing = kinds - {"missing", "unknown"}
        letters = existing - {"present"}
        if "missing" in kinds and existing:
            return "missing"
        if len(letters) > 1:
            return "different"
        return "equal" if kinds == {"A"} else "unknown"


class Compared(NamedTuple):
    """One path in all folders."""

    path: str
    states: list[str]  # the secret's `Snapshot.state` in each folder, such as "live" or "deleted"
    rows: dict[str, list[Row]]  # by verdict
    key_count: int


@secret_page("subfolders")
async def compare_subfolders(ctx: PageContext, name: str) -> Response:
    """Compare the folders in the query's `with`; at first all in this folder, if they fit."""
    if not is_folder(name):
        raise NotFound("this is the path of a secret, not of a folder")
    here = Place(Store(ctx), name)
    offered = await _folders_in(here)
    takes_all = "with" not in ctx.query and len(offered) <= FOLDERS_MAX
    return await _render(ctx, here, offered, given=offered if takes_all else [])


async def compare_folder(ctx: PageContext, here: Place) -> Response:
    """Compare a folder with those in the query's `with`, and offer its neighbours."""
    parent = Place(here.store, folder_of(here.name.removesuffix("/")))
    neighbours = await _folders_in(parent) if here.name else []  # The mount's top folder has none.
    return await _render(ctx, here, offered=neighbours, given=[here])


async def _folders_in(parent: Place) -> list[Place]:
    """Return the first subfolders that the token may list."""
    # `store.probe` is the client for calls that the page can do without. The page offers no approval for them.
    store = parent.store
    path = parent.store.path("metadata", parent.name)
    names: list[str] = []
    if store.may_list(await store.probe.permissions([path]), parent.name):
        with suppress(PermissionDenied):
            names = (await store.probe.listing(path, limit=EXAMINED_NAMES_MAX)).names
    folders = [parent.name + each for each in names if is_folder(each)][:PAGE_NAMES]
    permissions = await store.probe.permissions(store.path("metadata", each) for each in folders)
    return [Place(store, each) for each in folders if store.may_list(permissions, each)]


async def _render(ctx: PageContext, here: Place, offered: list[Place], given: list[Place]) -> Response:
    # The user can choose among the `offered` folders, or type another. The `given` ones are compared in any case.
    known = {each.full_name: each for each in offered}
    chosen = {each.full_name: each for each in given}
    wanted = list(dict.fromkeys(filter(None, ctx.query.getlist("with"))))
    rejected = ""
    error = ""
    for typed in wanted[: FOLDERS_MAX + 1]:  # This bounds the lookups; too many folders are an error below.
        try:
            # `like` makes the typed path a folder, as `here` is: "prod" becomes "prod/".
            place = known.get(typed) or (await place_at(ctx, typed)).like(here)
            chosen[place.full_name] = place
        except InvalidRequest as problem:
            rejected = typed
            error = filters.message(problem)
    if max(len(wanted), len(chosen)) > FOLDERS_MAX:
        error = f"choose at most {FOLDERS_MAX} folders"
    crumbs = await here.store.crumbs_below(here.name)
    can_compare = len(chosen) > 1 and not error
    table = await _table(ctx, list(chosen.values())) if can_compare else {}
    return ctx.render(
        "kv/environments.html",
        status=400 if error else 200,
        here=here,
        crumbs=crumbs,
        current_tab="",
        choices={name: name in chosen for name in chosen | known},
        rejected=rejected,
        error=error,
        folders_max=FOLDERS_MAX,
        **table,
    )


async def _table(ctx: PageContext, folders: list[Place]) -> dict[str, Any]:
    """Return the template's values for one page of the comparison."""
    # The walks note here what they leave out, such as a folder that the token may not list. The page shows it as `findings`.
    report = Report(PAGE_NAMES)
    paths_max = PAGE_SECRETS // len(folders)

    def list_paths(remote: Remote) -> list[str]:
        walks = (walk(remote, each.tree, report, with_itself=False, after=ctx.query.get("after")) for each in folders)
        # Each walk is sorted, so a path that several folders have is adjacent in the merge.
        distinct_paths = (path for path, _ in groupby(heapq.merge(*walks)))
        return list(islice(distinct_paths, paths_max + 1))  # One more shows that another page follows.

    paths = await with_remote(ctx, list_paths)
    secrets: list[Compared] = []
    cell_count = 0
    for path in paths[:paths_max]:
        compared = await _compared(folders, path)
        secrets.append(compared)
        cell_count += compared.key_count * len(folders)
        if cell_count >= PAGE_CELLS:
            break
    names = [each.full_name for each in folders]
    folders_query = urlencode({"with": names}, doseq=True, safe="/")
    first_url = f"{ctx.url(ctx.path, view=ctx.query['view'])}&{folders_query}"
    next_url = ""
    if len(secrets) < len(paths):
        next_url = f"{first_url}&{urlencode({'after': secrets[-1].path})}"
    incomplete = [each for each in secrets if "missing" in each.states]
    return {
        "folders": folders,
        "shared": _deepest_common_folder(names),
        "secrets": secrets,
        "counts": {verdict: sum(len(each.rows[verdict]) for each in secrets) for verdict in VERDICTS},
        "keys_max": SECRET_KEYS_MAX,
        "findings": report.skipped + report.changed,
        "permissions": await ctx.api.permissions(
            folder.store.path("data", folder.name + each.path) for each in incomplete for folder in folders
        ),
        "first_url": first_url,
        "next_url": next_url,
    }


def _deepest_common_folder(names: Sequence[str]) -> str:
    common = set(folders_above(names[0]))
    for name in names[1:]:
        common.intersection_update(folders_above(name))
    return max(common, key=len)


async def _compared(folders: list[Place], path: str) -> Compared:
    """Read one path everywhere, and drop its values."""
    # `glance` returns as much as the token may read without an approval: the values, only the keys, or the state "unknown".
    found = await together(each.store.glance(each.name + path) for each in folders)
    states = [each.state for each in found]
    keys: Sequence[str | None] = sorted({key for each in found for key in each.data})
    if not keys and {"live", "unknown"}.intersection(states):
        keys = [None]  # One row then compares whether the secret itself exists.
    rows: dict[str, list[Row]] = {verdict: [] for verdict in VERDICTS}
    async for key in cooperatively(keys, PAGE_NAMES):
        row = _row(key, found)
        rows[row.verdict].append(row)
    room = SECRET_KEYS_MAX  # The verdicts take their rows in the order of `VERDICTS`, until no room is left.
    for kept in rows.values():
        del kept[room:]
        room -= len(kept)
    return Compared(path, states, rows, len(keys))


def _row(key: str | None, found: Sequence[Snapshot]) -> Row:
    letters: dict[bytes, str] = {}

    def cell(secret: Snapshot) -> str:
        if secret.state == "unknown":
            return "unknown"
        if key is None:
            return "A" if secret.state == "live" else "missing"
        if key not in secret.data:
            return "missing"
        value = secret.data[key]
        if value is UNKNOWN:
            return "present"
        next_letter = ascii_uppercase[len(letters)]
        return letters.setdefault(canonical(value), next_letter)

    return Row(key, [cell(each) for each in found])
