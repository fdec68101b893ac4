r"""Constants in Go's notation: 0x1F, 1_000, 1e3, 'a', "a\n", `raw`."""

import re
from typing import Final

NUMBER_CHARACTERS_MAX: Final = 128
"""Go's numbers have 64 bits; Python's have no limit."""
_INTEGER: Final = re.compile(r"[+-]?(0[xX][\da-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]+|[1-9][\d_]*|0)\Z")
_FRACTION: Final = re.compile(r"[+-]?(\d[\d_]*(\.[\d_]*)?|\.\d[\d_]*)([eE][+-]?\d+)?\Z")
_ESCAPE: Final = re.compile(r"\\(x[\da-fA-F]{2}|u[\da-fA-F]{4}|U[\da-fA-F]{8}|[0-7]{3}|.)", re.DOTALL)
_PLAIN_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "\\": "\\"}


def number(source: str) -> int | float:
    """Return the value of a number.

    Raises:
        ValueError: it is not a number.
    """
    if len(source) > NUMBER_CHARACTERS_MAX:
        raise ValueError(f"a number has more than {NUMBER_CHARACTERS_MAX} characters")
    if _INTEGER.match(source):
        digits = source.replace("_", "")
        if re.match(r"[+-]?0\d", digits):  # In Go, 017 is octal. Python's `int` would reject it with the base 0.
            return int(digits, 8)
        return int(digits, 0)
    if _FRACTION.match(source):
        return float(source.replace("_", ""))
    if re.match(r"[+-]?0[xX]", source) and re.search(r"[pP]", source):  # a hexadecimal float, such as 0x1p-2
        return float.fromhex(source.replace("_", ""))
    raise ValueError(f'bad number syntax: "{source}"')


def character(source: str) -> int:
    """Return the code point of a character constant.

    Raises:
        ValueError: it does not have exactly one.
    """
    value = _unescaped(source[1:-1], "'", source)
    if len(value) != 1:
        raise ValueError(f"malformed character constant: {source}")
    return ord(value)


def string(source: str) -> str:
    """Return the text of a quoted or raw string.

    Raises:
        ValueError: an escape is unknown.
    """
    text = source[1:-1]
    if source[0] == "`":
        return text.replace("\r", "")  # A raw string has no escapes, and Go drops its carriage returns.
    return _unescaped(text, '"', source)


def _unescaped(text: str, quote: str, source: str) -> str:
    def character_of(found: re.Match[str]) -> str:
        # The part after the backslash: one character, three octal digits, or x, u or U with hexadecimal digits.
        code = found.group(1)
        if code == quote:
            return quote
        if code in _PLAIN_ESCAPES:
            return _PLAIN_ESCAPES[code]
        if len(code) == 3 and code.isdigit():
            return chr(int(code, 8))
        if len(code) > 1 and not 0xD800 <= int(code[1:], 16) <= 0xDFFF:  # That range has the surrogates.
            return chr(int(code[1:], 16))
        raise ValueError(f"invalid syntax: {source}")

    return _ESCAPE.sub(character_of, text)
