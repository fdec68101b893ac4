"""Every question gets exactly one reply."""

import asyncio

from hypothesis import given
from hypothesis.strategies import integers, lists

from conclave.core.request import outcomes
from conclave.sdk.errors import InternalError
from conclave.workers.ipc.channel import GONE
from conclave.workers.ipc.messages import DONE, REDO, Drop, Poll, Pull, Reply, Verdict
from tests.support.fakes import on_loop
from tests.workers.channels import channel_to, settle


def zeros(message, reply):
    reply(Reply(Verdict.DONE, bytes(message.stream)))


def fail(*_arguments):
    raise ValueError("a detail")


@given(sizes=lists(integers(0, 300), min_size=1, max_size=6), piece_bytes=integers(1, 50))
@on_loop
async def test_the_questions_of_a_turn_share_a_frame_that_may_arrive_in_pieces(sizes, piece_bytes):
    channel = channel_to({Pull: zeros}, piece_bytes)

    replies = await asyncio.gather(*[channel.call(Pull(size)) for size in sizes])

    assert [len(reply.data) for reply in replies] == sizes
    assert channel._transport.writes == 1


@on_loop
async def test_frames_that_arrive_together_are_handled_in_order():
    told, frames = [], []
    channel = channel_to({Drop: lambda message, _: told.append(message.stream)})
    channel._transport.write = frames.append
    for number in range(3):
        channel.tell(Drop(number))
        await settle()

    channel._transport.to.data_received(b"".join(frames))

    assert told == [0, 1, 2]


@on_loop
async def test_replies_may_come_in_any_order():
    waiting = []
    channel = channel_to({Poll: lambda _, reply: waiting.append(reply)})
    first, second = channel.call(Poll()), channel.call(Poll())
    await settle()

    waiting[1](REDO)
    waiting[0](DONE)

    assert (await first, await second) == (DONE, REDO)


@on_loop
async def test_a_handler_that_fails_after_its_reply_causes_no_second_one():
    replies = []

    channel_to({Poll: lambda _, reply: fail(reply(DONE))}).request(Poll(), replies.append)
    await settle()

    assert replies == [DONE]


@on_loop
async def test_a_failing_handler_rejects_only_its_own_question():
    channel = channel_to({Poll: fail, Pull: zeros})

    failed, other = await asyncio.gather(channel.call(Poll()), channel.call(Pull(0)))

    assert isinstance(outcomes.decode(failed.data), InternalError)
    assert b"a detail" not in failed.data
    assert other == DONE


@on_loop
async def test_the_reply_to_a_cancelled_call_is_ignored(caplog):
    channel = channel_to({Pull: zeros})

    channel.call(Pull(1)).cancel()

    assert await channel.call(Pull(0)) == DONE
    assert not caplog.records


@on_loop
async def test_a_lost_connection_ends_open_and_later_questions_even_if_a_callback_fails():
    channel = channel_to({Poll: lambda *_: None})
    channel.request(Poll(), fail)
    waiting = channel.call(Poll())

    channel.connection_lost(None)

    assert await waiting == await channel.call(Poll()) == GONE
