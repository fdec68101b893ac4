"""Revocation of tokens and leases with everything that depends on them, and the corresponding background steps.

Revoking a token writes a few records, however many children it has: all of them become invalid at once (see
`core/tokens/store.py`). Revoking all leases below a prefix writes one record. The leader deletes the remaining records
later, in background steps of limited size, with one log entry each. The state itself shows the work that is left:

    work                                    is marked by                           is done by
    a revoked token's leases and children   `ending/<name>` in `AREA_TOKENS`       `clear_step`
    the leases of a prefix or of logins     the record that `revoked_in` reads     `clear_step`
    storage, aliases and memberships        a `PendingDeletion`                    `empty_step`
    revocations in a sealed namespace       `postpone`, in `AREA_OVERDUE`          `overdue_step`

So to *clear* is to delete what a revocation has left behind. An *area* is a directory of the core's own records. Outside the
root namespace, the steps run only where `view.note_cleanup` was called. A lease is *pending* while its secret is being
created (`secret_leases.py`).
"""

from functools import partial
from typing import Final

from msgspec import Struct, structs

from conclave.core.grants.endings import end_entity
from conclave.core.identity.entities import Identities
from conclave.core.identity.member_index import MemberIndex
from conclave.core.leases import revoked_logins, secret_leases
from conclave.core.leases.disabled_mounts import disabled_mounts, forget_disabled, has_pending_jobs, keep_disabled
from conclave.core.leases.jobs import JobKind, Jobs
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of, postpone, walk_leases
from conclave.core.routing.mounts import CUBBYHOLE_PATH, Mount, MountTable
from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.mount_index import unindex_mount
from conclave.core.state.view import (
    AREA_IDENTITY,
    AREA_LEASES,
    AREA_MOUNTS,
    AREA_OVERDUE,
    AREA_PENDING_DELETIONS,
    AREA_TOKENS,
    StateView,
)
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.origins import EVERYBODY, Selector, note_ending
from conclave.core.tokens.store import RevokedPrefix, TokenRecord, Tokens, revoked_in, store_revoked
from conclave.sdk.errors import TooManyRequests

EXPIRED_MAX: Final = 16
"""Leases that one background step revokes: about 2 ms of work."""
CLEARED_MAX: Final = 32
"""Tokens that one background step deletes."""
DISABLED_MOUNTS_MAX: Final = 16
"""Disabled mounts that one background step examines."""
EMPTIED_MAX: Final = 512
"""Records of pending deletions that one background step deletes."""
REVOKED_AT_ONCE_MAX: Final = 32
"""Leases that a revocation by prefix deletes before its response; the others are already invalid, and deleted later."""
REVOKED_PREFIXES_MAX: Final = 64
"""Limit of revoked prefixes that wait for deletion; each lookup of a token is compared with all of them."""

MOVE_PAUSE_NS: Final = 10**9
"""Pause before the leases of a moved mount are deleted, so that a client that polls at once sees the move in progress."""

AREA_MOVED: Final = "moved-mounts"
"""Has the `_Origins` of mounts, by their ids."""

_CUBBYHOLE: Final = "cubbyhole-"


class PendingDeletion(Struct, array_like=True, frozen=True):
    """Data to delete in steps: a mount's whole storage, a part of it, an auth mount's aliases, or a group's members.

    New fields go last, with defaults.
    """

    mount_uuid: str
    path: str = ""
    alias_accessor: str = ""  # of a removed auth mount, whose aliases must be deleted
    group_id: str = ""  # of a deleted group, whose memberships must be deleted


class _Origins(Struct, array_like=True, frozen=True):
    """The earlier places of a moved mount that had leases: pairs of a namespace's id and a path."""

    places: list[tuple[str, str]] = []


# -- tokens and leases --


def register_token(view: StateView, record: TokenRecord, role: str = "") -> None:
    """Create the lease of a new token; a token without an expiry also has one, so that it can be revoked.

    `role` is that of a login.

    Raises:
        TooManyRequests: the lease-count quota is full. It also rejects batch tokens, which have no lease.
    """
    if record.is_batch:
        leases_of(view).quotas.check_capacity(record.path, role)
        return
    lease = lease_of_token(record, role)
    # `register` also enters the lease in the table of expiry, and counts it for quotas. `keep` stores only its record.
    if lease.expires_ns:
        leases_of(view).register(lease)
    elif lease.id:
        leases_of(view).keep(lease)


def lease_of_token(record: TokenRecord, role: str) -> LeaseRecord:
    """Return the lease of a service token; `role` is that of a login."""
    return LeaseRecord(
        id=record.lease_id,
        kind=LeaseKind.TOKEN,
        issued_ns=record.created_ns,
        expires_ns=record.expires_ns,
        token=record.name,
        is_renewable=record.is_renewable,
        renewed_ns=record.renewed_ns,
        ttl_seconds=record.ttl_seconds,
        role=role,
        imported_ns=record.imported_ns,
    )


def renew_token(view: StateView, record: TokenRecord, expires_ns: int, *, is_at_maximum: bool) -> TokenRecord:
    """Change the expiry of a token and its lease."""
    leases = leases_of(view)
    renewed = Tokens(view).renew(record, expires_ns, is_at_maximum=is_at_maximum)
    lease = leases.lookup(record.lease_id)
    if lease is not None:
        leases.renew(lease, renewed.expires_ns, renewed.renewed_ns)
    return renewed


def revoke_token(view: StateView, record: TokenRecord) -> None:
    """Revoke a token and its children."""
    _forget(view, record)
    Tokens(view).remove(record)
    _note_held(view, record)


def release_token(view: StateView, record: TokenRecord) -> None:
    """Revoke a token; its children become orphans."""
    _forget(view, record)
    # If it has children, its record stays until `clear_step` has made them orphans. It is marked `is_released`, and unusable.
    Tokens(view).release(record)
    _note_held(view, record)


def _note_held(view: StateView, record: TokenRecord) -> None:
    """Mark a revoked token for `clear_step`, if it holds leases of secrets. That step revokes them."""
    if secret_leases.holds_leases(view, record.name):
        view.area(AREA_TOKENS).put(f"ending/{record.name}", b"")
    # `Tokens.remove` may also have set the mark, for the token's children.
    if view.namespace.id and view.area(AREA_TOKENS).exists(f"ending/{record.name}"):
        view.note_cleanup()


def use_token(view: StateView, record: TokenRecord) -> TokenRecord:
    """Count one use of a token of any namespace, and return its new record."""
    # Despite its name, `above` returns the view of any namespace that is known to exist, including this one.
    owner = view.above(record.namespace_id)
    if record.num_uses == 1:  # The last use marks the token for `clear_step`.
        owner.note_cleanup()
    return Tokens(owner).use(record)


def note_cubbyhole(view: StateView, record: TokenRecord) -> None:
    """Note that a token of an ancestor namespace has a cubbyhole in this one.

    The cubbyhole is listed among the token's children, so that `_revoke_child` deletes it with the token.
    """
    name = qualified(_CUBBYHOLE + cubbyhole_of(record.accessor), view.namespace.id)
    view.above(record.namespace_id).area(AREA_TOKENS).put(f"child/{record.name}/{name}", b"")


def revoke_lease(view: StateView, lease: LeaseRecord) -> None:
    """Revoke a lease and its token or secret; secrets in external systems are revoked as soon as possible."""
    if lease.kind is LeaseKind.SECRET:
        secret_leases.revoke(view, lease)
        return
    record = view.area(AREA_TOKENS).get(lease.token, TokenRecord)
    if record is not None:
        revoke_token(view, record)
    leases_of(view).remove(lease.id)


def lookup_lease(view: StateView, lease_id: str) -> LeaseRecord | None:
    """Return the lease of a secret or of a valid token; None if there is none."""
    lease = leases_of(view).lookup(lease_id)
    if lease is None or lease.kind is LeaseKind.SECRET:  # these exist until the secret is revoked
        return lease
    token = view.area(AREA_TOKENS).get(lease.token, TokenRecord)
    return lease if token is not None and Tokens(view).is_valid(token) else None


def revoke_prefix(view: StateView, prefix: str) -> None:
    """Revoke all leases below a prefix: they become invalid at once; the first few are also deleted.

    Args:
        view: in a transaction that writes.
        prefix: with or without a trailing slash; may also be the id of a single lease.

    Raises:
        TooManyRequests: too many revoked prefixes wait for deletion.
    """
    lease = leases_of(view).lookup(prefix)
    if lease is not None:
        revoke_lease(view, lease)
    prefix = prefix.rstrip("/") + "/"
    if view.area(AREA_LEASES).directory.exists(prefix):
        _add_revoked_prefix(view, _revoked_now(view, prefix))
        _clear_prefix(view, REVOKED_AT_ONCE_MAX)


def revoke_logins(view: StateView, selector: Selector, name: str) -> None:
    """Revoke the tokens of a user or a role, like `revoke_prefix`; also batch tokens, and orphans made without sudo."""
    note_ending(view.area(AREA_TOKENS), selector, name, view.now_ns)
    if revoked_logins.walk_for(view, selector.prefix):
        revoked_logins.add_name(view, selector, name)
        _clear_logins(view, REVOKED_AT_ONCE_MAX)


def _revoke_all_logins(view: StateView, mount: Mount) -> None:
    """Revoke the tokens of an auth method that have no lease below its path: batch tokens, and orphans."""
    if mount.is_auth:
        revoke_logins(view, Selector(mount.path), EVERYBODY)


def forget_pending(view: StateView, prefix: str) -> int:
    """Drop the rollbacks of pending leases below a prefix, and the cleanups of disabled mounts there.

    A rollback removes the secret of a failed request. It runs twice, because the external system may create the secret late.
    Return the number of dropped rollbacks, except the ones that have succeeded and only wait for their second run.
    """
    disabled = disabled_mounts(view)
    for mount in disabled:
        if mount.path.startswith(prefix.rstrip("/") + "/"):
            Jobs(view).drop(mount.uuid, JobKind.TASK)
    mounts = [mount for mount in (*view.router.overlapping(prefix), *disabled) if mount.overlaps(prefix)]
    unfinished_count = 0
    for mount in mounts:
        for job in Jobs(view).drop(mount.uuid, JobKind.PENDING, prefix):
            waits_for_second_run = job.attempts == 0 and job.due_ns > view.now_ns
            if not waits_for_second_run:
                unfinished_count += 1
    return unfinished_count


def revoke_moved(view: StateView, mount: Mount) -> None:
    """Revoke all leases of a mount that has moved: they become invalid at once, and are deleted a little later.

    `mount` is its previous record. `is_clearing` returns True until then, even without any leases.

    Raises:
        TooManyRequests: too many revoked prefixes wait for deletion.
    """
    prefix = mount.path
    if not mount.is_auth and view.area(AREA_LEASES).directory.exists(prefix):
        places = {*_uncleared_origins(view, mount), (view.namespace.id, prefix)}
        view.root.area(AREA_MOVED).put(mount.uuid, _Origins(sorted(places)))
    _add_revoked_prefix(view, _revoked_now(view, prefix, clearing_ns=view.now_ns + MOVE_PAUSE_NS))
    _revoke_all_logins(view, mount)


def _uncleared_origins(view: StateView, mount: Mount) -> list[tuple[str, str]]:
    origins = view.root.area(AREA_MOVED).get(mount.uuid, _Origins) or _Origins()
    uncleared = []
    for namespace_id, path in origins.places:
        owner = view.of(namespace_id)
        if owner is not None and is_clearing(owner, path):
            uncleared.append((owner.namespace.id, path))
    return uncleared


def revoke_all(view: StateView) -> None:
    """Revoke all leases of a namespace; raises like `revoke_prefix`."""
    _add_revoked_prefix(view, _revoked_now(view, prefix=""))


def is_clearing(view: StateView, prefix: str) -> bool:
    """Return whether leases below exactly this prefix still wait for deletion."""
    return any(each.prefix == prefix for each in revoked_in(view).prefixes)


def next_clearing_ns(view: StateView) -> int | None:
    """Return when the next deletion of revoked leases is due; None if there is none."""
    revoked = revoked_in(view)
    if revoked.logins:
        return 0  # at once
    return min((each.clearing_ns for each in revoked.prefixes), default=None)


def _revoked_now(view: StateView, prefix: str, clearing_ns: int = 0) -> RevokedPrefix:
    # The walk has the directories whose leases are still to be deleted, each with a cursor; b"" is the start.
    return RevokedPrefix(prefix, time_ns=view.now_ns, walk=[(prefix, b"")], clearing_ns=clearing_ns)


def _add_revoked_prefix(view: StateView, added: RevokedPrefix) -> None:
    revoked = revoked_in(view)
    others = [each for each in revoked.prefixes if each.prefix != added.prefix]
    if len(others) >= REVOKED_PREFIXES_MAX:
        raise TooManyRequests("too many revocations by prefix are in progress; try again later")
    store_revoked(view, structs.replace(revoked, prefixes=[added, *others]))
    view.note_cleanup()


def _forget(view: StateView, record: TokenRecord) -> None:
    """Remove the data of a token other than its record."""
    leases_of(view).remove(record.lease_id)
    if record.accessor:
        _delete_cubbyhole_later(view, cubbyhole_of(record.accessor))


def _delete_cubbyhole_later(view: StateView, directory: str) -> None:
    mount = MountTable(view.area(AREA_MOUNTS)).at(CUBBYHOLE_PATH)
    if mount is not None:
        delete_later(view, mount.uuid, directory + "/")


def delete_later(view: StateView, mount_uuid: str, path: str = "") -> None:
    """Mark a mount's storage, or a directory in it, for deletion in the background; an empty one is not marked."""
    if path and not view.mount_storage(mount_uuid).directory.exists(path):
        return
    name = mount_uuid + "." + path.rstrip("/").replace("/", ".")
    view.area(AREA_PENDING_DELETIONS).put(name, PendingDeletion(mount_uuid, path))
    view.note_cleanup()
    if not path:
        unindex_mount(view, mount_uuid)
        view.root.area(AREA_MOVED).delete(mount_uuid)


def delete_aliases_later(view: StateView, mount_accessor: str) -> None:
    """Mark the aliases of a removed auth mount for deletion in the background."""
    view.area(AREA_PENDING_DELETIONS).put(mount_accessor, PendingDeletion("", alias_accessor=mount_accessor))
    view.note_cleanup()


def delete_members_later(view: StateView, group_id: str) -> None:
    """Mark the indexed memberships of a deleted group for deletion in the background, if it has any."""
    if MemberIndex(view.area(AREA_IDENTITY)).has_any(group_id):
        view.area(AREA_PENDING_DELETIONS).put(group_id, PendingDeletion("", group_id=group_id))
        view.note_cleanup()


def is_clearing_token(view: StateView, name: str) -> bool:
    """Return whether a revoked token still has data. Until it has none, no client can create a token with the same `id`."""
    storage = view.area(AREA_TOKENS)
    record = storage.get(name, TokenRecord)
    if record is None:
        return storage.get(f"ending/{name}") is not None
    # A record also outlasts its token, for example after the expiry or the revocation of an ancestor. An expiry counts only
    # if no correction of the clock can undo it.
    return Tokens(view).is_beyond_revival(record)


# -- background steps; each returns the amount of work done, 0 if there is none --
#
# `limit` is the maximum number of records per step. `skip` is the number of failed items to skip at the start: records that
# cannot be opened, or that are too large for one step.


def expire_due(view: StateView, limit: int = EXPIRED_MAX, skip: int = 0) -> int:
    """Revoke expired leases."""
    # All namespaces share the table of expiry, so each lease is revoked in the view of its own namespace.
    expired, looked_at = leases_of(view).due(view.now_ns, limit, skip)
    for lease in expired:
        owner = view.above(namespace_id_in(lease.id))
        if owner.is_sealed:
            leases_of(owner).unschedule(lease)
            postpone(owner, lease.id)
        else:
            revoke_lease(owner, lease)
    return looked_at


def overdue_step(view: StateView, limit: int) -> int:
    """Revoke the leases and tokens that expired or were revoked while their namespace was sealed."""
    overdue = view.area(AREA_OVERDUE)
    names, _ = overdue.directory.list_piece(limit=limit)
    for name in names:
        if (lease := leases_of(view).lookup((overdue.get(name) or b"").decode())) is not None:
            revoke_lease(view, lease)
        elif (token := view.area(AREA_TOKENS).get(name, TokenRecord)) is not None:
            revoke_token(view, token)
        overdue.delete(name)
    return len(names)


def clear_step(view: StateView, limit: int = CLEARED_MAX, skip: int = 0) -> int:
    """Delete the remaining data of a revoked token, or else leases below a revoked prefix, or of revoked logins."""
    names = Tokens(view).uncleared(skip + 1)
    if len(names) > skip:
        return clear_token(view, names[skip], limit)
    # The three kinds of work form one queue, so the rest of `skip` applies to the next kind.
    skipped_prefixes = skip - len(names)
    if looked_at := _clear_prefix(view, limit, skipped_prefixes):
        return looked_at
    skipped_logins = max(0, skipped_prefixes - len(revoked_in(view).prefixes))
    return _clear_logins(view, limit, skipped_logins)


def clear_token(view: StateView, name: str, limit: int = CLEARED_MAX) -> int:
    """Delete a revoked token's record, if it still exists, and some of its children."""
    revoked_count = secret_leases.revoke_held(view, name, limit)
    if revoked_count == limit:  # It may hold more leases, and those come first.
        return revoked_count
    tokens = Tokens(view)
    storage = view.area(AREA_TOKENS)
    record = storage.get(name, TokenRecord)
    # A revoked token has no record, unless it was released. So any other record is of a token that is used up or has expired.
    if record is not None and not record.is_released:
        revoke_token(view, record)
    children, has_more = tokens.children(name, limit)
    for child in children:
        _revoke_child(view, child, name, is_spared=record is not None and record.is_released)
    if not has_more:
        storage.delete(name)
        tokens.mark_cleared(name)
    return len(children) + 1  # The token itself counts, because 0 would mean that there was no work.


def _revoke_child(view: StateView, name: str, parent: str, *, is_spared: bool) -> None:
    view.area(AREA_TOKENS).delete(f"child/{parent}/{name}")
    owner = view.view_of_id(name)
    if owner is None:
        return
    if name.startswith(_CUBBYHOLE):
        # This child is no token: `note_cubbyhole` has written it, as `cubbyhole-<directory>.<namespace id>`.
        directory, _, _ = name.removeprefix(_CUBBYHOLE).partition(".")
        _delete_cubbyhole_later(owner, directory)
    elif owner.is_sealed:  # its record cannot be changed, so it cannot become an orphan
        postpone(owner, name)
    elif is_spared:
        Tokens(owner).make_orphan(name, parent)
    elif (child := owner.area(AREA_TOKENS).get(name, TokenRecord)) is not None:
        revoke_token(owner, child)


def _clear_prefix(view: StateView, limit: int, skip: int = 0) -> int:
    """Revoke some leases below a revoked prefix; remove the prefix at the end of its listing."""
    revoked = revoked_in(view)
    due = next((each for each in revoked.prefixes[skip:] if each.clearing_ns <= view.now_ns), None)
    if due is None:
        return 0
    others = [each for each in revoked.prefixes if each is not due]
    leases, walk, looked_at = walk_leases(view, due.walk, limit)
    for lease in leases:
        if lease.issued_ns <= due.time_ns:
            if due.is_forced and lease.kind is LeaseKind.SECRET:  # Only earlier releases store `is_forced`.
                secret_leases.forget(view, lease)
            else:
                revoke_lease(view, lease)
    remaining = [structs.replace(due, walk=walk), *others] if walk else others
    store_revoked(view, structs.replace(revoked, prefixes=remaining))
    return looked_at


def _clear_logins(view: StateView, limit: int, skip: int = 0) -> int:
    leases, looked_at = revoked_logins.next_leases(view, limit, skip)
    for lease in leases:
        revoke_lease(view, lease)
    return looked_at


def empty_step(view: StateView, limit: int = EMPTIED_MAX, skip: int = 0) -> int:
    """Delete some records of a pending deletion."""
    deletions_area = view.area(AREA_PENDING_DELETIONS)
    names, _ = deletions_area.directory.list_piece(limit=skip + 1)
    if len(names) <= skip:
        return 0
    name = names[skip]
    deletion = deletions_area.get(name, PendingDeletion)
    assert deletion is not None, "it was just listed"
    is_finished = _delete_piece(view, deletion, limit)
    if is_finished:
        deletions_area.delete(name)
    # The deleted records are not counted, so this reports a full step.
    return limit


def _delete_piece(view: StateView, deletion: PendingDeletion, limit: int) -> bool:
    """Delete some records, and return whether none is left."""
    # The deletion of a namespace removes its whole area of identities, so memberships and aliases need no work then.
    if deletion.group_id:
        index = MemberIndex(view.area(AREA_IDENTITY))
        return view.namespace.is_deleting or index.clear(deletion.group_id, min(limit, CLEARED_MAX))
    if deletion.alias_accessor:
        identities = Identities(view.area(AREA_IDENTITY), view.random, view.now_ns)
        if view.namespace.is_deleting:
            return True
        # `end_entity` is called for each entity that loses its last alias.
        examined_count = identities.mount_removed(
            deletion.alias_accessor, min(limit, CLEARED_MAX), partial(end_entity, view)
        )
        return examined_count == 0
    return view.mount_storage(deletion.mount_uuid).directory.walk_delete(deletion.path, limit=limit)


def revoke_mount(view: StateView, mount: Mount) -> None:
    """Revoke the leases of a removed mount, and delete its storage once nothing needs it."""
    # This comes first, because `_is_needed` looks for the leases that it leaves to the background steps.
    revoke_prefix(view, mount.path)
    _revoke_all_logins(view, mount)
    if _is_needed(view, mount):
        keep_disabled(view, mount)
    else:
        delete_later(view, mount.uuid)


def _is_needed(view: StateView, mount: Mount) -> bool:
    """Whether a removed mount still has leases to revoke, also from before a move."""
    return bool(is_clearing(view, mount.path) or _uncleared_origins(view, mount) or has_pending_jobs(view, mount))


def disabled_mounts_step(view: StateView, limit: int, skip: int = 0) -> int:
    """Delete the storage of disabled mounts without pending work in external systems; return their number."""
    count = 0
    for mount in disabled_mounts(view)[skip : skip + limit]:
        if not _is_needed(view, mount):
            forget_disabled(view, mount)
            delete_later(view, mount.uuid)
            count += 1
    return count
