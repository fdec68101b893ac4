"""The normal spellings of the names in a request, for certificates and for the parameter rules of policies. Pure.

A policy can restrict the fields of a request, for example by denying the `common_name` "db.example.com". A client must not
avoid that rule by sending "DB.example.com.". So the values of both the request and the rule are normalised before they are
compared; `fields.py` says which function applies to which field.

No function rejects a text, because the values of rules may be globs.
"""

import re
import unicodedata
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote

from conclave.sdk.body_check import VALUES_MAX
from conclave.sdk.formats import clean_value

INTERNATIONAL_CHARACTERS_MAX: Final = 1024
"""Limit of the total length of the names that one request converts to Punycode, because the conversion is slow."""
_LABEL_CHARACTERS_MAX: Final = 63
_LABEL_CATEGORIES: Final = "LMN"
"""Unicode's letters, marks and numbers."""
_SCHEME: Final = re.compile(r"^[A-Za-z][A-Za-z0-9+.-]*:")
_OTHER_NAME_KIND: Final = re.compile(r"^([^;]*);utf-?8:", re.IGNORECASE)


def host(name: str) -> str:
    """Return a host name in lower case, and without the dot at its end."""
    return clean_value(name).lower().removesuffix(".")


def in_punycode(field: str, given: Mapping[str, Any]) -> list[str]:
    """Return the names in a field that are not ASCII, as a certificate has them, so that rules judge that spelling, too.

    `given` has the fields as they were sent. Beyond `INTERNATIONAL_CHARACTERS_MAX`, nothing is converted, because the handler
    rejects such a request anyway.
    """
    sent = given.get(field)
    entries = sent.split(",", VALUES_MAX) if isinstance(sent, str) else sent
    if not isinstance(entries, list):
        return []
    names = [each.strip() for each in entries if isinstance(each, str)]
    international = [name for name in names if not name.isascii()]
    if sum(map(len, international)) > INTERNATIONAL_CHARACTERS_MAX:
        return []
    return [".".join(map(ascii_label, host(name).split("."))) for name in international]


def ascii_label(label: str) -> str:
    """Return one label of a host name as Punycode: "xn--bcher-kva" for "bücher". An ASCII label stays as it is.

    So does one that is too long, or has other characters than letters, marks, digits and dashes. The name is then invalid.
    """
    lower = unicodedata.normalize("NFC", label.lower())
    if lower.isascii() or len(lower) > _LABEL_CHARACTERS_MAX:
        return label
    for character in lower:
        if character != "-" and unicodedata.category(character)[0] not in _LABEL_CATEGORIES:
            return label
    return "xn--" + lower.encode("punycode").decode()


def uri(text: str) -> str:
    """Return a URI in its normal form (RFC 3986, section 6.2.2): escaped, and with its scheme in lower case."""
    return _SCHEME.sub(lambda scheme: scheme[0].lower(), quote(clean_value(text), safe="%/:?#[]@!$&'()*+,;="))


def other_name(text: str) -> str:
    """Return an entry of `other_sans` as "OID;UTF8:value", also if it spells the encoding like "utf-8"."""
    return _OTHER_NAME_KIND.sub(r"\1;UTF8:", clean_value(text))
