"""A parser for HCL version 1, the language of Vault's policies and configuration files, and for its JSON form.

    path "secret/*" { capabilities = ["read"] }       a block: key, labels, body
    ui = true                                         an assignment

The result is a tree with line numbers, in the order of the source; the parser does not interpret keys. There is no
interpolation (Vault never evaluates any): `${…}` is ordinary text, except that a quote in it does not end the string. Invalid
text always raises `HclError`; nesting is limited. Pure.

In JSON, a block is an object within an object, so `{"path": {"secret/*": {…}}}` means the same as the block above;
`Object.blocks` hides the difference. Trailing commas are ignored, and so are characters that editors and web pages add: a
byte-order mark, all kinds of line ends, non-breaking spaces.

Policies can have thousands of rules, and requests wait for their parsing, so a single regular expression handles the most
common form, and a caller can limit the number of tokens.

Source: the specification in the README of HCL 1 (comments, strings, heredocs, numbers).
"""

import json
import math
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from conclave.formats.text import plain_lines

NUMBER_CHARACTERS_MAX: Final = 3500
"""Python reads and prints at most 4,300 decimal digits; a hexadecimal number of this length has fewer."""
DEPTH_MAX: Final = 64
"""Limit of nested objects and lists; far more than any policy needs, and far below Python's limit."""

CLIENT_TOKENS_MAX: Final = 12_000
"""The `tokens_max` for text that a client sends. Parsing this many tokens takes about 30 ms."""
_RULE_TOKENS: Final = 4
"""One match reads a policy's rule with only a path and capabilities. It counts as this many tokens; more with a long list."""

type Value = str | int | float | bool | list[Value] | Object | None


class HclError(ValueError):
    """The text is not valid HCL.

    Args:
        problem: what is wrong.
        line: its line, counted from 1.
        source: the file's name, or "".
        column: its column, counted from 1; 0 for the whole line.
    """

    def __init__(self, problem: str, line: int, source: str = "", column: int = 0) -> None:
        super().__init__(f"{source}:{line}: {problem}" if source else f"line {line}: {problem}")
        self.problem = problem
        self.line = line
        self.source = source
        self.column = column


@dataclass(slots=True)  # Freezing would triple the time to create one.
class Item:
    """One `key = value`, or one `key "label" { … }`, whose value is an `Object`."""

    key: str
    labels: tuple[str, ...]
    value: Any  # a Value, whose type each reader checks
    line: int


@dataclass(slots=True)
class Object:
    """The content between braces, in the order of the source; keys may be repeated."""

    items: tuple[Item, ...]
    line: int

    def get(self, key: str) -> Item | None:
        """Return the last item with this key; None if there is none."""
        return next((item for item in reversed(self.items) if item.key == key), None)

    def blocks(self, key: str, *, labels: int = 1, source: str = "") -> list[Item]:
        """Return the blocks with the name `key`, each with this number of labels and an `Object` as its value.

        Missing labels before the braces are taken from the keys inside, as in JSON.

        Args:
            key: the blocks' name.
            labels: 1 for `path "a" {…}`, 0 for `telemetry {…}`.
            source: the file's name, for messages.

        Raises:
            HclError: there is a value instead of a block, or too many labels.
        """
        found: list[Item] = []
        for item in self.items:
            if item.key == key:
                found.extend(_labelled(item, labels, source))
        return found

    def plain(self) -> dict[str, Any]:
        """Return a dictionary with the labels as keys; for repeated keys, the last one applies."""
        return {item.key: _under_labels(item) for item in self.items}


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed text."""

    body: Object
    source: str


def parse(
    text: str, source: str = "", *, allows_colons: bool = True, reads_octal: bool = False, tokens_max: float = math.inf
) -> Document:
    """Parse a document: JSON if its first character is a brace, else HCL.

    Args:
        source: the file's name, for messages.
        allows_colons: whether to accept `key: value` as `key = value` outside JSON, which HCL does not allow.
        reads_octal: whether a number with a leading zero is octal, as in `mode = 0600`.
        tokens_max: limits the work: words, signs, groups of comments, and escapes.

    Raises:
        HclError: it is neither.
    """
    text = plain_lines(text.lstrip("\ufeff"))
    if not _is_unicode(text):
        raise HclError("the text is not valid Unicode", 1, source)
    is_json = text.lstrip(_BLANK).startswith("{")
    parser = _Parser(
        text,
        source,
        is_json=is_json,
        allows_colons=is_json or allows_colons,
        reads_octal=reads_octal,
        tokens_max=tokens_max,
    )
    return Document(parser.document(), source)


def _labelled(item: Item, wanted: int, source: str) -> Iterator[Item]:
    """Yield the blocks in an item, each with `wanted` labels.

    A list stands for several blocks. If labels are missing, the inner keys supply them: with one label wanted,
    `path { "a" {…} "b" {…} }` yields `path "a" {…}` and `path "b" {…}`.
    """
    if isinstance(item.value, list):
        for each in item.value:
            yield from _labelled(Item(item.key, item.labels, each, item.line), wanted, source)
    elif not isinstance(item.value, Object) or len(item.labels) > wanted:
        shape = "a block without a label" if wanted == 0 else "a labelled block"
        raise HclError(f"'{item.key}' must be {shape}", item.line, source)
    elif len(item.labels) == wanted:
        yield item
    else:
        for inner in item.value.items:
            labels = (*item.labels, inner.key, *inner.labels)
            yield from _labelled(Item(item.key, labels, inner.value, max(inner.line, item.line)), wanted, source)


def _under_labels(item: Item) -> Any:
    value = _plain(item.value)
    for label in reversed(item.labels):
        value = {label: value}
    return value


def _plain(value: Value) -> Any:
    if isinstance(value, Object):
        return value.plain()
    return [_plain(each) for each in value] if isinstance(value, list) else value


def _is_unicode(text: str) -> bool:
    """Whether a string can be encoded: it has no unpaired surrogates."""
    return text.isascii() or not _SURROGATE.search(text)


# -- the text --

_BLANK: Final = (
    " \t\n\v\f\r\x85\xa0\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u200b\u202f\u3000\ufeff"
)
"""The separators of words, including Unicode spaces, which look the same."""
_TOKEN: Final = re.compile(
    rf"""
    [{_BLANK}]*+ (?:
      (?P<comments>(?:(?:\#[^\n]*|//[^\n]*|/\*.*?\*/)[{_BLANK}]*){{1,16}})
    | (?P<string>"[^"\\\n$]*")
    | (?P<name>[^\W\d][\w.-]*)
    | (?P<mark>[{{}}\[\],=:])
    | (?P<number>[+-]?(?:0[xX][0-9a-fA-F]+|[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?|\.[0-9]+)(?![\w.]))
    | (?P<heredoc><<-?[^\n]*\n)
    | (?P<quote>")
    | (?P<end>)
    )
    """,
    re.VERBOSE | re.DOTALL,
)
"""One token; the name of the group is its kind. `string` is a whole string without escapes or `$`. For any other string, only
its opening `quote` matches, and the parser reads the rest. The empty `end` also matches before an illegal character."""

# The fast paths. They take a whole list or rule in one match, if its strings are *plain*: without escapes and `$`.
_NAME: Final = r"[^\W\d][\w.-]*"
_PLAIN_CHARACTER: Final = r'[^"\\\n$]'
_PLAIN_LIST: Final = re.compile(
    rf"""
    \[ \s*
    (?P<strings>
        (?: "{_PLAIN_CHARACTER}*+" \s*+ , \s* ){{0,4000}}   # "read",
        (?: "{_PLAIN_CHARACTER}*" \s* )?                    # "list"
    )
    \]
    """,
    re.VERBOSE,
)
_LIST_BLOCK: Final = re.compile(
    rf"""
    (?P<key> {_NAME} ) [ \t]+ "(?P<label> {_PLAIN_CHARACTER}* )" [ \t]*
    \{{ \s* (?P<inner_key> {_NAME} ) \s* = \s* {_PLAIN_LIST.pattern} \s* \}}
    [ \t\n]*
    """,
    re.VERBOSE,
)
"""The most common form of a rule: `path "a/*" { capabilities = ["read", "list"] }`."""
_JSON_LIST_BLOCK: Final = re.compile(
    rf"""
    "(?P<key> {_PLAIN_CHARACTER}* )" (?P<label>) \s* : \s*
    \{{ \s* "(?P<inner_key> {_PLAIN_CHARACTER}* )" \s* : \s* {_PLAIN_LIST.pattern} \s* \}}
    """,
    re.VERBOSE,
)
"""The same in JSON: `"a/*": {"capabilities": ["read"]}`. The empty `label` gives both patterns the same groups."""
_PLAIN_STRING: Final = re.compile(r'"([^"]*)"')

_JSON_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"', re.DOTALL)
_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "\\": "\\", '"': '"'}
_ESCAPE: Final = re.compile(
    r"""
      ([0-7]{3})                                                        # octal
    | x ([0-9a-fA-F]{2}) | u ([0-9a-fA-F]{4}) | U ([0-9a-fA-F]{8})      # hexadecimal
    | (.)                                                               # perhaps one of `_ESCAPES`
    """,
    re.VERBOSE | re.DOTALL,
)
"""What follows a backslash."""
_LOW_SURROGATE: Final = re.compile(r"\\u([dD][c-fC-F][0-9a-fA-F]{2})")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_ORDINARY: Final = re.compile(r'[^"\\\n${}]+')
"""Characters without a meaning in a string."""
_LINE: Final = re.compile(r"[^\n]*\n?")
_WORDS: Final[dict[str, bool | None]] = {"true": True, "false": False, "null": None}
_CURVED_QUOTES: Final = "\u201c\u201d\u201e\u201f\u2018\u2019\u00ab\u00bb"
_END: Final = "EOF"
_UNCLOSED: Final = "object expected closing RBRACE got: EOF"


class _Parser:
    """Parses a document token by token, with one token of look-ahead.

    Attributes:
        _kind, _value: the type ("name", "string", "number", "mark" or "end") and text of the next token.
        _start, _end: its position.
        _counted, _line: the last position whose line was needed, and that line; `_line_at` counts on from there.
        _tokens_left: what remains of `tokens_max`. A fast path or a heredoc reads many words at once, so it counts only a
            fraction of them, such as one token for four lines.
    """

    def __init__(
        self, text: str, source: str, *, is_json: bool, allows_colons: bool, reads_octal: bool, tokens_max: float
    ) -> None:
        self._text = text
        self._source = source
        self._is_json = is_json
        self._allows_colons = allows_colons
        self._reads_octal = reads_octal
        self._counted = 0
        self._line = 1
        self._depth = 0
        self._tokens_left = self._tokens_max = tokens_max
        self._start = self._end = 0
        self._next()

    def document(self) -> Object:
        if not self._is_json:
            return Object(self._items(closing="end"), 1)
        body = self._object()
        if self._kind != "end":
            raise self._error(f"unexpected {self._value!r}")
        return body

    # -- tokens --

    def _next(self) -> None:
        """Advance to the next token, skipping white space and comments."""
        kind = "comments"
        while kind == "comments":
            self._count(1)
            fits = _TOKEN.match(self._text, self._end)
            assert fits is not None, "the last alternative is empty"
            kind = fits.lastgroup or ""
            self._start, self._end = fits.span(kind)
        self._kind = kind
        self._value = self._text[self._start : self._end]
        if kind == "string":
            self._value = self._value[1:-1]
        elif kind == "quote":
            self._value, self._end = self._json_string() if self._is_json else self._string()
            self._kind = "string"
        elif kind == "heredoc":
            self._value, self._end = self._heredoc()
            self._kind = "string"
        elif kind == "end":
            self._value = _END
            if self._end < len(self._text):
                raise self._error(self._illegal(self._text[self._end]))

    def _count(self, tokens: int) -> None:
        self._tokens_left -= tokens
        if self._tokens_left < 0:
            raise self._error(f"the text has more than {self._tokens_max} words and signs; split it")

    def _illegal(self, character: str) -> str:
        if self._text.startswith("/*", self._start):
            return "comment not terminated"
        if character in _CURVED_QUOTES:
            return f"illegal char {character!r}: quotes must be straight ones"
        return f"illegal char {character!r}"

    def _string(self) -> tuple[str, int]:
        """Return the string that starts with the next quote, and its end."""
        text = self._text
        parts: list[str] = []
        position = self._start + 1
        braces = 0
        while position < len(text):
            self._count(1)
            ordinary = _ORDINARY.match(text, position)
            character = ordinary[0] if ordinary else text[position]
            if braces:  # inside ${…}, only the matching brace ends the text
                if character == "{":
                    braces += 1
                elif character == "}":
                    braces -= 1
            elif character == '"':
                return "".join(parts), position + 1
            elif character == "\n":
                break
            elif character == "\\":
                part, position = self._escape(position + 1)
                parts.append(part)
                continue
            elif text.startswith("${", position):
                braces = 1
                character = "${"
            parts.append(character)
            position += len(character)
        raise self._error("expected terminating braces" if braces else "literal not terminated")

    def _escape(self, start: int) -> tuple[str, int]:
        """Return the character for the escape sequence after the backslash before `start`, and its end."""
        fits = _ESCAPE.match(self._text, start)
        if fits is None:
            raise self._error("illegal char escape", start)
        octal, *hexadecimal, plain = fits.groups()
        if plain in _ESCAPES:
            return _ESCAPES[plain], fits.end()
        digits = next((digits for digits in hexadecimal if digits), None)
        if octal:
            code = int(octal, 8)
        elif digits:
            code = int(digits, 16)
        else:
            raise self._error("illegal char escape", start)
        end = fits.end()
        # Two escapes that form a UTF-16 surrogate pair, a high half and then a low half, stand for one character.
        low = _LOW_SURROGATE.match(self._text, end)
        if 0xD800 <= code <= 0xDBFF and low is not None:
            code = 0x10000 + ((code - 0xD800) << 10) + (int(low.group(1), 16) - 0xDC00)
            end = low.end()
        if code > sys.maxunicode:
            raise self._error("illegal char escape", start)
        if 0xD800 <= code <= 0xDFFF:
            raise self._error("illegal char escape: half a surrogate pair", start)
        return chr(code), end

    def _json_string(self) -> tuple[str, int]:
        fits = _JSON_STRING.match(self._text, self._start)
        if fits is None:
            raise self._error("literal not terminated")
        try:
            value = json.loads(fits.group(), strict=False)
        except json.JSONDecodeError:
            raise self._error("illegal char escape") from None
        if not _is_unicode(value):
            raise self._error("illegal char escape: half a surrogate pair")
        return value, fits.end()

    def _heredoc(self) -> tuple[str, int]:
        """Return the text between `<<MARK` and a line with only MARK, and its end.

        With `<<`, the spaces before the closing mark belong to the text. `<<-` removes them from each line, but only if each
        line has them, even an empty one.
        """
        is_indented = self._value.startswith("<<-")
        mark = self._value[3 if is_indented else 2 :].strip()
        if not mark or not f"_{mark}".isidentifier():  # The "_" lets a mark start with a digit.
            raise self._error("heredoc needs a marker after <<")
        lines = []
        for line in _LINE.finditer(self._text, self._end):
            if line[0].strip(" \t\n") == mark:
                break
            lines.append(line[0])
        else:
            raise self._error("heredoc not terminated")
        self._count(2 + len(lines) // 4)
        margin = line[0].partition(mark)[0]  # `line` is now the closing line; this is its indentation.
        if not is_indented:
            lines.append(margin)
        elif all(each.startswith(margin) for each in lines):
            lines = [each.removeprefix(margin) for each in lines]
        return "".join(lines), line.end()

    # -- the grammar --

    def _items(self, closing: str) -> tuple[Item, ...]:
        """Read items up to `closing`, which is "}" or "end". At each one, the fast path `_list_blocks` is tried first."""
        items: list[Item] = []
        while not self._at(closing):
            items += self._list_blocks() or [self._item()]
            self._take_if(",")
        return tuple(items)

    def _list_blocks(self) -> list[Item]:
        """Read the next items, as long as they match `_LIST_BLOCK` or its JSON form, with only white space between them."""
        text = self._text
        is_json = self._is_json
        blocks = list[Item]()
        match = (_JSON_LIST_BLOCK if is_json else _LIST_BLOCK).match
        while fits := match(text, self._start):
            key, label, inner_key, strings = fits.groups()
            line = self._line_at(self._start)
            values = strings.split('"')[1::2]  # Every second part lies between two quotes.
            inner = Item(inner_key, (), values, self._line_at(fits.start("inner_key")))
            already_counted = 0
            if not blocks:
                already_counted += 1  # The first word was read as the look-ahead token.
            if is_json:
                already_counted += 1  # The comma between two blocks is read as a token.
            self._count(_RULE_TOKENS - already_counted + strings.count(",") // 4)
            blocks.append(Item(key, () if is_json else (label,), Object((inner,), line), line))
            self._start = self._end = fits.end()
        if blocks:
            self._next()
        return blocks

    def _item(self) -> Item:
        start = self._start
        keys = []
        while self._kind in ("name", "string"):
            keys.append(self._value)
            self._next()
        place = self._start
        if self._kind == "end":
            place += 1  # Like Vault's parser, this reports the end of the text one column too far.
        if not keys:
            raise self._error(_UNCLOSED if self._kind == "end" else f"expected a key, found {self._value!r}", place)
        if self._at("{"):
            return Item(keys[0], tuple(keys[1:]), self._object(), self._line_at(start))
        if self._at(":") and not self._allows_colons:
            raise self._error("illegal char ':': use '=' before a value")
        is_assignment = self._take_if("=") or self._take_if(":")
        if not is_assignment or len(keys) > 1:
            name = " ".join(keys)
            wanted = "start of object ('{')" if is_assignment else "start of object ('{') or assignment ('=')"
            raise self._error(f"key '{name}' expected {wanted}", place)
        return Item(keys[0], (), self._any_value(), self._line_at(start))

    def _any_value(self) -> Value:
        if self._at("{"):
            return self._object()
        if self._at("["):
            return self._list()
        value: Value
        if self._kind == "string":
            value = self._value
        elif self._kind == "number":
            value = self._number()
        elif self._kind == "name" and self._value in _WORDS:
            value = _WORDS[self._value]
        elif self._kind == "name":  # It may be a password, so the message does not repeat it.
            raise self._error("expected a value, found a word without quotation marks")
        else:
            raise self._error(f"expected a value, found {self._value!r}")
        self._next()
        return value

    def _number(self) -> int | float:
        digits = self._value.lower()
        if len(digits) > NUMBER_CHARACTERS_MAX:
            raise self._error("number too large")
        try:
            if "x" in digits:
                return int(digits, 16)
            if self._reads_octal and re.fullmatch("0[0-7]+", digits):
                return int(digits, 8)
            return _finite(digits) if set(digits) & set(".e") else int(digits)
        except OverflowError:
            raise self._error(f"number too large: {self._value}") from None

    def _object(self) -> Object:
        line = self._line_at(self._start)
        self._enter()
        items = self._items(closing="}")
        self._leave()
        return Object(items, line)

    def _list(self) -> Value:
        plain = _PLAIN_LIST.match(self._text, self._start)
        if plain is not None:
            self._count(plain["strings"].count(",") // 2)
            self._end = plain.end()
            self._next()
            return _PLAIN_STRING.findall(plain["strings"])
        self._enter()
        values: list[Value] = []
        while not self._at("]"):
            values.append(self._any_value())
            if not self._take_if(",") and not self._at("]"):
                raise self._error(f"error parsing list, expected comma or list end, got: {self._value}")
        self._leave()
        return values

    def _enter(self) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise self._error(f"nested deeper than {DEPTH_MAX}")
        self._next()

    def _leave(self) -> None:
        self._depth -= 1
        self._next()

    def _at(self, mark: str) -> bool:
        """Tell whether the next token is this sign, such as "{". `mark` can also be "end", for the end of the text."""
        return self._kind == mark or (self._kind == "mark" and self._value == mark)

    def _take_if(self, mark: str) -> bool:
        if self._at(mark):
            self._next()
            return True
        return False

    # -- positions --

    def _line_at(self, position: int) -> int:
        if position < self._counted:
            self._line -= self._text.count("\n", position, self._counted)
        else:
            self._line += self._text.count("\n", self._counted, position)
        self._counted = position
        return self._line

    def _error(self, problem: str, position: int | None = None) -> HclError:
        """Return an error with a position; by default, that of the next token."""
        position = self._start if position is None else position
        column = position - self._text.rfind("\n", 0, position)
        return HclError(problem, self._line_at(position), self._source, column)


def _finite(digits: str) -> float:
    """Convert a number.

    Raises:
        OverflowError: it exceeds the range of a float.
    """
    number = float(digits)
    if math.isinf(number):
        raise OverflowError
    return number
