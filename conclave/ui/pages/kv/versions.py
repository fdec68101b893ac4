"""The versions of a secret: their list and differences, and the actions that restore, delete and destroy.

The version number 0 means that none is given, or known; a read then returns the newest version. `store.py` defines the secret
that `open_secret` returns. Its `may` tells what the token may do, and its `outline` returns a version's number and keys.
"""

from itertools import pairwise
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.ui.addresses import own_address
from conclave.ui.context import PageContext
from conclave.ui.pages.home import note_recent
from conclave.ui.pages.kv.store import VERSIONED, Outdated, Snapshot, open_secret, secret_action, state_of, version_in
from conclave.ui.pages.kv.values import compared_keys
from conclave.ui.routing import action, page

PAGE_VERSIONS: Final = 25
DIFFERENCES_SHOWN_MAX: Final = 500


class Version(NamedTuple):
    number: int
    state: str  # "live", "deleted" or "destroyed"
    about: dict[str, Any]  # the API's metadata of the version


def _versions(metadata: dict[str, Any]) -> list[Version]:
    """Return the versions in a secret's metadata, the newest first."""
    found = (Version(int(number), state_of(about), about) for number, about in metadata.get("versions", {}).items())
    return sorted(found, reverse=True)


@page("metadata/{name...}", view="versions", engine=VERSIONED)
async def list_versions(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    secret.store.follow(name)  # The open page is updated when the secret changes.
    metadata = await ctx.api.read(secret.path("metadata"))
    after = version_in(ctx.query, "after")
    versions = [each for each in _versions(metadata) if not after or each.number < after]
    live = [each.number for each in versions if each.state == "live"]
    return ctx.render(
        "kv/versions.html",
        secret=secret,
        versions=versions[:PAGE_VERSIONS],
        newest=metadata["current_version"],
        earlier=dict(pairwise(live)),  # for each live version, the next older live one
        next_after=versions[PAGE_VERSIONS - 1].number if len(versions) > PAGE_VERSIONS else "",
    )


@page("data/{name...}", view="diff", engine=VERSIONED)
async def compare_versions(ctx: PageContext, name: str) -> Response:
    """Compare the versions `from` and `to`; by default the newest with the one before it."""
    secret = await open_secret(ctx, name)
    new = _existing(await secret.comparable(version_in(ctx.query, "to")))
    preceding_version = max(1, (new.version or 0) - 1)
    old = _existing(await secret.comparable(version_in(ctx.query, "from") or preceding_version))
    keys = compared_keys(old.data, new.data)
    rows = [each for each in keys if each.change not in ("equal", "unknown")]
    return ctx.render(
        "kv/diff.html",
        secret=secret,
        old=old,
        new=new,
        rows=rows[:DIFFERENCES_SHOWN_MAX],
        hidden_count=max(0, len(rows) - DIFFERENCES_SHOWN_MAX),
        other_count=len(keys) - len(rows),
        versions=_versions(await secret.metadata()),
    )


def _existing(snapshot: Snapshot) -> Snapshot:
    if snapshot.state == "missing":
        raise NotFound("there is no such version; old versions are removed")
    return snapshot


@action("data/{name...}", "rollback", engine=VERSIONED)
async def roll_back(ctx: PageContext, name: str) -> Response:
    """Write an old version's data as a new version, if the one that the person saw is still the newest."""
    secret = await open_secret(ctx, name)
    number = _chosen(ctx)
    old = _existing(await secret.read(number, is_masked=True))  # Nobody sees the values, so reports count no use.
    if old.state != "live":
        raise InvalidRequest(f"version {number} is {old.state}")
    reply = await secret.write(old.data, version_in(ctx.form, "newest"))
    return ctx.redirect(secret.url(), f"Version {number} is restored as version {reply.data['version']}.")


@action("data/{name...}", "delete", engine=VERSIONED)
async def delete_version(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    number = version_in(ctx.form)
    # A write to `delete/` deletes a chosen version. A token without that right may still delete at `data/`, but that hits
    # whichever version is the newest. So it is done only if the person means that one.
    if number and secret.may.delete:
        await ctx.api.write(secret.path("delete"), {"versions": [number]})
    elif number in (0, (await secret.outline()).version):
        await ctx.api.delete(secret.path())
    else:
        raise InvalidRequest("your token may only delete the newest version, and that is another one; reload the page")
    notice = f"Version {number} is deleted." if number else "The newest version is deleted."
    return ctx.redirect(_return_url(ctx), notice)


@action("data/{name...}", "undelete", engine=VERSIONED)
async def undelete_version(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    number = _chosen(ctx)
    await ctx.api.write(secret.path("undelete"), {"versions": [number]})
    return ctx.redirect(_return_url(ctx), f"Version {number} is undeleted.")


@action("data/{name...}", "destroy", engine=VERSIONED)
async def destroy_version(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    number = _chosen(ctx)
    await ctx.api.write(secret.path("destroy"), {"versions": [number]})
    return ctx.redirect(_return_url(ctx), f"Version {number} is destroyed.")


@secret_action("remove")
async def remove_secret(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    seen_version = version_in(ctx.form, "newest")  # the newest version when the page was shown
    if seen_version and (await secret.outline()).version not in (0, seen_version):
        raise Outdated("this secret has a version that you have not seen; reload the page")
    await ctx.api.delete(secret.path("metadata"))
    note_recent(ctx, exists=False)  # This takes it off the list of recent secrets.
    return ctx.redirect(secret.back_url, f"{secret.title} is permanently deleted.")


def _chosen(ctx: PageContext) -> int:
    if number := version_in(ctx.form):
        return number
    raise InvalidRequest("choose a version")


def _return_url(ctx: PageContext) -> str:
    return own_address(ctx.form.get("back", ""), ctx.url(ctx.path))
