"""sys/internal/specs/openapi, and help on any path, generated from the declarations.

Both show a caller the mounts that its token may use, and those that are shown to everybody. Help is requested with
`GET <path>?help=1`; the API translates that to `sys/internal/help/<path>`.

A handler responds at once if it can. If an engine still has to be imported, or there are many mounts, it returns a coroutine
instead (`Later`), so that other requests need not wait.
"""

from collections.abc import Iterable
from functools import partial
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
from conclave.core.state.view import StateView
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import PermissionDenied, unsupported_path
from conclave.sdk.fields.marks import ignored
lazy from conclave.system.routes import openapi

PIECE: Final = 128
"""How many mounts are described before yielding to the event loop: about 2 ms."""
JSON: Final = "application/json"


class SpecFields(Struct):
    """Which document."""

    generic_mount_paths: Annotated[
        bool, Meta(description="Name mounts by parameters: `/{secret_mount_path}/data/{path}`.")
    ] = False
    context: Annotated[str, ignored("there is one document")] = ""


class SpecOperations:
    """The describing part of `sys/`."""

    # The web interface does not offer the paths that start like this.
    unlisted = ("internal/",)

    @operation("internal/specs/openapi", read=SpecFields, authenticated=False, works=Works.IN_NAMESPACES)
    @operation(
        "internal/specs/openapi", update=SpecFields, writes=False, authenticated=False, works=Works.IN_NAMESPACES
    )
    def describe_api(self, ctx: RequestContext, body: SpecFields) -> Response | Later:
        """Describe all paths that are visible to the client, as OpenAPI."""
        acl = acl_of_caller(ctx)  # None without a usable token
        # `public` has only the mounts that are listed without a token.
        router = ctx.view.router.public if acl is None else ctx.view.router
        engines = router.one_of_each_engine()
        # This generator is lazy, so no mount is described before `later` has loaded the engines. A hidden mount gives b""
        # instead of being left out, so that `cooperatively` also counts the time for checking it.
        described = (
            _described(ctx, mount, is_generic=body.generic_mount_paths) if _is_shown(acl, mount) else b""
            for mount in router.mounts
        )
        # `redacted` names the fields that the request's listener hides from clients without a token.
        hides_version = acl is None and "version" in ctx.request.redacted
        version = "" if hides_version else conclave.SERVED_VERSION

        async def later() -> Response:
            await ctx.view.load_engines(engines)
            pieces = [paths async for paths in cooperatively(described, PIECE)]
            return await ctx.in_thread(partial(_document, pieces, version))  # It may have many megabytes.

        # `is_loading` starts the import of an engine that needs one, and tells whether `load_engines` would wait for it.
        is_quick = len(router.mounts) <= PIECE and not any(map(ctx.view.is_loading, engines))
        return _document(described, version) if is_quick else later()

    @operation("internal/help/{path...}", read=True, authenticated=False, works=Works.IN_NAMESPACES)
    def help_on_path(self, ctx: RequestContext, path: str) -> Response | Later:
        """Describe one path."""
        # The path may start with the names of child namespaces. `within` is the rest, in the namespace of `view`.
        view, within = namespace_routing.descend(ctx.view, path)
        if acl_of_caller(ctx, view) is None:
            raise PermissionDenied("permission denied")
        location = view.router.locate(within)
        if location.mount is None:
            raise no_handler(path)
        mount = location.mount

        async def later() -> Response:
            await view.load_engines([mount])
            return _help(view, mount, location.relative_path)

        return later() if view.is_loading(mount) else _help(view, mount, location.relative_path)


def _help(view: StateView, mount: Mount, relative_path: str) -> Response:
    engine = type(view.engines_of(mount).require(mount.engine_key))
    help_text = openapi.help_text(engine, relative_path)
    if help_text is None:
        raise unsupported_path()
    document = msgspec.json.decode(openapi.openapi([openapi.mount_paths(mount.path, engine)], conclave.SERVED_VERSION))
    # `is_bare`: these fields are the whole body, without the usual envelope.
    return Response({"help": help_text, "see_also": None, "openapi": document}, is_bare=True)


def _is_shown(acl: Acl | None, mount: Mount) -> bool:
    return (acl is not None and acl.reaches(mount.path)) or mount.listing_visibility == "unauth"


def _described(ctx: RequestContext, mount: Mount, *, is_generic: bool) -> bytes:
    """Return the paths of a mount; nothing if this node cannot use its engine."""
    engine = ctx.view.engine_of(mount)
    return b"" if engine is None else openapi.mount_paths(mount.path, type(engine), is_generic=is_generic)


def _document(mounts: Iterable[bytes], version: str) -> Response:
    return Response(raw=openapi.openapi(filter(None, mounts), version), content_type=JSON)
