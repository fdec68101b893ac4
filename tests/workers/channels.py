"""Two connected channels without sockets, on a loop that fails instead of waiting forever."""

import asyncio

from conclave.workers.ipc.channel import Channel


class Wire:
    """A transport that delivers in pieces of a fixed size."""

    def __init__(self, to, piece_bytes):
        self.to, self.piece_bytes, self.writes = to, piece_bytes, 0

    def is_closing(self):
        return False

    def write(self, data):
        self.writes += 1
        for start in range(0, len(data), self.piece_bytes):
            self.to.data_received(data[start : start + self.piece_bytes])


def channel_to(handlers, piece_bytes=4096):
    """Return a channel whose other end has these handlers."""
    near, far = Channel(), Channel()
    far.handlers = handlers
    near.connection_made(Wire(far, piece_bytes))
    far.connection_made(Wire(near, piece_bytes))
    return near


async def settle():
    """Run everything that is ready. The time is virtual."""
    await asyncio.sleep(1)
