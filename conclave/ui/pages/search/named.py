"""Finds policies and roles by their paths, for the search. They have no index, so their lists are read, within limits.

A *folder* is the path of such a list, such as `sys/policies/acl/` or `database/roles/`. An engine's *outline*, which is
derived from its routes, tells where it lists roles (`pages/declared/outline.py`). If the token may not list every folder, the
paths in the rules of its own policies are searched, too.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from conclave.core.policy.rule_index import is_pattern
from conclave.core.search.entries import fold
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import RequestError
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount, mount_at
from conclave.ui.navigation import POLICIES
from conclave.ui.pages.declared.outline import Collection, outline_of
from conclave.ui.rules import granted_below

LISTS_MAX: Final = 40
"""The most folders that one search lists."""
NAMES_MAX: Final = 5000
"""The most names that are read from one folder. Each pause in typing reads them all."""
CHECKED_PATHS_MAX: Final = 500
"""The most folders, and the most matches, for which the token's capabilities are queried."""
RULES_AT_ONCE: Final = 256
"""After this many of the token's rules, other requests get a turn."""


class Named(NamedTuple):
    """The matching paths that the token may open, and whether no limit was reached."""

    paths: list[str]
    is_complete: bool


async def policies_and_roles(ctx: PageContext, words: Sequence[str], prefix: str, limit: int) -> Named:
    """Return the policies and roles whose path starts with `prefix`, and has all words, at least one in its last segment.

    The words must be results of `fold`, which removes differences of case.
    """
    mounts = await ctx.mounts.all("auth", "secret")
    folders = await _folders(mounts, prefix)
    permissions = await ctx.api.permissions(folders[:CHECKED_PATHS_MAX])
    if not permissions.is_known:  # Trying would fill the audit log with denials.
        return Named([], is_complete=True)
    listable = [each for each in folders[:CHECKED_PATHS_MAX] if permissions.allows(each, "list")]
    found, is_complete = await _listed_matches(ctx, listable, words, prefix)
    if len(listable) < len(folders):  # The token's own rules may name what it cannot list.
        rules = cooperatively(await granted_below(ctx, ""), RULES_AT_ONCE)
        found += [path async for path in rules if _matches(path, words, prefix) and _names_one(mounts, path)]
    found = list(dict.fromkeys(found))
    if len(found) > limit or len(folders) > CHECKED_PATHS_MAX:
        is_complete = False
    return Named(found[:limit], is_complete)


async def _folders(mounts: Sequence[Mount], prefix: str) -> list[str]:
    """Return the lists of policies and roles that may have paths with this prefix."""
    # Mounts of one kind have their roles at the same paths, so one mount of each kind is examined.
    one_mount_by_kind = {mount.kind: mount for mount in mounts}
    roles_by_kind = {}
    for kind, mount in one_mount_by_kind.items():
        await mount.load_engine()
        roles_by_kind[kind] = list(_roles(mount))
    folders = [POLICIES]
    for mount in mounts:
        folders += [mount.path + roles.list_path for roles in roles_by_kind[mount.kind]]
    return [each for each in folders if each.startswith(prefix) or prefix.startswith(each)]


async def _listed_matches(ctx: PageContext, folders: Sequence[str], words: Sequence[str], prefix: str) -> Named:
    """Return the matches in some lists that the token may read."""
    is_complete = len(folders) <= LISTS_MAX
    paths = []
    for folder in folders[:LISTS_MAX]:
        with suppress(RequestError):  # one list that fails must not hide the others
            listing = await ctx.api.listing(folder, limit=NAMES_MAX)
            paths += [folder + name for name in listing.names if _matches(folder + name, words, prefix)]
            if listing.next_after:
                is_complete = False
    permissions = await ctx.api.permissions(paths[:CHECKED_PATHS_MAX])
    readable = [path for path in paths[:CHECKED_PATHS_MAX] if permissions.allows(path, "read")]
    return Named(readable, is_complete and len(paths) <= CHECKED_PATHS_MAX)


def _roles(mount: Mount) -> Iterator[Collection]:
    """Return the lists of a mount's engine whose items are roles with paths of their own."""
    collections = outline_of(mount.engine).collections if mount.engine else ()
    return (each for each in collections if each.is_offered and each.item and each.noun.endswith("role"))


def _matches(path: str, words: Sequence[str], prefix: str) -> bool:
    folded = fold(path)
    if not path.startswith(prefix) or not all(word in folded for word in words):
        return False
    _, _, name = folded.rpartition("/")
    # Of a word with slashes, such as "roles/app", only the last segment can be in the name.
    return any(word.rpartition("/")[2] in name for word in words)


def _names_one(mounts: Sequence[Mount], rule: str) -> bool:
    """Whether a rule of the token is about one policy or role, or a use of it: "database/creds/app"."""
    mount = mount_at(mounts, rule)
    if is_pattern(rule) or mount is None or mount.engine is None:
        return False
    outline = outline_of(mount.engine)
    found = outline.endpoint_at(rule.removeprefix(mount.path))
    if rule.startswith(POLICIES):
        return True
    return found is not None and outline.owner_of(found.endpoint) in list(_roles(mount))
