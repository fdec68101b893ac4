"""Adapts a configuration file that was written for Vault: an unusable value becomes the nearest usable one. Pure.

Vault accepts some values that this server cannot use, such as `tls_min_version = "tls10"`. A configuration that works with
Vault must not keep a node down, so such a value is replaced, and the caller only warns of that.

Two kinds of unusable values are left as they are, so that `values.py` rejects them: those that Vault rejects, too, and those
of keys that Vault does not have.

Source: the values with which Vault starts, measured.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec import Meta, structs

from conclave.config.schema import CEREMONIES

_OWN_KEYS: Final = frozenset({"cache_bytes", "interval", "retain"})
"""Keys that Vault does not have. Their values are never replaced."""
_NEVER_NEGATIVE: Final = frozenset(
    {"default_lease_ttl", "max_lease_ttl", "max_request_duration", "x_forwarded_for_hop_skips", "lockout_threshold"}
)
"""Keys whose negative values Vault rejects, too. Such a value is not replaced."""
_URL: Final = re.compile(r"(?:(\w+)://)?([^/?#]+)(/?).*", re.DOTALL)
"""Captures the scheme if there is one, the authority ("host:8200"), and the slash that begins a path."""
_WITH_PORT: Final = re.compile(r"([\d.]+):\d+|\[([\da-fA-F:]+)\](?::\d+)?")
"""Captures the IP address in "10.0.0.1:8200", "[::1]:8200" or "[::1]"."""
_WEAK_CIPHER: Final = re.compile(r"TLS_\w+_WITH_(RC4_128_SHA|3DES_EDE_CBC_SHA)|TLS_RSA_WITH_AES_128_CBC_SHA256")


def limited(field: structs.FieldInfo, meta: Meta, value: Any) -> Any:
    """Return the nearest usable value for a field; mostly, that is `value` itself.

    A number outside the bounds in `meta` becomes the nearest bound: a `tls_auto_reload_interval` of 2s becomes 5s. But if the
    field must be positive, 0 or less becomes its default. So does a negative duration in a field without a lower bound.
    """
    key = field.encode_name
    if key in _REPLACEMENTS:
        return _REPLACEMENTS[key](value)
    if isinstance(value, bool) or not isinstance(value, int | float) or key in _OWN_KEYS:
        return value
    if value < 0 and key in _NEVER_NEGATIVE:
        return value
    if meta.le is not None and value > meta.le:
        return meta.le
    if meta.ge is not None and value < meta.ge:
        must_be_positive = meta.ge > 0
        return field.default if must_be_positive and value <= 0 else meta.ge
    is_negative_duration = value < 0 and field.name.endswith("_seconds")
    return field.default if is_negative_duration else value


def _tls_version(text: str) -> str:
    return "tls12" if text in ("tls10", "tls11") else text


def _api_url(text: str) -> str:
    """Drop the path of a URL. A bare host with a port is taken for HTTPS."""
    found = _URL.fullmatch(text)
    if found is None:
        return text
    scheme, authority, slash = found.groups()
    has_login = "@" in authority
    is_only_host = not scheme and ":" not in authority
    if has_login or is_only_host:
        return text
    plain = f"{(scheme or 'https').lower()}://{authority}"
    # A trailing slash alone is kept, because any change causes a warning.
    return text if text == plain + slash else plain


def _cluster_url(text: str) -> str:
    """Drop the path like `_api_url`, and replace an unknown scheme by HTTPS: nodes always use TLS."""
    return re.sub(r"^(?!https?://)\w+://", "https://", _api_url(text))


def _without_ports(addresses: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(_without_port(text) for text in addresses)


def _without_port(text: str) -> str:
    found = _WITH_PORT.fullmatch(text)
    if found is None:
        return text
    ipv4, ipv6 = found.groups()
    return ipv4 or ipv6


_REPLACEMENTS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "api_addr": _api_url,
    "cluster_addr": _cluster_url,
    # `CEREMONIES` has the names that this server supports: "rekey" and "generate-root".
    "enable_unauthenticated_access": lambda names: tuple(name for name in names if name in CEREMONIES),
    "leader_api_addr": _api_url,
    "proxy_protocol_authorized_addrs": _without_ports,
    "tls_cipher_suites": lambda names: tuple(name for name in names if not _WEAK_CIPHER.fullmatch(name)),
    "tls_max_version": _tls_version,
    "tls_min_version": _tls_version,
    "x_forwarded_for_authorized_addrs": _without_ports,
}
