"""Lists that an HTTP API returns in pages, each with a link to the next (RFC 8288), as GitHub and Okta do.

Only the position is taken from a link. Its address is never followed, because the call carries credentials.
"""

import re
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import parse_qsl

from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.errors import Unavailable

PAGES_MAX: Final = 20
# Finds the address of the next page in a header such as `Link: <https://host/teams?page=2>; rel="next", <…>; rel="last"`.
_NEXT: Final = re.compile(r'<(?P<address>[^<>]*)>[^<]*?;\s*rel="?next\b', re.IGNORECASE)


async def linked_pages[T](
    get: Callable[[dict[str, str]], Awaitable[Reply]], as_type: type[list[T]], position: str, what: str
) -> list[T]:
    """Return the items of all pages.

    Args:
        get: returns the successful response for these additional fields of the query.
        as_type: of one page.
        position: the field of a link's query that selects its page, such as "page" or "after".
        what: the name of the list, for messages.

    Raises:
        Unavailable: a page or a link is malformed, or there are too many. A partial list is never returned.
    """
    items: list[T] = []
    query: dict[str, str] = {}
    for _ in range(PAGES_MAX):
        reply = await get(query)
        items += reply.read(as_type)
        link = _NEXT.search(reply.headers.get("link", ""))
        if link is None:
            return items
        _, _, link_query = link["address"].partition("?")
        query = {name: value for name, value in parse_qsl(link_query) if name == position}
        if not query:
            raise Unavailable(f"the list of {what} has a link to a next page without `{position}`")
    raise Unavailable(f"the list of {what} has more than {PAGES_MAX} pages")
