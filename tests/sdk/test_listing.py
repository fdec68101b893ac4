"""The pages of a large directory are always current, and only the first one reads all records."""

import pytest

from conclave.sdk import listing
from conclave.sdk.engine import Response
from conclave.sdk.errors import NotFound
from conclave.storage.barrier.sorted_names import LARGE_NAMES
from conclave.storage.barrier.tree import Directory
from tests.clients import client
from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.teams import SEAL, started_teams
from tests.system.snapshot_files import restore, saved

LARGE = 3 * LARGE_NAMES
NAMES = [f"n{number:04}" for number in range(LARGE)]


def fill(view):
    storage = view.mount_storage(view.router.locate("kv/").mount.uuid)
    for name in NAMES:
        storage.put(f"data/{name}", b"{}")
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


@pytest.fixture
def read(monkeypatch):
    """The storage keys of the records whose names were read for the cache."""
    keys, record_under = [], Directory.record_under
    monkeypatch.setattr(Directory, "record_under", lambda self, key: keys.append(key) or record_under(self, key))
    return keys


def test_a_later_page_reads_only_the_new_records(vault, read):
    assert page(vault, "", 2) == ["n0000", "n0001"]
    vault.write("kv/n0001-new/inner", {"k": "v"})
    vault.write("kv/n0003", {"k": "v"})
    vault.delete("kv/n0002")

    assert page(vault, "n0001", 2) == ["n0001-new/", "n0003"]
    assert len(read) == LARGE + 1


def test_whole_listings_and_those_within_a_write_use_the_cache(vault, read, monkeypatch):
    token = vault.new_token(policies=["root"], num_uses=5).client_token
    monkeypatch.delattr(listing, "_names")

    assert page(vault, "n0001", 2, token=token) == ["n0002", "n0003"]
    assert vault.keys("kv/") == page(vault, "", 2**62) == NAMES
    assert page(vault, NAMES[-1], 1) == []
    assert len(read) == LARGE


def stored(vault):
    view = vault.fake.view()
    return view.mount_storage(view.router.locate("kv/").mount.uuid)


@pytest.mark.parametrize("limit", [-1, 0, 1, listing.PIECE_NAMES + 1])
def test_a_described_page_reads_only_until_it_is_full(vault, limit):
    examined = []

    def describe(name):
        examined.append(name)
        return {} if int(name[1:]) % 2 == 0 else None

    response = vault.run(listing.list_described(stored(vault), "data", listing.Page("n0009", limit), describe))

    expected = NAMES[10::2][: limit if limit > 0 else None]
    assert response.data == {"keys": expected, "key_info": {name: {} for name in expected}}
    assert examined == NAMES[10:][: 2 * limit - 1 if limit > 0 else None]


@pytest.mark.parametrize(("directory", "after"), [("data", NAMES[-1]), ("missing", "")])
def test_an_empty_described_page_is_not_found(vault, directory, after):
    with pytest.raises(NotFound):
        vault.run(listing.list_described(stored(vault), directory, listing.Page(after), str))


@pytest.mark.parametrize("count", [0, LARGE_NAMES - 1, LARGE_NAMES, LARGE_NAMES + 1])
def test_an_iteration_yields_each_name_once_and_in_order(vault, count):
    storage = stored(vault)
    for name in NAMES[:count]:
        storage.put(f"other/{name}", b"")

    async def names():
        return [name async for name in listing.names_in(storage, "other/")]

    assert vault.run(names()) == NAMES[:count]


@pytest.mark.parametrize(("directory", "expected"), [("data/", NAMES[10:]), ("missing/", [])])
def test_sorted_pieces_add_up_to_the_names_after_one(vault, directory, expected):
    pieces = list(listing.sorted_pieces(stored(vault), directory, "n0009"))

    assert [name for piece in pieces for name in piece] == expected
    assert max(map(len, pieces)) <= listing.PIECE_NAMES


def test_a_sealed_namespace_leaves_no_names_in_memory():
    with started_teams() as teams:
        teams.create("safe", seal=SEAL)
        vault = teams.vault
        for name in NAMES[:LARGE_NAMES]:
            vault.write(f"safe/kv/large/{name}", {"k": "v"})
        assert vault.keys("safe/kv/large") == NAMES[:LARGE_NAMES]
        assert "large/" in vault.keys("safe/kv/")

        vault.write("sys/namespaces/safe/seal")

        assert not vault.fake.overlay.followers
        assert "large/" not in vault.fake.view().barrier._names.values()
        teams.unseal("safe")
        assert vault.keys("safe/kv/large") == NAMES[:LARGE_NAMES]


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
