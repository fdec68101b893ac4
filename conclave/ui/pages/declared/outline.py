"""Sorts the declarations of an engine into what its pages show. Pure.

The web interface generates pages for the paths that have none of their own. An engine only declares a flat list of routes.
So this module groups them by pattern into *endpoints*, each with a `Call` for its read, write, list or deletion. It then
sorts the endpoints into three kinds, which together are the engine's `Outline`:

* A collection is a LIST, with the pattern of its items: `roles` and `roles/{name}`.
* A setting is read and written at a path without placeholders: `config/urls`.
* Every other pattern is an operation, of the mount or of a collection's items: `tidy`, `creds/{name}`.

A pattern is *offered* if pages link to it. These are not offered, although their addresses have pages: unauthenticated paths,
those in `Engine.unlisted`, those whose last placeholder is optional, and *second spellings*, whose handlers all serve earlier
patterns, too.

A *hint* is what an engine says about a handler with the decorator `hints`. Without one, this module guesses from the pattern.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.sdk.collection import item_patterns
from conclave.sdk.engine import PLACEHOLDER, Declaration, Engine, Operation, compile_pattern
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.hints import Hints, hints_of
from conclave.ui.filters import label

# A write with one of these words in its pattern must be confirmed first.
_DESTRUCTIVE: Final = re.compile(
    r"\b(?:clear|delete|demote|destroy|disable|drop|erase|force|merge|prune|purge|remove|replace|reset|restore|revoke"
    r"|rotate|seal|step-down|tidy|trim|wipe)\b"
)
# A read with one of these words in its pattern probably creates or reveals a secret, so opening a page must not send it.
_PRODUCTIVE: Final = re.compile(r"\b(?:backup|creds?|credentials?|export|generate)\b")
_LAST_PLACEHOLDER: Final = re.compile(r"/\{[^/]+\}\Z")  # "/{source}" in "tools/random/{source}"
# The only operations that pages show, in the order of `Endpoint.calls`.
_ORDER: Final = (Operation.READ, Operation.UPDATE, Operation.LIST, Operation.DELETE)


class Call(NamedTuple):
    """One declared operation, with its hints."""

    declared: Declaration
    hints: Hints

    @property
    def fields(self) -> tuple[Field, ...]:
        return fields_of(self.declared.fields) if self.declared.fields else ()

    @property
    def loss(self) -> str:
        """What a person must confirm before it runs; empty if it destroys nothing."""
        # The hint is the sentence to confirm. "" says that nothing is lost, and None leaves it to the guess below.
        if self.hints.destroys is not None:
            return self.hints.destroys
        is_suspect = self.declared.writes and _DESTRUCTIVE.search(PLACEHOLDER.sub("", self.declared.pattern))
        return "This cannot be undone." if is_suspect or self.declared.operation is Operation.DELETE else ""


class Endpoint(Struct, frozen=True, eq=False):
    """The operations of one pattern."""

    pattern: str
    expression: re.Pattern[str]
    calls: dict[Operation, Call]

    @property
    def read(self) -> Call | None:
        return self.calls.get(Operation.READ)

    @property
    def update(self) -> Call | None:
        return self.calls.get(Operation.UPDATE)

    @property
    def first(self) -> Call:
        return next(iter(self.calls.values()))

    @property
    def placeholders(self) -> list[str]:
        return [name for name, _ in PLACEHOLDER.findall(self.pattern)]

    @property
    def fields(self) -> tuple[Field, ...]:
        """The fields of its write; none if it has no write."""
        return self.update.fields if self.update else ()

    @property
    def is_record(self) -> bool:
        """Whether a page may read it as a record: that has no side effect, and the record is not a secret as a whole."""
        if self.read is None:
            return False
        if self.read.hints.is_viewable is not None:
            return self.read.hints.is_viewable
        # A write without declared fields may take any data, as that of a secret does.
        is_free_form = self.update is not None and self.update.declared.fields is None
        if self.read.declared.writes or is_free_form:
            return False
        return not _PRODUCTIVE.search(PLACEHOLDER.sub("", self.pattern))

    @property
    def is_setting(self) -> bool:
        # A write with the hint `wipes` destroys so much that it must be confirmed by typing its path. It is no setting.
        is_written = self.update is not None and self.update.declared.writes and not self.update.hints.wipes
        return self.is_record and not self.placeholders and is_written

    @property
    def is_editable(self) -> bool:
        """Whether it is a record whose write changes it, and has a field that a form can show."""
        # The hint `edits` is False for a write that only creates, or that replaces a record with a new secret.
        if not self.is_record or self.update is None or not self.update.hints.edits:
            return False
        return any(not field.is_ignored and not field.is_hidden for field in self.fields)

    @property
    def handlers(self) -> set[str]:
        return {call.declared.handler_name for call in self.calls.values()}

    def title(self, within: str = "") -> str:
        """Return its name for people; `within` is a start of the pattern that goes without saying."""
        if self.first.hints.title:
            return self.first.hints.title
        for kind, call in self.calls.items():
            if kind is not Operation.DELETE and call.hints.title:
                return call.hints.title
        words = PLACEHOLDER.sub("", self.pattern.removeprefix(within)).strip("/").removeprefix("config/")
        if words == "config":
            words = "configuration"
        return label(words) or "Items"

    def path(self, values: Mapping[str, str]) -> str:
        """Return its path below the mount; a placeholder without a value stays, as "{name}"."""
        return PLACEHOLDER.sub(lambda found: values.get(found[1], f"{{{found[1]}}}"), self.pattern)


class Collection(Struct, frozen=True, eq=False):
    """A list, and the operations on its items.

    Attributes:
        listing: a LIST, or a read with the hint `lists`.
        item: the endpoint of one item, such as `roles/{name}`; None if the listed names have no paths.
        creator: the write that adds an item: the item's own, or one that chooses an id.
        operations: the other endpoints that work on an item, each with the placeholder that takes the item's name.
    """

    path: str
    title: str
    listing: Call
    item: Endpoint | None
    creator: Endpoint | None
    is_offered: bool
    operations: dict[Endpoint, str] = {}

    @property
    def noun(self) -> str:
        """The name of one item within a sentence: "password policy", "OIDC client"."""
        singular = _singular(self.title)
        starts_with_acronym = singular[:2].isupper()
        return singular if starts_with_acronym else singular[:1].lower() + singular[1:]

    @property
    def has_folders(self) -> bool:
        """Whether the names of its items may have slashes, as a placeholder like `{name...}` allows."""
        return self.item is not None and self.item.pattern.endswith("...}")

    @property
    def list_path(self) -> str:
        """The path of its page."""
        return f"{self.path}/" if self.path else ""

    def item_path(self, name: str) -> str:
        assert self.item is not None
        return self.item.path({self.item.placeholders[0]: name})


class EndpointMatch(NamedTuple):
    """The endpoint of a path, and the values of its placeholders."""

    endpoint: Endpoint
    arguments: dict[str, str]


class Outline(NamedTuple):
    """All that an engine has; `offered` are the patterns that pages link to."""

    endpoints: dict[str, Endpoint]
    collections: list[Collection]
    settings: list[Endpoint]
    operations: list[Endpoint]
    offered: frozenset[str]

    def collection_at(self, path: str) -> Collection | None:
        """Return the collection that has this path, or a folder at it."""
        for collection in self.collections:
            if collection.path == path.removesuffix("/"):
                return collection
        if path.endswith("/"):
            for collection in self.collections:
                if collection.has_folders and path.startswith(collection.list_path):
                    return collection
        return None

    def endpoint_at(self, path: str) -> EndpointMatch | None:
        """Return the first endpoint that matches a path."""
        for endpoint in self.endpoints.values():
            if match := endpoint.expression.fullmatch(path):
                return EndpointMatch(endpoint, match.groupdict())
        return None

    def owner_of(self, endpoint: Endpoint) -> Collection | None:
        """Return the collection whose item an endpoint is, or works on."""
        return next((each for each in self.collections if endpoint is each.item or endpoint in each.operations), None)


_outlines: Final[dict[type[Engine], Outline]] = {}


def outline_of(engine: type[Engine]) -> Outline:
    """Return the outline of an engine, which is derived once."""
    if engine not in _outlines:
        _outlines[engine] = _derived(engine)
    return _outlines[engine]


def _derived(engine: type[Engine]) -> Outline:
    endpoints = _endpoints(engine)
    offered = frozenset(_offered(endpoints, engine.unlisted))
    collections = list(_collections(engine, endpoints, offered))
    # The endpoints of a collection's list and of its items are neither settings nor operations.
    taken = {each for collection in collections for each in (endpoints.get(collection.path), collection.item)}
    settings = []
    operations = []
    for endpoint in (each for each in endpoints.values() if each not in taken):
        if endpoint.is_setting:
            settings.append(endpoint)
        elif endpoint.pattern in offered and not _lists_folders(endpoint, collections):
            found = _owner(endpoint, [each for each in collections if each.is_offered])
            if found is None:
                operations.append(endpoint)
            else:
                owner, placeholder = found
                owner.operations[endpoint] = placeholder
    return Outline(endpoints, collections, settings, operations, offered)


def _endpoints(engine: type[Engine]) -> dict[str, Endpoint]:
    """Group the declarations by pattern, in the order in which they match."""
    found: dict[str, dict[Operation, Call]] = {}
    for declared in engine.declarations():
        if declared.operation in _ORDER:
            call = Call(declared, hints_of(engine, declared))
            found.setdefault(declared.pattern.rstrip("/"), {}).setdefault(declared.operation, call)
    return {
        pattern: Endpoint(pattern, compile_pattern(pattern), {kind: calls[kind] for kind in _ORDER if kind in calls})
        for pattern, calls in found.items()
    }


def _offered(endpoints: Mapping[str, Endpoint], unlisted: tuple[str, ...]) -> Iterable[str]:
    """Yield the patterns that pages link to, so that no handler is offered twice.

    A pattern is left out if earlier ones have all its handlers. It is also left out if its last placeholder is optional:
    the same handlers serve the pattern without that segment.
    """
    seen: set[str] = set()
    for endpoint in endpoints.values():
        shorter = endpoints.get(_LAST_PLACEHOLDER.sub("", endpoint.pattern), endpoint)
        has_optional_placeholder = shorter is not endpoint and endpoint.handlers <= shorter.handlers
        if has_optional_placeholder:
            continue
        is_second_spelling = endpoint.handlers <= seen
        # An endpoint with a list never counts as public, even if it needs no token.
        is_public = not any(call.declared.authenticated or kind.is_listing for kind, call in endpoint.calls.items())
        # `unlisted` has the starts of the patterns that are for machines, or have pages elsewhere.
        if not (is_second_spelling or is_public or endpoint.pattern.startswith(unlisted)):
            yield endpoint.pattern
        seen |= endpoint.handlers


def _collections(
    engine: type[Engine], endpoints: Mapping[str, Endpoint], offered: frozenset[str]
) -> Iterable[Collection]:
    # The pattern of the items, by that of their list: {"roles": "roles/{name}"}.
    items = item_patterns(engine)
    for endpoint in endpoints.values():
        listing = _listing_call(endpoint)
        if listing is None or endpoint.pattern not in items:
            continue
        # `items` has a list with a placeholder only if it covers the whole mount, as `{path...}` does.
        path = "" if endpoint.placeholders else endpoint.pattern
        item_pattern = items[endpoint.pattern]  # It is empty if the items have no paths.
        item = endpoints.get(item_pattern) if item_pattern else None
        title = listing.hints.title
        if not title:
            title = _plural(label(path.removeprefix("config/")) or "Item")
        creator = _creator(path, item, endpoints)
        yield Collection(path, title, listing, item, creator, is_offered=endpoint.pattern in offered)


def _listing_call(endpoint: Endpoint) -> Call | None:
    if endpoint.read and endpoint.read.hints.lists:
        return endpoint.read
    return endpoint.calls.get(Operation.LIST)


def _creator(path: str, item: Endpoint | None, endpoints: Mapping[str, Endpoint]) -> Endpoint | None:
    """Return the write that adds an item: the item's own, or else one with the same fields at the list or its parent."""
    if item is None or not item.fields or item.update is None:
        return None
    # The hint `creates` is False if the item's write only changes existing items, as at `entity/id/{entity_id}`. The
    # creator is then sought at `entity/id`, and at `entity`.
    if item.update.hints.creates:
        return item
    above = (endpoints.get(each) for each in (path, path.rpartition("/")[0]))
    return next((each for each in above if each and each.fields == item.fields), None)


def _lists_folders(endpoint: Endpoint, collections: Iterable[Collection]) -> bool:
    """Tell whether an endpoint only lists the folders of a collection. The collection's own page shows those."""
    start = endpoint.pattern.partition("{")[0]
    is_list = set(endpoint.calls) == {Operation.LIST}
    return is_list and any(each.has_folders and each.list_path == start for each in collections)


def _owner(endpoint: Endpoint, collections: Iterable[Collection]) -> tuple[Collection, str] | None:
    """Return the collection whose items an operation works on, and the placeholder for their names.

    Two rules are tried in turn. A rule decides only if it leaves exactly one candidate.

    * By path: the operation is below the item, as `keys/{name}/rotate` is, or a hint names the collection.
    * By placeholder: the operation has the item's, as `creds/{name}` or `issue/{role}` for `roles/{name}`.
    """
    if not endpoint.placeholders:
        return None
    # With a hint, only the collection at that path is a candidate. Engines use the hint "" to name no collection.
    hinted_path = _hinted_owner(endpoint)
    by_path = []
    by_placeholder = []
    for each in collections:
        if each.item is None or hinted_path not in (None, each.path):
            continue
        is_below_item = endpoint.pattern.startswith(each.item.pattern.partition("{")[0] + "{")
        if is_below_item or hinted_path:
            by_path.append((each, endpoint.placeholders[0]))
        item_words = (each.item.placeholders[0], each.path.removesuffix("s"))  # "name" and "role" for `roles/{name}`
        by_placeholder += [(each, name) for name in endpoint.placeholders if name in item_words]
    for candidates in (by_path, by_placeholder):
        if len(candidates) == 1:
            return candidates[0]
    return None


def _hinted_owner(endpoint: Endpoint) -> str | None:
    """Return the path of the collection that a hint assigns an operation to; None without such a hint."""
    for call in endpoint.calls.values():
        if call.hints.belongs_to is not None:
            return call.hints.belongs_to
    return None


def _singular(title: str) -> str:
    if title.endswith("ies"):
        return title.removesuffix("ies") + "y"
    return title.removesuffix("es" if title.endswith("aliases") else "s")


def _plural(title: str) -> str:
    return title if title.endswith("s") else re.sub(r"(?<![aeou])y\Z", "ie", title) + "s"
