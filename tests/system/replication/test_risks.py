"""A promotion says from when writes may be lost, and names what they could have rotated."""

import pytest

from conclave.engines.aws.config import Config
from conclave.engines.aws.static_roles import StaticRole
from conclave.providers.aws.settings import Key
from conclave.system.backup.setbacks import risks, walks
from tests.support.fakes import on_loop
from tests.support.replication import DR, paired
from tests.support.teams import SEAL

PROMOTE = DR + "secondary/promote"


async def fill(primary, secondary):
    await primary.write("sys/namespaces/own", {"seal": SEAL})
    await primary.write("sys/namespaces/team")
    await primary.write("team/sys/mounts/transit", {"type": "transit"})
    await primary.write("team/transit/keys/a")
    await primary.fake.mount("aws/", "aws")
    view = primary.fake.view()
    storage = view.mount_storage(view.router.locate("aws/").mount.uuid)
    storage.put("config/root", Config(secret_key="hunter2"))
    storage.put("static-role/a", StaticRole(key=Key("id", "hunter2")))
    await primary.fake.commit(view)
    await secondary.catch_up(primary)


def at_risk(response):
    return {each["kind"]: each["names"] for each in response.data["at_risk"]}


@on_loop
async def test_a_promotion_after_a_disaster_names_the_time_the_credentials_and_the_keys(tmp_path):
    async with paired(tmp_path) as (east, west):
        await fill(east, west)

        with east.down():
            response = await west.fake.write(PROMOTE)

    assert response.data["writes_may_be_lost"]
    assert f"after {response.data['last_remote_time']} may be lost" in response.warnings[0]
    assert at_risk(response) == {
        "root_credentials": ["aws/config/root"],
        "static_credentials": ["aws/static-roles/a"],
        "key_versions": ["team/transit/keys/a"],
        "sealed_namespaces": ["own/"],
    }
    assert "hunter2" not in str((response.data, response.warnings))


@pytest.mark.parametrize("promoted", [0, 1])
@on_loop
async def test_after_a_completed_demotion_only_sealed_namespaces_are_named(tmp_path, promoted):
    async with paired(tmp_path) as both:
        await fill(*both)
        await both[0].dr("primary/demote")

        response = await both[promoted].fake.write(PROMOTE)

    assert not response.data["writes_may_be_lost"]
    assert (at_risk(response), len(response.warnings)) == ({"sealed_namespaces": ["own/"]}, 1)


@on_loop
async def test_a_search_that_takes_too_long_is_cut_short_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr(risks, "SECONDS_MAX", 0)
    monkeypatch.setattr(walks, "STEPS_AT_ONCE", 1)
    async with paired(tmp_path) as (_, west):
        assert list(at_risk(await west.fake.write(PROMOTE))) == ["not_compared"]
