"""The p99 from a write's acknowledgement to its event, against the p99 of the same writes.

One thread sends the writes and reads the streams, so both times come from one clock. An event that arrives before the
acknowledgement has a delay of 0.
"""

import contextlib
import math
import re
import selectors
import socket
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count
from typing import Final

from bench.harness.clusters import NotReady, temporary_cluster
from bench.observing.rounds import WARM_UP_ROUNDS, Plan, Ratio
from bench.observing.subscribers import prepare, subscribed
from tests.support.harness import WAIT_SECONDS_MAX

WRITERS: Final = (1, 16)
WRITES_OF_A_ROUND: Final = 200
ROUNDS_MAX: Final = 20
_BODY: Final = '{"data":{"password":"0123456789abcdef"}}'
_EVENT: Final = re.compile(rb'"path": ?"secret/data/(\d+)"')


def measure(plan: Plan) -> list[Ratio]:
    """Return the delays at the leader and at a standby, for one writer and for several."""
    ratios, numbers = [], count()
    with temporary_cluster(plan.program) as cluster, contextlib.ExitStack() as stack:
        (token,), leader = prepare(cluster, 1), cluster.leader()
        places = {"the leader": leader, "a standby": cluster.standbys()[0]}
        streams = [stack.enter_context(subscribed(node, token, "secret/data/*")) for node in places.values()]
        connect = partial(socket.create_connection, ("127.0.0.1", leader.api_port))
        for size in WRITERS:
            writers = [stack.enter_context(connect()) for _ in range(size)]
            rounds = [
                _Round(cluster.token, numbers, writers, streams).run()
                for _ in range(WARM_UP_ROUNDS + min(plan.rounds, ROUNDS_MAX))
            ]
            writes, *delays = zip(*rounds[WARM_UP_ROUNDS:], strict=True)
            ratios += [
                Ratio(f"p99 until the event at {place}, writers: {size}, ms", writes, each)
                for place, each in zip(places, delays, strict=True)
            ]
    return ratios


class _Round:
    """Writes to new keys, whose names are numbers."""

    def __init__(
        self, token: str, numbers: Iterator[int], writers: Sequence[socket.socket], streams: Sequence[socket.socket]
    ) -> None:
        self._token = token
        self._unsent = [next(numbers) for _ in range(WRITES_OF_A_ROUND)]
        self._writers = writers
        self._pending: dict[socket.socket, int] = {}
        self._buffers = dict.fromkeys((*writers, *streams), b"")
        self._sent: dict[int, float] = {}
        self._acknowledged: dict[int, float] = {}
        self._arrived: dict[socket.socket, dict[int, float]] = {stream: {} for stream in streams}

    def run(self) -> list[float]:
        """Return the p99 of the writes, then that of the delay on each stream, in milliseconds."""
        with selectors.DefaultSelector() as selector:
            for connection in self._buffers:
                selector.register(connection, selectors.EVENT_READ, connection)
            for writer in self._writers:
                self._send(writer)
            while self._pending or any(len(each) < WRITES_OF_A_ROUND for each in self._arrived.values()):
                if not (ready := selector.select(WAIT_SECONDS_MAX)):
                    raise NotReady("a response or an event is missing")
                now = time.perf_counter()
                for key, _ in ready:
                    self._receive(key.data, now)
        acknowledged = self._acknowledged
        return [_p99(self._sent, acknowledged), *(_p99(acknowledged, each) for each in self._arrived.values())]

    def _send(self, writer: socket.socket) -> None:
        if self._unsent:
            number = self._pending[writer] = self._unsent.pop()
            self._sent[number] = time.perf_counter()
            writer.sendall(
                f"POST /v1/secret/data/{number} HTTP/1.1\r\nHost: conclave\r\nX-Vault-Token: {self._token}\r\n"
                f"Content-Length: {len(_BODY)}\r\n\r\n{_BODY}".encode()
            )

    def _receive(self, connection: socket.socket, now: float) -> None:
        if not (piece := connection.recv(1 << 20)):
            raise NotReady("a node has closed a connection")
        received = self._buffers[connection] = self._buffers[connection] + piece
        if connection in self._arrived:
            complete, _, self._buffers[connection] = received.rpartition(b"\n\n")
            self._arrived[connection].update((int(number), now) for number in _EVENT.findall(complete))
        elif received.rstrip().endswith(b"}"):
            if not received.startswith(b"HTTP/1.1 200"):
                raise NotReady(f"a write was rejected: {received!r}")
            self._buffers[connection] = b""
            self._acknowledged[self._pending.pop(connection)] = now
            self._send(connection)


def _p99(begins: dict[int, float], ends: dict[int, float]) -> float:
    seconds = sorted(max(0.0, ends[number] - begin) for number, begin in begins.items())
    return seconds[math.ceil(0.99 * len(seconds)) - 1] * 1e3
