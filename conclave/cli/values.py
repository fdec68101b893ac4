r"""Data from the command line: K=V pairs, files and stdin.

    a=b        the key "a" with the string "b"
    a=@file    with the content of a file
    a=-        with the content of stdin
    a=\@x      with the string "@x"; a shell needs `a=\\@x` for that
    @file      all entries of the JSON object in a file
    -          all entries of the JSON object on stdin
    @name=b    the key "@name" with the string "b"

A repeated key collects its values in a list.
"""

from collections.abc import Callable, Sequence
from typing import IO, Any, Final

from conclave.cli import reading
from conclave.client.errors import UsageError
from conclave.formats.documents.json_text import compact_json, parse_json
from conclave.formats.text import TextError, without_last_commas

_NOT_JSON: Final = (
    "This must be JSON. `conclave kv import` reads a .env file, and KEY=@FILE stores a file as one value."
)


def parse_data(words: Sequence[str], stdin: IO[str], warn: Callable[[str], None]) -> dict[str, Any]:
    """Parse K=V arguments; `warn` is called for a value from a file or stdin that starts with a byte-order mark.

    Raises:
        UsageError: an argument is not a pair, a file cannot be read, or JSON is invalid.
    """
    data: dict[str, Any] = {}
    for word in words:
        try:
            for key, value in _entries(word, stdin, warn):
                data[key] = _joined(data[key], value) if key in data else value
        except ValueError as error:
            raise UsageError(f'Failed to parse K=V data: invalid key/value pair "{word}": {error}') from error
    return data


def parse_params(words: Sequence[str], stdin: IO[str], warn: Callable[[str], None]) -> dict[str, str | list[str]]:
    """Parse K=V arguments into a query: all values are strings."""
    params: dict[str, str | list[str]] = {}
    for key, value in parse_data(words, stdin, warn).items():
        if isinstance(value, list):
            params[key] = [str(item) for item in value]
        else:
            params[key] = str(value)
    return params


def _entries(word: str, stdin: IO[str], warn: Callable[[str], None]) -> list[tuple[str, Any]]:
    key, has_value, value = word.partition("=")
    if word == "-" or (word.startswith("@") and not has_value):
        return list(_object(word.removeprefix("@"), stdin).items())
    if not has_value:
        raise ValueError("format must be key=value")
    if value == "-" or value.startswith("@"):
        try:
            content = reading.secret(value.removeprefix("@"), stdin)
        except TextError as error:
            raise ValueError(f"error reading file: {error}") from error
        if content.startswith("\ufeff"):
            warn(f"The value of {key!r} begins with a byte-order mark, which is stored as part of it.")
        return [(key, content)]
    return [(key, value[1:] if value.startswith("\\@") else value)]


def _joined(before: Any, value: Any) -> list[Any]:
    return [*(before if isinstance(before, list) else [before]), value]


def _object(name: str, stdin: IO[str]) -> dict[str, Any]:
    text = reading.document(name, stdin)
    try:
        value = parse_json(without_last_commas(text))
        # The parser accepts deeper nesting than `compact_json`, which later writes the request. So this trial, with two
        # levels to spare, raises the `RecursionError` now.
        compact_json([[value]])
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except ValueError as error:
        is_empty_or_like_json = text.lstrip()[:1] in ("{", "[", "")
        if is_empty_or_like_json:
            raise
        raise ValueError(f"{error}\n{_NOT_JSON}") from error
    if not isinstance(value, dict):
        raise ValueError("it must be a JSON object")  # noqa: TRY004 -- a rejected input, reported by the caller
    return value


def text_or_file(word: str, stdin: IO[str]) -> str:
    """Return an argument, or stdin for "-", or a file's content for "@file".

    Raises:
        TextError: it cannot be read.
    """
    return reading.document(word.removeprefix("@"), stdin) if word == "-" or word.startswith("@") else word
