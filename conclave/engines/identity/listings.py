"""The entities or groups of a listing: in the order of their ids or names, or those that a search finds.

Only the records of the requested page are read. The index of names makes that possible: it maps the *key* of each name to the
record's id. A key is the name in lower case and percent-encoded (`name_key`), so the order of names ignores case. A search
examines these keys, and no records except a bounded number of aliases.
"""

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Annotated, Final
from urllib.parse import unquote

from msgspec import Meta, field

from conclave.core.identity.alias_names import AliasIndex
from conclave.core.identity.attributes import Alias, name_key
from conclave.core.identity.entities import Entity
from conclave.core.identity.groups import Group
from conclave.sdk import InvalidRequest, Page, Records, cooperatively, names_in

SEARCHED_ALIASES_MAX: Final = 1000
"""With more aliases, a search finds one only by its whole name, because it would have to read each."""
_LOOKUPS_AT_ONCE: Final = 64
_NO_LIMIT: Final = 0


class NamePage(Page):
    """A page of names; they are ordered regardless of case."""

    search: Annotated[str, Meta(description="Only names that contain this text, ignoring case.")] = ""


class IdPage(Page):
    """A page of ids."""

    by_name: Annotated[bool, Meta(description="Order the ids by name, regardless of case; `after` is a name.")] = False
    search: Annotated[
        str,
        Meta(
            description="Only entities or groups with this id, or with this text in their name or an alias, ignoring "
            f"case; implies `by_name`. If there are more than {SEARCHED_ALIASES_MAX} aliases, only whole aliases match.",
        ),
    ] = ""
    whole: Annotated[bool, Meta(description="Whether `search` must be a whole name or alias.")] = False
    ids: Annotated[list[str], Meta(description="Only these ids, in this order; not with `search` or `after`.")] = field(
        default_factory=list
    )


class Listing[Record: (Entity, Group)]:
    """The records of one kind.

    Args:
        storage: the identities' directory.
        directories: the paths of the records, of the index of their names, and of their aliases, such as
            `("entity", "entity_name", "alias")`.
        read: returns a record by its id.
        aliases: the index of their aliases.
    """

    def __init__(
        self,
        storage: Records,
        directories: tuple[str, str, str],
        read: Callable[[str], Record | None],
        aliases: AliasIndex,
    ) -> None:
        self._storage = storage
        self._records_path, self._names_path, self._aliases_path = directories
        self._read: Callable[[str], Record | None] = read
        self._index = aliases

    def of_names(self, page: NamePage) -> AsyncIterator[Record]:
        """Iterate over the records of a page. Aliases are not searched, because the client may only know names."""
        return self._page(self._ids_by_name(page.after, page.search, found_keys=set()), page.limit)

    def of_ids(self, page: IdPage, mount_accessors: Iterable[str]) -> AsyncIterator[Record]:
        """Iterate over the records of a page. A search for a whole alias tries the auth mounts with these accessors."""
        if page.ids:
            if page.search or page.after:
                raise InvalidRequest("ids cannot be combined with search or after")
            return self._page(cooperatively(dict.fromkeys(page.ids), _LOOKUPS_AT_ONCE), page.limit)
        if page.search:
            return self._page(self._search(page, mount_accessors), page.limit)
        if page.by_name:
            return self._page(self._ids_by_name(page.after, text="", found_keys=set()), page.limit)
        return self._page(names_in(self._storage, self._records_path, after=page.after), page.limit)

    async def _page(self, ids: AsyncIterator[str], limit: int) -> AsyncIterator[Record]:
        """Iterate over the records with these ids, up to `limit` unless it is `_NO_LIMIT`. Skip ids without a record."""
        count = 0
        async for record_id in ids:
            if (record := self._read(record_id)) is not None:
                yield record
                count += 1
                if count == limit:
                    return

    async def _ids_by_name(self, after: str, text: str, found_keys: set[str]) -> AsyncIterator[str]:
        """Iterate over the ids of the records whose name contains `text`, or whose key is in `found_keys`."""
        text = text.casefold()
        async for key in names_in(self._storage, self._names_path, after=name_key(after)):
            if key in found_keys or text in unquote(key).casefold():
                yield self._id_at(key)

    async def _search(self, page: IdPage, mount_accessors: Iterable[str]) -> AsyncIterator[str]:
        """Iterate over the ids that a search finds by id, alias or name, in the order of the records' names.

        A search for "ali" finds the entity "alice" by its name, and the entity "bob" by its alias "ali@example.com". Both
        must appear once and in order, so that `after` works. So the matches by id or alias become keys of names first, and
        are then merged with the matches by name.
        """
        owners = self._page(self._owners(page, mount_accessors), _NO_LIMIT)
        keys: set[str] = {name_key(record.name) async for record in owners}
        if not page.whole:
            async for record_id in self._ids_by_name(page.after, page.search, keys):
                yield record_id
            return
        # The text may also be a whole name. If no record has it, `_id_at` returns "", which `_page` skips.
        async for key in cooperatively(sorted({*keys, name_key(page.search)}), _LOOKUPS_AT_ONCE):
            if key > name_key(page.after):
                yield self._id_at(key)

    async def _owners(self, page: IdPage, mount_accessors: Iterable[str]) -> AsyncIterator[str]:
        """Iterate over the ids that a search may mean: its text itself, and the owners of the aliases that match."""
        yield page.search  # The text may be an id. If it is not, `_page` finds no record and skips it.
        if page.whole or self._has_too_many_aliases():
            async for accessor in cooperatively(mount_accessors, _LOOKUPS_AT_ONCE):
                for spelling in self._index.spellings(accessor, page.search):
                    yield spelling.entity_id
            return
        text = page.search.casefold()
        async for alias_id in names_in(self._storage, self._aliases_path):
            alias = self._storage.get(f"{self._aliases_path}/{alias_id}", Alias)
            if alias is not None and text in alias.name.casefold():
                yield alias.entity_id

    def _has_too_many_aliases(self) -> bool:
        # Counting one beyond the maximum is enough to tell that it is exceeded.
        count = self._storage.directory.count(self._aliases_path, limit=SEARCHED_ALIASES_MAX + 1)
        return count > SEARCHED_ALIASES_MAX

    def _id_at(self, key: str) -> str:
        """Return the id for a name's key; empty if the name is free."""
        return (self._storage.get(f"{self._names_path}/{key}") or b"").decode()
