"""Background work: indexes the members of external groups that release 0.1.1 has recorded.

A leader visits each namespace once. The progress within a namespace is stored,
so the next leader continues there. A sealed namespace is visited again until it is unsealed.
"""

from typing import Final

from conclave.core.identity.groups import Groups
from conclave.core.state.view import AREA_IDENTITY, AREA_NAMESPACES, StateView
from conclave.formats.durations import NANOSECONDS

INDEXED_MAX: Final = 128
"""Memberships that one step examines: about 5 ms."""
VISITED_MAX: Final = 16
"""Namespaces without such work that one step passes over."""
PAUSE_SECONDS: Final = 60
"""Pause between two visits of a sealed namespace."""


class MemberIndexing:
    """The round through all namespaces."""

    def __init__(self) -> None:
        self._waiting = [""]  # ids of namespaces, first the root's
        self._cursor: bytes | None = b""  # in the list of the others; None at its end
        self._sealed: list[str] = []
        self._again_ns = 0

    def step(self, root: StateView, limit: int) -> int:
        """Index about `limit` memberships; return 0 if nothing is left to do now."""
        for _ in range(VISITED_MAX):
            self._waiting = self._waiting or self._next_namespaces(root)
            if not self._waiting:
                return 0
            view = root.of(self._waiting[-1])
            if view is not None and view.is_sealed:
                self._sealed.append(view.namespace.id)
                self._again_ns = root.now_ns + PAUSE_SECONDS * NANOSECONDS
            elif view is not None and _work(view, limit):
                break
            self._waiting.pop()
        return 1

    def _next_namespaces(self, root: StateView) -> list[str]:
        if self._cursor is not None:
            ids, cursor = root.area(AREA_NAMESPACES).directory.list_piece("id", self._cursor, limit=VISITED_MAX)
            self._cursor = cursor or None
            return ids
        if root.now_ns < self._again_ns:
            return []
        ids, self._sealed = self._sealed, []
        return ids


def _work(view: StateView, limit: int) -> bool:
    groups = Groups(view.area(AREA_IDENTITY), view.random, view.now_ns)
    return not view.namespace.is_deleting and groups.index_step(limit)
