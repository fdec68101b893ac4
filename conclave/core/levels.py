"""The level of a node says what it may do now. Each level is a scope within the one below it.

    CREATED ▸ RUNNING ▸ UNSEALED ▸ LEADING ▸ ACTIVE ▸ JOBS

Each piece of a node's background work is a `Work`: one *row* of the *table* in `system/assembly.py`. A row names the level
that it needs. `level_of` decides which level the node should have, and `Levels` starts and ends the rows to match. Each
started row has a scope (`scope.py`) within that of its level, so ending a level ends its rows.

See docs/internals/adr/0045-levels-and-scopes.md.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Any, Final, NamedTuple

from msgspec import Struct

from conclave.core.scope import ENDED, Scope

RESTART_SECONDS: Final = 1.0
"""The pause before a coroutine of the table that has raised an exception is run again."""


class Level(IntEnum):
    """Each level includes all lower ones."""

    CREATED = 0  # Its log may not be replayed yet.
    RUNNING = 1  # It takes part in its cluster.
    UNSEALED = 2  # It has the keys.
    LEADING = 3  # It executes the writes that `state/gate.py` admits. Each Raft term has a scope of its own.
    ACTIVE = 4  # Its state is checked and intact.
    JOBS = 5  # The cluster's role lets it change replicated records and external systems by itself.


def level_of(*, is_running: bool, has_keys: bool, term: int, is_state_usable: bool, role_allows_jobs: bool) -> Level:
    """Return the level of a node. `term` is the one that it leads, or 0."""
    if not is_running:
        return Level.CREATED
    if not has_keys:
        return Level.RUNNING
    if not term:
        return Level.UNSEALED
    if not is_state_usable:
        return Level.LEADING
    return Level.JOBS if role_allows_jobs else Level.ACTIVE


class Work(Struct, frozen=True, eq=False):
    """One row of the table of work.

    Attributes:
        level: it starts when the node reaches this level, and ends when the node falls below it.
        start: gets the scope of this row. If it returns a coroutine, that runs as a task of the scope.
        survives_restore: whether it goes on when a restore or a repair replaces the state. Otherwise it starts again.
    """

    level: Level
    name: str
    start: Callable[[Scope], Coroutine[Any, Any, None] | None]
    survives_restore: bool = False


class _Open(NamedTuple):
    """A level that the node has reached: its scope, and the scope of each of its rows that has started."""

    scope: Scope
    started: dict[Work, Scope]


class Levels:
    """The open scopes of one node. Work may call `update` while it starts or ends.

    A row's start or cleanup can itself change the wanted level, for example by sealing the node. Two flags order such nested
    calls. While scopes end (`_is_ending`), a nested `update` does nothing, because `_descend` asks for the wanted level again
    after each scope. While rows start (`_is_starting`), a nested `update` ends scopes at once, but leaves all starts to the
    outer call.

    Args:
        wanted: returns the level that the node should have now.
        on_failure: gets the exceptions of work; all other work goes on.

    Attributes:
        current: falls before the first cleanup runs, and rises one level at a time.
    """

    def __init__(self, wanted: Callable[[], Level], on_failure: Callable[[Work, Exception], None]) -> None:
        self.current = Level.CREATED
        self._wanted = wanted
        self._on_failure = on_failure
        self._table: list[list[Work]] = [[] for _ in Level]  # by level
        self._open = [_Open(Scope(Level.CREATED.name), {})]  # by level
        self._is_ending = self._is_starting = False

    @property
    def is_changing(self) -> bool:
        """Whether some work of the current level has not started, or some of a higher level has not ended."""
        return self._is_ending or self._is_starting

    def scope(self, level: Level) -> Scope:
        """Return the scope of a level; an ended one if the node is below it."""
        return self._open[level].scope if level <= self.current else ENDED

    def running(self) -> dict[str, Scope]:
        """Return the scopes of the rows that have started, by name."""
        return {work.name: scope for each in self._open for work, scope in each.started.items()}

    def add(self, table: Iterable[Work]) -> None:
        """Add rows. Those of one level start in this order, and end in the reverse order."""
        for work in table:
            self._table[work.level].append(work)
        self.update()

    def remove(self, name: str) -> None:
        """End a row, and never start it again."""
        self._table = [[work for work in rows if work.name != name] for rows in self._table]
        for each in self._open:
            removed = [work for work in each.started if work.name == name]
            for work in removed:
                each.started.pop(work).end()

    def update(self) -> None:
        """End and start work until the node has the wanted level. Only the outermost call starts work."""
        if self._is_ending:
            return
        self._descend()
        if self._is_starting:
            return
        self._is_starting = True
        try:
            while self._start_next():
                self._descend()
        finally:
            self._is_starting = False

    @contextmanager
    def replacing_state(self) -> Iterator[None]:
        """End the work that does not survive a restore. It starts again after the block, if the level still allows it."""
        # `_is_starting` stays set until after the block, so that an `update` within the block starts nothing.
        was_starting = self._is_starting
        self._is_starting = True
        self._is_ending = True  # until `_descend` clears it
        for each in reversed(self._open):
            ending = [work for work in reversed(each.started) if not work.survives_restore]
            for work in ending:
                each.started.pop(work).end()
        self._descend()
        try:
            yield
        finally:
            self._is_starting = was_starting
            self.update()

    def _descend(self) -> None:
        """End the levels above the wanted one, the highest first."""
        self._is_ending = True
        self.current = min(self.current, self._wanted())
        while len(self._open) > self.current + 1:  # One scope stays for each level from 0 to the current one.
            self._open.pop().scope.end()
            self.current = min(self.current, self._wanted())
        self._is_ending = False

    def _start_next(self) -> bool:
        """Start one row of the lowest level that lacks one, or else open a level; return False if nothing is left."""
        for level, each in enumerate(self._open):
            for work in self._table[level]:
                if work not in each.started and each.scope.is_open:
                    each.started[work] = scope = each.scope.child(work.name)
                    self._start(work, scope)
                    return True
        if self._wanted() <= self.current:
            return False
        self.current = Level(self.current + 1)
        self._open.append(_Open(self._open[-1].scope.child(self.current.name), {}))
        return True

    def _start(self, work: Work, scope: Scope) -> None:
        try:
            running = work.start(scope)
        except Exception as error:  # noqa: BLE001  # consensus may be the caller, and must not get a row's failure
            self._on_failure(work, error)
            return
        if running is not None:
            # A task that is cancelled before its first step never awaits `running`, so the callback closes that coroutine.
            scope.spawn(self._supervise(work, scope, running)).add_done_callback(lambda _: running.close())

    async def _supervise(self, work: Work, scope: Scope, running: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine of a row. If it fails, start the row again after a pause."""
        try:
            await running
        except Exception as error:  # noqa: BLE001  # otherwise a failed job would stay stopped until the next election
            self._on_failure(work, error)
            await asyncio.sleep(RESTART_SECONDS)
            if scope.is_open:
                self._start(work, scope)
