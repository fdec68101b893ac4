"""The storage keys of the event log (docs/internals/storage.md).

The *event log* stores the events that clients subscribe to. Each Raft entry with events adds one record to it, a *row*. The
key of a row has these bytes:

    0 to 15    `EVENT_TABLE`
    16 to 23   the time of the row's entry
    24 to 31   the size of all rows up to the end of this one
    32 to 39   the topic of its events, only if all have the same
    40 to 43   their number, only with a topic

So the keys alone tell the age and the size of the log, and let a node skip rows that no subscriber wants.

`EVENT_TABLE` and `RECORDING_KEY` are the same in every cluster. A restore finds the rows in a snapshot by `EVENT_TABLE`, so
it can drop them without that snapshot's encryption keys.
"""

import struct
from collections.abc import Sequence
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


def row_key(time_ns: int, end_bytes: int = 0, events: Sequence[bytes] = ()) -> bytes:
    """Return the key of a row; without `end_bytes`, the lowest key of that time."""
    key = _KEY.pack(EVENT_TABLE, time_ns, end_bytes)
    topics = {each[:TOPIC_BYTES] for each in events}
    if len(topics) == 1 and events[0]:
        return key + topics.pop() + len(events).to_bytes(4, "big")
    return key


def time_of(key: bytes) -> int:
    return int.from_bytes(key[16:24], "big")


def end_of(key: bytes) -> int:
    """Return the size of all rows up to the end of this one, including the deleted ones."""
    return int.from_bytes(key[24:32], "big")


def topic_of(key: bytes) -> bytes:
    """Return the topic of all events of a row; empty if they differ."""
    return key[32:40]


def count_of(key: bytes) -> int:
    """Return the number of events in a row with a topic."""
    return int.from_bytes(key[40:], "big")
