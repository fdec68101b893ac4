"""group: shared policies for entities and groups. Groups are created, changed, listed and removed, by id and by name."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from conclave.core.contract import Engine, Later, Response, operation
from conclave.core.errors import InvalidRequest
from conclave.core.group_aliases import GroupAliases
from conclave.core.groups import EXTERNAL, INTERNAL, Group
from conclave.core.mounts import Mount
from conclave.core.namespaces import ROOT_NAME, namespace_id_in
from conclave.core.privileged import VaultContext
from conclave.core.timestamps import rfc3339
from conclave.engines.identity.aliases import described_alias, place
from conclave.engines.identity.records import Pasted, Records, auth_mounts, changes, group_aliases


class WriteGroup(Pasted):
    """The fields of a group; missing ones stay unchanged."""

    id: Annotated[str, Meta(description="The id of the group to change.")] = ""
    name: Annotated[str, Meta(description="Its name.")] = ""
    type: Annotated[str, Meta(description="`internal` or `external`; cannot be changed.")] = ""
    policies: Annotated[list[str] | None, Meta(description="Policies of its members' tokens.")] = None
    metadata: Annotated[dict[str, str] | None, Meta(description="Free text by name.")] = None
    member_entity_ids: Annotated[list[str] | None, Meta(description="Its entities.")] = None
    member_group_ids: Annotated[list[str] | None, Meta(description="Groups in it.")] = None


class Groups(Records[Group, WriteGroup]):
    """The groups, for one request."""

    unknown = "invalid group ID"

    @cached_property
    def aliases(self) -> GroupAliases:
        """The aliases of groups."""
        return group_aliases(self.ctx)

    @cached_property
    def mounts(self) -> Mapping[str, Mount]:
        """The auth mounts by their accessors."""
        return auth_mounts(self.ctx)

    def find(self, record_id: str) -> Group | None:
        """Return a group by its id."""
        return self.store.groups.find(record_id)

    def find_named(self, name: str) -> Group | None:
        """Return a group by its name."""
        return self.store.groups.named(name)

    def all(self) -> Iterator[Group]:
        """Yield all groups."""
        return self.store.groups.all()

    def save(self, before: Group | None, body: WriteGroup) -> Response:
        """Create or change a group; the answer has the id of a new one, and is empty after a change, as in Vault."""
        kind = _type_after(before, body)
        group = before or self.store.groups.new(body.name)
        entities, groups = body.member_entity_ids, body.member_group_ids
        changed = msgspec.structs.replace(
            group,
            **changes(group, body),
            type=kind,
            member_entity_ids=group.member_entity_ids if entities is None else list(dict.fromkeys(entities)),
            member_group_ids=group.member_group_ids if groups is None else list(dict.fromkeys(groups)),
        )
        saved = self.store.groups.save(changed)
        return Response({"id": saved.id, "name": saved.name}) if before is None else Response()

    def summary(self, record: Group) -> dict[str, Any]:
        """Return a group's name, its alias if it has one, and the numbers of its members and parents."""
        alias = self.aliases.of(record.id) if record.type == EXTERNAL else None
        known = {} if alias is None else {"id": alias.id, "name": alias.name, **place(alias, self.mounts)}
        return {
            **({"alias": known} if known else {}),
            "name": record.name,
            "num_member_entities": len(record.member_entity_ids),
            "num_parent_groups": len(self.store.groups.parent_ids(record.id)),
        }

    def description(self, record: Group) -> dict[str, Any]:
        """Return all displayed fields of a group."""
        alias = self.aliases.of(record.id) if record.type == EXTERNAL else None
        return {
            "alias": {} if alias is None else described_alias(alias, self.mounts),
            "creation_time": rfc3339(record.created_ns),
            "id": record.id,
            "last_update_time": rfc3339(record.updated_ns),
            "member_entity_ids": record.member_entity_ids
            if record.type == INTERNAL
            else record.member_entity_ids or None,
            "member_group_ids": record.member_group_ids or None,
            "metadata": record.metadata,
            "modify_index": record.modify_index,
            "name": record.name,
            "namespace_id": namespace_id_in(record.id) or ROOT_NAME,
            "parent_group_ids": self.store.groups.parent_ids(record.id) or None,
            "policies": record.policies,
            "type": record.type,
        }

    def remove(self, record: Group) -> Response:
        """Remove a group; its policies no longer apply to its members."""
        alias = self.aliases.of(record.id)
        if alias is not None:
            self.aliases.delete(alias)
        self.store.groups.delete(record)
        return Response()


def _type_after(before: Group | None, body: WriteGroup) -> str:
    kind = body.type or (before.type if before else INTERNAL)
    if kind not in (INTERNAL, EXTERNAL):
        raise InvalidRequest(f'invalid group type "{kind}"')
    if before is not None and kind != before.type:
        raise InvalidRequest("group type cannot be changed")
    if kind == EXTERNAL and body.member_entity_ids:
        raise InvalidRequest("member entities can't be set manually for external groups")
    if kind == EXTERNAL and body.member_group_ids:
        raise InvalidRequest("member groups can't be set for external groups")
    return kind


class GroupOperations(Engine):
    """The operations on groups."""

    @operation("group", update=WriteGroup)
    def write_group(self, ctx: VaultContext, body: WriteGroup) -> Response:
        """Create a group, or change the one with this id or name."""
        return Groups(ctx).write(body)

    @operation("group/id", list=True)
    @operation("group/id/", list=True)
    def list_groups(self, ctx: VaultContext) -> Later:
        """List the ids of all groups, with their details."""
        return Groups(ctx).list_ids()

    @operation("group/name", list=True)
    @operation("group/name/", list=True)
    def list_group_names(self, ctx: VaultContext) -> Later:
        """List the names of all groups."""
        return Groups(ctx).list_names()

    @operation("group/id/{group_id}", read=True)
    def read_group(self, ctx: VaultContext, group_id: str) -> Response:
        """Show a group."""
        return Groups(ctx).show(group_id)

    @operation("group/id/{group_id}", update=WriteGroup)
    def change_group(self, ctx: VaultContext, group_id: str, body: WriteGroup) -> Response:
        """Change a group."""
        return Groups(ctx).change(group_id, body)

    @operation("group/id/{group_id}", delete=True)
    def delete_group(self, ctx: VaultContext, group_id: str) -> Response | Later:
        """Remove a group; its policies no longer apply to its members."""
        return Groups(ctx).delete(group_id)

    @operation("group/name/{name...}", read=True)
    def read_group_named(self, ctx: VaultContext, name: str) -> Response:
        """Show the group with this name."""
        return Groups(ctx).show_named(name)

    @operation("group/name/{name...}", update=WriteGroup)
    def write_group_named(self, ctx: VaultContext, name: str, body: WriteGroup) -> Response:
        """Create or change the group with this name."""
        return Groups(ctx).write_named(name, body)

    @operation("group/name/{name...}", delete=True)
    def delete_group_named(self, ctx: VaultContext, name: str) -> Response | Later:
        """Remove the group with this name."""
        return Groups(ctx).delete_named(name)
