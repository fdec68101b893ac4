"""A salvage reads around the damage in the file of an open state."""

import contextlib
import random

import pytest

from conclave.storage.state.store import Applied, LmdbState
from tests.support.state_damage import PageKind, flip_bit, pages_of, zero_page

RECORDS = {b"%04d" % number: random.Random(number).randbytes(200 if number % 50 else 9000) for number in range(400)}


@pytest.fixture(params=[False, True], ids=["first table", "second table"])
def state(tmp_path, request):
    with contextlib.closing(LmdbState(tmp_path / "state")) as state:
        state.flush(RECORDS, Applied(1, is_swapped=request.param))
        state.refresh()
        yield state


@pytest.fixture
def reader(state):
    with contextlib.closing(state.open_reader()) as reader:
        yield reader


def leaves_of(state):
    return [page for page in pages_of(state.directory) if page.kind is PageKind.LEAF and page.table != "meta"]


def test_all_intact_records_remain_despite_later_writes(state, reader):
    for index in range(2, 6):
        state.flush(dict.fromkeys(RECORDS, b"later"), Applied(index))

    assert list(reader.remains()) == list(RECORDS.items())


def test_a_zeroed_page_loses_only_its_own_records(state, reader):
    page = leaves_of(state)[3]
    content = (state.directory / "data.mdb").read_bytes()
    lost = {content[part.start : part.stop] for part in page.contents}
    zero_page(state.directory, page)

    assert dict(reader.remains()) == {key: value for key, value in RECORDS.items() if key not in lost} != RECORDS


def test_a_salvage_does_not_need_the_applied_record(state):
    zero_page(state.directory, next(page for page in pages_of(state.directory) if page.table == "meta"))

    with contextlib.closing(state.open_reader(is_salvage=True)) as reader:
        assert dict(reader.remains()) == RECORDS


def test_a_wrong_bit_in_any_header_loses_at_most_one_page(state, reader):
    page, chooser = leaves_of(state)[0], random.Random(1)
    for offset in (offset for part in page.headers for offset in part):
        flip_bit(state.directory, offset, bit := chooser.randrange(8))
        assert len(RECORDS.items() - set(reader.remains())) < len(page.headers)
        flip_bit(state.directory, offset, bit)
