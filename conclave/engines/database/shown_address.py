"""A `connection_url` as clients read it: unchanged, except that its passwords are replaced. Pure, and in linear time.

An address has one of three forms, and the last two can also have passwords in their query:

    host=db user=app password='se cret'     PostgreSQL's keywords
    postgresql://app:secret@db:5432/shop    a URL
    app:secret@tcp(db:3306)/shop            MySQL's form, without a scheme
"""

import re
from collections.abc import Callable, Collection
from typing import Final

REDACTION: Final = "xxxxx"
"""What Vault shows instead of a password, and Terraform expects."""
_TEMPLATE: Final = "{{password}}"

# In these patterns, `*+` and `++` are possessive quantifiers, which never backtrack. `\ufeff` is a byte order mark.

# The start of an address in keywords: a word and `=`.
_KEYWORDS: Final = re.compile(r"[\s\ufeff]*+\w++\s*+=")
# `password=` or `sslpassword=`, and then the value: in single quotes, or up to white space. A backslash escapes in both.
_IN_KEYWORDS: Final = re.compile(r"((?<!\w)(?:ssl)?password\s*+=\s*+)('(?:[^'\\]|\\.)*'?|(?:[^\s\\]|\\.)+)", re.DOTALL)
# Any keyword with such a value.
_PAIR: Final = re.compile(r"(?P<keyword>[\w.]++)\s*+=\s*+(?:'(?:[^'\\]|\\.)*+'|(?:[^\s\\]|\\.)*+)", re.DOTALL)
# A parameter such as `password=` or `tlsCertificateKeyFilePassword=`, and then its value.
_IN_QUERY: Final = re.compile(r"([?&;](?:(?:ssl|tls)\w{0,32})?password=)([^&]++)", re.IGNORECASE)
_SCHEME: Final = re.compile(r"[\s\ufeff]*+[a-zA-Z+]++://")
# The rest of a URL without a login, such as `db:5432/shop?`. Its colon starts a port, and any later `@` is in the query.
_HOSTS_FIRST: Final = re.compile(r"[^/?@]*:\d++(?:/[^?@]*+)?\?")


def shown_address(address: str) -> str:
    """Return an address with `REDACTION` for each password. The template `{{password}}` is no secret, and stays."""
    return with_passwords(address, lambda _: REDACTION)


def proposed_address(address: str, parameter: str, replaced: Collection[str]) -> str:
    """Return a changed address for a command that `conclave report` proposes. The word PASSWORD stands for each password.

    Args:
        parameter: is added, such as "sslmode=verify-full".
        replaced: the names of the parameters to remove, in lower case.
    """
    text = with_passwords(address.strip(), lambda _: "PASSWORD")
    if _KEYWORDS.match(text):
        kept = [pair.group() for pair in _PAIR.finditer(text) if pair["keyword"] not in replaced]
        return " ".join([*kept, parameter])
    start, _, query = text.partition("?")
    kept = [pair for pair in query.split("&") if pair and pair.partition("=")[0].lower() not in replaced]
    return f"{start}?{'&'.join([*kept, parameter])}"


def with_parameter(address: str, parameter: str) -> str:
    """Add a parameter ("name=value") to an address. Its passwords must be redacted, because they could contain `?`."""
    text = address.strip()
    if _KEYWORDS.match(text):
        return f"{text} {parameter}"
    start, _, query = text.partition("?")
    return f"{start}?{query}&{parameter}" if query else f"{start}?{parameter}"


def with_passwords(address: str, change: Callable[[str], str]) -> str:
    """Return an address in which each password, with its quotes and escapes, has gone through `change`."""

    def changed(found: re.Match[str]) -> str:
        prefix, password = found.group(1, 2)
        if password.strip("'") in {"", _TEMPLATE}:
            return found.group()
        return f"{prefix}{change(password)}"

    if _KEYWORDS.match(address):
        return _IN_KEYWORDS.sub(changed, address)
    scheme = _SCHEME.match(address)
    start = scheme.end() if scheme else 0
    after_scheme = _with_login(address[start:], change, is_url=scheme is not None)
    return address[:start] + _IN_QUERY.sub(changed, after_scheme)


def _with_login(text: str, change: Callable[[str], str], *, is_url: bool) -> str:
    """Replace the password in front of the host. It may contain any character, so in doubt it ends at the last `@`."""
    if is_url and _HOSTS_FIRST.match(text):
        return text
    login_end = text.rfind("@")
    before_query, question_mark, _ = text.partition("?")
    _, at_sign, after_login = before_query.rpartition("@")
    if is_url and question_mark and at_sign and "/" in after_login:
        # The URL has the form login@host/path?query, so any later `@` belongs to a parameter.
        login_end = before_query.rfind("@")
    if login_end < 0:
        return text
    user, colon, password = text[:login_end].partition(":")
    if not colon or password in {"", _TEMPLATE}:
        return text
    return f"{user}:{change(password)}{text[login_end:]}"
