"""The common part of entities and groups: a class with the rules, and abstract methods for the differences.

A record is found by its id or name. Writing to an unknown id is an error; writing to an unknown name creates the record.
Removing a missing record is no error, and an empty listing is `NotFound`, as everywhere in Vault. There may be many thousands
of records, so listings are read in steps (`listings.py`).

The functions after the class are shared by the handlers of `identity/`.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Annotated, Any, ClassVar, Final, Protocol

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity, Identities
from conclave.core.identity.group_aliases import GroupAliases
from conclave.core.identity.groups import Group
from conclave.core.identity.templates import TemplateEntity
from conclave.core.policy.store import RESERVED
from conclave.core.routing.mounts import Mount
from conclave.engines.identity.listings import IdPage, Listing, NamePage
from conclave.sdk import HIDDEN, InvalidRequest, Later, NotFound, Page, Response, cooperatively, list_keys
from conclave.sdk.formats import clean_value

PIECE: Final = 128
"""Records read before yielding to other requests; fewer if they are large."""


# The fields of requests that hold an id, or a list of ids.
_IDS: Final = frozenset(
    {
        "alias_id",
        "alias_mount_accessor",
        "canonical_id",
        "conflicting_alias_ids_to_keep",
        "entity_id",
        "entity_ids",
        "external_id",
        "from_entity_ids",
        "id",
        "member_group_ids",
        "method_id",
        "mount_accessor",
        "to_entity_id",
    }
)


class TrimmedIds(Struct):
    """Fields of a request with ids, from which surrounding white space is removed."""

    def __post_init__(self) -> None:
        """Clean the ids."""
        for field in _IDS.intersection(self.__struct_fields__):
            value = getattr(self, field)
            if isinstance(value, list):
                setattr(self, field, [clean_value(each) for each in value])
            elif value:
                setattr(self, field, clean_value(value))


class WriteRecord(TrimmedIds):
    """The common part of requests that write an entity or a group."""

    scim_client_id: Annotated[str, Meta(description="Rejected: there is no provisioning by SCIM."), HIDDEN] = ""

    def __post_init__(self) -> None:
        """Reject a record that only a SCIM client may change."""
        super().__post_init__()
        if self.scim_client_id:
            raise InvalidRequest("cannot set scim_client_id")


class Written(Protocol):
    """The common fields of both kinds of records."""

    id: str
    name: str
    policies: list[str] | None
    metadata: dict[str, str] | None


class Records[Record: (Entity, Group), Fields: Written](ABC):
    """The records of one kind, for one request."""

    unknown: ClassVar[str]
    """The error message for an unknown id."""

    def __init__(self, ctx: RequestContext) -> None:
        self.ctx = ctx
        self.store = identities(ctx)

    @abstractmethod
    def find(self, record_id: str) -> Record | None:
        """Return a record by its id."""

    @abstractmethod
    def find_named(self, name: str) -> Record | None:
        """Return a record by its name."""

    @abstractmethod
    def listing(self) -> Listing[Record]:
        """Return all records, for a listing."""

    @abstractmethod
    def save(self, before: Record | None, body: Fields) -> Response | Later:
        """Create or change a record, and return the response."""

    @abstractmethod
    async def summary(self, record: Record) -> dict[str, Any]:
        """Return the fields of a record in a listing."""

    @abstractmethod
    def described(self, record: Record) -> Response | Later:
        """Return the response with all displayed fields of a record."""

    @abstractmethod
    def remove(self, record: Record) -> Response | Later:
        """Remove a record with everything that depends on it, and return the response."""

    def known(self, record_id: str) -> Record:
        """Return the record with the id in a request.

        Raises:
            InvalidRequest: it does not exist.
        """
        record = self.find(record_id)
        if record is None:
            raise InvalidRequest(self.unknown)
        return record

    def write(self, body: Fields) -> Response | Later:
        """Create a record, or change the one with the id or name in the body."""
        before = None
        if body.id:
            before = self.known(body.id)
        elif body.name:
            before = self.find_named(body.name)
        return self.save(before, body)

    def change(self, record_id: str, body: Fields) -> Response | Later:
        """Change the record with this id."""
        return self.save(self.known(record_id), body)

    def write_named(self, name: str, body: Fields) -> Response | Later:
        """Create or change the record with this name; a name in the body is ignored."""
        if not name:
            raise InvalidRequest("missing name")
        body.name = name
        return self.save(self.find_named(name), body)

    def show(self, record_id: str) -> Response | Later:
        """Show the record with this id.

        Raises:
            NotFound: it does not exist.
        """
        return self._shown(self.find(record_id))

    def show_named(self, name: str) -> Response | Later:
        """Show the record with this name.

        Raises:
            NotFound: it does not exist.
        """
        return self._shown(self.find_named(name))

    def _shown(self, record: Record | None) -> Response | Later:
        if record is None:
            raise NotFound
        return self.described(record)

    def delete(self, record_id: str) -> Response | Later:
        """Remove the record with this id, if it exists."""
        return self._deleted(self.find(record_id))

    def delete_named(self, name: str) -> Response | Later:
        """Remove the record with this name, if it exists."""
        return self._deleted(self.find_named(name))

    def _deleted(self, record: Record | None) -> Response | Later:
        return Response() if record is None else self.remove(record)

    async def list_ids(self, page: IdPage) -> Response:
        """List a page of ids, with a summary of each record."""
        records = self.listing().of_ids(page, auth_mounts(self.ctx))
        info = {record.id: await self.summary(record) async for record in records}
        # The listing has selected the page already. With the empty `Page`, `list_keys` takes all ids in their order.
        return Response({"key_info": info, **list_keys(info, Page()).data})

    async def list_names(self, page: NamePage) -> Response:
        """List a page of names.

        A page keeps the order of the index of names, which ignores case. A whole listing is sorted by the exact spelling,
        like other lists.
        """
        names = [record.name async for record in self.listing().of_names(page)]
        is_paged = page.after or page.limit > 0
        return list_keys(names if is_paged else sorted(names), Page())


def in_pieces[T](records: Iterable[T]) -> AsyncIterator[T]:
    """Yield records one by one, letting other requests run in between."""
    return cooperatively(records, PIECE)


def changes(record: Entity | Group, body: Written) -> dict[str, Any]:
    """Return the values of the common fields after a write. A field that the request omits keeps the record's value."""
    return {
        "name": body.name or record.name,
        "policies": record.policies if body.policies is None else _policies(body.policies),
        "metadata": record.metadata if body.metadata is None else body.metadata,
    }


def _policies(policies: list[str]) -> list[str]:
    cleaned = sorted({policy.strip().lower() for policy in policies} - {""})
    for reserved in RESERVED.intersection(cleaned):
        raise InvalidRequest(f"policies cannot contain {reserved}")
    return cleaned


def namespace_fields(ctx: RequestContext) -> dict[str, str]:
    """Return the fields of a response that name the request's namespace."""
    return {"namespace_id": ctx.view.namespace.shown_id, "namespace_path": ctx.view.namespace.path}


def identities(ctx: RequestContext) -> Identities:
    """Return the server's identities, within the request's transaction."""
    return Identities.of(ctx.view)


def new_group(ctx: RequestContext, name: str = "") -> Group:
    """Return a group that is not stored yet; by default with a generated name."""
    groups = identities(ctx).groups
    # The index of memberships may still lack those of older groups. Before the first group, there are none, so this call
    # then writes a record that marks the index as complete.
    groups.index.begin_if_empty()
    return groups.new(name)


def caller(ctx: RequestContext) -> Entity:
    """Return the entity of the request's token.

    Raises:
        InvalidRequest: it has none.
    """
    entity = None if ctx.token is None else identities(ctx).resolve_entity(ctx.token.entity_id)
    if entity is None:
        raise InvalidRequest("no entity associated with the request's token")
    return entity


def template_entity(ctx: RequestContext, entity: Entity) -> TemplateEntity:
    """Return an entity for templates; its aliases and groups are read at most once."""
    store = identities(ctx)
    return TemplateEntity(entity, lambda: store.aliases_of(entity), lambda: store.groups_of(entity.id))


def group_aliases(ctx: RequestContext) -> GroupAliases:
    """Return the server's group aliases, within the request's transaction."""
    return identities(ctx).group_aliases


def auth_mounts(ctx: RequestContext) -> Mapping[str, Mount]:
    """Return the auth mounts by their accessors."""
    return ctx.view.router.auth_mounts
