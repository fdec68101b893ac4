"""`Server`, for the tests of a plugin: one unsealed node in memory, with the plugin and a clock that the test advances.

The node is a `FakeVault` (`vault.py`). A test is ordinary synchronous code, so the node's event loop runs only during a call
of the `Server`; a `Driver` (`driver.py`) runs it.
"""

import asyncio
import time
from collections.abc import Coroutine, Iterable, Mapping
from contextlib import ExitStack
from typing import Any, Self, override

from conclave.core.node.vault import Vault
from conclave.sdk.databases import Plugin
from conclave.sdk.engine import Engine, Request, Response
from conclave.sdk.errors import RequestError
from conclave.testing.additions import added
from conclave.testing.client import Client
from conclave.testing.driver import Driver
from conclave.testing.events import Event, Recorder
from conclave.testing.vault import FakeVault


class Server(Client):
    """A new server, and its client with the root token. Use it in a `with` block, outside of any event loop.

    It has the real request pipeline and all built-in engines. Its time stands still between calls of `advance`.

    If an engine raises anything but a `RequestError`, a real server logs that. Here the call also raises an `InternalError`
    with that exception as its cause, even if it happened in the background.

    Args:
        engines: classes of secrets engines, which are mounted by their `type`.
        methods: classes of auth methods, likewise.
        databases: classes of database plugins, by `plugin_name`.
        plugins: names of installed packages, as in the configuration.
        now_ns: its time at the start, in nanoseconds since 1970; by default the real time.

    Raises:
        ValueError: a server would reject one of the classes or packages.
    """

    def __init__(
        self,
        *,
        engines: Iterable[type[Engine]] = (),
        methods: Iterable[type[Engine]] = (),
        databases: Mapping[str, type[Plugin]] | None = None,
        plugins: Iterable[str] = (),
        now_ns: int | None = None,
    ) -> None:
        _reject_running_loop()
        self._failures: list[RequestError] = []  # the unexpected exceptions of the node that no call has raised yet
        self._recorder: Recorder | None = None
        with ExitStack() as stack:
            stack.enter_context(added(engines, methods, databases or {}, plugins))  # registers them until `close`
            runner = stack.enter_context(asyncio.Runner(loop_factory=self._new_loop))
            fake = runner.run(self._new_node(time.time_ns() if now_ns is None else now_ns))
            driver = Driver(fake, runner.get_loop())
            stack.callback(lambda: runner.run(driver.fake.stop()))
            runner.run(fake.initialize())
            runner.run(fake.unseal())
            self._driver: Driver | None = driver
            self._stack = stack.pop_all()
        super().__init__(self._respond, fake.root)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the server, and close the resources of its engines. Leases are not revoked."""
        self._driver = None
        self._stack.close()

    @property
    def now_ns(self) -> int:
        """The server's time, in nanoseconds since 1970."""
        return self._running.fake.store.now_ns()

    def advance(self, seconds: float) -> None:
        """Move the clock in one jump, and wait for the work that is then due: expired leases, tasks, retries and sweeps."""
        if seconds < 0:
            raise ValueError("the time of a server never goes back")
        # Recorded events move the server's time ahead of the fake clock (`record_events`), so the clock catches up first.
        self._running.fake.clock.now_ns = self.now_ns
        self._running.fake.clock.advance(seconds)
        self._running.catch_up()
        self._raise_failure()

    def record_events(self) -> None:
        """Record events from now on. Each step with events then moves the time by a nanosecond."""
        if self._recorder is None:
            self._recorder = Recorder(self._running.fake.vault)
            self.run(self._recorder.start())

    def take_events(self) -> list[Event]:
        """Return the events of all namespaces since the last call, in the order of their commits."""
        if self._recorder is None:
            raise RuntimeError("call record_events() before the requests")
        # A failed request gets its response before its event is recorded. So let the event loop run two more iterations.
        self._running.turn(2)
        return self._recorder.take()

    def fail_over(self) -> None:
        """Change the leader: open resources are closed, and work continues from the stored state."""
        replica = self._running.fake.replica

        async def change() -> None:
            replica.lose_leadership()
            replica.lead()

        self.run(change())
        self.advance(0)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the server's event loop, for example to start a mock of an external system."""
        return self._running.run(work)

    @property
    def _running(self) -> Driver:
        if self._driver is None:
            raise RuntimeError("this server is closed")
        return self._driver

    def _new_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.new_event_loop()  # The subclasses in `contract/` use other loops.

    async def _new_node(self, now_ns: int) -> FakeVault:
        failures = self._failures

        # The core calls `failure` for each unexpected exception, to log it and get the client's error.
        class Watched(Vault):
            @override
            def failure(self, error: BaseException, request_id: str = "") -> RequestError:
                shown = super().failure(error, request_id)
                failures.append(shown)
                shown.__cause__ = error
                return shown

        fake = FakeVault(core=Watched, is_lazy=True)
        fake.clock.now_ns = now_ns
        return fake

    def _respond(self, request: Request) -> Response:
        outcome = self._running.send(request)
        self._raise_failure()
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome

    def _raise_failure(self) -> None:
        if self._failures:
            first = self._failures[0]
            self._failures.clear()
            raise first


def _reject_running_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RuntimeError(
        "a Server has its own event loop: create it in an ordinary function, and pass coroutines to its run()"
    )
