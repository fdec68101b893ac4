"""Whether a secret still has a value that somebody saw: under any key, at any depth, or inside a URL. Pure.

After `postgres://app:hunter2@db1` has become `postgres://app:hunter2@db2`, the value differs, but the password does not.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote

_PASSWORD: Final = re.compile(
    r"(?::(?!//)|(?<![:/])/)([^\s:]{1,256})@"  # user:password@host
    r"|^[\w.@-]+:(?!\d+$)([^\s:/]+)$"  # user:password, but not host:port
    r"""|(?i:pass|pwd|secret|token|key)\w{0,16}["']? ?[=:] ?["']?([^\s;&"',]+)"""
)
_HOST: Final = re.compile(r"(?://|@)[\w.-]+(?=[:/]|$)")
_RANDOM: Final = re.compile(r"(?=[a-zA-Z_+-]{0,64}\d)[\w+-]{16,}")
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
    """Return the values, and those parts of them that look like a password or a random token."""
    found = set(leaves(data))
    for text in list(found):
        passwords = ["".join(groups) for groups in _PASSWORD.findall(text)]
        found.update(passwords, map(unquote, passwords), _RANDOM.findall(_HOST.sub(" ", text)))
    return found


def parts_of(data: object) -> set[str]:
    """Return each text in a JSON value that can be one of the `secrets_in` another."""
    return secrets_in(data).union(*map(_WORD.findall, leaves(data)))
