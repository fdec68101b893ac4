"""Incidents that must neither end an archive silently, nor prevent a restore."""

from conclave.core.state.local_records import ARCHIVES_KEY
from conclave.sdk.engine import Response
from tests.core.node.test_corruption import change, flipped
from tests.support.fakes import on_loop, started_vault
from tests.system.backup.archiving.archived import archived
from tests.system.snapshot_files import DRY_RUN, reported, restore, saved, saved_before, value


@on_loop
async def test_a_restore_repairs_a_state_whose_archive_settings_are_damaged(tmp_path):
    async with archived(tmp_path) as node:
        fake, file = node.fake, await saved_before(node.fake)
        change(fake, [(ARCHIVES_KEY, flipped(fake.store.reading().get(ARCHIVES_KEY)))])

        assert await restore(fake, file) == Response()

        assert await value(fake) == "before"


@on_loop
async def test_a_forced_restore_says_that_it_ends_an_archive(tmp_path):
    async with archived(tmp_path) as node, started_vault() as other:
        report = await reported(node.fake, await saved(other), DRY_RUN, force="true")

        assert "archive" in " ".join(report.warnings).lower()
