"""`python -m bench.suite.floor_server response|http PORT`: parts of a server without the core.

    response a fixed response to any input: the cost of the event loop, the kernel's sockets and Python's callbacks
    http     the server's own HTTP connections, with an echo as the handler

It serves a loopback port until it is stopped. The load comes from another process, which would otherwise share its processor
time.
"""

import argparse
import asyncio
from typing import Final, cast

import uvloop

from bench.suite.layers import Echo, protocols

_BODY: Final = b'{"data":{"data":{"password":"' + b"x" * 100 + b'","username":"bench"}}}\n'
_RESPONSE: Final = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%b" % (
    len(_BODY),
    _BODY,
)


class _FixedResponse(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # the loop's own class, and no child of this one

    def data_received(self, data: bytes) -> None:
        del data
        self._transport.write(_RESPONSE)


async def _serve(kind: str, port: int) -> None:
    factory = _FixedResponse if kind == "response" else protocols(Echo())
    server = await asyncio.get_running_loop().create_server(factory, "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=("response", "http"))
    parser.add_argument("port", type=int)
    options = parser.parse_args()
    uvloop.run(_serve(options.kind, options.port))
