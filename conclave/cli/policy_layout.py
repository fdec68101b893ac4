"""Formats a policy in the usual layout: `policy fmt`.

Pure. The text is split into *words*, the tokens of HCL, and put together again; only brackets, "=" and line breaks are
interpreted. Comments stay in their places, assignments on consecutive lines are aligned at "=", and blocks are separated by
empty lines.

There is no syntax tree. The reader formats each value as soon as it has read it, so a nested block is already a list of lines
when the block around it indents them. A heredoc or a /* */ comment counts as one line, with its line breaks inside. So only
its start is indented, and its text never changes.

Source: HashiCorp's description of HCL 1; the layout is that of its formatter.
"""

import re
from typing import Final, NamedTuple

_WORD: Final = re.compile(
    r"""
    (?P<blank> [ \t\r]+ )
    | (?P<line> \n )
    | (?P<comment>
        ( \# | // ) [^\n]*                  # to the end of the line
        | /\* .*? \*/
    )
    | (?P<text>
        " ( \\. | [^"\\\n] )* "             # a quoted string
        | <<-? (?P<mark> \w+ ) \n           # a heredoc, from <<MARK
          .*? \n [ \t]* (?P=mark) (?=\n|$)  # to the line MARK
        | [\w.*+/:-]+                       # a bare name or number
    )
    | (?P<sign> [={}\[\],] )
    """,
    re.VERBOSE | re.DOTALL,
)
"""One token of HCL; the name of the outer group is its kind."""


class _Word(NamedTuple):
    kind: str  # "comment", "text", "sign", or "end" after the last word
    text: str
    line: int

    def is_sign(self, sign: str) -> bool:
        return self.kind == "sign" and self.text == sign


class _Entry(NamedTuple):
    """One assignment or block: the comments before it, its keys, the lines of its value, the comment after it.

    Attributes:
        keys: the words before the value, joined by spaces: `capabilities`, or `path "secret/*"`.
        is_assigned: whether "=" follows the keys.
        remark: the comment after it, on its last line; "" if there is none.
        follows_closely: whether no empty line or comment line separates it from the previous entry.
    """

    comments: list[str]
    keys: str
    is_assigned: bool
    value: list[str]
    remark: str
    follows_closely: bool

    @property
    def is_one_line(self) -> bool:
        return len(self.value) == 1 and "\n" not in self.value[0]


class _Body(NamedTuple):
    """The content of the file, or of a pair of braces."""

    entries: list[_Entry]
    last_comments: list[str]  # after the last entry


def format_policy(text: str) -> str:
    """Return the text in the usual layout, with a newline at the end.

    Raises:
        ValueError: it is not HCL.
    """
    body = _Reader(_words(text)).body(closing="")
    return "\n".join(_layout(body, is_top=True)) + "\n"


def _words(text: str) -> list[_Word]:
    words = []
    position = 0
    line = 1
    while position < len(text):
        match = _WORD.match(text, position)
        if match is None or match.lastgroup is None:
            raise ValueError(f"line {line}: {text[position]!r} is not expected here")
        kind = next(name for name in ("blank", "line", "comment", "text", "sign") if match[name] is not None)
        if kind not in ("blank", "line"):
            words.append(_Word(kind, match.group(), line))
        line += match.group().count("\n")
        position = match.end()
    return words


class _Reader:
    """Parses the words in one pass, by recursive descent."""

    def __init__(self, words: list[_Word]) -> None:
        self._words = words
        self._at = 0
        self._last_line = 0  # in which the previous word ends

    def _peek(self) -> _Word:
        return self._words[self._at] if self._at < len(self._words) else _Word("end", "", self._last_line)

    def _next(self) -> _Word:
        word = self._peek()
        self._at += 1
        self._last_line = word.line + word.text.count("\n")
        return word

    def body(self, closing: str) -> _Body:
        """Read up to `closing`; "" is the end of the text."""
        found: list[_Entry] = []
        comments: list[str] = []
        while True:
            word = self._peek()
            follows_closely = bool(found) and word.line - self._last_line <= 1 and not comments
            if word.text == closing and word.kind in ("sign", "end"):
                self._next()
                return _Body(found, comments)
            if word.kind == "comment":
                comments.append(self._next().text)
            elif word.kind == "text":
                found.append(self._entry(comments, follows_closely=follows_closely))
                comments = []
            elif word.is_sign(","):
                self._next()
            else:
                raise ValueError(f"line {word.line}: {word.text or 'the end'!r} is not expected here")

    def _entry(self, comments: list[str], *, follows_closely: bool) -> _Entry:
        keys = [self._next().text]
        while self._peek().kind == "text":
            keys.append(self._next().text)
        is_assigned = self._peek().is_sign("=")
        if is_assigned:
            self._next()
        value = self._value()
        remark = ""
        if self._peek().kind == "comment" and self._peek().line == self._last_line:
            remark = self._next().text
        return _Entry(comments, " ".join(keys), is_assigned, value, remark, follows_closely)

    def _value(self) -> list[str]:
        word = self._next()
        if word.kind == "text":
            return [word.text]
        if word.is_sign("{"):
            lines = _layout(self.body(closing="}"), is_top=False)
            if not lines:
                return ["{}"]
            indented = ["  " + line if line else "" for line in lines]
            return ["{", *indented, "}"]
        if word.is_sign("["):
            return self._list(word.line)
        raise ValueError(f"line {word.line}: a value is missing before {word.text or 'the end'!r}")

    def _list(self, first_line: int) -> list[str]:
        """Read up to "]". A list is spread, with a line for each item, if it has a comment or a line break."""
        items: list[str] = []
        is_spread = False
        while True:
            word = self._peek()
            is_spread = is_spread or word.line > first_line
            if word.is_sign("]"):
                self._next()
                break
            if word.kind == "comment":
                items.append(self._next().text)
                is_spread = True
            elif word.is_sign(","):
                self._next()
            else:
                value = self._value()
                is_spread = is_spread or len(value) > 1
                if word.text.startswith("<<"):  # The closing mark of a heredoc must be alone on its line.
                    items += [*value, ","]
                else:
                    items += [*value[:-1], value[-1] + ","]
        if not is_spread:
            return ["[" + ", ".join(item.removesuffix(",") for item in items) + "]"]
        if not items:
            return ["[]"]
        indented = ["  " + line for line in items]
        return ["[", *indented, "]"]


def _layout(body: _Body, *, is_top: bool) -> list[str]:
    """Return the lines of a body, without indentation."""
    lines: list[str] = []
    for group in _groups(body.entries, is_top=is_top):
        if lines:
            lines.append("")
        width = max(len(entry.keys) for entry in group)
        for entry in group:
            lines += entry.comments
            head = f"{entry.keys:{width}} = " if entry.is_assigned else f"{entry.keys} "
            first, *others = entry.value
            block = [head + first, *others]
            if entry.remark:
                block[-1] += f" {entry.remark}"
            lines += block
    if lines and body.last_comments:
        lines.append("")
    return lines + body.last_comments


def _groups(entries: list[_Entry], *, is_top: bool) -> list[list[_Entry]]:
    """Group consecutive one-line assignments, except at the top level. All other entries form their own groups.

    `_layout` aligns the "=" within a group, and puts an empty line between groups.
    """
    groups: list[list[_Entry]] = []
    for entry in entries:
        is_short = entry.is_assigned and entry.is_one_line and not is_top
        previous = groups[-1][-1] if groups else None
        follows_one_line_entry = previous is not None and previous.is_one_line
        if is_short and entry.follows_closely and follows_one_line_entry:
            groups[-1].append(entry)
        else:
            groups.append([entry])
    return groups
