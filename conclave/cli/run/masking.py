"""Hides secrets in the output of a program that `conclave run` has started. Pure.

A program may print a secret in another form: escaped for a URL or for JSON, or only a *secret part* of it, such as the
password in a connection string. `patterns_of` returns the bytes of each form, the *patterns*. A `Masker` replaces them in a
stream, however that is cut into pieces.
"""

import html
import json
from collections.abc import Collection, Iterator
from typing import Any, Final
from urllib.parse import quote, quote_plus

from conclave.cli.run.secret_parts import secret_parts
from conclave.cli.run.variables import text_of
from conclave.formats.documents.json_text import compact_json

MASK: Final = b"*****"
MASKED_BYTES_MIN: Final = 4
"""Shorter values, such as 1 or "on", occur in any output. Their masks would garble it, and thereby reveal them."""


def patterns_of(value: Any) -> tuple[set[bytes], bool]:
    """Return the forms in which a program may print a value or its secret parts, and whether all parts were found."""
    parts, is_complete = secret_parts(text_of(value))
    # A JSON escape such as \ud83d decodes to half a surrogate pair, which UTF-8 cannot encode. It becomes "?".
    texts = {each.encode(errors="replace").decode() for each in (*_texts(value), *parts)}
    patterns = {form.encode() for text in texts for form in _forms(text)}
    return {each for each in patterns if len(each) >= MASKED_BYTES_MIN}, is_complete


def _texts(value: Any) -> Iterator[str]:
    # Yield the text of a JSON value, and that of each value inside it.
    if value is None or isinstance(value, bool):  # Like short values, these occur in any output.
        return
    yield text_of(value)
    if isinstance(value, dict):
        for inner in value.values():
            yield from _texts(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _texts(inner)


def _forms(text: str) -> Iterator[str]:
    yield from (text, quote(text), quote(text, safe=""), quote_plus(text))
    yield from (quote(text, safe="!'()*"), quote(text, safe="$&+,;="))  # JavaScript; Go, before the "@" of a URL
    yield text.replace("'", "'\\''")  # as in the trace of a shell
    yield from (html.escape(text), html.escape(text, quote=False))
    yield repr(text.encode())[2:-1]  # as Python prints bytes, without the b'' around them
    for quoted in (json.dumps(text), json.dumps(text, ensure_ascii=False), compact_json(text), repr(text)):
        escaped = quoted[1:-1]
        yield escaped
        yield escaped.replace("/", "\\/")  # PHP also escapes slashes.
        yield json.dumps(escaped)[1:-1]  # escaped a second time, as within a JSON log
    yield from (line.strip() for line in text.splitlines())


class Masker:
    """Masks one stream. Values that overlap or touch get one mask.

    A value can be split between two pieces, so an end that may be the start of a value is held back. With the pattern
    "hunter2", the piece "pw: hun" returns "pw: ", and the next piece "ter2!" returns "*****!".

    `_tail` is that undecided end. Its first `_done` bytes have already been shown by `flush`, or covered by a mask. They stay
    in the tail only so that a value that starts among them is still recognized.
    """

    def __init__(self) -> None:
        self._tail = b""
        self._done = 0  # bytes of the tail that have been returned, or masked
        self._ends_in_mask = False  # whether the output so far ends in a mask, which an adjacent value then shares

    @property
    def held_bytes(self) -> int:
        return len(self._tail) - self._done

    def feed(self, piece: bytes, patterns: Collection[bytes]) -> bytes:
        """Return the output that is safe to show after this piece."""
        self._tail += piece
        end = min((_unfinished_at(self._tail, pattern) for pattern in patterns), default=len(self._tail))
        shown = self._until(end, patterns)
        self._tail = self._tail[end:]
        self._done -= end
        return shown

    def flush(self, patterns: Collection[bytes]) -> bytes:
        """Return what is held back. If it becomes a value after all, the rest of that value is masked."""
        return self._until(len(self._tail), patterns)

    def _until(self, end: int, patterns: Collection[bytes]) -> bytes:
        """Return the new output up to position `end` of the tail. A value that starts by then is masked as a whole."""
        spans = []
        for pattern in patterns:
            spans += [(start, start + len(pattern)) for start in _places(self._tail, pattern) if start <= end]
        spans.sort()
        spans.append((end, end))  # This empty span makes the loop show the text after the last value.
        shown = bytearray()
        for start, stop in spans:
            if start > self._done:
                shown += self._tail[self._done : start]
                self._done = start
                self._ends_in_mask = False
            if stop > self._done:
                if not self._ends_in_mask:
                    shown += MASK
                self._done = stop
                self._ends_in_mask = True
        return bytes(shown)


def _unfinished_at(text: bytes, pattern: bytes) -> int:
    """Return the first position from which the rest of the text is an incomplete pattern; the text's length if there is none.

    For the text "pw: hun" and the pattern "hunter2", that is 4.
    """
    earliest = max(len(text) - len(pattern) + 1, 0)  # From an earlier position, the whole pattern would fit.
    starts = _places(text, pattern[:1], earliest)
    return next((at for at in starts if pattern.startswith(memoryview(text)[at:])), len(text))


def _places(text: bytes, pattern: bytes, at: int = 0) -> Iterator[int]:
    while (at := text.find(pattern, at)) >= 0:
        yield at
        at += 1
