"""Calls are repeated while a provider throttles or fails, never earlier than it asks for, and within limits."""

from unittest.mock import AsyncMock

import pytest

from conclave.sdk.connectors import retries
from conclave.sdk.connectors.deadlines import time_limit
from conclave.sdk.connectors.http_client import ConnectionLost, HttpClient, HttpSettings, NotSent, Reply
from conclave.sdk.connectors.retries import is_throttled, reset_after, retry_after, with_retries
from conclave.sdk.errors import Unavailable
from tests.support.fakes import on_loop, on_real_loop
from tests.support.outside import outside_server

DATE = "Sun, 09 Sep 2001 01:46:40 GMT"  # 1,000,000,000


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0.0)


@pytest.mark.parametrize(
    ("statuses", "options", "calls"),
    [
        ([200], {}, 1),
        ([403, 200], {}, 1),
        ([429, 503, 200], {}, 3),
        ([500] * 9, {}, retries.ATTEMPTS_MAX),
        ([429, 503, 200], {"when": is_throttled}, 2),
        ([429, 200], {"pause": lambda _: 60.0}, 1),
    ],
)
@on_loop
async def test_the_last_response_is_returned(statuses, options, calls):
    left = list(statuses)

    async def call():
        return Reply(left.pop(0), "", b"")

    reply = await with_retries(call, **options)

    assert (reply.status, left) == (statuses[calls - 1], statuses[calls:])


@pytest.mark.parametrize(
    ("errors", "options", "calls", "raised"),
    [
        ([ConnectionLost], {}, 1, ConnectionLost),
        ([ConnectionLost] * 9, {"is_idempotent": True, "attempts_max": retries.attempts_for(6)}, 7, ConnectionLost),
        ([NotSent], {"is_idempotent": True}, 1, NotSent),
        ([ConnectionLost, NotSent], {"is_idempotent": True}, 2, Unavailable),
    ],
)
@on_loop
async def test_only_an_idempotent_call_is_repeated_after_a_broken_connection(errors, options, calls, raised):
    call = AsyncMock(side_effect=errors)

    with pytest.raises(Unavailable) as caught:
        await with_retries(call, **options)

    assert (caught.type, call.await_count) == (raised, calls)


@on_loop
async def test_a_long_pause_is_kept_if_the_request_has_time_for_it(monkeypatch):
    monkeypatch.setattr("conclave.sdk.connectors.deadlines.Clock.sleep", sleep := AsyncMock())
    replies = [Reply(429, "", b"", {"retry-after": "60"}), Reply(200, "", b"")]

    async with time_limit(90):
        assert (await with_retries(AsyncMock(side_effect=replies))).is_success

    sleep.assert_awaited_once_with(60)


@on_loop
async def test_jitter_takes_up_to_half_of_a_pause(monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 1.0)
    monkeypatch.setattr("random.uniform", min)
    monkeypatch.setattr("conclave.sdk.connectors.deadlines.Clock.sleep", sleep := AsyncMock())

    await with_retries(AsyncMock(return_value=Reply(503, "", b"")), seconds_max=600)

    assert [each.args[0] for each in sleep.await_args_list] == [0.5, 1, 2]


@on_real_loop
async def test_a_provider_that_asks_for_a_long_pause_is_not_called_again():
    with outside_server(lambda _: (429, None, {"Retry-After": "60"})) as server:
        client = HttpClient(HttpSettings(server.address))
        reply = await with_retries(lambda: client.call("GET", "/"))
        await client.aclose()

    assert (reply.status, len(server.asked)) == (429, 1)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("7", 7), ("Sun, 09 Sep 2001 01:46:45 GMT", 5), ("", 0), ("-1", 0), ("nan", 0), ("1 Jan 99999999999 0:0", 0)],
)
def test_retry_after_is_a_number_or_a_date(text, seconds):
    assert retry_after(Reply(429, "", b"", {"retry-after": text, "date": DATE})) == seconds


def test_a_reset_is_measured_by_the_clock_of_the_provider():
    assert reset_after(Reply(429, "", b"", {"reset": "1000000003", "date": DATE}), "reset") == 3
