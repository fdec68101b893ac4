"""The page of a folder of secrets, and the pages that complete or open a name that somebody has typed.

A name is shown if the token's policies cover it, and linked if its page has something for the token. A folder that cannot
be listed shows the paths below it that the policies name.

`rules` are the token's rules that lead into a folder, by their paths below it: "db", "shop/*", "+/mail". A rule's *starting
point* is the secret that it names, or the folder before its first wildcard. `store.py` hides the differences between kv's
versions and the cubbyhole.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final, NamedTuple

from starlette.responses import JSONResponse, Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.ui import routing
from conclave.ui.addresses import ROOT, VAULT_PREFIX, own_address
from conclave.ui.client import PAGE_NAMES, Listing, Permissions
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.facts import facts_of
from conclave.ui.pages.kv.places import place_from
from conclave.ui.pages.kv.rules import is_only_folder, may_copy, rules_below
from conclave.ui.pages.kv.store import KINDS, VERSIONED, Store, folder_of, is_folder, just_before, secret_page
from conclave.ui.routing import page
from conclave.ui.rules import starting_point

EXAMINED_NAMES_MAX: Final = 10 * PAGE_NAMES
"""Names that one page checks against the token's policies; with many hidden ones, the page is shorter."""

ANY_NAME: Final = "new-secret"
"""A made-up name. The token's rights at this name in a folder stand for its rights at that folder's secrets in general."""


class Entry(NamedTuple):
    name: str
    url: str  # empty if the token may only see the name
    is_expandable: bool = False


async def folder_page(ctx: PageContext, folder: str) -> Response:
    store = Store(ctx)
    store.follow(folder)  # The open page is updated when a secret below the folder changes.
    list_path = store.path("metadata", folder)
    permissions = await ctx.api.permissions([list_path, *store.paths_above(folder), *store.paths_of(folder + ANY_NAME)])
    rules = await rules_below(store, folder)
    # `rights` returns a tuple with a flag for each operation on a secret. So `any` of it tells whether one is allowed.
    may = store.rights(permissions, folder + ANY_NAME)
    after = ctx.query.get("after", "")
    try:
        if folder and not rules:
            listing = await _required_listing(store, permissions, folder, after)
        else:  # The page can show the paths that the rules name instead, and the root folder opens for every token.
            listing = await _optional_listing(store, permissions, folder, after)
    except InvalidRequest as error:
        if store.mount.kind != "cubbyhole":
            raise
        return ctx.render("kv/no_cubbyhole.html", error=error)  # the sidebar also leads batch tokens here
    # `listing` is None if the token may not list the folder. An empty `Listing` is true, so it is not replaced.
    entries, next_after = await _entries(store, folder, listing or _starting_points(rules, after), rules)
    secrets = [each.name for each in entries if not is_folder(each.name)]
    return ctx.render(
        "kv/folder.html",
        store=store,
        folder=folder,
        title=store.mount.path + folder,
        crumbs=store.crumbs(permissions, folder),
        entries=entries,
        facts=await facts_of(store, folder, secrets, _span(listing, secrets)),
        may=may,
        can_copy=await may_copy(store, may),
        recovery_url=await store.recovery_url(folder),
        next_after=next_after,
        is_searchable=bool(store.mount.engine and store.mount.engine.searchable),
        is_listed=listing is not None,
        patterns=sorted(rule for rule in rules if not starting_point(rule))[:PAGE_NAMES],  # rules that get no link
        can_create=may.create or _has_creating_rule(rules),
        current_tab="" if folder else "Secrets",
    )


async def _required_listing(store: Store, permissions: Permissions, folder: str, after: str) -> Listing | None:
    """List a subfolder that no rule leads into; None if the token may use its secrets, but not list them.

    A token without any right there requests the listing anyway, because its denial names the missing rule.
    """
    may_use_secrets = any(store.rights(permissions, folder + ANY_NAME))
    if may_use_secrets and not store.may_list(permissions, folder):
        return None
    return await _listing(store, folder, after)


async def _optional_listing(store: Store, permissions: Permissions, folder: str, after: str) -> Listing | None:
    """List a folder; None if the token may not."""
    if not store.may_list(permissions, folder):
        return None
    try:
        return await _listing(store, folder, after)
    except PermissionDenied:  # a token that may not query its capabilities, or a rule that forbids paging
        return None


async def _listing(store: Store, folder: str, after: str) -> Listing:
    return await store.ctx.api.listing(store.path("metadata", folder), after, EXAMINED_NAMES_MAX)


def _starting_points(rules: Iterable[str], after: str) -> Listing:
    """Return the paths that rules name, in place of a listing."""
    names = sorted(name for name in set(map(starting_point, rules)) if name > after)
    shown = names[:EXAMINED_NAMES_MAX]
    next_after = shown[-1] if len(shown) < len(names) else ""
    return Listing(shown, info={}, next_after=next_after)


def _span(listing: Listing | None, secrets: Sequence[str]) -> int:
    """Return the number of listed names from the first shown secret to the last, with folders and hidden names.

    `facts_of` must list that many names to cover all shown secrets.
    """
    if listing is None or not secrets:
        return 0
    return sum(secrets[0] <= each <= secrets[-1] for each in listing.names)


def _has_creating_rule(rules: Mapping[str, Collection[str]]) -> bool:
    """Whether a rule lets the token create some secret directly in the folder."""
    return any("create" in capabilities for rule, capabilities in rules.items() if "/" not in rule)


async def _entries(store: Store, folder: str, listing: Listing, rules: Iterable[str]) -> tuple[list[Entry], str]:
    """Return a page of the names that the token can use, and the name that the next page follows."""
    ways = _folders_on_the_way(rules)
    entries: list[Entry] = []
    for names in batched(listing.names, PAGE_NAMES + 1, strict=False):  # One more shows that a page follows.
        probes = [folder + name for name in names]
        probes += [folder + name + ANY_NAME for name in names if is_folder(name)]
        permissions = await store.ctx.api.permissions(path for probe in probes for path in store.paths_of(probe))
        candidates = [_entry(store, permissions, folder, name, ways) for name in names]
        entries += [entry for entry in candidates if entry is not None]
        if len(entries) > PAGE_NAMES:
            return entries[:PAGE_NAMES], entries[PAGE_NAMES - 1].name
    return entries, listing.next_after


def _folders_on_the_way(rules: Iterable[str]) -> set[str]:
    """Return the folders that rules lead through: "a/" and "a/b/" for the rule "a/b/c"."""
    folders = set()
    for rule in rules:
        for position, character in enumerate(rule):
            if character == "/":
                folders.add(rule[: position + 1])
    return folders


def _entry(store: Store, permissions: Permissions, folder: str, name: str, ways: Collection[str]) -> Entry | None:
    """Return the row of a name, or None if it is hidden; `ways` are the folders that rules lead through."""
    full = folder + name
    # For a secret, this tells whether a rule with `list` covers the secret's own path. That shows its name, without a link.
    is_listable = store.may_list(permissions, full)
    if is_folder(name):
        leads_to_rule = name in ways or "+/" in ways  # In a rule, "+" matches any folder.
        is_usable = is_listable or leads_to_rule or any(store.rights(permissions, full + ANY_NAME))
        return Entry(name, store.url(full), is_expandable=is_listable) if is_usable else None
    if any(store.rights(permissions, full)):
        return Entry(name, store.url(full))
    return Entry(name, url="") if is_listable else None


@secret_page("go")
async def go_to(ctx: PageContext, name: str) -> Response:
    """Lead to a typed secret or folder, or else to its place in the list."""
    typed = clean_value(ctx.query.get("query", ""))
    # A pasted link of Vault's web interface leads to the same path on this server.
    if of_vault := re.fullmatch(f"https?://[^/]+({ROOT}{VAULT_PREFIX}.*)", typed):
        return ctx.redirect(own_address(of_vault[1]))
    store, target = await place_from(Store(ctx), name, typed)
    if is_folder(target):
        return ctx.redirect(store.url(target))
    secret = await store.secret(target)
    is_listed = await secret.is_listed()
    if is_listed is None:  # The token may not list the folder, so there is no place in a list to lead to.
        return ctx.redirect(secret.url())
    if is_listed or await is_only_folder(secret):  # The page of a secret leads on to a folder with its name.
        return ctx.redirect(secret.url())
    return ctx.redirect(store.url(secret.folder, after=secret.title))


@secret_page("paths")
async def complete_path(ctx: PageContext, name: str) -> Response:
    """Respond with the mounts, folders and secrets that begin with a typed text; for a folder's page, without secrets."""
    typed = ctx.query.get("typed", "")
    following = await ctx.mounts.page("secret", typed, PAGE_NAMES)
    paths = [each.path for each in following if each.kind in KINDS]
    mount = await ctx.mounts.at(typed)
    if mount and mount.kind in KINDS and typed.isprintable():
        store = Store(ctx, mount)
        folder = folder_of(typed[len(mount.path) :])
        start = typed.rpartition("/")[2]
        offers_secrets = not is_folder(name)
        with suppress(InvalidRequest):
            entries = await _entries_from(store, folder, start)
            if not offers_secrets:
                entries = [each for each in entries if is_folder(each.name)]
            paths += [mount.path + folder + each.name for each in entries]
    return JSONResponse([each for each in paths if each.startswith(typed) and each != typed])


async def _entries_from(store: Store, folder: str, start: str) -> list[Entry]:
    """Return a page of a folder's entries that begins at the name `start`."""
    rules = await rules_below(store, folder)
    after = just_before(start) if start else ""
    permissions = await store.ctx.api.permissions([store.path("metadata", folder)])
    listing = await _optional_listing(store, permissions, folder, after)
    entries, _ = await _entries(store, folder, listing or _starting_points(rules, after), rules)
    return entries


@page("{name...}", engine=VERSIONED)
async def command_line_path(ctx: PageContext, name: str) -> Response:
    """Lead from a path without `data/` or `metadata/`, as `conclave kv` takes it, to its page."""
    if name in ("", "metadata"):
        return await folder_page(ctx, "")
    # `config` is the mount's own setting, not a secret. It gets the page that is derived from the engine's declarations.
    if name == "config" and (declared := routing.find(routing.ANY_ENGINE, "GET", "", name)):
        route, arguments = declared
        return await route.handler(ctx, **arguments)
    return ctx.redirect(Store(ctx).url(name, version=ctx.query.get("version")))
