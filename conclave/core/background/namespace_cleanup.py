"""Background work in namespaces: the steps of `core/leases/revocation.py`, and deletions.

A namespace with such work is *busy*: it has a mark, a record under its id in the root's directory `AREA_BUSY`. A *round*
visits each busy namespace for one step. So idle namespaces cost nothing, and a busy one does not delay the others.

A namespace is *waiting* if it has work that cannot be done yet; for example, a sealed one waits until it is unsealed. It
keeps its mark. A namespace that neither has work nor waits loses its mark.
"""

from typing import Final

from conclave.core.background.namespace_lifecycle import deletion_step
from conclave.core.leases.disabled_mounts import disabled_mounts
from conclave.core.leases.revocation import (
    CLEARED_MAX,
    DISABLED_MOUNTS_MAX,
    EXPIRED_MAX,
    clear_step,
    disabled_mounts_step,
    empty_step,
    next_clearing_ns,
    overdue_step,
)
from conclave.core.state.view import AREA_BUSY, StateView

VISITED_MAX: Final = 16
"""Waiting namespaces that one step passes over."""


class NamespaceCleanup:
    """The current round through the busy namespaces.

    Attributes:
        due_ns: the earliest time that a namespace of this round waits for; None if there is none.
    """

    def __init__(self) -> None:
        self.due_ns: int | None = None
        self._cursor = b""  # the position among the marks; empty at the start of a round
        self._has_worked = False  # in this round

    def step(self, root: StateView, limit: int) -> int:
        """Do one step in the next namespace with work.

        Returns:
            0 after a whole round without any work; otherwise 1, so that the scheduler calls again.
        """
        busy = root.area(AREA_BUSY)
        if not self._cursor:
            self.due_ns = None
            self._has_worked = False
        for _ in range(VISITED_MAX):
            # The cursor moves first, so that a namespace with a corrupt record does not block the others.
            names, self._cursor = busy.directory.list_piece("", self._cursor, limit=1)
            if not names:  # The round is over.
                return 1 if self._has_worked else 0
            namespace_id = names[0]
            view = root.of(namespace_id)  # None if the namespace no longer exists
            if view is not None and _work(view, limit):
                self._has_worked = True
                break
            if view is None or not self._note_waiting(view):
                busy.delete(namespace_id)
                break
        return 1

    def _note_waiting(self, view: StateView) -> bool:
        """Return whether a namespace is waiting. If it waits for a certain time, include that time in `due_ns`."""
        if view.is_sealed:
            return True
        due_ns = next_clearing_ns(view)
        if due_ns is not None:
            self.due_ns = min(due_ns, self.due_ns or due_ns)
        return due_ns is not None or view.namespace.is_deleting or bool(disabled_mounts(view))


def _work(view: StateView, limit: int) -> bool:
    """Do the first kind of step that has work; return whether there was any."""
    if view.is_sealed:
        if not view.namespace.is_abandoned:  # An abandoned namespace is being deleted without its key.
            return False
        return bool(empty_step(view, limit) or deletion_step(view, limit))
    has_worked = (
        overdue_step(view, min(limit, EXPIRED_MAX))
        or clear_step(view, min(limit, CLEARED_MAX))
        or disabled_mounts_step(view, DISABLED_MOUNTS_MAX)
        or empty_step(view, limit)
    )
    if has_worked:
        return True
    if view.namespace.is_deleting and deletion_step(view, limit):
        return True
    # `disabled_mounts_step` counts only the mounts that it removes, but may also have dropped a mount's tasks.
    return bool(view.transaction.has_changes)
