"""A stream arrives completely, or ends with an error."""

import asyncio

import pytest
from hypothesis import example, given
from hypothesis.strategies import binary, lists

from conclave.sdk.errors import InternalError, InvalidRequest, Unavailable
from conclave.workers.ipc.messages import Drop, Pull
from conclave.workers.ipc.streams import Offers, Pulled
from tests.support.fakes import on_loop
from tests.workers.channels import channel_to, settle


def connected():
    offers = Offers()
    return offers, channel_to(
        {
            Pull: lambda message, reply: offers.pull(message.stream, reply),
            Drop: lambda message, _: offers.drop(message.stream),
        }
    )


async def source(pieces, error=None):
    for piece in pieces:
        yield piece
    if error is not None:
        raise error


async def silent():
    yield await asyncio.Future()


async def collect(stream):
    return [piece async for piece in stream]


@given(streams=lists(lists(binary(max_size=20), max_size=4), max_size=3))
@example(streams=[[b"", b"after an empty piece"]])
@on_loop
async def test_concurrent_streams_arrive_unchanged(streams):
    offers, channel = connected()

    received = await asyncio.gather(*[collect(Pulled(channel, offers.add(source(each)))) for each in streams])

    assert received == streams


@on_loop
async def test_the_source_is_not_read_ahead():
    (offers, channel), pieces = connected(), iter([b"a", b"b"])

    assert await anext(aiter(Pulled(channel, offers.add(source(pieces))))) == b"a"
    await settle()

    assert list(pieces) == [b"b"]


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [(InvalidRequest("too large"), InvalidRequest, "too large"), (OSError("a path"), InternalError, "internal error")],
)
@on_loop
async def test_an_error_of_the_source_reaches_the_receiver(error, kind, text):
    offers, channel = connected()

    with pytest.raises(kind, match=text):
        await collect(Pulled(channel, offers.add(source([b"a"], error))))


@on_loop
async def test_a_dropped_stream_is_closed_once_and_cannot_be_pulled():
    (offers, channel), closed = connected(), []
    stream = Pulled(channel, offers.add(source([b"a"]), lambda: closed.append("closed")))

    stream.close()
    stream.close()

    with pytest.raises(Unavailable):
        await collect(stream)
    assert closed == ["closed"]


@pytest.mark.parametrize("end", [lambda offers, _: offers.close(), lambda _, channel: channel.connection_lost(None)])
@on_loop
async def test_an_interrupted_stream_does_not_look_complete(end):
    offers, channel = connected()
    receiving = asyncio.create_task(collect(Pulled(channel, offers.add(silent()))))
    await settle()

    end(offers, channel)

    with pytest.raises(Unavailable):
        await receiving
