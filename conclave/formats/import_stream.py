"""The body of `sys/import`: the decrypted records of a snapshot of Vault or OpenBao. Pure.

The import command decrypts the snapshot on the operator's machine (`migration/snapshot.py`), and sends this stream of frames
to the server (`system/replication/importing/`):

    header | block | block | … | end

Each frame is its length (4 bytes, big endian) and msgpack. A block maps paths to values. The paths are in ascending order
across all blocks.
The end is a frame of length 0, so a stream that was cut off never looks complete.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec import Struct

VERSION: Final = 1
BLOCK_BYTES: Final = 4096
"""A block ends at this size. The server decrypts a whole block to find one record."""
FRAME_BYTES_MAX: Final = 64 << 20
"""Vault's requests have at most 32 MiB, and Base64 adds a third."""

_LENGTH_BYTES: Final = 4
END: Final = bytes(_LENGTH_BYTES)


class NamespaceKey(Struct, frozen=True):
    """The new key of a namespace that has its own seal in the source.

    The namespace keeps its key shares. The command generates the key, and encrypts it under the combined shares itself, so
    that the shares need not be sent to the server.
    """

    shares: int  # their number
    threshold: int
    wrapped_key: bytes  # `key`, encrypted; the server stores this
    key: bytes  # in clear, for writing the namespace's records and unsealing it
    is_sealed: bool  # by an operator of the source; otherwise, the import unseals it


class LeftOut(Struct, frozen=True):
    """Something whose records the command does not send, for the report."""

    path: str
    reason: str
    remedy: str


class Header(Struct, frozen=True):
    """The origin of the records."""

    version: int
    product: str  # "vault" or "openbao"
    cluster_id: str
    index: int  # of the source's log
    record_count: int  # of the snapshot, for progress; the stream leaves some out
    namespace_keys: dict[str, NamespaceKey] = {}  # by the namespace's id
    left_out: tuple[LeftOut, ...] = ()


def encode(header: Header, records: Iterable[tuple[str, bytes]]) -> Iterator[bytes]:
    """Yield the frames of a stream."""
    yield _frame(header)
    block: dict[str, bytes] = {}
    size_bytes = 0
    for path, value in records:
        block[path] = value
        size_bytes += len(path) + len(value)
        if size_bytes >= BLOCK_BYTES:
            yield _frame(block)
            block = {}
            size_bytes = 0
    if block:
        yield _frame(block)
    yield END


def _frame(content: object) -> bytes:
    encoded = msgspec.msgpack.encode(content)
    return len(encoded).to_bytes(_LENGTH_BYTES) + encoded


decode_header: Final = msgspec.msgpack.Decoder(Header).decode
decode_block: Final = msgspec.msgpack.Decoder(dict[str, bytes]).decode


class _Versioned(Struct):
    version: int


def version_of(header: bytes) -> int:
    """Return the version in a header, whose other fields may be unknown."""
    return msgspec.msgpack.decode(header, type=_Versioned).version


class FrameReader:
    """Splits the pieces of a stream into the contents of its frames."""

    def __init__(self) -> None:
        self._received = bytearray()
        self.has_ended = False

    def take(self, piece: bytes) -> list[bytes]:
        """Return the frames that a piece completes, without the end.

        Raises:
            ValueError: a frame is too long, or bytes follow the end.
        """
        received = self._received
        frames = []
        start = 0
        received += piece
        while not self.has_ended and len(received) - start >= _LENGTH_BYTES:
            length = int.from_bytes(received[start : start + _LENGTH_BYTES])
            if length > FRAME_BYTES_MAX:
                raise ValueError(f"a frame has more than {FRAME_BYTES_MAX >> 20} MiB")
            end = start + _LENGTH_BYTES + length
            if end > len(received):
                break
            if length:
                frames.append(bytes(received[start + _LENGTH_BYTES : end]))
            else:
                self.has_ended = True
            start = end
        del received[:start]
        if self.has_ended and received:
            raise ValueError("bytes follow its end")
        return frames
