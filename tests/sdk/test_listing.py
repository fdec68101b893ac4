"""The pages of a large directory are always current, and only the first one reads all records."""

import pytest
from hypothesis import given, settings
from hypothesis.strategies import randoms

from conclave.sdk import listing
from conclave.sdk.engine import Response
from conclave.storage.barrier import sorted_names
from conclave.storage.barrier.tree import Directory
from conclave.storage.state import overlay
from tests.clients import client
from tests.support.fakes import data_of, on_loop, started_vault
from tests.system.snapshot_files import restore, saved

LARGE = 3 * listing.PIECE_NAMES


def fill(view):
    storage = view.mount_storage(view.router.locate("kv/").mount.uuid)
    for number in range(LARGE):
        storage.put(f"data/n{number:04}", b"{}")
    return view


def page(vault, after, limit, folder="", **more):
    outcome = vault.list(f"kv/{folder}", query={"after": after, "limit": str(limit)}, **more)
    return data_of(outcome)["keys"] if isinstance(outcome, Response) else []


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/kv", {"type": "kv"})
        vault.commit(fill(vault.fake.view()))
        yield vault


def test_a_later_page_reads_only_the_records_that_have_changed(vault, monkeypatch):
    assert page(vault, "", 2) == ["n0000", "n0001"]
    vault.write("kv/n0001-new/inner", {"k": "v"})
    vault.delete("kv/n0002")
    read, name_under = [], Directory.name_under
    monkeypatch.setattr(Directory, "name_under", lambda self, key: read.append(key) or name_under(self, key))

    assert page(vault, "n0001", 2) == ["n0001-new/", "n0003"]
    assert len(read) == 2


def test_a_page_within_a_write_is_the_same(vault):
    token = vault.new_token(policies=["root"], num_uses=5).client_token

    assert page(vault, "n0001", 2, token=token) == ["n0002", "n0003"]


@settings(max_examples=30)
@given(randoms(use_true_random=True))
def test_every_page_is_a_part_of_the_whole_listing(random):
    with pytest.MonkeyPatch.context() as patch, client() as vault:
        for module, name, value in (
            (listing, "PIECE_NAMES", 2),
            (sorted_names, "READ_AT_ONCE", 2),
            (sorted_names, "MERGED_AT_ONCE", 3),
            (sorted_names, "NAMES_MAX", 14),
            (overlay, "JOURNALS_MAX", 2),
            (overlay, "JOURNAL_KEYS_MAX", 4),
        ):
            patch.setattr(module, name, value)
        vault.write("sys/mounts/kv", {"type": "kv"})
        for _ in range(30):
            for _ in range(random.randint(0, 6)):
                path = "kv/" + "/".join(random.choices("abcde", k=random.randint(1, 2)))
                vault.write(path, {"k": "v"}) if random.random() < 0.6 else vault.delete(path)
            folder, after, limit = (
                random.choice(["", "", "a/", "b/"]),
                random.choice(["", "b", "b/"]),
                random.randint(1, 9),
            )

            assert page(vault, after, limit, folder) == page(vault, after, 0, folder)[:limit]


@on_loop
async def test_a_page_shows_the_state_of_a_restored_snapshot():
    async with started_vault() as fake:
        await fake.mount("kv/", "kv")
        await fake.commit(fill(fake.view()))
        snapshot = await saved(fake)
        await fake.delete("kv/n0000")
        assert data_of(await fake.list("kv/", query={"limit": "1"}))["keys"] == ["n0001"]

        assert await restore(fake, snapshot) == Response()

        assert data_of(await fake.list("kv/", query={"limit": "1"}))["keys"] == ["n0000"]
