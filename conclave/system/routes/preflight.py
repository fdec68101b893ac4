"""sys/internal/ui/mounts/PATH, which agents and the command line read before they use a kv mount.

This *preflight* request tells a client where the mount of a path ends, and whether the engine has versions. It needs no
permission for its own path. So the route is declared without authentication, and the handler checks the token itself.

Source: Vault's API page "sys/internal/ui/mounts"; recorded from a real server.
"""

from typing import Any

from conclave.core.context.caller import acl_of_caller
from conclave.core.context.permissions import find_token
from conclave.core.context.request_context import RequestContext
from conclave.core.request import namespace_routing
from conclave.core.routing.mounts import Mount
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import PermissionDenied


class PreflightOperations:
    """The mount of a path; workers serve it, too."""

    unlisted = ("internal/",)  # The web interface does not offer these paths.

    @operation("internal/ui/mounts/{path...}", read=True, authenticated=False, works=Works.IN_NAMESPACES)
    def preflight(self, ctx: RequestContext, path: str) -> Response:
        """Describe the mount that a path belongs to, if the caller's token reaches anything in it."""
        # The path may start with namespaces below the request's: "team/secret/app" is "secret/app" in the view of "team/".
        view, path_in_namespace = namespace_routing.descend(ctx.view, path.strip("/"))
        acl = acl_of_caller(ctx, view)
        if acl is None:
            raise PermissionDenied("permission denied")
        mount = view.router.locate(path_in_namespace).mount
        if mount is None or not acl.reaches(mount.path):
            raise PermissionDenied(
                "preflight capability check returned 403, please ensure client's policies grant access to path "
                f'"{path.strip("/")}/"'
            )
        relative_namespace = view.namespace.path.removeprefix(ctx.view.namespace.path)
        described = described_for_clients(ctx, mount) | {"path": relative_namespace + mount.table_path}
        # The command line sends extra requests only if its token has no use limit. It asks here, because a lookup of the
        # token would spend one of those uses.
        if ctx.request.query.get("uses") == "true":
            record = find_token(view, ctx.request.token)
            described["conclave_unlimited_uses"] = record is not None and not record.num_uses
        return Response(described)


def described_for_clients(ctx: RequestContext, mount: Mount) -> dict[str, Any]:
    """Describe a mount. Unlike sys/mounts, show the system's TTLs, and not 0, if the mount has none of its own."""
    described = mount.describe(ctx.view.version_of(mount))
    limits = ctx.view.limits
    described["config"]["default_lease_ttl"] = mount.default_lease_ttl_seconds or limits.default_lease_ttl_seconds
    described["config"]["max_lease_ttl"] = mount.max_lease_ttl_seconds or limits.max_lease_ttl_seconds
    return described
