"""A restore at the same time as a rotation. `tests/simulator/rotations/` plays many more such cases."""

import logging

import pytest

from conclave.system.backup import opening
from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.forgeries.batch import accepts, forge_batch_token
from tests.system.snapshot_files import FORCE, PATH, restore, saved


@pytest.mark.parametrize("path", [PATH, FORCE])
@on_loop
async def test_a_rotation_during_the_check_of_a_snapshot_does_not_make_it_foreign(path, monkeypatch):
    async with started_vault() as fake:
        content, paced = await saved(fake), opening.paced
        forged = forge_batch_token(fake.vault.keys.barrier.keyring)

        async def rotating(*arguments):
            monkeypatch.setattr(opening, "paced", paced)
            data_of(await fake.write("sys/rotate/all"))
            async for each in paced(*arguments):
                yield each

        monkeypatch.setattr(opening, "paced", rotating)

        data_of(await restore(fake, content, path))

        await fake.unseal()
        assert fake.vault.keys.barrier.keyring.full_term
        assert not await accepts(fake, forged)


@on_loop
async def test_an_outcome_whose_key_term_a_restore_has_dropped_is_not_logged_as_corrupt(caplog):
    async with started_vault() as fake:
        content = await saved(fake)
        await fake.write("sys/rotate/all")
        outcome = fake.vault.keys.encrypt_outcome(bytes(16), b"done")
        data_of(await restore(fake, content))

        assert fake.vault.keys.decrypt_outcome(bytes(16), outcome, fake.store.now_ns()) is None

        assert all(record.levelno < logging.ERROR for record in caplog.records)
