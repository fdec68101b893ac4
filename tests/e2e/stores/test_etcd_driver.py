"""The etcd driver while members fail, tokens expire, and the database fills."""

import asyncio
import os

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from conclave.cluster.external.stores.store import Change, StoreError, StoreMisconfigured
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.fakes import on_real_loop
from tests.support.stores.etcd import EtcdCluster, etcd_cluster
from tests.support.stores.etcd_driver import driver, eventually, everything, put

pytestmark = pytest.mark.suite("stores")
LOGIN = {"username": "vault", "password": "hunter2"}


@pytest.fixture
def trio():
    with etcd_cluster(3, "--heartbeat-interval=50", "--election-timeout=500") as cluster:
        yield cluster


@pytest.mark.parametrize("fault", ["stop", "freeze"])
@on_real_loop
async def test_calls_go_on_without_the_member_in_use(trio, fault):
    trio.add_user("vault", "hunter2", "/vault/")
    trio.enable_auth()
    leader = trio.leader()
    urls = [leader.url, *(member.url for member in trio.members if member is not leader)]
    async with driver(*urls, sync=False, **LOGIN) as store, driver(*urls, sync=False, **LOGIN) as newcomer:
        await put(store, b"1")

        getattr(leader, fault)()

        await asyncio.gather(*(eventually(lambda key=key: put(store, b"2", key)) for key in ("a", "b")))
        assert await everything(newcomer) == {"a": b"2", "b": b"2", "head": b"1"}


@on_real_loop
async def test_sync_finds_the_members_that_are_not_configured(trio):
    first = trio.members[0]
    async with driver(first.url) as synced, driver(first.url, sync=False) as fixed:
        await put(synced, b"1")
        await put(fixed, b"2")

        first.stop()

        assert await eventually(lambda: everything(synced)) == {"head": b"2"}
        with pytest.raises(StoreError, match="unreachable"):
            await everything(fixed)


@on_real_loop
async def test_an_advertised_address_of_another_cluster_is_not_used():
    with etcd_cluster() as other, etcd_cluster(1, f"--advertise-client-urls={other.address}") as ours:
        async with driver(ours.address) as store:
            await put(store, b"1")

            ours.stop()

            for _ in range(2):
                with pytest.raises(StoreError, match="unreachable"):
                    await everything(store)


@on_real_loop
async def test_a_member_without_a_leader_is_passed_over(trio):
    alone, *others = trio.members
    async with driver(alone.url, sync=False) as store:
        await put(store, b"1")
        for member in others:
            member.freeze()

        async def fault():
            with pytest.raises(StoreError) as caught:
                await everything(store)
            if "no leader" not in str(caught.value):
                raise caught.value

        await eventually(fault)

    with etcd_cluster() as healthy:  # It stands for a majority that the member cannot reach.
        async with driver(alone.url, healthy.address, sync=False) as store:
            await put(store, b"2")


@on_real_loop
async def test_expired_and_outdated_tokens_are_replaced():
    cluster, signer = EtcdCluster(), issue("CN=tokens", None)
    member = cluster.members[0]
    public = signer.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    private = signer.key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()
    keys = f"pub-key={member.write('public', public)},priv-key={member.write('private', private)}"
    member.flags.append(f"--auth-token=jwt,{keys},sign-method=ES256,ttl=2s")
    try:
        cluster.resume()
        cluster.add_user("vault", "hunter2", "/vault/")
        cluster.enable_auth()
        async with driver(cluster.address, **LOGIN) as store:
            await put(store, b"1")
            while "invalid auth token" not in (member.directory / "log").read_text():
                await put(store, b"1")
                await asyncio.sleep(0.1)

            cluster.ask("role", "add", "another")  # Any change of users or roles outdates all tokens.

            assert await store.swap(Change("head", b"1", b"2"))
    finally:
        cluster.remove()


@on_real_loop
async def test_a_client_certificate_names_the_user_and_is_read_again(tmp_path):
    authority = issue("CN=authority", None, CA)
    files = {"tls_ca_file": str(authority.save(tmp_path / "ca")), "tls_cert_file": str(tmp_path / "client")}
    with etcd_cluster(tls=(issue("CN=etcd", authority, LOOPBACK), authority)) as etcd:
        etcd.add_user("vault", "hunter2", "/vault/")
        etcd.enable_auth()
        issue("CN=another", authority).save(tmp_path / "client")
        async with driver(etcd.address, **files) as store:
            with pytest.raises(StoreMisconfigured, match="denies access"):
                await everything(store)

            issue("CN=vault", authority).save(tmp_path / "client")

            await put(store, b"1")


@on_real_loop
async def test_writes_of_several_times_the_quota_do_not_fill_etcd():
    with etcd_cluster(1, f"--quota-backend-bytes={96 << 20}") as etcd:
        async with driver(etcd.address) as store:
            value = os.urandom(1 << 20)
            for number in range(200):
                assert await store.swap(Change(f"head/{number}", None, b"", [("value", value)]))


@on_real_loop
async def test_a_full_etcd_can_be_read_by_a_starting_node():
    with etcd_cluster(1, f"--quota-backend-bytes={1 << 20}") as etcd:
        async with driver(etcd.address) as store:
            await put(store, b"1")
            with pytest.raises(StoreError, match="NOSPACE") as caught:
                await put(store, bytes(1 << 20), "large")

        async with driver(etcd.address) as store:
            assert (await everything(store))["head"] == b"1"
        assert not isinstance(caught.value, StoreMisconfigured)
