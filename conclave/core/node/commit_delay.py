"""Lets the logins of starting applications wait briefly for each other, like PostgreSQL's `commit_delay`.

Each such login follows a TLS handshake, so it arrives alone even in a burst. Alone, it takes three times the processor time
that it takes in a slice (`staging.py`), and a sync on every node. A login waits only while others keep arriving. If most of
a delay passes without an arrival, the clients were waiting for their responses, and the next logins start at once.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from conclave.core.context.plans import Plan
from conclave.core.node.staging import WRITES_MIN
from conclave.sdk.engine import Request

GAP_SECONDS: Final = 0.01
"""A login starts a delay if it follows another within this time, or follows a useful delay. A longer gap ends the delay."""
DELAY_SECONDS_MAX: Final = 0.075
LOGINS_MAX: Final = 16
"""A larger slice hardly saves more."""
SKIPS_MAX: Final = 1024
"""The logins that start at once after a useless delay. Their number starts at 0, and grows with each such delay in a row."""


def is_first_login(plan: Plan, request: Request) -> bool:
    """Tell whether a write is a login, and the first request of its TLS connection."""
    return request.follows_handshake and not plan.is_authenticated


class CommitDelay:
    """The waiting logins of a leader."""

    def __init__(self) -> None:
        self._held: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._first_seconds = self._last_seconds = -math.inf
        self._skips = self._next_skips = 0
        self._was_useful = False

    def hold(self, start: Callable[[], None]) -> bool:
        """Start a login later, or return False if the caller should start it at once. `start` must not raise."""
        before, self._last_seconds = self._last_seconds, _now_seconds()
        if not self._held:
            if self._last_seconds - before >= GAP_SECONDS and not self._was_useful:
                return False
            if self._skips:
                self._skips -= 1
                return False
            self._first_seconds = self._last_seconds
            self._wait()
        self._held.append(start)
        if len(self._held) >= LOGINS_MAX:
            self._end()
        return True

    def start_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        held, self._held = self._held, []
        for start in held:
            start()

    def _wait(self) -> None:
        end_seconds = min(self._last_seconds + GAP_SECONDS, self._first_seconds + DELAY_SECONDS_MAX)
        left_seconds = end_seconds - _now_seconds()
        if left_seconds < GAP_SECONDS / 4 and self._held:  # That is not worth another timer.
            self._end()
        else:
            self._timer = asyncio.get_running_loop().call_later(left_seconds, self._wait)

    def _end(self) -> None:
        quiet_seconds = _now_seconds() - self._last_seconds
        self._was_useful = len(self._held) >= WRITES_MIN and quiet_seconds <= self._last_seconds - self._first_seconds
        if self._was_useful:
            self._next_skips = 0
        else:
            self._skips, self._next_skips = self._next_skips, min(SKIPS_MAX, 4 * self._next_skips + 1)
        self.start_all()


def _now_seconds() -> float:
    return asyncio.get_running_loop().time()
