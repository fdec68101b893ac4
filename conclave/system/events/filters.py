"""Filter expressions of subscriptions: `data_path == secret/data/app and operation != "data-write"`. Pure.

Source: Vault's page "events" of its command line, and Boundary's "Filter expressions". `matches` takes only the regular
expressions that are also globs, because a client must not be able to make the server backtrack.
"""

import re
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NoReturn

import msgspec

from conclave.formats.globs import matches_glob
from conclave.sdk.errors import InvalidRequest

FILTER_CHARACTERS_MAX: Final = 2048
DEPTH_MAX: Final = 16
SELECTORS: Final = ("data_path", "event_type", "namespace", "operation", "source_plugin_mount")
"""The fields of an event that a filter can test."""

type Filter = Callable[[Mapping[str, str]], bool]
"""Takes the value of each selector."""

# One token: a sign, a "string" with escapes, a `raw string`, a bare word, or any other character, which the parser rejects.
_WORD: Final = re.compile(r'==|!=|[()]|"(?:[^"\\]|\\.)*"|`[^`]*`|[^\s()"`=!]+|\S')
# One part of a regular expression: `.*`, an escaped character, or a single character.
_REGEX_PART: Final = re.compile(r"\.\*|\\.|.", re.DOTALL)
_SIGNS: Final = frozenset({"==", "!=", "(", ")", "=", "!", '"', "`"})


def parse_filter(text: str) -> Filter:
    """Return the test that an expression describes, or raise `InvalidRequest`."""
    if len(text) > FILTER_CHARACTERS_MAX:
        _reject(f"it has more than {FILTER_CHARACTERS_MAX} characters")
    parser = _Parser(_WORD.findall(text))
    test = parser.any_of(depth=0)
    if parser.words:
        _reject(f'expected "and" or "or" before {parser.words[0]}')
    return test


class _Parser:
    """Recursive descent, with one method for each line of this grammar. Each consumes its words, and returns their test.

    any_of      all_of {"or" all_of}
    all_of      term {"and" term}
    term        "not" term | "(" any_of ")" | comparison
    comparison  SELECTOR ("==" | "!=") VALUE | SELECTOR "is" ["not"] "empty"
                | SELECTOR ["not"] ("contains" | "matches") VALUE | VALUE ["not"] "in" SELECTOR
    """

    def __init__(self, words: list[str]) -> None:
        self.words = deque(words)

    def any_of(self, depth: int) -> Filter:
        tests = [self._all_of(depth)]
        while self._consume("or"):
            tests.append(self._all_of(depth))
        return lambda fields: any(test(fields) for test in tests)

    def _all_of(self, depth: int) -> Filter:
        tests = [self._term(depth)]
        while self._consume("and"):
            tests.append(self._term(depth))
        return lambda fields: all(test(fields) for test in tests)

    def _term(self, depth: int) -> Filter:
        if depth > DEPTH_MAX:
            _reject(f"it is nested more than {DEPTH_MAX} deep")
        if self._consume("not"):
            return _negated(self._term(depth + 1))
        if not self._consume("("):
            return self._comparison()
        test = self.any_of(depth + 1)
        if not self._consume(")"):
            _reject('a ")" is missing')
        return test

    def _comparison(self) -> Filter:
        left = self._operand()
        is_about_emptiness = self._consume("is")
        is_negated = self._consume("not")
        if is_about_emptiness and self._consume("empty"):
            test = _equal(_selector(left), "")
        elif is_about_emptiness:
            _reject('"is" must be followed by "empty" or "not empty"')
        elif not is_negated and self._consume("=="):
            test = _equal(_selector(left), self._operand())
        elif not is_negated and self._consume("!="):
            test = _negated(_equal(_selector(left), self._operand()))
        elif self._consume("in"):
            test = _containing(_selector(self._operand()), left)
        elif self._consume("contains"):
            test = _containing(_selector(left), self._operand())
        elif self._consume("matches"):
            test = _matching(_selector(left), self._operand())
        else:
            _reject(f"expected ==, !=, in, contains, matches or is empty after {left}")
        return _negated(test) if is_negated else test

    def _operand(self) -> str:
        if not self.words:
            _reject("expected a selector or a value at its end")
        if self.words[0] in _SIGNS:
            _reject(f"expected a selector or a value before {self.words[0]}")
        word = self.words.popleft()
        if not word.startswith('"'):
            return word.strip("`")
        try:
            return msgspec.json.decode(word, type=str)
        except msgspec.DecodeError:
            _reject(f"{word} has an invalid escape; use backquotes for text with backslashes")

    def _consume(self, word: str) -> bool:
        """Remove the next word if it is this one; return whether it was."""
        if not self.words or self.words[0] != word:
            return False
        self.words.popleft()
        return True


def _selector(word: str) -> str:
    name = word.removeprefix("/")  # the form of a JSON pointer
    if name not in SELECTORS:
        _reject(f'unknown selector "{word}"; there are {", ".join(SELECTORS)}')
    return name


def _negated(test: Filter) -> Filter:
    return lambda fields: not test(fields)


def _equal(selector: str, value: str) -> Filter:
    return lambda fields: fields[selector] == value


def _containing(selector: str, value: str) -> Filter:
    return lambda fields: value in fields[selector]


def _matching(selector: str, expression: str) -> Filter:
    globs = [_glob_of(each) for each in expression.split("|")]
    return lambda fields: any(matches_glob(glob, fields[selector]) for glob in globs)


def _glob_of(expression: str) -> str:
    """Translate a regular expression. Without an anchor, it matches anywhere: `^a.*b` becomes `a*b*`."""
    parts = _REGEX_PART.findall(expression)
    start = end = "*"
    if parts and parts[0] == "^":
        start = ""
        del parts[0]
    if parts and parts[-1] == "$":
        end = ""
        del parts[-1]
    return start + "".join(map(_glob_part, parts)) + end


def _glob_part(part: str) -> str:
    if part == ".*":
        return "*"
    character = part[-1]
    is_escaped = len(part) > 1
    is_class = is_escaped and character.isalnum()  # such as \d
    is_operator = not is_escaped and character in "\\.+?()[]{}^$"
    if character == "*" or is_class or is_operator:  # A glob cannot express a literal "*" either.
        _reject(f'"matches" supports only text, "^", "$", ".*" and "|", not "{part}"')
    return character


def _reject(reason: str) -> NoReturn:
    raise InvalidRequest(f"invalid filter: {reason}")
