"""The index from groups to their entities, for the members that a group's own record does not list.

    group_member/<group>/<entity>   one record per member, so a group can have any size
    member/<entity>/<group>         the same membership in the other direction, from the entity to its groups
    group_change/<group>            the id of the request that is replacing its members in several steps
    member_index                    the progress of indexing older memberships

The index has all members of external groups, which an auth method sets at login. Of an internal group, it has the members
that were written in several steps, because they were too many for one (`engines/identity/members.py`).

Release 0.1.1 had no index. It recorded at most a thousand members in an external group's record, and the others only in
`member/<entity>/<group>`. The index is filled from those records in the background (`core/background/member_indexing.py`).
Until it is complete, a listing examines every entity's memberships.
"""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from conclave.sdk.records import Records

PIECE: Final = 256
"""Names read at once: about 2 ms."""
_PROGRESS: Final = "member_index"


class _Progress(Struct, array_like=True, frozen=True):
    """How far the older memberships are indexed. New fields go last, with defaults."""

    is_complete: bool
    cursor: bytes = b""  # in the directory `member/`


class MemberIndex:
    """The index of one namespace.

    Args:
        storage: the identities' directory.
    """

    __slots__ = ("_storage",)

    def __init__(self, storage: Records) -> None:
        self._storage = storage

    # -- members --

    def has(self, group_id: str, entity_id: str) -> bool:
        return self._storage.exists(f"group_member/{group_id}/{entity_id}")

    def has_any(self, group_id: str) -> bool:
        return self._storage.exists(f"group_member/{group_id}/")

    def count(self, group_id: str, limit: int) -> int:
        """Return the number of a group's members in the index, at most `limit`."""
        return self._storage.directory.count(f"group_member/{group_id}", limit=limit)

    def members(self, group_id: str) -> Iterator[list[str]]:
        """Yield a group's members in the index, unordered, in pieces that are read on demand."""
        return self._pieces(f"group_member/{group_id}")

    def add(self, group_id: str, entity_id: str) -> None:
        """Record a membership in both directions."""
        self._storage.put(f"member/{entity_id}/{group_id}", b"")
        self._storage.put(f"group_member/{group_id}/{entity_id}", b"")

    def remove(self, group_id: str, entity_id: str) -> bool:
        """Remove a membership in both directions; return whether it was in the index."""
        self._storage.delete(f"member/{entity_id}/{group_id}")
        return self._storage.delete(f"group_member/{group_id}/{entity_id}")

    def clear(self, group_id: str, limit: int) -> bool:
        """Remove at most `limit` memberships of a deleted group; return whether none is left."""
        entity_ids, cursor = self._storage.directory.list_piece(f"group_member/{group_id}", limit=limit)
        for entity_id in entity_ids:
            self.remove(group_id, entity_id)
        return not cursor

    # -- changes in several steps --

    def change_of(self, group_id: str) -> bytes:
        """Return the id of the last unfinished change of a group's members; empty if there is none."""
        return self._storage.get(f"group_change/{group_id}") or b""

    def begin_change(self, group_id: str, change_id: bytes) -> None:
        """Record the start of a change, which supersedes an unfinished one."""
        self._storage.put(f"group_change/{group_id}", change_id)

    def end_change(self, group_id: str) -> None:
        """Record that no change is in progress."""
        self._storage.delete(f"group_change/{group_id}")

    # -- older memberships --

    @property
    def is_begun(self) -> bool:
        """Whether changes of external groups go to the index instead of their records."""
        return self._storage.recall(_PROGRESS, _Progress) is not None

    @property
    def is_complete(self) -> bool:
        """Whether it has all members of all external groups."""
        progress = self._storage.recall(_PROGRESS, _Progress)
        return progress is not None and progress.is_complete

    def begin(self) -> None:
        """Record that external groups keep their members in the index from now on, instead of in their own records."""
        if not self.is_begun:
            self._storage.put(_PROGRESS, _Progress(is_complete=False))

    def begin_if_empty(self) -> None:
        """Declare the index complete if there is no group yet."""
        if not self._storage.exists("group/") and not self.is_complete:
            self._storage.put(_PROGRESS, _Progress(is_complete=True))

    def next_to_index(self) -> str:
        """Return the next entity with memberships to index, and record it as done; empty at the end."""
        progress = self._storage.get(_PROGRESS, _Progress) or _Progress(is_complete=False)
        names, cursor = self._storage.directory.list_piece("member", progress.cursor, limit=1)
        self._storage.put(_PROGRESS, _Progress(is_complete=not cursor, cursor=cursor))
        return names[0].rstrip("/") if names else ""

    def search(self, group_id: str) -> Iterator[list[str]]:
        """Yield a group's members without the index, unordered, in pieces that may be empty."""
        for names in self._pieces("member"):  # Each name is that of a directory: an entity's id and a slash.
            yield [name.rstrip("/") for name in names if self._storage.exists(f"member/{name}{group_id}")]

    def memberships(self) -> Iterator[list[str]]:
        """Yield the ids of the groups of each entity, without the index."""
        return (self._storage.list(f"member/{name}") for names in self._pieces("member") for name in names)

    def _pieces(self, directory: str) -> Iterator[list[str]]:
        cursor = b""
        while True:
            names, cursor = self._storage.directory.list_piece(directory, cursor, limit=PIECE)
            yield names
            if not cursor:  # An empty cursor starts a listing, and also marks its end.
                return
