"""Finds the subscribers who may want an event, without looking at the others. Pure.

Each *member* of the index is a subscriber (`hub.py`), with patterns of paths and patterns of event types. In the pattern of
a path, `+` stands for one segment, and `*` for any text.

The index is a tree of path segments. It takes a pattern only up to its first `*`, and ignores where a pattern ends. So it may
find too many, but never too few.

A pattern's *place* is its complete segments, followed by the start of the next one. `secret/+/app*` has the place
("secret", "+", "app"): its member lies in the branch "secret" ▸ "+", under "app". For the path `secret/data/apple`, a search
reaches that branch, and looks up the start of "apple" in each length that the branch has: here only "app".
"""

from collections import Counter
from collections.abc import Collection, Hashable
from typing import Final

from conclave.system.events.selection import has_type

SEGMENTS_MAX: Final = 16
"""The depth of the tree; the rest of a pattern is ignored."""


class _Branch[T: Hashable]:
    """The patterns that start with the same segments.

    Attributes:
        below: the deeper branches, by the next segment, which may be `+`.
        members: those whose place ends here; by the start of the next segment, and then by their patterns of types.
        lengths: how many of those starts have each length. `find` cuts a segment only at these lengths.
    """

    __slots__ = ("below", "lengths", "members")

    def __init__(self) -> None:
        self.below: dict[str, _Branch[T]] = {}
        self.members: dict[str, dict[tuple[str, ...], set[T]]] = {}
        self.lengths: Counter[int] = Counter()

    def add(self, place: tuple[str, ...], types: tuple[str, ...], member: T) -> None:
        name = place[0]
        if len(place) > 1:
            if name not in self.below:
                self.below[name] = _Branch()
            self.below[name].add(place[1:], types, member)
            return
        if name not in self.members:
            self.lengths[len(name)] += 1
        self.members.setdefault(name, {}).setdefault(types, set()).add(member)

    def remove(self, place: tuple[str, ...], types: tuple[str, ...], member: T) -> None:
        name = place[0]
        if len(place) > 1:
            branch = self.below[name]
            branch.remove(place[1:], types, member)
            if not (branch.below or branch.members):
                del self.below[name]
            return
        by_types = self.members[name]
        by_types[types].remove(member)
        if not by_types[types]:
            del by_types[types]
        if not by_types:
            del self.members[name]
            self.lengths -= Counter([len(name)])  # Unlike `-= 1`, this removes a length whose count reaches 0.


class PatternIndex[T: Hashable]:
    """Members with patterns of paths and of event types."""

    def __init__(self) -> None:
        self._root: _Branch[T] = _Branch()
        # The places and the patterns of types of each member, to remove it from the tree again.
        self._entries: dict[T, tuple[set[tuple[str, ...]], tuple[str, ...]]] = {}

    def put(self, member: T, paths: Collection[str], types: tuple[str, ...]) -> None:
        """Add a member, or replace its patterns."""
        places = {_place_of(path) for path in paths}
        entry = places, types
        if self._entries.get(member) != entry:
            self.discard(member)
            self._entries[member] = entry
            for place in places:
                self._root.add(place, types, member)

    def discard(self, member: T) -> None:
        places, types = self._entries.pop(member, ((), ()))
        for place in places:
            self._root.remove(place, types, member)

    def find(self, path: str, event_type: str) -> set[T]:
        """Return the members whose patterns may match."""
        found: set[T] = set()
        branches = [self._root]
        for segment in path.split("/", SEGMENTS_MAX):
            deeper = []
            for branch in branches:
                for length in branch.lengths:
                    if length > len(segment):
                        continue
                    if by_types := branch.members.get(segment[:length]):
                        found.update(*(members for types, members in by_types.items() if has_type(types, event_type)))
                below = branch.below
                if segment in below:
                    deeper.append(below[segment])
                if "+" in below and segment != "+":  # For a literal "+", that branch was just added.
                    deeper.append(below["+"])
            if not deeper:
                break
            branches = deeper
        return found

    def has_members_in(self, directory: str, event_type: str) -> bool:
        """Whether `find` has a result for some name in a directory ("a/b/")."""
        branches = [self._root]
        for segment in directory.split("/")[:-1]:
            branches = [branch.below[name] for branch in branches for name in {segment, "+"} if name in branch.below]
        # A pattern that reaches into the directory matches some name there. `find` has the patterns that end above it.
        patterns = (types for branch in branches for by_types in branch.members.values() for types in by_types)
        return any(has_type(types, event_type) for types in patterns) or bool(self.find(directory, event_type))


def narrowness(paths: Collection[str]) -> float:
    """Estimate how few paths a set of patterns finds; a higher number means fewer.

    That is the number of literal characters in the place of its widest pattern: 9 for `secret/+/app*`.
    """
    return min((len("".join(_place_of(path)).replace("+", "")) for path in paths), default=float("inf"))


def _place_of(pattern: str) -> tuple[str, ...]:
    """Return the complete segments of a pattern, followed by the start of the next one."""
    *segments, start = pattern.partition("*")[0].split("/", SEGMENTS_MAX)[:SEGMENTS_MAX]
    return (*segments, "" if start == "+" else start)  # A last `+` matches any segment, and so does an empty start.
