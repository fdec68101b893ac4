"""Finds the namespace of a request, and rejects requests that a namespace cannot serve.

A client names the namespace in a header, in the leading segments of the path, or in both: the header "team/" and the path
"app/kv/a" mean "kv/a" in the namespace "team/app/". Two kinds of requests then *move* to another namespace:

* Operations of a token on itself run in the token's namespace.
* Operations on a token or a lease from a namespace further down run there, and need permission there.

Tokens, accessors and lease ids end in the id of their namespace. The root namespace has the empty id, and no such suffix.
`check_open` rejects a namespace if it or an ancestor is locked, sealed or being deleted. Each route of `sys/` declares with
`Works` flags where it is served, and `Places` looks these flags up.
"""

import re
from collections.abc import Iterator
from typing import Final

from msgspec import structs

from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.core.routing.namespaces import NAME_CHARACTERS_MAX, ROOT_NAMESPACE, Namespace, namespace_id_in
from conclave.core.routing.places import Places
from conclave.core.state.derived import Derived
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.core.state.view import StateView
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation, Request, Works
from conclave.sdk.errors import InvalidRequest, NotFound, Sealed, Unavailable

NOT_FOUND: Final = "namespace not found"
UNAVAILABLE: Final = "operation unavailable in namespaces"
NAMESPACE_LOCKED: Final = "API access to this namespace has been locked by an administrator"
ONLY_IN_ROOT: Final = "operation only available in root namespace"
UNWRAPPING_PATHS: Final = frozenset({"sys/wrapping/rewrap", "sys/wrapping/unwrap"})

_OWN_PATHS: Final = UNWRAPPING_PATHS | {f"auth/token/{verb}-self" for verb in ("lookup", "renew", "revoke")}
"""The operations of a token on itself."""
# The operations on another token or on a lease, each with the field that names that object.
_OBJECT_FIELDS: Final = {
    **{f"auth/token/{verb}": "token" for verb in ("lookup", "renew", "revoke", "revoke-orphan")},
    **{f"auth/token/{verb}-accessor": "accessor" for verb in ("lookup", "renew", "revoke")},
    **{f"sys/leases/{verb}": "lease_id" for verb in ("lookup", "renew", "revoke")},
    **{f"sys/{verb}": "lease_id" for verb in ("renew", "revoke")},
}
_LEASE_PREFIXES: Final = ("sys/leases/renew/", "sys/leases/revoke/", "sys/renew/", "sys/revoke/")
"""The operations that have the lease id in the rest of their path."""
_OBJECT_BYTES_MAX: Final = 32_768  # twice the longest token
_SUFFIX: Final = re.compile(rb"\.[A-Za-z0-9]{6}\b")
"""The id of a namespace at the end of a token, accessor or lease id. A body without one need not be parsed."""
_PROFILES: Final = "sys/pprof/"
"""OpenBao rejects a namespace header here, too. This server has no such route, which could declare `REJECTING_HEADER`."""


def may_move(path: str) -> bool:
    """Whether a token or a lease can decide the namespace of requests to a path."""
    return path in _OWN_PATHS or path in _OBJECT_FIELDS or path.startswith(_LEASE_PREFIXES)


def locate(request: Request, root: StateView, places: Places) -> tuple[Request, StateView]:
    """Return the request with its path within its namespace, and the records of that namespace.

    Raises:
        NotFound: the namespace in the header does not exist.
        RequestError: the request would leave a namespace that is not open; see `check_open`.
    """
    header = request.namespace
    path = request.path
    # Move leading segments from the path to the header while they name namespaces: "team/kv/a" becomes "kv/a" in "team/". The
    # result is cached for each segment, not for each path.
    while True:
        segment = path[: path.find("/") + 1]
        key = header, segment
        namespace, rest = _SELECTED.get(root, key) if len(segment) <= NAME_CHARACTERS_MAX else _select(root, key)
        if rest or not segment:  # The segment names no namespace, or the path has no further slash.
            break
        header = namespace.path
        path = path[len(segment) :]
    # `target` is the namespace to which the request may move; None if it stays.
    wanted_id = target_id(request, path) if may_move(path) else namespace.id
    target = None if wanted_id == namespace.id else root.namespaces.get(wanted_id)
    if (
        target is not None
        and target.is_deleting
        and Works.IN_DELETED_NAMESPACES not in places.of(path, request.operation)
    ):
        target = None  # Its tokens are revoked. Its leases may remain, so only the routes for those move there.
    # An operation of a token on itself moves to any namespace. All others move only downwards.
    if target is not None and (path in _OWN_PATHS or target.is_within(namespace.id)):
        if not target.is_within(namespace.id):  # Later checks cover only the target and its ancestors.
            check_open(root.within(namespace))
        namespace = target
    return structs.replace(request, path=path, namespace=namespace.path), root.within(namespace)


def _select(root: StateView, key: tuple[str, str]) -> tuple[Namespace, str]:
    """Follow a header, and then one segment of a path.

    Return the namespace that is reached, and the rest: "" if the segment names a namespace, and otherwise the segment.
    """
    header, segment = key
    table = root.namespaces
    namespace, unknown = table.descend(ROOT_NAMESPACE, header)
    if unknown:
        raise NotFound(NOT_FOUND)
    return table.descend(namespace, segment)


_SELECTED: Final = Derived(_select, (), lambda found: len(found[0].path) + len(found[1]))
"""The cached results of `_select`. The lambda estimates the size of one."""


def target_id(request: Request, path: str) -> str:
    """Return the namespace id of the token or lease that a request is about; `path` is one that `may_move`.

    The result is "" for the root namespace, and also if the request names no such object.
    """
    if path in _OWN_PATHS:
        return namespace_id_in(clean_value(request.token))
    field = _OBJECT_FIELDS.get(path)
    if field is None:
        return namespace_id_in(path)
    if len(request.body) > _OBJECT_BYTES_MAX or not (request.query or _SUFFIX.search(request.body)):
        return ""
    try:
        text = request.parameters().get(field)
    except InvalidRequest:  # the handler rejects it, after the check of the token
        return ""
    return namespace_id_in(clean_value(text)) if isinstance(text, str) else ""


def check_serves(view: StateView, request: Request, places: Places) -> None:
    """Check that a namespace serves a request.

    Raises:
        InvalidRequest: only the root namespace has this path.
        RequestError: as for `check_open`, unless the route works nevertheless.
    """
    if not (view.namespace.id and request.path.startswith(SYSTEM_PATH)):
        check_open(view)
        return
    works = places.of(request.path, request.operation)
    # Unlike the other flags here, this one is looked up by the path alone, whatever the operation is.
    despite_lock = request.path.rstrip("/") in places.paths(Works.IN_LOCKED_NAMESPACES)
    check_open(
        view,
        despite_deletion=Works.IN_DELETED_NAMESPACES in works,
        despite_lock=despite_lock,
        despite_seal=Works.IN_SEALED_NAMESPACES in works,
    )
    if Works.IN_NAMESPACES not in works:
        raise InvalidRequest(ONLY_IN_ROOT)


def check_open(
    view: StateView, *, despite_deletion: bool = False, despite_lock: bool = False, despite_seal: bool = False
) -> None:
    """Check that a namespace serves requests.

    Raises:
        NotFound: it is being deleted.
        Unavailable: it or an ancestor is locked.
        Sealed: it or an ancestor is sealed.
    """
    namespace = view.namespace
    if not namespace.id:
        return
    # `lineage` is the namespace with its ancestors, except the root. A child of the root needs no such lookup.
    for each in view.namespaces.lineage(namespace) if len(namespace.ancestors) > 1 else (namespace,):
        # An *abandoned* namespace is being deleted without its key. It serves nothing, even with `despite_deletion`.
        if each.is_abandoned or (each.is_deleting and not despite_deletion):
            raise NotFound(NOT_FOUND)
        # `despite_lock` passes only the namespace's own lock, not that of an ancestor.
        if each.lock and not (each is namespace and despite_lock):
            raise Unavailable(f'{NAMESPACE_LOCKED} - "{each.path}" must be unlocked to gain access.')
    if view.is_sealed and not despite_seal:
        raise Sealed(NAMESPACE_SEALED)


def open_namespaces(view: StateView) -> Iterator[StateView]:
    """Yield the records of a namespace and of all below it, except those that are sealed or being deleted."""
    yield view
    for namespace in view.namespaces.descendants(view.namespace):
        below = view.within(namespace)
        if not (below.is_sealed or namespace.is_deleting):
            yield below


def selected(header: str, path: str, operation: Operation, places: Places) -> str:
    """Return the namespace that a header selects for a path ("team/app/"); empty for the root namespace.

    Raises:
        InvalidRequest: the header names a namespace, but the path is about the nodes, which belong to none.
    """
    name = clean_value(header).strip("/")
    if name in ("", ROOT_NAMESPACE.shown_id):
        return ""
    if path.startswith(SYSTEM_PATH):
        if path in places.paths(Works.IGNORING_HEADER):
            return ""
        if Works.REJECTING_HEADER in places.of(path, operation) or f"{path}/".startswith(_PROFILES):
            raise InvalidRequest(UNAVAILABLE)
    return name + "/"


def descend(view: StateView, path: str) -> tuple[StateView, str]:
    """Return the namespace of a path in a request's fields, and the path within it; raises like `check_open`."""
    namespace, rest = view.namespaces.descend(view.namespace, path)
    found = view.within(namespace)
    check_open(found)
    return found, rest
