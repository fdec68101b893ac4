r"""Reads text that people save, paste and type: files, standard input, environment variables.

Text that was altered by an editor, a shell or a spreadsheet gives the same result as clean text: a byte-order mark, UTF-16,
line ends of Windows or old Macs, surrounding spaces, a comma after the last entry. Unreadable text raises a `TextError`: one
sentence with the source and the cause, but never the text itself, which may be secret.

    content = read_file(Path("server.hcl"), bytes_max=FILE_BYTES_MAX)    bytes, or an error with the file's name
    text = plain_lines(decode_text(content, "server.hcl"))               for documents: configuration, policies, JSON
    json.loads(without_last_commas(text))                                for JSON written by people
    decode_exactly(content, "key.txt")                                   for values that must stay unchanged
    clean_value(" hvs.abc\n"), one_word("a share\nin two lines")         for tokens, ids, addresses; for key shares
    variable(os.environ, "BAO_ADDR", "VAULT_ADDR")                       an empty variable counts as not set

`pem.py` reads certificates and keys, with the help of this module. Every package may import both. Pure, except for
`read_file`.
"""

import codecs
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Final
lazy import json
lazy from pathlib import Path

FILE_BYTES_MAX: Final = 1 << 20
"""The largest text file: 1 MiB, far more than any configuration, policy or bundle of certificates."""

_INVISIBLE: Final = "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060"
"""Marks and characters without width, which web pages and editors add to copied text."""
_AROUND: Final = (
    " \t\n\v\f\r\0\x1c\x1d\x1e\x1f\x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a"
    "\u2028\u2029\u202f\u205f\u3000" + _INVISIBLE
)
"""All white space of Unicode, and invisible characters."""
_WHITE_SPACE: Final = {" ": "a space", "\t": "a tab", "\n": "a line break", "\r": "a line break"}
_WITHIN: Final = re.compile(rf"[\s{_INVISIBLE}]+")
_LINE_END: Final = re.compile(r"\r\n?")
_LATER_MARK: Final = re.compile(r"^\ufeff+", re.MULTILINE)
"""Byte-order marks at the start of a line."""
_LAST_COMMA: Final = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*(?:"|\\?\Z))|,(?=\s*[}\]])', re.DOTALL)
"""Either a JSON string, as group 1, or a comma before `}` or `]`. Strings are matched so that the commas in them are skipped.
An unclosed string reaches to the end of the text."""


class TextError(ValueError):
    """Text cannot be used.

    Args:
        source: the file, variable or option.
        problem: the cause, with the position in the text if there is one.
    """

    def __init__(self, source: str, problem: str) -> None:
        super().__init__(f"{source}: {problem}")
        self.source = source
        self.problem = problem


def read_file(file: Path, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return the content of a file or pipe.

    Raises:
        TextError: it cannot be read, or is larger than `bytes_max`.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(bytes_max + 1)
    except OSError as error:
        raise TextError(str(file), error.strerror or type(error).__name__) from error
    except ValueError as error:  # a name with a zero byte
        raise TextError(repr(str(file)), "this is not a valid file name") from error
    if len(content) > bytes_max:
        raise TextError(str(file), f"larger than {bytes_max} bytes")
    return content


def decode_text(content: bytes, source: str) -> str:
    """Decode text in UTF-8, UTF-16 or UTF-32. A byte-order mark is removed, and line ends stay (`plain_lines`).

    Raises:
        TextError: the bytes have another encoding, or are no text.
    """
    with _decoding(source):
        return _checked(content.decode(json.detect_encoding(content)).lstrip("\ufeff"), source)


def decode_pieces(pieces: Iterator[bytes], source: str) -> Iterator[str]:
    """Decode like `decode_text`, but piece by piece. The first piece must have four bytes, to show the encoding."""
    first = next(pieces, b"")
    with _decoding(source):
        texts = codecs.iterdecode(chain([first], pieces), json.detect_encoding(first))
        for text in chain([next(texts, "").lstrip("\ufeff")], texts):
            yield _checked(text, source)


def decode_exactly(content: bytes, source: str) -> str:
    """Decode UTF-8 without any change, for secrets.

    Raises:
        TextError: the bytes are not UTF-8, so JSON cannot contain them.
    """
    with _decoding(source):
        return content.decode()


@contextmanager
def _decoding(source: str) -> Iterator[None]:
    try:
        yield
    except UnicodeDecodeError as error:  # Its own message quotes a byte.
        encoding = error.encoding[: len("utf-16")].upper()  # without the byte order of "utf-16-le"
        raise TextError(source, f"it is not valid {encoding}; save it as UTF-8") from None


def _checked(text: str, source: str) -> str:
    if "\0" in text:
        raise TextError(source, "this is a binary file, not text")
    return text


def plain_lines(text: str) -> str:
    r"""Return text with "\n" as its line ends, instead of "\r\n" or "\r".

    Byte-order marks at the start of later lines, which concatenated files contain, are removed.
    """
    text = _LINE_END.sub("\n", text)
    # The regular expression is slow, because it is tried at every character. So it runs only if there is a mark.
    return _LATER_MARK.sub("", text) if "\ufeff" in text else text


def without_last_commas(json_text: str) -> str:
    """Replace the commas before closing braces and brackets in JSON with spaces; everything else stays unchanged."""
    return _LAST_COMMA.sub(lambda fits: fits[1] or " ", json_text)


def clean_value(text: str) -> str:
    """Remove surrounding white space and invisible characters."""
    return text.strip(_AROUND)


def one_word(text: str) -> str:
    """Remove all white space from a value that cannot contain any, such as one that was wrapped over several lines."""
    return _WITHIN.sub("", text)


def unseen_in(text: str) -> str:
    """Describe what a person cannot see in a value, such as "ends with a space"; empty if there is nothing.

    A text of several lines may be indented, and may end with a line break.
    """
    if "\n" not in text.strip():
        for place, end in (("ends", text[-1:]), ("begins", text[:1])):
            if end in _WHITE_SPACE:
                return f"{place} with {_WHITE_SPACE[end]}"
    # Emoji and some scripts need the zero-width joiner and non-joiner. So those do not count between non-ASCII characters.
    rest = re.sub(r"(?<=[^\0-\x7f])[\u200c\u200d](?=[^\0-\x7f])", "", text)
    invisible = [each for each in set(rest) if not each.isprintable() and each not in _WHITE_SPACE]
    if not invisible:
        return ""
    return f"has an invisible character or a special space (U+{ord(min(invisible)):04X})"


def printable(text: str) -> str:
    """Return text for one line of a terminal: control characters and invisible ones become escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def common_prefix(texts: Sequence[str]) -> str:
    """Return the longest start that all of one or more texts share."""
    # In sorted order, the first and the last text differ earliest, so the others need no comparison.
    first = min(texts)
    last = max(texts)
    return next((first[:at] for at, each in enumerate(first) if each != last[at]), first)


def shortened(message: str, characters_max: int) -> str:
    """Shorten a message that quotes long input, by cutting out its middle.

    Long words are shortened first. So in "<long value> is not below <long path>", the cause in the middle stays.
    """
    if len(message) > characters_max:
        message = " ".join(_ends(word, characters_max // 4) for word in message.split(" "))
    return _ends(message, characters_max)


def _ends(text: str, characters_max: int) -> str:
    half = characters_max // 2
    return f"{text[:half]}…{text[-half:]}" if len(text) > characters_max else text


def variable(environment: Mapping[str, str], *names: str) -> tuple[str, str]:
    """Return the name and the clean value of the first of these variables that has a value; two empty strings if none has.

    Raises:
        TextError: its value is not UTF-8.
    """
    for name in names:
        value = clean_value(environment.get(name, ""))
        if value:
            if not _is_unicode(value):
                raise TextError(name, "this variable is not UTF-8")
            return name, value
    return "", ""


def _is_unicode(text: str) -> bool:
    # In the environment, Python represents bytes that are not UTF-8 by surrogates.
    return text.isascii() or not any("\ud800" <= character <= "\udfff" for character in text)
