"""The URL to which a webhook sends events, and the check of its host against the server's configuration. Pure.

The URL is parsed once, here. The request is built from the parts, so that no other parser can find another host in it.
"""

import re
from ipaddress import ip_address
from typing import Final, Self
from urllib.parse import quote, unquote, urlsplit

from msgspec import Struct

from conclave.formats.network.address_rules import Address, AddressRules, is_host_name
from conclave.formats.redaction import HIDDEN
from conclave.sdk.errors import InvalidRequest

URL_CHARACTERS_MAX: Final = 2048
_PORTS: Final = {"http": 80, "https": 443}
_FORBIDDEN: Final = re.compile(r"[\s\x00-\x1f\x7f\\#]")
_UNCHANGED: Final = "%/?:@!$&'()*+,;=[]"
"""Characters of a path or a query that are not percent-encoded. "%" is among them, so nothing is encoded twice."""
_INVALID: Final = (
    "url must be like https://host:port/path, without spaces or a fragment; "
    "percent-encode special characters in a password"
)


class Url(Struct, frozen=True):
    """The parts of a URL.

    Attributes:
        host: in ASCII and lower case, without brackets or a final dot.
        address: the host as an IP address; None if it is a name.
        path, query: percent-encoded.
    """

    scheme: str
    host: str
    address: Address | None
    port: int
    path: str
    query: str
    username: str
    password: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the parts of a URL, or raise `InvalidRequest`, which quotes nothing of it."""
        if len(text) > URL_CHARACTERS_MAX:
            raise InvalidRequest(f"url has at most {URL_CHARACTERS_MAX} characters")
        try:
            parts = urlsplit(text)
            host = (parts.hostname or "").removesuffix(".").encode("idna").decode().lower()
            address = None if is_host_name(host) else ip_address(host)
            port = _PORTS[parts.scheme] if parts.port is None else parts.port
            path = quote(parts.path or "/", _UNCHANGED)
            query = quote(parts.query, _UNCHANGED)
        except ValueError, KeyError:
            raise InvalidRequest(_INVALID) from None
        # A "%" in the host starts the zone of an IPv6 address, as in "fe80::1%eth0", which `ip_address` accepts.
        if parts.scheme not in _PORTS or not port or "%" in host or _FORBIDDEN.search(text):
            raise InvalidRequest(_INVALID)
        username = unquote(parts.username or "")
        password = unquote(parts.password or "")
        if password and not username:
            raise InvalidRequest("url has a password without a user name")
        return cls(parts.scheme, host, address, port, path, query, username, password)

    def __repr__(self) -> str:
        return f"Url({self.shown!r})"

    @property
    def authority(self) -> str:
        """The value of the header `Host`."""
        return bracketed(self.host) + ("" if self.port == _PORTS[self.scheme] else f":{self.port}")

    @property
    def shown(self) -> str:
        """The URL with placeholders for its login and its query."""
        login = f"{HIDDEN}@" if self.username else ""
        query = f"?{HIDDEN}" if self.query else ""
        return f"{self.scheme}://{login}{self.authority}{self.path}{query}"

    def check(self, rules: AddressRules) -> None:
        """Raise `InvalidRequest` if the rules forbid the host.

        A name is not resolved here. It passes if the rules could allow any address for it, so its addresses must still be
        checked before a connection.
        """
        if self.address is None:
            is_allowed = rules.may_allow(self.host, self.port)
        else:
            is_allowed = rules.allows(self.host, self.address, self.port)
        if not is_allowed:
            raise self.not_allowed()

    def not_allowed(self) -> InvalidRequest:
        """Return the error for a forbidden host. It does not tell what a name resolves to."""
        return InvalidRequest(
            f"the address of {bracketed(self.host)}:{self.port} is not allowed for webhooks; an operator can add it to "
            "allowed_addresses in the webhooks block of the server's configuration"
        )


def bracketed(host: str) -> str:
    """Return a host as it is written in a URL."""
    return f"[{host}]" if ":" in host else host
