"""entity: the users of the server. Entities are created, changed, listed, merged and removed, by id and by name."""

from collections.abc import Mapping
from functools import cached_property
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, field

from conclave.core.context.equivalents import check_guards
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity
from conclave.core.identity.groups import is_id
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.view import AREA_IDENTITY
from conclave.engines.identity.aliases import described_alias, mount_fields
from conclave.engines.identity.display_names import DisplayNames, EntityPage
from conclave.engines.identity.listings import Listing, NamePage
from conclave.engines.identity.namesakes import advise_of_namesakes
from conclave.engines.identity.records import (
    Records,
    TrimmedIds,
    WriteRecord,
    auth_mounts,
    changes,
    identities,
    in_pieces,
)
from conclave.engines.identity.settings import Name
from conclave.sdk import (
    ENTITY_IDS,
    HIDDEN,
    POLICY_NAMES,
    Engine,
    Feature,
    InvalidRequest,
    Later,
    Operation,
    Page,
    Response,
    common,
    cooperatively,
    hints,
    list_keys,
    normalized,
    operation,
)
from conclave.sdk.fields.marks import ignored_until
from conclave.sdk.formats import rfc3339
from conclave.sdk.names import ROOT_NAME

JUDGED_AT_ONCE: Final = 16
DELETED_AT_ONCE_MAX: Final = 10_000
"""Limit of entities deleted by one request, in steps."""
MERGED_AT_ONCE_MAX: Final = 100
"""Limit of entities merged by one request, in a single step."""
MERGED_MEMBERSHIPS_MAX: Final = 3000
"""Limit of their memberships in groups: about 200 ms."""
MEMBERSHIPS_AT_ONCE: Final = 500
"""Entities and memberships per step; then other requests can run."""


@common("name", "policies", "metadata", "disabled")
class WriteEntity(WriteRecord):
    """The fields of an entity; missing ones stay unchanged."""

    id: Annotated[str, Meta(description="The id of the entity to change."), HIDDEN] = ""
    name: Annotated[str, Meta(description="Its name."), normalized(str.lower)] = ""
    policies: Annotated[list[str] | None, Meta(description="Policies of its tokens."), POLICY_NAMES] = None
    metadata: Annotated[dict[str, str] | None, Meta(description="Free text by name.")] = None
    disabled: Annotated[bool | None, Meta(description="Reject its tokens.")] = None
    external_id: Annotated[
        Name | None, Meta(description="Its unique id in an external system."), ignored_until(Feature.VAULT_FIELDS)
    ] = None


class Ids(TrimmedIds):
    """Several entities."""

    entity_ids: Annotated[list[str], Meta(description="Their ids."), ENTITY_IDS] = field(default_factory=list)


class Merge(TrimmedIds):
    """Entities to merge. If both have an alias at the same mount, the request must choose one of them."""

    from_entity_ids: Annotated[list[str], Meta(description="The entities to merge and remove."), ENTITY_IDS] = field(
        default_factory=list
    )
    to_entity_id: Annotated[str, Meta(description="The remaining entity."), ENTITY_IDS] = ""
    conflicting_alias_ids_to_keep: Annotated[
        list[str], Meta(description="Of two aliases at one mount, the one to keep; only for a single merged entity.")
    ] = field(default_factory=list)
    force: Annotated[bool, Meta(description="Of two MFA secrets for one method, keep the remaining entity's.")] = False


class Entities(Records[Entity, WriteEntity]):
    """The entities, for one request."""

    unknown = "entity not found from id"

    def find(self, record_id: str) -> Entity | None:
        return self.store.entity(record_id)

    def find_named(self, name: str) -> Entity | None:
        return self.store.entity_named(name)

    @cached_property
    def mounts(self) -> Mapping[str, Mount]:
        """The auth mounts by their accessors."""
        return auth_mounts(self.ctx)

    def listing(self) -> Listing[Entity]:
        storage = self.ctx.view.area(AREA_IDENTITY)

        def read(entity_id: str) -> Entity | None:  # Unlike `find`, this does not displace cached records.
            return storage.get(f"entity/{entity_id}", Entity) if is_id(entity_id) else None

        return Listing(storage, ("entity", "entity_name", "alias"), read, self.store.names)

    def save(self, before: Entity | None, body: WriteEntity) -> Response:
        """Create or change an entity; the response has the id of a new one, and is empty after a change, as in Vault."""
        entity = before or self.store.new_entity(body.name)
        disabled = entity.is_disabled if body.disabled is None else body.disabled
        external_id = entity.external_id if body.external_id is None else body.external_id
        saved = self.store.save_entity(
            msgspec.structs.replace(entity, **changes(entity, body), is_disabled=disabled, external_id=external_id)
        )
        advise_of_namesakes(self.ctx, saved, is_new=before is None)
        return Response({"aliases": None, "id": saved.id, "name": saved.name}) if before is None else Response()

    async def summary(self, record: Entity) -> dict[str, Any]:
        """Return an entity's name, and its aliases if it has any."""
        aliases = [
            {"id": alias.id, "name": alias.name, **mount_fields(alias, self.mounts)}
            for alias in self.store.aliases_of(record)
        ]
        return {"name": record.name, "aliases": aliases} if record.alias_ids else {"name": record.name}

    async def list_displayed(self, page: EntityPage) -> Response:
        """List a page of ids, with the summary and the display name of each entity."""
        names = DisplayNames(self.ctx.view.area(AREA_IDENTITY), self.listing(), self.mounts)
        info = {
            entity.id: await self.summary(entity)
            | {"display_name": names.of(entity), "sort_key": key, "disabled": entity.is_disabled}
            async for key, entity in in_pieces((await names.page(page)).items())
        }
        return Response({"key_info": info, **list_keys(info, Page()).data})

    def described(self, record: Entity) -> Response:
        """Return the response with all displayed fields of an entity."""
        every = [group.id for group in self.store.groups_of(record.id)]
        own = set(self.store.direct_group_ids(record.id))
        direct = [group_id for group_id in every if group_id in own]  # memberships outlive their group for a while
        return Response(
            {
                "aliases": [described_alias(alias, self.mounts) for alias in self.store.aliases_of(record)],
                "creation_time": rfc3339(record.created_ns),
                "direct_group_ids": direct,
                "disabled": record.is_disabled,
                **({"external_id": record.external_id} if record.external_id else {}),
                "group_ids": every,
                "id": record.id,
                "inherited_group_ids": [group_id for group_id in every if group_id not in own],
                "last_update_time": rfc3339(record.updated_ns),
                "merged_entity_ids": record.merged_entity_ids or None,
                "metadata": record.metadata,
                "name": record.name,
                "namespace_id": namespace_id_in(record.id) or ROOT_NAME,
                "policies": record.policies,
            }
        )

    def remove(self, record: Entity) -> Response | Later:
        """Remove an entity, its aliases and its memberships; in several steps if it has many."""
        if len(self.store.direct_group_ids(record.id)) > MEMBERSHIPS_AT_ONCE:
            return _delete_all(self.ctx, [record.id])
        self.store.delete_entity(record)
        return Response()


class EntityOperations(Engine):
    @operation("entity", update=WriteEntity)
    def write_entity(self, ctx: RequestContext, body: WriteEntity) -> Response | Later:
        """Create an entity, or change the one with this id, external id or name."""
        entities = Entities(ctx)
        known = None if body.id else entities.store.entity_by_external_id(body.external_id or "")
        return entities.write(body) if known is None else entities.save(known, body)

    @operation("entity/id", list=EntityPage)
    @operation("entity/id/", list=EntityPage)
    @hints(title="Entities")
    def list_entities(self, ctx: RequestContext, body: EntityPage) -> Later:
        """List the ids of all entities, with their details."""
        entities = Entities(ctx)
        return entities.list_displayed(body) if body.display_names else entities.list_ids(body)

    @operation("entity/name", list=NamePage)
    @operation("entity/name/", list=NamePage)
    @hints(title="Entities")
    def list_entity_names(self, ctx: RequestContext, body: NamePage) -> Later:
        """List the names of all entities."""
        return Entities(ctx).list_names(body)

    @operation("entity/id/{entity_id}", read=True)
    def read_entity(self, ctx: RequestContext, entity_id: str) -> Response | Later:
        """Show an entity."""
        return Entities(ctx).show(entity_id)

    @operation("entity/id/{entity_id}", update=WriteEntity)
    @hints(creates=False)
    def change_entity(self, ctx: RequestContext, entity_id: str, body: WriteEntity) -> Response | Later:
        """Change an entity."""
        return Entities(ctx).change(entity_id, body)

    @operation("entity/id/{entity_id}", delete=True)
    def delete_entity(self, ctx: RequestContext, entity_id: str) -> Response | Later:
        """Remove an entity with its aliases; its tokens are rejected afterwards."""
        return Entities(ctx).delete(entity_id)

    @operation("entity/name/{name...}", read=True)
    def read_entity_named(self, ctx: RequestContext, name: str) -> Response | Later:
        """Show the entity with this name."""
        return Entities(ctx).show_named(name)

    @operation("entity/name/{name...}", update=WriteEntity)
    def write_entity_named(self, ctx: RequestContext, name: str, body: WriteEntity) -> Response | Later:
        """Create or change the entity with this name."""
        return Entities(ctx).write_named(name, body)

    @operation("entity/name/{name...}", delete=True)
    def delete_entity_named(self, ctx: RequestContext, name: str) -> Response | Later:
        """Remove the entity with this name."""
        return Entities(ctx).delete_named(name)

    @operation("entity/batch-delete", update=Ids)
    @hints(title="Delete entities", destroys="The entities and their aliases are deleted.")
    async def delete_entities(self, ctx: RequestContext, body: Ids) -> Response:
        """Remove several entities; missing ones are ignored."""
        if not body.entity_ids:
            raise InvalidRequest("missing entity ids to delete")
        if len(body.entity_ids) > DELETED_AT_ONCE_MAX:
            raise InvalidRequest(f"at most {DELETED_AT_ONCE_MAX} entities can be deleted at once")
        waiting = list(dict.fromkeys(body.entity_ids))
        async for entity_id in cooperatively(waiting, JUDGED_AT_ONCE):
            if identities(ctx).entity(entity_id) is not None:
                check_guards(ctx, f"identity/entity/id/{entity_id}", Operation.DELETE)
        return await _delete_all(ctx, waiting)

    @operation("entity/merge", update=Merge)
    @hints(title="Merge entities", destroys="The source entities are deleted; their aliases move to the target.")
    def merge(self, ctx: RequestContext, body: Merge) -> Response:
        """Merge entities into one."""
        store = identities(ctx)
        if not body.from_entity_ids:
            raise InvalidRequest("missing entity ids to merge from")
        target = store.entity(body.to_entity_id)
        if target is None:
            raise InvalidRequest("entity id to merge to is invalid")
        if len(body.from_entity_ids) > MERGED_AT_ONCE_MAX:
            raise InvalidRequest(f"at most {MERGED_AT_ONCE_MAX} entities can be merged at once")
        if len(body.from_entity_ids) > 1 and len(body.conflicting_alias_ids_to_keep) > 1:
            raise InvalidRequest(
                "aliases conflicts cannot be resolved with multiple from entity ids - merge one entity at a time"
            )
        check_guards(ctx, f"identity/entity/id/{target.id}", Operation.UPDATE)
        memberships = 0
        for entity_id in dict.fromkeys(body.from_entity_ids):
            if entity_id == target.id:
                raise InvalidRequest("to_entity_id should not be present in from_entity_ids")
            source = store.entity(entity_id)
            if source is None:
                raise InvalidRequest("entity id to merge from is invalid")
            check_guards(ctx, f"identity/entity/id/{source.id}", Operation.DELETE)
            memberships += len(store.direct_group_ids(source.id))
            if memberships > MERGED_MEMBERSHIPS_MAX:
                raise InvalidRequest(
                    f"at most {MERGED_MEMBERSHIPS_MAX} memberships in groups can be merged at once; merge fewer entities"
                )
            target = store.merge(source, target, body.conflicting_alias_ids_to_keep, is_forced=body.force)
        return Response()


async def _delete_all(ctx: RequestContext, waiting: list[str]) -> Response:
    while waiting:
        await ctx.atomically(lambda inner: _delete_some(inner, waiting))  # type: ignore[arg-type]  # it is of our kind
    return Response()


def _delete_some(ctx: RequestContext, waiting: list[str]) -> None:
    """Remove the last of these entities, as many as fit into one step, and remove them from the list.

    An entity in too many groups for one step is first disabled, then removed from some of them.
    """
    store = identities(ctx)
    left = MEMBERSHIPS_AT_ONCE
    while waiting and left > 0:
        entity = store.entity(waiting[-1])
        memberships = 0 if entity is None else len(store.direct_group_ids(entity.id))
        if entity is not None and memberships > left:
            store.save_entity(msgspec.structs.replace(entity, is_disabled=True))
            store.groups.replace_entity(entity.id, limit=left)
            break
        if entity is not None:
            store.delete_entity(entity)
        left -= 1 + memberships
        waiting.pop()
