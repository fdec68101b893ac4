"""sys/mounts, sys/auth and sys/remount; `mount_lists.py` has their lists.

`core/routing/mounts.py` has the records and the rules for paths; this module has the requests, the responses and the check of
TTLs. Disabling or moving a mount revokes its leases, and disabling deletes its data in the background. Both take effect in
one small step, however large the mount is.

Other records refer to a mount, and each change here keeps them in step:

* `index_mount` records the mount's namespace, for jobs that know only its uuid.
* *Grants* give people access to its objects (`core/grants/`). *Former* grants are policies from older releases, which name
  only the mount's path. `clear_path` deletes those at a path, and `convert_on` converts them to the present form.
* The `KeyTable` says which mounts may use an external key. Such a permission, also called a grant, can wait at a free path.
* Rate limits and lease quotas name its path.

A node imports an engine's code only when it is needed. So the `…_when_loaded` functions first wait for that import.

Source: Vault's API pages "sys/mounts", "sys/auth", "sys/remount"; recorded from a real server.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.core.background.job_runner import JobRunner
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.emitting import emit_mount
from conclave.core.grants.endings import clear_path, follow_mount
from conclave.core.identity.alias_names import CASE_OPTION, check_case_option
from conclave.core.identity.disabled_methods import DisabledMethod
from conclave.core.identity.entities import Identities
from conclave.core.leases.revocation import delete_aliases_later, is_clearing, revoke_mount, revoke_moved
from conclave.core.leases.store import leases_of
from conclave.core.login.lockout import LockoutFields, tuned
from conclave.core.quotas.rate_limits import RateLimitTable
from conclave.core.request import namespace_routing
from conclave.core.request.approvals.watches import note_arrival
from conclave.core.routing.engines import Engines
from conclave.core.routing.mounts import (
    BUILT_IN_TYPES,
    CUBBYHOLE_PATH,
    FIXED_PATHS,
    GENERIC,
    IDENTITY_PATH,
    OLDER_TYPES,
    SYSTEM_PATH,
    TOKEN_PATH,
    Mount,
    MountTable,
    is_auth_path,
    new_mount,
    normalize,
)
from conclave.core.state.mount_index import index_mount
from conclave.core.state.view import AREA_MOUNTS, AREA_QUOTAS, Limits
from conclave.crypto.primitives import new_uuid
from conclave.formats.durations import parse_seconds
from conclave.sdk.engine import Later, Operation, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, unsupported_path
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.fields.marks import (
    check_marks,
    common,
    ignored,
    implied_by,
    keeps_omitted,
    nested,
    normalized,
    seconds_in,
    sent_as,
)
from conclave.sdk.fields.misspellings import convert_checked
from conclave.sdk.hints import hints
from conclave.sdk.names import table_path_of
from conclave.system.access.grants.upkeep import adapt_grants, convert_on
from conclave.system.lifecycle.external_keys.records import KeyTable
lazy from conclave.system.access.grants.moving import check_move, check_versioning

MIGRATIONS_MAX: Final = 32
"""How many moves of mounts are remembered for `sys/remount/status`."""
_MIGRATIONS: Final = "migrations"
_VISIBILITIES: Final = frozenset({"", "hidden", "unauth"})
_TOKEN_TYPES: Final = frozenset({"", "default-service", "default-batch", "service", "batch"})
_KV_VERSIONS: Final = frozenset({"1", "2"})
_UNTUNABLE_PATHS: Final = frozenset({SYSTEM_PATH, CUBBYHOLE_PATH, IDENTITY_PATH})
_UPGRADED: Final = "Upgrading mount from version 1 to version 2. Clients must use the paths of version 2 from now on."
_VERSION: Final = "If set, it must be the installed version."
_OPTIONS: Final = f"Such as `version` of kv, or `{CASE_OPTION}` of an auth method."
# With this mark, policies compare a lifetime by its seconds, however a client spells it.
_LIFETIME: Final = normalized(lambda text: 0 if text == "system" else seconds_in(text))

# -- fields --


class Settings(Struct):
    """The settings of a new or tuned mount; None leaves a setting unchanged."""

    default_lease_ttl: Annotated[
        str | None,
        Meta(description="Lifetime of leases; the server's by default. `system` restores that default."),
        _LIFETIME,
        sent_as("duration"),
    ] = None
    max_lease_ttl: Annotated[
        str | None,
        Meta(description="Maximum lifetime of leases; the server's by default. `system` restores that default."),
        _LIFETIME,
        sent_as("duration"),
    ] = None
    listing_visibility: Annotated[
        str | None, Meta(description="`unauth` shows the mount without a token; `hidden` does not.")
    ] = None
    token_type: Annotated[
        str | None,
        Meta(
            description="Auth methods: `service`, `batch`, `default-service` or `default-batch`. Roles can override "
            "the last two; `default-service` by default."
        ),
    ] = None
    audit_non_hmac_request_keys: Annotated[list[str] | None, Meta(description="Request fields audited in clear.")] = (
        None
    )
    audit_non_hmac_response_keys: Annotated[list[str] | None, Meta(description="Response fields audited in clear.")] = (
        None
    )
    passthrough_request_headers: Annotated[
        list[str] | None, Meta(description="Headers of requests that reach the engine.")
    ] = None
    allowed_response_headers: Annotated[list[str] | None, Meta(description="Headers that the engine can set.")] = None
    user_lockout_config: Annotated[
        dict[str, Any] | None,
        Meta(
            description="Auth methods: `lockout_threshold`, `lockout_duration`, `lockout_counter_reset` and "
            "`lockout_disable`; the server's by default."
        ),
        nested(LockoutFields),
    ] = None
    trim_request_trailing_slashes: Annotated[bool | None, Meta(description="Whether a write to `a/` goes to `a`.")] = (
        None
    )
    identity_token_key: Annotated[str | None, Meta(description="A key of `identity/oidc`; only stored.")] = None
    allowed_managed_keys: Annotated[list[str] | None, Meta(description="Only stored.")] = None
    delegated_auth_accessors: Annotated[list[str] | None, Meta(description="Only stored.")] = None
    plugin_version: Annotated[str | None, Meta(description=_VERSION)] = None


class NewSettings(Settings):
    """The `config` of a new mount."""

    force_no_cache: Annotated[bool, ignored("caches are never stale")] = False
    plugin_name: Annotated[str, Meta(description="The older place of the mount's `plugin_name`.")] = ""


def _types_meant(given: Mapping[str, Any]) -> list[str]:
    """Return the engine that the fields of a new mount choose, under each of its names.

    A policy that denies `type = "kv-v2"` must also deny `type = "kv"` with the option `version = "2"`.
    """
    try:
        body = convert_fields(Enable, given)
        kind = _type_of(body, convert_fields(NewSettings, body.config))
    except InvalidRequest:  # The handler rejects it, too.
        return []
    # Only the engine of this mount matters, so `bytes` stands in for the source of randomness.
    engine = new_mount("", kind, random=bytes, now_ns=0, options=body.options).engine_key
    if not kind:
        return []
    if engine == "kv":
        return [kind, engine, "kv-v1"]
    return [kind, engine]


class Enable(Struct):
    type: Annotated[
        str,
        Meta(description="Required. The engine or auth method, such as `kv-v2` or `approle`."),
        implied_by(_types_meant, only_denies=True),
    ] = ""
    description: Annotated[str, Meta(description="A human-readable description.")] = ""
    config: Annotated[
        dict[str, Any],
        Meta(
            description="The fields of the mount's `tune` path, except `description` and `options`. Leases have the "
            "server's lifetimes by default."
        ),
        nested(NewSettings),
    ] = {}
    options: Annotated[dict[str, str] | None, Meta(description=_OPTIONS)] = None
    local: Annotated[bool, ignored("there is no performance replication")] = False
    seal_wrap: Annotated[bool, ignored("everything is encrypted alike")] = False
    external_entropy_access: Annotated[bool, ignored("randomness comes from the system alone")] = False
    plugin_name: Annotated[str, Meta(description="The engine, where `type` is `plugin`.")] = ""
    plugin_version: Annotated[str, Meta(description=_VERSION)] = ""


@common("description", "default_lease_ttl", "max_lease_ttl")
@keeps_omitted
class Tune(Settings):
    """The changes of a mount."""

    description: Annotated[str | None, Meta(description="A human-readable description.")] = None
    options: Annotated[dict[str, str] | None, Meta(description=f"{_OPTIONS} Omitted options are kept.")] = None


_FOLDER: Final = normalized(lambda path: path.strip("/"))


class Remount(Struct):
    """The old and the new path of a mount."""

    from_: Annotated[str, Meta(description="Required. The mount's path."), _FOLDER] = msgspec.field(
        default="", name="from"
    )
    to: Annotated[str, Meta(description="Required. The mount's new path."), _FOLDER] = ""


class Migration(Struct, array_like=True, frozen=True):
    """A completed move. New fields go last, with defaults."""

    id: str
    source: str
    target: str


class Migrations(Struct, array_like=True, frozen=True):
    """The last moves, oldest first."""

    moves: list[Migration] = []


# -- operations --


@dataclass
class MountOperations:
    """The mount tables' part of `sys/`."""

    # The reads at these patterns also work in a loaded snapshot.
    snapshot_reads = ("auth", "auth/*", "mounts*", "internal/ui/mounts")
    jobs: JobRunner
    # The generated pages of the web interface do not offer the paths that start with these.
    unlisted = ("auth", "mounts", "remount/")

    @operation("mounts/{path...}/tune", read=True, works=Works.IN_NAMESPACES)
    def read_mount_tuning(self, ctx: RequestContext, path: str) -> Response:
        """Show the settings of a secrets engine."""
        return _describe_tuning(ctx, normalize(path, is_auth=False))

    @operation("mounts/{path...}/tune", update=Tune, works=Works.IN_NAMESPACES)
    def tune_mount(self, ctx: RequestContext, path: str, body: Tune) -> Response | Later:
        """Change settings of a secrets engine."""
        return _tune_when_loaded(ctx, self.jobs, _meant_mount(ctx, normalize(path, is_auth=False)), body)

    @operation("mounts/{path...}", read=True, works=Works.IN_NAMESPACES)
    def read_mount(self, ctx: RequestContext, path: str) -> Response:
        """Describe a secrets engine."""
        return _describe(ctx, _named(path, is_auth=False), "No secret engine mount at")

    @operation("mounts/{path...}", update=Enable, works=Works.IN_NAMESPACES)
    def enable_mount(self, ctx: RequestContext, path: str, body: Enable) -> Response | Later:
        """Enable a secrets engine at a path."""
        full_path = _named(path, is_auth=False)
        if is_auth_path(full_path):
            raise InvalidRequest(f'cannot mount "{full_path}"')
        return _enable_when_loaded(ctx, full_path, body, ctx.view.engines)

    @operation("mounts/{path...}", delete=True, works=Works.IN_NAMESPACES)
    def disable_mount(self, ctx: RequestContext, path: str) -> Response:
        """Disable a secrets engine: its leases are revoked, its data is deleted."""
        full_path = _named(path, is_auth=False)
        # Disabling an auth method needs sudo, which sys/auth requires and this route does not.
        if is_auth_path(full_path) and _table(ctx).at(full_path) is not None:
            raise InvalidRequest(f'cannot unmount "{full_path}"')
        return _disable(ctx, full_path)

    @operation("auth/{path...}/tune", read=True, sudo=True, works=Works.IN_NAMESPACES)
    def read_method_tuning(self, ctx: RequestContext, path: str) -> Response:
        """Show the settings of an auth method."""
        return _describe_tuning(ctx, normalize(path, is_auth=True))

    @operation("auth/{path...}/tune", update=Tune, sudo=True, works=Works.IN_NAMESPACES)
    def tune_method(self, ctx: RequestContext, path: str, body: Tune) -> Response | Later:
        """Change settings of an auth method."""
        return _tune_when_loaded(ctx, self.jobs, normalize(path, is_auth=True), body)

    @operation("auth/{path...}", read=True, sudo=True, works=Works.IN_NAMESPACES)
    def read_method(self, ctx: RequestContext, path: str) -> Response:
        """Describe an auth method."""
        return _describe(ctx, _named(path, is_auth=True), "No auth engine at")

    @operation("auth/{path...}", update=Enable, sudo=True, works=Works.IN_NAMESPACES)
    def enable_method(self, ctx: RequestContext, path: str, body: Enable) -> Response | Later:
        """Enable an auth method at a path."""
        return _enable_when_loaded(ctx, _named(path, is_auth=True), body, ctx.view.methods)

    @operation("auth/{path...}", delete=True, sudo=True, works=Works.IN_NAMESPACES)
    def disable_method(self, ctx: RequestContext, path: str) -> Response:
        """Disable an auth method: its tokens are revoked, its data is deleted."""
        return _disable(ctx, _named(path, is_auth=True))

    @operation("remount", update=Remount, sudo=True, works=Works.IN_NAMESPACES)
    @hints(title="Move a mount", destroys="The mount's leases are revoked, and its old path stops working.")
    def remount(self, ctx: RequestContext, body: Remount) -> Response | Later:
        """Move a mount to another path, also into or out of a namespace below; its leases are revoked."""
        source = body.from_.strip("/")
        target = body.to.strip("/")
        if not source or not target:
            raise InvalidRequest("both 'from' and 'to' path must be specified as a string")
        view, within = namespace_routing.descend(ctx.view, f"{source}/")
        mount = view.router.locate(within).mount
        return _when_loaded(ctx, mount, lambda step: _remount(step, f"{source}/", f"{target}/"))

    @operation("remount/status/{migration_id}", read=True, works=Works.IN_NAMESPACES)
    def remount_status(self, ctx: RequestContext, migration_id: str) -> Response:
        """Show the status of a move; it is complete when the leases of the old path have been cleared."""
        moves = (ctx.storage.get(_MIGRATIONS, Migrations) or Migrations()).moves
        move = next((move for move in moves if move.id == migration_id), None)
        if move is None:
            raise NotFound
        view, old_path = namespace_routing.descend(ctx.view, move.source)
        status = "in-progress" if is_clearing(view, old_path) else "success"
        info = {"source_mount": move.source, "target_mount": move.target, "status": status}
        return Response({"migration_id": move.id, "migration_info": info})


def _table(ctx: RequestContext) -> MountTable:
    return MountTable(ctx.view.area(AREA_MOUNTS))


def _named(path: str, *, is_auth: bool) -> str:
    """Return the full path of the mount that a request names."""
    if not path.strip("/"):
        raise unsupported_path()
    return normalize(path, is_auth=is_auth)


def _when_loaded(
    ctx: RequestContext, mount: Mount | None, work: Callable[[RequestContext], Response]
) -> Response | Later:
    """Do work that needs the engine of a mount: at once, or as a step after its import."""
    if mount is None or not ctx.view.is_loading(mount):
        return work(ctx)

    async def later() -> Step:
        await ctx.view.load_engines([mount])
        return lambda step: work(core_context(step))

    return later()  # type: ignore[return-value]  # a coroutine of a handler may return its last step


# -- showing --


def _describe(ctx: RequestContext, path: str, absent: str) -> Response:
    mount = _table(ctx).at(path)
    if mount is None:
        raise InvalidRequest(f"{absent} {table_path_of(path)}")
    # `is_doubled` repeats each key of the data at the top level of the response.
    return Response(mount.describe(ctx.view.version_of(mount)), is_doubled=True)


def _describe_tuning(ctx: RequestContext, path: str) -> Response:
    mount = _table(ctx).at(path)
    if mount is None:
        raise InvalidRequest(f'cannot fetch sysview for path "{path}"')
    limits = ctx.view.limits
    tuning = mount.describe_tuning(limits.default_lease_ttl_seconds, limits.max_lease_ttl_seconds)
    return Response(tuning, is_doubled=True)


# -- enabling and disabling --


def _enable_when_loaded(ctx: RequestContext, path: str, body: Enable, known: Engines) -> Response | Later:
    settings = convert_checked(NewSettings, body.config)
    kind = _type_of(body, settings)
    _check_type(kind, known, is_auth=is_auth_path(path))
    settings.plugin_version = body.plugin_version or settings.plugin_version
    mount = new_mount(path, kind, ctx.random, ctx.now_ns, body.options)
    return _when_loaded(ctx, mount, lambda step: _enable(step, mount, body, settings))


def _type_of(body: Enable, settings: NewSettings) -> str:
    return (body.plugin_name or settings.plugin_name) if body.type == "plugin" else body.type


def _enable(ctx: RequestContext, mount: Mount, body: Enable, settings: NewSettings) -> Response:
    path = mount.path
    engine = ctx.view.engines_of(mount).require(mount.engine_key)
    _check_kv_version(mount)
    if mount.is_auth:
        check_case_option(ctx.view, mount)
    if body.options is None and "options" in ctx.request.parameters() and not mount.options:
        mount = msgspec.structs.replace(mount, options=None)  # an explicit null is shown as one
    check_marks(ctx, settings)
    mount = msgspec.structs.replace(
        mount,
        description=body.description,
        force_no_cache=settings.force_no_cache,
        local=body.local,
        seal_wrap=body.seal_wrap,
        external_entropy_access=body.external_entropy_access,
        default_lease_ttl_seconds=_new_lifetime("default", settings.default_lease_ttl),
        max_lease_ttl_seconds=_new_lifetime("max", settings.max_lease_ttl),
    )
    mount = _with_settings(ctx, mount, settings)
    _check_new_lifetimes(mount, ctx.view.limits)
    if (feature := engine.feature) is not None:
        ctx.require(feature)
    # A child namespace occupies its path, like a mount.
    child = ctx.view.namespaces.child(ctx.view.namespace, path.partition("/")[0])
    if child is not None:
        raise InvalidRequest(f"existing mount at {child.name}/")
    _table(ctx).enable(mount, ctx.view.router)
    index_mount(ctx.view, mount)
    KeyTable(ctx.view).bind_grants(mount.path, mount.uuid)
    clear_path(ctx.view, mount.path)
    emit_mount(ctx.view, "auth/enable" if mount.is_auth else "mount/enable", mount)
    return Response()


def _check_type(kind: str, known: Engines, *, is_auth: bool) -> None:
    if not kind:
        raise InvalidRequest("backend type must be specified as a string")
    if kind == "token" and kind in known:
        raise InvalidRequest("token credential backend cannot be instantiated")
    if kind in BUILT_IN_TYPES:
        raise InvalidRequest(f'mount type of "{kind}" is not mountable')
    if is_auth:
        current = kind
    elif kind == "kv-v1":
        current = "kv"
    else:
        current = OLDER_TYPES.get(kind, kind)
    if current not in known:
        raise InvalidRequest(f"plugin not found in the catalog: {kind}")


def _check_kv_version(mount: Mount) -> None:
    version = (mount.options or {}).get("version", "1")
    if mount.type == "kv" and version not in _KV_VERSIONS:
        raise InvalidRequest(f"invalid version provided: {version}")


def _new_lifetime(name: str, given: str | None) -> int:
    try:
        return _lifetime(given, before=0)
    except ValueError as error:
        raise InvalidRequest(f"unable to parse {name} TTL of {given}: {error}") from None


def _check_new_lifetimes(mount: Mount, limits: Limits) -> None:
    default = mount.default_lease_ttl_seconds
    longest = mount.max_lease_ttl_seconds
    if longest and default > longest:
        raise InvalidRequest("given default lease TTL greater than given max lease TTL")
    if not longest and default > limits.max_lease_ttl_seconds:
        raise InvalidRequest(
            f"given default lease TTL greater than system max lease TTL of {limits.max_lease_ttl_seconds}"
        )


def _disable(ctx: RequestContext, path: str) -> Response:
    mount = _table(ctx).remove(path)
    if mount is not None:
        # Former grants name only this path. `_enable` deletes them, but a leader with an older release would not, and so
        # would leave them to the next mount there.
        clear_path(ctx.view, mount.path)
        emit_mount(ctx.view, "auth/disable" if mount.is_auth else "mount/disable", mount)
        revoke_mount(ctx.view, mount)
        ctx.advise_if_revocations_wait()
        RateLimitTable(ctx.view.root.area(AREA_QUOTAS)).remove_mount(ctx.view.namespace.path + path)
        leases_of(ctx.view).quotas.remove_mount(ctx.view.namespace.path + path)
        if mount.is_auth:
            delete_aliases_later(ctx.view, mount.accessor)
            identities = Identities.of(ctx.view)
            # A later recovery of the method from a snapshot needs this record (`core/identity/disabled_methods.py`).
            disabled = DisabledMethod(disabled_ns=ctx.wall_ns, needs_mfa=identities.mfa.covers(mount))
            identities.disabled_methods.put(mount.accessor, disabled)
    return Response()


def _remount(ctx: RequestContext, source: str, target: str) -> Response:
    _move(ctx, source, target)
    ctx.advise_if_revocations_wait()
    move = Migration(new_uuid(ctx.random), source, target)
    before = ctx.storage.get(_MIGRATIONS, Migrations) or Migrations()
    ctx.storage.put(_MIGRATIONS, Migrations([*before.moves, move][-MIGRATIONS_MAX:]))
    return Response(
        {"migration_id": move.id},
        is_doubled=True,
        warnings=["The mount has been moved, and its leases are revoked; their records are being cleared."],
    )


def _move(ctx: RequestContext, source: str, target: str) -> None:
    view = ctx.view
    # Both paths may start with namespaces. `old` and `new` are the views of the namespaces that they lead to.
    old, old_path = namespace_routing.descend(view, source)
    new, new_path = namespace_routing.descend(view, target)
    if not old_path:
        raise InvalidRequest(f'"{source}" is a namespace; only mounts can move')
    if old.namespace.seal_ids != new.namespace.seal_ids:
        raise InvalidRequest("a mount cannot move between namespaces with different keys")
    # Former grants could not follow the move, so they are converted first.
    convert_on(ctx, old, old_path)
    if moving := MountTable(old.area(AREA_MOUNTS)).at(old_path):
        check_move(old, moving, new, new_path)  # Its grants must not escape a policy's `deny` at the old path.
    mount = MountTable(old.area(AREA_MOUNTS)).move(old_path, new_path, MountTable(new.area(AREA_MOUNTS)), new.router)
    leaves_root = new.namespace.id and not old.namespace.id  # The id of the root namespace is empty.
    if leaves_root:  # Only mounts outside the root are indexed, and `index_mount` needs their engine's declarations.
        new.engines_of(mount).require(mount.engine_key)
    revoke_moved(old, mount)
    note_arrival(new)  # A deletion of that namespace that waits for an approval must not take this mount with it.
    index_mount(new, mount)
    if old.namespace.id != new.namespace.id:
        # The mount may have been in the new namespace before, and have left grants of external keys there. They must not
        # apply again, because nobody could see or delete them while the mount was away.
        KeyTable(new).end_grants(mount.uuid)
    KeyTable(new).bind_grants(new_path, mount.uuid)
    clear_path(new, new_path)
    # The mount's grants move with it, except those of a namespace that it has left, which end.
    follow_mount(old, new, msgspec.structs.replace(mount, path=new_path))
    # Two events, because a subscriber may be allowed to see only one of the paths.
    emit_mount(old, "auth/move-from" if mount.is_auth else "mount/move-from", mount)
    emit_mount(new, "auth/move-to" if mount.is_auth else "mount/move-to", msgspec.structs.replace(mount, path=new_path))
    if mount.is_auth and old.namespace.id != new.namespace.id:
        delete_aliases_later(old, mount.accessor)
    here = view.namespace.path
    RateLimitTable(view.root.area(AREA_QUOTAS)).move_mount(here + source, here + target)
    leases_of(view).quotas.move_mount(here + source, here + target)


# -- tuning --


def _meant_mount(ctx: RequestContext, path: str) -> str:
    """Return the path of the mount to tune: `auth/gcp/` for `auth/gcp/config/`, if the client may tune that mount.

    Vault accepts any path within a mount, and Terraform tunes a gcp method at its `config`.
    """
    mount = _table(ctx).at(path.removesuffix("config/")) if path.endswith("/config/") else None
    if mount and permits(ctx, f"sys/mounts/{mount.path}tune", Operation.UPDATE, ctx.request.parameters()):
        return mount.path
    return path


def _tune_when_loaded(ctx: RequestContext, jobs: JobRunner, path: str, body: Tune) -> Response | Later:
    return _when_loaded(ctx, _table(ctx).at(path), lambda step: _tune(step, jobs, path, body))


def _tune(ctx: RequestContext, jobs: JobRunner, path: str, body: Tune) -> Response:
    mount = _table(ctx).at(path)
    if mount is None:
        raise InvalidRequest(f'tune of path "{path}" failed: no mount entry found')
    if path in _UNTUNABLE_PATHS:
        for name in ("default_lease_ttl", "max_lease_ttl", "description", "options"):
            if getattr(body, name) is not None:
                raise InvalidRequest(f"cannot tune parameter {name} of {path}")
    if body.token_type is not None and not mount.is_auth:
        raise InvalidRequest("'token_type' can only be modified on auth mounts")
    if body.token_type is not None and path == TOKEN_PATH:
        raise InvalidRequest("'token_type' cannot be set for 'token' or 'ns_token' auth mounts")
    changed = _with_settings(ctx, _with_lifetimes(mount, body, ctx.view.limits), body)
    if body.description is not None:
        changed = msgspec.structs.replace(changed, description=body.description)
    if body.options:
        changed = _with_options(changed, body.options)
        if mount.is_auth and CASE_OPTION in body.options:
            check_case_option(ctx.view, changed)
    _table(ctx).put(changed)
    index_mount(ctx.view, changed)
    emit_mount(ctx.view, "auth/tune" if mount.is_auth else "mount/tune", changed)
    if changed.engine_key != mount.engine_key:  # kv goes from version 1 to version 2, which is another engine.
        # The secret at `secret/a` moves to `secret/data/a`. Former grants could not follow, so they are converted first.
        # Grants do follow, but the rules of policies do not. So `check_versioning` rejects the change if a grant would
        # escape such a rule. `take_over` then begins to convert the secrets, and `adapt_grants` rewrites the grants' rules.
        convert_on(ctx, ctx.view, mount.path)
        check_versioning(ctx.view, mount)
        context = jobs.context(changed, ctx.view)
        context.engine.take_over(context)
        adapt_grants(ctx.view, changed, context.engine)
        return Response(warnings=[_UPGRADED])  # Vault responds with 200 here, which some libraries require.
    return Response()


def _with_lifetimes(mount: Mount, body: Settings, limits: Limits) -> Mount:
    try:
        default = _lifetime(body.default_lease_ttl, mount.default_lease_ttl_seconds)
        longest = _lifetime(body.max_lease_ttl, mount.max_lease_ttl_seconds)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    if default > (longest or limits.max_lease_ttl_seconds):
        whose = "backend" if longest else "system"
        raise InvalidRequest(
            f"{whose} max lease TTL of {longest or limits.max_lease_ttl_seconds} "
            f"would be less than backend default lease TTL of {default}"
        )
    return msgspec.structs.replace(mount, default_lease_ttl_seconds=default, max_lease_ttl_seconds=longest)


def _lifetime(given: str | None, before: int) -> int:
    """Return a lifetime in seconds: nothing given leaves it as it was, `system` is 0.

    Raises:
        ValueError: it is no duration, or a negative one.
    """
    if not given:
        return before
    seconds = 0 if given == "system" else parse_seconds(given)
    if seconds < 0:
        raise ValueError(f"cannot provide negative value '{given}'")
    return seconds


def _with_settings(ctx: RequestContext, mount: Mount, body: Settings) -> Mount:
    """Return a mount with all settings but its lifetimes changed as wanted."""
    _check_settings(ctx, mount, body)
    given = {
        "listing_visibility": body.listing_visibility,
        "token_type": body.token_type if mount.is_auth else None,
        "audit_non_hmac_request_keys": body.audit_non_hmac_request_keys,
        "audit_non_hmac_response_keys": body.audit_non_hmac_response_keys,
        "passthrough_request_headers": body.passthrough_request_headers,
        "allowed_response_headers": body.allowed_response_headers,
        "trim_request_trailing_slashes": body.trim_request_trailing_slashes,
        "identity_token_key": body.identity_token_key,
        "allowed_managed_keys": body.allowed_managed_keys,
        "delegated_auth_accessors": body.delegated_auth_accessors,
        "plugin_version": body.plugin_version,
    }
    if body.user_lockout_config is not None:
        method = ctx.view.methods.require(mount.engine_key) if mount.is_auth else None
        if method is None or not method.has_lockout:
            raise InvalidRequest(f'tuning of user lockout configuration for auth type "{mount.type}" not allowed')
        sent = convert_checked(LockoutFields, body.user_lockout_config)
        mount = msgspec.structs.replace(mount, lockout=tuned(mount.lockout, sent))
    return msgspec.structs.replace(mount, **{name: value for name, value in given.items() if value is not None})


def _check_settings(ctx: RequestContext, mount: Mount, body: Settings) -> None:
    if body.listing_visibility is not None and body.listing_visibility not in _VISIBILITIES:
        raise InvalidRequest(f"invalid listing_visibility {body.listing_visibility}")
    if body.token_type is not None and body.token_type not in _TOKEN_TYPES:
        raise InvalidRequest("invalid value for 'token_type'")
    running = ctx.view.version_of(mount)
    if body.plugin_version and body.plugin_version not in (running, running.removeprefix("v"), mount.plugin_version):
        raise InvalidRequest(f"no version {body.plugin_version} of {mount.type}: this node has {running or 'none'}")
    # The built-in mounts cannot trim slashes, because some of their paths choose a namespace.
    if body.trim_request_trailing_slashes and mount.path in FIXED_PATHS:
        raise InvalidRequest(f"cannot tune parameter trim_request_trailing_slashes of {mount.path}")
    if body.identity_token_key and not _has_signing_key(ctx, body.identity_token_key):
        raise InvalidRequest(f'key "{body.identity_token_key}" does not exist')


def _has_signing_key(ctx: RequestContext, name: str) -> bool:
    identity = _table(ctx).at(IDENTITY_PATH)
    assert identity is not None, "identity/ is always mounted"
    return name == "default" or ("/" not in name and ctx.view.mount_storage(identity.uuid).exists(f"oidc/key/{name}"))


def _with_options(mount: Mount, given: dict[str, str]) -> Mount:
    """Return a mount with some options changed; a kv mount may go from version 1 to 2."""
    changed = msgspec.structs.replace(mount, options=(mount.options or {}) | given)
    if mount.type not in ("kv", GENERIC) or "version" not in given:
        return changed
    version = given["version"]
    if version not in _KV_VERSIONS:
        raise InvalidRequest(f"invalid version provided: {version}")
    if mount.engine_key == "kv-v2" and version == "1":
        raise InvalidRequest("cannot downgrade mount from version 2")
    # `generic` is the old name of kv. For that type, the option alone does not choose the engine, but `is_versioned` does.
    return msgspec.structs.replace(changed, is_versioned=mount.type == GENERIC and version == "2")
