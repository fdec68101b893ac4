"""A `connection_url` as clients read it: unchanged, except that its passwords are replaced. Pure, and linear."""

import re
from typing import Final

REDACTION: Final = "xxxxx"
"""What Vault shows instead of a password, and Terraform expects."""
_TEMPLATE: Final = "{{password}}"
_KEYWORDS: Final = re.compile(r"[\s\ufeff]*+\w++\s*+=")
_IN_KEYWORDS: Final = re.compile(r"((?<!\w)(?:ssl)?password\s*+=\s*+)('(?:[^'\\]|\\.)*'?|(?:[^\s\\]|\\.)+)", re.DOTALL)
_IN_QUERY: Final = re.compile(r"([?&;](?:(?:ssl|tls)\w{0,32})?password=)([^&]++)", re.IGNORECASE)
_SCHEME: Final = re.compile(r"[\s\ufeff]*+[a-zA-Z+]++://")
_HOSTS_FIRST: Final = re.compile(r"[^/?@]*:\d++(?:/[^?@]*+)?\?")


def shown_address(address: str) -> str:
    """Return an address without its passwords; templates stay."""
    if _KEYWORDS.match(address):
        return _IN_KEYWORDS.sub(_without_value, address)
    scheme = _SCHEME.match(address)
    start = scheme.end() if scheme else 0
    return address[:start] + _IN_QUERY.sub(_without_value, _without_login(address[start:], is_url=scheme is not None))


def _without_login(text: str, *, is_url: bool) -> str:
    """Replace the password in front of the host. It may contain any character, so in doubt it ends at the last `@`."""
    end = text.rfind("@")
    if is_url and _HOSTS_FIRST.match(text):
        return text
    first, separator, _ = text.partition("?")
    if is_url and separator and "/" in first.rpartition("@")[2] and "@" in first:  # later ones are in parameters
        end = first.rfind("@")
    user, colon, password = text[: max(end, 0)].partition(":")
    return text if not colon or password in {"", _TEMPLATE} else f"{user}:{REDACTION}{text[end:]}"


def _without_value(found: re.Match[str]) -> str:
    return found[0] if found[2].strip("'") in {"", _TEMPLATE} else found[1] + REDACTION
