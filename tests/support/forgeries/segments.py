"""What the holder of an old keyring can write to an archive. Each forgery adds the record `KEY`."""

from typing import NamedTuple

from msgspec import structs

from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive, Plan
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.keyrings import encrypt_keyrings
from conclave.storage.archive.segment import Entry, encode_segment, next_segment
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.state.writeset import WriteSet
from conclave.system.backup.archive_settings import read_pairings
from tests.system.snapshot_files import pieces_of, saved

KEY = b"forged".ljust(32)


class Leak(NamedTuple):
    """What a secondary has read, or an old disk has."""

    archive: Archive
    keyring: Keyring
    pairings: list[tuple[bytes, bytes]]
    snapshot: bytes
    last_index: int


async def leak_of(primary):
    await primary.archived()
    fake, archive = primary.fake, Archive(DirectoryStore(primary.path), "vault-snapshot")
    pairings = [(it.public_key, it.secret) for it in read_pairings(fake.view()).values()]
    return Leak(archive, fake.vault.keys.barrier.keyring, pairings, await saved(fake), fake.overlay.applied_index)


def has_forgery(fake):
    return fake.overlay.get(KEY, uncommitted=False) is not None


async def forge_write(leak):
    """Append a segment under the old key term."""
    await _append(leak, leak.keyring)


async def forge_keyring(leak):
    """Append one under an invented key term and epoch, which it sends to the secondaries."""
    keyring = leak.keyring.rotate(0, after=99).with_epoch(is_full=False)
    await _append(leak, keyring, keyrings=encrypt_keyrings(keyring, leak.pairings))


async def forge_base(leak):
    """Start again from the old state, with a copy of the newest real keyrings."""
    archive = leak.archive
    headers = [(await archive.require(number)).header for number in await archive.numbers()]
    base = await archive.upload_base(
        pieces_of(leak.snapshot),
        index=leak.last_index,
        key_term=leak.keyring.active,
        first_segment=headers[-1].number + 1,
    )
    keyrings = next(it.keyrings for it in reversed(headers) if it.keyrings is not None)
    await _append(leak, leak.keyring, keyrings=keyrings, base=base, reset_ns=headers[-1].until_ns + 1)


async def forge_head(leak):
    """Replace the last write, and keep the position, so that the next writer may continue there."""
    archive, segments = leak.archive, [await leak.archive.head()]
    while not segments[-1].entries:
        segments.append(await archive.require(segments[-1].header.number - 1))
    await archive.store.delete([archive.segment_name(it.header.number) for it in segments])
    header = segments[-1].header
    keyring = structs.replace(leak.keyring, terms={header.key_term: leak.keyring.terms[leak.keyring.active]})
    assert await archive.append(encode_segment(header, [_entry(leak.keyring, header)], keyring))


async def newest_bundle(archive):
    last = (await archive.head()).header
    return b"".join([piece async for piece in fetch(archive, Plan(last, last.until_ns, last.last.index))])


async def _append(leak, keyring, **fields):
    head, term = await leak.archive.head(), keyring.active
    old = head.header = structs.replace(
        head.header, next_key_term=term, base=structs.replace(head.header.base, key_term=term)
    )
    last = structs.replace(old.last, index=old.last.index + 1)
    header = next_segment(
        head, [], keyring, owner=old.owner, version=old.version, until_ns=old.until_ns + 1, last=last, **fields
    ).header
    assert await leak.archive.append(encode_segment(header, [_entry(keyring, header)], keyring))


def _entry(keyring, header):
    write_set = WriteSet(header.last.time_ns, [(KEY, Barrier(keyring).encrypt_record(KEY, b"forged"))])
    return Entry(header.last.index, header.last.term, header.until_ns, write_set.encode())
