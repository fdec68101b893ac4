"""The claim decides a promotion, whatever fails around it."""

import asyncio

import pytest

from conclave.core.levels import Level
from conclave.core.local_node import Event
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, Unavailable
from conclave.storage.archive.catalog import Archive
from conclave.storage.errors import ObjectStoreError
from conclave.system.replication.records import SUPERSEDED
from conclave.system.replication.service import PROMOTED
from conclave.workers.ipc.config_sync import rules_of
from tests.support.fakes import on_loop
from tests.support.replication import ARCHIVE_STATUS, DR, paired

PROMOTE = "secondary/promote"


def around_claim(monkeypatch, instead):
    """Give the upload of the next claim to a coroutine function."""
    append, left = Archive.append, [instead]

    async def appending(archive, segment, **more):
        upload = append(archive, segment, **more)
        return await (left.pop()(upload) if segment.header.is_claim and left else upload)

    monkeypatch.setattr(Archive, "append", appending)


@on_loop
async def test_a_promotion_replays_to_the_end_and_adds_a_key_term(tmp_path):
    async with paired(tmp_path) as (primary, secondary), secondary.standby() as standby:
        term = (await primary.read("sys/key-status"))["term"]
        with secondary.down():
            await primary.put("last")
            demoted = await primary.dr("primary/demote")

        promoted = await standby.dr(PROMOTE)

        assert promoted["last_remote_wal"] == demoted["last_dr_wal"] < (await standby.status())["last_dr_wal"]
        assert (await secondary.get("last"), (await secondary.read("sys/key-status"))["term"]) == ("value", term + 1)
        await secondary.archived()
        await primary.status(superseded=True)


@on_loop
async def test_a_promotion_needs_a_token(tmp_path):
    async with paired(tmp_path) as (_, secondary):
        with pytest.raises(PermissionDenied):
            await secondary.write(DR + PROMOTE, token="")


@on_loop
async def test_update_is_enough_and_the_replay_may_revoke_the_token(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.write("sys/policies/acl/p", {"policy": f'path "{DR}{PROMOTE}" {{ capabilities = ["update"] }}'})
        token = (await primary.fake.write("auth/token/create", {"policies": ["p"]})).auth.client_token
        await secondary.catch_up(primary)
        with secondary.down():
            await primary.write("auth/token/revoke", {"token": token})
            await primary.archived()

        assert await secondary.write(DR + PROMOTE, token=token)


@on_loop
async def test_of_two_requests_the_second_finds_a_primary(tmp_path):
    async with paired(tmp_path) as (_, secondary):
        first, second = await asyncio.gather(secondary.dr(PROMOTE), secondary.dr(PROMOTE), return_exceptions=True)

        assert (type(first), str(second)) == (dict, PROMOTED)


@pytest.mark.parametrize("force", [False, True])
@on_loop
async def test_the_cluster_with_the_later_claim_loses(tmp_path, monkeypatch, force):
    async with paired(tmp_path, 2) as (_, winner, loser):

        async def overtaken(upload):
            await winner.dr(PROMOTE)
            return await upload

        around_claim(monkeypatch, overtaken)

        with pytest.raises(InvalidRequest, match=SUPERSEDED):
            await loser.dr(PROMOTE, force=force)
        await loser.status(mode="secondary", state="idle", superseded=True)


@on_loop
async def test_a_claim_is_found_after_retention_has_freed_the_next_number(tmp_path):
    async with paired(tmp_path, 2) as (primary, winner, late):
        with late.down():
            await primary.put("a")
            await primary.dr("primary/demote")
            number = (await winner.dr(PROMOTE))["last_remote_wal"]
            await winner.archived()
            next(primary.path.glob(f"*/{number:012d}.seg")).unlink()

        with pytest.raises(InvalidRequest, match=SUPERSEDED):
            await late.dr(PROMOTE)


@on_loop
async def test_a_segment_that_lands_before_the_claim_is_replayed(tmp_path, monkeypatch):
    async with paired(tmp_path) as (primary, secondary):

        async def overtaken(upload):
            await primary.put("late")
            await primary.archived()
            return await upload

        around_claim(monkeypatch, overtaken)

        await secondary.dr(PROMOTE)

        assert await secondary.get("late") == "value"


@on_loop
async def test_a_claim_whose_response_is_lost_counts(tmp_path, monkeypatch):
    async def unanswered(upload):
        await upload
        raise ObjectStoreError("no response")

    async with paired(tmp_path) as (primary, secondary):
        demoted = await primary.dr("primary/demote")
        around_claim(monkeypatch, unanswered)

        assert (await secondary.dr(PROMOTE))["last_remote_wal"] == demoted["last_dr_wal"]


@on_loop
async def test_the_next_leader_completes_a_promotion(tmp_path, monkeypatch):
    async with paired(tmp_path, retain=1) as (primary, secondary):

        async def deposed(upload):
            secondary.change_leader()
            return await upload

        with secondary.down():
            for _ in range(2):
                await primary.next_base()
                await primary.put("a")
            await primary.dr("primary/demote")
        around_claim(monkeypatch, deposed)

        with pytest.raises(Unavailable):
            await secondary.dr(PROMOTE)

        await secondary.status(mode="primary")
        assert await secondary.get("a") == "value"


@on_loop
async def test_a_demoted_primary_can_be_promoted_again(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.dr("primary/demote")

        await primary.dr(PROMOTE)

        await primary.put("a")
        await secondary.status(superseded=True)
        await secondary.follow(primary)


@on_loop
async def test_only_force_proceeds_without_the_archive_and_claims_it_later(tmp_path, monkeypatch):
    monkeypatch.setattr("conclave.system.replication.promotion.RETRY_SECONDS_MAX", 0)
    async with paired(tmp_path, 2) as (primary, secondary, other):
        with primary.down():
            await primary.fake.node.archives.stop()
            moved = primary.path.rename(tmp_path / "moved")
            with pytest.raises(Unavailable, match="force=true"):
                await secondary.dr(PROMOTE)

            response = await secondary.fake.write(DR + PROMOTE, {"force": True})

            assert "promoted without the archive" in response.warnings[0]
            await secondary.put("a")
            moved.rename(primary.path)
            await secondary.archived()
        await primary.status(mode="secondary", superseded=True)
        with pytest.raises(InvalidRequest, match=SUPERSEDED):
            await other.dr(PROMOTE, force=True)


@on_loop
async def test_a_revoked_secondary_needs_force_and_leaves_the_archive_alone(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.dr("primary/revoke-secondary", id=secondary.name)
        await primary.put("later")
        await primary.archived()
        with pytest.raises(InvalidRequest, match="revoked"):
            await secondary.dr(PROMOTE)

        await secondary.dr(PROMOTE, force=True)

        assert (await secondary.read(ARCHIVE_STATUS))["state"] == "paused"
        with pytest.raises(NotFound):
            await secondary.get("later")


@on_loop
async def test_a_drill_with_pause_jobs_never_claims_the_archive(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        secondary.fake.vault.jobs.is_paused = True
        with pytest.raises(InvalidRequest, match="pause_jobs"):
            await secondary.dr(PROMOTE)

        await secondary.dr(PROMOTE, force=True)

        await primary.put("a")
        await primary.archived()


@on_loop
async def test_workers_get_the_keys_of_a_promoted_cluster_only_with_its_audit_devices(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.write("sys/audit/file", {"type": "file", "options": {"file_path": "discard"}})
        await primary.write("sys/reports/config", {"record_reads": True})
        await secondary.catch_up(primary)
        vault, sent = secondary.fake.vault, []
        secondary.fake.restart_work("rules")  # as after a reload or a repair
        vault.subscribe(vault.scope(Level.CREATED), Event.RULES_CHANGED, lambda: sent.append(rules_of(vault, None)))

        await secondary.dr(PROMOTE)

        assert {(len(rules.audit_devices), rules.records_uses) for rules in sent if rules.keyring} == {(1, True)}
