"""Chooses the HTTP proxy through which a client reaches a server, by the variables of the environment.

The variables of Vault and OpenBao (`OWN_VARIABLES`) come first. Without them, the usual `HTTPS_PROXY` and `NO_PROXY` apply.
Only a proxy with an `http://` address is supported.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from conclave.client.errors import CommandError
from conclave.formats.text import variable
lazy from conclave.formats.network import proxies

OWN_VARIABLES: Final = ("BAO_PROXY_ADDR", "VAULT_PROXY_ADDR", "BAO_HTTP_PROXY", "VAULT_HTTP_PROXY")
_ADDRESS_VARIABLES: Final = (*OWN_VARIABLES, "HTTPS_PROXY", "https_proxy")
_VARIABLES: Final = (*_ADDRESS_VARIABLES, "NO_PROXY", "no_proxy")
_OTHER_SCHEMES: Final = ("https://", "socks://", "socks4://", "socks4a://", "socks5://", "socks5h://")


def unsupported(environment: Mapping[str, str]) -> list[str]:
    """Return the variables with a SOCKS or HTTPS proxy. They are meant for other programs, and must not stop a command."""
    return [each for each in _ADDRESS_VARIABLES if environment.get(each, "").strip().startswith(_OTHER_SCHEMES)]


def supported(environment: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the variables for `proxy_for`, with their values."""
    unused = unsupported(environment)
    return tuple((each, environment[each]) for each in _VARIABLES if each in environment and each not in unused)


def proxy_for(address: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the HTTP proxy for a server; "" for a direct connection. Only HTTPS uses a proxy.

    Raises:
        CommandError: the proxy's URL is invalid.
    """
    if not (environment and address.startswith("https://")):
        return ""

    _, own_address = variable(environment, *OWN_VARIABLES)
    proxy = proxies.proxy_url(own_address) if own_address else proxies.proxy_for(address, environment)
    if proxy and not (proxy.startswith("http://") and is_address(proxy)):
        raise CommandError("the address of the HTTP proxy is not a URL like http://proxy:3128")
    return proxy


def is_address(url: str) -> bool:
    """Tell whether a client can connect to a URL."""
    with suppress(ValueError):  # The host or the port is malformed.
        if url.startswith(("http://", "https://")):
            parts = urlsplit(url)
            return bool(parts.hostname) and parts.port != 0
    return url.startswith("unix://")
