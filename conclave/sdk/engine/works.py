"""The flags with which a route of `sys/` declares where and when it is served.

Most routes work only in the root namespace of a healthy cluster. Others must also work in namespaces, on a DR secondary, or
while an operator repairs a node. `core/routing/places.py` looks the flags up for a request, and `fault_of` rejects a
declaration whose flags do not fit together.
"""

from enum import Flag, auto
from typing import Final


class Works(Flag):
    """The values of `@operation(works=…)`; combine them with `|`. Routes of other mounts have none."""

    IN_ROOT = 0
    """The default: only in the root namespace, on a healthy node that is no secondary."""
    IN_NAMESPACES = auto()
    """In every namespace. The handler must show and change nothing outside the request's namespace and those below it."""
    ON_SECONDARY = auto()
    """On a DR secondary, also with an operation token. It may change only local records."""
    ON_UNCHECKED_STATE = auto()
    """While the node's state is being checked, or is corrupt. For routes that show or repair a cluster."""
    UNDER_OVERLOAD = auto()
    """Ahead of other requests, and never rejected for overload. It must be cheap."""
    WITH_FAILED_AUDIT = auto()
    """Unrecorded while all audit devices fail. It must touch no secret."""

    # Few routes need the following.
    IN_LOCKED_NAMESPACES = auto()
    """In a namespace that is locked, unless an ancestor is locked, too."""
    IN_DELETED_NAMESPACES = auto()
    """In a namespace that is being deleted, for the routes about the leases that delay the deletion."""
    IN_SEALED_NAMESPACES = auto()
    """In a sealed namespace, with a token from a namespace above. A client fetches new key shares there if the response of a
    rekeying was lost."""
    BY_REDIRECT = auto()
    """A local operation that means the same on every node, so that a node without a quorum may redirect it."""
    WITHOUT_AUDIT = auto()
    """Without audit records, because monitors poll it."""
    WITHOUT_CHECKPOINT = auto()
    """Its audit records cause no checkpoint of the audit log's hash chain, because the route verifies that chain."""
    OPEN_FOR_REKEY = auto()
    """Without a token, if the configuration allows that for rekeying."""
    OPEN_FOR_ROOT = auto()
    """Without a token, if the configuration allows that for generating a root token."""
    OPEN_ON_SECONDARY = auto()
    """Without a token on a secondary, where nobody can log in, unless the listener closes it."""
    IGNORING_HEADER = auto()
    """The request's namespace header is ignored, because commands such as `status` read the route from any namespace."""
    REJECTING_HEADER = auto()
    """A header that names a namespace is rejected at once, in OpenBao's words for paths about nodes."""


BY_PATH: Final = (
    Works.UNDER_OVERLOAD
    | Works.IN_LOCKED_NAMESPACES
    | Works.WITHOUT_AUDIT
    | Works.OPEN_FOR_REKEY
    | Works.OPEN_FOR_ROOT
    | Works.OPEN_ON_SECONDARY
    | Works.IGNORING_HEADER
)
"""These flags are looked up by the path alone. So such a path has no placeholders, and all its operations must agree."""
# Each key is valid only together with its value.
_NEEDS: Final = {
    Works.IN_LOCKED_NAMESPACES: Works.IN_NAMESPACES,
    Works.IN_DELETED_NAMESPACES: Works.IN_NAMESPACES,
    Works.IN_SEALED_NAMESPACES: Works.IN_NAMESPACES,
    Works.OPEN_ON_SECONDARY: Works.ON_SECONDARY,
}
_FOR_NAMESPACES: Final = (
    Works.IN_NAMESPACES
    | Works.IN_LOCKED_NAMESPACES
    | Works.IN_DELETED_NAMESPACES
    | Works.IN_SEALED_NAMESPACES
    | Works.BY_REDIRECT
)
"""The only flags that a route with `IN_NAMESPACES` may have.

All others are about a node or the cluster, which only the root namespace manages.
"""


def fault_of(works: Works, pattern: str, *, is_local: bool, authenticated: bool) -> str:
    """Return why an operation cannot work where it declares; empty if it can."""
    if works & BY_PATH and "{" in pattern:
        return f"a path with placeholders cannot have {works & BY_PATH}"
    if Works.IN_NAMESPACES in works and works not in _FOR_NAMESPACES:  # For flags, `in` tests for a subset.
        return f"a route of namespaces cannot have {works & ~_FOR_NAMESPACES}"
    if Works.BY_REDIRECT in works and not is_local:
        return f"{Works.BY_REDIRECT} needs is_local=True"
    if Works.WITHOUT_AUDIT in works and authenticated:
        return f"{Works.WITHOUT_AUDIT} needs authenticated=False"
    for flag, needed in _NEEDS.items():
        if flag in works and needed not in works:
            return f"{flag} needs {needed}"
    return ""
