"""Converts a template's text to tokens.

The syntax is that of Go's `text/template`. `{{` and `}}` (or other delimiters) enclose *actions*, the code of a template. A
*trim mark* is a `- ` after the left delimiter, or a ` -` before the right one. It removes the adjacent white space of the
text: `a {{- .b}}` gives the text "a", and then LEFT, FIELD and RIGHT. Comments produce no token.
"""

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

SPACES: Final = " \t\r\n"
_ONE_SPACE: Final = frozenset(SPACES)
_MARK_LENGTH: Final = 2
"""The length of a trim mark: a hyphen and one space."""
KEYWORDS: Final = frozenset({"block", "break", "continue", "define", "else", "end", "if", "range", "template", "with"})


class Kind(Enum):
    TEXT = auto()  # outside actions
    LEFT = auto()  # the delimiter that opens an action
    RIGHT = auto()  # the delimiter that closes it, with its trim mark
    SPACE = auto()
    KEYWORD = auto()
    NAME = auto()  # of a function; also true, false and nil
    FIELD = auto()  # ".name"
    VARIABLE = auto()  # "$name" or "$"
    NUMBER = auto()
    CHARACTER = auto()
    STRING = auto()  # quoted or raw
    SIGN = auto()  # . | , ( ) = :=
    END = auto()


class Token(NamedTuple):
    """A token and its position in characters."""

    kind: Kind
    text: str
    at: int


class LexError(Exception):
    """The text at `at` is not a token; the message says why."""

    def __init__(self, problem: str, at: int) -> None:
        super().__init__(problem)
        self.at = at


# Each group has the name of a `Kind`.
_TOKEN: Final = re.compile(
    r"""(?P<SPACE>[ \t\r\n]+)
    |(?P<STRING>"(?:[^"\\\n]|\\.)*"|`[^`]*`)
    |(?P<CHARACTER>'(?:[^'\\\n]|\\.)+')
    |(?P<NUMBER>[+-]?(?:\d|\.\d)(?:[eEpP][+-]|[\w.])*)
    |(?P<FIELD>\.[^\W\d]\w*)
    |(?P<VARIABLE>\$\w*)
    |(?P<NAME>[^\W\d]\w*)
    |(?P<SIGN>:=|[.|,()=])""",
    re.VERBOSE,
)
_UNFINISHED: Final = {
    '"': "unterminated quoted string",
    "`": "unterminated raw quoted string",
    "'": "unterminated character constant",
}


def tokens(text: str, left: str = "{{", right: str = "}}") -> Iterator[Token]:
    """Yield the tokens of a template, and an `END`.

    Raises:
        LexError: an action is not closed, or has an invalid character.
    """
    # Each round yields the plain text from `at` on, and the action that follows it. The previous action decides whether the
    # start of that text is trimmed, and the following action whether its end is.
    at = 0
    trims_start = False
    while (opened := text.find(left, at)) >= 0:
        inside = opened + len(left)
        trims_end = _has_left_mark(text, inside)
        if trims_end:
            inside += _MARK_LENGTH
        yield from _plain_text(text[at:opened], at, trims_start=trims_start, trims_end=trims_end)
        if text.startswith("/*", inside):
            at = _end_of_comment(text, inside, right)
        else:
            yield Token(Kind.LEFT, left, opened)
            for token in _action(text, inside, right):
                yield token
                at = token.at + len(token.text)
        # `at` is now behind the right delimiter.
        trims_start = _has_right_mark(text, at - len(right) - _MARK_LENGTH)
    yield from _plain_text(text[at:], at, trims_start=trims_start, trims_end=False)
    yield Token(Kind.END, "", len(text))


def _plain_text(plain: str, at: int, *, trims_start: bool, trims_end: bool) -> Iterator[Token]:
    """Yield the text between two actions, unless nothing is left of it."""
    if trims_start:
        at += len(plain) - len(plain.lstrip(SPACES))
        plain = plain.lstrip(SPACES)
    if trims_end:
        plain = plain.rstrip(SPACES)
    if plain:
        yield Token(Kind.TEXT, plain, at)


def _has_left_mark(text: str, at: int) -> bool:
    """Tell whether the `- ` of `{{- ` is here."""
    return text[at : at + 1] == "-" and text[at + 1 : at + 2] in _ONE_SPACE


def _has_right_mark(text: str, at: int) -> bool:
    """Tell whether the ` -` of ` -}}` is here."""
    return text[at : at + 1] in _ONE_SPACE and text[at + 1 : at + 2] == "-"


def _end_of_comment(text: str, at: int, right: str) -> int:
    closing = text.find("*/", at)
    if closing < 0:
        raise LexError("unclosed comment", at)
    closed = closing + len("*/")
    if _has_right_mark(text, closed):
        closed += _MARK_LENGTH
    if not text.startswith(right, closed):
        raise LexError("comment ends before closing delimiter", at)
    return closed + len(right)


def _action(text: str, at: int, right: str) -> Iterator[Token]:
    """Yield the tokens from inside an action up to and including its right delimiter."""
    depth = 0  # the number of open parentheses
    while True:
        mark = " -" if _has_right_mark(text, at) and text.startswith(right, at + _MARK_LENGTH) else ""
        if mark or text.startswith(right, at):
            if depth:
                raise LexError("unclosed left paren", at)
            yield Token(Kind.RIGHT, mark + right, at)
            return
        found = _TOKEN.match(text, at)
        if found is None:
            raise LexError(_problem(text, at), at)
        kind = Kind[found.lastgroup or ""]
        word = found.group()
        if kind is Kind.SPACE and text.startswith("-" + right, found.end()):
            word = word[:-1]  # the last space belongs to the mark before the delimiter
        elif kind is Kind.NAME and word in KEYWORDS:
            kind = Kind.KEYWORD
        elif word == "(":
            depth += 1
        elif word == ")":
            depth -= 1
            if depth < 0:
                raise LexError("unexpected right paren", at)
        yield Token(kind, word, at)
        at += len(word)


def _problem(text: str, at: int) -> str:
    if at >= len(text):
        return "unclosed action"
    return _UNFINISHED.get(text[at]) or f"unexpected {text[at]!r} in an action"
