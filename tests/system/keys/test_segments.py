"""After an epoch, earlier keys get nothing accepted from an archive. Each forgery works without one."""

import asyncio

import pytest
from msgspec import structs

from conclave.storage.barrier.keyring import KEY_BYTES, DataKey
from conclave.storage.errors import Corrupt
from tests.support.fakes import on_loop, until
from tests.support.forgeries.segments import (
    KEY,
    forge_base,
    forge_head,
    forge_keyring,
    forge_write,
    has_forgery,
    leak_of,
    newest_bundle,
)
from tests.support.replication import DR, paired, sites, switch_over
from tests.system.snapshot_files import restore

REVOKE = DR + "primary/revoke-secondary", {"id": "north"}
ROTATE_ALL: tuple[str, dict[str, object]] = "sys/rotate/all", {}
NOTHING: tuple[str, dict[str, object]] = "secret/data/a", {"data": {}}


@pytest.mark.parametrize("forge", [forge_write, forge_keyring, forge_base])
@pytest.mark.parametrize("remedy", [NOTHING, REVOKE, ROTATE_ALL])
@on_loop
async def test_a_secondary_takes_no_forgery(tmp_path, forge, remedy):
    async with paired(tmp_path, 2) as (primary, secondary, _):
        leak = await leak_of(primary)
        await primary.write(*remedy)
        await secondary.catch_up(primary)

        with primary.down():
            await asyncio.sleep(1)
            await forge(leak)
            status = await secondary.status(lambda it: has_forgery(secondary.fake) or "keys" in it["reason"])

            assert has_forgery(secondary.fake) == (remedy is NOTHING), status


@pytest.mark.parametrize("forge", [forge_write, forge_keyring])
@on_loop
async def test_a_secondary_takes_nothing_from_a_writer_without_keys(tmp_path, forge):
    async with paired(tmp_path) as (primary, secondary):
        leak = await leak_of(primary)
        guess = bytes(KEY_BYTES)
        keyring = structs.replace(leak.keyring, terms=dict.fromkeys(leak.keyring.terms, DataKey(guess, 0)))
        await secondary.catch_up(primary)

        with primary.down():
            await asyncio.sleep(1)
            await forge(leak._replace(keyring=keyring, pairings=[(public, guess) for public, _ in leak.pairings]))
            status = await secondary.status(lambda it: has_forgery(secondary.fake) or "keys" in it["reason"])

            assert not has_forgery(secondary.fake), status
            assert secondary.fake.vault.keys.barrier.keyring.terms == leak.keyring.terms


@on_loop
async def test_a_restore_lets_no_old_key_back_to_a_secondary(tmp_path):
    async with paired(tmp_path, 2) as (primary, secondary, _):
        leak = await leak_of(primary)
        await primary.write(*REVOKE)
        await restore(primary.fake, leak.snapshot)
        await secondary.catch_up(primary)

        with primary.down():
            await forge_base(leak)

            await secondary.status(lambda it: "replaced keys" in it["reason"], pairing_may_help=True)


@on_loop
async def test_a_promotion_ends_the_keys_of_the_old_primary(tmp_path):
    async with paired(tmp_path) as (east, west):
        leak = await leak_of(east)
        await switch_over(east, west)

        with west.down():
            await forge_base(leak)

            await east.status(lambda it: "replaced keys" in it["reason"])


@pytest.mark.parametrize("remedy", [NOTHING, REVOKE])
@on_loop
async def test_a_new_leader_does_not_vouch_for_a_forged_segment(tmp_path, remedy):
    async with paired(tmp_path, 2) as (primary, *_):
        leak = await leak_of(primary)
        await primary.write(*remedy)
        await primary.archived()
        with primary.down():
            await forge_head(leak)

        await primary.put("later")
        await primary.archived()

        assert (KEY in await newest_bundle(leak.archive)) == (remedy is NOTHING)


@on_loop
async def test_an_ended_key_term_cannot_extend_a_backup(tmp_path):
    async with paired(tmp_path, 2) as (primary, *_):
        leak = await leak_of(primary)
        await primary.write(*REVOKE)
        await primary.archived()

        with primary.down():
            await forge_write(leak)

            with pytest.raises(Corrupt, match="its key term had ended"):
                await newest_bundle(leak.archive)


@on_loop
async def test_a_claim_under_an_ended_key_still_demotes_because_its_owner_may_only_lag(tmp_path):
    async with paired(tmp_path, 2) as (primary, lagging, _):
        with lagging.down():
            await primary.write(*REVOKE)
            await primary.archived()
            moved = primary.path.rename(tmp_path / "unmounted")
        await lagging.dr("secondary/promote", force=True)
        moved.rename(primary.path)

        await primary.status(mode="secondary", superseded=True)


@on_loop
async def test_a_secondary_that_was_down_follows_several_epochs(tmp_path):
    async with paired(tmp_path, 2) as (primary, secondary, _):
        with secondary.down():
            for step in (ROTATE_ALL, REVOKE, ROTATE_ALL):
                await primary.write(*step)
            await primary.put("a")

        await switch_over(primary, secondary)

        assert await secondary.get("a") == "value"


@pytest.mark.parametrize("sync_interval", ["0", "1h"])
@on_loop
async def test_a_full_rotation_is_followed_by_one_base(tmp_path, sync_interval):
    async with sites(tmp_path, 1) as (site,):
        await site.configure_archive(sync_interval=sync_interval)

        await site.write(*ROTATE_ALL)
        await until(lambda: not site.fake.node.archives.archiver.lacking_new_base())
        await asyncio.sleep(1)

        assert len(list(site.path.glob("*.snap"))) == 2
