"""The storage keys of the event log (docs/internals/storage.md).

A row's key is the table's id (16 bytes), the time of its entry (8), the size of all rows up to its end (8), and the topic of
a single event (8). So the keys alone tell the age and the size of the log, and let a node pass rows that nobody wants. The
ids are the same in every cluster: a restore drops the rows of a snapshot without its keys.
"""

import struct
from hashlib import blake2b
from typing import Final

EVENT_TABLE: Final = blake2b(b"rows", digest_size=16, person=b"conclave.events").digest()
RECORDING_KEY: Final = blake2b(b"recording", digest_size=32, person=b"conclave.events").digest()
"""The record that exists while events are recorded."""
TOPIC_BYTES: Final = 8
"""A stored event starts with its topic: a keyed hash of its namespace, directory and type."""
ROW_OVERHEAD_BYTES: Final = 80
"""What a row needs besides its events: the key, the nonce, the tag and the framing."""

_KEY: Final = struct.Struct(">16sQQ")


def row_key(time_ns: int, end_bytes: int = 0, topic: bytes = b"") -> bytes:
    """Return the key of a row; without `end_bytes`, the lowest key of that time."""
    return _KEY.pack(EVENT_TABLE, time_ns, end_bytes) + topic


def time_of(key: bytes) -> int:
    return int.from_bytes(key[16:24], "big")


def end_of(key: bytes) -> int:
    """Return the size of all rows up to the end of this one, including the deleted ones."""
    return int.from_bytes(key[24:32], "big")


def topic_of(key: bytes) -> bytes:
    """Return the topic of a row with one event; empty for other rows."""
    return key[32:]
