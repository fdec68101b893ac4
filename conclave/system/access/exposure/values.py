"""Whether a secret still has a value that somebody saw: under any key, at any depth, or inside another text. Pure.

After `postgres://app:hunter2@db1` has become `postgres://app:hunter2@db2`, the value differs, but the password does not. Only
a URL has a known place for its password. In any other text, such as a configuration file, each word may be one.
"""

import re
from base64 import b64decode
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

SOUGHT_CHARACTERS_MIN: Final = 6
"""A shorter secret counts only as a whole word, because it is inside other words by chance."""
SOUGHT_MAX: Final = 256
"""Each secret needs a pass over the text. With more of them, nothing counts as replaced."""
_URL: Final = re.compile(r"[\w+]+://[^\s:@/?]*:([^\s@?]+)@[^\s/?@]+(/[^\s?@]*)?(?:\?sslmode=[\w-]+)?")
"""One address with a login. Any other query may have a password, too."""
_TOKEN: Final = re.compile(r"[\w+%-]{16,}")
_WORD: Final = re.compile(r"""[^\s:;,=&?@/"'()<>{}|]{2,}""")
_KEY: Final = re.compile(r"""\b[A-Za-z_]{1,32}(?: *=(?=[^=])|": ?)""")
_PEM: Final = re.compile(r"-----BEGIN [A-Z0-9 ]+-----([^-]*)-----END [A-Z0-9 ]+-----")
_BASE64: Final = re.compile(r"(?<![\w.+/])[A-Za-z0-9+/]{8,}+={0,2}(?![\w.])")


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
    """Return the values, and their parts that may be secret."""
    found = {*leaves(data), *(texts := _texts(data))}
    for text in texts:
        if url := _URL.fullmatch(text.strip()):
            found.update((url[1], unquote(url[1])), _TOKEN.findall(url[2] or ""))
        else:  # The first lines of two keys can be equal.
            found.update("".join(each.split()) for each in _PEM.findall(text))
            found.update(_WORD.findall(_KEY.sub(" ", _PEM.sub(" ", text))))
    return found - {""}


def parts_of(data: object) -> set[str]:
    """Return the texts and the words in a JSON value."""
    return secrets_in(data).union(*map(_WORD.findall, _texts(data)))


def may_have(data: object, secrets: Collection[str]) -> bool:
    """Tell whether a JSON value may have one of the `secrets_in` another."""
    if len(secrets) > SOUGHT_MAX or not parts_of(data).isdisjoint(secrets):
        return True
    text = "\0".join(_texts(data))
    return any(each in text for each in secrets if len(each) >= SOUGHT_CHARACTERS_MIN)


def _texts(data: object) -> list[str]:
    """Return the values, and the texts that are base64 in them."""
    texts = [each.replace("\\n", "\n") for each in leaves(data)]  # as in JSON text or a variable
    for encoded in [each for text in texts for each in _BASE64.findall(_PEM.sub(" ", text))]:
        with suppress(ValueError):
            texts.append(b64decode(encoded).decode())
    return texts
