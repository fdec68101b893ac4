"""The names with which one entry of a directory can log in.

The *user filter* is the LDAP search that finds a user's entry by the name that the user has typed.

A filter may find an entry by several attributes or values, and directories differ in the spellings that they treat as equal
(RFC 4518). So the names are read from the entry: the values of each attribute that the filter compares with the typed name.
"""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final, NamedTuple

from conclave.methods.ldap.settings import Config

_MARK: Final = "31415926535897932384"
"""Stands for the typed name in a rendered filter. It has only digits, so no function of the filter's template changes it."""
# One comparison with the mark, such as `(userPrincipalName=MARK@corp.example)`. The groups are the fields of a `NameSource`.
# A matching rule after the attribute, as in `(cn:caseExactMatch:=MARK)`, is skipped.
_COMPARISON: Final = re.compile(rf"\(([\w;.-]+)(?::[\w.]+:)?=([^()*]*){_MARK}([^()*]*)\)")


class NameSource(NamedTuple):
    """An attribute that holds names, with the text before and after a name in its values.

    For example, `userPrincipalName` with the suffix "@corp.example" holds the name "ada" as "ada@corp.example".
    """

    attribute: str
    prefix: str
    suffix: str

    def names_in(self, values: Iterable[str]) -> list[str]:
        """Return the sorted names in the attribute's values."""
        pattern = re.compile(f"{re.escape(self.prefix)}(.+){re.escape(self.suffix)}", re.IGNORECASE)
        return sorted(normalized(found[1]) for value in values if (found := pattern.fullmatch(value)))


def name_sources(config: Config) -> list[NameSource]:
    """Return the attributes by which the user filter finds an entry, in its order."""
    comparisons = _COMPARISON.findall(config.user_filter(_MARK))
    return [NameSource(attribute, prefix, suffix) for attribute, prefix, suffix in dict.fromkeys(comparisons)]


def normalized(name: str) -> str:
    """Return a name without the differences in spaces and compatible characters that all directories ignore."""
    return " ".join(unicodedata.normalize("NFKC", name).split())


def folded(name: str) -> str:
    """Return a name as OpenLDAP compares it, which takes U+0130, the capital I with a dot, for a plain `i`."""
    return normalized(name).casefold().replace("i\u0307", "i")


def is_respelled(typed: str, names: list[str]) -> bool:
    """Whether a typed name with characters outside ASCII is none of the `names` of the entry that it has found.

    The directory has then treated different characters as equal, such as "ü" and "u". Without `names`, this is False.
    """
    return bool(names) and not typed.isascii() and typed.lower() not in map(str.lower, names)
