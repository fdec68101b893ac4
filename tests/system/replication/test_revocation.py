"""A revoked secondary has its own keys and the whole archive, but no later write."""

import contextlib

from conclave.sdk.engine import Response
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.keyrings import keyring_in
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.errors import Corrupt
from conclave.storage.state.writeset import WriteSet
from conclave.system.replication.records import read_upstream, unwrap_private_key
from tests.support.fakes import on_loop
from tests.support.replication import paired
from tests.system.snapshot_files import restore, saved


async def readable_by(site):
    """Return the plaintext of all archived records that open with any keyring that a secondary has or can get."""
    archive, keys = Archive(DirectoryStore(site.path), "vault-snapshot"), site.fake.vault.keys
    segments = [await archive.require(number) for number in await archive.numbers()]
    upstream, plain = read_upstream(site.fake.view()), b""
    private_key = unwrap_private_key(keys.root_key, upstream.wrapped_key)
    sent = (keyring_in(each.header, private_key, upstream.secret) for each in segments)
    records = [put for each in segments for entry in each.entries for put in WriteSet.decode(entry.data).puts]
    for barrier in (keys.barrier, *map(Barrier, filter(None, sent))):
        for record in records:
            with contextlib.suppress(Corrupt):
                plain += barrier.decrypt_record(*record)
    return plain


@on_loop
async def test_a_revoked_secondary_decrypts_no_later_write_even_after_a_restore(tmp_path):
    async with paired(tmp_path, 2) as (primary, revoked, kept):
        values = [b"before the revocation", b"after the revocation", b"after the restore"]
        await primary.put("a", values[0].decode())
        await revoked.catch_up(primary)
        file = await saved(primary.fake)

        await primary.dr("primary/revoke-secondary", id=revoked.name)
        await primary.put("a", values[1].decode())
        await primary.next_base()
        assert await restore(primary.fake, file) == Response()
        await primary.archived()
        await primary.put("a", values[2].decode())
        await kept.catch_up(primary)

        for site, expected in ((kept, values), (revoked, values[:1])):
            plain = await readable_by(site)
            assert [each for each in values if each in plain] == expected
        await revoked.dr("secondary/promote", force=True)
        assert await revoked.get("a") == values[0].decode()
