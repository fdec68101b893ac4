"""Encoding of the append-only log's batches and segments, and the detection of torn batches.

A *segment* is one file of the log. A *batch* is the data of one write and sync. A crash during that write can leave the last
batch *torn*: some of its sectors are written, and the others still hold zeros.

Pure: it opens no file and does not interpret bodies; `file_log` does. Layout (docs/internals/storage.md), with sizes in
bytes, and integers big endian:

    file    magic (8) · number (8) · sequence of its first batch (8) · body checksum of the batch before that one (4)
            · CRC-32C of this head (4) · batches · zeros
    batch   magic (4) · length of body (4) · sequence (8) · CRC-32C of the body, seeded with that of the batch before (4)
            · CRC-32C of this head (4) · body · 1 to 8 bytes 0xff, up to a multiple of 8

The sequence numbers of a log's batches have no gap, and the chained checksums detect a batch that was moved. The
argument `chained` is always the body checksum of the previous batch.
"""

import struct
from typing import Final

from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt

SECTOR_BYTES: Final = 512
"""The smallest unit that a disk writes atomically."""
_FILE_MAGIC: Final = b"cnclog01"
_FILE_HEAD: Final = struct.Struct(">8sQQII")
_BATCH_MAGIC: Final = b"\xc1\xba\x7c\x68"
_BATCH_HEAD: Final = struct.Struct(">4sIQII")
_BATCH_ALIGNMENT: Final = 8
_CHECKSUM: Final = struct.Struct(">I")

FILE_HEAD_BYTES: Final = _FILE_HEAD.size
BATCH_HEAD_BYTES: Final = _BATCH_HEAD.size


def encode_batch(body: bytes, sequence: int, chained: int) -> tuple[bytes, int]:
    """Return a padded batch, and the checksum of its body, which seeds that of the next batch."""
    own = checksum(body, chained)
    head = _BATCH_HEAD.pack(_BATCH_MAGIC, len(body), sequence, own, 0)[: -_CHECKSUM.size]
    batch = head + _CHECKSUM.pack(checksum(head)) + body
    # No sector of a complete batch is all zeros: it begins with the magic, ends with 0xff and contains encrypted data.
    return batch.ljust(batch_bytes(len(body)), b"\xff"), own


def batch_bytes(body_bytes: int) -> int:
    """Return the length of a batch with a body of this length, including its padding of at least one byte."""
    return ((BATCH_HEAD_BYTES + body_bytes) // _BATCH_ALIGNMENT + 1) * _BATCH_ALIGNMENT


def open_batch_head(content: bytes, offset: int) -> tuple[int, int, int] | None:
    """Return body length, sequence and body checksum; None if no batch begins here."""
    head = content[offset : offset + BATCH_HEAD_BYTES]
    if len(head) < BATCH_HEAD_BYTES:
        return None
    magic, length, sequence, own_checksum, head_checksum = _BATCH_HEAD.unpack(head)
    if magic != _BATCH_MAGIC or checksum(head[: -_CHECKSUM.size]) != head_checksum:
        return None
    return length, sequence, own_checksum


def open_batch(content: bytes, offset: int, sequence: int, chained: int) -> bytes | None:
    """Return the body of the batch at `offset`; None if the batch is missing or incomplete."""
    head = open_batch_head(content, offset)
    if head is None:
        return None
    length, own_sequence, own_checksum = head
    if own_sequence != sequence:
        return None
    start = offset + BATCH_HEAD_BYTES
    body = content[start : start + length]
    return body if len(body) == length and checksum(body, chained) == own_checksum else None


def body_checksum(content: bytes, offset: int) -> int:
    """Return the body's checksum of the complete batch at `offset`."""
    head = open_batch_head(content, offset)
    assert head is not None, "it was opened"
    _length, _sequence, own_checksum = head
    return own_checksum


def is_torn(content: bytes, offset: int, sequence: int) -> bool:
    """Tell whether the bytes at `offset` can be a batch that was only partly written, and so was never acknowledged.

    They cannot be if a later batch follows, because a batch is begun only after the previous one was synced. Nor if every
    sector has data: then the whole batch was written, and was corrupted later. One case remains undetected: a disk that
    loses a sector of the last batch after a successful sync.
    """
    if _has_later_batch(content, offset, sequence):
        return False
    head = open_batch_head(content, offset)
    if head is None:  # The batch's length is unknown, so only the sectors of its head can be examined.
        end = offset + BATCH_HEAD_BYTES
    else:
        length, _sequence, _checksum = head
        end = offset + batch_bytes(length)
    return end > len(content) or _has_empty_sector(content, offset, end)


def _has_later_batch(content: bytes, offset: int, sequence: int) -> bool:
    found = content.find(_BATCH_MAGIC, offset)
    while found >= 0:
        head = open_batch_head(content, found)
        if head is not None:
            _length, found_sequence, _checksum = head
            if found_sequence > sequence:
                return True
        found = content.find(_BATCH_MAGIC, found + 1)
    return False


def _has_empty_sector(content: bytes, start: int, end: int) -> bool:
    """Tell whether any sector has only zeros, as far as it lies between `start` and `end`."""
    while start < end:
        sector_end = min((start // SECTOR_BYTES + 1) * SECTOR_BYTES, end)
        if not any(content[start:sector_end]):
            return True
        start = sector_end
    return False


def file_head(number: int, sequence: int, chained: int) -> bytes:
    """Return the head of a segment; `sequence` is that of its first batch, `chained` the checksum before it."""
    head = _FILE_HEAD.pack(_FILE_MAGIC, number, sequence, chained, 0)[: -_CHECKSUM.size]
    return head + _CHECKSUM.pack(checksum(head))


def open_file_head(content: bytes) -> tuple[int, int, int]:
    """Return number, first sequence and the checksum before it.

    Raises:
        Corrupt: this is no head of a segment.
    """
    head = content[:FILE_HEAD_BYTES]
    if len(head) < FILE_HEAD_BYTES or not head.startswith(_FILE_MAGIC):
        raise Corrupt("log: a segment has no head, or that of a newer version")
    _, number, sequence, chained, head_checksum = _FILE_HEAD.unpack(head)
    if checksum(head[: -_CHECKSUM.size]) != head_checksum:
        raise Corrupt("log: the head of a segment has a wrong checksum")
    return number, sequence, chained
