"""sys/internal/specs/openapi, and help on any path, generated from the declarations.

Both show a caller the mounts that its token may use, and those that are shown to everybody. Help is requested with
`GET <path>?help=1`; the API translates that to `sys/internal/help/<path>`.
"""

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

import conclave
from conclave.core.context.caller import acl_of_caller
from conclave.core.context.request_context import RequestContext
from conclave.core.policy.acl import Acl
from conclave.core.request import namespace_routing
from conclave.core.routing.mounts import Mount
from conclave.core.routing.router import no_handler
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Engine, Later, Response, operation
from conclave.sdk.errors import NotFound, PermissionDenied, unsupported_path
from conclave.sdk.fields.marks import ignored
from conclave.system.routes import openapi

PIECE: Final = 128
"""How many mounts are described before yielding to the event loop: about 2 ms."""
JSON: Final = "application/json"


class SpecFields(Struct):
    """Which document."""

    generic_mount_paths: Annotated[
        bool, Meta(description="Name mounts by parameters: `/{secret_mount_path}/data/{path}`.")
    ] = False
    context: Annotated[str, ignored("there is one document")] = ""


class SpecOperations(Engine):
    """The describing part of `sys/`; mixed into `System`."""

    type = "system-specs"

    @operation("internal/specs/openapi", read=SpecFields, authenticated=False)
    @operation("internal/specs/openapi", update=SpecFields, writes=False, authenticated=False)
    def describe_api(self, ctx: RequestContext, body: SpecFields) -> Response | Later:
        """Describe all paths that are visible to the client, as OpenAPI."""
        acl = acl_of_caller(ctx)
        mounts = sorted(ctx.view.router.mounts, key=lambda mount: mount.path)
        described = (_described(ctx, acl, mount, is_generic=body.generic_mount_paths) for mount in mounts)
        version = "" if acl is None and "version" in ctx.request.redacted else conclave.SERVED_VERSION
        return _document(described, version) if len(mounts) <= PIECE else _document_later(described, version)

    @operation("internal/help/{path...}", read=True, authenticated=False)
    def help_on_path(self, ctx: RequestContext, path: str) -> Response:
        """Describe one path."""
        view, within = namespace_routing.descend(ctx.view, path)
        if acl_of_caller(ctx, view) is None:
            raise PermissionDenied("permission denied")
        location = view.router.locate(within)
        if location.mount is None:
            raise no_handler(path)
        engine = _engine_of(ctx, location.mount)
        if engine is None:
            raise NotFound
        help_text = openapi.help_text(type(engine), location.relative_path)
        if help_text is None:
            raise unsupported_path()
        paths = openapi.mount_paths(location.mount.path, type(engine))
        document = msgspec.json.decode(openapi.openapi([paths], conclave.SERVED_VERSION))
        return Response({"help": help_text, "see_also": None, "openapi": document}, is_bare=True)


def _described(ctx: RequestContext, acl: Acl | None, mount: Mount, *, is_generic: bool) -> bytes:
    """Return the paths of a mount; nothing if it is not visible to the client."""
    is_shown = (acl is not None and acl.reaches(mount.path)) or mount.listing_visibility == "unauth"
    engine = _engine_of(ctx, mount)
    return (
        openapi.mount_paths(mount.path, type(engine), is_generic=is_generic) if is_shown and engine is not None else b""
    )


def _document(mounts: Iterable[bytes], version: str) -> Response:
    return Response(raw=openapi.openapi(filter(None, mounts), version), content_type=JSON)


async def _document_later(mounts: Iterable[bytes], version: str) -> Response:
    return _document([described async for described in cooperatively(mounts, PIECE)], version)


def _engine_of(ctx: RequestContext, mount: Mount) -> Engine | None:
    registry = ctx.view.methods if mount.is_auth else ctx.view.engines
    return registry.get(mount.engine_key)
