"""Warns if a write to an entity probably misses the person that it is meant for.

The entity that a login creates has a generated name, not the user's name. So a write to the entity "alice", say to disable
it, does not affect the user who logs in as "alice". It creates or changes a *namesake*: an entity with her name, but
without her alias.
"""

from itertools import islice
from typing import Final

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity
from conclave.engines.identity.records import auth_mounts, identities
from conclave.sdk import Operation

MOUNTS_MAX: Final = 64
"""Auth methods in which a write looks for the name."""


def advise_of_namesakes(ctx: RequestContext, entity: Entity, *, is_new: bool) -> None:
    """Warn after a write to an entity without aliases, if that entity is new or disabled. A write by id gets no warning.

    One warning says that disabling it blocks no login. The others name each login that has the entity's name.
    """
    is_addressed_by_id = entity.id in ctx.request.path
    if entity.alias_ids or is_addressed_by_id:
        return
    # The warnings reveal something about an existing entity, so the client must be allowed to read it.
    if not (is_new or (entity.is_disabled and _may_read(ctx, entity.id))):
        return
    if entity.is_disabled:
        ctx.advise("this entity has no alias, so disabling it blocks no login; use `conclave access revoke NAME`")
    store = identities(ctx)
    for accessor, mount in islice(auth_mounts(ctx).items(), MOUNTS_MAX):
        for alias in store.names.in_any_case(accessor, entity.name):
            if _may_read(ctx, alias.entity_id):
                ctx.advise(
                    f'the login "{alias.name}" at {mount.path} belongs to another entity, which this write does not '
                    f"affect: identity/entity/id/{alias.entity_id}"
                )


def _may_read(ctx: RequestContext, entity_id: str) -> bool:
    return permits(ctx, f"identity/entity/id/{entity_id}", Operation.READ)
