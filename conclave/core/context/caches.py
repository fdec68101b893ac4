"""Caches of committed records, so that requests need not read and decrypt them again.

Each cache derives from one area: the router and request plans from the mounts, compiled policies from the policies, token
records from the tokens, and the state of entities from the identities. Only the feed invalidates them: an entry that changes
a record drops the derived data before the entry's own response is sent.

They contain committed state only. A transaction that may see more (a proposed change of the same area, or its own) reads the
records itself; `usable` decides that.

Compiled policies, the most expensive ones, are also cached by their input (`AclInputs`), which any transaction may use. So a
change of one policy or one entity does not affect the permissions of others.

Other namespaces than the root use only that cache, their routers, and the barrier's cache of decoded records.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeVar, overload

from msgspec import Struct

from conclave.core.context.permissions import AclInputs, acl_inputs_of, acl_within, policies_of, rights_of
from conclave.core.identity.entities import NOBODY, EntityRights
from conclave.core.policy.acl import Acl
from conclave.core.routing.router import Router
from conclave.core.state.clock import rules_ahead_ns
from conclave.core.state.doorkeeper import RepeatCache
from conclave.core.state.router_cache import NamespaceRouterCache, RouterCache, new_router
from conclave.core.state.view import AREA_IDENTITY, AREA_MOUNTS, AREA_POLICIES, AREA_TOKENS, StateView, area_id
from conclave.core.tokens.store import REVOKED_PREFIXES, TokenRecord
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.state.overlay import Overlay

T = TypeVar("T")
P = TypeVar("P")

CACHED_TOKENS_MAX: Final = 10_000
CACHED_ACLS_MAX: Final = 1_000
CACHED_RULES_MAX: Final = 100_000
"""Limits of the cached policies and of their rules: about 25 MB."""
CACHED_RIGHTS_MAX: Final = 10_000
CACHED_PLANS_MAX: Final = 8_192
"""Limit of each cache; when it is exceeded, the cache is emptied."""

UNKNOWN: Final = object()
"""Marks a missing entry, as opposed to a cached None."""


class Caches:
    """The caches of one node; empty and unused while it is sealed."""

    def __init__(self) -> None:
        self.plans: RepeatCache[object, object] = RepeatCache(CACHED_PLANS_MAX)
        self._routes = RouterCache()
        self._namespace_routes = NamespaceRouterCache()
        self._acls: dict[tuple[tuple[str, ...], str], Acl] = {}
        self._compiled: dict[AclInputs, Acl] = {}
        self._compiled_rules = 0
        self._personal_acls: dict[tuple[tuple[str, ...], str], Acl] = {}  # for tokens with an entity
        self._rights: dict[str, EntityRights] = {}
        self._tokens: dict[str, object] = {}
        self._token_names: dict[bytes, str] = {}  # storage key -> name of a cached token
        self._overlay: Overlay | None = None
        self._barrier: Barrier | None = None
        self._area_ids: dict[str, bytes] = {}
        self._unsubscribe: list[Callable[[], None]] = []

    # -- following the feed --

    def attach(self, overlay: Overlay, barrier: Barrier) -> None:
        """Start to cache the records of this barrier, and follow the feed."""
        assert self._overlay is None, "detach() comes first"
        self.clear()
        self._overlay, self._barrier = overlay, barrier
        areas = (AREA_MOUNTS, AREA_POLICIES, AREA_TOKENS, AREA_IDENTITY)
        self._area_ids = {name: area_id(barrier, name) for name in areas}
        self._unsubscribe = [
            overlay.subscribe(self._area_ids[AREA_MOUNTS], self._mount_changed),
            overlay.subscribe(self._area_ids[AREA_POLICIES], self._policy_changed),
            overlay.subscribe(self._area_ids[AREA_TOKENS], self._token_changed),
            overlay.subscribe(self._area_ids[AREA_IDENTITY], self._identity_changed),
        ]

    def detach(self, overlay: Overlay) -> None:
        """Empty the caches, and stop following the feed."""
        assert self._overlay in (overlay, None), "a node has one overlay"
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        self._unsubscribe = []
        self._overlay = self._barrier = None
        self.clear()

    def clear(self) -> None:
        """Empty the caches after a snapshot has replaced the state."""
        self.plans.clear()
        self._routes = RouterCache()
        self._namespace_routes.clear()
        self._acls.clear()
        self._personal_acls.clear()
        self._compiled.clear()
        self._compiled_rules = 0
        self._rights.clear()
        self._tokens.clear()
        self._token_names.clear()

    def forget_unused(self) -> None:
        """Drop the entries that deleted tokens and namespaces would leave behind; called regularly."""
        self._namespace_routes.forget_unused()
        if self._barrier is not None:
            self._barrier.forget_paths()

    def _mount_changed(self, _index: int, key: bytes) -> None:
        self._routes.mount_changed(key)
        self.plans.clear()

    def _policy_changed(self, _index: int, _key: bytes) -> None:
        self._acls.clear()
        self._personal_acls.clear()

    def _identity_changed(self, _index: int, _key: bytes) -> None:
        self._personal_acls.clear()
        self._rights.clear()  # the record `generation` lies in the area itself and changes with every change

    def _token_changed(self, _index: int, key: bytes) -> None:
        name = self._token_names.pop(key, None)
        if name is not None:
            del self._tokens[name]

    # -- cached data --

    def usable(self, view: StateView, area: str) -> bool:
        """Whether a transaction sees exactly the committed records of an area of the root namespace."""
        if self._overlay is None or view.namespace.id:
            return False
        transaction = view.transaction
        return not (transaction.is_writable and transaction.may_see_uncommitted(self._area_ids[area]))

    def router(self, view: StateView) -> Router:
        """Return the router of the mounts as seen by this transaction."""
        if self._overlay is None:
            return new_router(view)
        if view.namespace.id:
            return self._namespace_routes.router(view, self._overlay)
        return self._routes.router(view)

    def rights(self, view: StateView, entity_id: str) -> EntityRights:
        """Return the current state of an entity, for its tokens."""
        if not entity_id:
            return NOBODY
        if not self.usable(view, AREA_IDENTITY):
            return rights_of(view, entity_id)
        found = self._rights.get(entity_id)
        if found is None:
            found = rights_of(view, entity_id)
            bounded_put(self._rights, entity_id, found, CACHED_RIGHTS_MAX)
        return found

    def policies(self, view: StateView, record: TokenRecord) -> tuple[str, ...]:
        """Return the effective policies of a token."""
        if not record.entity_id:
            return tuple(record.policies)
        return policies_of(record, self.rights_of_token(view, record))

    def rights_of_token(self, view: StateView, record: TokenRecord) -> EntityRights:
        """Return the current state of a token's entity, which is in the token's namespace."""
        if record.namespace_id != view.namespace.id:
            view = view.above(record.namespace_id)
        return self.rights(view, record.entity_id)

    def acl(self, view: StateView, record: TokenRecord) -> Acl:
        """Return the permissions of a token in the namespace of `view`."""
        if record.namespace_id != view.namespace.id:
            owner = view.above(record.namespace_id)
            return acl_within(self.acl(owner, record), owner.namespace, view.namespace)
        policies = self.policies(view, record)
        entity_id = record.entity_id
        if not self.usable(view, AREA_POLICIES) or (entity_id and not self.usable(view, AREA_IDENTITY)):
            return self._compile(acl_inputs_of(view, policies, entity_id), view)
        acls = self._personal_acls if entity_id else self._acls
        key = (policies, entity_id)
        found = acls.get(key)
        if found is None or _is_outdated(found, view):
            found = self._compile(acl_inputs_of(view, policies, entity_id), view)
            bounded_put(acls, key, found, CACHED_ACLS_MAX)
        return found

    def _compile(self, acl_inputs: AclInputs, view: StateView) -> Acl:
        """Return the permissions for this input, compiled only once."""
        found = self._compiled.get(acl_inputs)
        if found is not None and _is_outdated(found, view):
            self._compiled_rules -= self._compiled.pop(acl_inputs).size
            found = None
        if found is None:
            found = acl_inputs.compile(view)
            if len(self._compiled) >= CACHED_ACLS_MAX or self._compiled_rules + found.size > CACHED_RULES_MAX:
                self._compiled.clear()
                self._compiled_rules = 0
            self._compiled[acl_inputs] = found
            self._compiled_rules += found.size
        return found

    def tokens(self, view: StateView) -> "TokenRecords | Records":
        """Return the directory of tokens, with cached records where these are valid."""
        if not self.usable(view, AREA_TOKENS):
            return view.area(AREA_TOKENS)
        return TokenRecords(view, self._tokens, self.remember_token_record)

    def remember_token_record(self, name: str, key: bytes, record: object) -> None:
        """Cache a committed record until its storage key changes; None means that there is none."""
        if len(self._tokens) >= CACHED_TOKENS_MAX:
            self._tokens.clear()
            self._token_names.clear()
        self._tokens[name] = record
        self._token_names[key] = name


class TokenRecords:
    """The directory of tokens for `Tokens.lookup`, with cached reads. Writes go to the directory itself."""

    __slots__ = ("_remember", "_remembered", "_view")

    def __init__(
        self, view: StateView, remembered: Mapping[str, object], remember: Callable[[str, bytes, object], None]
    ) -> None:
        self._view = view
        self._remembered = remembered
        self._remember = remember

    @property
    def _records(self) -> Records:
        return self._view.area(AREA_TOKENS)

    @overload
    def get(self, path: str) -> bytes | None: ...
    @overload
    def get(self, path: str, as_type: type[T]) -> T | None: ...
    def get(self, path: str, as_type: type[T] | None = None) -> bytes | T | None:
        """Return a record, from the cache if possible."""
        return self._records.get(path) if as_type is None else self.recall(path, as_type)

    def recall(self, path: str, as_type: type[T]) -> T | None:
        """Return a record, from the cache if possible."""
        found = self._remembered.get(path, UNKNOWN)
        if found is UNKNOWN:
            found = self._records.get(path, as_type)
            if found is not None or path == REVOKED_PREFIXES:  # invalid tokens are not worth caching
                self._remember(path, self._records.directory.key_of(path), found)
        return found  # type: ignore[return-value]  # each name has records of one type

    def exists(self, path: str) -> bool:
        return self._records.exists(path)

    def put(self, path: str, value: bytes | Struct) -> None:
        self._records.put(path, value)

    def delete(self, path: str) -> bool:
        return self._records.delete(path)

    def list(self, path: str = "", *, after: str = "", limit: int | None = None) -> list[str]:
        """Return the sorted names in a directory."""
        return self._records.list(path, after=after, limit=limit)


def bounded_put(cache: dict[T, P], key: T, value: P, size_max: int) -> None:
    """Add an entry; a full cache is emptied first, which is cheaper than tracking the order of use."""
    if len(cache) >= size_max:
        cache.clear()
    cache[key] = value


def _is_outdated(acl: Acl, view: StateView) -> bool:
    """Tell whether permissions must be compiled again. Only those with an expiry need the stored offset."""
    return acl.is_outdated(view.now_ns, 0 if acl.ahead_ns is None else rules_ahead_ns(view))
