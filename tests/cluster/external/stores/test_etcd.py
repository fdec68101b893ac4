"""The etcd driver against one real member. tests/e2e/stores/test_etcd*.py have the failures, and whole nodes."""

import asyncio
import json
import logging
import os
import socket
import uuid

import dns.asyncresolver
import grpc
import pytest

from conclave.cluster.external.stores.etcd import EtcdSettings, compactor
from conclave.cluster.external.stores.etcd.connection import COMPACT, Connection
from conclave.cluster.external.stores.etcd.faults import fault_of
from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX, Change, StoreError, StoreMisconfigured
from tests.e2e.acme.hosts import Hosts
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.database_servers import running
from tests.support.fakes import on_real_loop
from tests.support.stores.etcd import EtcdCluster, etcd_cluster
from tests.support.stores.etcd_driver import driver, everything, put

pytestmark = pytest.mark.servers
AUTHORITY, STRANGER = issue("CN=authority", None, CA), issue("CN=stranger", None, CA)
LOGIN = {"username": "vault", "password": "hunter2"}


@pytest.fixture(scope="module")
def etcd():
    with etcd_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def guarded():
    """An etcd whose user may use the keys of a Vault, and no others."""
    with etcd_cluster() as cluster:
        cluster.add_user("vault", "hunter2", "/vault/")
        cluster.enable_auth()
        yield cluster


@pytest.fixture(scope="module")
def secure():
    with etcd_cluster(tls=(issue("CN=etcd", AUTHORITY, LOOPBACK), AUTHORITY)) as cluster:
        yield cluster


@pytest.fixture
def files(tmp_path):
    """The TLS settings that `secure` accepts."""
    client = issue("CN=client", AUTHORITY)
    texts = {"tls_ca_file": AUTHORITY.pem, "tls_cert_file": client.pem, "tls_key_file": client.key_pem}
    for key, text in texts.items():
        (tmp_path / key).write_text(text)
    return {key: str(tmp_path / key) for key in texts}


@pytest.fixture
def path():
    return f"/{uuid.uuid4()}"


@pytest.fixture
def dead_url():
    """The address of a port that is ours, and refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


async def rejection(*urls, **settings):
    async with driver(*urls, **settings) as store:
        with pytest.raises(StoreMisconfigured) as caught:
            await everything(store)
    message = str(caught.value)
    assert not any(private in message for private in ("\n", "127.0.0.1", "hunter2", "/tmp"))
    return message


def warnings(caplog):
    return [record.message for record in caplog.records if record.levelno >= logging.WARNING]


# -- changes --


@on_real_loop
async def test_a_change_takes_effect_as_a_whole_or_not_at_all(etcd, path):
    async with driver(etcd.address, path=path) as store:
        assert not await store.swap(Change("head", b"", b"0"))
        assert await store.swap(Change("head", None, b"1", [("a", b""), ("b", b"b"), ("c", b"c")]))
        assert not await store.swap(Change("head", None, b"2", [("d", b"d")], ("a", "c")))
        assert not await store.swap(Change("head", b"0", b"2", [("d", b"d")], ("a", "c")))
        assert await store.read("a", "z", 2) == [("a", b""), ("b", b"b")]

        assert await store.swap(Change("head", b"1", None, [("d", b"d")], ("a", "c")))

        assert await everything(store) == {"c": b"c", "d": b"d"}


@on_real_loop
async def test_the_largest_changes_fit_into_requests_and_into_one_response(etcd, path):
    values = {key: key.encode() * CHANGE_BYTES_MAX for key in "abcd"}
    async with driver(etcd.address, path=path) as store:
        for key, value in values.items():
            assert await store.swap(Change(f"head/{key}", None, bytes(1000), [(key, value)]))

        assert dict(await store.read("a", "e", 4)) == values


@pytest.mark.parametrize("flag", ["--max-request-bytes=1000000", "--max-txn-ops=3"])
@on_real_loop
async def test_a_lower_limit_is_found_by_the_first_call(flag):
    with etcd_cluster(1, flag) as cluster:
        assert flag.partition("=")[0] in await rejection(cluster.address)


# -- keys --


@pytest.mark.parametrize("given", ["/vault", "vault/", "//vault//", "/other/../vault"])
def test_the_path_is_read_as_vault_reads_it(given):
    assert EtcdSettings(path=given).prefix == b"/vault//conclave/"


@on_real_loop
async def test_a_vaults_keys_stay_and_cause_one_warning(etcd, path, caplog):
    for key in ("core/keyring", "conclave/head", "head"):
        etcd.ask("put", f"{path}/{key}", "of Vault")
    before = etcd.ask("get", "--prefix", f"{path}/")

    async with driver(etcd.address, path=path) as store:
        assert await everything(store) == {}
        await put(store, b"1")
        await store.close()  # The next call connects again.
        assert await store.swap(Change("head", b"1", None, deleted=("", "~")))

    assert etcd.ask("get", "--prefix", f"{path}/") == before
    assert ["operator import" in message for message in warnings(caplog)] == [True]


# -- logins --


@on_real_loop
async def test_a_role_for_vaults_path_is_enough(guarded):
    async with driver(guarded.address, **LOGIN) as store:
        await put(store, b"1")


@on_real_loop
async def test_a_role_for_our_prefix_alone_is_enough(guarded, path, caplog):
    guarded.add_user("narrow", "hunter2", f"{path}//conclave/")

    async with driver(guarded.address, path=path, username="narrow", password="hunter2") as store:
        await put(store, b"1")

    assert warnings(caplog) == []


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({}, "requires a login"),
        (LOGIN | {"password": "hunter22"}, "username or the password"),
        (LOGIN | {"username": "nobody"}, "username or the password"),
        (LOGIN | {"path": "/other"}, "readwrite"),
    ],
)
@on_real_loop
async def test_a_wrong_login_is_named_also_behind_a_dead_member(guarded, dead_url, settings, problem):
    assert problem in await rejection(dead_url, guarded.address, **settings)


@on_real_loop
async def test_a_role_that_only_reads_is_found_by_the_first_call(guarded, path):
    guarded.ask("role", "grant-permission", "vault", "--prefix", "read", path)

    assert "readwrite" in await rejection(guarded.address, path=path, **LOGIN)


@on_real_loop
async def test_a_token_that_is_no_longer_valid_is_replaced(guarded):
    async with driver(guarded.address, path="/vault/renewed", **LOGIN) as store:
        await put(store, b"1")
        guarded.ask("auth", "disable")  # This drops all tokens.
        guarded.ask("auth", "enable")

        assert all(await asyncio.gather(*(store.swap(Change(key, None, b"")) for key in "abc")))


@on_real_loop
async def test_a_password_does_no_harm_while_etcd_needs_none(etcd, path):
    async with driver(etcd.address, path=path, **LOGIN) as store:
        await put(store, b"1")


# -- TLS --


@on_real_loop
async def test_tls_works_with_files_that_were_saved_on_windows(secure, files, tmp_path):
    for key in files:
        (tmp_path / key).write_text((tmp_path / key).read_text(), encoding="utf-16", newline="\r\n")

    async with driver(secure.address, **files) as store:
        await put(store, b"1")


@pytest.mark.parametrize(
    ("texts", "problem"),
    [
        ({"tls_ca_file": STRANGER.pem}, "certificate is not trusted"),
        ({"tls_ca_file": "no PEM"}, "tls_ca_file: "),
        ({"tls_key_file": STRANGER.key_pem}, "belongs to another certificate"),
        ({"tls_cert_file": STRANGER.pem, "tls_key_file": STRANGER.key_pem}, "requires a client certificate"),
    ],
    ids=["authority", "text", "key", "client"],
)
@on_real_loop
async def test_a_wrong_tls_file_is_named(secure, files, tmp_path, texts, problem):
    for key, text in texts.items():
        (tmp_path / key).write_text(text)

    assert problem in await rejection(secure.address, **files)


@on_real_loop
async def test_wrong_tls_settings_are_named(etcd, secure, files):
    assert "client certificate" in await rejection(secure.address, tls_ca_file=files["tls_ca_file"])
    assert "No such file" in await rejection(secure.address, tls_ca_file=files["tls_ca_file"] + ".missing")
    assert "another host" in await rejection(secure.address.replace("127.0.0.1", "localhost"), **files)
    assert "with https://" in await rejection(secure.address.replace("https", "http"))
    assert "with http://" in await rejection(etcd.address.replace("http", "https"), **files)


# -- addresses --


@on_real_loop
async def test_an_unreachable_etcd_is_no_misconfiguration(dead_url):
    async with driver(dead_url) as store:
        with pytest.raises(StoreError, match="unreachable") as caught:
            await everything(store)

    assert not isinstance(caught.value, StoreMisconfigured)


@on_real_loop
async def test_a_member_is_reached_at_its_unix_socket():
    cluster = EtcdCluster()
    member = cluster.members[0]
    member.flags.append(f"--listen-client-urls={member.url},unix://socket:0")
    with running(member):
        cluster.resume()

        async with driver(f"unix://{member.directory}/socket:0") as store:
            await put(store, b"1")


@on_real_loop
async def test_only_a_proxy_for_grpc_is_used(etcd, path, dead_url, monkeypatch):
    for name in ("no_proxy", "no_grpc_proxy", "grpc_proxy"):
        monkeypatch.delenv(name, raising=False)
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, dead_url)
    async with driver(etcd.address, path=path) as store:
        await put(store, b"1")

    monkeypatch.setenv("grpc_proxy", dead_url)

    async with driver(etcd.address, path=path) as store:
        with pytest.raises(StoreError, match="unreachable"):
            await everything(store)


@pytest.fixture
def records(monkeypatch):
    with Hosts() as hosts:
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.port, resolver.nameservers = int(hosts.resolver.rpartition(":")[2]), ["127.0.0.1"]
        monkeypatch.setattr(dns.asyncresolver, "default_resolver", resolver)
        yield hosts.records


@on_real_loop
async def test_members_are_found_in_srv_records(etcd, secure, files, path, records):
    records["_etcd-client-vault._tcp.example.test", "SRV"] = [f"0 0 {etcd.members[0].port} 127.0.0.1."]
    records["_etcd-client-ssl._tcp.example.test", "SRV"] = [f"0 0 {secure.members[0].port} 127.0.0.1."]

    async with driver(discovery_srv="example.test", discovery_srv_name="vault", path=path) as store:
        await put(store, b"plain")
    async with driver(discovery_srv="example.test", path=path, **files) as store:
        await put(store, b"secure")

    assert etcd.ask("get", "--print-value-only", "--prefix", path) == "plain"
    assert secure.ask("get", "--print-value-only", "--prefix", path) == "secure"


@on_real_loop
async def test_dns_cannot_turn_tls_off(etcd, files, records):
    records["_etcd-client._tcp.example.test", "SRV"] = [f"0 0 {etcd.members[0].port} 127.0.0.1."]

    assert "no SRV records" in await rejection(discovery_srv="example.test", **files)


# -- compaction --


def revision(etcd):
    return json.loads(etcd.ask("get", "any", "--write-out=json"))["header"]["revision"]


def is_kept(etcd, number):
    return etcd.members[0].ask("get", "any", f"--rev={number}") is not None


async def compactions_done():
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "compactor"))


@pytest.mark.parametrize(
    ("settings", "is_compacted"),
    [
        ({}, False),
        ({"compaction_seconds": 1e-6}, True),
        ({"compaction_bytes": 10_000, "compaction_seconds": 300}, True),
        ({"compaction_bytes": 10_000, "compaction_seconds": 0}, False),
    ],
)
@on_real_loop
async def test_history_is_compacted_by_age_and_by_size(etcd, path, settings, is_compacted):
    first = revision(etcd)

    async with driver(etcd.address, path=path, **settings) as store:
        for _ in range(3):
            await put(store, os.urandom(10_000))
            await compactions_done()

    assert is_kept(etcd, first) is not is_compacted
    assert is_kept(etcd, revision(etcd) - 1)


@on_real_loop
async def test_a_compaction_by_another_client_is_no_fault(etcd, path, caplog):
    caplog.set_level(logging.INFO)
    async with driver(etcd.address, path=path, compaction_bytes=1, compaction_seconds=300) as store:
        await put(store, b"1")
        await compactions_done()
        etcd.ask("put", "other", "value")
        etcd.ask("compact", str(revision(etcd)))
        caplog.clear()

        await put(store, b"2")
        await compactions_done()

        assert await everything(store) == {"head": b"2"}
    assert caplog.messages == []


async def end_intervals(store):
    for _ in range(3):
        await put(store, os.urandom(8))
        await compactions_done()


@on_real_loop
async def test_a_renewal_adds_no_revision(etcd, path):
    async with driver(etcd.address, path=path) as store:
        await put(store, b"1")
        before = revision(etcd)

        assert await store.swap(Change("head", b"1", b"1"))

    assert revision(etcd) == before


@pytest.mark.parametrize(
    ("key", "is_foreign"), [("/other/a", True), ("/vault/core/a", True), ("/other//conclave/head", False)]
)
@on_real_loop
async def test_the_history_of_another_program_is_left_alone(key, is_foreign):
    with etcd_cluster() as etcd:
        etcd.ask("put", key, "value")

        async with driver(etcd.address, compaction_bytes=1) as store:
            await end_intervals(store)

            assert is_kept(etcd, 2) is is_foreign
            assert bool(await store.compaction_problem()) is is_foreign


@pytest.mark.parametrize("limit", ["STALLED_SECONDS", "STALLED_BYTES"])
@on_real_loop
async def test_a_user_who_cannot_see_all_keys_only_reports_a_stalled_history(guarded, monkeypatch, path, limit):
    monkeypatch.setattr(compactor, limit, 1e-9)
    guarded.ask("put", "other", "value")
    guarded.ask("compact", str(first := revision(guarded)))
    reports = []

    async with driver(
        guarded.address, path=f"/vault{path}", compaction_bytes=1, report=reports.append, **LOGIN
    ) as store:
        await end_intervals(store)

    assert is_kept(guarded, first)
    assert "--auto-compaction-retention" in reports[-1]


@on_real_loop
async def test_a_denied_compaction_is_reported_until_etcd_is_compacted(monkeypatch, caplog):
    call, reports = Connection.call, []

    async def deny(self, method, request):  # Debian's etcd lets every user compact.
        if method is COMPACT:
            raise fault_of(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
        return await call(self, method, request)

    monkeypatch.setattr(Connection, "call", deny)
    with etcd_cluster() as etcd:
        async with driver(etcd.address, compaction_bytes=1, report=reports.append) as store:
            await end_intervals(store)
            reports.append(await store.compaction_problem())
            etcd.ask("compact", str(revision(etcd)))
            await end_intervals(store)
            reports.append(await store.compaction_problem())

    assert reports == [compactor.DENIED] * 4 + [""] * 4
    assert warnings(caplog) == [compactor.DENIED]
