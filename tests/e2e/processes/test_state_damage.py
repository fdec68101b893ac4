"""The damage that chaos runs inject hits the pages and records that it names."""

import contextlib
import random
from collections import Counter
from pathlib import Path

import lmdb
import pytest

from conclave.storage.environment import LMDB_FILE
from conclave.storage.state.store import Applied, LmdbState
from tests.support.state_damage import Damage, PageKind, damage_page, pages_of, plant_record, records_of

RECORDS = {b"%032d" % number: b"v" * (100 if number % 100 else 3000) for number in range(600)}


@pytest.fixture
def state(tmp_path: Path) -> Path:
    with contextlib.closing(LmdbState(tmp_path / "state")) as store:
        store.flush(RECORDS, Applied(1, 1))
    return store.directory


def test_the_pages_of_a_table_are_those_that_lmdb_counts(state: Path) -> None:
    with lmdb.open(str(state), readonly=True, max_dbs=1) as env, env.begin() as transaction:
        counted = transaction.stat(env.open_db(b"data", transaction))

    found = Counter(f"{page.kind}_pages" for page in pages_of(state) if page.table == "data")

    assert found == {name: count for name, count in counted.items() if name.endswith("_pages")}


@pytest.mark.parametrize("damage", Damage)
@pytest.mark.parametrize("kind", PageKind)
def test_damage_changes_one_page_of_its_kind(state: Path, kind: PageKind, damage: Damage) -> None:
    pages, before = pages_of(state), (state / LMDB_FILE).read_bytes()

    damage_page(state, kind, damage, random.Random(1))

    after = (state / LMDB_FILE).read_bytes()
    parts = [(page.kind, slice(page.whole.start, page.whole.stop)) for page in pages]
    assert [each for each, part in parts if before[part] != after[part]] == [kind]


def test_planted_records_leave_a_valid_state(state: Path) -> None:
    missing, stale, *others = RECORDS

    plant_record(state, missing, None)
    plant_record(state, stale, b"old")

    assert records_of(state) == {stale: b"old"} | {key: RECORDS[key] for key in others}
