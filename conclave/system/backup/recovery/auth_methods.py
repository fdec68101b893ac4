"""What the recovery of an auth method needs beyond that of another mount.

A *recovery* brings a disabled mount back from a loaded snapshot (`mounts.py`); `past` is the snapshot's state. An *alias*
links a user of an auth method to an *entity*, which may restrict that user. Disabling a method deletes its aliases, and
keeps their checksum (`core/identity/disabled_methods.py`).

* The method keeps its accessor, because enforcements of MFA and templates in policies name that.
* Its aliases return before it is enabled. A user without one would get a new entity, without restrictions. For the same
  reason, the snapshot must have exactly the aliases that disabling has deleted, and a deleted entity is replaced by a
  disabled one.
* Its records are copied, so no rule can judge their fields. The client must be allowed to write anything below its path.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec import structs

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.attributes import Alias
from conclave.core.identity.disabled_methods import DisabledMethod
from conclave.core.identity.entities import Identities
from conclave.core.leases.jobs import AREA_JOBS, Job
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Engine
from conclave.sdk.engine.restores import Loss
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import all_paths
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES
lazy from conclave.system.backup.recovery.rights import check_all_writes, check_write

METHOD_SET_BACK: Final = (
    "The auth method is as it was in the snapshot, without its tokens, secret ids and quotas. Users, passwords, roles and "
    "certificates that were deleted, changed or revoked later work again, and a later root credential is missing. "
    "Users whose entity was deleted have a new one, which is disabled."
)
_OTHERWISE: Final = "enable a new auth method, and recover its roles"
_ENABLING: Final = ("type", "description", "config", "options", "local", "seal_wrap", "external_entropy_access")
"""The fields of a request that enables an auth method. The client's policies judge a recovery as such a request."""


class PastAlias(NamedTuple):
    """An alias in a snapshot."""

    alias: Alias
    is_of_group: bool


def check_method(ctx: RequestContext, past: StateView, mount: Mount, engine: Engine, path: str) -> None:
    """Check that the client may have an auth method of a snapshot at a path, and that this is safe."""
    described = mount.describe()
    route = ctx.request.typed_path or ctx.request.path
    # Policies would judge `sys/auth/NAME/tune` as a change of the settings of NAME, not as enabling a method "NAME/tune".
    # Only `sys/auth/tune` is unambiguous: it enables a method with the name "tune".
    if route.endswith("/tune") and path != "auth/tune/":
        raise InvalidRequest(f'"{route}" is not the mount of an auth method, but the path of its settings')
    # These raise unless the client itself could enable the method with these fields, and write anything below its path.
    check_write(ctx, route, {it: described[it] for it in _ENABLING if described[it]})
    check_all_writes(ctx, path)
    if not engine.recoverable:
        raise InvalidRequest(f"an auth method of type {mount.type} does not support recovery")
    if past.namespace.uuid != ctx.view.namespace.uuid:
        raise InvalidRequest(f"the entities of this auth method are in another namespace; {_OTHERWISE}")
    # A method that needed MFA, when it was disabled or in the snapshot, must not return without it.
    has_needed_mfa = disabled_method(ctx.view, mount).needs_mfa or _needs_mfa(past, mount)
    if has_needed_mfa and not _needs_mfa(ctx.view, mount):
        raise InvalidRequest(
            "this auth method has needed a second factor, but no login enforcement covers it today; "
            f"write one with auth_method_types={mount.type} first"
        )
    # A root credential is the one with which the method logs in to an external system. A job of `ROOT_SCHEDULES` only waits
    # for the next rotation. Any other job of such a method is taken for a rotation in progress.
    has_root_credential = any(each.loss is Loss.ROOT_CREDENTIALS for each in engine.compared)
    area = past.root.area(AREA_JOBS)
    jobs = (area.get(f"{mount.uuid}/{name}", Job) for name in all_paths(area, mount.uuid))
    if has_root_credential and any(job and not job.name.startswith(ROOT_SCHEDULES) for job in jobs):
        raise InvalidRequest("the root credential of this auth method was being rotated; load another time")


def aliases_at(past: StateView, mount: Mount) -> Iterator[PastAlias]:
    """Yield each alias of a mount once.

    Aliases whose names differ only in case keep their order, because the oldest of them decides a user's entity.
    """
    identities = Identities.of(past)
    seen = set()
    for index, is_of_group in ((identities.names, False), (identities.group_aliases.names, True)):
        # The index yields its records in no order. So at the first alias with a name, all aliases that have this name in any
        # case, its *spellings*, are yielded in the order in which the index looks them up. `seen` skips them later.
        for found in (each for key in index.all_keys(mount.accessor) for each in index.at(key, mount.accessor)):
            spellings = index.spellings(mount.accessor, found.name.lower())
            for alias in (*spellings, found):
                if alias.id not in seen:
                    seen.add(alias.id)
                    yield PastAlias(alias, is_of_group)


def check_aliases(view: StateView, mount: Mount, checksum: bytes) -> None:
    """Reject the checksum of a snapshot's aliases, unless they are those that the mount had when it was disabled."""
    method = disabled_method(view, mount)
    if checksum != method.checksum:
        raise InvalidRequest(
            "the aliases of this auth method have changed since the snapshot, so users could escape the restrictions of "
            f"their entities; load a time just before {rfc3339(method.disabled_ns)}, or {_OTHERWISE}"
        )


def store_alias(ctx: RequestContext, past: PastAlias) -> None:
    """Give an alias back to its entity, or to its group unless that was deleted."""
    identities = Identities.of(ctx.view)
    alias = past.alias
    # The client's policies judge the alias as a write with these fields.
    judged_names = {"name", "mount_accessor", "custom_metadata", "external_id", "issuer"}
    fields = {name: value for name, value in structs.asdict(alias).items() if value and name in judged_names}
    if past.is_of_group:
        _store_group_alias(ctx, identities, alias, fields)
    else:
        _store_entity_alias(ctx, identities, alias, fields)


def _store_entity_alias(ctx: RequestContext, identities: Identities, alias: Alias, fields: dict[str, Any]) -> None:
    if entity := identities.resolve_entity(alias.entity_id):
        check_write(ctx, "identity/entity-alias", fields | {"canonical_id": entity.id})
        if any(each.mount_accessor == alias.mount_accessor for each in identities.aliases_of(entity)):
            raise InvalidRequest(f"two users of this auth method were merged into {entity.id}; {_OTHERWISE}")
    else:  # The deleted entity's restrictions are lost, and the next login would create an entity without any.
        check_write(ctx, "identity/entity-alias", fields)
        entity = identities.save_entity(structs.replace(identities.new_entity(), is_disabled=True))
    identities.save_alias(structs.replace(alias, entity_id=entity.id))


def _store_group_alias(ctx: RequestContext, identities: Identities, alias: Alias, fields: dict[str, Any]) -> None:
    group = identities.groups.find(alias.entity_id)  # In the alias of a group, this field has the group's id.
    if group is None:
        return
    check_write(ctx, "identity/group-alias", fields | {"canonical_id": group.id})
    if identities.group_aliases.of(group.id) is not None:
        raise InvalidRequest(f"the group {group.id} has an alias at another auth method today; delete that first")
    identities.group_aliases.save(alias, group)


def disabled_method(view: StateView, mount: Mount) -> DisabledMethod:
    """Return what is remembered of an auth method; raise `InvalidRequest` unless its accessor is free."""
    method = Identities.of(view).disabled_methods.get(mount.accessor)
    if method is None or mount.accessor in view.router.auth_mounts:
        raise InvalidRequest(
            f"this auth method is still enabled, or this namespace has no record of its last aliases; {_OTHERWISE}"
        )
    return method


def _needs_mfa(view: StateView, mount: Mount) -> bool:
    return Identities.of(view).mfa.covers(mount)
