"""Counts what a mount holds, for the confirmation that a person must give before the mount is disabled.

The work is bounded, so a count may be only a minimum.
"""

from typing import Final

from conclave.sdk.errors import NotFound, RequestError
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount
from conclave.ui.pages.declared.outline import outline_of

NAMES_MAX: Final = 20_000
LISTS_MAX: Final = 100
"""The limits of one count: the names that it reads, and its list requests, each of which appears in the audit log."""
_KV_AREAS: Final = {"kv": "", "kv-v2": "metadata/"}
"""For each version of kv, the path below the mount at which its secrets are listed."""


async def contents_of(ctx: PageContext, mount: Mount) -> list[str]:
    """Return phrases such as "3 roles" and "at least 20,000 secrets", as far as the token may list them."""
    nouns = await _nouns_by_folder(mount)
    permissions = await ctx.api.permissions(nouns)
    phrases = []
    for folder, (singular, plural) in nouns.items():
        # A scan lists all subfolders in one request. It needs `is_known`, because unknown permissions allow everything.
        may_scan = mount.kind in _KV_AREAS and permissions.is_known and permissions.allows(folder, "scan")
        if not may_scan and not permissions.allows(folder, "list"):
            continue
        count, is_exact = await _count(ctx, "SCAN" if may_scan else "LIST", folder)
        is_mount_empty = count == 0 and is_exact and len(nouns) == 1
        if count > 0 or is_mount_empty:
            noun = singular if count == 1 else plural
            phrase = f"{count:,} {noun}"
            phrases.append(phrase if is_exact else f"at least {phrase}")
    return phrases


async def _nouns_by_folder(mount: Mount) -> dict[str, tuple[str, str]]:
    """Return the paths to count in, each with the singular and the plural for its items."""
    if mount.kind in _KV_AREAS:
        return {mount.path + _KV_AREAS[mount.kind]: ("secret", "secrets")}
    await mount.load_engine()
    # A collection is one kind of the engine's objects, such as its roles. Only those count that the web interface offers,
    # and that a list request returns. With `hints.lists`, the names come from a read instead.
    collections = outline_of(mount.engine).collections if mount.engine else ()
    nouns = {}
    for each in collections:
        if each.is_offered and not each.listing.hints.lists:
            plural = each.noun[0] + each.title[1:]  # The title is the plural, but starts with a capital.
            nouns[mount.path + each.list_path] = (each.noun, plural)
    return nouns


async def _count(ctx: PageContext, method: str, top: str) -> tuple[int, bool]:
    """Return the number of names below a folder, and whether those are all."""
    waiting = [top]
    count = 0
    names_left = NAMES_MAX
    is_exact = True
    for _ in range(LISTS_MAX):
        if not waiting or names_left <= 0:
            break
        folder = waiting.pop()
        try:
            names = (await ctx.api.call(method, folder, query={"limit": names_left})).data.get("keys") or []
        except RequestError as error:
            if not isinstance(error, NotFound):  # The API reports an empty folder as not found.
                is_exact = False
            continue
        waiting += [folder + name for name in names if name.endswith("/")]
        count += sum(1 for name in names if not name.endswith("/"))
        names_left -= len(names)
    return count, is_exact and not waiting and names_left > 0
