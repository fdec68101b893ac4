"""A request that changes state in several steps, through a standby: what its client hears, wherever the leader dies."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import Executor, Future
from contextlib import asynccontextmanager
from typing import Any

import bcrypt
import msgspec
import pytest

from conclave.core.context.request_context import RequestContext
from conclave.core.node.execution import RESPONSE_LOST
from conclave.core.node.forwarding import VERSION, LeaderReply, Reply, RpcKind, RpcRequest
from conclave.core.request import outcomes
from conclave.core.request.outcomes import LOST_IN_THE_MIDST, Outcome
from conclave.core.request.wrapping import is_wrappable
from conclave.core.state.state_machine import SETTLE_SECONDS_MAX
from conclave.crypto.primitives import PASSWORD_COST_MIN
from conclave.sdk.engine import Context, Engine, Operation, Request, Response, Step, operation
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.storage.state.writeset import ENTRY_BYTES_MAX
from tests.clients import auth_of, rejection
from tests.core.node.test_forwarding import Pair, ask
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_standby, started_vault, until

NAME = b"n" * 16


class AtOnce(Executor):
    """Does arithmetic without a thread, so that each run takes the same turns of the loop."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_result(fn(*args, **kwargs))
        return future


class Users(Engine):
    """Makes users outside of the vault: notes what it is about to do, does it, and keeps what came of it."""

    type = "users"

    def __init__(self, stops_at: str = "") -> None:
        self.outside: list[str] = []
        self.stops_at = stops_at  # where the next creation waits for `may_go_on`
        self.is_waiting = False
        self.may_go_on = asyncio.Event()

    async def _reach(self, place: str) -> None:
        if place == self.stops_at:
            self.is_waiting = True
            await self.may_go_on.wait()

    async def _create(self, ctx: Context) -> Step:
        name = f"user-{len(self.outside)}"
        await self._reach("the beginning")
        await ctx.atomically(lambda step: _noted(step, f"intent/{name}"))
        await self._reach("the intent")
        self.outside.append(name)
        await self._reach("the work outside")

        def keep(step: Context) -> Response:
            step.storage.delete(f"intent/{name}")
            step.storage.put(f"user/{name}", b"")
            return Response({"password": f"secret of {name}"})

        return keep

    @operation("creds", read=True, writes=True)
    async def create(self, ctx: Context) -> Step:
        """Create a user, as the contract describes it."""
        return await self._create(ctx)

    @operation("hasty", read=True, writes=True)
    async def create_hastily(self, ctx: Context) -> Response:
        """Create a user, and run the last step like the others."""
        return await ctx.atomically(await self._create(ctx))

    @operation("refused", update=True)
    async def reject(self, ctx: Context) -> Response:
        """Note an intent, and find out that nothing can come of it."""
        await ctx.atomically(lambda step: _noted(step, "intent/x"))
        raise InvalidRequest("the database rejects")

    @operation("concluded", update=True)
    async def create_and_conclude(self, ctx: RequestContext) -> Response:
        """Create a user, and do something behind the last step."""
        response = await ctx.conclude(await self._create(ctx))
        self.outside.append("told")
        return response

    @operation("count", update=True)
    def count(self, ctx: Context) -> Response:
        """Do something that no record tells of."""
        del ctx
        self.outside.append("counted")
        return Response({"count": len(self.outside)})

    @operation("long", update=True)
    def respond_to_at_length(self, ctx: Context) -> Response:
        """Change something, and say more of it than an entry holds."""
        ctx.storage.put("user/long", b"")
        return Response({"text": "x" * ENTRY_BYTES_MAX})

    @operation("kept", list=True)
    def kept(self, ctx: Context) -> Response:
        """List the users."""
        return Response({"keys": ctx.storage.list("user")})


def _noted(ctx: Context, path: str) -> Response:
    ctx.storage.put(path, b"")
    return Response({"step": "noted"})


@asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    async with (
        started_vault(engines={"users": Users()}) as leader,
        started_standby(leader, engines={"users": Users()}) as standby,
    ):
        await leader.mount("users/", "users")
        await leader.mount("transit/", "transit")
        await leader.write("sys/auth/userpass", {"type": "userpass"})
        cheap_hash = bcrypt.hashpw(b"pw", bcrypt.gensalt(PASSWORD_COST_MIN)).decode()
        await leader.write("auth/userpass/users/bob", {"password_hash": cheap_hash})
        for each in (leader, standby):
            each.vault.threads._executor = AtOnce()
        yield Pair(leader, standby)


async def outcome_of(nodes: Pair, request: Request, *, commits: int) -> Outcome:
    """Send a request to the standby; its leader dies after so many of its entries are committed, and never answers."""
    leader = nodes.leader.replica
    leader.holds, leader.loses_responses, leader.asked = True, True, []
    future = nodes.standby.start(request)
    for _ in range(commits):
        await until(lambda: bool(leader.waiting) or any(each.done() for each in leader.asked))
        leader.commit(1)
    await until(lambda: bool(leader.waiting) or any(each.done() for each in leader.asked))
    nodes.fail_over()
    leader.broken.set()
    return await future


def recorded(fake: FakeVault) -> list[Outcome]:
    """Return every outcome that the log holds for nodes that may ask."""
    keys = fake.vault.keys
    assert keys is not None
    opened = [keys.decrypt_outcome(name, sealed, 0) for name, (_, sealed) in fake.overlay._outcomes._responses.items()]
    return [outcomes.decode(each) for each in opened if each is not None]


def users_of(fake: FakeVault) -> Users:
    engine = fake.pipeline.engines["users"]
    assert isinstance(engine, Users)
    return engine


async def execute(leader: FakeVault, path: str) -> LeaderReply:
    """Have a leader carry out a read that writes, as a standby does."""
    request = request_for(Operation.READ, path, token=leader.root)
    body = msgspec.msgpack.encode(RpcRequest(VERSION, RpcKind.EXECUTE, NAME, request))
    return msgspec.msgpack.decode(await leader.vault.forwarder.serve(body, "n2"), type=LeaderReply)


REQUESTS: dict[str, Callable[[], dict[str, Any]]] = {
    "a secret": lambda: {"operation": Operation.UPDATE, "path": "secret/data/a", "fields": {"data": {"v": 1}}},
    "a login": lambda: {"operation": Operation.UPDATE, "path": "auth/userpass/login/bob", "fields": {"password": "pw"}},
    "a key": lambda: {"operation": Operation.UPDATE, "path": "transit/keys/k", "fields": {}},
    "credentials": lambda: {"operation": Operation.READ, "path": "users/creds"},
    "credentials, hastily": lambda: {"operation": Operation.READ, "path": "users/hasty"},
    "credentials, concluded": lambda: {"operation": Operation.UPDATE, "path": "users/concluded"},
}
TOLD: dict[str, Sequence[str]] = {
    "a secret": ["version"],
    "a login": ["client_token"],
    "a key": ["latest_version"],
    "credentials": ["password"],
    "credentials, hastily": ["password"],
    "credentials, concluded": ["password"],
}


@pytest.mark.parametrize("commits", range(4))
@pytest.mark.parametrize("wrap_ttl_seconds", [0, 60])
@pytest.mark.parametrize("kind", REQUESTS)
@on_loop
async def test_wherever_the_leader_dies_the_client_hears_the_whole_response_or_that_it_was_lost(
    kind: str, wrap_ttl_seconds: int, commits: int
) -> None:
    async with pair() as nodes:
        request = request_for(**REQUESTS[kind](), token=nodes.leader.root, wrap_ttl_seconds=wrap_ttl_seconds)

        outcome = await outcome_of(nodes, request, commits=commits)

        if wrap_ttl_seconds:
            assert not any(is_wrappable(each) for each in recorded(nodes.standby) if isinstance(each, Response))
            if isinstance(outcome, Response):
                assert not is_wrappable(outcome)
                assert outcome.wrap_info is not None
                outcome = await nodes.standby.write("sys/wrapping/unwrap", token=outcome.wrap_info.token)
        if isinstance(outcome, Response):
            told = data_of(outcome) or {"client_token": auth_of(outcome).client_token}
            assert set(TOLD[kind]) <= set(told)
        else:
            assert outcome.messages == (LOST_IN_THE_MIDST,)


@pytest.mark.parametrize(
    ("path", "commits", "is_told"),
    [
        ("creds", 0, True),
        ("creds", 1, False),
        ("creds", 2, True),
        ("hasty", 0, True),
        ("hasty", 2, False),
        ("concluded", 2, True),
    ],
)
@on_loop
async def test_a_response_is_lost_only_if_the_leader_died_between_steps(path: str, commits: int, is_told: bool) -> None:
    async with pair() as nodes:
        kind = Operation.UPDATE if path == "concluded" else Operation.READ
        request = request_for(kind, f"users/{path}", token=nodes.leader.root)

        outcome = await outcome_of(nodes, request, commits=commits)

        assert isinstance(outcome, Response if is_told else Unavailable)
        kept = data_of(await nodes.standby.list("users/kept"))["keys"]
        assert len(kept) == (1 if commits != 1 else 0)


@on_loop
async def test_the_last_use_of_a_token_is_not_taken_twice_when_its_leader_dies() -> None:
    async with pair() as nodes:
        made = await nodes.leader.write("auth/token/create", {"policies": ["root"], "num_uses": 1})
        request = request_for(Operation.READ, "users/creds", token=auth_of(made).client_token)

        outcome = await outcome_of(nodes, request, commits=1)

        assert rejection(outcome) == f"Unavailable: {LOST_IN_THE_MIDST}"


@on_loop
async def test_a_rejection_after_a_step_reaches_the_client_although_its_connection_broke() -> None:
    async with pair() as nodes:
        leader = nodes.leader.replica
        leader.loses_responses = True
        future = nodes.standby.start(request_for(Operation.UPDATE, "users/refused", token=nodes.leader.root))
        await until(lambda: any(each.done() for each in leader.asked))

        leader.loses_responses = False

        assert rejection(await future) == "InvalidRequest: the database rejects"


@on_loop
async def test_what_changes_no_record_is_not_done_twice_when_its_response_is_lost() -> None:
    async with pair() as nodes:
        leader = nodes.leader.replica
        leader.loses_responses = True
        future = nodes.standby.start(request_for(Operation.UPDATE, "users/count", token=nodes.leader.root))
        await until(lambda: any(each.done() for each in leader.asked))

        leader.loses_responses = False

        assert data_of(await future) == {"count": 1}


@on_loop
async def test_a_request_that_waited_while_another_node_led_does_not_go_on() -> None:
    async with pair() as nodes:
        engine = users_of(nodes.leader)
        engine.stops_at = "the beginning"
        asking = asyncio.ensure_future(execute(nodes.leader, "users/creds"))
        await until(lambda: engine.is_waiting)

        nodes.leader.replica.follow()
        nodes.leader.replica.lead()
        engine.may_go_on.set()

        assert (await asking).reply is Reply.NOT_HAPPENED
        assert data_of(await nodes.leader.list("users/kept")) == {"keys": []}


@on_loop
async def test_a_step_of_which_nothing_is_heard_may_still_happen() -> None:
    async with pair() as nodes:
        nodes.leader.replica.holds = True
        asking = asyncio.ensure_future(execute(nodes.leader, "users/creds"))
        await until(lambda: bool(nodes.leader.replica.waiting))
        nodes.leader.clock.advance(SETTLE_SECONDS_MAX + 1)
        nodes.leader.store._expire_pending()
        assert (await asking).reply is Reply.UNKNOWN

        response = await ask(nodes.leader, RpcKind.OUTCOME, NAME)

        assert response.reply is Reply.UNKNOWN


@on_loop
async def test_a_response_too_long_for_the_log_does_not_keep_its_request_from_happening() -> None:
    async with pair() as nodes:
        request = request_for(Operation.UPDATE, "users/long", token=nodes.leader.root)
        answered = await nodes.standby.start(request)
        assert len(data_of(answered)["text"]) == ENTRY_BYTES_MAX

        recalled = await outcome_of(nodes, request, commits=1)

        assert rejection(recalled) == f"Unavailable: {RESPONSE_LOST}"
