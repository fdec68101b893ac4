"""`atomically` gives the result of a step to its caller alone, and commits unless the step raises."""

from contextlib import contextmanager

import pytest

from conclave.sdk import Engine, InvalidRequest, Login, Response, TokenParameters, operation
from tests.clients import client, is_done, rejection


class Steps(Engine):
    type = "steps"

    def __init__(self, finish):
        self.finish = finish
        self.seen = []

    def step(self, ctx):
        ctx.storage.put("record", b"1")
        return self.finish()

    @operation("record", update=True)
    async def write(self, ctx):
        self.seen.append(ctx.storage.get("record"))
        self.seen.append(await ctx.atomically(self.step))
        self.seen.append(ctx.storage.get("record"))
        return Response()

    @operation("record", read=True)
    def read(self, ctx):
        return Response({"exists": ctx.storage.exists("record")})


@contextmanager
def mounted(engine):
    with client({"steps": engine}) as vault:
        assert is_done(vault.write("sys/mounts/m", {"type": "steps"}))
        yield vault


@pytest.mark.parametrize(
    "result",
    [None, False, InvalidRequest("returned"), Response({"a": 1}, login=Login("ada", "ada", TokenParameters()))],
)
def test_any_result_is_returned_unchanged_after_the_commit(result):
    engine = Steps(lambda: result)
    with mounted(engine) as vault:
        tokens = vault.keys("auth/token/accessors")

        assert vault.write("m/record") == Response()
        assert engine.seen == [None, result, b"1"]
        assert vault.keys("auth/token/accessors") == tokens


def test_a_step_that_raises_changes_nothing():
    def reject():
        raise InvalidRequest("raised")

    with mounted(Steps(reject)) as vault:
        assert rejection(vault.write("m/record")) == "InvalidRequest: raised"
        assert vault.data("m/record") == {"exists": False}
