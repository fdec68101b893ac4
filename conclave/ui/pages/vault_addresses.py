"""Redirects from the addresses of Vault's web interface, which people have in bookmarks and runbooks.

They apply only where no mount has the path, so a mount named `vault` stays usable. Source: the routes of Vault's interface.
"""

import re
from typing import Final
from urllib.parse import unquote

from starlette.responses import Response

from conclave.sdk.errors import NotFound
from conclave.ui.addresses import VAULT_PREFIX
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount
from conclave.ui.routing import NO_MOUNT, page

_PAGES: Final = (
    (r"|dashboard|secrets|secrets-engines", "", ""),
    (r"settings/mount-secret-backend|secrets-engines/enable", "sys/mounts", "new"),
    (r"policies(?:/acl)?", "sys/policies/acl/", ""),
    (r"policies/acl/create", "sys/policies/acl/", "new"),
    (r"policy/acl/(.+)/edit", r"sys/policies/acl/\1", "edit"),
    (r"policy/acl/(.+)", r"sys/policies/acl/\1", ""),
    (r"access", "sys/auth", ""),
    (r"access/identity/entities", "identity/entity/id/", ""),
    (r"access/identity/groups", "identity/group/id/", ""),
    (r"access/leases(?:/list)?", "sys/leases/lookup/", ""),
    (r"access/namespaces", "sys/namespaces/", ""),
    (r"storage/raft", "sys/cluster", ""),
    (r"tools/unwrap", "sys/wrapping/unwrap", ""),
    (r"tools(?:/\w+)?", "sys/tools", ""),
)
"""Each row has a pattern for Vault's path below /ui/vault/, our path, and our view, such as the form "edit" of that path."""

_SECRET_PAGES: Final = (
    (r"(?:kv/)?list/(.+)", "metadata", "/", ""),
    (r"create/(.+)", "data", "/", "new"),
    (r"(?:kv/)?create()", "data", "", "new"),
    (r"show/(.+)", "data", "", ""),
    (r"edit/(.+)", "data", "", "edit"),
    (r"kv/(.+?)/(?:details/edit|patch)", "data", "", "edit"),
    (r"kv/(.+)/metadata/edit", "metadata", "", "edit"),
    (r"kv/(.+)/metadata/versions", "metadata", "", "versions"),
    (r"kv/(.+)/metadata/diff", "data", "", "diff"),
    (r"kv/(.+)/metadata", "metadata", "", ""),
    (r"kv/(?!(?:list|configuration)\Z)(.+?)(?:/details|/paths)?", "data", "", ""),
)
"""The pages of secrets and folders. The first row that matches applies. Each row has:

* a pattern for Vault's path below a kv mount, still percent-encoded; its group is the name of the secret or folder;
* the *area*: the segment that our path has between the mount and the name, in version 2 of the engine;
* the ending of our path: a slash for a folder;
* our view.
"""


@page(VAULT_PREFIX.removesuffix("/"), engine=NO_MOUNT)
@page(VAULT_PREFIX + "{path...}", engine=NO_MOUNT)
async def vault_page(ctx: PageContext, path: str = "") -> Response:
    for pattern, target, view in _PAGES:
        if match := re.fullmatch(pattern, path.removesuffix("/")):
            return ctx.redirect(ctx.url(match.expand(target), view=view))
    section, _, rest = path.partition("/")
    mount = await ctx.mounts.at(rest) if section in ("secrets", "secrets-engines") else None
    if mount is None:
        raise NotFound("there is no such page, or your token has no access to its mount")
    return ctx.redirect(_address_in(ctx, mount))


def _address_in(ctx: PageContext, mount: Mount) -> str:
    """Return the page of a secret or folder; for anything else, that of the mount."""
    # Vault encodes the slashes within a name, so "a%2Fmetadata" is a secret, and "a/metadata" a page about one.
    # Only the raw path keeps that difference. This cuts its segments up to the end of the mount, whose own slashes may be
    # encoded, too: "/ui/vault/secrets/team%2Fkv/show/a%2Fb" leaves "show/a%2Fb".
    raw_path = ctx.request.scope["raw_path"].decode()
    depth = f"/ui/vault/secrets/{mount.path}".count("/")
    below = re.split(r"/|%2[Ff]", raw_path + "/", maxsplit=depth)[-1].rstrip("/")
    if mount.kind not in ("kv", "kv-v2", "cubbyhole"):
        return ctx.url(mount.path)
    for pattern, area, ending, view in _SECRET_PAGES:
        if match := re.fullmatch(pattern, below):
            name = unquote(match[1]).removesuffix(ending) + ending
            if view == "new":  # Vault passes the start of a new secret's name in the query.
                name = ctx.query.get("initialKey", name)
            path = f"{mount.path}{area}/{name}" if mount.kind == "kv-v2" else mount.path + name
            return ctx.url(path, view=view, version=None if view else ctx.query.get("version"))
    return ctx.url(mount.path)
