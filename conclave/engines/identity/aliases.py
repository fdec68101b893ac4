"""entity-alias: the names of entities at auth mounts, one name per mount and entity.

Groups have aliases, too, with the same record: its `entity_id` is then the group's id. The API calls that id
`canonical_id` for both. `group_aliases.py` shares the helpers here.
"""

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.alias_names import case_choice
from conclave.core.identity.attributes import Alias
from conclave.core.identity.supplements import AliasOfRole
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import AREA_IDENTITY
from conclave.engines.identity.records import TrimmedIds, auth_mounts, identities
from conclave.engines.identity.settings import Name
from conclave.sdk import (
    AUTH_ACCESSORS,
    ENTITY_IDS,
    HIDDEN,
    Engine,
    InvalidRequest,
    Later,
    Page,
    Response,
    common,
    hints,
    list_described,
    normalized,
    older_name_of,
    operation,
    or_not_found,
)
from conclave.sdk.formats import rfc3339


@common("name", "mount_accessor", "canonical_id")
class WriteAlias(TrimmedIds):
    """The fields of an alias; missing ones stay unchanged."""

    id: Annotated[str, Meta(description="The id of the alias to change; a new id by default."), HIDDEN] = ""
    name: Annotated[
        str,
        Meta(description="Required without an id. The user's name at the auth mount."),
        # Only some mounts ignore case. So a policy that denies "ada" also denies "Ada", but must allow each by itself.
        normalized(str.lower, only_denies=True),
    ] = ""
    mount_accessor: Annotated[
        str, Meta(description="Required without an id. The auth mount's accessor."), AUTH_ACCESSORS
    ] = ""
    canonical_id: Annotated[
        str, Meta(description="The id of the alias's entity; a new entity by default."), ENTITY_IDS
    ] = ""
    entity_id: Annotated[str, older_name_of("canonical_id")] = ""
    custom_metadata: Annotated[dict[str, str] | None, Meta(description="Your own keys, with string values.")] = None
    external_id: Annotated[Name, Meta(description="The user's id at an identity provider; cannot be changed.")] = ""
    issuer: Annotated[
        Name,
        Meta(description="The identity provider of `external_id`; cannot be changed."),
    ] = ""


class AliasOperations(Engine):
    """The operations on aliases; `alias` and `persona` are older names of `entity-alias`."""

    @operation("persona", update=WriteAlias)
    @operation("alias", update=WriteAlias)
    @operation("entity-alias", update=WriteAlias)
    def write_alias(self, ctx: RequestContext, body: WriteAlias) -> Response:
        """Create an alias, or change the one with this id, or with this name and mount."""
        if body.id:
            return _change_alias(ctx, body.id, body)
        if not (body.name and body.mount_accessor):
            raise InvalidRequest("'id' or 'mount_accessor' and 'name' must be provided")
        check_accessor(ctx, body.mount_accessor)
        existing = identities(ctx).alias_named(body.mount_accessor, body.name)
        return _create_alias(ctx, body) if existing is None else _change_alias(ctx, existing.id, body)

    @operation("persona/id", list=Page)
    @operation("alias/id", list=Page)
    @operation("entity-alias/id", list=Page)
    @operation("entity-alias/id/", list=Page)
    @hints(title="Entity aliases", is_viewable=False)
    def list_aliases(self, ctx: RequestContext, body: Page) -> Later:
        """List the ids of all aliases, with their details."""
        return list_aliases_in(ctx, "alias", body)

    @operation("persona/id/{alias_id}", read=True)
    @operation("alias/id/{alias_id}", read=True)
    @operation("entity-alias/id/{alias_id}", read=True)
    @hints(is_viewable=False)  # the name of an AppRole's alias is its role id
    def read_alias(self, ctx: RequestContext, alias_id: str) -> Response:
        """Show an alias."""
        alias = or_not_found(identities(ctx).alias(alias_id))
        return read_response(ctx, alias)

    @operation("persona/id/{alias_id}", update=WriteAlias)
    @operation("alias/id/{alias_id}", update=WriteAlias)
    @operation("entity-alias/id/{alias_id}", update=WriteAlias)
    @hints(creates=False)
    def change_alias(self, ctx: RequestContext, alias_id: str, body: WriteAlias) -> Response:
        """Change an alias: its name, mount, metadata or entity."""
        return _change_alias(ctx, alias_id, body)

    @operation("persona/id/{alias_id}", delete=True)
    @operation("alias/id/{alias_id}", delete=True)
    @operation("entity-alias/id/{alias_id}", delete=True)
    def delete_alias(self, ctx: RequestContext, alias_id: str) -> Response:
        """Remove an alias, but not its entity."""
        store = identities(ctx)
        alias = store.alias(alias_id)
        if alias is not None:
            store.delete_alias(alias)
        return Response()


async def list_aliases_in(ctx: RequestContext, directory: str, page: Page) -> Response:
    """List a page of the aliases of entities (`directory` is "alias") or of groups ("group_alias")."""
    storage = ctx.view.area(AREA_IDENTITY)
    mounts = auth_mounts(ctx)

    def describe(alias_id: str) -> dict[str, Any] | None:
        alias = storage.get(f"{directory}/{alias_id}", Alias)
        return None if alias is None else _summary(alias, mounts)

    return await list_described(storage, directory, page, describe)


def _create_alias(ctx: RequestContext, body: WriteAlias) -> Response:
    store = identities(ctx)
    entity_id = body.canonical_id or body.entity_id
    entity = store.entity(entity_id) if entity_id else store.save_entity(store.new_entity())
    if entity is None:
        raise InvalidRequest("invalid canonical ID")
    created = store.new_alias(name=body.name, mount_accessor=body.mount_accessor, entity_id=entity.id)
    created = msgspec.structs.replace(
        created, custom_metadata=body.custom_metadata or {}, external_id=body.external_id, issuer=body.issuer
    )
    # The alias of an AppRole is named by its role id, so the role's name is shown instead. A login would store that name;
    # an inner write that creates the alias before the first login supplies it.
    if isinstance(ctx.supplement, AliasOfRole):
        created = msgspec.structs.replace(created, metadata={"role_name": ctx.supplement.role_name})
    return with_case_warning(ctx, ids_response(store.save_alias(created)), created.mount_accessor, created.name)


def _change_alias(ctx: RequestContext, alias_id: str, body: WriteAlias) -> Response:
    store = identities(ctx)
    before = store.alias(alias_id)
    if before is None:
        raise InvalidRequest("invalid alias ID provided")
    for name, sent, kept in (
        ("issuer", body.issuer, before.issuer),
        ("external_id", body.external_id, before.external_id),
    ):
        if sent and sent != kept:
            raise InvalidRequest(f"changes to {name} after alias creation are prohibited")
    after = msgspec.structs.replace(
        before,
        name=body.name or before.name,
        mount_accessor=body.mount_accessor or before.mount_accessor,
        entity_id=body.canonical_id or body.entity_id or before.entity_id,
        custom_metadata=before.custom_metadata if body.custom_metadata is None else body.custom_metadata,
    )
    if after == before:
        return ids_response(before)
    if after.mount_accessor != before.mount_accessor:
        check_accessor(ctx, after.mount_accessor)
    return with_case_warning(ctx, ids_response(store.save_alias(after)), after.mount_accessor, after.name)


def with_case_warning(ctx: RequestContext, response: Response, accessor: str, name: str) -> Response:
    """Add a warning if a user may have a second entity, under another spelling."""
    spellings = identities(ctx).names.in_any_case(accessor, name) if name else []
    if len(spellings) <= 1:
        return response
    # With the mount's option `names_ignore_case=false`, the operator has said that "Ada" and "ada" are two users.
    if case_choice(auth_mounts(ctx).get(accessor)) == "false":
        return response
    warning = "another entity has an alias that differs only in case; if both are one user, merge the entities"
    return msgspec.structs.replace(response, warnings=[*response.warnings, warning])


def read_response(ctx: RequestContext, alias: Alias) -> Response:
    """Return the response to a read of an entity's or a group's alias."""
    own = {"external_id": alias.external_id, "issuer": alias.issuer, "namespace_id": ctx.view.namespace.shown_id}
    return Response(described_alias(alias, auth_mounts(ctx)) | own)


def ids_response(alias: Alias) -> Response:
    """Return the ids of an alias and of its entity or group."""
    return Response({"canonical_id": alias.entity_id, "id": alias.id})


def check_accessor(ctx: RequestContext, accessor: str) -> None:
    """Check the mount accessor in a request.

    Raises:
        InvalidRequest: no auth mount has it.
    """
    if accessor not in auth_mounts(ctx):
        raise InvalidRequest(f'invalid mount accessor "{accessor}"')


def mount_fields(alias: Alias, mounts: Mapping[str, Mount]) -> dict[str, str]:
    """Return the displayed fields of an alias's mount; `mounts` are the auth mounts by accessor."""
    mount = mounts.get(alias.mount_accessor)
    return {
        "mount_accessor": alias.mount_accessor,
        "mount_path": mount.path if mount else "",
        "mount_type": mount.type if mount else "",
    }


def described_alias(alias: Alias, mounts: Mapping[str, Mount]) -> dict[str, Any]:
    """Return all displayed fields of an alias; `mounts` are the auth mounts by accessor."""
    return {
        "canonical_id": alias.entity_id,
        "creation_time": rfc3339(alias.created_ns),
        "custom_metadata": alias.custom_metadata,
        "id": alias.id,
        "last_update_time": rfc3339(alias.updated_ns),
        "local": False,
        "merged_from_canonical_ids": alias.merged_from_ids or None,
        "metadata": alias.metadata,
        "name": alias.name,
        **mount_fields(alias, mounts),
    }


def _summary(alias: Alias, mounts: Mapping[str, Mount]) -> dict[str, Any]:
    """Return the fields of an alias in a listing; `mounts` are the auth mounts by accessor."""
    return {
        "canonical_id": alias.entity_id,
        "custom_metadata": alias.custom_metadata,
        "local": False,
        "metadata": alias.metadata,
        "name": alias.name,
        **mount_fields(alias, mounts),
    }
