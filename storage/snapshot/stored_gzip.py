"""Gzip without compression: one header, stored blocks, one trailer. Any changed byte is detected.

A *stored* block has its content as it is. The trailer has the CRC-32 and the length of all content.

The standard library's decompressor overlooks some corruption: it ignores the time in the header, and the padding bits in the
first byte of each block. Here, every byte is either content, which the checksum covers, or must have a fixed value.

Sources: RFC 1952 (gzip); RFC 1951, section 3.2.4 (stored blocks).
"""

import struct
import zlib
from typing import Final, Protocol

from conclave.storage.errors import Corrupt

HEADER: Final = bytes.fromhex("1f8b0800000000000403")
"""The header: deflate, no name, no time, fastest compression, Unix."""
BLOCK_BYTES_MAX: Final = 0xFFFF
_BLOCK: Final = struct.Struct("<BHH")
"""A block's head: `_MORE` or `_LAST`, its size, and the size with all bits inverted."""
_TRAILER: Final = struct.Struct("<II")  # the content's CRC-32, and the lowest 32 bits of its size
_MORE = 0
_LAST = 1
_SIZE_MASK: Final = 0xFFFF_FFFF
_FAULT: Final = "failed to decompress snapshot: "


class Packer:
    """Writes such a file, piece by piece."""

    def __init__(self) -> None:
        self._header = HEADER  # empty once `pack` has returned it
        self._sum = self._size = 0

    def pack(self, piece: bytes) -> bytes:
        """Return the file's bytes for the next piece of content."""
        parts = [self._header]
        self._header = b""
        self._sum = zlib.crc32(piece, self._sum)
        self._size += len(piece)
        for start in range(0, len(piece), BLOCK_BYTES_MAX):
            block = piece[start : start + BLOCK_BYTES_MAX]
            parts += (_block_head(_MORE, len(block)), block)
        return b"".join(parts)

    def end(self) -> bytes:
        """Return the file's last bytes."""
        return self._header + _block_head(_LAST, 0) + _TRAILER.pack(self._sum, self._size & _SIZE_MASK)


def _block_head(kind: int, size: int) -> bytes:
    return _BLOCK.pack(kind, size, size ^ BLOCK_BYTES_MAX)


class Readable(Protocol):
    def read(self, count: int, /) -> bytes: ...


class Unpacker:
    """Reads such a file. The read that reaches the end also checks the trailer."""

    def __init__(self, source: Readable) -> None:
        """Read from `source`, positioned at the start of the file; it need not be seekable."""
        self._source = source
        self._sum = self._size = 0
        self._left = 0  # unread bytes of the current block
        self._has_begun = False  # The header has been read.
        self._is_last = False  # The current block is the last one.
        self._is_ended = False  # The trailer has been reached.

    def read(self, count: int) -> bytes:
        """Return up to `count` bytes of content, fewer only at the end.

        Raises:
            Corrupt: the file is corrupt, truncated, or not of this form. Clients rely on the wording of the messages.
        """
        parts = []
        while count and self._advance():
            piece = self._exactly(min(count, self._left))
            self._sum = zlib.crc32(piece, self._sum)
            self._size += len(piece)
            self._left -= len(piece)
            count -= len(piece)
            parts.append(piece)
        return b"".join(parts)

    def _advance(self) -> bool:
        """Advance to the next content; return False at the end."""
        if not self._has_begun:
            self._begin()
        while not self._left and not self._is_ended:
            if self._is_last:
                self._end()
            else:
                self._open_block()
        return not self._is_ended

    def _begin(self) -> None:
        header = self._some(len(HEADER))
        if header != HEADER:
            is_cut = 0 < len(header) < len(HEADER) and HEADER.startswith(header)
            raise Corrupt(_FAULT + ("unexpected EOF" if is_cut else "gzip: invalid header"))
        self._has_begun = True

    def _open_block(self) -> None:
        kind, size, complement = _BLOCK.unpack(self._exactly(_BLOCK.size))
        if kind not in {_MORE, _LAST} or size ^ BLOCK_BYTES_MAX != complement:
            raise Corrupt(_FAULT + "gzip: invalid data")
        self._left = size
        self._is_last = kind == _LAST

    def _end(self) -> None:
        self._is_ended = True
        if _TRAILER.unpack(self._exactly(_TRAILER.size)) != (self._sum, self._size & _SIZE_MASK):
            raise Corrupt(_FAULT + "gzip: invalid checksum")
        if self._source.read(1):
            raise Corrupt("snapshot: the file has extra data after the snapshot")

    def _exactly(self, count: int) -> bytes:
        content = self._some(count)
        if len(content) != count:
            raise Corrupt(_FAULT + "unexpected EOF")
        return content

    def _some(self, count: int) -> bytes:
        """Return `count` bytes of the file, fewer only at its end."""
        content = self._source.read(count)
        while len(content) < count and (more := self._source.read(count - len(content))):
            content += more
        return content
