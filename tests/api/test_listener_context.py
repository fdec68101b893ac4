"""The memory for unfinished requests is shared fairly."""

from contextlib import AsyncExitStack

import pytest

from conclave.telemetry.logs import REPEATS_MAX
from tests.api.conftest import serve
from tests.support.fakes import until

BYTES_MAX = 400_000
WRITE = b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n"
FORM = WRITE.replace(b"/v1/kv/a", b"/ui/sys/login").replace(
    b"Host", b"Content-Type: application/x-www-form-urlencoded\r\nHost"
)


class Uploads(AsyncExitStack):
    """Clients whose bytes reach their connections at once, so that their order is known."""

    def __init__(self, served):
        super().__init__()
        self._served, self._context = served, served.listeners._listeners[0]._context
        self.unfinished = self._context.unfinished
        self.unfinished.bytes_max = BYTES_MAX

    async def begin(self, data):
        known = set(self._context.connections)
        client = await self.enter_async_context(self._served.connect())
        await until(lambda: self._context.connections - known)
        client.send = (self._context.connections - known).pop().data_received
        client.send(data)
        return client

    async def stall(self, data):
        """Begin a request, and wait until its bytes are counted. A form may wait for an import in a thread first."""
        before = self.unfinished.bytes
        client = await self.begin(data)
        await until(lambda: self.unfinished.bytes > before)
        return client


@pytest.mark.parametrize("length", [100, 200_000])
@pytest.mark.parametrize(
    ("head", "count"),
    [(WRITE % 130_000, 4), (WRITE % 130_000, 40), (FORM % 130_000, 4), (b"", 40)],
    ids=["few", "many", "forms", "heads"],
)
def test_a_write_passes_beside_stalled_requests_that_trickle(head, count, length, caplog):
    async def scenario(served):
        async with Uploads(served) as uploads:
            data = head + b"GET /".ljust(BYTES_MAX // count, b"x")
            stalled = [await uploads.stall(data) for _ in range(count)]
            assert uploads.unfinished.bytes == BYTES_MAX
            honest = await uploads.begin(WRITE % length)
            for _ in range(10):
                honest.send(b" " * (length // 10))
                for each in stalled:
                    each.send(b"x")
                assert uploads.unfinished.bytes <= BYTES_MAX
            responses = await honest.receive(), await stalled[0].receive()
        await until(lambda: uploads.unfinished.bytes == 0)
        return responses

    response, rejection = serve(scenario, has_ui=True)

    assert (response.split()[1], rejection.split()[1]) == (b"200", b"503")
    assert b"unfinished requests take more than" in rejection
    assert {each.remote_address for each in caplog.records} == {"127.0.0.1"}
    assert len(caplog.records) <= REPEATS_MAX


def test_a_paused_login_and_a_slow_write_outlast_newer_requests_that_stall():
    async def scenario(served):
        async with Uploads(served) as uploads:
            login, write = await uploads.begin(WRITE % 2 + b"{"), await uploads.begin(WRITE % 200_000)
            for _ in range(20):
                await uploads.begin(WRITE % 60_000 + b" " * 50_000)
                write.send(b" " * 10_000)
            login.send(b"}")
            return [(await each.receive()).split()[1] for each in (login, write)]

    assert serve(scenario) == [b"200", b"200"]


def test_a_single_request_cannot_exceed_the_limit():
    async def scenario(served):
        async with Uploads(served) as uploads:
            client = await uploads.begin(WRITE % 900_000 + b" " * 500_000)
            return (await client.receive()).split()[1], uploads.unfinished.bytes

    assert serve(scenario) == (b"503", 0)
