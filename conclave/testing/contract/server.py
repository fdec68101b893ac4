"""The server of a contract test: its requests can overlap, its time can jump during a call, and it can be killed.

A contract test checks that an engine leaves an external system in order, whatever goes wrong during a call to it. A *relay*
is a local proxy between the server and that system, which can hold a call (`relay.py`). A *trial* is one run of an action
with one fault at one call (`trials.py`).

There are three clocks. The node's clock decides when leases and jobs are due. `_Clock` measures deadlines and the pauses
between retries. The event loop's clock ends `asyncio`'s timeouts. A pause moves the first two, and `jump` moves all three.
"""

import asyncio
import ssl
import threading
import time
from collections.abc import Callable
from typing import Any, Final, override
from urllib.parse import urlsplit

from conclave.core.request.outcomes import Outcome
from conclave.sdk.connectors import deadlines
from conclave.sdk.connectors.http_client import Reply
from conclave.testing.client import Fields
from conclave.testing.contract.relay import Relays, Route
from conclave.testing.server import Server
from conclave.testing.vault import FakeVault

POLL_SECONDS: Final = 0.001
_TOO_MANY_REQUESTS: Final = Reply(429, "Too Many Requests", b"", {"retry-after": "1"})


class ContractServer(Server):
    """A `Server` with relays. The pauses between retries take no real time, and move `now_ns`."""

    def __init__(self, **arguments: Any) -> None:
        self._relays = Relays()
        self._clock = _Clock(self._advance_node)
        previous = deadlines.clock.set(self._clock)
        try:
            super().__init__(**arguments)
        except BaseException:
            deadlines.clock.reset(previous)
            raise
        self._stack.callback(deadlines.clock.reset, previous)
        self._stack.callback(lambda: self._loop.run_until_complete(self._relays.aclose()))

    def relay(
        self,
        address: str,
        *,
        throttled: Reply | Callable[[bytes], Reply] = _TOO_MANY_REQUESTS,
        ignores: Callable[[bytes], object] = lambda _: False,
        system_tls: ssl.SSLContext | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> str:
        """Start a relay to a system, and return the address with the relay's host and port.

        Args:
            address: "host:port", or a URL with a port. The schemes http and https make a relay that reads HTTP.
            throttled: the system's HTTP response to too many calls, or a function of the request that returns it.
            ignores: whether a message is passed on without faults, for example a heartbeat.
            system_tls: the context for connections to the system.
            tls: the context in which the relay listens. Without it, https becomes http.
        """
        parts = urlsplit(address if "://" in address else f"//{address}")
        if not (parts.hostname and parts.port):
            raise ValueError("the address of a system needs a host and a port")
        respond = throttled if callable(throttled) else lambda _: throttled
        route = Route(
            host=parts.hostname,
            port=parts.port,
            is_http=parts.scheme in {"http", "https"},
            throttled=respond,
            ignores=ignores,
            system_tls=system_tls,
        )
        port = self.run(self._relays.listen(route, tls))
        _user, _, host_and_port = parts.netloc.rpartition("@")
        relayed = address.replace(host_and_port, f"127.0.0.1:{port}", 1)
        return relayed if tls else relayed.replace("https://", "http://", 1)

    def _advance_node(self, seconds: float) -> None:
        self._running.fake.clock.advance(seconds)

    @override
    def _new_loop(self) -> asyncio.AbstractEventLoop:
        self._loop = _Loop()
        return self._loop


class TrialServer(ContractServer):
    """Adds the controls that only the trials use."""

    @property
    def relays(self) -> Relays:
        """Its relays."""
        return self._relays

    async def outcome(self, method: str, path: str, fields: Fields) -> Outcome:
        """Return the response or the error of a request."""
        query, body = (fields, None) if method == "GET" else (None, fields)
        return await asyncio.shield(self._running.fake.start(self._new_request(method.encode(), path, query, body)))

    async def due_work(self, after_seconds: float = 0) -> None:
        """Move the node's clock, and run the work that is then due, like `Server.advance` but within the event loop."""
        self._advance_node(after_seconds)
        await self._running.due_work()

    def jump(self, seconds: float) -> None:
        """Move all clocks, so that the time limits of running calls expire too."""
        self._clock.skip(seconds)
        self._loop.skipped_seconds += seconds

    async def kill(self) -> None:
        """Replace the node by one that has only the committed log. Nothing more of the old one reaches a system."""
        old = self._running.fake
        log = list(old.replica.log or ())
        await self._relays.go_down()
        await old.stop()
        # Wait for the old node's blocking calls, whose threads are named "outside" (`sdk/connectors/resources.py`). This
        # polls, because the end of a thread sets no event of the loop.
        while any(each.name == "outside" for each in set(threading.enumerate()) - self._threads):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        await asyncio.sleep(POLL_SECONDS)  # The relays break the last connections.
        self._relays.is_down = False
        new = self._running.fake = await self._new_node(old.store.now_ns())
        new.made = old.made  # the result of the initialisation, with the key shares for `unseal`
        new.replica.replay(log)
        new.replica.lead()
        await new.unseal()

    @override
    async def _new_node(self, now_ns: int) -> FakeVault:
        self._threads: set[threading.Thread] = set(threading.enumerate())  # These are not blocking calls of this node.
        node = await super()._new_node(now_ns)
        node.replica.log = []  # With a list, the replica records its entries, which `kill` replays.
        return node


class _Loop(asyncio.SelectorEventLoop):
    skipped_seconds = 0.0

    @override
    def time(self) -> float:
        return super().time() + self.skipped_seconds


class _Clock(deadlines.Clock):
    """Skips pauses. The event loop's time stays, because other calls may be waiting for a real system."""

    def __init__(self, advance_node: Callable[[float], None]) -> None:
        self._advance_node = advance_node
        self._skipped_seconds = 0.0

    def skip(self, seconds: float) -> None:
        self._skipped_seconds += seconds
        self._advance_node(seconds)

    @override
    def now(self) -> float:
        return time.monotonic() + self._skipped_seconds

    @override
    async def sleep(self, seconds: float) -> None:
        self.skip(seconds)
        await asyncio.sleep(0)
