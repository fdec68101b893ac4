"""Damage to a closed state: it is found before LMDB opens the file, or it is harmless."""

import os
import shutil
from contextlib import closing
from random import Random

import pytest

from conclave.storage.errors import Corrupt
from conclave.storage.state.store import TABLES, Applied, LmdbState, Staging
from conclave.storage.state.verification import verify_file
from tests.support.state_damage import Damage, PageKind, damage_page, flip_bit, pages_of, records_of, zero_page


def churn(state, random, *, clears=False):
    keys = list(state.keys(b""))
    puts = {random.randbytes(random.choice([32, 41])): bytes(random.choice([0, 51, 300, 9000])) for _ in range(60)}
    puts |= {
        key: random.choice([None, None, b"x"]) for key in random.sample(keys, len(keys) // random.choice([1, 4, 30]))
    }
    state.flush(puts, Applied(state.applied[0] + 1, 1), Staging({}, clears_live=clears, clears_staged=False))
    state.refresh()


@pytest.fixture
def directory(tmp_path):
    with closing(LmdbState(tmp_path / "state")) as state:
        for seed in range(4):
            churn(state, Random(seed))
    return state.directory


def test_no_history_of_writes_readers_and_restores_looks_like_damage(directory):
    random = Random(1)
    with closing(LmdbState(directory)) as state:
        for _ in range(8):
            with closing(state.open_reader()):
                for _ in range(random.randrange(12)):
                    churn(state, random, clears=random.random() < 0.1)
                    verify_file(directory, TABLES)


def test_every_zeroed_page_is_found(directory):
    intact = (directory / "data.mdb").read_bytes()
    pages = pages_of(directory)
    assert {page.kind for page in pages} == set(PageKind)

    for page in pages:
        (directory / "data.mdb").write_bytes(intact)
        zero_page(directory, page)
        with pytest.raises(Corrupt, match="is damaged"):
            LmdbState(directory)


@pytest.mark.parametrize("damage", [Damage.HEADER_BIT, Damage.CONTENT_BIT])
@pytest.mark.parametrize("kind", PageKind)
def test_a_flipped_bit_is_found_or_affects_one_record_at_most(directory, kind, damage):
    intact, records = (directory / "data.mdb").read_bytes(), records_of(directory)

    for seed in range(15):
        (directory / "data.mdb").write_bytes(intact)
        what = damage_page(directory, kind, damage, Random(seed))
        try:
            state = LmdbState(directory)
        except Corrupt:
            continue
        with closing(state):
            changed = sum(state.get(key) != value for key, value in records.items())
            is_previous = kind is PageKind.META and state.applied[0] == 3  # The log replays the rest.
            assert is_previous or changed <= (kind in {PageKind.LEAF, PageKind.OVERFLOW}), what
            churn(state, Random(seed))
        verify_file(directory, TABLES)


def test_a_leaf_that_hides_its_last_record_is_found(directory):
    leaf = next(page for page in pages_of(directory) if page.table == "data" and page.kind is PageKind.LEAF)
    content = bytearray((directory / "data.mdb").read_bytes())
    content[leaf.whole.start + 12] -= 2
    (directory / "data.mdb").write_bytes(content)

    with pytest.raises(Corrupt, match="do not fill it"):
        LmdbState(directory)


def test_pages_whose_last_write_was_lost_are_found(directory):
    file = directory / "data.mdb"
    old = file.read_bytes()
    with closing(LmdbState(directory)) as state:
        churn(state, Random(9))
    new = file.read_bytes()
    spans = [slice(page.whole.start, page.whole.stop) for page in pages_of(directory) if page.kind is not PageKind.META]
    stale = [span for span in spans if old[span] not in (b"", new[span])]
    assert stale

    for span in stale:
        file.write_bytes(new[: span.start] + old[span] + new[span.stop :])
        with pytest.raises(Corrupt):
            LmdbState(directory)


@pytest.mark.parametrize("size_bytes", [1, 4096, 8192, 50_000])
def test_a_truncated_file_is_found(directory, size_bytes):
    os.truncate(directory / "data.mdb", size_bytes)

    with pytest.raises(Corrupt):
        LmdbState(directory)


def test_records_without_an_applied_record_are_not_a_new_state(directory):
    (leaf,) = (page for page in pages_of(directory) if page.table == "meta")
    flip_bit(directory, leaf.contents[0].start, 0)

    with pytest.raises(Corrupt, match="applied record is missing"):
        LmdbState(directory)


def test_a_damaged_installation_is_dropped(directory):
    unfinished = shutil.copytree(directory, directory.with_name("state.new"))
    damage_page(unfinished, PageKind.LEAF, Damage.ZEROED, Random(1))

    LmdbState(directory).close()

    assert not unfinished.exists()
