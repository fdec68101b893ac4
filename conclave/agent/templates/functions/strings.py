"""Template functions on strings and paths.

`OWN` has those of consul-template, and `SPRIG` those of the Go library Sprig. A piped value is the last argument:
`{{ "a,b" | split "," }}` calls `_split(",", "a,b")`. `of_text` and `of_two_strings` declare the parameter types of a function
that has no annotations. `of_two_strings` also swaps the arguments, so that the piped text comes first, as for `str.strip`.

`bounded` and `reserve` raise an error before a function builds too large a result. As in Go, positions in a text count bytes.
"""

import posixpath
import re
import textwrap
from collections.abc import Callable
from typing import Any, Final

from conclave.agent.templates.functions.tables import Table, bounded, of_text, of_two_strings
from conclave.formats.gotemplate.budget import reserve
from conclave.formats.gotemplate.formatting import sprintf
from conclave.formats.gotemplate.functions import replace
from conclave.formats.gotemplate.values import bytes_of, joined, printed, text_of

_WORD_BOUNDARY: Final = re.compile(
    r"""
      [-_\s]
    | (?<=[a-z0-9]) (?=[A-Z])    # between "my" and "HTTP"
    | (?<=[A-Z]) (?=[A-Z][a-z])  # between "HTTP" and "Server"
    """,
    re.VERBOSE,
)
_TITLE_WORD: Final = re.compile(
    r"""
    (?P<initial> [^\W\d_] )           # a letter
    (?P<rest> \w* (?: ['.:] \w+ )* )  # "it's" and "example.com" are one word each
    """,
    re.VERBOSE,
)
_CAMEL_INITIAL: Final = re.compile(
    r"""
    (?: ^ | [-_\s] )       # a separator, which is dropped
    (?P<initial> [^\W_] )  # a letter or digit
    """,
    re.VERBOSE,
)


def _parts(text: str, separator: str) -> list[str]:
    return text.split(separator) if separator else list(text)


def _split(separator: str, text: str) -> list[str]:
    return _parts(text.strip(), separator) if text.strip() else []


def _split_to_map(separator: str, mark: str, text: str) -> dict[str, str]:
    return dict(part.split(mark, 1) for part in _split(separator, text) if mark in part)


def _split_numbered(separator: str, count: int, text: str) -> dict[str, str]:
    """Split into at most `count` parts, or all if it is negative. The result is a map with the keys _0, _1 and so on."""
    parts = _parts(text, separator) if count else []
    if 0 < count < len(parts):
        parts[count - 1 :] = [separator.join(parts[count - 1 :])]
    return {f"_{index}": part for index, part in enumerate(parts)}


def _strings(value: Any) -> list[str]:
    items = value if isinstance(value, list | tuple) else [value]
    return [printed(each) for each in items if each is not None]


def _join(separator: str, items: Any) -> str:
    return joined(separator, _strings(items))


def _indent_filled_lines(spaces: int, text: str) -> str:
    reserve(len(text) + spaces * text.count("\n"))
    return re.sub(r"(?m)^(?=.)", " " * bounded(spaces), text)


def _indent(spaces: int, text: str) -> str:
    reserve(len(text) + spaces * text.count("\n"))
    return re.sub(r"(?m)^", " " * bounded(spaces), text)


def _indent_on_new_line(spaces: int, text: str) -> str:
    return "\n" + _indent(spaces, text)


def _repeat(count: int, text: str) -> str:
    bounded(count * len(text))
    return text * count


def _substring(start: int, end: int, text: str) -> str:
    stop = None if end < 0 else end  # A negative end means the end of the text.
    return text_of(bytes_of(text)[max(start, 0) : stop])


def _truncate(length: int, text: str) -> str:
    if length < 0:  # A negative length keeps that many bytes at the end.
        return text_of(bytes_of(text)[length:])
    return text_of(bytes_of(text)[:length])


def _abbreviate(width: int, text: str) -> str:
    kept_bytes = width - len("...")
    if kept_bytes < 1 or len(bytes_of(text)) <= width:
        return text
    return _truncate(kept_bytes, text) + "..."


def _wrap(width: int, text: str) -> str:
    return textwrap.fill(text, max(width, 1), break_long_words=False, break_on_hyphens=False, replace_whitespace=False)


def _recased(text: str, change: Callable[[str], str]) -> str:
    """Change the case letter by letter, as Go does: "ß" does not become "SS"."""
    letters = []
    for letter in text:
        changed = change(letter)
        letters.append(changed if len(changed) == 1 else letter)
    return "".join(letters)


def _words(text: str, separator: str) -> str:
    """Separate words at `-`, `_`, white space and changes of case. With "_", "myHTTPServer" becomes "my_http_server"."""
    return _WORD_BOUNDARY.sub(separator, text).lower()


def _camel_case(text: str) -> str:
    """Turn "http_server" into "HttpServer"."""
    return _CAMEL_INITIAL.sub(lambda found: found["initial"].upper(), text)


def _to_title(text: str) -> str:
    """Capitalize each word for consul-template: "it's ok" becomes "It's Ok"."""
    return _TITLE_WORD.sub(lambda word: word["initial"].title() + word["rest"], text)


def _sprig_title(text: str) -> str:
    """Capitalize each word for Sprig, where any punctuation but `_` ends one: "it's ok" becomes "It'S Ok"."""
    return re.sub(r"\b\w", lambda initial: initial[0].title(), text)


def _untitle(text: str) -> str:
    """Put the first character, and each one after white space, in lower case."""
    return re.sub(r"(?<!\S)\S", lambda initial: initial[0].lower(), text)


def _base(path: str) -> str:
    """Return the last element of a path, as Go's `path.Base` does."""
    if not path:
        return "."
    return posixpath.basename(path.rstrip("/")) or "/"


def _extension(path: str) -> str:
    """Return the end of the last element, from its last dot on: ".gz" for "a/b.tar.gz"."""
    found = re.search(r"\.[^./]*\Z", path)
    return found[0] if found else ""


def _clean_path(path: str) -> str:
    return posixpath.normpath(re.sub("^/+", "/", path))  # `normpath` would keep two leading slashes.


OWN: Final[Table] = {
    "indent": _indent_filled_lines,
    "join": _join,
    "replaceAll": replace,
    # The next two do nothing. In Vault's agent they print their arguments, which puts secrets into its log.
    "spew_dump": lambda *_: "",
    "spew_printf": lambda *_: "",
    "spew_sdump": lambda *values: sprintf("%v\n" * len(values), values),
    "spew_sprintf": lambda template, *values: sprintf(template, values),
    "split": _split,
    "splitToMap": _split_to_map,
    "toLower": of_text(lambda text: _recased(text, str.lower)),
    "toTitle": of_text(_to_title),
    "toUpper": of_text(lambda text: _recased(text, str.upper)),
    "trim": of_two_strings(str.strip),
    "trimPrefix": of_two_strings(str.removeprefix),
    "trimSpace": of_text(str.strip),
    "trimSuffix": of_two_strings(str.removesuffix),
}
SPRIG: Final[Table] = {
    "abbrev": _abbreviate,
    "base": of_text(_base),
    "camelcase": of_text(_camel_case),
    "cat": lambda *values: _join(" ", values),
    "clean": of_text(_clean_path),
    "contains": of_two_strings(lambda text, part: part in text),
    "dir": of_text(lambda path: _clean_path(posixpath.dirname(path))),
    "ext": of_text(_extension),
    "hasPrefix": of_two_strings(str.startswith),
    "hasSuffix": of_two_strings(str.endswith),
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
    "repeat": _repeat,
    "replace": replace,
    "snakecase": of_text(lambda text: _words(text, "_")),
    "sortAlpha": lambda items: sorted(_strings(items)),
    "split": of_two_strings(lambda text, separator: _split_numbered(separator, -1, text)),
    "splitList": of_two_strings(_parts),
    "splitn": _split_numbered,
    "squote": lambda *values: " ".join(f"'{text}'" for text in _strings(values)),
    "substr": _substring,
    "swapcase": of_text(lambda text: _recased(text, str.swapcase)),
    "title": of_text(_sprig_title),
    "toString": printed,
    "toStrings": _strings,
    "trim": OWN["trimSpace"],
    "trimAll": OWN["trim"],
    "trimPrefix": OWN["trimPrefix"],
    "trimSuffix": OWN["trimSuffix"],
    "trunc": _truncate,
    "untitle": of_text(_untitle),
    "upper": OWN["toUpper"],
    "wrap": _wrap,
}
