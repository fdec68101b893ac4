"""Finds the tokens of deleted users and roles, which are already invalid, so that they and their leases can be deleted.

No index leads from a user or a role to its tokens. So one walk goes through the leases of the auth method, and those of
created tokens, for all names that wait. A name that arrives during a walk also waits for the next one, because this one may
have passed its tokens.
"""

from typing import Final

from msgspec import structs

from conclave.core.leases.store import LeaseRecord, Walk, leases_of, walk_leases
from conclave.core.routing.mounts import TOKEN_PATH
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.view import AREA_LEASES, AREA_TOKENS, StateView
from conclave.core.tokens.origins import Origin, Selector
from conclave.core.tokens.store import RevokedLogins, TokenRecord, revoked_in, store_revoked
from conclave.sdk.errors import TooManyRequests

NAMES_MAX: Final = 4096
"""Limit of an auth method's names that wait, because each step stores all of them."""


def add_name(view: StateView, selector: Selector, name: str) -> None:
    """Make the earlier service tokens of a user or a role invalid.

    Raises:
        TooManyRequests: too many names wait.
    """
    revoked = revoked_in(view)
    entry = next((each for each in revoked.logins if each.selector == selector), None)
    others = [each for each in revoked.logins if each is not entry]
    added = {selector.normalized(name): view.now_ns}
    if entry is None:
        entry = RevokedLogins(selector, added, walk_for(view, selector.prefix))
    elif len(entry.times_ns) < NAMES_MAX:
        entry = structs.replace(entry, times_ns=entry.times_ns | added, late_names=sorted({*entry.late_names, *added}))
    else:
        raise TooManyRequests("the tokens of too many deleted users or roles are being revoked; try again later")
    store_revoked(view, structs.replace(revoked, logins=[entry, *others]))
    view.note_cleanup()


def walk_for(view: StateView, prefix: str) -> Walk:
    """Return the walk through the tokens of an auth method, and then through the orphans; empty if there are none."""
    leases = view.area(AREA_LEASES).directory
    return [(each, b"") for each in dict.fromkeys((TOKEN_PATH, prefix)) if leases.exists(each)]


def next_leases(view: StateView, limit: int, skip: int = 0) -> tuple[list[LeaseRecord], int]:
    """Go on with a walk. Return the leases that the caller must revoke, and the number of those that were examined."""
    revoked = revoked_in(view)
    if len(revoked.logins) <= skip:
        return [], 0
    first = revoked.logins[skip]
    leases, walk, looked_at = walk_leases(view, first.walk, limit)
    remaining = [each for each in revoked.logins if each is not first]
    if walk:
        remaining.insert(0, structs.replace(first, walk=walk))
    elif first.late_names:
        times_ns = {name: first.times_ns[name] for name in first.late_names}
        remaining.append(RevokedLogins(first.selector, times_ns, walk_for(view, first.selector.prefix)))
    store_revoked(view, structs.replace(revoked, logins=remaining))
    return [each for each in leases if _is_revoked(view, each, first)], looked_at


def _is_revoked(view: StateView, lease: LeaseRecord, revoked: RevokedLogins) -> bool:
    """The lease knows the role of a login, even if the method leaves that out of the token's metadata."""
    if revoked.has_ended(Origin(lease.id, role=lease.role), lease.arrived_ns):
        return True
    token = view.area(AREA_TOKENS).get(lease.token, TokenRecord) if lease.token else None
    return token is not None and revoked.cover(token)


def origins_of(view: StateView, creator: TokenRecord) -> tuple[Origin, ...]:
    """Return the users and roles of a token and of its ancestors in its namespace, for an orphan that must end with them."""
    found: list[Origin] = []
    token: TokenRecord | None = creator
    while token is not None and not token.is_released:
        for origin in (*_own_origin(view, token), *token.origins):
            if origin not in found:
                found.append(origin)
        has_parent_here = token.parent and namespace_id_in(token.parent) == view.namespace.id
        token = view.area(AREA_TOKENS).recall(token.parent, TokenRecord) if has_parent_here else None
    return tuple(found)


def _own_origin(view: StateView, token: TokenRecord) -> list[Origin]:
    if token.path.startswith(TOKEN_PATH):  # Its creator has chosen its metadata.
        return [Origin(token.path, role=token.role)] if token.role else []
    lease = leases_of(view).lookup(token.lease_id)
    return [Origin(token.path, token.meta, lease.role if lease else "")]
