"""RPCs between nodes: served at most once; without a response, the outcome is unknown."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from conclave.cluster.errors import NotLeader, Unreachable
from conclave.cluster.transport.frames import Forward, ForwardReply, Frame, Outcome, Service
from conclave.cluster.transport.rpc import Rpcs
from conclave.core.node.uploads import END_SECONDS_MAX
from tests.support.loops import run_on_loop

LEADER, OTHER = 1, 2


class Wire:
    """Takes what is sent; the test answers."""

    def __init__(self, *, is_connected: bool = True) -> None:
        self.sent: list[Forward] = []
        self.is_connected = is_connected
        self.rpcs = Rpcs(self.send, first_id=100)

    def send(self, peer: int, frame: Frame) -> bool:
        del peer
        assert isinstance(frame, Forward)
        self.sent.append(frame)
        return self.is_connected

    async def ask(self, event: Callable[[int], object], *, timeout_seconds: float = 10.0) -> bytes:
        """Ask the leader; once the question has left, let `event` happen with its number."""
        asking = asyncio.ensure_future(
            self.rpcs.call(LEADER, 3, Service.APPLICATION, b"q", timeout_seconds=timeout_seconds)
        )
        asyncio.get_running_loop().call_soon(lambda: event(self.sent[0].request_id))
        return await asking


def ask(event: Callable[[Rpcs, int], object], *, timeout_seconds: float = 10.0) -> bytes:
    async def scenario() -> bytes:
        wire = Wire()
        return await wire.ask(lambda number: event(wire.rpcs, number), timeout_seconds=timeout_seconds)

    return run_on_loop(scenario())


def test_a_response_reaches_whoever_asked() -> None:
    assert ask(lambda rpcs, number: rpcs.response_received(LEADER, ForwardReply(number, Outcome.OK, b"a"))) == b"a"


def test_a_node_that_does_not_lead_says_so() -> None:
    with pytest.raises(NotLeader):
        ask(lambda rpcs, number: rpcs.response_received(LEADER, ForwardReply(number, Outcome.NOT_LEADER)))


def test_a_failed_answer_leaves_the_outcome_unknown() -> None:
    with pytest.raises(Unreachable):
        ask(lambda rpcs, number: rpcs.response_received(LEADER, ForwardReply(number, Outcome.FAILED)))


def test_a_broken_connection_leaves_the_outcome_unknown() -> None:
    with pytest.raises(Unreachable, match="connection"):
        ask(lambda rpcs, _: rpcs.broken(LEADER))


def test_a_new_leader_leaves_the_outcome_unknown() -> None:
    with pytest.raises(Unreachable, match="another node has become"):
        ask(lambda rpcs, _: rpcs.superseded(OTHER))


def test_a_long_request_still_gets_a_response_that_follows_an_election() -> None:
    def elect_and_respond(rpcs: Rpcs, number: int) -> None:
        rpcs.superseded(OTHER)
        rpcs.response_received(LEADER, ForwardReply(number, Outcome.OK, b"restored"))

    assert ask(elect_and_respond, timeout_seconds=END_SECONDS_MAX) == b"restored"


def test_no_response_in_time_leaves_the_outcome_unknown() -> None:
    with pytest.raises(Unreachable, match="in time"):
        ask(lambda *_: None, timeout_seconds=0.001)


def test_a_response_of_another_peer_counts_for_nothing() -> None:
    with pytest.raises(Unreachable, match="in time"):
        ask(
            lambda rpcs, number: rpcs.response_received(OTHER, ForwardReply(number, Outcome.OK, b"forged")),
            timeout_seconds=0.001,
        )


def test_what_could_not_be_sent_was_not_asked() -> None:
    async def scenario() -> None:
        wire = Wire(is_connected=False)
        await wire.rpcs.call(LEADER, 3, Service.APPLICATION, b"q", timeout_seconds=1.0)

    with pytest.raises(NotLeader):
        run_on_loop(scenario())


def served(response: Callable[[bytes], Awaitable[bytes]] | None) -> list[Frame]:
    async def scenario() -> list[Frame]:
        replies: list[Frame] = []

        def reply(frame: Frame) -> bool:
            replies.append(frame)
            return True

        rpcs = Rpcs(lambda *_: True, first_id=0)
        rpcs.serve(Forward(7, 3, Service.APPLICATION, b"q"), reply, response)
        await asyncio.gather(*rpcs._serving)
        return replies

    return run_on_loop(scenario())


async def echo(body: bytes) -> bytes:
    return b"re: " + body


async def fail(body: bytes) -> bytes:
    raise RuntimeError(body.decode())


def test_a_question_is_answered_by_its_handler() -> None:
    assert served(echo) == [ForwardReply(7, Outcome.OK, b"re: q")]


def test_a_handler_that_fails_is_an_unknown_outcome() -> None:
    assert served(fail) == [ForwardReply(7, Outcome.FAILED)]


def test_a_question_to_no_leader_is_not_looked_at() -> None:
    assert served(None) == [ForwardReply(7, Outcome.NOT_LEADER)]
