"""Which rotations start an epoch."""

from tests.support.fakes import on_loop, started_vault
from tests.system.snapshot_files import restore, saved


@on_loop
async def test_a_new_root_key_starts_an_epoch_that_outlasts_a_restore():
    async with started_vault() as fake:
        file = await saved(fake)
        for path in ("rotate", "rotate/all", "rotate/root"):
            await fake.write(f"sys/{path}")

        await restore(fake, file)

        keyring = fake.vault.keys.barrier.keyring
        assert [(it.term, it.is_full) for it in keyring.epochs] == [(3, True), (4, False)]
        assert (keyring.full_term, keyring.active) == (3, 5)
