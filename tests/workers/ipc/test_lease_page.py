"""A reader gets a complete status or none."""

from hypothesis import given
from hypothesis.strategies import builds, floats, integers

from conclave.workers.ipc.lease_page import PAGE_BYTES, Page, Status

statuses = builds(Status, floats(0, 1e9), *[integers(-(2**63), 2**63 - 1)] * (len(Status._fields) - 1))


def written(status):
    memory = bytearray(PAGE_BYTES)
    Page(memory).write(status)
    return memory


def test_a_page_that_was_never_written_has_no_status():
    assert Page(bytearray(PAGE_BYTES)).read() is None


@given(statuses, statuses)
def test_a_reader_sees_each_write_and_the_ring_is_untouched(first, second):
    memory = bytearray(PAGE_BYTES) + b"ring"
    writer, reader = Page(memory), Page(memory)

    for status in (first, second, first):
        writer.write(status)
        assert reader.read() == reader.read() == status
    assert memory[PAGE_BYTES:] == b"ring"


@given(statuses, statuses, integers(0, 2**PAGE_BYTES - 1))
def test_a_torn_page_shows_neither_a_mixture_nor_the_remembered_status(old, new, arrived):
    memory, before, after = written(old), bytes(written(old)), bytes(written(new))
    reader = Page(memory)
    reader.read()

    memory[:] = [(before, after)[arrived >> place & 1][place] for place in range(PAGE_BYTES)]

    assert reader.read() == {before: old, after: new}.get(bytes(memory))


def test_a_reader_tries_again_until_the_write_is_complete():
    status = Status(1.5, 7)
    copies = iter([bytes(PAGE_BYTES)] * 5 + [written(status)])

    class Changing(bytearray):
        def __getitem__(self, _place):
            return next(copies)

    assert Page(Changing()).read() == status
