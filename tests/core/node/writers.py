"""An engine that counts its committed writes, the ends of a proposal, and an audit log in memory."""

import asyncio
import inspect
import json
from contextlib import asynccontextmanager

from conclave.core.audit import broker
from conclave.core.audit.devices import DeviceFailed
from conclave.core.state.state_machine import SETTLE_SECONDS_MAX
from conclave.sdk.engine import Engine, Operation, Response, operation
from tests.support.fakes import data_of, request_for, started_standby, started_vault


def count(ctx):
    """Add one to the stored count, and return the result."""
    number = int(ctx.storage.get("count") or b"0") + 1
    ctx.storage.put("count", b"%d" % number)
    return Response({"count": number})


class Counter(Engine):
    """Each write returns `script(ctx)`, and adds its context to `calls`."""

    type = "counter"
    preparable = frozenset({"prepared"})
    costly = frozenset({"signed"})

    def __init__(self):
        self.script = count
        self.calls = []

    @operation("now", read=True, list=True, update=True, writes=True)
    @operation("applied", update=True, applies_locally=True)
    @operation("small", update=True, body_bytes_max=10)
    @operation("asked", update=True, calls_outside=True)
    def now(self, ctx):
        """Run it in an ordinary function."""
        self.calls.append(ctx)
        return self.script(ctx)

    @operation("prepared", update=True)
    def prepared(self, ctx):
        """Run it on any node."""
        return self.now(ctx)

    @operation("signed", update=True)
    def signed(self, ctx):
        """Run it as a costly write."""
        return self.now(ctx)

    @operation("later", update=True)
    async def later(self, ctx):
        """Run it in a coroutine."""
        result = self.now(ctx)
        return await result if inspect.isawaitable(result) else result

    @operation("step", update=True)
    async def step(self, ctx):
        """Run it in a coroutine's last step."""
        del ctx
        return self.now

    @operation("count", read=True)
    def read_count(self, ctx):
        """Return the count."""
        return Response({"count": int(ctx.storage.get("count") or b"0")})


@asynccontextmanager
async def started_leader(**engines):
    """Yield a vault with a `Counter` at `c/`, which is also its attribute `engine`."""
    engine = Counter()
    async with started_vault(engines={"counter": engine, **engines}) as fake:
        fake.engine = engine
        await fake.mount("c/", "counter")
        await idle()
        yield fake


@asynccontextmanager
async def started_pair():
    """Yield a leader and its standby, each with a `Counter` of its own."""
    engine = Counter()
    async with started_leader() as leader, started_standby(leader, engines={"counter": engine}) as standby:
        standby.engine = engine
        await idle()
        yield leader, standby


def request_to(fake, path, fields=None, kind=Operation.UPDATE, **more):
    """Return a request with the root token. A path without a slash is one of the counter."""
    return request_for(kind, path if "/" in path else f"c/{path}", fields, **{"token": fake.root} | more)


async def idle():
    """Wait until all that can happen has happened."""
    await asyncio.sleep(0.1)


async def only(outcomes):
    """Return the one outcome of a request."""
    await idle()
    (outcome,) = outcomes
    return outcome


async def stored(fake):
    """Return the committed count."""
    return data_of(await fake.read("c/count"))["count"]


def give_up(fake):
    """Let the time for the held proposals pass."""
    fake.clock.advance(SETTLE_SECONDS_MAX + 1)
    fake.store._expire_pending()


def lead_again(fake):
    """Lose the held entries with the term, and win a later one."""
    fake.replica.lose_leadership()
    fake.replica.holds = False
    fake.replica.lead()


class AuditLog:
    """The records of all nodes. Those of the type `rejected` fail."""

    def __init__(self, monkeypatch):
        self.records, self.rejected = [], ""
        monkeypatch.setattr(broker._Open, "take", self._take)

    async def enable(self, fake):
        data_of(await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": "discard"}}))
        self.records.clear()
        return self

    @property
    def types(self):
        return [each["type"] for each in self.records]

    def _take(self, lines, **_):
        records = [json.loads(each) for each in lines]
        if any(each["type"] == self.rejected for each in records):
            raise DeviceFailed("the disk is full")
        self.records += records
