"""Every way to open a snapshot also takes a bundle from an archive."""

import os
from contextlib import closing
from io import BytesIO

import pytest

from conclave.cluster.features import PROTOCOL
from conclave.sdk.engine import Response
from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.segment import Position, entry_of, next_segment
from conclave.storage.barrier.keyring import DataKey, Keyring
from conclave.system.backup.opening import NEWER, open_copy
from tests.clients import rejection
from tests.support.fakes import FakeVault, on_loop, started_vault
from tests.system.snapshot_files import FORCE, PATH, pieces_of, restore, saved, value, written


async def bundled(fake, directory, keyring=None, version=PROTOCOL):
    """Return a bundle whose segment rotates the keyring and writes "archived"; the live value is "later"."""
    archive, content = Archive(DirectoryStore(directory), "vault"), await saved(fake)
    index, keyring, date_ns = fake.store.applied[0], keyring or fake.vault.keys.barrier.keyring, fake.store.wall_ns()
    entries, apply = [], fake.store.apply
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fake.store, "apply", lambda *entry: (entries.append(entry_of(*entry, 0)), apply(*entry)))
        await fake.write("sys/rotate")
        await written(fake, "archived")
    fields = {"owner": "a", "version": version, "until_ns": date_ns, "last": Position(*fake.store.applied)}
    base = await archive.upload_base(pieces_of(content), index=index, key_term=1, first_segment=1)
    await archive.append(next_segment(None, entries, keyring, base=base, reset_ns=date_ns, **fields))
    await written(fake, "later")
    return b"".join([piece async for piece in fetch(archive, await archive.find(None))])


@on_loop
async def test_a_cluster_restores_its_own_bundle(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "conclave.storage.state.scratch.UNWRITTEN_BYTES_MAX", 0
    )  # Both threads commit, as for a large state.
    async with started_vault() as fake:
        assert await restore(fake, await bundled(fake, tmp_path)) == Response()
        assert await value(fake) == "archived"


@pytest.mark.parametrize("path", [PATH, FORCE])
@on_loop
async def test_a_bundle_founds_a_cluster_or_is_forced_on_another(tmp_path, path):
    async with started_vault() as old:
        new = FakeVault("n2")
        if path == FORCE:
            await new.initialize(1, 1)
            await new.unseal()

        assert await restore(new, await bundled(old, tmp_path), path) == Response()
        new.made, new.root = old.made, old.root
        await new.unseal()

        assert await value(new) == "archived"
        await new.stop()


@pytest.mark.parametrize(
    ("fields", "text"),
    [({"keyring": Keyring(1, {1: DataKey(os.urandom(32), 0)}, bytes(32))}, "wrong tag"), ({"version": 99}, NEWER)],
)
@on_loop
async def test_a_segment_with_another_key_or_a_newer_version_changes_nothing_even_with_force(tmp_path, fields, text):
    async with started_vault() as fake:
        assert text in rejection(await restore(fake, await bundled(fake, tmp_path, **fields), FORCE))
        assert await value(fake) == "later"


@on_loop
async def test_a_copy_has_its_own_keys_and_mounts(tmp_path):
    async with started_vault() as fake:
        content = await bundled(fake, tmp_path)
        await fake.mount("later/", "kv")
        await fake.write("sys/rotate")

        with closing(await open_copy(fake.vault, BytesIO(content), tmp_path)) as copy:
            assert copy.barrier.keyring.active == 2
            assert {"secret/", "later/"} & {mount.path for mount in copy.view().router.mounts} == {"secret/"}
