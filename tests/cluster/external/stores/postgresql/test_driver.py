"""The driver's calls, on a real server with its various defaults."""

import asyncio
import os

import asyncpg
import pytest

from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX, Change, StoreError, StoreMisconfigured
from tests.cluster.external.stores.postgresql.calls import (
    FIRST,
    SECOND,
    failure_of,
    in_real_time,
    opened,
    opened_as,
    until,
)
from tests.support.database_servers import PgBouncer, running
from tests.support.stores.postgresql import connection_url

pytestmark = pytest.mark.servers


@in_real_time
async def test_a_change_takes_effect_wholly_or_not_at_all(server, login):
    large = os.urandom(CHANGE_BYTES_MAX)
    async with opened_as(server, login) as store:
        assert await store.swap(Change("head", None, b"1", [("a/1", b"x"), ("a/2", b""), ("B", large)]))

        for old, new in [(None, b"2"), (None, None), (b"0", b"2"), (b"0", None)]:
            assert not await store.swap(Change("head", old, new, [("c", b"y")], ("a/", "a0")))
        assert await store.read("", "~", 9) == [("B", large), ("a/1", b"x"), ("a/2", b""), ("head", b"1")]
        assert await store.read("a/1", "head", 9) == [("a/1", b"x"), ("a/2", b"")]
        assert await store.read("a", "~", 1) == [("a/1", b"x")]

        assert await store.swap(Change("head", b"1", None, [("B", b"small")], ("a/", "a/2")))
        assert await store.swap(Change("head", None, None, [("c", b"y")]))
        assert await store.everything() == {"B": b"small", "a/2": b"", "c": b"y"}


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
@in_real_time
async def test_of_concurrent_changes_one_wins_and_none_fails(server, login, isolation):
    server.execute(f"ALTER ROLE {login[0]} SET default_transaction_isolation = '{isolation}'")
    async with opened_as(server, login) as store:
        old = None
        for turn in range(20):
            values = [f"{turn} {rival}".encode() for rival in range(3)]
            rivals = [store.swap(Change("head", old, value, [("log", value)])) for value in values]

            is_other_set, *wins = await asyncio.gather(store.swap(Change(f"node/{turn}", None, b"")), *rivals)

            assert (is_other_set, wins.count(True)) == (True, 1)
            old = values[wins.index(True)]
            assert await store.read("head", "m", 9) == [("head", old), ("log", old)]


@in_real_time
async def test_a_commit_is_synchronous_whatever_the_default_is(server, login):
    async with opened_as(server, login) as store:
        await store.everything()
        server.execute(
            "CREATE TABLE used (key text, setting text); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            "INSERT INTO used VALUES (new.key, current_setting('synchronous_commit')); RETURN NULL; END $$; "
            "CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON conclave_store INITIALLY DEFERRED "
            "FOR EACH ROW EXECUTE FUNCTION note()",
            login,
        )
        for default in ("off", "local", "remote_write", "remote_apply"):
            server.execute(f"ALTER ROLE {login[0]} SET synchronous_commit = {default}")
            await store.close()
            await store.swap(Change(default, None, b""))

    used = dict(line.split("|") for line in server.execute("TABLE used", login).split())
    assert used == {"off": "on", "local": "on", "remote_write": "on", "remote_apply": "remote_apply"}


@in_real_time
async def test_a_read_only_database_is_an_outage_that_ends_by_itself(server, login):
    async with opened_as(server, login) as store:
        await store.swap(FIRST)
        server.execute(f"ALTER ROLE {login[0]} SET default_transaction_read_only = on")
        await store.close()

        with pytest.raises(StoreError, match=r"^the database is read-only$") as caught:
            await store.swap(SECOND)

        assert not isinstance(caught.value, StoreMisconfigured)
        server.execute(f"ALTER ROLE {login[0]} RESET default_transaction_read_only")
        assert await store.swap(SECOND)


@in_real_time
async def test_a_connection_that_the_server_has_ended_is_replaced(server, login):
    async with opened_as(server, login) as store:
        await store.swap(FIRST)
        server.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{login[0]}'")
        await until(server, f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{login[0]}'", "0")

        assert await store.swap(SECOND)


@pytest.mark.parametrize(("limit", "kept"), [({"connections_max": 2}, "2"), ({"idle_connections_max": 1}, "1")])
@in_real_time
async def test_connections_are_limited(server, login, limit, kept):
    async with opened_as(server, login, **limit) as store:
        await asyncio.gather(*(store.everything() for _ in range(4)))

        await until(server, f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{login[0]}'", kept)


@in_real_time
async def test_a_call_is_one_round_trip(server, login):
    requests, relays = [], []

    async def carry(reader, writer, seen):
        while data := await reader.read(1 << 16):
            seen.append(data)
            writer.write(data)
        writer.close()

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(carry(reader, to_server, requests), carry(from_server, writer, []))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as listener:
        async with opened(connection_url(listener.sockets[0].getsockname()[1], login=login)) as store:
            await store.swap(FIRST)
            await store.swap(SECOND)
            await store.everything()
            before = len(requests)

            await store.swap(Change("head", b"2", b"3"))
            await store.everything()

            sent = b"".join(requests[before:])
        await asyncio.gather(*relays)
    flush, sync = b"H\0\0\0\4", b"S\0\0\0\4"  # The server responds only after one of these.
    assert (sent.count(flush), sent.count(sync)) == (0, 2)


@in_real_time
async def test_clients_of_a_pooler_share_one_connection_and_leave_nothing_in_it(server, login):
    server.execute(f"ALTER ROLE {login[0]} SET synchronous_commit = off")
    with running(PgBouncer(server, login)) as pooler:
        async with opened_as(pooler, login) as one, opened_as(pooler, login) as other:
            for turn in range(10):
                changes = (store.swap(Change(f"{turn}", None, b"", [("last", b"%d" % turn)])) for store in (one, other))
                assert sorted(await asyncio.gather(*changes)) == [False, True]
                assert (await other.everything())["last"] == b"%d" % turn

        client = await asyncpg.connect(connection_url(pooler.port, login=login), statement_cache_size=0)
        left = await client.fetch(
            "SELECT current_setting('synchronous_commit'), current_setting('lock_timeout'), count(*) "
            "FROM pg_prepared_statements"
        )
        await client.close()
        wrong = await failure_of(connection_url(pooler.port, login=(login[0], "hunter2")))

    assert tuple(left[0]) == ("off", "0", 0)
    assert (type(wrong), str(wrong)) == (StoreMisconfigured, "the user or the password is wrong")
