"""Reads JSON text value by value, with only the current value in memory. Errors name the line, and never quote the text.

The caller walks through the outer arrays and objects with `members`, and takes each inner value as text, to decode it itself:

    for _ in stream.members("[]"):
        item = json.loads(stream.value())
"""

import json
import re
from collections.abc import Iterator
from typing import Final

from conclave.formats.text import TextError

VALUE_CHARACTERS_MAX: Final = 256 << 20
_NEAR_END_CHARACTERS: Final = 16
"""A piece can end within a word, a number or an escape. "tr" then looks like an error, and "12" like a whole value, although
the next piece makes them "true" and "123". So a result this close to the end of the buffer is checked again with more
text."""
_SPACE: Final = re.compile(r"\s*")
# This decoder only finds the end of a value. Its result is dropped, so `len` replaces the conversion of numbers.
_SCANNER: Final = json.JSONDecoder(parse_int=len, parse_float=len)


class JsonStream:
    """A reader of a text that arrives in pieces. `source` names the text in errors, and `line` is the current line."""

    def __init__(self, pieces: Iterator[str], source: str) -> None:
        self._pieces = pieces
        self._source = source
        self._text = ""
        self._position = 0
        self.line = 1

    def peek(self) -> str:
        """Skip white space, and return the next character; "" at the end."""
        while True:
            space = _SPACE.match(self._text, self._position)
            self._advance(space.end() if space else self._position)
            if self._position < len(self._text) or not self._read_more():
                return self._text[self._position : self._position + 1]

    def value(self) -> str:
        """Return the text of the next value.

        Raises:
            TextError: the text is not JSON, or ends too early; the same holds for all methods here.
        """
        self.peek()
        while True:
            try:
                _, end = _SCANNER.raw_decode(self._text, self._position)
            except RecursionError:
                raise self.error("is nested too deeply") from None
            except json.JSONDecodeError as error:
                is_near_end = len(self._text) - error.pos < _NEAR_END_CHARACTERS
                may_be_cut_off = error.msg.startswith("Unterminated") or is_near_end
                if may_be_cut_off and self._read_more():
                    continue
                self._advance(error.pos)
                raise self.error(
                    "is not valid JSON, or the text is incomplete" if may_be_cut_off else "is not valid JSON"
                ) from None
            may_be_cut_off = len(self._text) - end < _NEAR_END_CHARACTERS
            if may_be_cut_off and self._read_more():
                continue
            text = self._text[self._position : end]
            self._advance(end)
            return text

    def members(self, brackets: str) -> Iterator[None]:
        """Yield once before each member of an array ("[]") or an object ("{}"); the caller reads it."""
        opening = brackets[0]
        closing = brackets[1]
        self.expect(opening)
        while self.peek() != closing:
            yield
            if self.peek() != closing:
                self.expect(",")
        self.expect(closing)

    def expect(self, character: str) -> None:
        """Skip white space and this character, which must come next."""
        found = self.peek()
        if found != character:
            raise self.error(f'lacks a "{character}"' if found else "is the last one, but the text is incomplete")
        self._advance(self._position + 1)

    def error(self, problem: str, line: int = 0) -> TextError:
        """Return an error about a line, by default the current one."""
        return TextError(self._source, f"line {line or self.line} {problem}")

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    def _read_more(self) -> bool:
        """Add pieces to the buffer, and drop its text before the position; return False if no piece is left.

        `value` scans a value from its start after each call. So this doubles the unread text, and a long value is scanned
        only a few times.
        """
        unread = self._text[self._position :]
        if len(unread) > VALUE_CHARACTERS_MAX:
            raise self.error(f"starts a value of more than {VALUE_CHARACTERS_MAX >> 20} MiB")
        parts = [unread]
        missing = len(unread)
        for piece in self._pieces:
            parts.append(piece)
            missing -= len(piece)
            if missing < 0:
                break
        if len(parts) == 1:
            return False
        self._text = "".join(parts)
        self._position = 0
        return True
