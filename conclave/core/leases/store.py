"""Leases: the records of everything that expires, ordered by time.

A lease has a record under its id, for lookups and for listings by prefix, and a row in the table of expiry. So finding
expired leases takes time proportional to their number. Renewing a lease moves its row. Lease-count quotas count
these rows (`core/quotas/lease_counts.py`).

A service token with an expiry has the lease `<path of its creation>/h<a hash>`. `core/leases/revocation.py` handles
expired leases; `core/leases/secret_leases.py` creates and revokes the leases of secrets, which engines must revoke.
Each namespace has its own records, but all share the table. Below the root namespace, a row has the lease's role after its
id, so that it can be counted and removed while the namespace is sealed.

The records are in the area `leases`, one of the core's directories, at the path `<lease id>`.
Source: Vault's page "Lease, renew, and revoke".
"""

from collections import Counter
from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.quotas.lease_counts import LeaseQuota, LeaseQuotas
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.clock import after_steps
from conclave.core.state.token_buckets import BUCKETED_LEASE
from conclave.core.state.view import AREA_LEASE_QUOTAS, AREA_LEASES, AREA_OVERDUE, StateView
from conclave.sdk.records import Records
from conclave.storage.barrier.tables import OrderedTable

type Walk = list[tuple[str, bytes]]
"""The directories of leases that still have to be visited, each with the cursor of its listing; b"" is the start."""

ID_CHARACTERS: Final = 24
"""Random characters at the end of a secret's lease id: 142 bits. That of a token ends with the 65 characters of its hash."""
PIECE_NAMES: Final = 64
"""Names listed in one step."""
COUNTED_MAX: Final = 128
"""Leases that one step counts for changed quotas."""
LOOKED_AT_MAX: Final = 1024
"""Names examined to find leases of secrets below a prefix."""


class LeaseKind(StrEnum):
    """The object of a lease."""

    TOKEN = "token"  # noqa: S105  (no password: the word)
    SECRET = "secret"  # noqa: S105


# The *clock's steps* are jumps forward of the wall clock that the cluster's time has not followed, as after a pause of all
# machines. A lease that began before a step ends that much before its stored expiry (`cluster/clock_steps.py`). Its row
# does not move, so it is still revoked at `expires_ns`.
class LeaseRecord(Struct, array_like=True, frozen=True):
    """A stored lease. New fields go last, with defaults."""

    id: str  # `Leases.keep` may store it as "", and `Leases.lookup` fills it in
    kind: LeaseKind
    issued_ns: int
    expires_ns: int
    token: str = ""  # the name of a token's record: the leased token, or the token that a secret is revoked with
    is_renewable: bool = False
    renewed_ns: int = 0
    ttl_seconds: int = 0
    max_ttl_seconds: int = 0
    mount_uuid: str = ""
    data: bytes = b""  # the engine's data for the revocation
    target: str = ""  # the engine's external system
    is_revoking: bool = False  # a job (`core/leases/jobs.py`) is revoking it
    settles_ns: int = 0  # before this time, the secret may still be in creation in the external system
    role: str = ""  # of the login that created its token, for quotas
    imported_ns: int = 0  # when it was imported; its times already include the clock's steps before that
    granted_seconds: int = 0  # its maximum age, if a grant (`core/grants/`) with a lifetime has permitted it

    @property
    def arrived_ns(self) -> int:
        """When this cluster issued or imported it. Only the clock's steps since then add to its age."""
        return self.imported_ns or self.issued_ns

    @property
    def granted_ns(self) -> int:
        """When `expires_ns` was last set. Only the clock's steps since then shorten its lifetime."""
        return max(self.renewed_ns, self.arrived_ns)

    @property
    def path(self) -> str:
        """The path of the request that created it."""
        return self.id.rpartition("/")[0]

    def end_ns(self, view: StateView) -> int:
        """Return when it stops being valid; 0 means never. After the clock's steps, that is before `expires_ns`."""
        return after_steps(view, self.expires_ns, self.granted_ns)

    def is_secret(self, until_ns: int) -> bool:
        """Whether it belongs to a secret and was issued before this time."""
        return self.kind is LeaseKind.SECRET and self.issued_ns <= until_ns


class Leases:
    """The leases of one namespace.

    Args:
        storage: the directory of their records.
        expiry: the table of leases ordered by expiry.
        quotas: the limits on their number.
        view: of this namespace. It finds the leases of other namespaces, whose rows are in the same table. None if there
            are no other namespaces.
    """

    __slots__ = ("_expiry", "_storage", "_view", "quotas")

    def __init__(
        self, storage: Records, expiry: OrderedTable, quotas: LeaseQuotas, view: StateView | None = None
    ) -> None:
        self._view = view
        self._storage = storage
        self._expiry = expiry
        self.quotas = quotas

    def keep(self, lease: LeaseRecord) -> None:
        """Store only the record of a lease, without a row. That suffices if it never expires, or is being revoked."""
        # A *bucketed* token has its records beside those of the other tokens created in the same second
        # (`core/state/token_buckets.py`). Its lease is stored without the id, because the record's path says the same.
        is_bucketed = BUCKETED_LEASE.match(lease.id, lease.id.rfind("/") + 1)
        self._storage.put(lease.id, msgspec.structs.replace(lease, id="") if is_bucketed else lease)

    def register(self, lease: LeaseRecord) -> None:
        """Store a new lease.

        Raises:
            TooManyRequests: its quota is full.
        """
        if self.quotas.is_empty:
            self._store_with_row(lease)
        else:
            self.quotas.check_capacity(lease.path, lease.role)
            self._store_and_count(lease)

    def add_imported(self, lease: LeaseRecord) -> None:
        """Store a lease from an import; it already exists, so no quota rejects it."""
        if lease.expires_ns:
            self._store_and_count(lease)
        else:
            self.keep(lease)

    def _store_and_count(self, lease: LeaseRecord) -> None:
        self._store_with_row(lease)
        self._count(self._counted_by(lease), 1)

    def _store_with_row(self, lease: LeaseRecord) -> None:
        self.keep(lease)
        row = f"{lease.id}\0{lease.role}" if namespace_id_in(lease.id) else lease.id
        self._expiry.put(lease.expires_ns, lease.id.encode(), row.encode())

    def unschedule(self, lease: LeaseRecord) -> None:
        """Remove the row of a lease, if it has one."""
        if self._delete_row(lease):
            self._count(self._counted_by(lease), -1)

    def _delete_row(self, lease: LeaseRecord) -> bool:
        # The result says whether the caller must lower the count of the lease's quota.
        if not lease.expires_ns or lease.is_revoking:  # Such a lease has no row.
            return False
        # The row is already gone if the revocation was postponed (`postpone`), and the count must not be lowered twice.
        # Without quotas, there is no count, so the row is not looked up.
        if not (self.quotas.is_empty or self._expiry.has(lease.expires_ns, lease.id.encode())):
            return False
        self._expiry.delete(lease.expires_ns, lease.id.encode())
        return True

    def _counted_by(self, lease: LeaseRecord) -> LeaseQuota | None:
        """Return the quota whose count includes the row of a lease.

        After a change of the quotas, `count_step` counts all rows again, in order. It has yet to reach a row at or after its
        cursor, so no count includes that row, and the result is None.
        """
        quota = self.quotas.of(lease.path, lease.role)
        if quota is None or (cursor := self.quotas.cursor) is None:
            return quota
        return quota if self._expiry.key_of(lease.expires_ns, lease.id.encode()) < cursor else None

    def _count(self, quota: LeaseQuota | None, change: int) -> None:
        if quota is not None:
            self.quotas.add(quota, change)

    def count_step(self, limit: int = COUNTED_MAX) -> int:
        """Count up to `limit` rows for changed quotas. Return `limit` as the work done; 0 if no count is in progress."""
        cursor = self.quotas.cursor
        if cursor is None:
            return 0
        rows, self.quotas.cursor = self._expiry.piece(cursor, limit)
        found = filter(None, (self._of_row(time_ns, row) for time_ns, row in rows))
        for quota, count in Counter(quotas.of(lease.path, lease.role) for lease, quotas in found).items():
            if quota is not None:
                self.quotas.add(quota, count)
        return limit

    def _of_row(self, time_ns: int, row: bytes) -> tuple[LeaseRecord, LeaseQuotas] | None:
        """Return the lease of a row and the quotas of its namespace; None if it does not exist.

        A lease of a sealed namespace has only the data of its row.
        """
        lease_id, _, role = row.decode().partition("\0")
        leases = self
        if self._view is not None and namespace_id_in(lease_id):
            owner = self._view.view_of_id(lease_id)
            if owner is None:
                return None
            leases = leases_of(owner)
            if owner.is_sealed:
                from_row = LeaseRecord(lease_id, LeaseKind.SECRET, issued_ns=0, expires_ns=time_ns, role=role)
                return from_row, leases.quotas
        lease = leases.lookup(lease_id)
        # A row whose time is not the lease's expiry is outdated, and counts as one without a lease.
        return None if lease is None or lease.expires_ns != time_ns else (lease, leases.quotas)

    def lookup(self, lease_id: str) -> LeaseRecord | None:
        """Return a lease; None if it does not exist."""
        if not lease_id or lease_id.endswith("/"):
            return None
        lease = self._storage.get(lease_id, LeaseRecord)
        if lease is None or lease.id:
            return lease
        return msgspec.structs.replace(lease, id=lease_id)  # `keep` has left out the id of a bucketed token's lease.

    def renew(self, lease: LeaseRecord, expires_ns: int, now_ns: int) -> LeaseRecord:
        """Change the expiry of a lease, and return its new record."""
        renewed = msgspec.structs.replace(lease, expires_ns=expires_ns, renewed_ns=now_ns)
        before = self._counted_by(lease) if self._delete_row(lease) else None
        after = self._counted_by(renewed)
        self._store_with_row(renewed)
        # The two can differ if the lease had no row, or if its row has crossed the cursor of `count_step`. Usually they are
        # equal. Then no count is written, so prepared renewals do not conflict.
        if before != after:
            self._count(before, -1)
            self._count(after, 1)
        return renewed

    def remove(self, lease_id: str) -> None:
        """Remove a lease, if it exists; the caller handles its token or secret."""
        lease = self.lookup(lease_id)
        if lease is not None:
            self._storage.delete(lease_id)
            self.unschedule(lease)

    def secrets(self, prefix: str, until_ns: int, limit: int) -> list[LeaseRecord]:
        """Return leases of secrets below a prefix that were issued before a certain time.

        Args:
            prefix: with or without a trailing slash; may also be the id of a single lease.
            until_ns: the latest time of issue.
            limit: the maximum; `LOOKED_AT_MAX` limits the examined names.
        """
        itself = self.lookup(prefix.strip("/"))
        found = [itself] if itself is not None and itself.is_secret(until_ns) else []
        looked_at = 0
        walk = [(prefix.strip("/") + "/", b"")]
        while walk and len(found) < limit and looked_at < LOOKED_AT_MAX:
            path, cursor = walk.pop()
            names, cursor = self._storage.directory.list_piece(path, cursor, limit=PIECE_NAMES)
            looked_at += 1 + len(names)  # The listing itself counts, so that empty directories are limited, too.
            if cursor:
                walk.append((path, cursor))
            walk.extend((path + name, b"") for name in names if name.endswith("/"))
            # The length tells a secret's lease from a token's without a read. The id of a namespace may follow a dot.
            leases = [self.lookup(path + name) for name in names if len(name.partition(".")[0]) == ID_CHARACTERS]
            found += [lease for lease in leases if lease is not None and lease.is_secret(until_ns)]
        return found[:limit]

    def due(self, now_ns: int, limit: int, skip: int = 0, cursor: bytes = b"") -> tuple[list[LeaseRecord], int]:
        """Return expired leases of all namespaces, oldest first, and the number of examined rows of the table.

        An examined row whose lease no longer exists is deleted.

        Args:
            limit: of the examined rows.
            skip: number of the oldest rows to skip.
            cursor: the storage key to start at.
        """
        expired: list[LeaseRecord] = []
        rows = self._expiry.due(now_ns, limit, skip, cursor)
        for time_ns, key, row in rows:
            found = self._of_row(time_ns, row)
            if found is None:
                self._expiry.delete_key(key)  # otherwise, a row without a lease would be found again and again
            else:
                lease, _ = found
                expired.append(lease)
        return expired, len(rows)

    def next_expiry_ns(self) -> int | None:
        """Return when the next lease expires; None if there is none."""
        return self._expiry.next_time()


def leases_of(view: StateView) -> Leases:
    """Return the leases of a namespace, within this transaction."""
    # A prepared write, which has a read set, only notes its changes of the quotas' counts. The leader applies them.
    noted = view.transaction.count_changes if view.transaction.has_read_set else None
    quotas = LeaseQuotas(view.root.area(AREA_LEASE_QUOTAS), view.namespace.path, noted)
    return Leases(view.area(AREA_LEASES), view.expiry, quotas, view)


def postpone(view: StateView, name: str) -> None:
    """Note the id of a lease, or the name of a token, that must be revoked once its sealed namespace is unsealed."""
    view.area(AREA_OVERDUE).put(name.rpartition("/")[2], name.encode())
    view.note_cleanup()


def walk_leases(view: StateView, walk: Walk, limit: int) -> tuple[list[LeaseRecord], Walk, int]:
    """Return the next leases of a walk, the rest of that walk, and the number of names that were examined."""
    walk = list(walk)
    looked_at = 0
    leases: list[LeaseRecord] = []
    while walk and looked_at < limit:
        path, cursor = walk.pop()
        names, cursor = view.area(AREA_LEASES).directory.list_piece(path, cursor, limit=limit - looked_at)
        looked_at += max(1, len(names))
        if cursor:
            walk.append((path, cursor))
        walk.extend((path + name, b"") for name in names if name.endswith("/"))
        leases += filter(None, (leases_of(view).lookup(path + name) for name in names if not name.endswith("/")))
    return leases, walk, looked_at
