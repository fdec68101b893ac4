"""Compares the secrets of a loaded snapshot with today's, as far as the token may list and read both.

*Today* is the live state. Only the values are compared, not the versions, so a recovered secret is equal again.

The person has not asked for these reads, and does not see their values. So reports do not count them as uses of the secrets,
and the page does not offer to request an approval for one that needs it (`_quiet`).
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from conclave.sdk.errors import PermissionDenied, TooManyRequests
from conclave.ui.client import PAGE_NAMES, ApiClient, Listing
from conclave.ui.mounts import Mount
from conclave.ui.pages.kv.values import canonical
from conclave.ui.pages.recovery.past import KV_KINDS, Past, api_path_of, read_secret


class Today(NamedTuple):
    """Where a secret or folder of the snapshot is today. `mount` is None if no kv mount is there; all results are then empty.

    For a folder, `name` selects one of its entries.
    """

    api: ApiClient
    mount: Mount | None
    path: str

    def api_path(self, name: str = "", area: str = "data") -> str:
        return api_path_of(self.mount, self.path + name, area) if self.mount else ""

    async def secret(self, name: str = "") -> dict[str, Any] | None:
        return await read_secret(self.api, self.mount, self.path + name) if self.mount else None

    async def listing(self, after: str) -> Listing:
        return await self.api.listing(self.api_path(area="metadata"), after) if self.mount else Listing([], {}, "")


async def today_of(past: Past, path: str) -> Today:
    """Return where a path of the snapshot is today: at the same path, unless its mount has moved."""
    earlier = past.mount_of(path)
    mounts = past.ctx.mounts
    mount = next((each for each in await mounts.all("secret") if each.accessor == earlier.accessor), None)
    if mount is not None:  # The earlier mount still exists, perhaps at another path.
        path = mount.path + path.removeprefix(earlier.path)
    else:
        mount = await mounts.at(path)
    is_kv = mount is not None and mount.kind in KV_KINDS and path.startswith(mount.path)
    return Today(_quiet(past.ctx.api), mount if is_kv else None, path)


def change_between(before: Mapping[str, Any] | None, now: Mapping[str, Any] | None) -> str:
    """Return what has happened to a secret; None stands for a missing or deleted one."""
    if before is None:
        return "absent" if now is None else "added"
    if now is None:
        return "removed"
    return "equal" if canonical(before) == canonical(now) else "changed"


async def compared_folder(past: Past, folder: str, earlier: Listing) -> Listing:
    """Add today's names to one page of a folder's listing in the snapshot.

    The result's `info` has the change of each name, as in `change_between`. It is "unknown" if the secret cannot be read, and
    empty for a subfolder that was neither added nor removed.
    """
    today = await today_of(past, folder)
    mount = past.mount_of(folder)
    api = _quiet(past.api)
    present = None  # stays None if the token may not list today's folder
    with suppress(PermissionDenied):
        present = await today.listing(past.ctx.query.get("after", ""))
    names = sorted({*earlier.names, *(present.names if present else ())})
    has_more = len(names) > PAGE_NAMES or earlier.next_after or (present and present.next_after)
    paths: dict[str, set[str]] = {}  # by name: its API paths in the snapshot and today
    for name in names[:PAGE_NAMES]:
        paths[name] = {api_path_of(mount, folder + name), today.api_path(name)}
        paths[name].discard("")  # Without a kv mount today, the name has no present path.
    permissions = await past.ctx.api.permissions(path for paths_of_name in paths.values() for path in paths_of_name)

    async def change_of(name: str) -> str:
        if name not in earlier.names:
            return "added"
        if present and name not in present.names:
            return "removed"
        if name.endswith("/"):
            return ""
        if all(permissions.allows(path, "read") for path in paths[name]):
            with suppress(PermissionDenied, TooManyRequests):
                return change_between(await read_secret(api, mount, folder + name), await today.secret(name))
        return "unknown"

    changes = {name: await change_of(name) for name in paths}
    return Listing(names=list(changes), info=changes, next_after=max(changes) if has_more else "")


def _quiet(api: ApiClient) -> ApiClient:
    """Return a client whose reads count as no use, and are never offered for approval."""
    client = api.masked()
    # `withheld` collects the reads that need an approval, which the page then offers. Clients share it, so this one gets
    # a dictionary of its own.
    client.withheld = {}
    return client
