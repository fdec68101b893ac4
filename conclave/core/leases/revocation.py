"""Revocation of tokens and leases with everything that depends on them, and the corresponding background steps.

Revoking a token writes a few records, however many children it has: all of them become invalid at once (see
`core/tokens/store.py`). `clear_step` and `empty_step` delete the remaining records in limited steps, with an entry
each; the state itself shows the remaining time. Revoking all leases below a prefix writes one record.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.identity.entities import Identities
from conclave.core.identity.member_index import MemberIndex
from conclave.core.leases import secret_leases
from conclave.core.leases.disabled_mounts import close, closed, closing_mounts, has_to_undo
from conclave.core.leases.jobs import ErrandKind, Errands
from conclave.core.leases.store import LeaseKind, LeaseRecord, leases_of, postpone
from conclave.core.routing.mounts import CUBBYHOLE_PATH, Mount, MountTable
from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.mount_index import forget_home
from conclave.core.state.view import (
    AREA_DOOMED,
    AREA_IDENTITY,
    AREA_LEASES,
    AREA_MOUNTS,
    AREA_OVERDUE,
    AREA_TOKENS,
    Services,
)
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.store import (
    ENDED_PREFIXES,
    BarrierSealer,
    EndedPrefix,
    EndedPrefixes,
    TokenRecord,
    Tokens,
    is_good,
)
from conclave.sdk.errors import TooManyRequests

EXPIRED_MAX: Final = 16
"""Leases that one background step ends: about 2 ms of work."""
CLEARED_MAX: Final = 32
"""Tokens that one background step deletes."""
CLOSED_MAX: Final = 16
"""Disabled mounts that one background step examines."""
EMPTIED_MAX: Final = 512
"""Records of doomed directories that one background step deletes."""
REVOKED_AT_ONCE_MAX: Final = 32
"""Leases that a revocation by prefix deletes before its answer; the others are already invalid, and deleted later."""
ENDED_PREFIXES_MAX: Final = 64
"""Limit of revoked prefixes that wait for deletion; each lookup of a token is compared with all of them."""

MOVE_PAUSE_NS: Final = 10**9
"""Pause before the leases of a moved mount are deleted, so that a client that asks at once sees the move in progress."""

AREA_MOVED: Final = "moved-mounts"
"""Has the `_Origins` of mounts, by their ids."""

_CUBBYHOLE: Final = "cubbyhole-"


class Doomed(Struct, array_like=True, frozen=True):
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


def tokens_of(services: Services) -> Tokens:
    """Return the tokens of the vault, within this transaction."""
    return Tokens(services.random, BarrierSealer(services.barrier))


# -- tokens and leases --


def register_token(services: Services, record: TokenRecord, role: str = "") -> None:
    """Create the lease of a new token; a token without an expiry also has one, so that it can be revoked.

    `role` is that of a login.

    Raises:
        TooManyRequests: the lease-count quota is full. It also refuses batch tokens, which have no lease.
    """
    if record.is_batch:
        leases_of(services).quotas.check_room(record.path, role)
    lease_id = record.lease_id
    if not lease_id:
        return
    lease = LeaseRecord(
        id=lease_id,
        kind=LeaseKind.TOKEN,
        issued_ns=record.created_ns,
        expires_ns=record.expires_ns,
        token=record.name,
        is_renewable=record.is_renewable,
        ttl_seconds=record.ttl_seconds,
        role=role,
    )
    if lease.expires_ns:
        leases_of(services).register(lease)
    else:
        leases_of(services).keep(lease)


def renew_token(services: Services, record: TokenRecord, expires_ns: int) -> TokenRecord:
    """Change the expiry of a token and its lease."""
    leases = leases_of(services)
    lease = leases.lookup(record.lease_id)
    if lease is not None:
        leases.renew(lease, expires_ns, services.now_ns)
    return tokens_of(services).renew(services.area(AREA_TOKENS), record, expires_ns, services.now_ns)


def revoke_token(services: Services, record: TokenRecord) -> None:
    """Revoke a token and its children."""
    _forget(services, record)
    tokens_of(services).remove(services.area(AREA_TOKENS), record)
    _note_held(services, record)


def release_token(services: Services, record: TokenRecord) -> None:
    """Revoke a token; its children become orphans."""
    _forget(services, record)
    tokens_of(services).release(services.area(AREA_TOKENS), record)
    _note_held(services, record)


def _note_held(services: Services, record: TokenRecord) -> None:
    """Revoke the leases of secrets that belong to a token."""
    if secret_leases.holds_leases(services, record.name):
        services.area(AREA_TOKENS).put(f"ending/{record.name}", b"")
    if services.namespace.id and services.area(AREA_TOKENS).exists(f"ending/{record.name}"):
        services.note_chores()


def use_token(services: Services, record: TokenRecord) -> TokenRecord:
    """Count one use of a token of any namespace, and return its new record."""
    home = services.above(record.namespace_id)
    if record.num_uses == 1:
        home.note_chores()
    return tokens_of(home).use(home.area(AREA_TOKENS), record)


def note_cubbyhole(services: Services, record: TokenRecord) -> None:
    """List the cubbyhole of a token from above among that token's children, so that it is deleted with the token."""
    name = qualified(_CUBBYHOLE + cubbyhole_of(record.accessor), services.namespace.id)
    services.above(record.namespace_id).area(AREA_TOKENS).put(f"child/{record.name}/{name}", b"")


def revoke_lease(services: Services, lease: LeaseRecord) -> None:
    """Revoke a lease and its token or secret; secrets in other systems are revoked as soon as possible."""
    if lease.kind is LeaseKind.SECRET:
        secret_leases.end(services, lease)
        return
    record = services.area(AREA_TOKENS).get(lease.token, TokenRecord)
    if record is not None:
        revoke_token(services, record)
    leases_of(services).remove(lease.id)


def lookup_lease(services: Services, lease_id: str) -> LeaseRecord | None:
    """Return a lease that has not expired; None if there is none."""
    lease = leases_of(services).lookup(lease_id)
    if lease is None or lease.kind is LeaseKind.SECRET:  # these exist until the secret is revoked
        return lease
    ended = services.area(AREA_TOKENS).get(ENDED_PREFIXES, EndedPrefixes)
    if 0 < lease.expires_ns <= services.now_ns:
        return None
    return None if ended is not None and ended.cover(lease.id, lease.issued_ns) else lease


def revoke_prefix(services: Services, prefix: str, *, is_forced: bool = False) -> None:
    """Revoke all leases below a prefix: they become invalid at once; the first few are also deleted.

    Args:
        services: in a transaction that writes.
        prefix: with or without a trailing slash; may also be the id of a single lease.
        is_forced: whether to remove leases of secrets even if the secrets cannot be revoked.

    Raises:
        TooManyRequests: too many revoked prefixes wait for deletion.
    """
    lease = leases_of(services).lookup(prefix)
    if lease is not None:
        _end_lease(services, lease, is_forced=is_forced)
    prefix = prefix.rstrip("/") + "/"
    if is_forced:
        forget_unborn(services, prefix)
    if services.area(AREA_LEASES).directory.exists(prefix):
        _end_prefix(services, EndedPrefix(prefix, services.now_ns, [(prefix, b"")], is_forced=is_forced))
        _clear_prefix(services, REVOKED_AT_ONCE_MAX)


def _end_lease(services: Services, lease: LeaseRecord, *, is_forced: bool) -> None:
    if is_forced and lease.kind is LeaseKind.SECRET:
        secret_leases.forget(services, lease)
    else:
        revoke_lease(services, lease)


def forget_unborn(services: Services, prefix: str) -> None:
    """Drop the pending reversals of unanswered requests below a prefix."""
    mounts = MountTable(services.area(AREA_MOUNTS)).all() + closing_mounts(services)
    for mount in mounts:
        if mount.overlaps(prefix):
            Errands(services).drop(mount.uuid, ErrandKind.UNBORN, prefix)


def revoke_moved(services: Services, mount: Mount) -> None:
    """Revoke all leases of a mount that has moved: they become invalid at once, and are deleted a little later.

    `mount` is its previous record. `is_clearing` returns True until then, even without any leases.

    Raises:
        TooManyRequests: too many revoked prefixes wait for deletion.
    """
    prefix = mount.path
    if not mount.is_auth and services.area(AREA_LEASES).directory.exists(prefix):
        places = {*_uncleared_origins(services, mount), (services.namespace.id, prefix)}
        services.root.area(AREA_MOVED).put(mount.uuid, _Origins(sorted(places)))
    _end_prefix(services, EndedPrefix(prefix, services.now_ns, [(prefix, b"")], services.now_ns + MOVE_PAUSE_NS))


def _uncleared_origins(services: Services, mount: Mount) -> list[tuple[str, str]]:
    origins = services.root.area(AREA_MOVED).get(mount.uuid, _Origins) or _Origins()
    homes = ((services.of(namespace_id), path) for namespace_id, path in origins.places)
    return [(home.namespace.id, path) for home, path in homes if home is not None and is_clearing(home, path)]


def revoke_all(services: Services) -> None:
    """Revoke all leases of a namespace; raises like `revoke_prefix`."""
    _end_prefix(services, EndedPrefix("", services.now_ns, [("", b"")]))


def is_clearing(services: Services, prefix: str) -> bool:
    """Return whether leases below exactly this prefix still wait for deletion."""
    ended = services.area(AREA_TOKENS).get(ENDED_PREFIXES, EndedPrefixes)
    return ended is not None and any(each.prefix == prefix for each in ended.prefixes)


def next_clearing_ns(services: Services) -> int | None:
    """Return when the next deletion of revoked leases is due; None if there is none."""
    ended = services.area(AREA_TOKENS).get(ENDED_PREFIXES, EndedPrefixes)
    return min((each.clearing_ns for each in ended.prefixes), default=None) if ended is not None else None


def _end_prefix(services: Services, ending: EndedPrefix) -> None:
    storage = services.area(AREA_TOKENS)
    ended = storage.get(ENDED_PREFIXES, EndedPrefixes) or EndedPrefixes()
    others = [each for each in ended.prefixes if each.prefix != ending.prefix]
    if len(others) >= ENDED_PREFIXES_MAX:
        raise TooManyRequests("too many revocations by prefix are in progress; try again later")
    storage.put(ENDED_PREFIXES, EndedPrefixes([ending, *others]))
    services.note_chores()


def _forget(services: Services, record: TokenRecord) -> None:
    """Remove the data of a token other than its record."""
    leases_of(services).remove(record.lease_id)
    if record.accessor:
        _doom_cubbyhole(services, cubbyhole_of(record.accessor))


def _doom_cubbyhole(services: Services, directory: str) -> None:
    mount = MountTable(services.area(AREA_MOUNTS)).at(CUBBYHOLE_PATH)
    if mount is not None:
        doom(services, mount.uuid, directory + "/")


def doom(services: Services, mount_uuid: str, path: str = "") -> None:
    """Mark a mount's storage, or a directory in it, for deletion in the background; an empty one is not marked."""
    if path and not services.mount_storage(mount_uuid).directory.exists(path):
        return
    name = mount_uuid + "." + path.rstrip("/").replace("/", ".")
    services.area(AREA_DOOMED).put(name, Doomed(mount_uuid, path))
    services.note_chores()
    if not path:
        forget_home(services, mount_uuid)
        services.root.area(AREA_MOVED).delete(mount_uuid)


def doom_aliases(services: Services, mount_accessor: str) -> None:
    """Mark the aliases of a removed auth mount for deletion in the background."""
    services.area(AREA_DOOMED).put(mount_accessor, Doomed("", alias_accessor=mount_accessor))
    services.note_chores()


def doom_members(services: Services, group_id: str) -> None:
    """Mark the indexed memberships of a deleted group for deletion in the background, if it has any."""
    if MemberIndex(services.area(AREA_IDENTITY)).has_any(group_id):
        services.area(AREA_DOOMED).put(group_id, Doomed("", group_id=group_id))
        services.note_chores()


def is_clearing_token(services: Services, name: str) -> bool:
    """Return whether an ended token still has data; until it has none, its text cannot be chosen again."""
    storage = services.area(AREA_TOKENS)
    record = storage.get(name, TokenRecord)
    if record is None:
        return storage.get(f"ending/{name}") is not None
    return not is_good(storage, record, services.now_ns)


# -- background steps; each returns the amount of work done, 0 if there is none --
#
# `limit` is the maximum number of records per step. `skip` is the number of failed items to skip at the start: records that
# cannot be opened, or that are too large for one step.


def expire_due(services: Services, limit: int = EXPIRED_MAX, skip: int = 0) -> int:
    """End expired leases."""
    over, looked_at = leases_of(services).due(services.now_ns, limit, skip)
    for lease in over:
        home = services.above(namespace_id_in(lease.id))
        if home.is_sealed:
            leases_of(home).unschedule(lease)
            postpone(home, lease.id)
        else:
            revoke_lease(home, lease)
    return looked_at


def overdue_step(services: Services, limit: int) -> int:
    """Revoke the leases and tokens that have ended while their namespace was sealed."""
    overdue = services.area(AREA_OVERDUE)
    names, _ = overdue.directory.list_piece(limit=limit)
    for name in names:
        if (lease := leases_of(services).lookup((overdue.get(name) or b"").decode())) is not None:
            revoke_lease(services, lease)
        elif (token := services.area(AREA_TOKENS).get(name, TokenRecord)) is not None:
            revoke_token(services, token)
        overdue.delete(name)
    return len(names)


def clear_step(services: Services, limit: int = CLEARED_MAX, skip: int = 0) -> int:
    """Delete the remaining data of an ended token, or else leases below a revoked prefix."""
    names = tokens_of(services).ending(services.area(AREA_TOKENS), skip + 1)
    if len(names) > skip:
        return clear_token(services, names[skip], limit)
    return _clear_prefix(services, limit, skip - len(names))


def clear_token(services: Services, name: str, limit: int = CLEARED_MAX) -> int:
    """Delete an ended token's record, if it still exists, and some of its children."""
    held = secret_leases.end_held(services, name, limit)
    if held == limit:
        return held
    tokens = tokens_of(services)
    storage = services.area(AREA_TOKENS)
    record = storage.get(name, TokenRecord)
    if record is not None and not record.is_released:  # used up or expired
        revoke_token(services, record)
    children = tokens.children(storage, name, limit)
    for child in children.names:
        _end_child(services, child, name, is_spared=record is not None and record.is_released)
    if not children.has_more:
        storage.delete(name)
        tokens.ended(storage, name)
    return len(children.names) + 1


def _end_child(services: Services, name: str, parent: str, *, is_spared: bool) -> None:
    services.area(AREA_TOKENS).delete(f"child/{parent}/{name}")
    home = services.home_of(name)
    if home is None:
        return
    if name.startswith(_CUBBYHOLE):
        _doom_cubbyhole(home, name.removeprefix(_CUBBYHOLE).partition(".")[0])
    elif home.is_sealed:  # its record cannot be changed, so it cannot become an orphan
        postpone(home, name)
    elif is_spared:
        tokens_of(home).make_orphan(home.area(AREA_TOKENS), name, parent)
    elif (child := home.area(AREA_TOKENS).get(name, TokenRecord)) is not None:
        revoke_token(home, child)


def _clear_prefix(services: Services, limit: int, skip: int = 0) -> int:
    """Revoke some leases below a revoked prefix; remove the prefix at the end of its listing."""
    storage = services.area(AREA_TOKENS)
    ended = storage.get(ENDED_PREFIXES, EndedPrefixes)
    if ended is None:
        return 0
    first = next((each for each in ended.prefixes[skip:] if each.clearing_ns <= services.now_ns), None)
    if first is None:
        return 0
    others = [each for each in ended.prefixes if each is not first]
    walk = list(first.walk)
    looked_at = 0
    while walk and looked_at < limit:
        path, cursor = walk.pop()
        names, cursor = services.area(AREA_LEASES).directory.list_piece(path, cursor, limit=limit - looked_at)
        looked_at += max(1, len(names))
        if cursor:
            walk.append((path, cursor))
        walk.extend((path + name, b"") for name in names if name.endswith("/"))
        for name in names:
            lease = None if name.endswith("/") else leases_of(services).lookup(path + name)
            if lease is not None and lease.issued_ns <= first.time_ns:
                _end_lease(services, lease, is_forced=first.is_forced)
    left = [structs.replace(first, walk=walk), *others] if walk else others
    if left:
        storage.put(ENDED_PREFIXES, EndedPrefixes(left))
    else:
        storage.delete(ENDED_PREFIXES)
    return looked_at


def empty_step(services: Services, limit: int = EMPTIED_MAX, skip: int = 0) -> int:
    """Delete records of doomed data."""
    doomed_area = services.area(AREA_DOOMED)
    for name in doomed_area.directory.list_piece(limit=skip + 1)[0][skip:]:
        doomed = doomed_area.get(name, Doomed)
        assert doomed is not None, "it was just listed"
        if _is_emptied(services, doomed, limit):
            doomed_area.delete(name)
        return limit
    return 0


def _is_emptied(services: Services, doomed: Doomed, limit: int) -> bool:
    """Delete some records, and return whether none is left."""
    if doomed.group_id:
        index = MemberIndex(services.area(AREA_IDENTITY))
        return services.namespace.is_deleting or index.clear(doomed.group_id, min(limit, CLEARED_MAX))
    if doomed.alias_accessor:
        identities = Identities(services.area(AREA_IDENTITY), services.random, services.now_ns)
        return (
            services.namespace.is_deleting
            or identities.mount_removed(doomed.alias_accessor, min(limit, CLEARED_MAX)) == 0
        )
    return services.mount_storage(doomed.mount_uuid).directory.walk_delete(doomed.path, limit=limit)


def end_mount(services: Services, mount: Mount) -> None:
    """End the leases of a removed mount, and delete its storage once nothing needs it."""
    revoke_prefix(services, mount.path)
    if _is_needed(services, mount):
        close(services, mount)
    else:
        doom(services, mount.uuid)


def _is_needed(services: Services, mount: Mount) -> bool:
    """Whether a removed mount still has leases to revoke, also from before a move."""
    return bool(
        is_clearing(services, mount.path) or _uncleared_origins(services, mount) or has_to_undo(services, mount)
    )


def close_step(services: Services, limit: int, skip: int = 0) -> int:
    """Delete the storage of disabled mounts without pending work in other systems; return their number."""
    count = 0
    for mount in closing_mounts(services)[skip : skip + limit]:
        if not _is_needed(services, mount):
            closed(services, mount)
            doom(services, mount.uuid)
            count += 1
    return count
