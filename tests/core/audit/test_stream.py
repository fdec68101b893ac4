"""Lines of any length, over a pair of connected sockets."""

import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from conclave.core.audit.stream import WAITING_BYTES_MAX, LineStream

LONG = b"x" * (4 << 20) + b"\n"
MEDIUM = b"x" * (WAITING_BYTES_MAX // 2) + b"\n"
SHORT = b"short\n"


class Pair:
    """A stream, and the socket at its other end."""

    def __init__(self, seconds_max: float = 30) -> None:
        ours, self.reader = socket.socketpair()
        ours.setblocking(False)
        self.reader.settimeout(30)
        self.stream = LineStream(ours, seconds_max)

    def read(self, length: int = 1 << 30) -> bytes:
        """Return so many bytes, or all until the stream is closed."""
        read = bytearray()
        while len(read) < length and (piece := self.reader.recv(min(1 << 20, length - len(read)))):
            read += piece
        return bytes(read)


@pytest.fixture
def pair() -> Iterator[Pair]:
    made = Pair()
    yield made
    made.reader.close()
    made.stream.close()


def fails_at_last(send: Callable[[], object]) -> str:
    """Send until it is rejected, and return why."""
    pause = threading.Event()
    for _ in range(3000):
        try:
            send()
        except OSError as error:
            return str(error)
        pause.wait(0.01)
    raise AssertionError("it goes on taking lines")


def test_lines_longer_than_any_buffer_arrive_whole_and_in_order(pair: Pair) -> None:
    pair.stream.send(LONG)
    with pytest.raises(BlockingIOError, match="is too slow"):
        pair.stream.send(SHORT)
    assert pair.read(len(LONG)) == LONG

    pair.stream.send(SHORT)
    pair.stream.close()

    assert pair.read() == SHORT


def test_short_lines_wait_behind_a_long_one(pair: Pair) -> None:
    pair.stream.send(MEDIUM)
    pair.stream.send(SHORT)
    pair.stream.send(SHORT)
    pair.stream.close()

    assert pair.read() == MEDIUM + SHORT * 2


def test_a_reader_that_takes_nothing_for_long_has_failed() -> None:
    pair = Pair(seconds_max=0.01)
    with pair.reader:
        pair.stream.send(MEDIUM)

        assert "accepts no data" in fails_at_last(lambda: pair.stream.send(b""))


def test_a_reader_that_has_gone_has_failed(pair: Pair) -> None:
    pair.stream.send(MEDIUM)
    pair.reader.close()

    assert "accepts no data" not in fails_at_last(lambda: pair.stream.send(b""))
