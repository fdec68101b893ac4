"""Groups of entities and of groups, and their memberships.

Clients set the members of an *internal* group. An *external* group gets its entities from their logins (`join`, `leave`).

A group's *record* lists at most a thousand entities and a thousand groups. Further entities, and those of external groups,
are in the *index* (`core/identity/member_index.py`). Both lead from a group to its members. Requests need the opposite
direction, from an entity upwards, so each membership also has its own record:

    group/<id>                     the group; requests read the `GroupHead` of it
    group_name/<name>              → id
    member/<entity>/<group>        the memberships of an entity, for the policies of its tokens
    parent/<group>/<group above>   the groups that a group is a member of
    moved/<group>/<former member>  → the member that replaces it; empty: none

If a member of many large groups is removed or replaced, one atomic step cannot rewrite all these groups. The first few are
rewritten, and each of the others gets a small `moved` record. `find` applies these records whenever it reads the group. The
group's next change stores the result, and deletes them.

All records are in the area of the identities (`core/identity/entities.py`). Source: Vault's page "Identity: entities
and groups".
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.identity.attributes import ENTRIES_MAX, check_attributes, name_key
from conclave.core.identity.member_index import MemberIndex
from conclave.core.routing.namespaces import qualified
from conclave.core.state.namespace_view import namespace_id_of
from conclave.crypto.primitives import Random, new_uuid
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import all_paths
from conclave.sdk.records import Records

GROUPS_ABOVE_MAX: Final = 1000
"""Limit of the groups above one, because all of them determine a token's policies."""
REWRITTEN_BYTES_MAX: Final = 128 * 1024
"""Limit of the groups' records that one step rewrites for removed members. Other requests wait meanwhile, and the size of
a log entry is limited."""
GENERATION: Final = "generation"
"""The name of a record that gets a new random value with every change of an identity. That changes the version of the whole
storage area, so cached values that come from it are computed again (`core/state/derived.py`)."""

INTERNAL: Final = "internal"
EXTERNAL: Final = "external"

_encode = msgspec.msgpack.Encoder().encode


class GroupHead(Struct, array_like=True, frozen=True):
    """The first fields of a group, which are sufficient for a member's request."""

    id: str
    name: str
    created_ns: int
    updated_ns: int
    type: str = INTERNAL
    policies: list[str] = []
    metadata: dict[str, str] | None = None


class Group(GroupHead, array_like=True, frozen=True):
    """Entities and groups with shared policies. New fields go last, with defaults."""

    member_entity_ids: list[str] = []  # not those in the index; see `Groups.members`
    member_group_ids: list[str] = []
    modify_index: int = 1


class Groups:
    """The groups of a namespace.

    Args:
        storage: the identities' directory.
        random: returns random bytes.
    """

    __slots__ = ("_left_bytes", "_now_ns", "_random", "_storage", "index")

    def __init__(self, storage: Records, random: Random, now_ns: int) -> None:
        self._storage = storage
        self._random = random
        self._now_ns = now_ns
        # The bytes that `_replace_in_record` may still write. All its calls on this object share them.
        self._left_bytes = REWRITTEN_BYTES_MAX
        self.index = MemberIndex(storage)

    # -- lookups --

    def find(self, group_id: str) -> Group | None:
        """Return a group by its id, with the current members of its record."""
        group = self._storage.get(f"group/{group_id}", Group) if is_id(group_id) else None
        if group is None:
            return None
        if self._has_only_index(group):
            return msgspec.structs.replace(group, member_entity_ids=[])
        moved = {former: self._successor(group_id, former) for former in self._storage.list(f"moved/{group_id}")}
        return _after_moves(group, moved) if moved else group

    def named(self, name: str) -> Group | None:
        group_id = self._storage.get(f"group_name/{name_key(name)}") if name else None
        return None if group_id is None else self.find(group_id.decode())

    def has_name(self, name: str) -> bool:
        """Tell whether a group has this name, without reading its members."""
        return bool(name) and self._storage.exists(f"group_name/{name_key(name)}")

    def all(self) -> Iterator[Group]:
        """Yield all groups in order of their ids. Requests use a listing instead, which works in steps."""
        return filter(None, map(self.find, sorted(all_paths(self._storage, "group"))))

    def members(self, group: Group) -> Iterator[list[str]]:
        """Yield all entities of a group, unordered, in pieces that are read on demand and may be empty."""
        if self.needs_search(group):
            yield from self.index.search(group.id)
        else:
            yield group.member_entity_ids
            yield from self.index.members(group.id)

    # Where an external group's entities are depends on the state of the namespace's index. `member/` always has them all.
    #
    #     the index       the group's record     `group_member/`, in the index
    #     is not begun    up to a thousand       none
    #     `is_begun`      outdated, so ignored   those that have joined since, or that `index_step` has copied
    #     `is_complete`   outdated, so ignored   all
    def needs_search(self, group: GroupHead) -> bool:
        """Whether a group may have entities that neither its record nor the index has.

        That is so for an external group until `index_step` has finished. Only a search of `member/` then finds them all.
        """
        return group.type == EXTERNAL and not self.index.is_complete

    def lists_all(self, group: GroupHead) -> bool:
        """Whether a group's record lists all its entities, and no change in several steps is in progress."""
        # `change_of` is set while a request replaces the members in several steps, because they are too many for one.
        return not (self.needs_search(group) or self.index.has_any(group.id) or self.index.change_of(group.id))

    def _has_only_index(self, group: GroupHead) -> bool:
        """Whether the list of entities in a group's record is no longer maintained."""
        return group.type == EXTERNAL and self.index.is_begun

    def parent_ids(self, group_id: str) -> list[str]:
        """Return the direct parents of a group."""
        return self._storage.list(f"parent/{group_id}")

    def reached_from(self, group_ids: Iterable[str]) -> list[GroupHead]:
        """Return these groups and all their ancestors, in order of their ids."""
        return [group for group in map(self.head, sorted(self._up_from(group_ids))) if group is not None]

    def head(self, group_id: str) -> GroupHead | None:
        """Return a group by its id, without its members."""
        return self._storage.recall(f"group/{group_id}", GroupHead) if is_id(group_id) else None

    def _up_from(self, group_ids: Iterable[str], count_max: int | None = None) -> set[str]:
        """Return these groups and those above them; with `count_max`, look no further once there are more."""
        found: set[str] = set()
        waiting = list(group_ids)
        while waiting and (count_max is None or len(found) <= count_max):
            group_id = waiting.pop()
            if group_id not in found:
                found.add(group_id)
                waiting += self.parent_ids(group_id)
        return found

    def _successor(self, group_id: str, former: str) -> str:
        return (self._storage.get(f"moved/{group_id}/{former}") or b"").decode()

    # -- changing --

    def new(self, name: str = "") -> Group:
        """Return a new group that is not stored yet; by default with a generated name."""
        name = name or free_name(self._storage, "group", self._random)
        return Group(
            id=qualified(new_uuid(self._random), namespace_id_of(self._storage)),
            name=name,
            created_ns=self._now_ns,
            updated_ns=self._now_ns,
            modify_index=0,  # `save` raises it to 1.
        )

    def check(self, group: Group) -> None:
        """Check a new or changed group.

        Raises:
            InvalidRequest: its name is taken, a member does not exist, or it would be its own ancestor.
        """
        self._checked(group, self.find(group.id))

    def _checked(self, group: Group, before: Group | None) -> tuple[_Change, _Change]:
        """Check a group, and return the changes of its entities and of its groups."""
        check_attributes(group, before)
        other = self._storage.get(f"group_name/{name_key(group.name)}")
        if other is not None and other.decode() != group.id:
            raise InvalidRequest("group name is already in use")
        entities = _Change(before.member_entity_ids if before else (), group.member_entity_ids)
        groups = _Change(before.member_group_ids if before else (), group.member_group_ids)
        self.check_entities(group.id, entities.added)
        self._check_groups(group, groups.added)
        return entities, groups

    def save(self, group: Group) -> Group:
        """Store a new or changed group, and return its stored form; errors as for `check`.

        Its list of entities may only be changed if `lists_all` is true.
        """
        before = self.find(group.id)
        entities, groups = self._checked(group, before)
        if before is not None and name_key(before.name) != name_key(group.name):
            self._storage.delete(f"group_name/{name_key(before.name)}")
        self._record_memberships("member", entities, group.id)
        self._record_memberships("parent", groups, group.id)
        self._storage.put(f"group_name/{name_key(group.name)}", group.id.encode())
        group = msgspec.structs.replace(group, updated_ns=self._now_ns, modify_index=group.modify_index + 1)
        self._put(group.id, _encode(group))
        self._changed()
        return group

    def delete(self, group: Group) -> None:
        """Remove a group; its policies no longer apply. The caller clears its memberships in the index."""
        self.index.end_change(group.id)
        for parent_id in self.parent_ids(group.id):
            self._storage.delete(f"parent/{group.id}/{parent_id}")
            self._replace_in_record(parent_id, group.id, successor_id="")
        self._record_memberships("member", _Change(group.member_entity_ids, after=()), group.id)
        self._record_memberships("parent", _Change(group.member_group_ids, after=()), group.id)
        self._forget_moves(group.id)
        self._storage.delete(f"group/{group.id}")
        self._storage.delete(f"group_name/{name_key(group.name)}")
        self._changed()

    def add_entities(self, group_id: str, entity_ids: Iterable[str]) -> None:
        """Add checked entities to a group's index; those that are deleted or members by now are left out."""
        for entity_id in entity_ids:
            if self._storage.exists(f"entity/{entity_id}") and not self._is_member(group_id, entity_id):
                self.index.add(group_id, entity_id)
        self._changed()

    def remove_entities(self, group_id: str, entity_ids: Iterable[str]) -> None:
        """Remove entities from a group, whether its record or the index has them."""
        moved: dict[str, str] = {}  # the entities that only the record can have, each without a successor
        for entity_id in entity_ids:
            was_in_index = self.index.remove(group_id, entity_id)
            if not was_in_index:
                moved[entity_id] = ""
        group = self.find(group_id) if moved else None
        if group is not None:
            self._put(group_id, _encode(_after_moves(group, moved)))
        self._changed()

    def join(self, group_id: str, entity_id: str) -> None:
        """Add an entity to an external group."""
        self.index.begin()
        self.index.add(group_id, entity_id)
        self._changed()

    def leave(self, group_id: str, entity_id: str) -> None:
        """Remove an entity from an external group."""
        self._replace_entity_in(group_id, entity_id, successor_id="")
        self._changed()

    def index_step(self, limit: int) -> bool:
        """Add about `limit` older memberships to the index; return False if there was nothing to do.

        Release 0.1.1 had no index, so the members of its external groups are copied from `member/`, one entity at a time.
        """
        # With its slash, "group/" exists if the namespace has any group.
        if self.index.is_complete or not self._storage.exists("group/"):
            return False
        while limit > 0 and not self.index.is_complete:
            entity_id = self.index.next_to_index()  # It also moves the stored cursor, and finally sets `is_complete`.
            group_ids = self._storage.list(f"member/{entity_id}") if entity_id else []
            for group_id in group_ids:
                group = self.head(group_id)
                if group is None:  # The group is deleted. That has removed only the memberships that its record listed.
                    self.index.remove(group_id, entity_id)
                elif group.type == EXTERNAL:
                    self.index.add(group_id, entity_id)
            limit -= 1 + len(group_ids)
        return True

    def replace_entity(self, entity_id: str, successor_id: str = "", limit: int | None = None) -> None:
        """Replace an entity by another, or remove it, in at most `limit` of its groups.

        It takes effect at once, whatever the size of the groups.
        """
        for group_id in self._storage.list(f"member/{entity_id}", limit=limit):
            self._replace_entity_in(group_id, entity_id, successor_id)

    def _replace_entity_in(self, group_id: str, former_id: str, successor_id: str) -> None:
        """Replace an entity in one group, or remove it if `successor_id` is empty."""
        # A successor that is already a member is not added again, so the replacement becomes a removal.
        if successor_id and self._is_member(group_id, successor_id):
            successor_id = ""
        head = self.head(group_id)
        was_in_index = self.index.remove(group_id, former_id)  # This deletes its record in `member/` in any case.
        if head is None:  # The group is deleted, so only the membership had to go.
            return
        # The successor goes where the former member was: into the index here, or into the group's record below.
        if was_in_index or self._has_only_index(head):
            if successor_id:
                self.index.add(group_id, successor_id)
            return
        if successor_id:
            self._storage.put(f"member/{successor_id}/{group_id}", b"")
        self._replace_in_record(group_id, former_id, successor_id)

    def _replace_in_record(self, group_id: str, former_id: str, successor_id: str) -> None:
        """Rewrite a group's record with a member replaced or removed; beyond the step's limit, store a `moved` record."""
        group = self.find(group_id) if self._left_bytes > 0 else None
        if group is not None:
            encoded = _encode(_after_moves(group, {former_id: successor_id}))
            self._left_bytes -= len(encoded)
            if self._left_bytes >= 0:
                self._put(group.id, encoded)
                return
        self._storage.put(f"moved/{group_id}/{former_id}", successor_id.encode())

    def _put(self, group_id: str, encoded: bytes) -> None:
        """Write a group with its current members."""
        self._storage.put(f"group/{group_id}", encoded)
        self._forget_moves(group_id)

    def _forget_moves(self, group_id: str) -> None:
        for former in self._storage.list(f"moved/{group_id}"):
            self._storage.delete(f"moved/{group_id}/{former}")

    def _changed(self) -> None:
        self._storage.put(GENERATION, self._random(8))

    def _is_member(self, group_id: str, entity_id: str) -> bool:
        return self._storage.exists(f"member/{entity_id}/{group_id}")

    def check_entities(self, group_id: str, entity_ids: Sequence[str]) -> None:
        """Check that entities can be members of a group.

        Raises:
            InvalidRequest: one does not exist, or is in too many other groups.
        """
        count = partial(self._storage.directory.count, limit=ENTRIES_MAX)
        # With fewer groups in the namespace, no entity can be at the limit, so its memberships need not be counted.
        has_many = bool(entity_ids) and count("group") >= ENTRIES_MAX
        for entity_id in entity_ids:
            if not is_id(entity_id) or not self._storage.exists(f"entity/{entity_id}"):
                raise InvalidRequest(f'1 error occurred:\n\t* invalid entity ID "{entity_id}"\n\n')
            if has_many and count(f"member/{entity_id}") >= ENTRIES_MAX and not self._is_member(group_id, entity_id):
                raise InvalidRequest(f'entity "{entity_id}" is in {ENTRIES_MAX} groups already, which is the most')

    def _check_groups(self, group: Group, group_ids: Sequence[str]) -> None:
        """Check the member groups of a group. `group_ids` are those that this change adds."""
        if len(group.member_group_ids) > ENTRIES_MAX:
            raise InvalidRequest(f"a group has at most {ENTRIES_MAX} groups in it")
        if not group_ids:
            return
        above = self._up_from([group.id], GROUPS_ABOVE_MAX)
        if len(above) > GROUPS_ABOVE_MAX:
            raise InvalidRequest(f"more than {GROUPS_ABOVE_MAX} groups would lie above one another")
        for group_id in group_ids:
            if group_id == group.id:
                raise InvalidRequest(
                    f'1 error occurred:\n\t* member group ID "{group_id}" is same as the ID of the group\n\n'
                )
            if group_id in above:
                raise InvalidRequest(f'cyclic relationship detected for member group ID "{group_id}"')
            if not is_id(group_id) or not self._storage.exists(f"group/{group_id}"):
                raise InvalidRequest(f'1 error occurred:\n\t* invalid member group ID "{group_id}"\n\n')
            if len(self.parent_ids(group_id)) >= ENTRIES_MAX:
                raise InvalidRequest(f'group "{group_id}" is in {ENTRIES_MAX} groups already, which is the most')

    def _record_memberships(self, directory: str, change: _Change, group_id: str) -> None:
        """Update the records in `member/` or `parent/` to match the group's own record."""
        for member in change.removed:
            self._storage.delete(f"{directory}/{member}/{group_id}")
        for member in change.added:
            self._storage.put(f"{directory}/{member}/{group_id}", b"")


class _Change:
    """The removed and the added members."""

    __slots__ = ("added", "removed")

    def __init__(self, before: Sequence[str], after: Sequence[str]) -> None:
        kept = set(before).intersection(after)
        self.removed = [each for each in before if each not in kept]
        self.added = [each for each in after if each not in kept]


def _after_moves(group: Group, moved: dict[str, str]) -> Group:
    """Return a group with each of these members replaced by its successor, or left out if there is none."""
    return msgspec.structs.replace(
        group,
        member_entity_ids=_successors(group.member_entity_ids, moved),
        member_group_ids=_successors(group.member_group_ids, moved),
    )


def _successors(members: list[str], moved: dict[str, str]) -> list[str]:
    # A successor may itself be replaced later: with {"a": "b", "b": "c"}, the member "a" becomes "c". "" means removed.
    found = []
    for member in members:
        current = member
        while current in moved:  # This terminates, because a removed member is in no group.
            current = moved[current]
        found.append(current)
    return [each for each in dict.fromkeys(found) if each]


def free_name(storage: Records, kind: str, random: Random) -> str:
    """Return an unused name for an "entity" or a "group"."""
    # A name has 32 random bits, so two of 100,000 names would probably be equal without this check.
    while True:
        name = f"{kind}_{random(4).hex()}"
        if not storage.exists(f"{kind}_name/{name}"):
            return name


def is_id(text: str) -> bool:
    """Whether a client's string can be the id of anything here."""
    return bool(text) and "/" not in text
