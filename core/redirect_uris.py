"""The comparison of OAuth redirect URIs with the registered ones. Pure. Source: RFC 8252, section 7.3."""

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

_LOOPBACK: Final = frozenset({"localhost", "127.0.0.1", "::1"})


def is_allowed(address: str, allowed: Sequence[str]) -> bool:
    """Whether `redirect_uri` is allowed. The port of a loopback address is ignored."""
    if address in allowed:
        return True
    plain = _without_port(address)
    return plain is not None and any(_without_port(each) == plain for each in allowed)


def _without_port(address: str) -> tuple[str, ...] | None:
    """Return a loopback address without its port; None for other addresses."""
    try:
        parts = urlsplit(address)
        host = parts.hostname
    except ValueError:
        return None
    if host not in _LOOPBACK or parts.username is not None:
        return None
    return parts.scheme, host, parts.path, parts.query, parts.fragment
