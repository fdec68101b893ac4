"""The addresses of pages. Pure.

The page of the API path `/v1/PATH` is `/ui/PATH`. The query names the namespace. If a path has several pages, called *views*,
the query also names the view, except for the default one. Pages without an API path are below `sys/`, where nothing can be
mounted.
"""

import re
from typing import Final
from urllib.parse import quote, urlencode

ROOT: Final = "/ui/"
LOGIN_PATH: Final = "sys/login"
UNSEAL_PATH: Final = "sys/unseal"
VAULT_PREFIX: Final = "vault/"
"""The start of Vault's addresses, which other programs and bookmarks use."""

_OWN_ADDRESS: Final = re.compile(r"/ui/[!-\[\]-~]*")
"""The ranges are printable ASCII without the space and the backslash, which browsers treat as a slash."""
_PARENT_SEGMENT: Final = re.compile(r"/(?:\.|%2e){2}(?:[/?#]|\Z)", re.IGNORECASE)
"""The segment "..", also percent-encoded. A browser would follow it out of `/ui/`."""


def address_of(path: str, namespace: str = "", /, **query: str | int | None) -> str:
    """Return the address of a page; empty parameters are left out."""
    parameters = {name: value for name, value in {"namespace": namespace, **query}.items() if value}
    return ROOT + quote(path, safe="/:@") + (f"?{urlencode(parameters, safe='/')}" if parameters else "")


def own_address(given: str, default: str = ROOT) -> str:
    """Return an address from a client if it leads to a page of this interface, else the default."""
    is_own = _OWN_ADDRESS.fullmatch(given) and not _PARENT_SEGMENT.search(given)
    return given if is_own else default
