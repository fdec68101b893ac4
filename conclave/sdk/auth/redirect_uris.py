"""The comparison of OAuth redirect URIs with the registered ones. Pure. Source: RFC 8252, section 7.3."""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

_LOOPBACK: Final = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:[0-9]*)?")
"""Matches the whole authority, because `urlsplit` and browsers find different hosts in a malformed one."""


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
    except ValueError:
        return None
    loopback = _LOOPBACK.fullmatch(parts.netloc.lower())
    if loopback is None:
        return None
    return parts.scheme, loopback[1], parts.path, parts.query, parts.fragment
