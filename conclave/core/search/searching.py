"""One search: from the mounts of a namespace to a page of results, in the order of their paths.

A search sees every write that was acknowledged before it began. Like a long listing, it runs in steps, and may also see later
ones. Secrets that the token may not see influence neither the results nor the cursor, which is the path of the last result.

For each mount, its *index* (`indexes.py`) selects the secrets that contain all words. A `Visibility` (`visibility.py`) then
tells how much of each secret the token could learn by listing and reading: nothing, its name, its metadata, or its keys, too.
That is the secret's `Detail`, and the words must occur within those parts.

The methods are generators. Each bare `yield` ends a step, after which other requests may run.
"""

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Final
from urllib.parse import unquote

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.routing.mounts import Mount
from conclave.core.search.entries import Entry, Matches, fold, showing
from conclave.core.search.index import MountIndex
from conclave.core.search.indexes import Indexes
from conclave.core.search.visibility import Access, Visibility
from conclave.formats.text import clean_value
from conclave.sdk.engine import Engine
from conclave.sdk.errors import Unavailable
from conclave.sdk.search import Detail

INTERRUPTED: Final = "a seal, a mount or the whole state changed during the search; try again"
PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends early once its secrets have this much of names and metadata."""
UNKNOWN_FOLDERS_MAX: Final = 5
"""Limit of `Search.unknown_folders`. It is small, because the user has to supply a name for each of them."""
_ADDRESS: Final = re.compile(r"(?:https?://[^/]+)?/?(?:v1|ui)/([^?#]*)")
"""A pasted URL of the API or the web interface, with or without its host. The group is the path after `v1/` or `ui/`."""


class Query(Struct, frozen=True, dict=True):
    """What to search for.

    Attributes:
        text: words that must all match.
        prefix: of the results' paths, which start with the mount.
        after: only results after this path.
        limit: the most results.
    """

    text: str
    prefix: str
    after: str
    limit: int

    @cached_property
    def words(self) -> list[str]:
        """The distinct words, in the case-folded form of the index. The longest comes first: it tends to exclude the most."""
        cleaned = filter(None, map(clean_value, fold(self.text).split()))
        return sorted(dict.fromkeys(cleaned), key=len, reverse=True)

    @cached_property
    def paths(self) -> list[str]:
        """The paths that the client has typed: each word with a slash, and the whole text, because names may have spaces."""
        return [clean_value(each) for each in (self.text, *self.text.split()) if "/" in each]


class Result(Struct, frozen=True, omit_defaults=True):
    """A secret that was found, as the API shows it."""

    mount: str
    path: str
    version: int
    matches: Matches
    # Whether its newest version is deleted or destroyed. It is False unless the token sees its metadata.
    deleted: bool = False


class Search:
    """One search, for the token and in the namespace of a request.

    Attributes:
        results: the page.
        next: the cursor of the next page; empty if there are no more results.
        unknown_folders: folders that a policy grants by the wildcard `+`, but whose names the token cannot list: "apps/+/".
            They would be searched if the client named them.
    """

    def __init__(self, indexes: Indexes, ctx: RequestContext, query: Query) -> None:
        acl = ctx.acl
        assert acl is not None, "a search needs a token"
        self.results: list[Result] = []
        self.next = ""
        self.unknown_folders: list[str] = []
        self._indexes = indexes
        self._epoch = indexes.epoch
        self._ctx = ctx
        self._acl = acl
        self._query = query
        self._router = ctx.view.router
        self._page_bytes = 0

    def steps(self) -> Iterator[None]:
        """Fill the page, in short steps.

        Raises:
            Unavailable: an index was dropped meanwhile.
        """
        yield from self._search_mounts()
        typed = self._query
        # The client may have pasted a path of the API, "secret/data/app", for the secret "secret/app". But a folder may
        # really have the name "data". So the other spelling is tried only if the literal one finds nothing.
        if not self.results:
            text = re.sub(r"\S+", lambda word: self._as_in_results(word[0]), typed.text)
            self._query = Query(text, self._as_in_results(typed.prefix), typed.after, typed.limit)
            if self._query != typed:
                yield from self._search_mounts()
        if self.results and typed.paths:  # The client has named a path with success, so it is not asked for more names.
            self.unknown_folders = []

    def _as_in_results(self, typed: str) -> str:
        """Return a path from a policy, the API or a browser as results spell it, and any other text unchanged."""
        view = self._ctx.view
        address = _ADDRESS.match(typed)
        path = unquote(address[1]) if address else typed.lstrip("/").removesuffix("*")
        if "/" not in path:
            return typed
        for candidate in (path, path.removeprefix(view.namespace.path)):
            mount = view.router.locate(candidate).mount
            engine = None if mount is None else self._searchable(mount)
            if mount is None or engine is None:
                continue
            assert engine.searchable is not None, "`_searchable` has checked that"
            rest = candidate[len(mount.path) :]
            # An area is the part of an API path between the mount and the secret, such as "data/". Results omit it.
            areas = (each.area for each in engine.searchable.disclosures if rest.startswith(each.area))
            return mount.path + rest.removeprefix(next(areas, ""))
        return typed

    def _searchable(self, mount: Mount) -> Engine | None:
        """Return the engine of a mount, if it supports searches and the token reaches the mount."""
        if mount.is_auth:
            return None
        engine = self._ctx.view.engine_of(mount)
        if engine is None or not engine.searchable:
            return None
        return engine if self._acl.reaches(mount.path) else None

    def _search_mounts(self) -> Iterator[None]:
        query = self._query
        self.unknown_folders = []
        for mount in self._router.overlapping(query.prefix):
            # If the cursor is beyond all paths of a mount, earlier pages have covered that mount.
            is_before_cursor = mount.path < query.after[: len(mount.path)]
            engine = None if is_before_cursor else self._searchable(mount)
            if engine:
                yield from self._search_mount(mount, engine)
            if self.next:
                return
            yield

    def _search_mount(self, mount: Mount, engine: Engine) -> Iterator[None]:
        assert engine.searchable is not None, "the caller has checked that"
        ctx = self._ctx
        prefix = self._query.prefix[len(mount.path) :]
        wrap_ttl_seconds = ctx.request.wrap_ttl_seconds or None
        disclosures = engine.searchable.disclosures
        typed = [path.lstrip("/").removeprefix(mount.path) for path in self._query.paths]
        visibility = Visibility(self._acl, mount.path, disclosures, prefix, wrap_ttl_seconds, typed=typed)
        # This judges the prefix's folders in steps, so that the next call is quick.
        yield from visibility.approach(prefix)
        for folder in visibility.unknown_folders(prefix):
            if folder is None:  # the end of a step
                yield
            elif len(self.unknown_folders) < UNKNOWN_FOLDERS_MAX:
                self.unknown_folders.append(mount.path + folder)
        if visibility.is_blind:  # The token can know no name in this mount.
            return
        if self._epoch != self._indexes.epoch:
            raise Unavailable(INTERRUPTED)
        index = None if self._indexes.is_too_large(mount) else self._indexes.index_of(ctx.view.namespace, mount, engine)
        if index is not None:
            yield from self._indexes.catch_up(index)
            yield from self._scan(index, visibility, prefix, engine.searchable.version)
        if self._indexes.is_too_large(mount):  # The index may also have become too large during this search.
            warning = f"The mount {mount.path} was not searched: its index needs more memory than the limit allows."
            if warning not in ctx.warnings:
                ctx.warn(warning)
        elif index is not None and index.is_dropped:
            raise Unavailable(INTERRUPTED)

    def _scan(self, index: MountIndex, visibility: Visibility, prefix: str, version: int) -> Iterator[None]:
        query = self._query
        mount_path = index.mount.path
        after = query.after.removeprefix(mount_path) if query.after.startswith(mount_path) else ""
        start = after + "\0"  # the smallest path after the cursor
        for candidates in index.entries.containing(query.words, start, prefix):
            if index.is_dropped:
                return
            for access, run in visibility.runs(candidates):  # A run is a series of entries with the same access.
                for entry, detail in self._shown(run, access):
                    now_ns = self._ctx.now_ns
                    # `keys_until_ns` is when the secret's current data becomes unreadable; 0 means never.
                    is_deleted = detail >= Detail.METADATA and 0 < entry.keys_until_ns <= now_ns
                    self._add(
                        Result(mount_path, entry.path, version, entry.matches(query.words, detail, now_ns), is_deleted)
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
        keys = result.matches.keys
        metadata = result.matches.custom_metadata
        self._page_bytes += sum(map(len, (result.path, *keys, *metadata, *metadata.values())))

    def _shown(self, run: list[Entry], access: Access) -> Iterator[tuple[Entry, Detail]]:
        """Yield the entries that match in the parts that the token may see, and how much it sees."""
        words = self._query.words
        now_ns = self._ctx.now_ns
        # Of a secret that has only metadata, the token may see less than of one with data. Such an entry is matched again.
        for entry in showing(run, words, access.with_data, now_ns):
            if entry.has_data:
                yield entry, access.with_data
            elif showing([entry], words, access.without_data, now_ns):
                yield entry, access.without_data
