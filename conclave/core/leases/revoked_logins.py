"""Finds the tokens of deleted users and roles, which are already invalid, so that they and their leases can be deleted.

When a user or a role is deleted, `add_name` stores its name in a `RevokedLogins`, which makes its tokens invalid at once.
The name then *waits* there until the tokens are deleted.

No index leads from a user or a role to its tokens. So a *walk* visits the leases of the auth method in limited steps, and
then those below `auth/token/`, where the orphans of its users are. One walk serves all waiting names of a selector. A name
that arrives during a walk is *late*: the walk may have passed its tokens, so the name also waits for the next walk.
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
    # A *selector* says which auth method the name belongs to, and where its tokens have that name (`core/tokens/origins.py`).
    # `revoked.logins` is the queue of walks, with one entry for each selector.
    entry = next((each for each in revoked.logins if each.selector == selector), None)
    others = [each for each in revoked.logins if each is not entry]
    # The time spares later tokens, such as those of a new user with the same name.
    added = {selector.normalized(name): view.now_ns}
    if entry is None:
        entry = RevokedLogins(selector, times_ns=added, walk=walk_for(view, selector.prefix))
    elif len(entry.times_ns) < NAMES_MAX:
        entry = structs.replace(entry, times_ns=entry.times_ns | added, late_names=sorted({*entry.late_names, *added}))
    else:
        raise TooManyRequests("the tokens of too many deleted users or roles are being revoked; try again later")
    store_revoked(view, structs.replace(revoked, logins=[entry, *others]))
    # This lets the leader's background work examine the namespace, and so run the walk.
    view.note_cleanup()


def walk_for(view: StateView, prefix: str) -> Walk:
    """Return the walk through the tokens of an auth method, and then through the orphans; empty if there are none."""
    leases = view.area(AREA_LEASES).directory
    # A walk takes its directories from the end of the list, and the cursor b"" is the start of a directory. For a token
    # role, both directories are the same, so `dict.fromkeys` removes one.
    return [(each, b"") for each in dict.fromkeys((TOKEN_PATH, prefix)) if leases.exists(each)]


def next_leases(view: StateView, limit: int, skip: int = 0) -> tuple[list[LeaseRecord], int]:
    """Continue the first walk, and store its progress.

    Args:
        limit: the most names of leases and directories to examine.
        skip: the number of walks to pass over, because their steps have failed.

    Returns:
        the leases that the caller must revoke, and the number of names that were examined.
    """
    revoked = revoked_in(view)
    if len(revoked.logins) <= skip:
        return [], 0
    entry = revoked.logins[skip]
    leases, rest_of_walk, looked_at = walk_leases(view, entry.walk, limit)
    remaining = [each for each in revoked.logins if each is not entry]
    if rest_of_walk:
        remaining.insert(0, structs.replace(entry, walk=rest_of_walk))
    elif entry.late_names:  # The walk is over. A new one for the late names goes to the end of the queue.
        times_ns = {name: entry.times_ns[name] for name in entry.late_names}
        remaining.append(RevokedLogins(entry.selector, times_ns, walk_for(view, entry.selector.prefix)))
    store_revoked(view, structs.replace(revoked, logins=remaining))
    return [each for each in leases if _is_revoked(view, each, entry)], looked_at


def _is_revoked(view: StateView, lease: LeaseRecord, revoked: RevokedLogins) -> bool:
    # An *origin* is the login or token role that a token comes from. `has_ended` tells whether one origin has a waiting
    # name, and is not newer than its deletion. `cover` asks that for all origins of a token, also the inherited ones.
    # The lease is checked first: it has the role of a login even if the auth method leaves the role out of the metadata.
    if revoked.has_ended(Origin(lease.id, role=lease.role), lease.arrived_ns):
        return True
    token = view.area(AREA_TOKENS).get(lease.token, TokenRecord) if lease.token else None
    return token is not None and revoked.cover(token)


def origins_of(view: StateView, creator: TokenRecord) -> tuple[Origin, ...]:
    """Return the users and roles of a token and of its ancestors in its namespace, for an orphan that must end with them."""
    found: list[Origin] = []
    token: TokenRecord | None = creator
    # A released token was revoked without its children. They count as orphans, so the chain of ancestors ends there.
    while token is not None and not token.is_released:
        for origin in (*_own_origin(view, token), *token.origins):
            if origin not in found:
                found.append(origin)
        has_parent_here = token.parent and namespace_id_in(token.parent) == view.namespace.id
        token = view.area(AREA_TOKENS).recall(token.parent, TokenRecord) if has_parent_here else None
    return tuple(found)


def _own_origin(view: StateView, token: TokenRecord) -> list[Origin]:
    # The metadata of a token from `auth/token/` is chosen by its creator, and so names no user. Only its token role counts.
    if token.path.startswith(TOKEN_PATH):
        return [Origin(token.path, role=token.role)] if token.role else []
    lease = leases_of(view).lookup(token.lease_id)
    return [Origin(token.path, token.meta, lease.role if lease else "")]
