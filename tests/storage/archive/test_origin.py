"""A file says whose key shares it needs."""

from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.origin import origin_of_file
from conclave.storage.archive.urls import open_url
from tests.support.fakes import FakeVault, on_loop
from tests.support.replication import sites
from tests.system.snapshot_files import reported


@on_loop
async def test_a_bundle_and_its_restore_name_the_nodes_that_wrote_it(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        await site.configure_archive()
        await site.put("a")
        await site.archived()
        archive, file, new = await Archive.discover(open_url(site.path.as_uri(), {})), tmp_path / "a", FakeVault("new")
        file.write_bytes(b"".join([piece async for piece in fetch(archive, await archive.find(None))]))

        report = await reported(new, file.read_bytes())
        await new.stop()

    assert origin_of_file(file).startswith("the cluster of n1 (")
    assert origin_of_file(file) in report.warnings[1]


def test_a_damaged_file_has_no_nodes(tmp_path):
    (file := tmp_path / "a").write_bytes(b"junk")

    assert origin_of_file(file) == "the cluster that wrote the snapshot"
