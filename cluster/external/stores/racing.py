"""Connects to the first usable one of several servers, as in RFC 8305 and Trio's `open_tcp_stream`.

Trying the servers in turn would wait for each dead one, and trying all at once would load them all. So each attempt gets a
head start: the next one begins when that is over, or when an attempt fails. If the first server is frozen, the second is
tried after 0.25 s, and wins while the first attempt still waits.

One task group owns the attempts, so none outlasts the race. Every connection but the returned one is closed.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured

HEAD_START_SECONDS: Final = 0.25
"""How long a server is tried alone."""


class Race[Server, Connection]:
    """One search for a connection.

    Args:
        connect: cleans up after itself if it fails or is cancelled.
        passed_over: the errors after which another server may still work. Any other one ends the race.
        combine: returns one error for those of the servers, if none is usable.
        after_rejection_seconds: how long to wait for the remaining attempts once all have begun, and one server has
            rejected the credentials or settings (`StoreMisconfigured`). Otherwise a silent server would delay that error.
            None: no limit.
    """

    def __init__(
        self,
        connect: Callable[[Server], Awaitable[Connection]],
        close: Callable[[Connection], Awaitable[None]],
        *,
        passed_over: tuple[type[StoreError], ...],
        combine: Callable[[Mapping[Server, StoreError]], StoreError],
        after_rejection_seconds: float | None = None,
    ) -> None:
        self._connect = connect
        self._close = close
        self._passed_over = passed_over
        self._combine = combine
        self._after_rejection_seconds = after_rejection_seconds
        self._attempts: list[asyncio.Task[None]] = []
        self._outcomes = asyncio.Queue[tuple[Server, Connection | Exception]]()
        self._errors: dict[Server, StoreError] = {}
        self._unused: list[Connection] = []  # open connections, which `run` closes at its end

    async def run(self, servers: Sequence[Server]) -> Connection:
        """Try distinct servers in this order, and return the first connection.

        Raises:
            StoreError: no server is usable, or one has failed in a way that is not passed over.
        """
        try:
            async with asyncio.TaskGroup() as group:
                outcome = await self._decide(group, servers)
                for attempt in self._attempts:
                    attempt.cancel()
            if isinstance(outcome, Exception):
                raise outcome  # Within the group, it would become an `ExceptionGroup`.
            self._unused.remove(outcome)
            return outcome
        finally:
            for connection in self._unused:
                await self._close(connection)

    async def _decide(self, group: asyncio.TaskGroup, servers: Sequence[Server]) -> Connection | Exception:
        """Start the attempts; return the first connection, or the error that ends the race."""
        untried = deque(servers)
        while len(self._errors) < len(servers):
            if untried:
                self._attempts.append(group.create_task(self._attempt(untried.popleft()), name="connect to a store"))
            try:
                async with asyncio.timeout(HEAD_START_SECONDS if untried else self._last_wait_seconds()):
                    server, outcome = await self._outcomes.get()
            except TimeoutError:
                if untried:  # The head start is over, so the next server is tried.
                    continue
                break
            if not isinstance(outcome, self._passed_over):  # a connection, or an error that ends the race
                return outcome
            self._errors[server] = outcome
        return self._combine(self._errors)

    def _last_wait_seconds(self) -> float | None:
        is_rejected = any(isinstance(error, StoreMisconfigured) for error in self._errors.values())
        return self._after_rejection_seconds if is_rejected else None

    async def _attempt(self, server: Server) -> None:
        try:
            connection = await self._connect(server)
        except Exception as error:  # noqa: BLE001  # `_decide` judges it. After a winner, it no longer matters.
            self._outcomes.put_nowait((server, error))
        else:
            self._unused.append(connection)
            self._outcomes.put_nowait((server, connection))
