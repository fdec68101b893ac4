"""A loaded snapshot as a token sees it, for the pages that browse the snapshot and recover secrets from it.

A *loaded* snapshot is one that the server holds beside the live state, so that requests can read it by its id.
A `path` here is that of the command line, `secret/team/db`. An `api_path` is that of the API, `secret/data/team/db`.
"""

from typing import Any, Final, NamedTuple

from conclave.sdk.errors import NotFound
from conclave.ui import navigation
from conclave.ui.client import ApiClient, Listing
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount, mount_at, mounts_of
from conclave.ui.navigation import RECOVERY_PATH

PAST: Final = RECOVERY_PATH + "/{snapshot_id}/{path...}"
"""The route of these pages."""
KV_KINDS: Final = ("kv", "kv-v2")


class Past(NamedTuple):
    """One namespace of a loaded snapshot: a client that reads it, and the secrets engines that the token sees."""

    ctx: PageContext
    snapshot_id: str
    api: ApiClient
    mounts: list[Mount]

    def url(self, path: str = "") -> str:
        return self.ctx.url(f"{RECOVERY_PATH}/{self.snapshot_id}/{path}")

    def mount_of(self, path: str) -> Mount:
        mount = mount_at(self.mounts, path)
        if mount is None:
            raise NotFound(f'your token sees no secrets engine at "{path}" in this snapshot')
        return mount

    def crumbs(self, path: str) -> list[tuple[str, str]]:
        """Return the labels and addresses of the mount and the folders above a path."""
        # "secret/a/b" and "secret/a/b/" both give the labels "secret/" and "a/". The mount is one label, even with slashes.
        crumbs = []
        start = 0
        for end in range(len(self.mount_of(path).path), len(path)):
            if path[end - 1] == "/":
                crumbs.append((path[start:end], self.url(path[:end])))
                start = end
        return crumbs

    async def listing(self, api_path: str) -> Listing | None:
        """Return the page of names that the query asks for; None if the token may not list them."""
        if not (await self.ctx.api.permissions([api_path])).allows(api_path, "list"):
            return None
        return await self.api.listing(api_path, self.ctx.query.get("after", ""))

    async def secret(self, path: str) -> dict[str, Any] | None:
        return await read_secret(self.api, self.mount_of(path), path)


async def read_secret(api: ApiClient, mount: Mount, path: str) -> dict[str, Any] | None:
    """Return the values of a secret, ordered by key; None if it is missing or deleted."""
    try:
        found = await api.read(api_path_of(mount, path))
    except NotFound:
        return None
    data = found.get("data") if mount.kind == "kv-v2" else found
    return None if data is None else dict(sorted(data.items()))


async def open_past(ctx: PageContext, snapshot_id: str) -> Past:
    api = ctx.api.in_snapshot(snapshot_id)
    engines = navigation.secrets_engines(mounts_of(await api.read("sys/internal/ui/mounts")))
    return Past(ctx, snapshot_id, api, [each for each in engines if each.kind != "cubbyhole"])


def api_path_of(mount: Mount, path: str, area: str = "data") -> str:
    """Return the API's path. Version 2 of kv has an `area`, "data" or "metadata", between the mount and the name."""
    return f"{mount.path}{area}/{path[len(mount.path) :]}" if mount.kind == "kv-v2" else path


def mount_route(path: str) -> str:
    """Return the API's path of a mount as a whole: `sys/mounts/secret` for `secret/`."""
    return f"sys/mounts/{path.strip('/')}"
