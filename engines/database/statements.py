r"""Statements that operators write, with names and passwords put in so that any character is safe.

    CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';

Values are quoted for their place: the surrounding quote character is doubled, and so is a backslash where the language has
escapes. A place without quotes accepts only values that need none. If a value contains the delimiter of a dollar-quoted body
(`$$`), the body gets another delimiter.

A statement may also be a JSON list of statements, or either in Base64, as Vault takes them. Pure.
"""

import base64
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from conclave.core.durations import NANOSECONDS
from conclave.core.errors import InvalidRequest

STATEMENTS_MAX: Final = 100
STATEMENT_CHARACTERS_MAX: Final = 65_536
PARSED_MAX: Final = 128
"""Statements that stay parsed; they are cached without their values."""
_PIECE: Final = re.compile(
    r"""(?P<comment>--[^\n]*|/\*.*?\*/)
    |(?P<placeholder>\{\{\s*(\w+)\s*\}\})
    |(?P<dollar>\$(?:[^\W\d]\w*)?\$)
    |(?P<quote>['"`])
    |(?P<end>;)""",
    re.VERBOSE | re.DOTALL,
)
_PLAIN: Final = re.compile(r"[\w.:+\-]*\Z")


class Place(NamedTuple):
    """A piece of a statement, and the quote character that it stands in; empty for none."""

    text: str
    kind: str
    quote: str
    has_escapes: bool


def statement_list(value: Any, name: str) -> list[str]:
    """Return a field that is one statement or a list of them.

    Raises:
        InvalidRequest: it is neither, or too long.
    """
    given = [] if value is None or value == "" else [value] if isinstance(value, str) else value
    if not isinstance(given, list) or not all(isinstance(each, str) for each in given):
        raise InvalidRequest(f"{name} must be a statement or a list of statements")
    if len(given) > STATEMENTS_MAX or any(len(each) > STATEMENT_CHARACTERS_MAX for each in given):
        raise InvalidRequest(
            f"{name} can have {STATEMENTS_MAX} statements of {STATEMENT_CHARACTERS_MAX} characters at the most"
        )
    return given


def expanded(statements: Sequence[str]) -> list[str]:
    """Return the statements that JSON lists and Base64 stand for."""
    found: list[str] = []
    for statement in statements:
        text = _without_base64(statement)
        try:
            found += msgspec.json.decode(text, type=list[str])
        except msgspec.DecodeError:
            found.append(text)
    return [text for text in found if text.strip()]


def _without_base64(text: str) -> str:
    try:
        decoded = base64.b64decode(text.strip(), validate=True).decode()
    except ValueError:
        return text
    return decoded if decoded and decoded.isprintable() else text


def _places(statement: str, *, has_escapes: bool) -> Iterator[Place]:
    """Yield the pieces of a statement; `has_escapes`: whether a backslash escapes in every text, as in MySQL."""
    quote, at, escapes = "", 0, has_escapes
    while found := _PIECE.search(statement, at):
        start, end, kind, text = found.start(), found.end(), found.lastgroup or "", found.group()
        if quote and kind not in {"placeholder", "quote"}:
            end = start + 1  # only text: look again behind its first character
            yield Place(statement[at:end], "text", quote, escapes)
            at = end
            continue
        before = statement[at:start]
        if quote and escapes and kind == "quote" and (len(before) - len(before.rstrip("\\"))) % 2:
            yield Place(statement[at:end], "text", quote, escapes)  # an escaped quote
            at = end
            continue
        if before:
            yield Place(before, "text", quote, escapes)
        if kind == "quote":
            if not quote:
                quote = text
                escapes = text == "'" and (has_escapes or bool(re.search(r"(?<!\w)[eE]\Z", before)))
            elif quote == text:
                quote = ""
            yield Place(text, "text", "", escapes)
        else:
            yield Place(found.group(3) if kind == "placeholder" else text, kind, quote, escapes)
        at = end
    if at < len(statement):
        yield Place(statement[at:], "text", quote, escapes)


@lru_cache(maxsize=PARSED_MAX)
def _parsed(statement: str, *, has_escapes: bool) -> tuple[Place, ...]:
    return tuple(_places(statement, has_escapes=has_escapes))


def expiration(time_ns: int) -> str:
    """Return the value of `{{expiration}}`: "2026-01-02 15:04:05+0000"."""
    return time.strftime("%Y-%m-%d %H:%M:%S+0000", time.gmtime(time_ns // NANOSECONDS))


def filled(statement: str, values: Mapping[str, str], *, has_escapes: bool = False) -> str:
    """Return a statement with its placeholders replaced; an unknown one stays as it is.

    Raises:
        InvalidRequest: a value that needs quotes stands where there are none.
    """
    places = _parsed(statement, has_escapes=has_escapes)
    delimiters = {place.text for place in places if place.kind == "dollar"}
    renamed = {
        delimiter: f"$body{number}$"
        for number, delimiter in enumerate(sorted(delimiters))
        if any(delimiter.strip("$") in value or "$" in value for value in values.values())
    }
    written = []
    for place in places:
        if place.kind == "placeholder":
            written.append(_quoted(place, values[place.text]) if place.text in values else "{{" + place.text + "}}")
        else:
            written.append(renamed.get(place.text, place.text) if place.kind == "dollar" else place.text)
    return "".join(written)


def _quoted(place: Place, value: str) -> str:
    if "\0" in value:
        raise InvalidRequest("a name or password has a null character")
    if not place.quote:
        if not _PLAIN.match(value):
            raise InvalidRequest(f"{{{{{place.text}}}}} must stand in quotes: its value has characters that need them")
        return value
    if place.has_escapes:
        value = value.replace("\\", "\\\\")
    return value.replace(place.quote, place.quote * 2)


def split(statement: str, *, has_escapes: bool = False) -> list[str]:
    """Return the single statements of a text that has several, cut at semicolons outside quotes and bodies."""
    parts, part, body = [], "", ""
    for place in _places(statement, has_escapes=has_escapes):
        if place.kind == "dollar":
            body = "" if body == place.text else body or place.text
        if place.kind == "end" and not body:
            parts.append(part)
            part = ""
        else:
            part += "{{" + place.text + "}}" if place.kind == "placeholder" else place.text
    return [each.strip() for each in (*parts, part) if each.strip()]


def hidden(text: str, secrets: Sequence[str]) -> str:
    """Return a message of a database without the passwords that it may quote."""
    for secret in secrets:
        if secret:
            text = text.replace(secret, "[password]")
    return text
