"""A path within a mount, and what all declared pages need there: permissions, breadcrumbs, reads and the command line.

*Declared* pages are built from an engine's declarations of its routes, for paths without a page of their own. `outline.py`
sorts these declarations, and defines the types used here:

* An `Endpoint` is one pattern, such as `roles/{name}`. A `Call` is one of its operations, with the engine's *hints* for the
  web interface (`sdk/hints.py`).
* A `Collection` is a list, such as `roles`, and its items. Usually a LIST returns it. With the hint `lists`, a read does.
* A *record* is the result of a read that a page may send by itself, because it has no side effect and is no secret.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from starlette.responses import Response

from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.sdk.engine import Operation, Works
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.system.routes.whole import PLACES
from conclave.ui.client import PAGE_NAMES, Listing, Permissions
from conclave.ui.context import PageContext
from conclave.ui.pages.declared.outline import Call, Collection, Endpoint, outline_of

METHODS: Final = {Operation.READ: "GET", Operation.UPDATE: "POST", Operation.LIST: "LIST", Operation.DELETE: "DELETE"}
_VERBS: Final = {Operation.READ: "read", Operation.UPDATE: "write", Operation.LIST: "list", Operation.DELETE: "delete"}


class Link(NamedTuple):
    text: str
    address: str  # empty if the token may not follow it
    note: str = ""


class Place:
    """The mount of a request. Paths are below it; `whole` puts the mount's path before one.

    The `allows` methods only know the paths of the latest `load_permissions`, which replaces the earlier ones.
    """

    def __init__(self, ctx: PageContext) -> None:
        engine = ctx.mount.engine
        if engine is None:
            raise NotFound("this node cannot load the mount's plugin or engine; its log has the reason")
        self.ctx = ctx
        self.mount = ctx.mount
        self.outline = outline_of(engine)
        self.path = ctx.path[len(self.mount.path) :]
        self.title = "Settings" if self.mount.path == SYSTEM_PATH else self.mount.path
        self._permissions = Permissions({})

    def whole(self, path: str) -> str:
        return self.mount.path + path

    def url(self, path: str, **query: str) -> str:
        return self.ctx.url(self.whole(path), **query)

    # -- permissions --

    async def load_permissions(self, paths: Iterable[str], collection: Collection | None = None) -> None:
        """Fetch the capabilities at some paths, and at a collection's list."""
        listed = [listed_path(collection)] if collection else []
        self._permissions = await self.ctx.api.permissions(map(self.whole, (*paths, *listed)))

    def allows(self, call: Call | None, path: str, *capabilities: str) -> bool:
        """Whether the token may send a call in this namespace; by default, a write may create or update."""
        if call is None or self._is_only_in_root(path, call.declared.operation):
            return False
        kind = call.declared.operation
        if not capabilities:
            capabilities = ("create", "update") if kind is Operation.UPDATE else (kind.value,)
        whole = self.whole(path)
        if not self._permissions.allows(whole, *capabilities):
            return False
        return not call.declared.sudo or self._permissions.allows(whole, "sudo")

    def allows_operation(self, call: Call, path: str) -> bool:
        """Like `allows`, for the path of an operation's page. Policies name a list with a trailing slash."""
        if call.declared.operation.is_listing:
            path += "/"
        return self.allows(call, path)

    def allows_list(self, collection: Collection, folder: str = "") -> bool:
        return self.allows(collection.listing, listed_path(collection, folder))

    def allows_item(self, collection: Collection, name: str) -> bool:
        """Whether the page of an item opens. One that is not read as a record needs only the list."""
        item = collection.item
        if item is None:
            return False
        return self.allows(item.read, collection.item_path(name)) if item.is_record else self.allows_list(collection)

    def operation_links(self, paths: Mapping[Endpoint, str], within: str = "") -> list[Link]:
        """Return the links to those operations that the token may run, at these paths."""
        links = []
        for endpoint, path in paths.items():
            allowed = [call for call in endpoint.calls.values() if self.allows_operation(call, path)]
            if allowed:
                links.append(Link(endpoint.title(within), self.url(path), allowed[0].declared.summary))
        return links

    # -- reads --

    async def listing(
        self, collection: Collection, folder: str = "", after: str = "", limit: int = PAGE_NAMES
    ) -> Listing:
        """Return one page of a collection."""
        path = self.whole(listed_path(collection, folder))
        if not collection.listing.hints.lists:
            listing = await self.ctx.api.listing(path, after, limit)
            shows_only_names = collection.listing.hints.is_viewable is False  # None means that there is no hint.
            return listing._replace(info={}) if shows_only_names else listing
        # A read returns the whole list, as the keys of the object that the hint names, such as "data.headers". `api.read`
        # returns the content of "data", so the first step is skipped. The page is then cut out here.
        found = await self.ctx.api.read(path)
        for key in collection.listing.hints.lists.split(".")[1:]:
            found = found.get(key) or {}
        info = {name.removesuffix("/"): each for name, each in found.items()}
        names = sorted(name for name in info if name > after)
        next_after = names[limit - 1] if len(names) > limit else ""  # empty on the last page
        return Listing(names[:limit], info, next_after)

    async def listed(self, collection: Collection, name: str) -> dict[str, Any] | None:
        """Return what a collection's list says about an item; None if it has no such item."""
        folder = ""
        base_name = name
        if not collection.listing.hints.lists:  # Only a LIST has folders.
            parent, slash, base_name = name.rpartition("/")
            folder = parent + slash
        found = await self.listing(collection, folder, after=_just_before(base_name))
        if base_name not in found.names:
            return None
        info = found.info.get(base_name)
        return info if isinstance(info, dict) else {}

    async def read(self, endpoint: Endpoint, path: str) -> dict[str, Any]:
        """Return a record."""
        assert endpoint.is_record, "a page must not send any other read"
        assert endpoint.read is not None
        # These are the boolean options without which the response would be incomplete.
        options = {field.name: "true" for field in endpoint.read.fields if field.is_requested}
        return await self.ctx.api.read(self.whole(path), **options)

    async def read_if_set(self, endpoint: Endpoint, path: str) -> dict[str, Any]:
        """Return a record; it is empty if there is none. Some engines report that as an invalid request."""
        try:
            return await self.read(endpoint, path)
        except InvalidRequest, NotFound:
            # A path that this namespace lacks must not look merely unset.
            if self._is_only_in_root(path, Operation.READ):
                raise
            return {}

    def _is_only_in_root(self, path: str, kind: Operation) -> bool:
        """Whether this namespace lacks an operation that the root namespace has."""
        return bool(self.ctx.namespace) and Works.IN_NAMESPACES not in PLACES.of(self.whole(path), kind)

    # -- parts of pages --

    def trail(self, collection: Collection | None = None, name: str = "") -> list[tuple[str, str]]:
        """Return the breadcrumbs: the mount, then a collection, then one of its items.

        Each is a text and an address. The address is empty if the token may not open that page.
        """
        trail = self.ctx.mount_trail() if self.ctx.tabs else [(self.title, self.url(""))]
        if collection and collection.path:
            trail.append((collection.title, self.url(collection.list_path) if self.allows_list(collection) else ""))
        if collection and name:
            trail.append((name, self.url(collection.item_path(name)) if self.allows_item(collection, name) else ""))
        return trail

    def command(self, call: Call, path: str) -> tuple[list[str], str, str]:
        """Return how to send a call without the web interface, for the macro `commands` in `templates/components.html`.

        The result has the arguments of `conclave`, and then the HTTP method and the API path for `curl`. A write or deletion
        with fields gets the command that explains these fields instead.
        """
        kind = call.declared.operation
        quoted = quote(self.whole(path))
        if call.fields and kind in (Operation.UPDATE, Operation.DELETE):
            return ["path-help", self.whole(path)], "GET", f"{quoted}?help=1"
        flags = ["-f"] if kind is Operation.UPDATE else []
        return [_VERBS[kind], *flags, self.whole(path)], METHODS[kind], quoted

    def render(self, template: str, /, **values: Any) -> Response:
        return self.ctx.render(f"declared/{template}.html", **values)


def listed_path(collection: Collection, folder: str = "") -> str:
    """Return the path at which a collection is listed, as policies name it."""
    return collection.path if collection.listing.hints.lists else collection.list_path + folder


def _just_before(name: str) -> str:
    """Return an `after` with which a list starts at this name."""
    stem = name[:-1]
    final_character = name[-1:]
    if not final_character or not final_character.isprintable():
        return stem
    # For "abc" this is "abb" and the highest code point, which sorts after the other names that start with "abb".
    return f"{stem}{chr(ord(final_character) - 1)}\U0010ffff"
