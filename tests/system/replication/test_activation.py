"""A token makes a cluster a secondary; every failure leaves the cluster as it was."""

import asyncio

import pytest

from conclave.cluster.features import PROTOCOL
from conclave.core.state.local_records import LOCAL_NAMES
from conclave.core.state.view import AREA_CLUSTER
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from conclave.storage.state.writeset import Stage
from tests.support.fakes import on_loop, request_for, until
from tests.support.replication import DR, paired, sites
from tests.system.snapshot_files import hold_at


def local_records(site):
    return {name: site.fake.view().area(AREA_CLUSTER).get(name) for name in LOCAL_NAMES}


async def first_token(primary, secondary):
    await primary.become_primary()
    await secondary.put("own")
    return await primary.token_for(secondary)


async def enabling_held_at(site, token, stage):
    site.fake.replica.holds = True
    request = request_for(Operation.UPDATE, DR + "secondary/enable", {"token": token}, token=site.fake.root)
    outcome = site.fake.start(request)
    await hold_at(site.fake, stage)
    return outcome


@on_loop
async def test_a_secondary_takes_the_data_and_keeps_its_shares_and_local_records(tmp_path):
    async with sites(tmp_path) as (east, west):
        token, before = await first_token(east, west), local_records(west)
        await east.write("sys/rotate/root")
        await east.put("later")
        await east.archived()

        await west.dr("secondary/enable", token=f"\ufeff {token[:60]}\r\n{token[60:]}\r\n")

        assert local_records(west) == before
        with pytest.raises(PermissionDenied):
            await west.dr("secondary/promote")
        west.fake.vault.seal()
        await west.fake.unseal()
        west.fake.root = east.fake.root
        await west.dr("secondary/promote")
        assert (await west.fake.list("secret/metadata/")).data["keys"] == ["later"]


async def new_key(_east, west):
    await west.dr("secondary/generate-public-key")


async def new_root_key(_east, west):
    await west.write("sys/rotate/root")


async def revocation(east, west):
    await east.dr("primary/revoke-secondary", id=west.name)
    await east.archived()


async def forbidden_directory(_east, west):
    west.fake.node.archives.allowed_paths = []


async def older_version(_east, west):
    west.fake.replica.cluster_version = lambda: PROTOCOL - 1


async def joining_node(_east, west):
    west.fake.vault.admitting = 1


async def damaged_base(east, _west):
    east.fake.vault.seal()
    for base in east.path.glob("*.snap"):
        base.write_bytes(base.read_bytes()[:-1])


@pytest.mark.parametrize(
    ("obstacle", "message"),
    [
        (new_key, "newest public key"),
        (new_root_key, "has no key"),
        (revocation, "revoked"),
        (forbidden_directory, "allowed_paths"),
        (older_version, "newer version"),
        (joining_node, "one node"),
        (damaged_base, "damaged"),
    ],
)
@on_loop
async def test_a_rejected_token_changes_nothing(tmp_path, obstacle, message):
    async with sites(tmp_path) as (east, west):
        token = await first_token(east, west)
        await obstacle(east, west)

        with pytest.raises(InvalidRequest, match=message):
            await west.dr("secondary/enable", token=token)

        assert await west.get("own") == "value"


@on_loop
async def test_each_route_needs_its_mode_and_a_token(tmp_path):
    async with paired(tmp_path) as (east, west), sites(tmp_path / "other", 1) as (other,):
        for site, route, token, message in [
            (east, "enable", "x", "demote it"),
            (east, "update-primary", "x", "demote it"),
            (west, "enable", "x", "already"),
            (other, "update-primary", "x", "not a DR secondary"),
            (other, "enable", "x", "generate-public-key"),
            *((west, "update-primary", token, "token") for token in ("", "ä", "AAAA", None, {})),
        ]:
            with pytest.raises(InvalidRequest, match=message):
                await site.dr(f"secondary/{route}", token=token)


@on_loop
async def test_a_secondary_rejects_an_unrelated_primary_and_keeps_following(tmp_path):
    async with paired(tmp_path) as (east, west), sites(tmp_path / "other", 1) as (other,):
        await other.become_primary()

        with pytest.raises(InvalidRequest, match="unrelated"):
            await west.follow(other)

        await east.write("sys/rotate")
        await west.catch_up(east)


@pytest.mark.parametrize("stage", [Stage.PUTS, Stage.SWAP])
@on_loop
async def test_an_interrupted_activation_is_repeated_with_its_token(tmp_path, stage):
    async with sites(tmp_path) as (east, west):
        token = await first_token(east, west)
        outcome = await enabling_held_at(west, token, stage)

        west.change_leader()

        assert isinstance(await outcome, Unavailable)
        assert await west.get("own") == "value"
        await west.dr("secondary/enable", token=token)
        await west.catch_up(east)


@on_loop
async def test_a_node_that_is_sealed_meanwhile_stays_sealed(tmp_path):
    async with sites(tmp_path) as (east, west):
        outcome = await enabling_held_at(west, await first_token(east, west), Stage.SWAP)

        west.fake.vault.seal()
        west.fake.replica.commit()
        await outcome

        assert west.fake.vault.is_sealed


@on_loop
async def test_of_two_activations_at_once_one_succeeds(tmp_path):
    async with sites(tmp_path) as (east, west):
        fields = {"token": await first_token(east, west)}

        outcomes = await asyncio.gather(*(west.fake.write(DR + "secondary/enable", fields) for _ in range(2)))

        assert sorted(type(each).__name__ for each in outcomes) == ["InvalidRequest", "Response"]


@on_loop
async def test_an_activation_warns_of_the_clusters_own_archives(tmp_path):
    async with sites(tmp_path) as (east, west):
        await west.configure_archive(path_prefix=str(tmp_path / "own"))

        response = await west.fake.write(DR + "secondary/enable", {"token": await first_token(east, west)})

        assert "had archives: main" in response.warnings[0]
        await west.catch_up(east)


@on_loop
async def test_an_activation_outlasts_its_request(tmp_path):
    async with sites(tmp_path) as (east, west):
        fields = {"token": await first_token(east, west)}

        async with west.fake.node.replication.paused():
            assert isinstance(await west.fake.write(DR + "secondary/enable", fields, seconds_max=0.01), Unavailable)

        await until(lambda: west.fake.vault.role.is_secondary)
