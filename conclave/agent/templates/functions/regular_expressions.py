"""Template functions with regular expressions. The engine is RE2: it has Go's syntax, and a search takes linear time.

Python's engine takes the patterns that RE2 rejects, such as look-around, because release 0.1.1 documents them.

`OWN` has the functions of consul-template, and `SPRIG` those of the library Sprig. `spend` and `reserve` end a rendering
that takes too many steps, or builds too large a value.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

lazy import re2

from conclave.agent.templates.functions.tables import Table, of_text, of_two_strings
from conclave.formats.gotemplate.budget import reserve, spend

_CLASSES: Final = {
    "alnum": "0-9A-Za-z", "alpha": "A-Za-z", "ascii": r"\x00-\x7f", "blank": r" \t", "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9", "graph": "!-~", "lower": "a-z", "print": " -~", "punct": r"!-/:-@\[-`{-~", "space": r"\s",
    "upper": "A-Z", "word": r"\w", "xdigit": "0-9A-Fa-f",
}  # fmt: skip
"""POSIX's classes, such as `[:alpha:]`, which Python's engine lacks."""
_PATTERN_PART: Final = re.compile(r"\\.|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]\\])*\]|\$|\(\?<(?=\w)")
"""Matches an escape, a whole class in brackets, a `$`, or the `(?<` of a named group.

`_backtracking` rewrites some of these. The others are matched only to be skipped: the `$` in `\\$` or `[$]` is no anchor.
"""
_REFERENCE: Final = re.compile(r"\$(?:\$|\{(\w+)\}|(\w+))", re.ASCII)
"""Matches `$$`, `${name}` or `$name` in a replacement. The name can be the number of a group."""
# Matches a surrogate, which stands for a byte that is not valid UTF-8.
_NOT_UNICODE: Final = re.compile("[\ud800-\udfff]")


def _compiled(pattern: str) -> Any:
    options = re2.Options()
    options.log_errors = False  # it would write the pattern, which may be a secret
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        with suppress(re.error, OverflowError):
            return _backtracking(pattern)
        cause = error.args[0].partition(b":")[0].decode()  # a part of the pattern follows
        raise ValueError(f"error parsing regexp: {cause}") from None
    except UnicodeError:
        raise ValueError("error parsing regexp: invalid UTF-8") from None


def _backtracking(pattern: str) -> re.Pattern[str]:
    """Compile with Python's engine, but with Go's classes, names of groups, and end of the text."""
    # Without the flag `m`, Go's `$` matches only at the very end. Python's would also match before a final line break.
    is_multiline = re.search(r"\(\?[is]*m", pattern) is not None
    spellings = {r"\z": r"\Z", "$": "$" if is_multiline else r"\Z", "(?<": "(?P<"}
    pattern = _PATTERN_PART.sub(lambda part: spellings.get(part[0], part[0]), pattern)
    return re.compile(re.sub(r"\[:(\w+):\]", lambda name: _CLASSES.get(name[1], name[0]), pattern), re.ASCII)


def _matches(pattern: str, text: str) -> Iterator[Any]:
    """Yield the matches. Go skips an empty one directly after another, and reads a byte outside UTF-8 as U+FFFD.

    A match's own text may thus differ from `text`, so callers use only its positions.
    """
    previous_end = -1
    for found in _compiled(pattern).finditer(_NOT_UNICODE.sub("\ufffd", text)):
        spend(1)
        # Only an empty match can end where the previous match has ended.
        if found.end() != previous_end:
            yield found
        previous_end = found.end()


def _substituted(pattern: str, text: str, replacement: Callable[[Any], str]) -> str:
    parts = []
    end = 0
    length = 0
    for found in _matches(pattern, text):
        parts.append(text[end : found.start()] + replacement(found))
        end = found.end()
        length = length + len(parts[-1])
        reserve(length)
    return "".join(parts) + text[end:]


def _replace(pattern: str, replacement: str, text: str) -> str:
    compiled = _compiled(pattern)
    numbers = {str(number): number for number in range(compiled.groups + 1)} | compiled.groupindex

    def expanded(found: Any, reference: re.Match[str]) -> str:
        name = reference[1] or reference[2]  # from `${name}` or `$name`
        if name is None:  # `$$`
            return "$"
        if name not in numbers:
            return ""
        start, end = found.span(numbers[name])
        return text[start:end]

    def replacement_for(found: Any) -> str:
        return _REFERENCE.sub(lambda reference: expanded(found, reference), replacement)

    return _substituted(pattern, text, replacement_for)


def _sprig_replace(pattern: str, text: str, replacement: str) -> str:
    return _replace(pattern, replacement, text)


def _replace_literal(pattern: str, text: str, replacement: str) -> str:
    return _substituted(pattern, text, lambda _: replacement)


def _find_all(pattern: str, text: str, count: int) -> list[str]:
    """Return at most `count` matching texts; all if it is negative."""
    limit = None if count < 0 else count
    return [text[found.start() : found.end()] for found in islice(_matches(pattern, text), limit)]


def _split(pattern: str, text: str, count: int) -> list[str]:
    """Return at most `count` parts; all if it is negative. An empty match at either end of the text does not cut it."""
    cuts = [found for found in _matches(pattern, text) if found.end() > 0 and found.start() < len(text)]
    if count == 0:
        return []
    if count > 0:
        cuts = cuts[: count - 1]
    starts = [0, *(cut.end() for cut in cuts)]
    ends = [*(cut.start() for cut in cuts), len(text)]
    return [text[start:end] for start, end in zip(starts, ends, strict=True)]


# A template passes the arguments in the order of each function's parameters. The exception is `of_two_strings`, which swaps
# them: a template writes `regexMatch PATTERN TEXT`, and the lambda gets the text first.
OWN: Final[Table] = {
    "regexMatch": of_two_strings(lambda text, pattern: bool(_find_all(pattern, text, 1))),
    "regexReplaceAll": _replace,
}
SPRIG: Final[Table] = {
    "regexFind": of_two_strings(lambda text, pattern: "".join(_find_all(pattern, text, 1))),
    "regexFindAll": _find_all,
    "regexMatch": OWN["regexMatch"],
    "regexQuoteMeta": of_text(lambda text: re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", text)),
    "regexReplaceAll": _sprig_replace,
    "regexReplaceAllLiteral": _replace_literal,
    "regexSplit": _split,
}
