"""What leaves a node for a log, a store, a snapshot or an archive shows nothing to a reader without the keys for it."""

import contextlib

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.errors import Corrupt
from tests.support.fakes import data_of, on_loop, started_standby, started_vault
from tests.support.forgeries.members import secrets_of
from tests.support.replication import paired
from tests.system.ceremony import state_of
from tests.system.snapshot_files import saved


async def write_canaries(fake):
    """Write names and values; return a text that they all contain, and a new token."""
    data_of(await fake.write("sys/mounts/canary-mount", {"type": "kv"}))
    data_of(await fake.write("canary-mount/canary-folder/canary-name", {"canary-field": "canary-value"}))
    created = await fake.write("auth/token/create", {"policies": ["canary-policy"]})
    return [b"canary", created.auth.client_token.encode()]


def members_keys(fake):
    return [fake.vault.keys.root_key, *fake.made.shares, *secrets_of(fake).values()]


def all_keys(fake):
    keyring = fake.vault.keys.barrier.keyring
    return [*members_keys(fake), keyring.name_key, *(each.key for each in keyring.terms.values())]


async def opened_by(keyring, fake):
    barrier, opened = Barrier(keyring), b""
    for record in (await state_of(fake)).items():
        with contextlib.suppress(Corrupt):
            opened += barrier.decrypt_record(*record)
    return opened


@on_loop
async def test_no_snapshot_or_archive_shows_a_name_a_value_or_a_key(tmp_path):
    async with paired(tmp_path) as (primary, _):
        hidden = await write_canaries(primary.fake) + all_keys(primary.fake)
        await primary.next_base()

        snapshot, state = await saved(primary.fake), await state_of(primary.fake)
        archive = b"".join(file.read_bytes() for file in primary.path.rglob("*") if file.is_file())

    for content in (snapshot, archive):
        assert max(state.values(), key=len) in content, "a search finds what is stored"
        assert [each for each in hidden if each in content] == []


@on_loop
async def test_the_log_shows_neither_a_forwarded_request_nor_its_response():
    async with started_vault() as leader, started_standby(leader) as standby:
        entries = []
        leader.overlay.subscribe(None, lambda _, entry: entries.append(entry))

        hidden = await write_canaries(standby)
        data_of(await standby.write("sys/namespaces/canary-namespace"))  # A standby cannot prepare this write.
        responses = [leader.vault.keys.decrypt_outcome(it.request_id, it.response, 0) for it in entries if it.response]

    assert [each for each in hidden for entry in entries if each in entry.encode()] == []
    assert b"canary-namespace" in b"".join(filter(None, responses))


@on_loop
async def test_a_secondary_opens_no_record_with_a_key_of_the_primarys_members(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.put("a", "replicated")

        opened = await opened_by(secondary.fake.vault.keys.barrier.keyring, primary.fake)

        assert b"replicated" in opened
        assert [each for each in members_keys(primary.fake) if each in opened] == []


@on_loop
async def test_a_revoked_secondary_opens_no_later_write(tmp_path):
    async with paired(tmp_path) as (primary, secondary):
        await primary.put("a", "earlier write")
        keyring = secondary.fake.vault.keys.barrier.keyring

        await primary.dr("primary/revoke-secondary", id=secondary.name)
        await primary.put("b", "later write")

        opened = await opened_by(keyring, primary.fake)
        assert (b"earlier write" in opened, b"later write" in opened) == (True, False)
