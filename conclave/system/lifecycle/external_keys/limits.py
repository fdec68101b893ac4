"""Limits the calls to one *holder*, the HSM or server that keeps external keys, so that no client can take all its capacity.

Each call has a time limit. At most `running_max` run at once, and the others wait in a queue. There, mounts take turns, and
so do the clients of each. If a mount has too many waiting calls, the queue drops one of the client with the most.

*Anonymous* calls are those that clients without a token can cause. They bypass that queue, but run one at a time, with
pauses.
"""

import asyncio
from collections import deque
from collections.abc import Hashable
from typing import Final

from conclave.core.threads.fair_queue import JobQueue
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.errors import Unavailable
from conclave.system.lifecycle.external_keys.calls import Call, Holder, KeySettings

CALLS_MAX: Final = 512
"""Calls of one mount that wait or run."""
ANONYMOUS_CALLS_MAX: Final = 32
"""The same for all anonymous clients, in addition. One of them runs at a time."""
ANONYMOUS_PAUSE_FACTOR: Final = 3
"""After an anonymous call, the next waits this many times its duration. So such calls run for a quarter of the time."""
ANONYMOUS_PAUSE_SECONDS_MAX: Final = 2.0
PROOFS_MAX: Final = 512
"""The size of `LimitedHolder.proofs`: two entries for each key of a configuration, with and without associated data."""
_BUSY: Final = "too many calls are waiting for the holder; try again"


class Forbidden(Unavailable):
    """The holder does not permit this call with the configuration's token."""


class LimitedHolder:
    """A holder behind its limits; a resource of the leader.

    It also keeps two values for `service.py`, which last as long as the holder's client.

    Attributes:
        next_warning_at: the loop's time from which the next failure of this holder is logged.
        proofs: `service.py` decrypts a key's first ciphertext as a trial. A key is listed here once that has worked, or the
            holder has forbidden it, so that it needs no further trial. The flag tells whether the trial had associated data.
    """

    def __init__(self, client: Holder, running_max: int) -> None:
        self.client = client
        self.next_warning_at = 0.0
        self.proofs: deque[tuple[KeySettings, bool]] = deque(maxlen=PROOFS_MAX)
        self._queue: JobQueue[asyncio.Future[bool]] = JobQueue(
            running_max, running_each_max=running_max, waiting_each_max=CALLS_MAX - running_max
        )
        self._anonymous_count = 0
        self._anonymous_lock = asyncio.Lock()
        self._next_anonymous_at = 0.0

    async def call(self, call: Call, mount: str = "", caller: Hashable = "", *, is_anonymous: bool = False) -> bytes:
        """Do the same as `Holder.call`, but wait for a turn, and give up at the current deadline.

        `mount` and `caller` identify the mount and its client in the queue.
        """
        if is_anonymous and self._anonymous_count >= ANONYMOUS_CALLS_MAX:
            raise Unavailable(_BUSY)
        if is_anonymous:
            self._anonymous_count += 1
        try:
            async with asyncio.timeout(seconds_left()):
                return await (self._call_throttled(call) if is_anonymous else self._call_in_turn(call, mount, caller))
        except TimeoutError:
            raise Unavailable("the holder does not respond in time") from None
        finally:
            if is_anonymous:
                self._anonymous_count -= 1

    async def _call_in_turn(self, call: Call, mount: str, caller: Hashable) -> bytes:
        # The result is True when this call has its turn, and False if the queue drops it. A mount takes the place of the
        # queue's namespace.
        may_run: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        # The queue needs times and subjects only for clients with failed logins, and has no such clients here.
        self._queue.add(mount, caller, may_run, now_seconds=0, subject="")
        self._advance()

        def finish(_future: object) -> None:
            if may_run.result():
                self._queue.finish(mount, caller, is_failed_login=False)
                self._advance()

        try:
            if not await asyncio.shield(may_run):
                raise Unavailable(_BUSY)
            return await self.client.call(call)
        finally:
            # A call that has given up while waiting stays in the queue: the shield keeps `may_run` from being cancelled. When
            # it gets its turn, `finish` passes the turn on. For a call that has had its turn, `finish` runs right away.
            may_run.add_done_callback(finish)

    def _advance(self) -> None:
        """Wake the calls that may start now, and those that the queue has dropped."""
        while started := self._queue.start(now_seconds=0):
            _mount, _caller, may_run = started
            may_run.set_result(True)
        while self._queue.dropped:
            self._queue.dropped.pop().set_result(False)

    async def _call_throttled(self, call: Call) -> bytes:
        now = asyncio.get_running_loop().time
        async with self._anonymous_lock:
            await asyncio.sleep(max(0, self._next_anonymous_at - now()))
            began = now()
            try:
                return await self.client.call(call)
            finally:
                pause_seconds = min(ANONYMOUS_PAUSE_FACTOR * (now() - began), ANONYMOUS_PAUSE_SECONDS_MAX)
                self._next_anonymous_at = now() + pause_seconds

    async def aclose(self) -> None:
        await self.client.aclose()
