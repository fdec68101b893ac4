"""A client gets a response whatever fails after its handler has returned."""

import asyncio

import pytest

from conclave.core.audit.large_records import LARGE_MEMBERS
from conclave.sdk.engine import Context, Engine, Later, Operation, Response, operation
from conclave.sdk.errors import InternalError
from tests.support.fakes import on_real_loop, request_for, started_vault, until


class Unencodable(Engine):
    """An engine whose responses have no JSON form."""

    type = "unencodable"

    @operation("now", read=True, update=True)
    def now(self, ctx: Context) -> Response:
        """Respond at once."""
        del ctx
        return Response({"a": object()})

    @operation("later", read=True, update=True)
    def later(self, ctx: Context) -> Later:
        """Respond after waiting."""
        return asyncio.sleep(0, self.now(ctx))


@pytest.mark.parametrize("path", ["now", "later"])
@pytest.mark.parametrize("kind", [Operation.READ, Operation.UPDATE])
@on_real_loop
async def test_a_response_that_cannot_be_recorded_is_an_internal_error(kind, path, tmp_path):
    async with started_vault(engines={"unencodable": Unencodable()}) as fake:
        await fake.mount("u/", "unencodable")
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "audit.log")}})

        outcome = fake.start(request_for(kind, f"u/{path}", token=fake.root))
        await until(outcome.done)

        assert isinstance(outcome.result(), InternalError)


class Large(Engine):
    """An engine with a large response that is ready in the next iteration of the event loop."""

    type = "large"

    @operation("list", read=True)
    def read(self, ctx: Context) -> Later:
        """Respond after waiting."""
        del ctx
        return asyncio.sleep(0, Response({"a": ["b"] * (LARGE_MEMBERS + 1)}))


@pytest.mark.parametrize("iterations", range(4))
@on_real_loop
async def test_a_large_response_is_not_lost_when_the_node_stops(iterations, tmp_path):
    async with started_vault(engines={"large": Large()}) as fake:
        await fake.mount("l/", "large")
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "audit.log")}})
        outcome = fake.start(request_for(Operation.READ, "l/list", token=fake.root))
        for _ in range(iterations):
            await asyncio.sleep(0)

        await fake.vault.stop()

        assert outcome.done()
