"""Background work: indexes the members of external groups that release 0.1.1 has recorded.

That release had no index from a group to its members (`core/identity/member_index.py`), so the index must be filled from the
older records. `Groups.index_step` does that within a namespace, and this module leads it through all namespaces.

A leader visits each namespace once. The progress within a namespace is stored, so the next leader continues there. A sealed
namespace is visited again until it is unsealed.
"""

from typing import Final

from conclave.core.identity.groups import Groups
from conclave.core.state.view import AREA_IDENTITY, AREA_NAMESPACES, StateView
from conclave.formats.durations import NANOSECONDS

INDEXED_MAX: Final = 128
"""Memberships that one step examines: about 5 ms."""
VISITED_MAX: Final = 16
"""Namespaces with nothing to index that one step passes over."""
PAUSE_SECONDS: Final = 60
"""Pause between two visits of a sealed namespace."""


class MemberIndexing:
    """The round through all namespaces."""

    def __init__(self) -> None:
        self._waiting = [""]  # ids of the namespaces to visit next, the current one last; "" is the root namespace
        self._cursor: bytes | None = b""  # in the listing of all other namespaces; b"" at its start, None at its end
        self._sealed: list[str] = []  # ids of the namespaces that were sealed at their visit
        self._revisit_ns = 0  # when those are visited again

    def step(self, root: StateView, limit: int) -> int:
        """Index about `limit` memberships; return 0 if nothing is left to do now, and otherwise 1 (`scheduler.Work`)."""
        for _ in range(VISITED_MAX):
            self._waiting = self._waiting or self._next_namespaces(root)
            if not self._waiting:
                return 0
            view = root.of(self._waiting[-1])
            if view is not None and view.is_sealed:
                self._sealed.append(view.namespace.id)
                self._revisit_ns = root.now_ns + PAUSE_SECONDS * NANOSECONDS
            elif view is not None and _index_some(view, limit):
                break  # The namespace stays the current one, until a step finds nothing to index in it.
            self._waiting.pop()
        return 1

    def _next_namespaces(self, root: StateView) -> list[str]:
        """Return the next piece of the listing. After its end, return the sealed namespaces whenever their pause is over."""
        if self._cursor is not None:
            ids, cursor = root.area(AREA_NAMESPACES).directory.list_piece("id", self._cursor, limit=VISITED_MAX)
            self._cursor = cursor or None
            return ids
        if root.now_ns < self._revisit_ns:
            return []
        ids, self._sealed = self._sealed, []
        return ids


def _index_some(view: StateView, limit: int) -> bool:
    """Index about `limit` memberships of a namespace; return False if there was nothing to do."""
    groups = Groups(view.area(AREA_IDENTITY), view.random, view.now_ns)
    return not view.namespace.is_deleting and groups.index_step(limit)
