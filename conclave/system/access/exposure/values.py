"""Whether a secret still has a value that somebody saw: under any key, at any depth, or inside a URL. Pure.

After `postgres://app:hunter2@db1` has become `postgres://app:hunter2@db2`, the value differs, but the password does not.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

_PASSWORD: Final = re.compile(
    r"(?::(?!//)|(?<![:/])/)([^\s:]{1,256})@"  # user:password@host
    r"|^[\w.@-]+:(?!\d+$)([^\s:/]+)$"  # user:password, but not host:port
    r"""|(?i:pass|pwd|secret|token|key)\w{0,16}["']? ?[=:] ?["']?([^\s;&"',]+)"""
)
_HOST: Final = re.compile(r"(?://|@)[\w.-]+(?=[:/]|$)")
_RANDOM: Final = re.compile(r"(?=[a-zA-Z_+-]{0,64}\d)[\w+-]{16,}")
_ADDRESS: Final = re.compile(r"\w+://\S+|[\w.-]+:\d+")
_ARMOR: Final = re.compile(r"-----[A-Z0-9 ]+-----")
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]{8,}={0,2}")
WORD_CHARACTERS_MIN: Final = 4
"""Shorter words are in two random passwords by chance."""
_WORD: Final = re.compile(r"""[^\s:;,=&?@/"'()<>]+""")


def leaves(data: object) -> Iterator[str]:
    """Yield the strings and numbers in a JSON value."""
    waiting = [data]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict | list):
            waiting += value.values() if isinstance(value, dict) else value
        elif value not in ("", None) and not isinstance(value, bool):
            yield str(value)


def secrets_in(data: object) -> set[str]:
    """Return the values, and their parts that may be secret. In a text of an unknown form, that is every word."""
    found = set(texts := _texts(data))
    for text in texts:
        passwords = ["".join(groups) for groups in _PASSWORD.findall(text)]
        found.update(passwords, map(unquote, passwords), _RANDOM.findall(_HOST.sub(" ", text)))
        if "\n" in text.strip() or not (passwords or _ADDRESS.fullmatch(text)):
            found.update(each for each in _WORD.findall(_ARMOR.sub("", text)) if len(each) >= WORD_CHARACTERS_MIN)
    return found


def parts_of(data: object) -> set[str]:
    """Return each text in a JSON value that can be one of the `secrets_in` another."""
    return secrets_in(data).union(*map(_WORD.findall, _texts(data)))


def _texts(data: object) -> list[str]:
    """Return the values, and the texts that are base64 in them."""
    texts = list(leaves(data))
    for encoded in [each for text in texts for each in _BASE64.findall(text)]:
        with suppress(ValueError):
            texts.append(b64decode(encoded).decode())
    return texts
