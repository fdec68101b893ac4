"""Lists entities by the names that people know: `sdk.names.display_name`.

An entity that a login has created has a generated name. Its *display name* comes from its first alias instead, such as
"alice (ldap)". Display names have no index, because they change with aliases and mounts. So ordering or searching by them
reads every entity, in steps, and without displacing cached records.

An entity's *sort key* is the `after` with which a client gets the page that follows it. In the order of display names, which
need not be unique, it is "<display name> <id>". Otherwise it is the entity's stored name.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

from msgspec import Meta

from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity
from conclave.core.routing.mounts import Mount
from conclave.engines.identity.aliases import mount_fields
from conclave.engines.identity.listings import IdPage, Listing
from conclave.sdk import Records
from conclave.sdk.names import display_name, login_name

SORTED_ENTITIES_MAX: Final = 20_000
"""With more entities, the order and the search are those of their stored names."""
WORDS_MAX: Final = 16
"""A search is split into at most this many words. The last word is the whole rest of its text."""


class EntityPage(IdPage):
    """A page of ids of entities."""

    display_names: Annotated[
        bool,
        Meta(
            description="Also return `disabled`, `display_name` and `sort_key`. An entity with a generated name is "
            'displayed by its first alias, such as "alice (ldap)". With `by_name` or `search`, pass the last '
            f"`sort_key` as `after`. With up to {SORTED_ENTITIES_MAX} entities, both use display names, and `search` "
            "also finds parts of aliases."
        ),
    ] = False


class DisplayNames:
    """The entities of one request; `mounts` are the auth mounts by accessor."""

    def __init__(self, storage: Records, listing: Listing[Entity], mounts: Mapping[str, Mount]) -> None:
        self._storage = storage
        self._listing = listing
        self._mounts = mounts

    def of(self, entity: Entity) -> str:
        return display_name(entity.name, self._aliases(entity))

    async def page(self, page: IdPage) -> dict[str, Entity]:
        """Return the entities of a page in order, in a dictionary whose keys are their sort keys."""
        if not self._orders_by_display_name(page):
            return {entity.name: entity async for entity in self._listing.of_ids(page, self._mounts)}
        words = page.search.casefold().split(maxsplit=WORDS_MAX - 1)
        after_name, _, after_id = page.after.rpartition(" ")
        # The first pass visits all entities, and keeps only the display name and the id of each match.
        keys = []
        async for entity in self._listing.of_ids(IdPage(), mount_accessors=()):
            aliases = self._aliases(entity)
            name = display_name(entity.name, aliases).casefold()
            text = " ".join((name, *map(login_name, aliases))).casefold()
            is_exact = page.search in (entity.id, entity.name, *(alias["name"] for alias in aliases))
            if (name, entity.id) <= (after_name, after_id):
                continue
            if is_exact or all(word in text for word in words):
                keys.append((name, entity.id))
        keys.sort()
        if page.limit > 0:
            keys = keys[: page.limit]
        names = {entity_id: name for name, entity_id in keys}
        if not names:  # A page with empty `ids` would list all entities.
            return {}
        # The second pass reads the entities of the page again, in the sorted order.
        entities = self._listing.of_ids(IdPage(ids=list(names)), mount_accessors=())
        return {f"{names[each.id]} {each.id}": each async for each in entities}

    def _orders_by_display_name(self, page: IdPage) -> bool:
        if page.whole or page.ids:  # A search for a whole name or alias, and a list of ids, are direct look-ups.
            return False
        if not (page.by_name or page.search):
            return False
        return self._storage.directory.count("entity", limit=SORTED_ENTITIES_MAX + 1) <= SORTED_ENTITIES_MAX

    def _aliases(self, entity: Entity) -> list[dict[str, Any]]:
        found = (self._storage.get(f"alias/{alias_id}", Alias) for alias_id in entity.alias_ids)
        return [
            {"name": each.name, "metadata": each.metadata, **mount_fields(each, self._mounts)} for each in found if each
        ]
