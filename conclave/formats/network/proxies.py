"""Which HTTP proxy the environment names for a URL. Source: the documentation of Go's package `httpproxy`.

Loopback addresses never use a proxy. `NO_PROXY` is a list with commas, whose invalid entries are ignored:

    *                              everything
    example.com                    that name and its subdomains
    .example.com, *.example.com    only its subdomains
    10.0.0.0/8, fd00::/8           addresses in that range; names are not resolved
    10.1.2.3:8500, [fd00::1]:443   an address or a name with a port: only that port
"""

import re
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import quote, urlsplit


def proxy_for(url: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the proxy, which is not checked; "" for a direct connection, and for an invalid `url`."""
    try:
        parts = urlsplit(with_quoted_login(url))
        host = parts.hostname or ""
        port = parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError:
        return ""
    proxy = _variable(environment, f"{parts.scheme}_proxy")
    exceptions = f"127.0.0.0/8,::1,{_variable(environment, 'no_proxy')}".lower().split(",")
    if not proxy or host == "localhost" or any(_covers(each.strip(), host, port) for each in exceptions):
        return ""
    return proxy_url(proxy)


def proxy_url(text: str) -> str:
    """Return a proxy's address with a scheme, and with its login quoted.

    Such an address has no path, so everything before its last "@" is the login, even a "/", "?" or "#".
    """
    has_scheme = re.match(r"\w+://", text)
    return with_quoted_login(text if has_scheme else f"http://{text}", characters=".")


def with_quoted_login(url: str, characters: str = "[^/?#]") -> str:
    """Percent-encode the characters of a login that parsers of URLs reject, such as a domain's backslash.

    Args:
        url: its login is the part "user:password@" after the scheme.
        characters: a regular expression for one character of the login.
    """

    def quoted(found: re.Match[str]) -> str:
        scheme, login = found.groups()
        return scheme + quote(login, safe="%:@", errors="surrogateescape")

    return re.sub(rf"^(\w+://)({characters}*@)", quoted, url)


def _variable(environment: Mapping[str, str], name: str) -> str:
    return (environment.get(name.upper()) or environment.get(name, "")).strip()


def _covers(exception: str, host: str, port: int) -> bool:
    """Tell whether one entry of `NO_PROXY` applies to a host and a port."""
    if exception == "*":
        return True
    may_have_port = exception.startswith("[") or exception.count(":") == 1  # A bare IPv6 address has more colons.
    if may_have_port:
        exception = exception.removesuffix(f":{port}")  # With another port, the entry matches nothing below.
    address = _address(host)
    if address is None:
        return _covers_name(exception, host)
    try:
        return address in ip_network(exception.strip("[]"), strict=False)
    except ValueError:
        return False


def _covers_name(exception: str, host: str) -> bool:
    try:
        domain = exception.lstrip("*.").encode("idna")
        name = host.encode("idna")
    except UnicodeError:
        return False
    if not domain:
        return False
    if name == domain:
        is_only_for_subdomains = exception.startswith(("*", "."))
        return not is_only_for_subdomains
    return name.endswith(b"." + domain)


def _address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
