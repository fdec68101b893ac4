"""Recovering a disabled mount."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from cryptography import x509

from conclave.core.state.view import AREA_UNFINISHED_MOUNTS
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.system.backup.recovery import mounts, service
from tests.clients import auth_of, rejection
from tests.support.fakes import FakeVault, data_of, on_loop, started_vault, until
from tests.system.loaded_snapshots import LOAD, SEAL, Past, loaded, put, team, value_in
from tests.system.snapshot_files import restore, saved


async def disabled(fake: FakeVault, path: str) -> Past:
    past = await loaded(fake)
    data_of(await fake.delete(path))
    return past


@pytest.fixture
def one_record_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "WORK_SECONDS_MAX", 0)
    monkeypatch.setattr(mounts, "STEP_BYTES", 1)


@pytest.mark.usefixtures("one_record_a_request")
@on_loop
async def test_transit_decrypts_again_and_keeps_rotating() -> None:
    async with started_vault() as fake:
        await fake.mount("transit/", "transit")
        await fake.write("transit/keys/a", {"auto_rotate_period": "1h"})
        ciphertext = data_of(await fake.write("transit/encrypt/a", {"plaintext": "aGk="}))["ciphertext"]
        past = await disabled(fake, "sys/mounts/transit")
        assert data_of(await past.read("transit/keys/a"))["latest_version"] == 1

        while data_of(await past.recover("sys/mounts/transit"))["status"] == "copying":
            assert isinstance(await fake.read("transit/keys/a"), NotFound)
            fake.clock.advance(3601)
            await fake.vault.jobs.catch_up()
        fake.clock.advance(600)
        await fake.vault.jobs.catch_up()

        assert data_of(await fake.write("transit/decrypt/a", {"ciphertext": ciphertext}))["plaintext"] == "aGk="
        assert data_of(await fake.read("transit/keys/a"))["latest_version"] == 2
        assert len({data_of(await each.read("sys/mounts/transit"))["uuid"] for each in (fake, past)}) == 2


@on_loop
async def test_pki_issues_again_without_its_leases() -> None:
    async with started_vault() as fake:
        await fake.mount("pki/", "pki")
        root = data_of(await fake.write("pki/root/generate/internal", {"common_name": "ca", "key_type": "ec"}))
        await fake.write("pki/roles/a", {"allow_any_name": True, "key_type": "ec", "ttl": "1h", "generate_lease": True})
        issued: Any = await fake.write("pki/issue/a", {"common_name": "a"})
        past = await disabled(fake, "sys/mounts/pki")
        assert len(data_of(await past.read("pki/certs", list=1))["keys"]) == 2
        await fake.vault.jobs.catch_up()

        data_of(await past.recover("sys/mounts/pki"))

        assert data_of(await fake.write("pki/issue/a", {"common_name": "b"}))["issuing_ca"] == root["certificate"]
        assert isinstance(await fake.write("sys/leases/lookup", {"lease_id": issued.lease.lease_id}), InvalidRequest)


@on_loop
async def test_a_used_one_time_password_does_not_come_back() -> None:
    async with started_vault() as fake:
        await fake.mount("ssh/", "ssh")
        await fake.write("ssh/roles/a", {"key_type": "otp", "default_user": "a", "cidr_list": "127.0.0.0/8"})
        password = data_of(await fake.write("ssh/creds/a", {"ip": "127.0.0.1"}))["key"]

        data_of(await (await disabled(fake, "sys/mounts/ssh")).recover("sys/mounts/ssh"))

        assert "OTP not found" in rejection(await fake.write("ssh/verify", {"otp": password}))


@on_loop
async def test_a_mount_of_several_entries_is_recovered_once_in_a_sealable_namespace() -> None:
    async with started_vault() as fake:
        await team(fake, seal=SEAL)
        paths, large = [f"team/secret/data/{number}" for number in range(3)], "x" * 1_000_000
        await put(fake, large, *paths)
        past = await disabled(fake, "team/sys/mounts/secret")

        first, second = await asyncio.gather(*(past.recover("team/sys/mounts/secret") for _ in range(2)))

        assert (data_of(first)["status"], rejection(second)) == (
            "recovered",
            "InvalidRequest: path is already in use at secret/",
        )
        assert {value_in(await fake.read(path)) for path in paths} == {large}


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("secret", "already in use"),
        ("database", "external accounts"),
        ("auth/token", "not the mount"),
        ("cubbyhole", "not the mount"),
        ("absent", "has no mount"),
    ],
)
@on_loop
async def test_some_mounts_are_rejected(path: str, reason: str) -> None:
    async with started_vault() as fake:
        await fake.mount("database/", "database")
        past = await disabled(fake, "sys/mounts/database")

        assert reason in rejection(await past.recover(f"sys/mounts/{path}"))


@on_loop
async def test_another_path_needs_the_right_to_move_mounts() -> None:
    async with started_vault() as fake:
        past, rules = await loaded(fake), {"sys/mounts/*": "read recover"}
        plain, mover = await past.granted(rules), await past.granted(rules | {"sys/remount": "update sudo"})

        assert isinstance(await plain.recover("sys/mounts/mine", "sys/mounts/secret"), PermissionDenied)
        assert isinstance(await mover.recover("sys/mounts/mine", "sys/mounts/secret"), Response)


@on_loop
async def test_another_path_obeys_the_parameter_rules_of_a_move() -> None:
    async with started_vault() as fake:
        await fake.mount("shop-a/", "kv")
        await fake.mount("shop-old/", "kv")
        past = await loaded(fake)
        data_of(await fake.write("sys/remount", {"from": "shop-old", "to": "payroll"}))
        policy = """path "sys/mounts/*" { capabilities = ["read", "recover", "sudo"] }
            path "sys/remount" { capabilities = ["update", "sudo"]
                                 allowed_parameters = { from = ["shop-*"], to = ["shop-*"] } }"""
        data_of(await fake.write("sys/policies/acl/shop", {"policy": policy}))
        shop = Past(fake, past.id, auth_of(await fake.write("auth/token/create", {"policies": "shop"})).client_token)

        for target, source in (("shop-x", "secret"), ("other", "shop-a"), ("shop-x", "shop-old")):
            assert isinstance(await shop.recover(f"sys/mounts/{target}", f"sys/mounts/{source}"), PermissionDenied)
        assert isinstance(await shop.recover("sys/mounts/shop-x", "sys/mounts/shop-a"), Response)


async def unload(past: Past) -> None:
    await past.fake.delete(f"{LOAD}/{past.id}")


async def seal(past: Past) -> None:
    past.fake.vault.seal()
    await past.fake.unseal()


async def restore_present(past: Past) -> None:
    data_of(await restore(past.fake, await saved(past.fake)))


@pytest.mark.usefixtures("one_record_a_request")
@pytest.mark.parametrize("interrupt", [unload, seal, restore_present])
@on_loop
async def test_an_interrupted_recovery_leaves_no_records(interrupt: Callable[[Past], Awaitable[None]]) -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a", "secret/data/b")
        past = await disabled(fake, "sys/mounts/secret")
        await past.recover("sys/mounts/secret")
        (uuid,) = fake.view().area(AREA_UNFINISHED_MOUNTS).list()
        assert fake.view().mount_storage(uuid).list()

        await interrupt(past)

        await until(lambda: not fake.view().mount_storage(uuid).list())
        assert "secret/" not in data_of(await fake.read("sys/mounts"))


async def crl_number(fake: FakeVault) -> int:
    await fake.vault.jobs.catch_up()
    crl = x509.load_pem_x509_crl(data_of(await fake.read("pki/cert/crl"))["certificate"].encode())
    return crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number


@on_loop
async def test_crl_numbers_keep_rising() -> None:
    async with started_vault() as fake:
        await fake.mount("pki/", "pki")
        await fake.write("pki/root/generate/internal", {"common_name": "ca", "key_type": "ec"})
        past = await loaded(fake)
        for _ in range(3):
            await fake.read("pki/crl/rotate")
        last = await crl_number(fake)
        await fake.delete("sys/mounts/pki")

        await past.recover("sys/mounts/pki")
        await fake.vault.jobs.catch_up()
        fake.clock.advance(2)

        assert await crl_number(fake) > last
