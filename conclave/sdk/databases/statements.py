"""Fills the placeholders in operators' SQL statements, in such a way that a name or password never becomes SQL itself.

    CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';

`placeholders.py` scans a statement into *spans*: its placeholders, semicolons and dollar quotes. The `Kind` of a placeholder
says how the database reads that place:

    DIRECT   "{{name}}"                            read once, within quotes: the value is escaped
    NESTED   EXECUTE 'DROP ROLE "{{name}}"'        may be read again as SQL: the value must have no quote or backslash
    OPEN     EXECUTE 'DROP ROLE ' || '{{name}}'    may then also lose its quotes: a name must be plain, too
    BARE     DROP ROLE {{name}}                    has no quotes: the value must be plain

A *plain* value has only letters, digits and `_.:+@-`. If a value contains `$`, dollar-quoted strings get another delimiter. A
placeholder without a value is an error, because its text could become a password.

A *field*, such as a role's `creation_statements`, is a list of statements. Each of them may also be a JSON list of
statements, or either in Base64, as Vault takes them; `expanded` decodes these forms. Pure.
"""

import base64
import re
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

import msgspec

from conclave.caching import Memo
from conclave.sdk import InvalidRequest
from conclave.sdk.databases.placeholders import PLACEHOLDER, QUOTES, Kind, Span, Syntax, name_of, scan
from conclave.sdk.formats import NANOSECONDS, TextError, clean_value, decode_text

STATEMENTS_MAX: Final = 100
STATEMENT_CHARACTERS_MAX: Final = 65_536
FIELD_CHARACTERS_MAX: Final = 262_144
"""Of all statements of a field; checking them takes up to 15 ms."""
MARKS_MAX: Final = 20_000
"""The most placeholders and semicolons in a field: each costs memory when the statements are filled."""
FILLED_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""The most that the values of one operation may add to its statements."""
_NOT_PLAIN: Final = re.compile(r"[^\w.:+@\-]")
"""A character that a value without quotes must not have."""
_BLANK: Final = re.compile(r"(?: [\s;]++ | --[^\n]*+ | /\* (?!M?!) .*? \*/ )*", re.DOTALL | re.VERBOSE)
"""White space, semicolons and comments. MySQL executes `/*! … */` and `/*M! … */`, so these are not blank."""
# Signs, in statements in lower case, that a value may be read as SQL a second time.
_NO_PRIVILEGE: Final = r"(?!\s*+(?:,|on\b))"
"""After a keyword, it excludes the privileges in `GRANT EXECUTE ON …` and `GRANT SELECT, …`."""
_EXECUTES: Final = re.compile(rf"\b (?: execute\b {_NO_PRIVILEGE} | prepare\b | dblink )", re.VERBOSE)
"""The statements run a string."""
_JOINS: Final = re.compile(
    r"""
      \|\|               # 'a' || 'b'
    | % [\d$*-]{0,16} s  # %s or %1$s in format()
    | \b (?: concat | concat_ws | replace | array_to_string | string_agg ) \s*+ \(
    """,
    re.VERBOSE,
)
"""They build a string from parts."""
_OTHER_LANGUAGE: Final = re.compile(r"\b language \s++ '? pl (?!pgsql)", re.VERBOSE)
"""They have code in another language than PL/pgSQL, as after `LANGUAGE plperl`."""
_CALLS: Final = re.compile(rf"\b (?: call | select | perform | execute | prepare ) \b {_NO_PRIVILEGE}", re.VERBOSE)
"""They may call a function."""
_FORMATS: Final = re.compile(r"\bformat\s*+\(")
"""They call `format()`, for which a `%` in a value has a meaning."""
_ARRAY_CAST: Final = re.compile(r"'\s*+::[\w ]{1,64}+\[")
"""The cast in `'{{a}}'::text[]`. It shows that `{{a}}` is PostgreSQL's literal of a nested array, and no placeholder."""
_NAME_CHARACTERS_SHOWN: Final = 40
_BODY_TAG: Final = re.compile(r"body(\d{1,9})")
_SPAN_BYTES: Final = 250
"""The estimated memory of one `Span`, for the budget of the caches."""


def _expand(statement: str) -> tuple[str, ...]:
    return tuple(text for text in _decoded(statement) if not _is_blank(text))


def _expanded_bytes(statement: str, texts: tuple[str, ...]) -> int:
    return sum(map(sys.getsizeof, (statement, texts, *texts)))


def _scan(key: tuple[str, Syntax]) -> tuple[Span, ...]:
    text, syntax = key
    return tuple(scan(text, syntax))


def _scanned_bytes(key: tuple[str, Syntax], spans: tuple[Span, ...]) -> int:
    text, _ = key
    return 2 * sys.getsizeof(text) + _SPAN_BYTES * len(spans)


# Each account of a role uses the same statements. These caches have them without values, and so without new passwords.
_EXPANDED: Final[Memo[str, tuple[str, ...]]] = Memo(_expand, _expanded_bytes)
_SPANS: Final[Memo[tuple[str, Syntax], tuple[Span, ...]]] = Memo(_scan, _scanned_bytes)


def statement_list(value: Any, name: str) -> list[str]:
    """Return a field that is one statement or a list of them.

    Raises:
        InvalidRequest: it is neither, is too long, or is not text.
    """
    if value is None or value == "":
        return []
    given = [value] if isinstance(value, str) else value
    if not isinstance(given, list) or not all(isinstance(each, str) for each in given):
        raise InvalidRequest(f"{name} must be a statement or a list of statements")
    if len(given) > STATEMENTS_MAX or any(len(each) > STATEMENT_CHARACTERS_MAX for each in given):
        raise InvalidRequest(
            f"{name} can have {STATEMENTS_MAX} statements of {STATEMENT_CHARACTERS_MAX} characters at the most"
        )
    if sum(map(len, given)) > FIELD_CHARACTERS_MAX:
        raise InvalidRequest(f"{name} can have {FIELD_CHARACTERS_MAX} characters in all")
    marks = 0
    for statement in given:
        strings = _decoded(statement)
        whole = "".join(strings)
        if "\0" in statement or "\0" in whole:
            raise InvalidRequest(f"{name} contains a null character; save the statements as text in UTF-8")
        marks += len(strings) + whole.count(";") + whole.count("{{")
        if marks > MARKS_MAX:
            raise InvalidRequest(f"{name} can have {MARKS_MAX} statements and placeholders at the most")
    return given


def expanded(statements: Sequence[str]) -> list[str]:
    """Return the statements that JSON lists and Base64 stand for, without those that are blank."""
    return [text for statement in statements for text in _EXPANDED[statement]]


def has_statements(statements: Sequence[str]) -> bool:
    """Tell whether there is anything to run."""
    return any(_EXPANDED[statement] for statement in statements)


def _decoded(statement: str) -> list[str]:
    text = _without_base64(clean_value(statement))
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.DecodeError:
        return [text]


def _without_base64(text: str) -> str:
    # SQL such as "ROLLBACK" happens to be valid Base64. So the decoded form counts only if it is printable text, apart
    # from white space and null characters.
    try:
        content = base64.b64decode(text.encode("ascii").translate(None, b" \t\r\n"), validate=True)
        try:
            decoded = decode_text(content, "statement").strip()
        except TextError:
            # `decode_text` rejects null characters. They are kept here, so that `statement_list` can name them in its error.
            decoded = content.decode()
    except ValueError:
        return text
    return decoded if "".join(decoded.replace("\0", "").split()).isprintable() else text


def _is_blank(text: str) -> bool:
    found = _BLANK.match(text)
    return found is not None and found.end() == len(text)


def expiration(time_ns: int) -> str:
    """Return the value of `{{expiration}}`: "2026-01-02 15:04:05+0000"."""
    return time.strftime("%Y-%m-%d %H:%M:%S+0000", time.gmtime(time_ns // NANOSECONDS))


def plain_name(text: str) -> str:
    """Return a name with a dash for each character that could mean something in SQL."""
    return re.sub("--+", "-", _NOT_PLAIN.sub("-", text))


def takes_any_name(statements: Sequence[str], syntax: Syntax) -> bool:
    """Tell whether the statements are safe with any user name; if not, the caller must use a `plain_name`.

    They are if each placeholder of the name is `Kind.DIRECT`, and they can call no function and have no code in another
    language.
    """
    for text in expanded(statements):
        lowered = text.lower()
        if _CALLS.search(lowered) or _OTHER_LANGUAGE.search(lowered):
            return False
        for span in _SPANS[text, syntax]:
            if span.name in {"name", "username"} and span.kind is not Kind.DIRECT:
                return False
    return True


def placeholders_in(statements: Sequence[str], syntax: Syntax | None) -> Iterator[str]:
    """Yield the names of the placeholders of a field. With a `syntax`, those in the comments of SQL are left out."""
    for text in expanded(statements):
        if syntax is None:
            yield from map(name_of, PLACEHOLDER.finditer(text))
        else:
            yield from (span.name for span in _SPANS[text, syntax] if _is_placeholder(span, text))


def _is_placeholder(span: Span, text: str) -> bool:
    return bool(span.name) and _ARRAY_CAST.match(text, span.end) is None


def without_value(name: str) -> str:
    """Return the message about a placeholder that cannot be filled."""
    return f"the placeholder {{{{{name[:_NAME_CHARACTERS_SHOWN]}}}}} has no value"


def filled(statements: Sequence[str], values: Mapping[str, str], syntax: Syntax) -> list[str]:
    """Return the single statements of a field, with their placeholders replaced.

    Raises:
        InvalidRequest: a placeholder has no value, or its value cannot be quoted for one of its places.
    """
    if any("\0" in value for value in values.values()):
        raise InvalidRequest("a name or password has a null character")
    strings = expanded(statements)
    substitution = _Substitution(strings, values)
    singles = [single.strip() for text in strings for single in substitution.singles(text, syntax)]
    return [single for single in singles if not _is_blank(single)]


class _Substitution:
    """The values of one operation, and how its statements use strings.

    Quotes protect a value only while its string is not joined into other SQL. In `EXECUTE 'DROP ROLE ' || '{{name}}'`, the
    name stands in quotes, but is executed without them. So if the statements both execute and join strings, each placeholder
    in a string counts as `Kind.OPEN`, unless it `is_protected`.

    A value with `$$` would end a dollar-quoted string. So if any value has a `$`, the delimiters are renamed to `$body0$`,
    `$body1$` and so on, without the numbers that occur in the statements or the values.
    """

    def __init__(self, strings: Sequence[str], values: Mapping[str, str]) -> None:
        self._values = values
        whole = "\n".join(strings).lower()
        self._joins_sql = bool(_EXECUTES.search(whole) and _JOINS.search(whole))
        self._has_other_language = _OTHER_LANGUAGE.search(whole) is not None
        self._has_format = _FORMATS.search(whole) is not None
        self._renames = "$" in whole and any("$" in value for value in values.values())
        taken = set(_BODY_TAG.findall(" ".join((whole, *values.values())))) if self._renames else set()
        self._free_tags = (f"$body{number}$" for number in count() if str(number) not in taken)
        self._tags: dict[str, str] = {}
        self._characters_left = FILLED_CHARACTERS_MAX

    def singles(self, text: str, syntax: Syntax) -> list[str]:
        """Return the filled statements of a string, which are separated by semicolons."""
        singles = []
        parts = []
        at = 0
        for span in _SPANS[text, syntax]:
            parts.append(text[at : span.start])
            at = span.end
            written = text[span.start : span.end]
            if span.kind is Kind.END:
                singles.append("".join(parts))
                parts.clear()
            elif span.kind is Kind.DELIMITER:
                parts.append(self._delimiter(written))
            elif span.name in self._values:
                parts.append(self._value(span))
            elif _is_placeholder(span, text):
                raise InvalidRequest(f"{without_value(span.name)} in these statements")
            else:
                parts.append(written)
        return [*singles, "".join(parts) + text[at:]]

    def _delimiter(self, written: str) -> str:
        if self._renames and written not in self._tags:
            self._tags[written] = next(self._free_tags)
        return self._tags.get(written, written)

    def _value(self, span: Span) -> str:
        value = self._values[span.name]
        self._characters_left -= len(value)
        if self._characters_left < 0:
            raise InvalidRequest(f"the values would add more than {FILLED_CHARACTERS_MAX} characters to the statements")
        # A *protected* placeholder stays quoted even if its string is joined into SQL: it is a quoted identifier, or the
        # argument of a function such as `quote_ident`. With code in another language, no placeholder is protected.
        may_lose_quotes = self._has_other_language or (self._joins_sql and not span.is_protected)
        kind = span.kind
        if may_lose_quotes and kind is not Kind.BARE:
            kind = Kind.OPEN
        if kind is Kind.DIRECT:
            # A backslash is doubled only where it escapes. Within dollar quotes, `span.quote` is empty.
            if span.has_escapes:
                value = value.replace("\\", "\\\\")
            if span.quote:
                value = value.replace(span.quote, span.quote * 2)
            return value
        if kind is Kind.BARE:
            if _NOT_PLAIN.search(value) or "--" in value:
                raise InvalidRequest(
                    f"{{{{{span.name}}}}} must stand in quotes: its value has characters that need them"
                )
            return value
        self._check_executable(span, value, kind)
        return value

    def _check_executable(self, span: Span, value: str, kind: Kind) -> None:
        """Reject a value that cannot be quoted within a string that may be executed.

        `kind` is NESTED or OPEN. `span.kind` is the scanner's verdict, which may be DIRECT if `_value` has made it OPEN.
        """
        forbidden = QUOTES + "\\"
        # The value becomes part of a string that may be SQL itself. There, a `%` could be read by `format()`, and a `$` could
        # end a dollar quote within that string (`has_dollars`).
        if span.kind is not Kind.DIRECT:
            if self._has_format:
                forbidden += "%"
            if span.has_dollars:
                forbidden += "$"
        # A password or an expiration is valid SQL only within quotes. So a working statement quotes it in the executed
        # SQL, too, and it need not be plain. A name may well stand there without quotes.
        must_be_plain = kind is Kind.OPEN and span.name not in {"password", "expiration"}
        has_forbidden = any(character in value for character in forbidden)
        if has_forbidden or (must_be_plain and _NOT_PLAIN.search(value)):
            raise InvalidRequest(
                f"{{{{{span.name}}}}} is in a string that may be executed, and its value has characters that cannot be "
                f"quoted there; pass '{{{{{span.name}}}}}' to format() with %I or %L, or to QUOTE() in MySQL"
            )
