"""A TCP proxy in a thread. It stands in for a Service, or puts TLS in front of a test server."""

import asyncio
import contextlib
import ssl
import threading
from collections.abc import Callable, Iterator

Address = tuple[str, int]


@contextlib.contextmanager
def proxy(at: Address, choose: Callable[[], Address | None], tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Yield the port. Each connection goes to the address that `choose` returns, without a second attempt."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.ExitStack() as stack:
            stack.callback(writer.transport.abort)
            if target := choose():
                responses, requests = await asyncio.open_connection(*target)
                stack.callback(requests.transport.abort)
                await asyncio.gather(_copy(reader, requests), _copy(responses, writer))

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        server = runner.run(asyncio.start_server(serve, *at, ssl=tls))
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield server.sockets[0].getsockname()[1]
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            server.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while piece := await reader.read(65536):
            writer.write(piece)
            await writer.drain()
