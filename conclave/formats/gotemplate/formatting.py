"""`printf` and `print` of Go's templates. Source: Go's package `fmt`.

A *verb* is the letter after a `%`, and flags, a width and a precision may precede it. The verbs, by the type of their value:

    %v %+v %#v %T   %d %b %o %O %x %X %c %q %U   %e %E %f %F %g %G   %s %q %x %X   %t   %%

Not supported: `%p`.

As in Go, a mistake raises nothing, but shows in the output: `%d` of the string "a" gives `%!d(string=a)`. `reserve`, `spend`
and `joined` check the work against the template's budget (`budget.py`).
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from conclave.formats.gotemplate.budget import reserve, spend
from conclave.formats.gotemplate.values import MISSING, Record, bytes_of, float_text, joined, printed, type_name

WIDTH_MAX: Final = 100_000
"""A larger width or precision is an error, as in Go, where the limit is a million."""
_VERB: Final = re.compile(
    r"""
    % (?P<flags> [-+# 0]* )
    (?: \[ (?P<width_position> \d+ ) \] )?  (?P<width> \* | \d+ )?
    (?: (?P<dot> \. )  (?: \[ (?P<precision_position> \d+ ) \] )?  (?P<precision> \* | \d+ )? )?
    (?: \[ (?P<position> \d+ ) \] )?  (?P<verb> . )?
    """,
    re.VERBOSE | re.DOTALL,
)
"""The full form is `%-[1]*.[2]*[3]f`: flags, width, precision, letter. `_Cursor` explains `*` and `[n]`."""
_NO_PRECISION: Final = -1
_CHARACTERS_PER_STEP: Final = 8
"""Quoting this many characters costs one step of the budget."""
_BASES: Final = {"b": "b", "o": "o", "O": "o", "d": "d", "x": "x", "X": "X"}
"""Python's format for each of Go's verbs for the digits of an integer."""
_PREFIXES: Final = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}
"""What the flag `#` puts before those digits."""


class _Form(NamedTuple):
    """The format of one value."""

    verb: str
    flags: str
    width: int = 0
    precision: int = _NO_PRECISION


class _Cursor:
    """The next argument of a `printf`.

    A verb takes the next argument, and so does a `*` in place of its width or precision. `[n]` makes argument n, counted
    from 1, the next one.
    """

    def __init__(self, arguments: Sequence[Any]) -> None:
        self._arguments = arguments
        self.index = 0
        self.is_reordered = False

    def has_argument(self) -> bool:
        return 0 <= self.index < len(self._arguments)

    def move_to(self, position: str | None) -> None:
        """Apply the n of `[n]`, if there is one."""
        if position:
            self.index = int(position) - 1
            self.is_reordered = True

    def take(self) -> Any:
        """Return the next argument, or None if there is none, and advance."""
        value = self._arguments[self.index] if self.has_argument() else None
        self.index += 1
        return value

    def take_size(self, position: str | None, size: str | None) -> int:
        """Return a width or precision; 0 if there is none, or if the argument for `*` is unusable."""
        self.move_to(position)
        if size != "*":
            return int(size) if size else 0
        value = self.take()
        return value if type(value) is int and abs(value) <= WIDTH_MAX else 0  # A bool is an int in Python only.


def sprintf(template: str, arguments: Sequence[Any]) -> str:
    """Return the result of Go's `fmt.Sprintf`."""
    return joined("", _pieces(template, arguments))


def _pieces(template: str, arguments: Sequence[Any]) -> Iterator[str]:
    """Yield the text between the verbs, and the output of each verb."""
    text_start = 0
    cursor = _Cursor(arguments)
    for found in _VERB.finditer(template):
        yield template[text_start : found.start()]
        text_start = found.end()
        yield from _output_of_verb(found, cursor)
    yield template[text_start:]
    if not cursor.is_reordered and cursor.has_argument():
        extra = joined(", ", map(_with_type, arguments[cursor.index :]))
        yield f"%!(EXTRA {extra})"


def _output_of_verb(found: re.Match[str], cursor: _Cursor) -> Iterator[str]:
    verb: str | None = found["verb"]
    if verb is None:
        yield "%!(NOVERB)"
        return
    flags = found["flags"]
    width = cursor.take_size(found["width_position"], found["width"])
    precision = cursor.take_size(found["precision_position"], found["precision"]) if found["dot"] else _NO_PRECISION
    cursor.move_to(found["position"])
    if verb == "%":
        yield "%"
        return
    if max(abs(width), precision) > WIDTH_MAX:
        yield "%!(BADWIDTH)"
        width = 0
        precision = _NO_PRECISION
    if width < 0:
        flags = flags + "-"
        width = -width
    if not cursor.has_argument():
        problem = "BADINDEX" if cursor.is_reordered else "MISSING"
        yield f"%!{verb}({problem})"
        return
    reserve(width)
    yield _formatted(cursor.take(), _Form(verb, flags, width, precision))


def _with_type(value: Any) -> str:
    return "<nil>" if value is None else f"{type_name(value)}={printed(value)}"


def sprint(arguments: Sequence[Any]) -> str:
    """Return the text of `print`: a space only between two values neither of which is a string."""
    return joined("", _spaced(arguments))


def _spaced(arguments: Sequence[Any]) -> Iterator[str]:
    for index, value in enumerate(arguments):
        if index and not isinstance(value, str) and not isinstance(arguments[index - 1], str):
            yield " "
        yield printed(value)


def _formatted(value: Any, form: _Form) -> str:
    if form.verb == "T":
        return _padded(type_name(value), form)
    if value is None or value is MISSING:
        return _padded("<nil>", form) if form.verb == "v" else f"%!{form.verb}(<nil>)"
    if form.verb == "v":
        return _general(value, form)
    if isinstance(value, bool):
        return _padded(printed(value), form) if form.verb == "t" else _wrong(value, form)
    if isinstance(value, int):
        return _integer(value, form)
    if isinstance(value, float):
        return _float(value, form)
    if isinstance(value, (str, bytes)) and form.verb in "sqxX":
        return _text(value, form)
    return _collection(value, form)


def _element(value: Any, form: _Form) -> str:
    return "<nil>" if value is None else _formatted(value, form)


def _collection(value: Any, form: _Form) -> str:
    """Write each element with the verb, in Go's brackets."""
    if isinstance(value, Record):
        return "{" + joined(" ", (_element(each, form) for each in value.values())) + "}"
    if isinstance(value, dict):
        pairs = (f"{_element(key, form)}:{_element(value[key], form)}" for key in sorted(value))
        return "map[" + joined(" ", pairs) + "]"
    if isinstance(value, (list, tuple, bytes)):
        return "[" + joined(" ", (_element(each, form) for each in value)) + "]"
    return _padded(str(value), form) if form.verb == "v" else _wrong(value, form)


def _wrong(value: Any, form: _Form) -> str:
    return f"%!{form.verb}({type_name(value)}={_general(value, form)})"


def _padded(text: str, form: _Form) -> str:
    if "-" in form.flags:
        return text.ljust(form.width)
    return text.rjust(form.width, "0" if "0" in form.flags else " ")


def _signed(text: str, form: _Form) -> str:
    """Pad a number; zeros go after its sign."""
    if not text.startswith(("-", "+")):
        if "+" in form.flags:
            text = "+" + text
        elif " " in form.flags:
            text = " " + text
    if "0" in form.flags and "-" not in form.flags:
        sign = text[0] if text[:1] in {"-", "+", " "} else ""
        return sign + text[len(sign) :].rjust(form.width - len(sign), "0")
    return _padded(text, form)


def _integer(value: int, form: _Form) -> str:
    if form.verb in _BASES:
        digits = format(abs(value), _BASES[form.verb]).rjust(max(form.precision, 0), "0")
        if form.precision == 0 and value == 0:  # Go prints no digit then.
            return " " * form.width
        prefix = ""
        if form.verb == "O":
            prefix = "0o"
        elif "#" in form.flags:
            prefix = _PREFIXES.get(form.verb, "")
        # With a precision, Go ignores the flag `0`, and pads with spaces.
        flags = form.flags if form.precision < 0 else form.flags.replace("0", "")
        return _signed(("-" if value < 0 else "") + prefix + digits, _Form(form.verb, flags, form.width))
    if form.verb in "cqU":
        is_character = 0 <= value <= 0x10FFFF and not 0xD800 <= value < 0xE000  # no surrogate
        character = chr(value) if is_character else "\ufffd"
        if form.verb == "U":
            return _padded(f"U+{value:04X}" + (f" '{character}'" if "#" in form.flags else ""), form)
        return _padded(character if form.verb == "c" else _quoted(character, "'"), form)
    return _wrong(value, form)


def _float(value: float, form: _Form) -> str:
    if form.verb not in "eEfFgGxX":
        return _wrong(value, form)
    if value != value or value in {float("inf"), float("-inf")}:  # noqa: PLR0124  # NaN alone is not itself
        return _signed(float_text(value), _Form("g", form.flags.replace("0", ""), form.width))
    if form.verb in "xX":
        # Python writes 1.5 as "0x1.8000000000000p+0", and Go as "0x1.8p+00".
        mantissa, _, exponent = value.hex().partition("p")
        text = f"{mantissa.rstrip('0').rstrip('.')}p{int(exponent):+03d}"
        return _signed(text.upper() if form.verb == "X" else text, form)
    if form.verb in "gG" and form.precision < 0:
        text = float_text(value)
        return _signed(text.upper() if form.verb == "G" else text, form)
    precision = 6 if form.precision < 0 else form.precision
    return _signed(format(value, f".{precision}{form.verb}"), form)


def _text(value: str | bytes, form: _Form) -> str:
    if form.verb in "xX":
        data = bytes_of(value) if isinstance(value, str) else value
        return _padded(_hexadecimal(data, form), form)
    text = value if isinstance(value, str) else value.decode(errors="replace")
    if form.precision >= 0:
        text = text[: form.precision]
    if form.verb == "q":
        uses_backquotes = "#" in form.flags and "`" not in text and text.isprintable()
        text = f"`{text}`" if uses_backquotes else _quoted(text, '"')
    return _padded(text, form)


def _hexadecimal(data: bytes, form: _Form) -> str:
    if form.precision >= 0:
        data = data[: form.precision]
    prefix = "0x" if "#" in form.flags and data else ""
    if " " in form.flags:  # The bytes are set apart, and each has the prefix.
        text = prefix + data.hex(" ").replace(" ", " " + prefix)
    else:
        text = prefix + data.hex()
    return text.upper() if form.verb == "X" else text


def _quoted(text: str, quote: str) -> str:
    """Return a Go literal of a string."""
    spend(len(text) // _CHARACTERS_PER_STEP)
    escapes = {"\\": "\\\\", quote: "\\" + quote, "\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r"}
    escapes |= {"\t": "\\t", "\v": "\\v"}
    written = [quote]
    for character in text:
        code = ord(character)
        if character in escapes:
            written.append(escapes[character])
        elif character.isprintable():
            written.append(character)
        elif code < 0x80:
            written.append(f"\\x{code:02x}")
        elif code < 0x10000:
            written.append(f"\\u{code:04x}")
        else:
            written.append(f"\\U{code:08x}")
    return "".join(written) + quote


def _general(value: Any, form: _Form) -> str:
    """Return the output of `%v`."""
    if isinstance(value, int) and not isinstance(value, bool):
        return _integer(value, _Form("d", form.flags, form.width, form.precision))
    if isinstance(value, float):
        return _float(value, _Form("g", form.flags, form.width, form.precision))
    if "#" in form.flags:
        return _padded(_source(value), form)
    if "+" in form.flags and isinstance(value, Record):
        return _padded("{" + " ".join(f"{name}:{printed(each)}" for name, each in value.items()) + "}", form)
    if isinstance(value, bool):
        return _padded(printed(value), form)
    if isinstance(value, str):
        text = printed(value)
        return _padded(text if form.precision < 0 else text[: form.precision], form)
    return _collection(value, _Form("v", form.flags, form.width, form.precision))


def _source(value: Any) -> str:
    """Return a value as Go source, for `%#v`."""
    if isinstance(value, str):
        return _quoted(value, '"')
    if value is None:
        return "interface {}(nil)"
    if isinstance(value, dict):
        pairs = joined(", ", (f"{_quoted(str(key), chr(34))}:{_source(value[key])}" for key in sorted(value)))
        return f"{type_name(value)}{{{pairs}}}"
    if isinstance(value, (list, tuple)):
        return f"{type_name(value)}{{{joined(', ', map(_source, value))}}}"
    return printed(value)
