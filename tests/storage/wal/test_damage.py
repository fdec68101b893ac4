"""The log never returns what it did not write: damage while it is open, foreign segments, short writes."""

import os
import shutil
from contextlib import closing

import pytest

from conclave.storage.errors import Corrupt, UnsupportedFormat
from conclave.storage.wal import store
from conclave.storage.wal.batches import FILE_HEAD_BYTES
from conclave.storage.wal.file_log import FileLog

LIMITLESS = 1 << 30
ENTRIES = [(1, index, 0, b"entry %d" % index) for index in range(1, 6)]


@pytest.fixture(autouse=True)
def no_entries_in_memory(monkeypatch):
    monkeypatch.setattr(store, "TAIL_BYTES_MAX", 0)


def opened(directory):
    """Open a log that begins a segment for each batch."""
    return closing(FileLog(directory, segment_bytes_max=1, fill_bytes=512))


def newest_segment(directory):
    return max(directory.glob("*.log"))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda content: content.replace(b"entry 3", b"entry 9"), "entry 3 has a wrong checksum"),
        (lambda content: content[: content.index(b"entry 3") - 1], "entry 3 is cut short"),
    ],
)
def test_an_entry_that_is_damaged_while_the_log_is_open_is_not_returned(tmp_path, damage, message):
    with opened(tmp_path) as log:
        log.append(None, ENTRIES)
        segment = newest_segment(tmp_path)
        segment.write_bytes(damage(segment.read_bytes()))

        assert log.read(1, 3, LIMITLESS) == ENTRIES[:2]
        with pytest.raises(Corrupt, match=message):
            log.read(1, 6, LIMITLESS)


@pytest.mark.parametrize(("bytes_max", "count"), [(0, 1), (14, 2), (20, 2)])
def test_a_read_from_the_disk_keeps_its_limit_but_returns_one_entry(tmp_path, bytes_max, count):
    with opened(tmp_path) as log:
        log.append(None, ENTRIES)

        assert log.read(1, 6, bytes_max) == ENTRIES[:count]


def test_a_truncation_during_a_read_is_no_corruption(tmp_path, monkeypatch):
    newer = (2, 2, 0, b"newer")
    with opened(tmp_path) as log:
        log.append(None, ENTRIES)
        read_disk = log._read_disk

        def truncate_first(*arguments):
            if log.term(2) == 1:
                log.append(None, [newer])
            return read_disk(*arguments)

        monkeypatch.setattr(log, "_read_disk", truncate_first)

        assert log.read(1, 3, LIMITLESS) == [ENTRIES[0], newer]


def test_a_flipped_bit_in_the_head_of_a_segment_is_corruption_and_nothing_is_removed(tmp_path):
    with opened(tmp_path) as log:
        log.append(None, ENTRIES)
    segment = newest_segment(tmp_path)
    intact = segment.read_bytes()

    for offset in range(FILE_HEAD_BYTES):
        damaged = bytearray(intact)
        damaged[offset] ^= 1
        segment.write_bytes(damaged)

        with pytest.raises(Corrupt, match="head"):
            opened(tmp_path)
        assert segment.read_bytes() == damaged


def test_a_segment_of_another_log_is_corruption(tmp_path):
    for vote, name in enumerate(["own", "other"]):
        with opened(tmp_path / name) as log:
            log.append((1, vote, 0), ENTRIES[:2])
            log.append(None, ENTRIES[2:])
    shutil.copy(newest_segment(tmp_path / "other"), tmp_path / "own")

    with pytest.raises(Corrupt, match="does not follow the one before it"):
        opened(tmp_path / "own")


def test_a_batch_of_a_newer_version_is_not_skipped(tmp_path):
    with opened(tmp_path) as log:
        log._write(bytes([200]))

    with pytest.raises(UnsupportedFormat, match="of kind 200"):
        opened(tmp_path)


def test_short_writes_lose_nothing(tmp_path, monkeypatch):
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda file, content, offset: pwrite(file, content[:7], offset))
    with opened(tmp_path) as log:
        log.append((1, 2, 3), ENTRIES)

    with opened(tmp_path) as log:
        assert (log.hard_state, log.read(1, 6, LIMITLESS)) == ((1, 2, 3), ENTRIES)
