"""A dial that is cancelled at any moment logs nothing; other errors of the event loop are logged."""

import asyncio
import contextlib
import gc
import socket
import ssl

import uvloop

from conclave.cluster.transport.tls import report_loop_error

ITERATIONS_MAX = 8


def logged_by(work, caplog):
    async def run():
        asyncio.get_running_loop().set_exception_handler(report_loop_error)
        await work()
        gc.collect()

    uvloop.run(run())
    return [record.getMessage() for record in caplog.records if record.name == "asyncio"]


async def cancel_dials():
    loop, context = asyncio.get_running_loop(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for iterations in range(1, ITERATIONS_MAX):
        with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as accepted:
            listener.setblocking(False)
            dial = loop.create_task(loop.create_connection(asyncio.Protocol, *listener.getsockname(), ssl=context))
            for _ in range(iterations):
                await asyncio.sleep(0)
                with contextlib.suppress(BlockingIOError):
                    accepted.enter_context(listener.accept()[0]).shutdown(socket.SHUT_WR)
            dial.cancel()
            await asyncio.gather(dial, return_exceptions=True)
            for _ in range(ITERATIONS_MAX):
                await asyncio.sleep(0)


def test_a_cancelled_dial_to_a_peer_that_hangs_up_logs_nothing(caplog):
    assert logged_by(cancel_dials, caplog) == []


def test_another_forgotten_error_is_logged(caplog):
    async def forget():
        asyncio.get_running_loop().create_future().set_exception(ConnectionResetError())

    assert len(logged_by(forget, caplog)) == 1
