"""The rule for connections with a credential: verified TLS, unless the server is local or the operator says otherwise.

A connection is *exposed* if its credential can leave the machine without TLS, or reach a server whose certificate and name
were not checked. A connection that is already stored keeps its settings until the operator changes them. Until then,
`conclave report` lists it as a `Risk`, with a command that mends it.

Each engine applies the rule itself; this module has the shared checks and texts. Pure.
"""

from collections.abc import Mapping
from urllib.parse import urlsplit

from conclave.formats.network.loopback import are_local
from conclave.sdk.engine.risks import Risk


def host_in(url: str) -> str:
    """Return the host of a URL; empty if it has no valid one, which does not count as local."""
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def is_exposed_http(url: str) -> bool:
    """Tell whether a URL leads to another machine without TLS."""
    return url.lower().startswith("http://") and not are_local([host_in(url)])


def https_address(url: str) -> str:
    """Return the address that the report proposes for an `http://` URL. It has the word PORT, for the operator to fill in."""
    host = host_in(url)
    if not host:
        return "https://HOST:PORT"
    if ":" in host:
        host = f"[{host}]"
    return f"https://{host}:PORT{urlsplit(url).path}"


def tls_advice(ca_field: str, opt_out: str) -> str:
    """Return the end of a message about a connection that uses TLS although the operator has not asked for it.

    Args:
        ca_field: the name of the field for a CA certificate, such as "ca_cert".
        opt_out: the setting that turns TLS off, such as "scheme=http".
    """
    return f"; verified TLS is the default for another host: give a private CA in {ca_field}, or turn TLS off with {opt_out}"


def exposure(fields: Mapping[str, str]) -> Risk:
    """Return the risk of an exposed connection. `fields` are those of the write that requires verified TLS."""
    return Risk("it sends credentials without verified TLS, so another host on the network can get them", fields)
