"""Warns of an entity that is mistaken for a person. A login's entity has a generated name, not that of the login."""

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
    """Warn if an entity without logins is disabled by name, or is new and has the name of another one's login."""
    if entity.alias_ids or entity.id in ctx.request.path:
        return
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
