r"""Scans an SQL statement for placeholders, and finds the quoting that applies to each.

Operators write statements with placeholders, and `statements.py` fills in names and passwords. A value must never become SQL
itself. How to escape or restrict it depends on the placeholder's place, of which there are four kinds:

    CREATE ROLE "{{name}}"                      direct: read once, within quotes, so any value can be quoted for it
    EXECUTE 'CREATE ROLE "{{name}}"'            nested: the text may be read again as SQL, so no value may contain a quote
    EXECUTE 'CREATE ROLE ' || '{{name}}'        open: as nested, and it may be read without any quotes around it
    CREATE ROLE {{name}}                        bare: no quotes at all

Whether a string is executed later cannot be known, so in doubt the value is restricted. The time is linear. Pure.

Source: the chapters on lexical structure in the manuals of PostgreSQL and MySQL.
"""

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

PLACEHOLDER: Final = re.compile(r"""\{\{[-\s.$]*+[^\W\d][^{},';]*+\}\}""")
"""Matches `{{name}}`, and also mistakes such as `{{.Password}}`. Arrays such as `{{1}}` and `{{a,b}}` do not match."""
QUOTES: Final = "'\"`"
_LOOK_BACK_CHARACTERS: Final = 64
# The scanner's patterns find the next token that matters, and the name of the group tells its kind.
_EVERYWHERE: Final = rf"""
      (?P<placeholder> {PLACEHOLDER.pattern} )
    | (?P<end> ; )      # of a statement
    | (?P<block> /\* )  # the start of a block comment
"""
_POSTGRESQL: Final = re.compile(
    _EVERYWHERE
    + r"""
    | (?P<line> -- [^\n\r]* )                           # a comment
    | (?P<quote> ['"] )                                 # the start of a string or an identifier
    | (?P<dollar> (?<![\w$]) \$ (?:[^\W\d]\w*+)? \$ )   # `$$` or `$tag$`, but not within a name
    """,
    re.VERBOSE,
)
_MYSQL: Final = re.compile(
    _EVERYWHERE
    + r"""
    | (?P<line> (?: --(?=[\x00-\x20]|\Z) | \# ) [^\n]* )  # a comment; `--` needs a space or a control character after it
    | (?P<quote> ['"`] )                                  # the start of a string or an identifier
    """,
    re.VERBOSE,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_ESCAPE_PREFIX: Final = re.compile(r"""(?<![\w$])(?:[eE]'|[uU]&['"])\Z""")
"""The start of PostgreSQL's `E'…'` or `U&'…'`, in which a backslash escapes."""
# These match the text before a string. They show that it is the body of a block or function (`DO $$…$$`), that it is executed
# (`EXECUTE '…'`), or that the database quotes it (`quote_ident('…')`).
_BEFORE_BODY: Final = re.compile(r"\b(?:DO|AS|LANGUAGE\s+'?plpgsql'?)\s*\Z", re.IGNORECASE)
_BEFORE_CODE: Final = re.compile(r"\b(?:DO|EXECUTE|IMMEDIATE)\s*E?\Z", re.IGNORECASE)
_BEFORE_QUOTED: Final = re.compile(r"\bquote(?:_ident|_literal|_nullable)?\s*\(\s*\Z", re.IGNORECASE)


class Syntax(NamedTuple):
    """How a database reads statements.

    Attributes:
        is_mysql: otherwise PostgreSQL.
        escaping: the quotes within which a backslash escapes; it depends on the server's settings.
    """

    is_mysql: bool
    escaping: str


POSTGRESQL: Final = Syntax(is_mysql=False, escaping="")
MYSQL: Final = Syntax(is_mysql=True, escaping="'\"")


class Kind(Enum):
    """What a span holds. The first four are placeholders, as described above."""

    DIRECT = auto()
    NESTED = auto()
    OPEN = auto()
    BARE = auto()
    DELIMITER = auto()  # of a dollar-quoted string with placeholders
    END = auto()  # a semicolon between statements


class Span(NamedTuple):
    """A part of a statement.

    Attributes:
        name: of a placeholder.
        quote: the character around a direct placeholder; empty within dollar quotes.
        has_escapes: whether a backslash escapes there.
        is_protected: whether the value is still quoted if the statement joins strings into SQL. That holds for a quoted
            identifier, and for the argument of a function such as `quote_ident`.
        has_dollars: whether the longer string around it may have dollar quotes of its own.
    """

    kind: Kind
    start: int
    end: int
    name: str = ""
    quote: str = ""
    has_escapes: bool = False
    is_protected: bool = False
    has_dollars: bool = False


def scan(text: str, syntax: Syntax, start: int = 0, end: int | None = None) -> Iterator[Span]:
    """Yield the spans of a statement in their order; `start` and `end` select the body of a function or block."""
    is_body = end is not None
    if end is None:
        end = len(text)
    pattern = _MYSQL if syntax.is_mysql else _POSTGRESQL
    at = start
    while found := pattern.search(text, at, end):
        begin, after = found.span()
        at = after  # Comments and strings move it further, to their end.
        match found.lastgroup:
            case "placeholder":
                yield Span(Kind.BARE, begin, after, name_of(found))
            case "end" if not is_body:  # A semicolon within a body does not end the outer statement.
                yield Span(Kind.END, begin, after)
            case "block":
                at = _comment_end(text, after, end, syntax)
                if syntax.is_mysql and text.startswith(("!", "M!"), after):  # MySQL executes such a comment
                    yield from _within_text(text, after, at, is_open=True)
            case "quote":
                has_escapes = _has_escapes(text, begin, syntax)
                closing = _closing_quote(text, found[0], after, end, has_escapes=has_escapes)
                yield from _within_quotes(text, begin, closing, syntax, has_escapes=has_escapes)
                at = closing + 1
            case "dollar":
                closing = text.find(found[0], after, end)
                if closing < 0:  # the database rejects it
                    return
                yield from _within_dollars(text, found, closing, syntax, may_be_body=not is_body)
                at = closing + len(found[0])


def name_of(placeholder: re.Match[str]) -> str:
    """Return the text between the braces of a match of `PLACEHOLDER`."""
    return placeholder[0][2:-2].strip()


def _comment_end(text: str, at: int, end: int, syntax: Syntax) -> int:
    first = text.find("*/", at, end)
    if first < 0:
        return end
    if syntax.is_mysql:
        return first + len("*/")
    depth = 1  # PostgreSQL's comments nest
    for mark in _COMMENT_MARK.finditer(text, at, end):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return end


def _has_escapes(text: str, opening: int, syntax: Syntax) -> bool:
    """Tell whether a backslash escapes within the quotes that start at `opening`."""
    if text[opening] in syntax.escaping:
        return True
    return not syntax.is_mysql and _ESCAPE_PREFIX.search(text, max(0, opening - len("U&")), opening + 1) is not None


def _closing_quote(text: str, quote: str, at: int, end: int, *, has_escapes: bool) -> int:
    """Return the position of the first quote that is neither doubled nor escaped; `end` if there is none."""
    marks = re.compile(f"{quote}{quote}?" + (r"|\\." if has_escapes else ""), re.DOTALL)
    return next((mark.start() for mark in marks.finditer(text, at, end) if mark[0] == quote), end)


def _within_quotes(text: str, opening: int, closing: int, syntax: Syntax, *, has_escapes: bool) -> Iterator[Span]:
    quote = text[opening]
    is_identifier = quote == ("`" if syntax.is_mysql else '"')
    if not is_identifier:
        # A string with more than a placeholder may be SQL itself. DO '…' and EXECUTE '…' run their text in any case.
        is_only_placeholder = PLACEHOLDER.fullmatch(text, opening + 1, closing) is not None
        if not is_only_placeholder or _follows(_BEFORE_CODE, text, opening):
            yield from _within_text(text, opening + 1, closing)
            return
    for found in PLACEHOLDER.finditer(text, opening + 1, closing):
        is_protected = is_identifier or _follows(_BEFORE_QUOTED, text, opening)
        yield Span(
            Kind.DIRECT, *found.span(), name_of(found), quote=quote, has_escapes=has_escapes, is_protected=is_protected
        )


def _within_dollars(
    text: str, opening: re.Match[str], closing: int, syntax: Syntax, *, may_be_body: bool
) -> Iterator[Span]:
    """Yield the spans of PostgreSQL's `$$…$$` or `$tag$…$tag$`; none if it has no placeholder.

    The two delimiters are spans, too, because `statements.py` replaces them if a value contains `$`.
    """
    if text.find("{{", opening.end(), closing) < 0:
        return
    yield Span(Kind.DELIMITER, *opening.span())
    if may_be_body and _follows(_BEFORE_BODY, text, opening.start()):
        yield from scan(text, syntax, opening.end(), closing)
    elif found := PLACEHOLDER.fullmatch(text, opening.end(), closing):
        yield Span(
            Kind.DIRECT, *found.span(), name_of(found), is_protected=_follows(_BEFORE_QUOTED, text, opening.start())
        )
    else:
        yield from _within_text(text, opening.end(), closing)
    yield Span(Kind.DELIMITER, closing, closing + len(opening[0]))


def _within_text(text: str, start: int, end: int, *, is_open: bool = False) -> Iterator[Span]:
    """Yield the placeholders of a longer string, which may be SQL itself.

    One that has the same quote on both sides is `NESTED`, and any other is `OPEN`. With `is_open`, all are `OPEN`.
    """
    has_dollars = text.find("$", start, end) >= 0
    for found in PLACEHOLDER.finditer(text, start, end):
        before = text[found.start() - 1] if found.start() > start else ""
        # Within a string, the closing quote may be escaped. So read two characters, and skip a backslash.
        after = text[found.end() : min(found.end() + 2, end)].lstrip("\\")[:1]
        follows_quote = before != "" and before in QUOTES
        is_enclosed = not is_open and follows_quote and before == after
        kind = Kind.NESTED if is_enclosed else Kind.OPEN
        is_identifier = is_enclosed and before != "'"
        yield Span(kind, *found.span(), name_of(found), is_protected=is_identifier, has_dollars=has_dollars)


def _follows(pattern: re.Pattern[str], text: str, at: int) -> bool:
    """Tell whether the text just before `at` matches a pattern. Looking back only a short way keeps the time linear."""
    return pattern.search(text, max(0, at - _LOOK_BACK_CHARACTERS), at) is not None
