"""Runs a burst of the leader's writes in stages, like reads.

    plans ─▶ authorizations ─▶ handlers ─▶ tokens and wrapping ─▶ audit records ─▶ validation, as one transaction

All writes of a slice take each stage together, so its code stays in the processor's caches. They stay atomic because they
are prepared like a worker's (`core/prepared/`), and their read sets are validated. A write that conflicts or is rejected is
then executed alone.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias, TypeVar

from conclave.core.context.plans import Plan
from conclave.core.prepared.preparer import Prepared
from conclave.core.request.outcomes import Done
from conclave.core.request.slow_log import SlowLog
from conclave.sdk.engine import Request

T = TypeVar("T")

WRITES_MIN: Final = 3
"""Fewer gain less than their validation costs."""
WRITES_MAX: Final = 48
SECONDS_MAX: Final = 0.01
"""A stage ends at this limit, so that heartbeats stay on time. The other writes begin again in the next slice."""
CROWDED_SECONDS: Final = 0.1
"""For so long after a burst, a write that seems to be alone is probably the first of the next burst."""
LOGIN_DELAY_SECONDS: Final = 0.002
"""If that write is a login, its slice waits so long for the others. Clients that only write must not be slowed down."""

Write: TypeAlias = tuple[Plan, Request, Done]
Ready: TypeAlias = tuple[Prepared, Request, Done]
Stages: TypeAlias = Iterator[Prepared | None]


class Staging:
    """The waiting writes of a leader.

    Args:
        stages_of: begins a preparation, which ends without a result if the write must be executed alone. It must not raise.
        execute: serves a write in the usual way. It must not raise.
        commit: validates and proposes prepared writes.
    """

    def __init__(
        self,
        slow_log: SlowLog,
        stages_of: Callable[[Plan, Request], Stages],
        execute: Callable[[Plan, Request, Done], None],
        commit: Callable[[list[Ready]], None],
    ) -> None:
        self._slow_log = slow_log
        self._stages_of, self._execute, self._commit = stages_of, execute, commit
        self._waiting: deque[Write] = deque()
        self._writes_max = WRITES_MAX  # fewer while writes are slow, so that few begin again
        self._crowded_until_seconds = -math.inf
        self._is_scheduled = False

    @property
    def is_crowded(self) -> bool:
        """Whether writes have been arriving together, so that even the first of a burst should wait for the others."""
        return bool(self._waiting) or asyncio.get_running_loop().time() < self._crowded_until_seconds

    def add(self, plan: Plan, request: Request, done: Done) -> None:
        """Let a write wait for the next slice."""
        if not self._is_scheduled:
            has_waited = request.follows_handshake  # see `commit_delay.py`
            self._schedule(is_delayed=self.is_crowded and not (plan.is_authenticated or has_waited))
        self._waiting.append((plan, request, done))

    def start_all(self) -> None:
        """Start all waiting writes at once, so that a node that stops can reject them."""
        while self._waiting:
            self._execute(*self._waiting.popleft())

    def _schedule(self, *, is_delayed: bool = False) -> None:
        self._is_scheduled = True
        if is_delayed:
            asyncio.get_running_loop().call_later(LOGIN_DELAY_SECONDS, self._next_slice)
        else:
            asyncio.get_running_loop().call_soon(self._next_slice)

    def _next_slice(self) -> None:
        self._is_scheduled = False
        if not self._waiting:
            return
        self._schedule()
        count = min(len(self._waiting), self._writes_max)
        if count >= WRITES_MIN:
            self._crowded_until_seconds = asyncio.get_running_loop().time() + CROWDED_SECONDS
        writes = [self._waiting.popleft() for _ in range(count)]
        alone, late = self._prepare(writes) if count >= WRITES_MIN else (writes, [])
        for write in self._in_time(alone, late):
            self._execute(*write)
        self._waiting.extendleft(reversed(late))
        self._writes_max = max(1, count - len(late)) if late else min(WRITES_MAX, self._writes_max + count)

    def _prepare(self, writes: list[Write]) -> tuple[list[Write], list[Write]]:
        """Commit the writes that can be prepared. Return those to execute alone, and those without time, each in order."""
        results, late = self._run_stages(writes)
        ready: list[Ready] = []
        alone: list[Write] = []
        has_other_login = False  # It may fail, and that must count for the lockout before a later one succeeds.
        for position, prepared in sorted(results.items()):
            plan, request, done = writes[position]
            if prepared is None or (has_other_login and prepared.write.login):
                alone.append(writes[position])
                has_other_login |= not plan.is_authenticated
            else:
                ready.append((prepared, request, done))
        self._commit(ready)
        return alone, [writes[position] for position, _ in late]

    def _run_stages(self, writes: list[Write]) -> tuple[dict[int, Prepared | None], list[tuple[int, Stages]]]:
        """Return the results by position, and the unfinished writes. Nothing is proposed meanwhile, so all read one state."""
        running = [(position, self._stages_of(plan, request)) for position, (plan, request, _) in enumerate(writes)]
        results: dict[int, Prepared | None] = {}
        late: list[tuple[int, Stages]] = []
        while running:
            stage, running = running, []
            for position, stages in self._in_time(stage, late):
                began = self._slow_log.now()
                result = next(stages, False)
                self._slow_log.ended(writes[position][1], began)
                if result is None:
                    running.append((position, stages))
                else:
                    results[position] = result if isinstance(result, Prepared) else None
        return results, late

    def _in_time(self, items: list[T], late: list[T]) -> Iterator[T]:
        """Yield the items of one stage, at least one. Put the others at the front of `late`."""
        deadline_seconds = self._slow_log.now() + SECONDS_MAX
        for count, item in enumerate(items, 1):
            yield item
            if self._slow_log.now() > deadline_seconds:
                late[:0] = items[count:]
                return
