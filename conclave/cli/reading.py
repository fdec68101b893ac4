"""Input of commands: files, standard input and values, decoded by the rules of `formats/text.py`.

Documents (policies, JSON, certificates) may have any encoding that identifies itself. Secrets are read unchanged. Standard
input is read as bytes, so the terminal's locale has no effect.

A `word` is the argument of the command line that names the input: the path of a file, or "-" for standard input.
"""

from pathlib import Path
from typing import IO, Final

from conclave.formats.text import TextError, clean_value, decode_exactly, decode_text, plain_lines, read_file

STANDARD_INPUT: Final = "standard input"
VALUE_BYTES_MAX: Final = 32 << 20
"""The largest request that a server accepts."""


def document(word: str, stdin: IO[str]) -> str:
    """Return the text of a file, or of stdin for "-", with plain line ends.

    Raises:
        TextError: it cannot be read; the message contains the source, the position and the cause.
    """
    return plain_lines(text(word, stdin))


def text(word: str, stdin: IO[str]) -> str:
    """Like `document`, but with unchanged line ends."""
    return decode_text(*_content(word, stdin))


def secret(word: str, stdin: IO[str]) -> str:
    """Return the unchanged content of a file, or of stdin for "-".

    Raises:
        TextError: it cannot be read, or is not UTF-8, so that JSON cannot contain it.
    """
    return decode_exactly(*_content(word, stdin))


def line(stdin: IO[str]) -> str:
    """Return the first line of stdin without surrounding white space: a token or a key share."""
    return clean_value(decode_text(_input(stdin, all_of_it=False), STANDARD_INPUT))


def _content(word: str, stdin: IO[str]) -> tuple[bytes, str]:
    """Return the bytes of the input, and the name of their source for error messages."""
    if word == "-":
        return _input(stdin), STANDARD_INPUT
    try:
        return read_file(Path(word).expanduser(), VALUE_BYTES_MAX), word
    except TextError as error:
        if isinstance(error.__cause__, OSError):  # Scripts look for "open PATH" and the system's error in lower case.
            raise TextError(f"open {word}", error.problem.lower()) from error
        raise


def _input(stdin: IO[str], *, all_of_it: bool = True) -> bytes:
    source = getattr(stdin, "buffer", None)
    if source is None:  # Tests pass a stream that has only text.
        return (stdin.read() if all_of_it else stdin.readline()).encode("utf-8", "surrogateescape")
    content: bytes = source.read() if all_of_it else source.readline()
    return content
