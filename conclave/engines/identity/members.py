"""The entities of a group: reading any number of them, and replacing more than one atomic step can write.

A group can have so many entities that one step for all of them would hold up the node. Its record lists only the first
ones, and an index has the rest (`core/identity/groups.py`). `Groups.members` yields them in *pieces*, lists of ids.

A replacement checks the whole request first. Then it removes the former members, stores the group's other fields, and adds
the new members. So nobody ever has rights that neither the old group nor the new one gives them. If it is interrupted,
repeating the request finishes it. A later replacement supersedes an unfinished one, so that two lists are never mixed.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.identity.groups import Group, Groups
from conclave.engines.identity.records import identities
from conclave.sdk import InvalidRequest, cooperatively
from conclave.sdk.formats import clean_value

MEMBERS_AT_ONCE: Final = 200
"""Memberships that one step checks or changes: about 10 ms."""
PIECES_AT_ONCE: Final = 4
"""A listing of at most this many pieces does not yield to other requests."""
SUPERSEDED: Final = "another request has changed this group's members or deleted it; read it before you try again"


def few_members(groups: Groups, group: Group) -> list[str] | None:
    """Return a group's entities if one step can read them; otherwise None."""
    if groups.lists_all(group):
        return group.member_entity_ids
    pieces_max = 1 + PIECES_AT_ONCE  # The first piece is the record's own list.
    pieces = list(islice(groups.members(group), pieces_max + 1))  # A further piece shows that there are too many.
    if len(pieces) > pieces_max:
        return None
    return sorted(each for piece in pieces for each in piece)


async def all_members(groups: Groups, group: Group) -> list[str]:
    """Return a group's entities, sorted, yielding to other requests."""
    # Sorting all ids at once would take too long. So they are divided by their first two characters, and each part is sorted.
    by_start: defaultdict[str, list[str]] = defaultdict(list)
    async for piece in cooperatively(groups.members(group), PIECES_AT_ONCE):
        for entity_id in piece:
            by_start[entity_id[:2]].append(entity_id)
    found = []
    async for start in cooperatively(sorted(by_start), MEMBERS_AT_ONCE):
        found += sorted(by_start[start])
    return found


async def replace_members(
    ctx: RequestContext, group: Group, entity_ids: Sequence[str], changed: Callable[[Group], Group]
) -> Group:
    """Change a group and replace its entities, in several steps; return the group.

    Args:
        ctx: of the request.
        group: as it is stored, or a new one.
        entity_ids: as the client has sent them.
        changed: takes a group, and returns it with the request's fields other than its entities.

    Raises:
        InvalidRequest: a field is invalid, and nothing has changed; or another request has superseded this one.
    """
    groups = identities(ctx).groups
    groups.check(changed(group))
    joining: set[str] = set()
    async for piece in _in_pieces(entity_ids):
        cleaned = [clean_value(each) for each in piece]
        groups.check_entities(group.id, cleaned)
        joining.update(cleaned)
    change = _Change(ctx, group)
    await change.begin(changed)
    # So far, `joining` has all requested entities. Those that are members already neither join nor leave.
    leaving = []
    async for piece in cooperatively(groups.members(change.group), PIECES_AT_ONCE):
        leaving += [each for each in piece if each not in joining]
        joining.difference_update(piece)
    # The client's own rights may come from this group, and every step checks them. So its entity leaves last.
    client_entity_id = "" if ctx.token is None else ctx.token.entity_id
    async for piece in _in_pieces(leaving):
        others = [each for each in piece if each != client_entity_id]
        await change.step(partial(Groups.remove_entities, entity_ids=others))
    await change.save(changed)
    async for piece in _in_pieces(list(joining)):
        await change.step(partial(Groups.add_entities, entity_ids=piece))
    leaving_last = [client_entity_id] if client_entity_id in leaving else []
    await change.step(partial(_finish, leaving=leaving_last))
    return change.group


def _finish(groups: Groups, group_id: str, leaving: Sequence[str]) -> None:
    groups.remove_entities(group_id, leaving)
    groups.index.end_change(group_id)


def _in_pieces(entity_ids: Sequence[str]) -> AsyncIterator[Sequence[str]]:
    starts = range(0, len(entity_ids), MEMBERS_AT_ONCE)
    return cooperatively((entity_ids[start : start + MEMBERS_AT_ONCE] for start in starts), MEMBERS_AT_ONCE)


class _Change:
    """The atomic steps of one replacement.

    `begin` stores a random id for the group. Each later step checks that the stored id is still this one.

    Attributes:
        group: as of the last step that has read or stored it.
    """

    def __init__(self, ctx: RequestContext, group: Group) -> None:
        self._ctx = ctx
        self._id = ctx.random(16)
        self._is_new = identities(ctx).groups.head(group.id) is None
        self.group = group

    async def begin(self, changed: Callable[[Group], Group]) -> None:
        """Supersede other replacements; create the group if it is new."""

        def work(groups: Groups) -> None:
            self.group = groups.save(changed(self.group)) if self._is_new else self._current(groups)
            groups.index.begin_change(self.group.id, self._id)

        await self._atomically(work)

    async def save(self, changed: Callable[[Group], Group]) -> None:
        """Store the request's other fields, unless the group was created with them."""

        def work(groups: Groups, _group_id: str) -> None:
            self.group = groups.save(changed(self._current(groups)))

        if not self._is_new:
            await self.step(work)

    async def step(self, work: Callable[[Groups, str], None]) -> None:
        """Call a function with the groups and this one's id, unless the replacement is superseded."""

        def checked(groups: Groups) -> None:
            if groups.index.change_of(self.group.id) != self._id:
                raise InvalidRequest(SUPERSEDED)
            work(groups, self.group.id)

        await self._atomically(checked)

    def _current(self, groups: Groups) -> Group:
        group = groups.find(self.group.id)
        if group is None:
            raise InvalidRequest(SUPERSEDED)
        return group

    async def _atomically(self, work: Callable[[Groups], None]) -> None:
        await self._ctx.atomically(lambda step: work(identities(core_context(step)).groups))
