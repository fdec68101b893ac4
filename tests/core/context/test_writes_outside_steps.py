"""A coroutine's write through a context that is never committed fails, instead of being lost."""

import pytest
from msgspec import Struct

from conclave.core.context.request_context import WRITE_IN_READ, WRITE_OUTSIDE_STEP
from conclave.methods import REGISTRY as METHODS
from conclave.sdk import Engine, Login, Response, TokenParameters, operation
from tests.clients import auth_of, client, is_done, rejection

FAILURE = f"InternalError: {WRITE_OUTSIDE_STEP}"
CHANGES = {
    "put": lambda ctx: ctx.storage.put("new", b"1"),
    "delete": lambda ctx: ctx.storage.delete("old"),
    "schedule": lambda ctx: ctx.schedule("task", ctx.now_ns),
    "lease": lambda ctx: ctx.lease(Ticket()),
}


class Ticket(Struct):
    pass


async def nothing():
    pass


def put_new(ctx):
    ctx.storage.put("new", b"1")
    return Response()


class Careless(Engine):
    type = "careless"

    @operation("prepare", read=True, update=True)
    def prepare(self, ctx):
        ctx.storage.put("old", b"1")
        return Response({}, lease=ctx.lease(Ticket(), ttl_seconds=60))

    @operation("records", read=True)
    def records(self, ctx):
        return Response({"names": ctx.storage.list()})

    @operation("own/{change}", update=True)
    async def own(self, ctx, change):
        CHANGES[change](ctx)
        return Response()

    @operation("outer", update=True)
    async def outer(self, ctx):
        return lambda _step: put_new(ctx)

    @operation("kept", update=True)
    async def kept(self, ctx):
        steps = []
        await ctx.atomically(lambda step: steps.append(step) or Response())
        return put_new(steps[0])

    @operation("first", update=True)
    def first(self, ctx):
        async def later():
            return Response({"new": ctx.storage.get("new").decode()})

        put_new(ctx)
        return later()

    @operation("plan", update=True)
    def plan(self, ctx):
        ctx.schedule("task", ctx.now_ns + 10**9)
        return Response()

    @operation("login", update=True, authenticated=False)
    def login(self, ctx):
        del ctx
        return Response(login=Login("ada", "ada", TokenParameters()))

    async def end_lease(self, ctx, _lease):
        put_new(ctx)

    async def run_task(self, ctx, _task):
        put_new(ctx)

    async def extend_lease(self, ctx, lease):
        put_new(ctx)
        return ctx.renewed(lease)

    async def renewal(self, ctx, _token):
        put_new(ctx)
        return TokenParameters()


class Hasty(Careless):
    def end_lease(self, ctx, _lease):
        put_new(ctx)
        return nothing()


class Careful(Careless):
    async def extend_lease(self, ctx, lease):
        await ctx.atomically(put_new)
        return ctx.renewed(lease)

    async def renewal(self, ctx, _token):
        await ctx.atomically(put_new)
        return TokenParameters()


@pytest.fixture
def vault(monkeypatch):
    monkeypatch.setitem(METHODS, "careless", Careless)
    monkeypatch.setitem(METHODS, "careful", Careful)
    with client({"careless": Careless(), "hasty": Hasty(), "careful": Careful()}) as vault:
        yield vault


def prepared(vault, kind="careless"):
    assert is_done(vault.write("sys/mounts/m", {"type": kind}))
    return vault.write("m/prepare").lease.lease_id


@pytest.mark.parametrize("path", [*(f"own/{change}" for change in CHANGES), "outer", "kept"])
def test_a_request_that_writes_outside_a_step_fails_and_changes_nothing(vault, path, caplog):
    prepared(vault)

    assert rejection(vault.write(f"m/{path}")) == FAILURE
    assert vault.data("m/records") == {"names": ["old"]}
    assert __file__ in caplog.text


def test_a_read_that_writes_names_the_declaration_that_it_lacks(vault):
    prepared(vault)

    assert rejection(vault.read("m/prepare")) == f"InternalError: {WRITE_IN_READ}"


def test_an_ordinary_handler_may_write_before_it_returns_a_coroutine(vault):
    prepared(vault)

    assert vault.write("m/first").data == {"new": "1"}
    assert vault.data("m/records") == {"names": ["new", "old"]}


@pytest.mark.parametrize("kind", ["careless", "hasty"])
def test_a_lease_stays_if_its_end_writes_outside_a_step(vault, kind):
    lease_id = prepared(vault, kind)

    assert WRITE_OUTSIDE_STEP in rejection(vault.write("sys/leases/revoke", {"lease_id": lease_id}))
    assert vault.keys("sys/leases/lookup/m/prepare") == [lease_id.rpartition("/")[2]]
    assert vault.data("m/records") == {"names": ["old"]}


def test_a_task_that_writes_outside_a_step_fails_and_is_retried(vault, caplog):
    prepared(vault)
    vault.write("m/plan")

    vault.pass_time(2)
    vault.pass_time(2)

    assert [each.reason for each in caplog.records if each.levelname == "ERROR"] == [WRITE_OUTSIDE_STEP] * 2


def test_the_renewal_of_a_lease_writes_only_in_steps(vault):
    assert rejection(vault.write("sys/leases/renew", {"lease_id": prepared(vault)})) == FAILURE


def test_the_renewal_of_a_token_writes_only_in_steps(vault):
    vault.write("sys/auth/m", {"type": "careless"})
    token = auth_of(vault.write("auth/m/login", token="")).client_token

    assert rejection(vault.write("auth/token/renew-self", token=token)) == FAILURE


def test_renewals_can_write_in_steps(vault):
    vault.write("sys/auth/m", {"type": "careful"})
    token = auth_of(vault.write("auth/m/login", token="")).client_token

    auth_of(vault.write("auth/token/renew-self", token=token))
    vault.write("sys/leases/renew", {"lease_id": prepared(vault, "careful")})

    assert vault.data("auth/m/records") == {"names": ["new"]}
    assert vault.data("m/records") == {"names": ["new", "old"]}
