"""Write sets: the encrypted effect of one operation, as a log entry.

A write set is opaque to consensus and to sealed followers. Its encoding is a version byte and a msgpack array; new fields go
last and have defaults. An entry without data is a new leader's no-op.

A restored snapshot goes through the log, too, but is too large for one entry. So many entries build a second, *staged* state
beside the live one, without a visible effect, and one entry swaps the two
(docs/internals/adr/0009-restoring-through-the-log.md). These entries have a version byte of their own, so that programs
without support for staging reject them.

The *log's time* is the cluster's time as of the applied entries: the highest `time_ns` so far, unless a `REWIND` lowers it.
"""

from enum import IntEnum
from typing import Final

import msgspec

from conclave.storage.errors import Corrupt, LimitExceeded

VERSION: Final = 1
VERSION_STAGED: Final = 2
ENTRY_BYTES_MAX: Final = (1 << 20) + (64 << 10)
"""The largest encoding: a value of 1 MiB, with space for names, tags and the records that change with it."""
KEY_BYTES_MIN: Final = 32
REQUEST_ID_BYTES: Final = 16


class Stage(IntEnum):
    """The effect of an entry on the staged state; the numbers never change."""

    NONE = 0  # none: puts and deletes change the live state
    BEGIN = 1  # drop the staged state, and begin a new one
    PUTS = 2  # puts change the staged state
    SWAP = 3  # the staged state replaces the live one
    ABANDON = 4  # drop the staged state
    REWIND = 5  # like `SWAP`, and the log's time becomes the entry's, also if that is earlier

    @property
    def swaps(self) -> bool:
        return self in (Stage.SWAP, Stage.REWIND)


class WriteSet(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The puts and deletes of one operation; a key is in at most one of them.

    Attributes:
        time_ns: the leader's clock, in nanoseconds since 1970; only `REWIND` can lower the log's time.
        puts: storage keys (32 bytes or more) with encrypted values.
        deletes: storage keys.
        request_id: empty, or the 16-byte id of a forwarded request.
        response: the encrypted response to that request; may be empty.
        stage: the effect on the staged state.
        stage_count: with a swap, the number of records that must be staged.
    """

    time_ns: int
    puts: list[tuple[bytes, bytes]] = []
    deletes: list[bytes] = []
    request_id: bytes = b""
    response: bytes = b""
    stage: Stage = Stage.NONE
    stage_count: int = 0

    def encode(self) -> bytes:
        """Return the bytes of the log entry.

        Raises:
            LimitExceeded: there are more than `ENTRY_BYTES_MAX`.
        """
        data = (_PREFIX_STAGED if self.stage else _PREFIX) + _ENCODER.encode(self)
        if len(data) > ENTRY_BYTES_MAX:
            raise LimitExceeded(f"one operation changes {len(data)} bytes; the most is {ENTRY_BYTES_MAX}")
        return data

    @staticmethod
    def decode(data: bytes) -> WriteSet:
        """Return the write set that `encode` wrote.

        Raises:
            Corrupt: the bytes are no write set of a version this program knows.
        """
        if data[:1] not in (_PREFIX, _PREFIX_STAGED):
            raise Corrupt(f"a write set of version {data[:1].hex() or 'none'} is not known; a newer version wrote it")
        try:
            write_set = _DECODER.decode(memoryview(data)[1:])
        except msgspec.DecodeError as error:
            raise Corrupt("a log entry is no write set") from error
        if (data[:1] == _PREFIX_STAGED) != (write_set.stage is not Stage.NONE):
            raise Corrupt("a write set's version does not fit its stage")
        if not write_set.is_well_formed():
            raise Corrupt("a write set has a key or request id of a wrong length")
        return write_set

    def is_well_formed(self) -> bool:
        """Whether all keys and the request id have valid lengths."""
        # Loops instead of generators, for speed: each node checks each entry.
        for key, _ in self.puts:
            if len(key) < KEY_BYTES_MIN:
                return False
        for key in self.deletes:
            if len(key) < KEY_BYTES_MIN:
                return False
        return len(self.request_id) in {0, REQUEST_ID_BYTES}


_PREFIX: Final = bytes([VERSION])
_PREFIX_STAGED: Final = bytes([VERSION_STAGED])
_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(WriteSet)
