"""Identity: entities (users) and their aliases (names at auth mounts).

A token from a login has its entity's id. The current policies of that entity, of its groups and of their ancestors
(`core/identity/groups.py`) apply to every request with the token. So adding an entity to a group, or disabling it,
affects existing tokens. When entities are merged, the tokens of the removed ones belong to the remaining one.

    entity/<id>                             entity_name/<name>  → id
    alias/<id>                              alias_key/…  → ids; see `alias_names.py`
    merged/<id of a removed entity>          → id of the entity that it was merged into
    entity_external_id/<hash of the external id>  → id

All records are in the area `identity`, one of the core's directories (`core/state/view.py`). The names of entities are
case-insensitive. Those of aliases need not be: "Kate" and "kate" are *spellings* of one name, and each can have its own
alias.

The members of an *external* group come from an auth mount: a login reports the names of the user's groups, and a group alias
ties each name to a group. An *enforcement* is a rule that demands a second factor at login (`mfa.py`).

Source: Vault's page "Identity" and its API pages; JSON measured on a real server.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.identity.alias_names import CASE_ADVICE, AliasIndex, IgnoresCase, ignores_case
from conclave.core.identity.attributes import ENTRIES_MAX, Alias, check_attributes, check_name, name_key
from conclave.core.identity.disabled_methods import DisabledMethods
from conclave.core.identity.group_aliases import GroupAliases
from conclave.core.identity.groups import EXTERNAL, GENERATION, GroupHead, Groups, free_name, is_id
from conclave.core.identity.mfa import MfaRecords
from conclave.core.routing.namespaces import qualified
from conclave.core.state.namespace_view import namespace_id_of
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.crypto.primitives import Random, hash_text, new_uuid
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.metadata import check_metadata
from conclave.sdk.listing import all_paths
from conclave.sdk.names import GENERATED_NAME
from conclave.sdk.records import Records

CLEARED_BYTES_MAX: Final = 256 * 1024
"""Limit of entity data written by one step while the aliases of a removed mount are deleted."""
GRANTS_OF: Final = "grant_of/"
"""The directory with the grants of each subject (`core/grants/store.py`)."""
RETIRED_MAX: Final = 8
"""Limit of `Entity.retired_aliases`; the newest are kept."""
MISSPELLED_USER: Final = (
    "permission denied: the name differs only in case from the alias of an entity that is disabled or needs a second factor; "
    f"an administrator must create an alias for this spelling; {CASE_ADVICE}"
)
MISSPELLED_GROUP: Final = (
    "permission denied: under another name or spelling, this user is in a group that needs a second factor; "
    f"an administrator must create a group alias for this spelling, or add this name to the group; {CASE_ADVICE}"
)


class Entity(Struct, array_like=True, frozen=True):
    """A user or program that uses Conclave. New fields go last, with defaults."""

    id: str
    name: str
    created_ns: int
    updated_ns: int
    policies: list[str] = []
    metadata: dict[str, str] | None = None
    is_disabled: bool = False
    alias_ids: list[str] = []
    merged_entity_ids: list[str] = []
    external_id: str = ""  # its id in an external system; unique
    # The aliases of deleted users and AppRoles. No login finds them, but `sys/access` still knows the entity by them.
    retired_aliases: list[Alias] = []


class EntityRights(Struct, frozen=True):
    """The current state of an entity: whether its tokens are valid, and their policies."""

    is_good: bool
    policies: tuple[str, ...] = ()


NOBODY: Final = EntityRights(is_good=True)
"""The state for a token without an entity."""
REMOVED: Final = EntityRights(is_good=False)
"""The rights of an entity that is removed or disabled."""


def rights_from(entity: Entity, groups: Callable[[], Sequence[GroupHead]]) -> EntityRights:
    """Return the state of an entity; `groups` returns its groups and their ancestors."""
    if entity.is_disabled:
        return REMOVED
    policies = set(entity.policies)
    for group in groups():
        policies.update(group.policies)
    return EntityRights(is_good=True, policies=tuple(sorted(policies)))


class Identities:
    """The identities of a namespace, in one directory.

    Args:
        random: returns random bytes.
        ignores_case: see `AliasIndex`; needed to find or save an alias by its name.
    """

    __slots__ = ("_ignores_case", "_now_ns", "_random", "_storage", "groups")

    def __init__(
        self, storage: Records, random: Random, now_ns: int, ignores_case: IgnoresCase = lambda _: False
    ) -> None:
        self._storage = storage
        self._random = random
        self._now_ns = now_ns
        self._ignores_case = ignores_case
        self.groups = Groups(storage, random, now_ns)

    @classmethod
    def of(cls, view: StateView) -> Identities:
        """Return those of a view, with the rules of its auth mounts."""
        return cls(view.area(AREA_IDENTITY), view.random, view.wall_ns, partial(ignores_case, view))

    @property
    def names(self) -> AliasIndex:
        """The index of the entities' aliases."""
        return AliasIndex(self._storage, "alias_key", self.alias, self._ignores_case, has_exact_keys=True)

    @property
    def group_aliases(self) -> GroupAliases:
        return GroupAliases(self._storage, self._now_ns, self._ignores_case)

    @property
    def mfa(self) -> MfaRecords:
        """The records of login MFA."""
        return MfaRecords(self._storage)

    @property
    def disabled_methods(self) -> DisabledMethods:
        return DisabledMethods(self._storage)

    def _changed(self) -> None:
        """Give the area a new version, so that cached results from its records are no longer used."""
        self._storage.put(GENERATION, self._random(8))

    # -- data for tokens --

    def rights(self, entity_id: str) -> EntityRights:
        """Return the current state of an entity, for its tokens."""
        if not entity_id:
            return NOBODY
        entity = self.resolve_entity(entity_id)
        return REMOVED if entity is None else rights_from(entity, lambda: self.groups_of(entity.id))

    def resolve_entity(self, entity_id: str) -> Entity | None:
        """Return the entity of a token: that with the id, or the one that it was merged into."""
        entity = self.entity(entity_id)
        if entity is None and is_id(entity_id):
            heir_id = self._storage.recall(f"merged/{entity_id}", bytes)
            entity = None if heir_id is None else self.entity(heir_id.decode())
        return entity

    def direct_group_ids(self, entity_id: str) -> list[str]:
        path = f"member/{entity_id}/"  # `groups.py` writes these records.
        return self._storage.list(path) if self._storage.exists(path) else []  # A listing costs more than a read.

    def groups_of(self, entity_id: str) -> list[GroupHead]:
        """Return all groups of an entity: its own, and their ancestors."""
        return self.groups.reached_from(self.direct_group_ids(entity_id))

    def ids_of(self, entity: Entity) -> set[str]:
        """Return the ids by which a rule can name an entity: its own, those merged into it, and those of its groups."""
        return {entity.id, *entity.merged_entity_ids, *(group.id for group in self.groups_of(entity.id))}

    # -- entities --

    def entity(self, entity_id: str) -> Entity | None:
        return self._storage.recall(f"entity/{entity_id}", Entity) if is_id(entity_id) else None

    def entity_named(self, name: str) -> Entity | None:
        entity_id = self._storage.get(f"entity_name/{name_key(name)}") if name else None
        return None if entity_id is None else self.entity(entity_id.decode())

    def entity_by_external_id(self, external_id: str) -> Entity | None:
        entity_id = self._storage.get(_external_key(external_id)) if external_id else None
        return None if entity_id is None else self.entity(entity_id.decode())

    def entities(self) -> Iterator[Entity]:
        """Yield all entities in order of their ids. Requests use a listing instead, which works in steps."""
        return filter(None, map(self.entity, sorted(all_paths(self._storage, "entity"))))

    def new_entity(self, name: str = "") -> Entity:
        """Return a new entity that is not stored yet; by default with a generated name."""
        return Entity(
            qualified(new_uuid(self._random), namespace_id_of(self._storage)),
            name or free_name(self._storage, "entity", self._random),
            self._now_ns,
            self._now_ns,
        )

    def save_entity(self, entity: Entity) -> Entity:
        """Store a new or changed entity, and return its stored form.

        Raises:
            InvalidRequest: its name or external id is taken, or a field exceeds its limit.
        """
        before = self.entity(entity.id)
        check_attributes(entity, before)
        other = self._storage.get(f"entity_name/{name_key(entity.name)}")
        if other is not None and other.decode() != entity.id:
            raise InvalidRequest("entity name is already in use")
        if before is not None and name_key(before.name) != name_key(entity.name):
            self._storage.delete(f"entity_name/{name_key(before.name)}")
        self._index_external_id(entity.id, before.external_id if before else "", entity.external_id)
        entity = msgspec.structs.replace(entity, updated_ns=self._now_ns)
        self._storage.put(f"entity/{entity.id}", entity)
        self._storage.put(f"entity_name/{name_key(entity.name)}", entity.id.encode())
        self._changed()
        return entity

    def _index_external_id(self, entity_id: str, before: str, after: str) -> None:
        if after == before:
            return
        if self.entity_by_external_id(after) is not None:
            raise InvalidRequest("entity external_id is already in use")
        if before:
            self._storage.delete(_external_key(before))
        if after:
            self._storage.put(_external_key(after), entity_id.encode())

    def delete_entity(self, entity: Entity) -> None:
        """Remove an entity, its aliases and its memberships; its tokens become invalid."""
        for alias in self.aliases_of(entity):
            self._forget_alias(alias)
        for merged_id in entity.merged_entity_ids:
            self._storage.delete(f"merged/{merged_id}")
        self.groups.replace_entity(entity.id)  # Without a successor, this removes it from its groups.
        self._forget_entity(entity)

    def merge(
        self, source: Entity, target: Entity, kept_alias_ids: Iterable[str] = (), *, is_forced: bool = False
    ) -> Entity:
        """Merge one entity into another, which gets its aliases, groups, authenticators and tokens, but not its policies.

        Args:
            source: the entity to remove.
            target: the remaining entity.
            kept_alias_ids: if both have an alias at the same mount, the ones to keep; the others are removed.
            is_forced: if both have an authenticator for the same MFA method, keep the target's instead of rejecting.

        Raises:
            InvalidRequest: it is unclear which of two aliases to keep, or the result exceeds a limit.
        """
        if len(self.direct_group_ids(source.id)) > ENTRIES_MAX:
            raise InvalidRequest(
                f"an entity in more than {ENTRIES_MAX} groups cannot be merged; remove it from some first"
            )
        moving, dropped = self._sort_aliases(source, target, set(kept_alias_ids))
        merged_ids = [*source.merged_entity_ids, source.id]
        if len(target.merged_entity_ids) + len(merged_ids) > ENTRIES_MAX:
            raise InvalidRequest(f"at most {ENTRIES_MAX} entities can be merged into one")
        self.mfa.merge(source.id, target.id, is_forced=is_forced)
        for alias in dropped:
            self._forget_alias(alias)
        for alias in moving:
            former_ids = [*alias.merged_from_ids, source.id]
            self._put_alias(msgspec.structs.replace(alias, entity_id=target.id, merged_from_ids=former_ids))
        self.redirect(merged_ids, target.id)
        self.groups.replace_entity(source.id, target.id)
        self._forget_entity(source)
        kept = set(target.alias_ids) - {alias.id for alias in dropped}
        return self.save_entity(
            msgspec.structs.replace(
                target,
                alias_ids=[*(each for each in target.alias_ids if each in kept), *(alias.id for alias in moving)],
                merged_entity_ids=[*target.merged_entity_ids, *merged_ids],
            )
        )

    def redirect(self, merged_ids: Iterable[str], heir_id: str) -> None:
        """Give the tokens of merged entities to the remaining one."""
        for merged_id in merged_ids:
            self._storage.put(f"merged/{merged_id}", heir_id.encode())

    def _sort_aliases(self, source: Entity, target: Entity, kept_ids: set[str]) -> tuple[list[Alias], list[Alias]]:
        """Return the aliases that move to the other entity, and those of either that are dropped."""
        moving = []
        dropped = []
        clashes = []
        # An entity has at most one alias at each mount. The target's alias there is the rival of the source's.
        rivals = {alias.mount_accessor: alias for alias in self.aliases_of(target)}
        for alias in self.aliases_of(source):
            rival = rivals.get(alias.mount_accessor)
            if rival is None:
                moving.append(alias)
            elif rival.id in kept_ids:
                dropped.append(alias)
            elif alias.id in kept_ids:
                moving.append(alias)
                dropped.append(rival)
            else:
                clashes.append(
                    f'at "{alias.mount_accessor}" "{rival.name}" ({rival.id}) or "{alias.name}" ({alias.id})'
                )
        if clashes:
            raise InvalidRequest(
                "both entities have aliases at the same mount accessor; "
                "give the ones to keep in 'conflicting_alias_ids_to_keep': " + "; ".join(clashes)
            )
        return moving, dropped

    def _forget_entity(self, entity: Entity) -> None:
        self.mfa.forget_entity(entity.id)
        self._index_external_id(entity.id, entity.external_id, "")
        self._storage.delete(f"entity/{entity.id}")
        self._storage.delete(f"entity_name/{name_key(entity.name)}")
        self._changed()

    # -- aliases --

    def alias(self, alias_id: str) -> Alias | None:
        return self._storage.recall(f"alias/{alias_id}", Alias) if is_id(alias_id) else None

    def alias_named(self, mount_accessor: str, name: str) -> Alias | None:
        """Return the alias that a name stands for at the auth mount with this accessor."""
        return self.names.named(mount_accessor, name)

    def main_spelling(self, mount_accessor: str, name: str) -> str:
        """Return the spelling that a user has if the mount's option ignores case.

        While case mattered, a login as `Kate` may have created an entity that `is_empty`. That entity must not hide the one
        of `kate`, which has the user's policies. So the result is the first spelling whose entity is not empty: this name's
        own alias, then the others by age. If all are empty, it is the oldest. A name without an alias stays as it is.
        """
        oldest_first = self.names.in_any_case(mount_accessor, name)
        if len(oldest_first) <= 1:
            return name
        named = self.alias_named(mount_accessor, name)
        if named is None:
            return name
        for alias in (named, *oldest_first):
            if not self.is_empty(alias):
                return alias.name
        return oldest_first[0].name

    def merge_spellings(self, mount_accessor: str, name: str) -> None:
        """Merge the empty entities whose `main_spelling` is this name into the entity of this name.

        Their tokens then get that entity's groups, and stop working when it is disabled.
        """
        for alias in self.names.in_any_case(mount_accessor, name):
            if alias.name == name or self.main_spelling(mount_accessor, alias.name) != name:
                continue
            main = self.alias_named(mount_accessor, name)
            if main is None:
                continue
            source = self.entity(alias.entity_id)
            if source is None:
                continue
            target = self.entity(main.entity_id)
            if target is not None:
                self.merge(source, target, kept_alias_ids=[main.id])

    def is_empty(self, alias: Alias) -> bool:
        """Whether an alias's entity has only what logins give it: a generated name, a bare alias, and external groups."""
        entity = self.entity(alias.entity_id)
        if entity is None:
            return True
        # This entity has at most one alias, and the default in each other optional field.
        bare = Entity(entity.id, entity.name, entity.created_ns, entity.updated_ns, alias_ids=entity.alias_ids[:1])
        if entity != bare or not GENERATED_NAME.fullmatch(entity.name):
            return False
        if alias.custom_metadata or alias.external_id:
            return False
        has_grants = self._storage.exists(f"{GRANTS_OF}{entity.id}/")
        if has_grants:
            return False
        # `naming` returns the enforcements that select one of these entities or groups.
        if self.mfa.authenticators(entity.id) or self.mfa.naming({entity.id}):
            return False
        groups = map(self.groups.head, self.direct_group_ids(entity.id))
        return all(group.type == EXTERNAL for group in groups if group is not None)

    def aliases(self) -> Iterator[Alias]:
        """Yield all aliases, unordered, reading each on demand."""
        return filter(None, map(self.alias, all_paths(self._storage, "alias")))

    def aliases_of(self, entity: Entity) -> list[Alias]:
        found = (self.alias(alias_id) for alias_id in entity.alias_ids)
        return [alias for alias in found if alias is not None]

    def new_alias(self, *, name: str, mount_accessor: str, entity_id: str) -> Alias:
        """Return a new alias that is not stored yet."""
        return Alias(
            qualified(new_uuid(self._random), namespace_id_of(self._storage)),
            name,
            mount_accessor,
            entity_id,
            self._now_ns,
            self._now_ns,
        )

    def save_alias(self, alias: Alias) -> Alias:
        """Store a new or changed alias, and return its stored form. Its id never changes.

        Raises:
            InvalidRequest: the name belongs to another entity at that mount, the entity has another alias there or does not
                exist, the name has too many spellings, or a field exceeds its limit.
        """
        before = self.alias(alias.id)
        if before is None or before.name != alias.name:
            check_name(alias.name)
        if before is None or before.custom_metadata != alias.custom_metadata:
            check_metadata(alias.custom_metadata)
        namesake = self.alias_named(alias.mount_accessor, alias.name)
        if namesake is not None and namesake.id != alias.id:
            raise InvalidRequest("alias with combination of mount accessor and name already exists")
        entity = self.entity(alias.entity_id)
        if entity is None:
            raise InvalidRequest("given 'canonical_id' is not associated with an entity")
        rivals = (each for each in self.aliases_of(entity) if each.id != alias.id)
        if any(each.mount_accessor == alias.mount_accessor for each in rivals):
            raise InvalidRequest(
                "Alias already exists for requested entity and mount accessor"
                if before is None
                else "Alias cannot be updated as the given entity already has an alias for this mount"
            )
        self.names.move(before, alias)  # This updates the index, and also adds a new alias to it.
        if before is not None and before.entity_id != alias.entity_id:
            self._detach(before)
        alias = msgspec.structs.replace(alias, updated_ns=self._now_ns)
        self._put_alias(alias)
        if alias.id not in entity.alias_ids:
            self.save_entity(msgspec.structs.replace(entity, alias_ids=[*entity.alias_ids, alias.id]))
        self._changed()
        return alias

    def delete_alias(self, alias: Alias) -> None:
        """Remove an alias, but not its entity."""
        self._detach(alias)
        self._forget_alias(alias)
        self._changed()

    def retire_alias(self, alias: Alias, login: str) -> None:
        """Remove the alias of a deleted user or AppRole. Its entity remembers the name, because its tokens may live on.

        An entity that was only known by this login is named after it, so that lists of members stay readable.
        """
        self.delete_alias(alias)
        entity = self.entity(alias.entity_id)
        if entity is None:
            return
        deleted_name = f"deleted_{login[:64]}_{entity.id[:8]}"
        was_only_known_by_login = not entity.alias_ids and GENERATED_NAME.fullmatch(entity.name) is not None
        name = deleted_name if was_only_known_by_login and self.entity_named(deleted_name) is None else entity.name
        retired = [*entity.retired_aliases, alias][-RETIRED_MAX:]
        self.save_entity(msgspec.structs.replace(entity, name=name, retired_aliases=retired))

    def _put_alias(self, alias: Alias) -> None:
        self._storage.put(f"alias/{alias.id}", alias)

    def _forget_alias(self, alias: Alias) -> None:
        self._storage.delete(f"alias/{alias.id}")
        self.names.remove(alias)

    def _detach(self, alias: Alias) -> None:
        entity = self.entity(alias.entity_id)
        if entity is not None:
            kept = [alias_id for alias_id in entity.alias_ids if alias_id != alias.id]
            self.save_entity(msgspec.structs.replace(entity, alias_ids=kept))

    # -- logins --

    def logged_in(
        self, mount_accessor: str, name: str, metadata: dict[str, str], custom_metadata: dict[str, str] | None = None
    ) -> Entity:
        """Return the entity of a login; a new one for an unknown name.

        Only a new alias gets `custom_metadata`, as in Vault: a login does not revert an administrator's changes.

        Raises:
            PermissionDenied: the name is unknown, and another spelling of it is restricted.
            InvalidRequest: as for `save_alias`.
        """
        alias = self.alias_named(mount_accessor, name)
        entity = None if alias is None else self.entity(alias.entity_id)
        if alias is None:
            self._check_spellings(mount_accessor, name)
            entity = self.save_entity(self.new_entity())
            unsaved = self.new_alias(name=name, mount_accessor=mount_accessor, entity_id=entity.id)
            alias = self.save_alias(msgspec.structs.replace(unsaved, custom_metadata=custom_metadata or None))
            entity = self.entity(entity.id) or entity  # `save_alias` has added the alias to it.
        elif entity is None:  # The alias names an entity that does not exist.
            entity = self.save_entity(self.new_entity())
            alias = self.save_alias(msgspec.structs.replace(alias, entity_id=entity.id))
            entity = self.entity(entity.id) or entity
        if (alias.metadata or {}) != metadata:
            self._put_alias(msgspec.structs.replace(alias, metadata=metadata, updated_ns=self._now_ns))
            self._changed()  # templates in policies may use it
        return entity

    def _check_spellings(self, mount_accessor: str, name: str) -> None:
        """Reject a new name that may be another spelling of a user who is disabled, or who needs a second factor.

        Otherwise the disabled `kate` could log in as `Kate`, and get a new entity without restrictions.
        """
        for alias in self.names.spellings(mount_accessor, name):
            other = self.entity(alias.entity_id)
            if other is not None and (other.is_disabled or self.mfa.naming(self.ids_of(other))):
                raise PermissionDenied(MISSPELLED_USER)

    def check_missed_groups(self, entity: Entity, groups: Iterable[GroupHead]) -> None:
        """Check that a login does not avoid a second factor by missing a group. Call this after `follow_groups`.

        `groups` are those that the login would have under another name or spelling. For example, the provider reports
        "admins", but the group's alias is "Admins".

        Raises:
            PermissionDenied: an enforcement selects one of these groups, and does not apply to the entity anyway.
        """
        group_ids = {group.id for group in groups}
        if not group_ids:
            return
        group_enforcements = self.mfa.naming(group_ids)
        if not group_enforcements:
            return
        entity_enforcements = self.mfa.naming(self.ids_of(entity))
        if not group_enforcements.issubset(entity_enforcements):
            raise PermissionDenied(MISSPELLED_GROUP)

    def groups_spelled(self, mount_accessor: str, names: Iterable[str]) -> list[GroupHead]:
        """Return the external groups whose aliases are any spelling of these names, and their ancestors."""
        index = self.group_aliases.names
        # In the alias of a group, `entity_id` is the group's id.
        return self.groups.reached_from(
            alias.entity_id for name in names for alias in index.spellings(mount_accessor, name)
        )

    def follow_groups(self, mount_accessor: str, entity_id: str, names: Iterable[str]) -> list[str]:
        """Put an entity in exactly these external groups of an auth mount, given by their aliases.

        It also leaves all external groups without an alias, because no mount vouches for those.

        Returns:
            the names that have an alias.

        Raises:
            InvalidRequest: there are too many.
        """
        aliases = self.group_aliases
        wanted: dict[str, str] = {}  # names by the id of their group
        for number, name in enumerate(dict.fromkeys(names)):
            if number == ENTRIES_MAX:
                raise InvalidRequest(f"a login can have at most {ENTRIES_MAX} groups")
            alias = aliases.named(mount_accessor, name)
            if alias is not None:
                wanted[alias.entity_id] = name
        before = set(self.direct_group_ids(entity_id))
        for group_id, alias in self._external(sorted(before - wanted.keys())):
            if alias is None or alias.mount_accessor == mount_accessor:
                self.groups.leave(group_id, entity_id)
        for group_id in sorted(wanted.keys() - before):
            self.groups.join(group_id, entity_id)
        return list(wanted.values())

    def group_names(self, mount_accessor: str, entity_id: str, since_ns: int) -> list[str]:
        """Return the names that an entity's external groups have at an auth mount; omit aliases changed after `since_ns`."""
        names = []
        for _, alias in self._external(self.direct_group_ids(entity_id)):
            if alias is None or alias.mount_accessor != mount_accessor:
                continue
            if alias.updated_ns <= since_ns:
                names.append(alias.name)
        return names

    def _external(self, group_ids: Iterable[str]) -> Iterator[tuple[str, Alias | None]]:
        """Yield the external ones of these groups, each with its alias."""
        aliases = self.group_aliases
        for group in map(self.groups.head, group_ids):
            if group is not None and group.type == EXTERNAL:
                yield group.id, aliases.of(group.id)

    def mount_removed(self, mount_accessor: str, limit: int, on_last: Callable[[Entity], None] = lambda _: None) -> int:
        """Remove some aliases of entities and groups at a removed auth mount. The caller repeats this in further steps.

        One log entry must hold the changes, so a call also stops once it has rewritten `CLEARED_BYTES_MAX` of entities.

        Args:
            limit: the most records of the index of aliases to examine. One record lists all spellings of a name.
            on_last: gets each entity that has lost its last alias.

        Returns:
            the number of examined records; 0 at the end.
        """
        keys = self.names.some_keys(mount_accessor, limit)
        budget_bytes = CLEARED_BYTES_MAX
        # `note_deleted` adds these to the disabled method's checksum of its aliases (`disabled_methods.py`).
        deleted: list[Alias] = []
        for number, key in enumerate(keys):
            for alias in self.names.at(key, mount_accessor):
                # Deleting an alias rewrites its entity. The first one may exceed the budget, so that each step gets on.
                is_first = budget_bytes == CLEARED_BYTES_MAX
                budget_bytes -= len(self._storage.get(f"entity/{alias.entity_id}") or b"")
                if budget_bytes < 0 and not is_first:
                    self.disabled_methods.note_deleted(mount_accessor, deleted)
                    return max(1, number)  # 0 would report the end.
                self.delete_alias(alias)
                deleted.append(alias)
                entity = self.entity(alias.entity_id)
                if entity is not None and not entity.alias_ids:
                    on_last(entity)
            self._storage.delete(key)
        self.disabled_methods.note_deleted(mount_accessor, deleted)
        if keys:
            return len(keys)
        return self.group_aliases.mount_removed(mount_accessor, limit)  # The aliases of groups come last.

    def has_aliases_at(self, mount_accessor: str) -> bool:
        """Whether an entity or a group has an alias at an auth mount."""
        return any(index.some_keys(mount_accessor, 1) for index in (self.names, self.group_aliases.names))


def _external_key(external_id: str) -> str:
    return f"entity_external_id/{hash_text(external_id, 'conclave-entity')}"
