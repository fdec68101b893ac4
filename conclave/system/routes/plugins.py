"""sys/plugins: the catalog of this node's engines, auth methods and database plugins, and their reload.

Plugins come from the node's configuration, so nothing can be registered, and there are no runtimes or pinned versions. The
catalog lists names and versions without importing any plugin's code.

Engines read their settings from storage for each request; a reload closes the connections and fetched keys that the leader
holds for a mount.

Source: Vault's API pages "sys/plugins/catalog", "…/reload", "…/pins" and "…/runtimes/catalog"; recorded from a real server.
"""

from dataclasses import dataclass
from functools import partial
from inspect import iscoroutinefunction
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.background.job_runner import JobRunner
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.mounts import BUILT_IN_TYPES, GENERIC, OLDER_TYPES, RUNNING_VERSION, Mount, mount_path_in
from conclave.core.state.view import StateView
from conclave.crypto.primitives import new_uuid
from conclave.engines import DATABASES
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import MountContext, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, unsupported_path
from conclave.sdk.listing import Page, list_keys
from conclave.sdk.registry import KINDS, NotLoaded

ANY_KIND: Final = "unknown"
"""Vault's name for a kind that the client has not given."""
MOUNTS_MAX: Final = 1024
"""Limit of the mounts that one reload names."""
AT_ONCE: Final = 64
"""Mounts or namespaces examined before yielding to the event loop."""
_INSTALLED: Final = 'plugins are Python packages, which are installed on each node and named in its key "plugins"'


class WhichVersion(Struct):
    version: Annotated[str, Meta(description="The plugin's version; only the installed one exists.")] = ""


class WhichRuntimes(Struct):
    type: Annotated[str, Meta(description="Only `container`.")] = ""


class Scope(Struct):
    """The nodes of a reload."""

    scope: Annotated[str, Meta(description="Empty or `global`; only the leader holds connections.")] = ""


class Reload(Scope):
    """What to reload: a plugin, or some mounts."""

    plugin: Annotated[str, Meta(description="The plugin's name in the catalog; required without `mounts`.")] = ""
    mounts: Annotated[list[str], Meta(description="The mounts' paths; those of auth methods start with `auth/`.")] = []


@dataclass
class PluginOperations:
    """The plugins' part of `sys/`."""

    jobs: JobRunner
    unlisted = ("plugins/",)  # The web interface does not offer these routes.

    # the catalog

    @operation("plugins/catalog", read=True, works=Works.IN_NAMESPACES)
    def read_catalog(self, ctx: RequestContext) -> Response:
        """List all engines, auth methods and database plugins."""
        kinds = {kind: _names(ctx.view, kind) for kind in KINDS}
        detailed = [_describe(ctx.view, kind, name) | {"type": kind} for kind, names in kinds.items() for name in names]
        return Response({**kinds, "detailed": detailed})

    @operation("plugins/catalog/{kind}", list=Page, sudo=True, works=Works.IN_NAMESPACES)
    def list_catalog(self, ctx: RequestContext, kind: str, body: Page) -> Response:
        """List the plugins of a kind: `secret`, `auth` or `database`."""
        return list_keys(_names(ctx.view, kind), body)

    @operation("plugins/catalog/{kind}/{name}", read=WhichVersion, sudo=True, works=Works.IN_NAMESPACES)
    def read_plugin(self, ctx: RequestContext, kind: str, name: str, body: WhichVersion) -> Response:
        """Describe a plugin."""
        if name not in _names(ctx.view, kind):
            raise NotFound
        described = _describe(ctx.view, kind, name)
        if body.version not in ("", described["version"], described["version"].removeprefix("v")):
            raise NotFound
        return Response(described | {"args": None, "command": "", "declarative": False, "oci": False, "sha256": ""})

    @operation("plugins/catalog/{kind}/{name}", update=True, writes=False, sudo=True, works=Works.IN_NAMESPACES)
    @operation("plugins/runtimes/catalog/{kind}/{name}", update=True, writes=False, sudo=True)
    def register(self, ctx: RequestContext, kind: str, name: str) -> Response:
        """Return 400: plugins are installed on each node."""
        del ctx, kind
        raise InvalidRequest(f'cannot register "{name}": {_INSTALLED}')

    @operation("plugins/catalog/{kind}/{name}", delete=True, writes=False, sudo=True, works=Works.IN_NAMESPACES)
    def deregister(self, ctx: RequestContext, kind: str, name: str) -> Response:
        """Return 400 for an installed plugin: only the configuration removes it."""
        if name in _names(ctx.view, kind):
            raise InvalidRequest(f'cannot deregister "{name}": {_INSTALLED}')
        return Response()

    @operation("plugins/runtimes/catalog", read=WhichRuntimes, list=WhichRuntimes, sudo=True)
    def list_runtimes(self, ctx: RequestContext, body: WhichRuntimes) -> Response:
        """List the runtimes of plugins: there are none."""
        del ctx
        if body.type not in ("", "container"):
            raise InvalidRequest(f'"{body.type}" is not a supported plugin runtime type')
        return Response({"runtimes": []})

    @operation("plugins/runtimes/catalog/{kind}/{name}", read=True, delete=True, writes=False, sudo=True)
    def find_runtime(self, ctx: RequestContext, kind: str, name: str) -> Response:
        """Return 404: there are no runtimes."""
        del ctx, kind, name
        raise NotFound

    @operation("plugins/pins", read=True)
    def list_pins(self, ctx: RequestContext) -> Response:
        """List the pinned versions: there are none."""
        del ctx
        return Response({"pinned_versions": []})

    @operation("plugins/pins/{kind}/{name}", read=True)
    def read_pin(self, ctx: RequestContext, kind: str, name: str) -> Response:
        """Return 404: no version is pinned."""
        del ctx, kind, name
        raise NotFound("1 error occurred:\n\t* no pinned version for this plugin\n\n")

    @operation("plugins/pins/{kind}/{name}", update=WhichVersion, writes=False)
    def pin(self, ctx: RequestContext, kind: str, name: str, body: WhichVersion) -> Response:
        """Return 400: each node runs the installed version."""
        del ctx
        if not body.version:
            raise InvalidRequest("missing plugin version")
        raise InvalidRequest(f'cannot pin version {body.version} of {kind} plugin "{name}": {_INSTALLED}')

    @operation("plugins/pins/{kind}/{name}", delete=True, writes=False)
    def unpin(self, ctx: RequestContext, kind: str, name: str) -> Response:
        """Do nothing: no version is pinned."""
        del ctx, kind, name
        return Response()

    # reloading

    @operation("plugins/reload/backend", update=Reload, works=Works.IN_NAMESPACES)
    async def reload_backend(self, ctx: RequestContext, body: Reload) -> Response:
        """Reopen the connections of some mounts, or of all mounts of a plugin, in this namespace."""
        _check_scope(body)
        if body.plugin and body.mounts:
            raise InvalidRequest("plugin and mounts cannot be set at the same time")
        if body.plugin:
            return _reloaded(ctx, await self._reload_plugin(ctx, ctx.view, ANY_KIND, body.plugin))
        if not body.mounts:
            raise InvalidRequest("plugin or mounts must be provided")
        if len(body.mounts) > MOUNTS_MAX:
            raise InvalidRequest(f"at most {MOUNTS_MAX} mounts can be named")
        mounts = {mount.uuid: mount for mount in (_mount_at(ctx.view, path) for path in body.mounts)}
        async for mount in cooperatively(mounts.values(), AT_ONCE):
            await ctx.view.load_engines([mount])
            self._reopen(ctx, ctx.view, mount)
        return _reloaded(ctx, len(mounts))

    @operation("plugins/reload/{kind}/{name}", update=Scope)
    async def reload_everywhere(self, ctx: RequestContext, kind: str, name: str, body: Scope) -> Response:
        """Reopen the connections of all mounts of a plugin, in all namespaces."""
        if kind not in (*KINDS, ANY_KIND):
            raise unsupported_path()
        _check_scope(body)
        count = 0
        async for view in cooperatively(open_namespaces(ctx.view), AT_ONCE):
            count += await self._reload_plugin(ctx, view, kind, name)
        return _reloaded(ctx, count)

    async def _reload_plugin(self, ctx: RequestContext, view: StateView, kind: str, name: str) -> int:
        """Reload a plugin in one namespace, and return the number of its mounts or connections."""
        # The name is either that of a mount's own engine, or that of a database plugin, which only some connections of a
        # database mount use.
        count = 0
        async for mount in cooperatively(view.router.mounts, AT_ONCE):
            await view.load_engines([mount])
            engine = view.engine_of(mount)
            mount_kind = "auth" if mount.is_auth else "secret"
            is_of_plugin = _current_name(mount.type) == _current_name(name)
            if kind in (ANY_KIND, mount_kind) and is_of_plugin:
                self._reopen(ctx, view, mount)
                count += 1
            elif kind in (ANY_KIND, "database") and engine is not None and name in engine.plugins:
                count += await self._reload_database_plugin(ctx, view, mount, name)
        return count

    def _reopen(self, ctx: RequestContext, view: StateView, mount: Mount) -> None:
        """Close a mount's connections, which its next request opens again. Fail if this node lacks the mount's engine."""
        try:
            view.engines_of(mount).require(mount.engine_key)
        except NotLoaded as error:
            raise error.for_client(is_forwarded=bool(ctx.request.forwarded_by)) from None
        self.jobs.reopen(mount.uuid)

    async def _reload_database_plugin(self, ctx: RequestContext, view: StateView, mount: Mount, plugin: str) -> int:
        """Let a mount's engine reopen the connections that use a plugin, and return their number."""

        # The engine needs a context of its own mount, but this request's context is that of `sys/`. So each atomic step of
        # the engine runs as a step of this request, and `in_mount` exchanges the context for one of the mount.
        def in_mount(step: Step, outer: MountContext) -> Response:
            latest = core_context(outer).view.of(view.namespace.id)
            if latest is None or mount.uuid not in latest.router.by_uuid:
                raise NotFound
            return step(self.jobs.context(mount, latest))

        context = self.jobs.context(mount, view)
        context.run_step = lambda step: ctx.atomically(partial(in_mount, step))
        try:
            if iscoroutinefunction(context.engine.reload_plugin):
                return int(await context.engine.reload_plugin(context, plugin))
            # An ordinary function runs as one step. A step must return a `Response`, so one carries the number.
            response = await context.atomically(lambda inner: Response(context.engine.reload_plugin(inner, plugin)))
            return int(response.data)
        except NotFound:  # The mount was disabled meanwhile.
            return 0


def _names(view: StateView, kind: str) -> list[str]:
    """Return the names of a kind, sorted; empty for an unknown kind."""
    names: dict[str, set[str]] = {
        "auth": set(view.methods),
        "database": set(DATABASES),
        "secret": {*view.engines, *OLDER_TYPES} - {"kv-v2", GENERIC},
    }
    return sorted(names.get(kind, set()) - BUILT_IN_TYPES)


def _describe(view: StateView, kind: str, name: str) -> dict[str, Any]:
    installed = {"auth": view.methods.plugins, "database": DATABASES.plugins, "secret": view.engines.plugins}
    entry_point = installed[kind].get(name)
    if entry_point is None:  # No configured package provides it, so it is part of Conclave.
        return {"builtin": True, "deprecation_status": "supported", "name": name, "version": RUNNING_VERSION}
    return {"builtin": False, "name": name, "package": entry_point.package, "version": f"v{entry_point.version}"}


def _current_name(name: str) -> str:
    return OLDER_TYPES.get(name, name)


def _check_scope(body: Scope) -> None:
    if body.scope not in ("", "global"):
        raise InvalidRequest("reload scope must be omitted or 'global'")


def _mount_at(view: StateView, given: str) -> Mount:
    path = given.strip("/") + "/"
    mount = view.router.locate(mount_path_in(path)).mount
    if mount is None:
        raise InvalidRequest(f'cannot fetch mount entry on "{path}"')
    return mount


def _reloaded(ctx: RequestContext, count: int) -> Response:
    return Response({"reload_id": new_uuid(ctx.random)}, warnings=[] if count else ["no plugins were reloaded"])
