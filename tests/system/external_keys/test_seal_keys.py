"""The record of the cluster's seals. A refused key reaches no holder, so these tests need none."""

import asyncio

import pytest

from conclave.config.seal_rules import complete_seals
from conclave.config.seals import TransitSeal
from conclave.system.external_keys.calls import SEALS_KEY, SealKeys
from conclave.system.external_keys.seal_keys import configured_seal_keys
from conclave.testing.vault import data_of
from tests.support.external_keys import CONFIGS
from tests.support.fakes import on_loop, started_vault
from tests.system.snapshot_files import restore, saved

ADDRESS = "http://127.0.0.1:0"
VARIABLES = {
    "VAULT_SEAL_TYPE": "transit",
    "VAULT_ADDR": ADDRESS,
    "VAULT_TRANSIT_SEAL_MOUNT_PATH": "transit/",
    "VAULT_TRANSIT_SEAL_KEY_NAME": "second",
}
FIRST = TransitSeal(url=ADDRESS, mount_path="transit", key_name="first", disabled=True)


async def retire(fake, *seals):
    """Lead with these seals, and then as a node that has never seen them."""
    fake.node.external_keys.seals = configured_seal_keys(seals)
    fake.restart_work("record of seals")
    await asyncio.sleep(1)
    fake.node.external_keys.seals = SealKeys()


async def link(fake, name, namespace=""):
    config = f"{namespace}{CONFIGS}/central"
    data_of(await fake.write(config, {"plugin": "transit", "address": ADDRESS, "token": "s3cret", "verify": False}))
    return str(await fake.write(f"{config}/keys/a", {"name": name, "version": 1}))


@pytest.mark.parametrize("namespace", ["", "team/"])
@on_loop
async def test_each_retired_seal_is_refused_in_each_namespace(namespace):
    async with started_vault() as fake:
        fake.vault.jobs.is_paused = True  # no renewals
        data_of(await fake.write("sys/namespaces/team", {}))

        await retire(fake, FIRST)
        await retire(fake, *complete_seals([], VARIABLES))

        assert SEALS_KEY in await link(fake, "first", namespace)
        assert SEALS_KEY in await link(fake, "second", namespace)


@on_loop
async def test_a_restore_keeps_later_seals_even_if_another_node_leads_after_it():
    async with started_vault() as fake:
        fake.vault.jobs.is_paused = True
        snapshot = await saved(fake)
        await retire(fake, FIRST)

        data_of(await restore(fake, snapshot))

        assert SEALS_KEY in await link(fake, "first")
