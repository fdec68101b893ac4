"""Finds the lines of an audit file that contain some bytes. Most of a search's time goes here.

A *block* is a piece of the file with many lines. A *word* is the bytes to find, which may include spaces.

glibc's `memmem` is three times as fast as `bytes.find` on audit records.
"""

import ctypes
import sys
from collections.abc import Callable, Iterator
from functools import partial

if sys.platform == "linux":
    _memmem = ctypes.CDLL(None).memmem
    _memmem.restype = ctypes.c_void_p
    _memmem.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p, ctypes.c_size_t)


def lines_with(block: bytes, word: bytes) -> Iterator[tuple[int, int]]:
    """Yield the offsets of the start and the end of each line that contains `word`. A line includes its newline."""
    if b" " in word and b" " not in block:  # Records have few spaces, and one byte is found much faster.
        return
    find: Callable[[int], int] = partial(block.find, word)
    if sys.platform == "linux":
        address = ctypes.cast(ctypes.c_char_p(block), ctypes.c_void_p).value or 0  # of the block's own bytes; no copy
        find = partial(_find, address, len(block), word)
    end = 0
    while (at := find(end)) >= 0:
        start = block.rfind(b"\n", 0, at) + 1  # 0 in the first line, where `rfind` returns -1
        newline_at = block.find(b"\n", at)
        end = newline_at + 1 if newline_at >= 0 else len(block)
        yield start, end


def _find(address: int, size: int, word: bytes, start: int) -> int:
    """Do what `bytes.find(word, start)` does, for the `size` bytes at an address in memory."""
    found: int | None = _memmem(address + start, size - start, word, len(word))
    return -1 if found is None else found - address
