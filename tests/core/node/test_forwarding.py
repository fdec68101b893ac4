"""Exactly once: what a standby sends to its leader happens once or not at all, whatever breaks in between."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from conclave.core.node.forwarding import (
    FORWARDED_BYTES_MAX,
    NO_LEADER,
    VERSION,
    LeaderReply,
    Reply,
    RpcKind,
    RpcRequest,
)
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pacing import SLICE_WRITES_MAX
from conclave.core.state.state_machine import SETTLE_SECONDS_MAX
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied, Redirected, TooLarge, Unavailable
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.sdk.fields.values import SENT_BYTES_MAX
from tests.clients import DEAD_TOKEN, rejection
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_standby, started_vault, until


class Pair:
    """A leader and a standby that apply the same log."""

    def __init__(self, leader: FakeVault, standby: FakeVault) -> None:
        self.leader = leader
        self.standby = standby

    def start(self, fields: Any = None) -> asyncio.Future[Outcome]:
        """Send a write to the standby."""
        body = {"data": {"v": 1}} if fields is None else fields
        return self.standby.start(request_for(Operation.UPDATE, "secret/data/a", body, token=self.leader.root))

    async def version(self) -> int:
        """Return how often the secret was written, by whoever leads."""
        outcome = await self.standby.read("secret/metadata/a", token=self.leader.root)
        return 0 if isinstance(outcome, NotFound) else int(data_of(outcome)["current_version"])

    def fail_over(self) -> None:
        """Let the standby lead instead; what the old leader held and nobody has is gone."""
        self.leader.replica.follow()
        self.leader.replica.waiting.clear()
        self.standby.replica.term = self.leader.replica.term
        self.standby.replica.index = self.standby.store.applied[0]
        self.standby.replica.lead()


@asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    async with started_vault() as leader, started_standby(leader) as standby:
        yield Pair(leader, standby)


async def ask(fake: FakeVault, kind: RpcKind, name: bytes, *, token: str = "") -> LeaderReply:
    """Put a question to a leader as a standby does."""
    request = (
        request_for(Operation.UPDATE, "secret/data/a", {"data": {}}, token=token) if kind is RpcKind.EXECUTE else None
    )
    body = msgspec.msgpack.encode(RpcRequest(VERSION, kind, name, request))
    return msgspec.msgpack.decode(await fake.vault.forwarder.serve(body, "n2"), type=LeaderReply)


@on_loop
async def test_what_fits_into_no_frame_is_not_sent() -> None:
    async with pair() as nodes:
        fields = {"data": {"v": "x" * FORWARDED_BYTES_MAX}}

        assert isinstance(await nodes.start(fields), TooLarge)
        assert nodes.leader.replica.asked == []


@pytest.mark.parametrize(
    ("path", "length", "reason"),
    [
        ("secret/data/a", SENT_BYTES_MAX, "value being too large"),
        ("cubbyhole/a", SENT_BYTES_MAX, "value being too large"),
        ("sys/policies/acl/a", FIELDS_BYTES_MAX, "at most 2 MiB"),
    ],
)
@on_loop
async def test_what_its_operation_never_takes_is_not_sent(path: str, length: int, reason: str) -> None:
    async with pair() as nodes:
        request = request_for(Operation.UPDATE, path, {"data": {"v": "x" * length}}, token=nodes.leader.root)

        assert reason in rejection(await nodes.standby.start(request))
        assert nodes.leader.replica.asked == []


@on_loop
async def test_who_has_no_token_does_not_learn_what_an_operation_takes() -> None:
    async with pair() as nodes:
        fields = {"data": {"v": "x" * SENT_BYTES_MAX}}

        outcome = await nodes.standby.start(request_for(Operation.UPDATE, "secret/data/a", fields, token="hvs.x"))

        assert rejection(outcome) == DEAD_TOKEN


@on_loop
async def test_a_write_at_a_standby_is_done_by_the_leader() -> None:
    async with pair() as nodes:
        assert data_of(await nodes.start())["version"] == 1
        assert await nodes.version() == 1


@on_loop
async def test_what_only_creates_is_left_to_the_leader_until_it_is_there() -> None:
    async with pair() as nodes:
        await nodes.leader.write("sys/mounts/transit", {"type": "transit"})
        plaintext = {"plaintext": "aGVsbG8="}

        for asked in (1, 1):  # the first makes the key; any node can encrypt with it then
            outcome = await nodes.standby.write("transit/encrypt/k", plaintext, token=nodes.leader.root)
            assert data_of(outcome)["ciphertext"].startswith("vault:v1:")
            assert len(nodes.leader.replica.asked) == asked

        opened = await nodes.leader.write("transit/decrypt/k", {"ciphertext": data_of(outcome)["ciphertext"]})
        assert data_of(opened) == plaintext


@on_loop
async def test_without_a_good_token_nobody_learns_what_is_there_to_be_created() -> None:
    async with pair() as nodes:
        await nodes.leader.write("sys/mounts/transit", {"type": "transit"})
        await nodes.leader.write("transit/keys/k")

        for token in ("", "hvs.bogus"):
            for name in ("k", "missing"):
                outcome = await nodes.standby.write(
                    f"transit/encrypt/{name}", {"plaintext": ""}, token=token, is_forwarding_rejected=True
                )
                assert isinstance(outcome, PermissionDenied)


@on_loop
async def test_a_rejection_comes_back_as_it_was() -> None:
    async with pair() as nodes:
        outcome = await nodes.start({"data": {}, "options": {"cas": 7}})

        assert not isinstance(outcome, Response)
        assert outcome.messages == ("check-and-set parameter did not match the current version",)


@on_loop
async def test_a_response_lost_after_the_commit_is_asked_for_and_the_write_not_repeated() -> None:
    async with pair() as nodes:
        nodes.leader.replica.loses_responses = True
        future = nodes.start()
        await until(lambda: nodes.leader.replica.index == nodes.standby.replica.index and not future.done())

        nodes.leader.replica.loses_responses = False

        assert data_of(await future)["version"] == 1
        assert await nodes.version() == 1


@on_loop
async def test_a_response_lost_with_its_leader_is_found_by_the_next_one() -> None:
    async with pair() as nodes:
        nodes.leader.replica.loses_responses = True
        before = nodes.leader.replica.index
        future = nodes.start()
        await until(lambda: nodes.standby.store.applied[0] > before)

        nodes.fail_over()

        assert data_of(await future)["version"] == 1
        assert await nodes.version() == 1


@on_loop
async def test_a_write_that_died_with_its_leader_is_sent_again() -> None:
    async with pair() as nodes:
        nodes.leader.replica.holds = True
        nodes.leader.replica.loses_responses = True
        future = nodes.start()
        await until(lambda: bool(nodes.leader.replica.waiting))

        nodes.fail_over()
        nodes.leader.replica.broken.set()

        assert data_of(await future)["version"] == 1
        assert await nodes.version() == 1


@on_loop
async def test_without_a_leader_a_request_is_held_and_then_rejected() -> None:
    async with pair() as nodes:
        nodes.leader.replica.follow()
        clock = iter(range(0, 1000, 5))
        nodes.standby.vault.forwarder._now = lambda: float(next(clock))

        outcome = await nodes.start()

        assert isinstance(outcome, Unavailable)
        assert outcome.messages == (NO_LEADER,)


@on_loop
async def test_a_request_held_while_there_is_no_leader_is_done_by_the_next_one() -> None:
    async with pair() as nodes:
        nodes.leader.replica.follow()
        future = nodes.start()
        await asyncio.sleep(0)

        nodes.leader.replica.lead()

        assert data_of(await future)["version"] == 1


@on_loop
async def test_a_node_that_comes_to_lead_does_what_it_held_itself() -> None:
    async with pair() as nodes:
        nodes.leader.replica.follow()
        future = nodes.start()
        await asyncio.sleep(0)

        nodes.fail_over()

        assert data_of(await future)["version"] == 1


@on_loop
async def test_what_a_leader_declared_not_happened_never_happens() -> None:
    async with pair() as nodes:
        name = b"n" * 16
        assert (await ask(nodes.leader, RpcKind.OUTCOME, name)).reply is Reply.NOT_HAPPENED

        late = await ask(nodes.leader, RpcKind.EXECUTE, name, token=nodes.leader.root)

        assert late.reply is Reply.NOT_HAPPENED
        assert await nodes.version() == 0


@on_loop
async def test_the_same_request_sent_twice_at_once_happens_once() -> None:
    async with pair() as nodes:
        name = b"n" * 16

        responses = await asyncio.gather(
            *(ask(nodes.leader, RpcKind.EXECUTE, name, token=nodes.leader.root) for _ in range(2))
        )

        assert [response.reply for response in responses] == [Reply.RESPONSE, Reply.RESPONSE]
        assert responses[0] == responses[1]
        assert await nodes.version() == 1


@on_loop
async def test_a_sealed_leader_says_that_nothing_happened() -> None:
    async with pair() as nodes:
        nodes.leader.vault.seal()

        response = await ask(nodes.leader, RpcKind.EXECUTE, b"n" * 16, token=nodes.leader.root)

        assert response.reply is Reply.NOT_HAPPENED


@on_loop
async def test_a_sealed_leader_does_not_know_what_its_predecessor_has_committed() -> None:
    async with pair() as nodes:
        name = b"n" * 16
        assert (await ask(nodes.leader, RpcKind.EXECUTE, name, token=nodes.leader.root)).reply is Reply.RESPONSE
        nodes.fail_over()
        nodes.standby.vault.seal()

        sealed = await ask(nodes.standby, RpcKind.OUTCOME, name)
        await nodes.standby.unseal()
        unsealed = await ask(nodes.standby, RpcKind.OUTCOME, name)

        assert (sealed.reply, unsealed.reply) == (Reply.UNKNOWN, Reply.RESPONSE)
        assert await nodes.version() == 1


@on_loop
async def test_an_outcome_that_does_not_open_is_unknown() -> None:
    async with pair() as nodes:
        name = b"n" * 16
        await ask(nodes.leader, RpcKind.EXECUTE, name, token=nodes.leader.root)
        index, sealed = nodes.leader.overlay._outcomes.get(name)  # type: ignore[misc]  # it is there
        nodes.leader.overlay._outcomes.add(index, name, bytes(len(sealed)), 0)

        response = await ask(nodes.leader, RpcKind.OUTCOME, name)

        assert response.reply is Reply.UNKNOWN


@on_loop
async def test_what_was_given_up_waiting_for_may_still_happen() -> None:
    async with pair() as nodes:
        name = b"n" * 16
        nodes.leader.replica.holds = True
        asking = asyncio.ensure_future(ask(nodes.leader, RpcKind.EXECUTE, name, token=nodes.leader.root))
        await until(lambda: bool(nodes.leader.replica.waiting))
        nodes.leader.clock.advance(SETTLE_SECONDS_MAX + 1)
        nodes.leader.store._expire_pending()
        assert (await asking).reply is Reply.UNKNOWN

        before = await ask(nodes.leader, RpcKind.OUTCOME, name)
        nodes.leader.replica.commit()
        after = await ask(nodes.leader, RpcKind.OUTCOME, name)

        assert (before.reply, after.reply) == (Reply.UNKNOWN, Reply.RESPONSE)


@on_loop
async def test_a_leader_that_does_not_remember_that_far_back_says_that_it_does_not_know() -> None:
    async with pair() as nodes:
        await nodes.start()
        await nodes.leader.store.flush()
        nodes.leader.store.state_replaced()

        response = await ask(nodes.leader, RpcKind.OUTCOME, b"n" * 16)

        assert response.reply is Reply.UNKNOWN


@on_loop
async def test_reads_at_a_standby_stay_there() -> None:
    async with pair() as nodes:
        await nodes.start()
        nodes.leader.vault.seal()

        assert data_of(await nodes.standby.read("secret/data/a", token=nodes.leader.root))["data"] == {"v": 1}


@on_loop
async def test_a_read_for_the_leader_goes_there() -> None:
    async with pair() as nodes:
        nodes.standby.replica.has_quorum = False

        outcome = await nodes.standby.read("sys/mounts", token=nodes.leader.root, is_for_leader=True)

        assert isinstance(outcome, Response)


@on_loop
async def test_a_burst_is_spread_over_iterations_and_its_rest_does_not_run_in_a_later_term() -> None:
    async with started_vault() as leader:
        names = [number.to_bytes(16, "big") for number in range(SLICE_WRITES_MAX + 1)]
        burst = asyncio.gather(*(ask(leader, RpcKind.EXECUTE, name) for name in names))
        await asyncio.sleep(0)

        leader.replica.follow()
        leader.replica.lead()

        assert [each.reply for each in await burst] == [Reply.RESPONSE] * SLICE_WRITES_MAX + [Reply.NOT_HAPPENED]


@on_loop
async def test_each_write_of_a_burst_happens_once() -> None:
    async with started_vault() as leader:
        names = [number.to_bytes(16, "big") for number in range(3 * SLICE_WRITES_MAX)]

        await asyncio.gather(*(ask(leader, RpcKind.EXECUTE, name, token=leader.root) for name in names * 2))

        assert data_of(await leader.read("secret/metadata/a"))["current_version"] == len(names)


@on_loop
async def test_a_write_that_waits_for_the_leader_is_redirected() -> None:
    async with pair() as nodes:
        nodes.leader.replica.handler = None
        response = nodes.start()
        await asyncio.sleep(0)

        nodes.standby.replica.redirect_address = "https://leader"

        assert isinstance(outcome := await response, Redirected)
        assert outcome.location == "https://leader/v1/secret/data/a"


@on_loop
async def test_a_write_with_an_unknown_outcome_is_never_redirected(monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair() as nodes:
        nodes.leader.replica.loses_responses = True
        response = nodes.start()
        await until(lambda: bool(nodes.leader.replica.asked))

        nodes.standby.replica.redirect_address = "https://leader"
        await until(lambda: len(nodes.leader.replica.asked) > 2)
        monkeypatch.setattr(nodes.standby.vault.forwarder, "_now", lambda: 1e18)

        assert "outcome of this request is unknown" in str(await response)
