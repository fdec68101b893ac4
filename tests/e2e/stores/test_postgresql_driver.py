"""The driver for PostgreSQL on servers with TLS, standbys and faults."""

import asyncio
import contextlib
import os

import pytest
from cryptography.hazmat.primitives import serialization

from conclave.cluster.external.stores.store import Change, StoreError, StoreMisconfigured
from tests.cluster.external.stores.postgresql.calls import (
    FIRST,
    SECOND,
    failure_of,
    in_real_time,
    opened,
    opened_as,
    until,
)
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.database_servers import PgBouncer, running
from tests.support.stores.postgresql import LOGIN, PostgresStore, ReplicatedPostgres, connection_url

pytestmark = pytest.mark.suite("stores")
AUTHORITY = issue("CN=authority", None, CA)
STRANGER = issue("CN=stranger", None, CA)
WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture(scope="module")
def server():
    own = issue("CN=database", AUTHORITY, LOOPBACK)
    with running(PostgresStore((own.pem, own.key_pem, AUTHORITY.pem))) as started:
        started.new_login("holder")
        yield started


@pytest.fixture
def pair():
    with running(ReplicatedPostgres()) as started:
        yield started


@contextlib.contextmanager
def waiting_for_a_missing_standby(server):
    server.configure("synchronous_standby_names", "missing")
    server.execute("CHECKPOINT")  # The checkpointer tells the other processes of the setting.
    try:
        yield
    finally:
        server.configure("synchronous_standby_names", "")


async def swap_repeatedly(store, change):
    """Repeat a change with a time limit, as a node does."""
    async with asyncio.timeout(60):
        while True:
            with contextlib.suppress(TimeoutError, StoreError):
                return await asyncio.wait_for(store.swap(change), 1)


# -- TLS --


def verified(folder, authority=AUTHORITY):
    (folder / "ca.pem").write_text(authority.pem)
    return f"sslmode=verify-full&sslrootcert={folder}/ca.pem"


def url_of_holder(server, folder, parameters=""):
    return connection_url(server.port, login=("holder", ""), parameters=verified(folder) + parameters)


@in_real_time
async def test_a_server_is_verified_by_its_authority_and_its_name(server, tmp_path):
    url = connection_url(server.port, login=server.new_login(), parameters=verified(tmp_path))
    async with opened(url) as store:
        assert await store.swap(FIRST)
        assert (
            server.execute(
                "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'conclave'"
            )
            == "t"
        )

    of_name = await failure_of(url.replace("127.0.0.1", "localhost"))
    verified(tmp_path, STRANGER)
    of_authority = await failure_of(url)
    (tmp_path / "ca.pem").unlink()
    of_file = await failure_of(url)

    assert {type(of_name), type(of_authority), type(of_file)} == {StoreMisconfigured}
    assert str(of_name) == "the server's certificate is not accepted: Hostname mismatch"
    assert str(of_authority).startswith("the server's certificate is not accepted")
    assert "ca.pem" in str(of_file)


@in_real_time
async def test_a_client_certificate_with_an_encrypted_key_logs_in(server, tmp_path):
    holder, encryption = issue("CN=holder", AUTHORITY), serialization.BestAvailableEncryption(b"phrase")
    (tmp_path / "pem").write_text(holder.pem)
    (tmp_path / "key").write_bytes(
        holder.key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    url = url_of_holder(server, tmp_path, f"&sslcert={tmp_path}/pem&sslkey={tmp_path}/key&sslpassword=phrase")

    async with opened(url) as store:
        assert await store.everything() == {}
    assert "key cannot be read" in str(await failure_of(url.replace("phrase", "other")))
    assert "check the user, the client certificate" in str(await failure_of(url_of_holder(server, tmp_path)))


@in_real_time
async def test_a_rejected_client_certificate_can_be_renewed_without_a_restart(server, tmp_path):
    file = issue("CN=holder", STRANGER).save(tmp_path / "both")
    async with opened(url_of_holder(server, tmp_path, f"&sslcert={file}")) as store:
        with pytest.raises(StoreMisconfigured, match=r"TLS has failed: .*unknown ca"):
            await store.everything()

        issue("CN=holder", AUTHORITY).save(file)

        assert await store.everything() == {}


# -- synchronous commits --


@pytest.mark.parametrize("is_pooled", [False, True])
@pytest.mark.parametrize("ending", ["cancel", "terminate"])
@in_real_time
async def test_an_ended_wait_for_the_standby_is_no_acknowledgement(server, ending, is_pooled):
    login = server.new_login()
    server.execute(
        f"ALTER ROLE {login[0]} SET client_min_messages = error; ALTER ROLE {login[0]} SET synchronous_commit = off"
    )
    with running(PgBouncer(server, login)) if is_pooled else contextlib.nullcontext(server) as target:
        async with opened_as(target, login) as store:
            await store.swap(FIRST)
            with waiting_for_a_missing_standby(server):
                swapping = asyncio.create_task(store.swap(SECOND))
                await until(server, f"SELECT pg_{ending}_backend(pid) {WAITING}", "t")

                with pytest.raises(StoreError, match="standby was cancelled" if ending == "cancel" else None):
                    await swapping

    assert server.execute("SELECT value FROM conclave_store", login) == r"\x32", "the primary has committed it"


@in_real_time
async def test_calls_that_wait_for_a_missing_standby_do_not_pile_up(server):
    login = server.new_login()
    async with opened_as(server, login) as store:
        await store.swap(FIRST)
        with waiting_for_a_missing_standby(server):
            swapping = asyncio.create_task(store.swap(SECOND))
            await until(server, f"SELECT count(*) {WAITING}", "1")
            swapping.cancel()

            with pytest.raises(StoreError, match="may be waiting for a synchronous standby"):
                await store.swap(SECOND)

            await until(server, f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{login[0]}'", "1")
            assert await store.everything() == {"head": b"1"}, "the unconfirmed write stays invisible"


# -- failover --


@in_real_time
async def test_a_standby_is_not_used_until_it_is_promoted(pair):
    async with opened(connection_url(pair.standby.port, pair.primary.port)) as store:
        assert await store.swap(FIRST)
        pair.primary.crash()

        error = await failure_of(pair.url())
        pair.promote()
        pair.rejoin()

        assert (type(error), str(error)) == (StoreError, "host 1: connection refused; host 2: the server is a standby")
        assert await swap_repeatedly(store, SECOND)


@pytest.mark.parametrize("is_frozen", [True, False])
@in_real_time
async def test_a_deposed_primary_is_left(pair, is_frozen):
    async with opened(pair.url()) as store:
        await asyncio.gather(store.swap(FIRST), store.everything(), store.everything())
        pair.promote()
        pair.primary.configure("synchronous_standby_names", "")
        if is_frozen:
            pair.standby.freeze()

        assert await swap_repeatedly(store, SECOND)

        assert await asyncio.gather(*(store.everything() for _ in range(3))) == [{"head": b"2"}] * 3
    assert pair.primary.execute("SELECT value FROM conclave_store", LOGIN) == r"\x32"


# -- the database's state --


@in_real_time
async def test_an_open_connection_notices_that_the_database_has_become_read_only(server):
    login = server.new_login()
    async with opened_as(server, login) as reader, opened_as(server, login) as writer:
        await writer.swap(FIRST)
        await reader.everything()
        server.configure("default_transaction_read_only", "on")
        try:
            for call in (reader.everything, lambda: writer.swap(SECOND)):
                with pytest.raises(StoreError, match=r"^the database is read-only$"):
                    await call()
        finally:
            server.configure("default_transaction_read_only", "off")

        assert await writer.swap(SECOND)


@in_real_time
async def test_a_full_disk_fails_the_whole_change(server):
    login, change = server.new_login(), Change("head", b"1", b"2", [("large", os.urandom(100_000))])
    async with opened_as(server, login) as store:
        await store.swap(FIRST)
        await store.close()
        of_large_values = (
            "SELECT pg_relation_filepath(reltoastrelid) FROM pg_class WHERE oid = 'conclave_store'::regclass"
        )
        file = server.directory / "data" / server.execute(of_large_values, login)
        file.rename(file.with_suffix(".kept"))
        file.symlink_to("/dev/full")

        with pytest.raises(StoreError, match=r"^the database's disk is full$"):
            await store.swap(change)

        file.with_suffix(".kept").replace(file)
        assert await store.everything() == {"head": b"1"}
        assert await store.swap(change)


@in_real_time
async def test_the_heads_versions_need_no_vacuum(server):
    login = server.new_login()
    async with opened_as(server, login) as store:
        head = os.urandom(1000)
        await store.swap(Change("head", None, head))
        server.execute("ALTER TABLE conclave_store SET (autovacuum_enabled = off)", login)

        for _ in range(1000):
            old, head = head, os.urandom(1000)
            await store.swap(Change("head", old, head))

    assert int(server.execute("SELECT pg_relation_size('conclave_store')", login)) < 100_000


@in_real_time
async def test_autovacuum_reclaims_deleted_rows(server):
    login = server.new_login()
    server.configure("autovacuum_naptime", "1s")
    async with opened_as(server, login) as store:
        for number in range(6):
            await store.swap(
                Change(f"log/{number}", None, b"", [(f"log/{number}/{at}", bytes(4000)) for at in range(200)])
            )

        await store.swap(Change("head", None, b"1", deleted=("log/", "log0")))

    toast = f"SELECT pg_relation_size(reltoastrelid) FROM pg_class WHERE oid = '{login[0]}.conclave_store'::regclass"
    await until(server, toast, "0")
