"""Expiry of leases while another cluster may have taken over from this one (`core/node/role_gate.py`).

Suppose that a primary is cut off, and its secondary is promoted and renews the lease of a database account. The lease still
expires on the old primary, which would drop an account that is in use. So an expired lease is *spared* if a secret in an
external system may depend on it: it leaves the expiry table, but is not revoked. Once this cluster knows that no other one
can have renewed its leases, `expire_spared` revokes it.

A spared token is invalid, but keeps its children and leases, so that a client can still revoke them. Those of its secrets
that are in no external system need not wait. A *walk* through the token's tree finds and revokes them. The walk is a stored
list of visits, and each visit plans the next ones:

    visit      of                     does
    LEASE      a secret's lease       revokes it, unless it may be in an external system
    LEASE      a token's lease        plans HELD for the token
    HELD       the leases of a token  plans LEASE for each, and then CHILDREN for the token
    CHILDREN   its children           plans HELD for each

The records are in two *areas*, directories of the state that all namespaces share:

    area            path                                 value
    spared-leases   <last part of a lease id>            that id
    spared-walk     due.<namespace id>/<visit>:<name>    the data of a planned visit; see `_Visit`
    spared-walk     row                                  where `expire_or_spare` starts; see `_ROW`

The public functions are steps that `core/background/scheduler.py` repeats. Each passes over the first `skip` items, which
have failed before, and handles at most `limit` further ones. It returns their number; 0 means that nothing is left.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Final

from conclave.core.leases.revocation import revoke_lease
from conclave.core.leases.secret_leases import holds_leases, last_part
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of, postpone
from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.view import AREA_HELD, AREA_TOKENS, StateView
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.sdk.records import Records

AREA_SPARED: Final = "spared-leases"
AREA_WALK: Final = "spared-walk"
_ROW: Final = "row"
"""A record that only release 0.3.0 wrote. That release left spared leases at the start of the expiry table, and stored here
the storage key from which the other leases follow."""


class _Visit(StrEnum):
    LEASE = "lease"  # The visit's name is the last part of the lease's id, and its data is the whole id.
    HELD = "held"  # The name is a token's, and the data is a cursor in the listing of that token's leases.
    CHILDREN = "children"  # The name is a token's, and the data is a cursor in the listing of its children.


def expire_or_spare(view: StateView, limit: int, skip: int, until_ns: float) -> int:
    """Revoke or spare expired leases. Spared ones count for no quota.

    Another cluster can only have renewed the leases that were issued up to `until_ns`, so later ones are revoked. The
    exception is a sealed namespace, whose expired leases are all spared.
    """
    # Without a `_ROW`, the search starts at the beginning of the expiry table.
    first_row = view.area(AREA_WALK).get(_ROW) or b""
    expired, looked_at = leases_of(view).due(view.now_ns, limit, skip, first_row)
    for lease in expired:
        owner = view.above(namespace_id_in(lease.id))  # the view of the lease's namespace
        is_spared = owner.is_sealed or (lease.issued_ns <= until_ns and _may_reach_outside(owner, lease))
        if is_spared:
            view.area(AREA_SPARED).put(last_part(lease.id), lease.id.encode())
            _plan_lease(view, lease.id)
            leases_of(owner).unschedule(lease)
        else:
            revoke_lease(owner, lease)
    return looked_at


def _may_reach_outside(view: StateView, lease: LeaseRecord) -> bool:
    """Tell whether revoking a lease may change an external system. That of a token may if it has leases or children."""
    if lease.kind is LeaseKind.TOKEN:
        return holds_leases(view, lease.token) or view.area(AREA_TOKENS).exists(f"child/{lease.token}/")
    mount = view.router.by_uuid.get(lease.mount_uuid)
    engine = None if mount is None else view.engine_of(mount)
    # If the mount is gone, or this node cannot use its engine, the effect is unknown. It then counts as external.
    return engine is None or (engine.calls_outside and not engine.only_reads_outside)


def expire_spared(view: StateView, limit: int, skip: int) -> int:
    """Revoke the spared leases."""
    spared = view.area(AREA_SPARED)
    names = _next_names(spared, "", limit, skip)
    for name in names:
        lease_id = (spared.get(name) or b"").decode()
        owner = view.view_of_id(lease_id)
        if owner is not None and owner.is_sealed:
            # This notes the lease, so that it is revoked once its namespace is unsealed.
            postpone(owner, lease_id)
        elif owner is not None:
            lease = leases_of(owner).lookup(lease_id)
            # The expiry is checked again: if a client chose the token's id, a new token may have the same id by now. An
            # `expires_ns` of 0 means never.
            if lease is not None and 0 < lease.expires_ns <= view.now_ns:
                revoke_lease(owner, lease)
        spared.delete(name)
    if names:
        view.area(AREA_WALK).delete(_ROW)
    return len(names)


def walk_step(view: StateView, limit: int, skip: int) -> int:
    """Revoke the secrets below spared leases that are in no external system. Sealed namespaces wait."""
    walk = view.area(AREA_WALK)
    for directory in _directories_of(walk, limit):
        owner = view.view_of_id(directory.rstrip("/"))  # None: the namespace is gone, so its visits are only deleted.
        if owner is not None and owner.is_sealed:
            continue
        names = _next_names(walk, directory, limit, skip)
        for name in names:
            data = walk.get(directory + name) or b""
            walk.delete(directory + name)
            if owner is not None:
                _visit(owner, name, data, limit)
        if names:
            return len(names)
    return 0


def _directories_of(walk: Records, limit: int) -> Iterator[str]:
    """Yield the directory of each namespace with planned visits; they are listed in pieces of `limit`."""
    names, cursor = walk.directory.list_piece(limit=limit)
    while names:
        yield from (name for name in reversed(names) if name != _ROW)
        if not cursor:
            return
        names, cursor = walk.directory.list_piece("", cursor, limit=limit)


def _next_names(area: Records, directory: str, limit: int, skip: int) -> list[str]:
    names, _ = area.directory.list_piece(directory, limit=skip + limit)
    return names[skip:]


def _visit(view: StateView, name: str, data: bytes, limit: int) -> None:
    visit, _, subject = name.partition(":")
    if visit == _Visit.LEASE:
        _visit_lease(view, lease_id=data.decode())
    else:
        _visit_token(view, _Visit(visit), token=subject, cursor=data, limit=limit)


def _visit_lease(view: StateView, lease_id: str) -> None:
    lease = leases_of(view).lookup(lease_id)
    if lease is None:
        return
    if lease.kind is LeaseKind.TOKEN:
        _plan(view, _Visit.HELD, lease.token)
    elif not _may_reach_outside(view, lease):
        revoke_lease(view, lease)


def _visit_token(view: StateView, visit: _Visit, token: str, cursor: bytes, limit: int) -> None:
    tokens = view.area(AREA_TOKENS)
    held = view.area(AREA_HELD)
    record = tokens.get(token, TokenRecord)
    # The walk leaves out a token that is valid, or that would be valid again after the correction of a jump of the clock.
    if record is None or not Tokens(view).is_beyond_revival(record):
        return
    if visit is _Visit.HELD:
        names, cursor = held.directory.list_piece(token, cursor, limit=limit)
        for name in names:
            _plan_lease(view, (held.get(f"{token}/{name}") or b"").decode())
    else:
        names, cursor = tokens.directory.list_piece(f"child/{token}", cursor, limit=limit)
        for name in names:
            _plan(view, _Visit.HELD, name)
    # The listing continues in a later visit. Once a token's leases are all listed, its children follow.
    if cursor:
        _plan(view, visit, token, cursor)
    elif visit is _Visit.HELD:
        _plan(view, _Visit.CHILDREN, token)


def _plan_lease(view: StateView, lease_id: str) -> None:
    _plan(view, _Visit.LEASE, last_part(lease_id), lease_id.encode())


def _plan(view: StateView, visit: _Visit, name: str, data: bytes = b"") -> None:
    # `name` ends in the id of its namespace, so `walk_step` finds each namespace's visits in a directory of their own:
    # "due" for the root namespace, and "due.<namespace id>" for the others.
    view.root.area(AREA_WALK).put(f"{qualified('due', namespace_id_in(name))}/{visit}:{name}", data)
