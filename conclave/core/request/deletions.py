"""Ends the grants of a role, and those on a role or a key, in the step that deletes it.

A *grant* gives a subject access to an object (`core/grants/`). The role of an auth method can be the subject, and a role or
key of a secrets engine can be the object. These have a name, but no id. So if their grants stayed, a successor with the same
name would get them.

Handlers do not report what they have deleted. Instead, the request's path is read again, to see whether its object is gone.
"""

from conclave.core.context.request_context import RequestContext
from conclave.core.grants import former
from conclave.core.grants.endings import end_role, end_with_object, homes_of
from conclave.core.grants.store import ROLE_DIRECTORIES, Grants
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.mounts import Mount
from conclave.sdk.engine import compile_pattern


def end_grants(ctx: RequestContext) -> None:
    """Call this after the handler of a deletion, and after each of its steps."""
    mount = ctx.location.mount
    path = ctx.location.relative_path
    if mount is None or not ctx.view.transaction.has_changes:
        return
    if mount.is_auth:
        directory = ROLE_DIRECTORIES.get(mount.type)  # such as "role/"; None if no grant can be for this method's roles
        if directory and path.startswith(directory) and _is_gone(ctx, mount, path):
            end_role(ctx.view, mount, path.removeprefix(directory))
    elif any(not kind.has_folders and compile_pattern(kind.pattern).fullmatch(path) for kind in ctx.engine.grantable):
        # Kinds with folders, such as kv secrets, are left out: their grants are on paths, whose objects need not exist.
        _end_grants_on(ctx, mount, path)


def _end_grants_on(ctx: RequestContext, mount: Mount, path: str) -> None:
    # A grant may spell the object's name in another case. Whether "keys/Web" is the deleted "keys/web" depends on the
    # engine. So the grants are found regardless of case, and each ends only if a read of its own spelling finds nothing.
    # A grant's *home* is the namespace that stores it: the mount's own, or one above.
    for home, path_from_home in homes_of(ctx.view):
        mount_path = path_from_home + mount.path
        paths_by_grant = {each.name: each.path for each in Grants(home).at(mount.uuid, path)}
        # Release 0.6.0 stored each grant as a policy. The path in its header starts at the home, not at the mount.
        for name, header in former.headers(home).items():
            if header.path.lower() == (mount_path + path).lower():
                paths_by_grant[name] = header.path[len(mount_path) :]
        for name, spelled in paths_by_grant.items():
            if _is_gone(ctx, mount, spelled):
                end_with_object(home, mount, name)


def _is_gone(ctx: RequestContext, mount: Mount, path: str) -> bool:
    return InnerRead(ctx.view, ctx.runtime, mount, path).data() is None
