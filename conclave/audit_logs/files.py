"""Reads an audit log from a file or pipe: plain, or compressed with gzip or zstd.

A server writes UTF-8 with line feeds, and the audit chain hashes exactly those bytes. An editor that saves the log again may
change its encoding or its line endings, or add a byte-order mark. This module undoes such *conversions*.

`LogFile.lines` restores each line exactly, and notes the conversions. `LogFile.blocks` is for searches, which need speed
instead of the exact bytes.
"""

import codecs
import gzip
import io
import json
import os
import stat
import zlib
from collections.abc import Buffer, Iterator
from compression import zstd
from typing import IO, Final, override

from conclave.formats.text import TextError

LINE_BYTES_MAX: Final = 256 << 20
"""Limit of a line: far above the record of the largest request."""
_PIECE_BYTES: Final = 1 << 16
_BLOCK_BYTES: Final = 1 << 18
_HEAD_BYTES: Final = 8
_BYTE_ORDER_MARK: Final = "a byte-order mark"
_GZIP: Final = b"\x1f\x8b"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
_OTHER_COMPRESSIONS: Final = {b"BZh": "bzip2", b"\xfd7zX": "xz", b"PK\x03\x04": "zip"}


class _Peeked(io.RawIOBase):
    # A pipe cannot be rewound, but the first bytes are needed to detect the compression and the encoding. So this stream
    # reads them into `head` at once, and still returns them in its first reads. It ends after `bytes_max`, if that is given.

    def __init__(self, stream: IO[bytes] | io.BufferedIOBase, bytes_max: int | None = None) -> None:
        self.head = self._unread = stream.read(_HEAD_BYTES)
        self._stream = stream
        self._left = None if bytes_max is None else max(0, bytes_max - len(self.head))

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Buffer) -> int:
        target = memoryview(buffer)
        piece = self.take(len(target))
        target[: len(piece)] = piece
        return len(piece)

    def take(self, size: int) -> bytes:
        """Do the same as `read`, without its copies."""
        piece, self._unread = self._unread[:size], self._unread[size:]
        if piece:
            return piece
        if self._left is None:
            return self._stream.read(size)
        piece = self._stream.read(min(size, self._left))
        self._left -= len(piece)
        return piece


class LogFile:
    """One input. A file is read up to its present size, because a server may be appending to it.

    Attributes:
        conversions: those that `lines` has found so far, in words, each with the number of the first line that shows it.
    """

    def __init__(self, name: str, stream: IO[bytes]) -> None:
        self.name = name
        self.conversions: dict[str, int] = {}
        self._stream = stream

    def lines(self) -> Iterator[bytes]:
        """Yield each line as a server would have written it; only the last one may lack its line feed.

        Raises:
            TextError: the input cannot be read.
        """
        return self._checked(self._lines())

    def blocks(self) -> Iterator[bytes]:
        """Yield many whole lines at a time, in UTF-8 and with line feeds; raises like `lines`."""
        return self._checked(self._blocks())

    def _checked(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        try:
            yield from pieces
        except (EOFError, zlib.error, gzip.BadGzipFile, zstd.ZstdError) as error:
            raise TextError(self.name, f"the compressed data is damaged or incomplete: {error}") from None
        except OSError as error:
            raise TextError(self.name, error.strerror or str(error)) from None

    def _lines(self) -> Iterator[bytes]:
        source = self._decompressed()
        encoding = _encoding_of(source.head)
        if encoding == "utf-8-sig":
            self.conversions[_BYTE_ORDER_MARK] = 1
        elif encoding != "utf-8":
            family = encoding.removesuffix("-le").removesuffix("-be").upper()  # UTF-16 or UTF-32
            self.conversions[f"the encoding {family}"] = 1
        errors = "surrogateescape" if encoding == "utf-8" else "replace"  # Invalid bytes reach the hash unchanged.
        text = io.TextIOWrapper(io.BufferedReader(source, _PIECE_BYTES), encoding, errors, newline="")
        for number, read in enumerate(iter(lambda: text.readline(LINE_BYTES_MAX), ""), 1):
            if len(read) == LINE_BYTES_MAX:
                raise TextError(self.name, f"line {number} is longer than {LINE_BYTES_MAX >> 20} MiB")
            line = read.encode(errors="surrogateescape")
            if line.startswith(codecs.BOM_UTF8):  # where files were joined
                line = line.removeprefix(codecs.BOM_UTF8)
                self.conversions.setdefault(_BYTE_ORDER_MARK, number)
            if line.endswith((b"}\r\n", b"}\r")):
                self.conversions.setdefault("CRLF line endings" if line.endswith(b"\n") else "CR line endings", number)
                line = line.rstrip(b"\r\n") + b"\n"
            if line:
                yield line

    def _blocks(self) -> Iterator[bytes]:
        source = self._decompressed()
        encoding = _encoding_of(source.head)
        pieces: Iterator[bytes] = iter(lambda: source.take(_BLOCK_BYTES), b"")
        if encoding != "utf-8":
            pieces = (text.encode() for text in codecs.iterdecode(pieces, encoding, "replace"))
        rest = bytearray()  # the start of a line whose end has not been read yet
        for read in pieces:
            piece = read.replace(b"\r", b"\n")  # CRLF thus adds an empty line.
            end = piece.rfind(b"\n") + 1  # of the last whole line; 0 if the piece has no line feed
            if end:
                yield b"".join((rest, memoryview(piece)[:end]))
                rest.clear()
            rest += piece[end:]
            if len(rest) > LINE_BYTES_MAX:
                raise TextError(self.name, f"a line is longer than {LINE_BYTES_MAX >> 20} MiB")
        if rest:
            yield bytes(rest)

    def _decompressed(self) -> _Peeked:
        source = _Peeked(self._stream, _size_of(self._stream))
        for mark, name in _OTHER_COMPRESSIONS.items():
            if source.head.startswith(mark):
                raise TextError(self.name, f'it is compressed with {name}; decompress it into a pipe, and read "-"')
        if source.head.startswith(_GZIP):
            return _Peeked(gzip.GzipFile(fileobj=io.BufferedReader(source, _PIECE_BYTES)))
        if source.head.startswith(_ZSTD):
            return _Peeked(zstd.ZstdFile(io.BufferedReader(source, _PIECE_BYTES)))
        return source


def _encoding_of(head: bytes) -> str:
    """Return the encoding of a log with these first bytes.

    A log starts with a *hole* of NUL bytes if it was truncated while a writer held it open. `detect_encoding` takes a hole
    for big-endian UTF-16 or UTF-32. But a log that really has such an encoding starts with ASCII characters other than NUL.
    """
    encoding = json.detect_encoding(head)
    start = head.decode(encoding, "replace")
    is_hole = encoding.endswith("-be") and ("\0" in start or not start.isascii())
    return "utf-8" if is_hole else encoding


def _size_of(stream: IO[bytes]) -> int | None:
    try:
        status = os.fstat(stream.fileno())
    except io.UnsupportedOperation:
        return None
    return status.st_size if stat.S_ISREG(status.st_mode) else None
