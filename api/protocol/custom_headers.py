"""The operator's additional response headers: for all responses, for a class of statuses, or for one status. Pure.

The most specific value wins: a 404 uses "404", then "4xx", then "default". These headers replace the server's own ones of the
same name. Source: Vault's documentation of the listener, `custom_response_headers`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cache

HeaderTable = Mapping[str, Mapping[str, str]]


def headers_by_status(table: HeaderTable) -> Callable[[int], Sequence[tuple[bytes, bytes]]]:
    """Return a function from a response's status to its additional headers, with names in lower case."""

    @cache
    def headers_of(status: int) -> Sequence[tuple[bytes, bytes]]:
        chosen: dict[str, str] = {}
        for key in ("default", f"{status // 100}xx", str(status)):
            chosen |= table.get(key, {})
        return tuple((name.lower().encode("ascii"), value.encode("latin-1")) for name, value in chosen.items())

    return headers_of
