"""Subscribers get each event once and in order, live or from a cursor, or learn why not."""

import asyncio
import json
from contextlib import aclosing

import msgspec
import pytest

from conclave.sdk.errors import Gone, InvalidRequest, TooManyRequests, Unavailable
from conclave.sdk.messages import Stream
from conclave.system.events import hub
from conclave.system.events.subscriber import Subscriber
from tests.support.fakes import data_of, on_loop, on_real_loop, started_standby, started_vault, until
from tests.support.subscriptions import ROUTE, Listener, new_token, put, request, rule, settle, subscribe
from tests.system.snapshot_files import restore, saved


@pytest.fixture
def quick_timers(monkeypatch):
    monkeypatch.setattr(hub, "TICK_SECONDS", 0.001)


@on_loop
async def test_a_subscriber_gets_its_cursor_and_then_the_later_events():
    async with started_vault() as fake:
        await put(fake, "before")
        response = await request(fake)
        listener = Listener(response)

        await put(fake, "b", "a")

    assert listener.frames[0] == (response.headers["X-Conclave-Cursor"], "checkpoint", "")
    assert listener.paths == ["secret/data/b", "secret/data/a"]
    event = listener.events[0]
    assert event["id"] == event["cursor"] == event["data"]["event"]["id"] == listener.frames[1].id
    assert (event["source"], event["data"]["event_type"]) == ("vault://test", "kv-v2/data-write")
    assert event["data"]["plugin_info"]["plugin"] == "kv"
    assert "hidden value" not in str(listener.frames)


@pytest.mark.parametrize(("gap_seconds", "expected"), [(290, ["missed", "next"]), (310, ["next"])])
@on_loop
async def test_an_operator_that_reconnects_gets_the_recent_events_since_its_login(gap_seconds, expected):
    async with started_vault() as fake:
        await subscribe(fake)
        await put(fake, "before-the-login")
        token = await new_token(fake, ROUTE + rule("secret/*") + rule("secret/data/hidden", capabilities=["deny"]))
        await put(fake, "missed", "hidden")
        fake.clock.advance(gap_seconds)

        operator, other = await subscribe(fake, token=token, is_operator=True), await subscribe(fake, token=token)
        await put(fake, "next")
        await until(lambda: "next" in operator.names)

    assert (operator.names, other.names) == (expected, ["next"])


@pytest.mark.parametrize(("is_operator", "path"), [(True, "secret/data/a"), (False, "secret/undelete/a")])
@on_loop
async def test_an_operator_finds_an_undeleted_secret_under_the_path_that_it_reads(is_operator, path):
    async with started_vault() as fake:
        await put(fake, "a")
        await fake.delete("secret/data/a")
        stream = Stream(is_websocket=True, is_operator=is_operator)
        response = await fake.read("sys/events/subscribe/kv*", stream=stream, query={"json": "true"})

        await fake.write("secret/undelete/a", {"versions": [1]})

        async with aclosing(aiter(response.download)) as pieces:
            (message,) = msgspec.msgpack.decode(await anext(pieces))
    assert json.loads(message)["data"]["event"]["metadata"]["path"] == path


@on_loop
async def test_the_first_subscriber_on_a_standby_starts_the_recording():
    async with started_vault() as leader, started_standby(leader) as standby:
        token = await new_token(leader, ROUTE + rule("secret/*"))
        listener = await subscribe(standby, token=token)

        await put(leader, "a")

        assert listener.names == ["a"]
        assert data_of(await leader.read("sys/events/config"))["recording"]


@on_loop
async def test_subscribers_catch_up_from_any_cursor_while_writes_go_on(monkeypatch):
    monkeypatch.setattr(hub, "PIECE_EVENTS", 3)
    names = [str(number) for number in range(40)]
    async with started_vault() as leader, started_standby(leader) as standby:
        first = await subscribe(leader)
        await put(leader, *names[:20])

        late = {at: await subscribe(standby, last_event_id=first.frames[at].id) for at in (0, 7, 8, 19, 20)}
        await put(leader, *names[20:30])
        await until(lambda: all(each.names[-1:] == ["29"] for each in late.values()))
        await put(leader, *names[30:])
        await until(lambda: all(each.names[-1:] == ["39"] for each in late.values()))

    assert {at: each.names for at, each in late.items()} == {at: names[at:] for at in late}


@on_loop
async def test_a_reader_that_lags_too_far_loses_nothing(monkeypatch):
    monkeypatch.setattr(hub, "UNREAD_ROWS_MAX", 2)
    async with started_vault() as fake:
        listener = await subscribe(fake)

        await asyncio.gather(*(fake.write(f"secret/data/{name}", {"data": {}}) for name in "abcdefg"))
        await put(fake, "h")
        await until(lambda: "h" in listener.names)

    assert listener.names == list("abcdefgh")


@pytest.mark.usefixtures("quick_timers")
@on_loop
async def test_checkpoints_move_a_quiet_subscribers_cursor():
    async with started_vault() as fake:
        busy, quiet = await subscribe(fake), await subscribe(fake, paths=["secret/data/other"])

        await put(fake, "a")

        await until(lambda: quiet.cursor == busy.events[0]["id"])
        assert quiet.events == []


@on_loop
async def test_a_trimmed_cursor_is_too_old():
    async with started_vault() as fake:
        listener = await subscribe(fake)
        await put(fake, "a", "b")
        fake.clock.advance(3700)
        await fake.vault.event_demand.renew()
        while await fake.clean_up():
            pass

        assert isinstance(await request(fake, query={"cursor": listener.frames[0].id}), Gone)
        await subscribe(fake, query={"cursor": listener.frames[0].id}, last_event_id=listener.cursor)


@on_loop
async def test_a_restore_ends_the_streams_as_too_old():
    async with started_vault() as fake:
        listener = await subscribe(fake)
        content = await saved(fake)
        await put(fake, "a")

        await restore(fake, content)

        assert await listener.end() == 410
        later = await subscribe(fake)
        await put(fake, "b")
        assert later.names == ["b"]


@on_loop
async def test_a_slow_subscriber_is_ended_and_delays_nobody(monkeypatch):
    monkeypatch.setattr(hub, "WAITING_MAX", 3)
    monkeypatch.setattr(hub, "PIECE_EVENTS", 2)
    async with started_vault() as fake:
        unread, quick = await request(fake), await subscribe(fake)

        for name in "abcde":
            await put(fake, name)

        slow = Listener(unread)
        assert (await slow.end(), quick.names) == (429, list("abcde"))
        resumed = await subscribe(fake, last_event_id=slow.cursor)
        await until(lambda: resumed.names == list("abcde"))
        assert fake.pipeline.metrics.event_streams_ended.values == {("too_slow",): 1}


@on_loop
async def test_a_sealed_node_ends_its_streams():
    async with started_vault() as fake:
        listener = await subscribe(fake)

        fake.vault.seal()

        assert await listener.end() == 503


@pytest.mark.usefixtures("quick_timers")
@on_loop
async def test_a_node_that_is_cut_off_ends_its_streams_and_claims_no_expiry():
    async with started_vault() as leader, started_standby(leader) as standby:
        listener = await subscribe(standby)

        standby.replica.has_quorum = False

        assert await listener.end() == 503
        assert isinstance(await request(standby, last_event_id="7" + "0" * 15 + "-1"), Unavailable)


@on_loop
async def test_subscribers_of_other_paths_are_not_looked_at(monkeypatch):
    async with started_vault() as fake:
        for number in range(3):
            await subscribe(fake, paths=[f"secret/data/team{number}/*"])
            await subscribe(fake, token=await new_token(fake, ROUTE + rule(f"secret/+/t{number}/*"), f"p{number}"))
        await subscribe(fake, "lease/*")
        asked = []
        monkeypatch.setattr(Subscriber, "wants", lambda *arguments: asked.append(arguments))
        monkeypatch.setattr(hub.Checker, "check", lambda *arguments: asked.append(arguments))

        await put(fake, "team/a", "t7/a")
        await fake.write("auth/token/create")
        await fake.write("identity/entity", {"name": "other"})
        await settle()

        assert asked == []


@on_loop
async def test_nothing_runs_after_the_last_subscriber():
    async with started_vault() as fake:
        await settle()
        before = asyncio.all_tasks()
        listener = await subscribe(fake)

        listener.download.close()
        await settle()

        assert asyncio.all_tasks() <= before
        assert fake.pipeline.metrics.event_subscribers.value == 0


@on_loop
async def test_the_number_of_subscribers_is_limited(monkeypatch):
    monkeypatch.setattr(hub, "SUBSCRIBERS_MAX", 1)
    async with started_vault() as fake:
        await subscribe(fake)

        assert isinstance(await request(fake), TooManyRequests)


@on_loop
async def test_invalid_requests_are_rejected():
    async with started_vault() as fake:
        outcomes = [
            await fake.read("sys/events/subscribe/kv*"),
            await request(fake, wrap_ttl_seconds=60),
            await request(fake, last_event_id="17"),
            await request(fake, paths=[""]),
            await request(fake, "*/"),
            await request(fake, query={"paths": "secret/*"}),
            await request(fake, query={"filter": "path =="}),
            await request(fake, query={"json": "perhaps"}),
            await fake.write("sys/events/config", {"retention": 0}),
        ]

        assert [type(each) for each in outcomes] == [InvalidRequest] * len(outcomes)
        assert not data_of(await fake.read("sys/events/config"))["recording"]


@on_loop
async def test_omitted_settings_stay():
    async with started_vault() as fake:
        await fake.write("sys/events/config", {"retention": "2h"})
        await fake.write("sys/events/config", {"max_bytes": 1 << 20})

        settings = data_of(await fake.read("sys/events/config"))

    assert settings == {"max_bytes": 1 << 20, "recording": False, "retention": 7200}


@pytest.mark.parametrize("uses", [0, 3])
@on_real_loop
async def test_a_subscription_is_audited_once(tmp_path, uses):
    log = tmp_path / "audit.log"
    async with started_vault() as fake:
        token = await new_token(fake, ROUTE, num_uses=uses)
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})

        await subscribe(fake, token=token)
        await put(fake, "a")

    records = [json.loads(line) for line in log.read_text().splitlines()]
    assert [each["type"] for each in records if "events" in each["request"].get("path", "")] == ["request", "response"]


@on_loop
async def test_a_directory_that_nobody_wanted_reaches_a_later_subscriber():
    async with started_vault() as fake:
        first = await subscribe(fake, token=await new_token(fake, ROUTE + rule("secret/data/app/*")))
        await put(fake, "other/a")
        await put(fake, "other/b")

        second = await subscribe(fake, token=await new_token(fake, ROUTE + rule("secret/data/other/c"), name="second"))
        for name in ("other/a", "other/c", "app/d"):
            await put(fake, name)

        assert (first.paths, second.paths) == (["secret/data/app/d"], ["secret/data/other/c"])


@on_loop
async def test_changes_of_versions_show_vaults_path_and_are_selected_by_their_data_path():
    async with started_vault() as fake:
        await fake.write("sys/mounts/data/kv", {"type": "kv-v2"})
        await put(fake, "data/a", mount="data/kv")
        token = await new_token(fake, ROUTE + rule("data/kv/data/*"))
        listener = await subscribe(fake, token=token, paths=["data/kv/data/data/a"])

        await fake.delete("data/kv/data/data/a")
        for route in ("undelete", "delete", "destroy"):
            await fake.write(f"data/kv/{route}/data/a", {"versions": [1]})
        await fake.delete("data/kv/metadata/data/a")
        await settle()

    routes = ["data", "undelete", "delete", "destroy", "metadata"]
    assert listener.paths == [f"data/kv/{route}/data/a" for route in routes]
    assert {each["data"]["event"]["metadata"]["data_path"] for each in listener.events} == {"data/kv/data/data/a"}
