"""sys/search: finds secrets by path, key name and custom metadata. Vault and OpenBao do not have it.

Every valid token may search, because it only learns what it could list and read. `core/search` does the work.
"""

from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct, to_builtins

from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.search.indexes import Indexes
from conclave.formats.text import clean_value
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
lazy from conclave.core.search.searching import Query, Search

QUERY_CHARACTERS_MAX: Final = 1024
WORDS_MAX: Final = 16
RESULTS_DEFAULT: Final = 100
RESULTS_MAX: Final = 1000


class SearchFields(Struct):
    """A search, and a page of its results."""

    query: Annotated[
        str, Meta(description="Required. Words that must all occur in a secret's path, key names or custom metadata.")
    ] = ""
    path: Annotated[str, Meta(description="Only secrets whose mount and path start with this: `secret/shop/`.")] = ""
    limit: Annotated[int, Meta(description="Maximum number of results, at most 1000; `100` by default.")] = 0
    after: Annotated[str, Meta(description="The `next` of the previous page.")] = ""


@dataclass
class SearchOperations:
    """The search's part of `sys/`."""

    node: LocalNode
    indexes: Indexes
    unlisted = ("search",)  # The web interface offers no generated page for this path.

    @operation("search", read=SearchFields, is_granted=True, works=Works.IN_NAMESPACES)
    def search(self, ctx: RequestContext, body: SearchFields) -> Later:
        """Find the kv secrets that the client's token could find by listing and reading; values are not searched."""
        if not 0 <= body.limit <= RESULTS_MAX:  # 0 stands for the default.
            raise InvalidRequest(f"limit must be between 1 and {RESULTS_MAX}")
        query = Query(body.query, clean_value(body.path).lstrip("/"), body.after, body.limit or RESULTS_DEFAULT)
        _check_words(query)
        search = Search(self.indexes, ctx, query)

        async def respond() -> Response:
            # Each engine declares how its secrets are searched, so all of them must be imported first.
            await ctx.view.load_engines(mount for mount in ctx.view.router.one_of_each_engine() if not mount.is_auth)
            await self.node.slices.run(search.steps())  # Other requests run between the steps (`core/slices.py`).
            # A policy may permit folders by a wildcard, as in "apps/+/", although the token cannot list their names.
            unknown = {"unknown_folders": search.unknown_folders} if search.unknown_folders else {}
            return Response({"next": search.next, "results": to_builtins(search.results), **unknown})

        return respond()


def _check_words(query: Query) -> None:
    if len(query.text) > QUERY_CHARACTERS_MAX:
        raise InvalidRequest(f"a query has at most {QUERY_CHARACTERS_MAX} characters")
    if not query.words:
        raise InvalidRequest("missing query")
    if len(query.words) > WORDS_MAX:
        raise InvalidRequest(f"a query has at most {WORDS_MAX} words")
