"""The newest history of an archive that was emptied, and got its old objects back."""

import asyncio

import pytest

from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import one_piece
from conclave.storage.archive.segment import Position, next_segment
from conclave.storage.errors import InColdStorage, ObjectStoreError, ReadDenied
from tests.storage.archive.histories import SECOND, START, MemoryStore
from tests.storage.archive.test_segment import KEYRING
from tests.storage.archive.test_survey import base_name, three_periods
from tests.support.fakes import on_loop


async def write(archive, count, time_ns):
    """Write a history from segment 1 on, over the present objects."""
    fields = {"owner": "c", "version": 7, "until_ns": time_ns}
    base = await archive.upload_base(one_piece(b"base"), index=1, key_term=1, first_segment=1)
    segment, first = None, {"base": base, "reset_ns": time_ns}
    for number in range(1, count + 1):
        last = Position(number, 1, (time_ns + number).to_bytes(8))
        segment = next_segment(segment, [], KEYRING, last=last, **fields, **({} if segment else first))
        archive.store.objects[archive.segment_name(number)] = segment.encoded
    return segment.header


@pytest.mark.parametrize("count", [3, 1010])
@on_loop
async def test_a_fetch_without_a_time_takes_the_newer_history(count):
    archive = Archive(MemoryStore(), "v")
    old = await write(archive, count + 20, 1)
    new = await write(archive, count, 10_000)

    assert (await archive.find()).last == new
    await write(archive, 1, 1)
    assert count < 1000 or await archive.newest(old) == new


@on_loop
async def test_an_old_claim_that_cannot_be_read_is_passed_over():
    class ColdStore(MemoryStore):
        async def read(self, name):
            if name.endswith("01.seg"):
                raise ObjectStoreError("status 403, InvalidObjectState")
            return await super().read(name)

    archive = Archive(ColdStore(), "v")
    head = await write(archive, 3, START)

    assert await archive.newest(head) == head


class DenyingStore(MemoryStore):
    def __init__(self, suffix, error=ReadDenied):
        super().__init__()
        self.suffix, self.error = suffix, error

    def require_readable(self, name):
        if name.endswith(self.suffix):
            raise self.error("no access")


@on_loop
async def test_a_newer_history_with_a_denied_end_is_not_passed_over():
    archive = Archive(DenyingStore("03.seg"), "v")
    old = await write(archive, 40, 1)
    new = await write(archive, 3, 10_000)

    with pytest.raises(ReadDenied, match="another path_prefix"):
        await archive.newest(old)
    with pytest.raises(ReadDenied):
        await archive.find()
    archive.store.suffix = ()
    assert await archive.newest(old) == new


@on_loop
async def test_a_newer_history_without_any_readable_segment_is_not_passed_over():
    archive = Archive(DenyingStore(("01.seg", "02.seg", "03.seg")), "v")
    await write(archive, 40, 1)
    await write(archive, 3, 10_000)

    with pytest.raises(ReadDenied):
        await archive.find()


@pytest.mark.parametrize(("count", "is_younger"), [(1, False), (3, True)])
@on_loop
async def test_a_denied_segment_is_younger_if_it_was_stored_after_a_higher_number(count, is_younger):
    archive = Archive(DenyingStore("03.seg"), "v")
    await write(archive, 9, 1000)
    await archive.store.delete([archive.segment_name(4)])
    await write(archive, count, 10_000)

    survey = await archive.survey()

    assert list(survey.denials) == [3]
    assert (survey.has_younger_denial(5), survey.has_younger_denial(2)) == (is_younger, False)


def test_a_denied_segment_is_younger_than_old_periods_that_were_copied_back_after_it():
    history = three_periods(store=DenyingStore("05.seg"))
    stamps = history.store.objects.stamps
    stamps |= {name: it._replace(stored_ns=START + 100 * SECOND + it.stored_ns) for name, it in stamps.items()}

    assert asyncio.run(history.archive.survey()).has_younger_denial(11)


@pytest.mark.parametrize("error", [InColdStorage, ObjectStoreError])
def test_an_unreadable_base_costs_only_its_own_times(error):
    history = three_periods(store=DenyingStore((), error))
    history.store.suffix = base_name(history, 0)

    survey = asyncio.run(history.archive.survey(tries_bases=True))

    assert (len(survey.periods), "no access" in survey.denial) == (2, True)
