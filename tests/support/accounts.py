"""An engine that manages accounts in an external system, and that system: slow, down, or losing its responses."""

import asyncio
import re
from collections.abc import Callable

from msgspec import Struct

from conclave.crypto.primitives import new_base62
from conclave.sdk.engine import Context, Engine, HeldLease, Lease, MountContext, Response, Step, operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable


class Outside:
    """The external system. It belongs to no node: all that reach it see the same accounts.

    Attributes:
        accounts: the end of each, by its name.
        is_down: whether nobody reaches it.
        rejects: names of operations that it rejects.
        loses_responses: whether it does what it is asked for, and nobody hears of it.
        calls: the names of what it has done.
        gates: what an operation waits for before it is done, by its name.
        reached: how often it was asked for an operation.
        has_turns: what everybody waits for before an order can be given.
        waiting: how many have.
        sessions: how many connections are open.
        at_once_max: how much it was asked for at once, at most.
    """

    def __init__(self) -> None:
        self.accounts: dict[str, int] = {}
        self.is_down = False
        self.rejects: set[str] = set()
        self.loses_responses = False
        self.calls: list[str] = []
        self.gates: dict[str, asyncio.Event] = {}
        self.reached: dict[str, int] = {}
        self.has_turns: asyncio.Event | None = None
        self.waiting = 0
        self.sessions = 0
        self.at_once = self.at_once_max = 0

    async def do(self, operation: str, work: Callable[[], object]) -> None:
        """Do something, in the way that a test wants it. What has arrived is carried out, also if nobody waits any more."""
        if self.has_turns is not None:
            self.waiting += 1
            await self.has_turns.wait()
        self.reached[operation] = self.reached.get(operation, 0) + 1
        order = asyncio.ensure_future(self._carry_out(operation, work))
        order.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.shield(order)

    async def _carry_out(self, operation: str, work: Callable[[], object]) -> None:
        self.at_once += 1
        self.at_once_max = max(self.at_once_max, self.at_once)
        try:
            await asyncio.sleep(0)
            if self.is_down:
                raise ConnectionRefusedError(111, "connection refused")
            if operation in self.gates:
                await self.gates[operation].wait()
            if operation in self.rejects:
                raise InvalidRequest(f"{operation}: syntax error")
            work()
            self.calls.append(operation)
            if self.loses_responses:
                raise Unavailable("the connection broke")
        finally:
            self.at_once -= 1


class Settings(Struct, frozen=True, array_like=True):
    """How the external system is reached."""

    address: str = "one"


class Session:
    """A connection to it."""

    def __init__(self, outside: Outside, settings: Settings) -> None:
        self.outside = outside
        self.settings = settings
        outside.sessions += 1

    async def aclose(self) -> None:
        self.outside.sessions -= 1


class Account(Struct, frozen=True, array_like=True):
    """What a lease stands for."""

    name: str


class Role(Struct, frozen=True, array_like=True):
    """What accounts are like."""

    ttl: int = 3600
    max_ttl: int = 0
    target: str = ""


class WriteRole(Struct):
    """The fields of a role."""

    ttl: int = 3600
    max_ttl: int = 0
    target: str = ""


class WriteSettings(Struct):
    """The fields of the configuration."""

    address: str = "one"


class Accounts(Engine):
    """Accounts in an external system."""

    type = "accounts"
    calls_outside = True

    def __init__(self, outside: Outside | None = None) -> None:
        self.outside = outside or Outside()

    def _session(self, ctx: MountContext) -> Session:
        settings = ctx.storage.get("config", Settings) or Settings()
        return ctx.resource("session", settings, lambda given: Session(self.outside, given))

    @operation("config", update=WriteSettings)
    def configure(self, ctx: Context, body: WriteSettings) -> Response:
        """Say how the external system is reached."""
        ctx.storage.put("config", Settings(body.address))
        return Response()

    @operation("roles/{role}", update=WriteRole)
    def write_role(self, ctx: Context, role: str, body: WriteRole) -> Response:
        """Set what accounts are like."""
        ctx.storage.put(f"role/{role}", Role(body.ttl, body.max_ttl, body.target))
        return Response()

    @operation("creds/{role}", read=True, writes=True)
    async def credentials(self, ctx: MountContext, role: str) -> Response:
        """Make an account that lives as long as its lease."""
        said = ctx.storage.get(f"role/{role}", Role)
        if said is None:
            raise InvalidRequest(f"unknown role: {role}")
        account = Account(f"v-{role}-{new_base62(ctx.random, 20)}")
        lease = await ctx.begin_lease(account, ttl_seconds=said.ttl, max_ttl_seconds=said.max_ttl, target=said.target)
        outside = self._session(ctx).outside
        await outside.do("create", lambda: outside.accounts.update({account.name: lease.expires_ns}))
        return Response({"username": account.name, "password": ctx.password()}, lease=lease)

    @operation("forgotten", update=True)
    async def forget(self, ctx: MountContext) -> Response:
        """Make an account, and say nothing of it."""
        lease = await ctx.begin_lease(Account("forgotten"))
        await self.outside.do("create", lambda: self.outside.accounts.update({"forgotten": lease.expires_ns}))
        return Response({"done": True})

    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step | None:
        outside, account = self._session(ctx).outside, lease.read(Account)
        await outside.do("delete", lambda: outside.accounts.pop(account.name, None))
        return None

    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        outside, account = self._session(ctx).outside, lease.read(Account)
        role = ctx.storage.get(f"role/{lease.id.split('/')[-2]}", Role)
        if role is None:
            raise InvalidRequest("the role is gone")
        renewed = ctx.renewed(lease, ttl_seconds=role.ttl, max_ttl_seconds=role.max_ttl)
        await outside.do("extend", lambda: outside.accounts.update({account.name: renewed.expires_ns}))
        return renewed

    @operation("notes/{name}", read=True)
    def read_note(self, ctx: Context, name: str) -> Response:
        """Return what a task has written."""
        note = ctx.storage.get(f"note/{name}")
        if note is None:
            raise NotFound
        return Response({"count": int(note)})

    @operation("notes/{name}", update=True)
    def plan_note(self, ctx: MountContext, name: str) -> Response:
        """Have a task count every ten seconds."""
        ctx.schedule(f"count/{name}", ctx.now_ns + 10 * 10**9)
        return Response()

    async def run_task(self, ctx: MountContext, task: str) -> Step | None:
        """Count outside, then here."""
        del ctx
        await self.outside.do("task", lambda: None)

        def keep(step: MountContext) -> Response:
            path = task.replace("count/", "note/")
            step.storage.put(path, str(int(step.storage.get(path) or b"0") + 1).encode())
            step.schedule(task, step.now_ns + 10 * 10**9)
            return Response()

        return keep


def forgotten(response):
    """Return how many leases a forced revocation reports as not revoked."""
    return sum(int(each) for each in re.findall(r"without being revoked: (\d+)", str(response.warnings)))
