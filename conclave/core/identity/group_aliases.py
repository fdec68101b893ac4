"""Group aliases: the names of external groups at auth mounts, one per group of type `external`.

They are for auth methods that report a user's groups (`Login.groups`). Each login and renewal adds the user to the reported
groups, and removes them from that mount's others (`Identities.follow_groups`).

    group_alias/<id>                              group_alias_key/<accessor>/<hash of the name>  → id
    group_alias_of/<group>  → id

They are stored in the area of the identities. Names are case-insensitive. Source: Vault's API page "Group alias".
"""

from collections.abc import Iterator
from urllib.parse import quote

import msgspec

from conclave.core.identity.attributes import Alias, check_name
from conclave.core.identity.groups import EXTERNAL, GENERATION, Group, is_id
from conclave.crypto.primitives import hash_text
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.records import Records


class GroupAliases:
    """The group aliases of a namespace; the `entity_id` of each is the id of its group.

    Args:
        storage: the identities' directory.
    """

    __slots__ = ("_now_ns", "_storage")

    def __init__(self, storage: Records, now_ns: int) -> None:
        self._storage = storage
        self._now_ns = now_ns

    def find(self, alias_id: str) -> Alias | None:
        return self._storage.get(f"group_alias/{alias_id}", Alias) if is_id(alias_id) else None

    def named(self, mount_accessor: str, name: str) -> Alias | None:
        """Return the alias with a name at the auth mount with this accessor."""
        return self._at(_key(mount_accessor, name))

    def of(self, group_id: str) -> Alias | None:
        return self._at(f"group_alias_of/{group_id}")

    def _at(self, path: str) -> Alias | None:
        alias_id = self._storage.get(path)
        return None if alias_id is None else self.find(alias_id.decode())

    def all(self) -> Iterator[Alias]:
        """Yield all aliases, in order of their ids, reading each on demand."""
        return (alias for alias in map(self.find, self._storage.list("group_alias")) if alias is not None)

    def save(self, alias: Alias, group: Group) -> Alias:
        """Store a new or changed alias as the only one of a group, and return its stored form.

        Raises:
            InvalidRequest: the name belongs to another group, or the group cannot have an alias.
        """
        check_name(alias.name)
        if group.type != EXTERNAL:
            raise InvalidRequest("alias can't be set on an internal group")
        holder = self.named(alias.mount_accessor, alias.name)
        if holder is not None and holder.id != alias.id:
            raise InvalidRequest("combination of mount and group alias name is already in use")
        if alias == self.of(group.id):
            return alias  # renewals of older tokens rely on the time of the last change
        for former in (self.find(alias.id), self.of(group.id)):
            if former is not None:
                self.delete(former)
        alias = msgspec.structs.replace(alias, entity_id=group.id, updated_ns=self._now_ns)
        self._storage.put(f"group_alias/{alias.id}", alias)
        self._storage.put(_key(alias.mount_accessor, alias.name), alias.id.encode())
        self._storage.put(f"group_alias_of/{group.id}", alias.id.encode())
        self._changed()
        return alias

    def delete(self, alias: Alias) -> None:
        """Remove an alias, but not its group."""
        self._storage.delete(f"group_alias/{alias.id}")
        self._storage.delete(_key(alias.mount_accessor, alias.name))
        self._storage.delete(f"group_alias_of/{alias.entity_id}")
        self._changed()

    def _changed(self) -> None:
        self._storage.put(GENERATION, b"")  # Caches compare the encrypted record, which differs after each write.

    def mount_removed(self, mount_accessor: str, limit: int) -> int:
        """Remove at most `limit` aliases of a removed auth mount; return their number."""
        directory = _names_at(mount_accessor)
        hashes, _ = self._storage.directory.list_piece(directory, limit=limit)
        for hashed in hashes:
            alias = self._at(f"{directory}/{hashed}")
            if alias is not None:
                self.delete(alias)
            self._storage.delete(f"{directory}/{hashed}")
        return len(hashes)


def _names_at(mount_accessor: str) -> str:
    return f"group_alias_key/{quote(mount_accessor, safe='')}"


def _key(mount_accessor: str, name: str) -> str:
    return f"{_names_at(mount_accessor)}/{hash_text(name.lower(), 'conclave-alias')}"
