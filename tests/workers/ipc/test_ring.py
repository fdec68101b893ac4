"""A reader gets the record that was written at a position, or none."""

import mmap
import os

from hypothesis import given
from hypothesis.strategies import binary, integers, lists

from conclave.formats.pem import memory_file
from conclave.workers.ipc.lease_page import PAGE_BYTES
from conclave.workers.ipc.ring import Ring

HEADER_BYTES = 16


def test_an_empty_ring_has_no_record():
    assert Ring(bytearray(PAGE_BYTES + 64)).read(0) is None


@given(integers(20, 150), lists(binary(min_size=1, max_size=80), max_size=20))
def test_recent_records_are_readable_and_older_ones_are_never_wrong(size, records):
    memory = bytearray(PAGE_BYTES + size)
    writer, reader, expected = Ring(memory), Ring(memory), {}

    for record in records:
        position = writer.end
        writer.append(record)
        expected[position] = (record, writer.end)

    for position, found in expected.items():
        assert reader.read(position) in ([found] if writer.end - position <= size else [found, None])
    assert memory[:-size] == bytes(PAGE_BYTES)


def test_a_newer_record_at_the_same_offset_is_not_taken_for_the_old_one():
    ring = Ring(bytearray(PAGE_BYTES + HEADER_BYTES + 4))

    ring.append(b"old!")
    ring.append(b"new!")

    assert ring.read(0) is None
    assert ring.read(ring.size_bytes) == (b"new!", ring.end)


def test_an_oversized_record_is_unreadable_but_the_next_one_is_not():
    ring = Ring(bytearray(PAGE_BYTES + 64))
    ring.append(bytes(64 - HEADER_BYTES + 1))
    assert ring.read(0) is None

    ring.append(b"next")

    assert ring.read(65) == (b"next", ring.end)


@given(integers(0, HEADER_BYTES + 5), integers(1, 255))
def test_any_overwritten_byte_is_detected(place, change):
    memory = bytearray(PAGE_BYTES + 64)
    Ring(memory).append(b"record")

    memory[PAGE_BYTES + place] ^= change

    assert Ring(memory).read(0) is None


def test_only_flushed_records_give_their_memory_back():
    with os.fdopen(memory_file("ring"), "wb") as file:
        file.truncate(8 << 20)
        memory = mmap.mmap(file.fileno(), 0)
        memory[:PAGE_BYTES] = page = b"p" * PAGE_BYTES
        ring = Ring(memory)
        for size in [100_000] * 100 + [7 << 20] * 3 + [100_000] * 30:
            position, record = ring.end, b"r" * size
            ring.append(record)

            ring.release(position)

            assert ring.read(position) == (record, ring.end)
        assert memory[:PAGE_BYTES] == page
        assert os.fstat(file.fileno()).st_blocks * 512 < 3 << 20


def test_a_busy_ring_keeps_its_memory_until_a_small_flush():
    with os.fdopen(memory_file("ring"), "wb") as file:
        file.truncate(16 << 20)
        ring, used = Ring(mmap.mmap(file.fileno(), 0)), []
        for size in [3 << 20] * 4 + [100]:
            ring.append(b"r" * size)

            ring.release(ring.end)

            used.append(os.fstat(file.fileno()).st_blocks * 512)
        assert used[-2] >= 12 << 20
        assert used[-1] < 3 << 20
