"""Functions on texts, paths and regular expressions. Patterns are Python's, plus Go's POSIX classes and end anchor."""

import posixpath
import re
import textwrap
from collections.abc import Callable, Iterator
from typing import Any, Final

from conclave.agent.functions.tables import Table, bounded, of_text, of_texts
from conclave.gotemplate.formatting import sprintf
from conclave.gotemplate.values import bytes_of, printed, text_of

_CLASSES: Final = {
    "alnum": "0-9A-Za-z", "alpha": "A-Za-z", "ascii": r"\x00-\x7f", "blank": r" \t", "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9", "graph": "!-~", "lower": "a-z", "print": " -~", "punct": r"!-/:-@\[-`{-~", "space": r"\s",
    "upper": "A-Z", "word": r"\w", "xdigit": "0-9A-Fa-f",
}  # fmt: skip
_PATTERN_PART: Final = re.compile(r"\\.|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]\\])*\]|\$|\(\?<(?=\w)")
_REFERENCE: Final = re.compile(r"\$(?:\$|\{(\w+)\}|(\w+))")


def _compiled(pattern: str) -> re.Pattern[str]:
    # Python's `$` also matches before a final newline.
    spellings = {r"\z": r"\Z", "$": "$" if re.search(r"\(\?[is]*m", pattern) else r"\Z", "(?<": "(?P<"}
    pattern = _PATTERN_PART.sub(lambda part: spellings.get(part[0], part[0]), pattern)
    try:
        return re.compile(re.sub(r"\[:(\w+):\]", lambda name: _CLASSES.get(name[1], name[0]), pattern), re.ASCII)
    except re.error as error:
        raise ValueError(f"error parsing regexp at position {error.pos}") from None


def _matches(pattern: str, text: str) -> Iterator[re.Match[str]]:
    """Yield the matches; Go skips an empty one directly after another."""
    end = -1
    for found in _compiled(pattern).finditer(text):
        if found.end() != end:
            yield found
        end = found.end()


def _substituted(pattern: str, text: str, replacement: Callable[[re.Match[str]], str]) -> str:
    parts, end = [], 0
    for found in _matches(pattern, text):
        parts += [text[end : found.start()], replacement(found)]
        end = found.end()
    return "".join(parts) + text[end:]


def _regex_replace(pattern: str, replacement: str, text: str) -> str:
    def expanded(found: re.Match[str]) -> str:
        groups = {"$": "$", **{str(n): found[n] for n in range(found.re.groups + 1)}, **found.groupdict()}
        return _REFERENCE.sub(lambda name: groups.get(name[1] or name[2] or "$") or "", replacement)

    return _substituted(pattern, text, expanded)


def _sprig_regex_replace(pattern: str, text: str, replacement: str) -> str:
    return _regex_replace(pattern, replacement, text)


def _regex_replace_literal(pattern: str, text: str, replacement: str) -> str:
    return _substituted(pattern, text, lambda _: replacement)


def _regex_find_all(pattern: str, text: str, count: int) -> list[str]:
    return [found[0] for found in _matches(pattern, text)][: None if count < 0 else count]


def _regex_split(pattern: str, text: str, count: int) -> list[str]:
    cuts = [found for found in _matches(pattern, text) if found.end() and found.start() < len(text)]
    cuts = cuts[: count - 1] if count > 0 else cuts
    starts, ends = [0, *(cut.end() for cut in cuts)], [*(cut.start() for cut in cuts), len(text)]
    return [text[start:end] for start, end in zip(starts, ends, strict=True)] if count else []


def _replace(old: str, new: str, text: str) -> str:
    return text.replace(old, new)


def _parts(text: str, separator: str) -> list[str]:
    return text.split(separator) if separator else list(text)


def _split(separator: str, text: str) -> list[str]:
    return _parts(text.strip(), separator) if text.strip() else []


def _split_to_map(separator: str, mark: str, text: str) -> dict[str, str]:
    return dict(part.split(mark, 1) for part in _split(separator, text) if mark in part)


def _split_numbered(separator: str, count: int, text: str) -> dict[str, str]:
    parts = _parts(text, separator) if count else []
    if 0 < count < len(parts):
        parts[count - 1 :] = [separator.join(parts[count - 1 :])]
    return {f"_{index}": part for index, part in enumerate(parts)}


def _strings(value: Any) -> list[str]:
    return [printed(each) for each in (value if isinstance(value, list | tuple) else [value]) if each is not None]


def _join(separator: str, items: Any) -> str:
    return separator.join(_strings(items))


def _indent_filled_lines(spaces: int, text: str) -> str:
    return re.sub(r"(?m)^(?=.)", " " * bounded(spaces), text)


def _indent(spaces: int, text: str) -> str:
    return re.sub(r"(?m)^", " " * bounded(spaces), text)


def _indent_on_new_line(spaces: int, text: str) -> str:
    return "\n" + _indent(spaces, text)


def _repeat(count: int, text: str) -> str:
    bounded(count * len(text))
    return text * count


def _substring(start: int, end: int, text: str) -> str:
    return text_of(bytes_of(text)[max(start, 0) : None if end < 0 else end])


def _truncate(length: int, text: str) -> str:
    return text_of(bytes_of(text)[length:] if length < 0 else bytes_of(text)[:length])


def _abbreviate(width: int, text: str) -> str:
    return text if width < 4 or len(bytes_of(text)) <= width else _truncate(width - 3, text) + "..."


def _wrap(width: int, text: str) -> str:
    return textwrap.fill(text, max(width, 1), break_long_words=False, break_on_hyphens=False, replace_whitespace=False)


def _recased(text: str, change: Callable[[str], str]) -> str:
    """Change the case letter by letter, as Go does: "ß" does not become "SS"."""
    return "".join(changed if len(changed := change(letter)) == 1 else letter for letter in text)


def _words(text: str, separator: str) -> str:
    return re.sub(r"[-_\s]|(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", separator, text).lower()


def _clean_path(path: str) -> str:
    return posixpath.normpath(re.sub("^/+", "/", path))


OWN: Final[Table] = {
    "indent": _indent_filled_lines,
    "join": _join,
    "regexMatch": of_texts(lambda text, pattern: _compiled(pattern).search(text) is not None),
    "regexReplaceAll": _regex_replace,
    "replaceAll": _replace,
    "split": _split,
    "splitToMap": _split_to_map,
    "toLower": of_text(lambda text: _recased(text, str.lower)),
    "toTitle": of_text(
        lambda text: re.sub(r"([^\W\d_])(\w*(?:['.:]\w+)*)", lambda word: word[1].title() + word[2], text)
    ),
    "toUpper": of_text(lambda text: _recased(text, str.upper)),
    "trim": of_texts(str.strip),
    "trimPrefix": of_texts(str.removeprefix),
    "trimSpace": of_text(str.strip),
    "trimSuffix": of_texts(str.removesuffix),
}
SPRIG: Final[Table] = {
    "abbrev": _abbreviate,
    "base": of_text(lambda path: posixpath.basename(path.rstrip("/")) or path[:1] or "."),
    "camelcase": of_text(lambda text: re.sub(r"(?:^|[-_\s])([^\W_])", lambda first: first[1].upper(), text)),
    "cat": lambda *values: _join(" ", values),
    "clean": of_text(_clean_path),
    "contains": of_texts(lambda text, part: part in text),
    "dir": of_text(lambda path: _clean_path(posixpath.dirname(path))),
    "ext": of_text(lambda path: "".join(re.findall(r"\.[^./]*\Z", path))),
    "hasPrefix": of_texts(str.startswith),
    "hasSuffix": of_texts(str.endswith),
    "indent": _indent,
    "initials": of_text(lambda text: "".join(word[0] for word in text.split())),
    "isAbs": of_text(posixpath.isabs),
    "join": _join,
    "kebabcase": of_text(lambda text: _words(text, "-")),
    "lower": OWN["toLower"],
    "nindent": _indent_on_new_line,
    "nospace": of_text(lambda text: "".join(text.split())),
    "plural": lambda one, many, count: one if count == 1 else many,
    "quote": lambda *values: " ".join(sprintf("%q", [text]) for text in _strings(values)),
    "regexFind": of_texts(lambda text, pattern: "".join(_regex_find_all(pattern, text, 1))),
    "regexFindAll": _regex_find_all,
    "regexMatch": OWN["regexMatch"],
    "regexQuoteMeta": of_text(lambda text: re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", text)),
    "regexReplaceAll": _sprig_regex_replace,
    "regexReplaceAllLiteral": _regex_replace_literal,
    "regexSplit": _regex_split,
    "repeat": _repeat,
    "replace": _replace,
    "snakecase": of_text(lambda text: _words(text, "_")),
    "sortAlpha": lambda items: sorted(_strings(items)),
    "split": of_texts(lambda text, separator: _split_numbered(separator, -1, text)),
    "splitList": of_texts(_parts),
    "splitn": _split_numbered,
    "squote": lambda *values: " ".join(f"'{text}'" for text in _strings(values)),
    "substr": _substring,
    "swapcase": of_text(lambda text: _recased(text, str.swapcase)),
    "title": of_text(lambda text: re.sub(r"\b\w", lambda first: first[0].title(), text)),
    "toString": printed,
    "toStrings": _strings,
    "trim": OWN["trimSpace"],
    "trimAll": OWN["trim"],
    "trimPrefix": OWN["trimPrefix"],
    "trimSuffix": OWN["trimSuffix"],
    "trunc": _truncate,
    "untitle": of_text(lambda text: re.sub(r"(?<!\S)\S", lambda first: first[0].lower(), text)),
    "upper": OWN["toUpper"],
    "wrap": _wrap,
}
