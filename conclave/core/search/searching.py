"""One search: from the mounts of a namespace to a page of results, in the order of their paths.

A search sees every write that was acknowledged before it began. Like a long listing, it runs in steps, and may also see later
ones. Secrets that the token may not see influence neither the results nor the cursor, which is the path of the last result.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.routing.mounts import Mount
from conclave.core.search.entries import Entry, Matches, showing
from conclave.core.search.index import MountIndex
from conclave.core.search.indexes import Indexes
from conclave.core.search.visibility import Access, Visibility
from conclave.sdk.engine import Engine
from conclave.sdk.errors import Unavailable
from conclave.sdk.search import Detail

INTERRUPTED: Final = "a seal, a mount or the whole state changed during the search; try again"
PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends early once its secrets have this much of names and metadata."""


class Query(Struct, frozen=True):
    """What to search for.

    Attributes:
        words: folded; all must match.
        prefix: of the results' paths, which start with the mount.
        after: only results after this path.
        limit: the most results.
    """

    words: Sequence[str]
    prefix: str
    after: str
    limit: int


class Result(Struct, frozen=True):
    """A secret that was found, as the API shows it."""

    mount: str
    path: str
    version: int
    matches: Matches


class Search:
    """One search, for the token and in the namespace of a request.

    Attributes:
        results: the page.
        next: the cursor of the next page; empty if there are no more results.
    """

    def __init__(self, indexes: Indexes, ctx: RequestContext, query: Query) -> None:
        acl = ctx.acl
        assert acl is not None, "a search needs a token"
        self.results: list[Result] = []
        self.next = ""
        self._indexes = indexes
        self._epoch = indexes.epoch
        self._ctx = ctx
        self._acl = acl
        self._query = query
        self._mounts = sorted(ctx.view.router.mounts, key=attrgetter("path"))
        self._page_bytes = 0

    def steps(self) -> Iterator[None]:
        """Fill the page, in short steps.

        Raises:
            Unavailable: an index was dropped meanwhile.
        """
        query = self._query
        for mount in self._mounts:
            engine = None if mount.is_auth else self._ctx.view.engine_of(mount)
            is_wanted = mount.overlaps(query.prefix) and query.after[: len(mount.path)] <= mount.path
            if engine is not None and engine.searchable is not None and is_wanted and self._acl.reaches(mount.path):
                yield from self._search_mount(mount, engine)
            if self.next:
                return
            yield

    def _search_mount(self, mount: Mount, engine: Engine) -> Iterator[None]:
        assert engine.searchable is not None, "the caller has checked that"
        ctx, prefix = self._ctx, self._query.prefix[len(mount.path) :]
        wrap_ttl_seconds = ctx.request.wrap_ttl_seconds or None
        visibility = Visibility(self._acl, mount.path, engine.searchable.disclosures, prefix, wrap_ttl_seconds)
        if visibility.is_blind:
            return
        if self._epoch != self._indexes.epoch:
            raise Unavailable(INTERRUPTED)
        index = None if self._indexes.is_too_large(mount) else self._indexes.index_of(ctx.view.namespace, mount, engine)
        if index is not None:
            yield from self._indexes.catch_up(index)
            yield from self._scan(index, visibility, prefix, engine.searchable.version)
        if self._indexes.is_too_large(mount):
            ctx.warn(f"The mount {mount.path} was not searched: its index needs more memory than the limit allows.")
        elif index is not None and index.is_dropped:
            raise Unavailable(INTERRUPTED)

    def _scan(self, index: MountIndex, visibility: Visibility, prefix: str, version: int) -> Iterator[None]:
        query, mount_path = self._query, index.mount.path
        after = query.after.removeprefix(mount_path) if query.after.startswith(mount_path) else ""
        for candidates in index.entries.containing(query.words, after + "\0", prefix):
            if index.is_dropped:
                return
            for access, run in visibility.runs(candidates):
                for entry, detail in self._shown(run, access):
                    self._add(
                        Result(mount_path, entry.path, version, entry.matches(query.words, detail, self._ctx.now_ns))
                    )
                    if self.next:
                        return
                    yield
                yield
            yield

    def _add(self, result: Result) -> None:
        """Add a result to the page. The first one beyond it only shows that there is another page."""
        if len(self.results) == self._query.limit or self._page_bytes > PAGE_BYTES_MAX:
            self.next = self.results[-1].mount + self.results[-1].path
            return
        self.results.append(result)
        keys, metadata = result.matches.keys, result.matches.custom_metadata
        self._page_bytes += sum(map(len, (result.path, *keys, *metadata, *metadata.values())))

    def _shown(self, run: list[Entry], access: Access) -> Iterator[tuple[Entry, Detail]]:
        """Yield the entries that match in the parts that the token may see, and how much it sees."""
        words, now_ns = self._query.words, self._ctx.now_ns
        for entry in showing(run, words, access.with_data, now_ns):
            if entry.has_data:
                yield entry, access.with_data
            elif showing([entry], words, access.without_data, now_ns):
                yield entry, access.without_data
