"""Lease-count quotas: limits on the number of live leases, for the whole cluster.

A quota counts rows of the *expiry table*, which has one for each lease or token that waits for its expiry. So tokens that
never expire are free, and a revoked lease stops counting before its account is gone. A count changes in the same entry as its
lease, which keeps it exact across failovers.

A quota's *scope* is the path and the role that it applies to. A lease counts only for the quota with the narrowest scope
(`scopes.py`), so a change of any scope can move leases to another quota. Then all counts are reset, and the leader counts the
expiry table again in limited steps (`core/leases/store.py`). The *cursor* is the position that it has reached. A change to a
row before the cursor updates the count; later rows are left to those steps. Until the end, counts are too low, never too
high.

A prepared write does not read a count, because it would then conflict with every other write that changes that count. It only
notes its changes, and the leader applies them to the newest counts.

The records are in the storage directory `lease-quotas`. `rules` exists while there are quotas, and `cursor` during a count.
The quotas have one of two layouts:

* In the *table* (`table.py`), below `quotas/`, with their counts in `counts/NAME`. `_Rules.generation` is then above 0.
* In the *shared record* `rules`, with their counts in `count/POSITION`. Releases up to 0.3.0 wrote this layout. The next
  `put` moves the quotas to the table.

Source: Vault's API page "sys/quotas/lease-count".
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from conclave.core.quotas.scopes import Scopes
from conclave.core.quotas.table import QuotaTable, moved
from conclave.sdk.errors import TooManyRequests
from conclave.sdk.records import Records

RULES: Final = "rules"
_CURSOR: Final = "cursor"
_COUNT_BYTES: Final = 8
_CHECK_FOR_ROOM: Final = 0
_START_OF_EXPIRY_TABLE: Final = b""


class LeaseQuota(Struct, array_like=True, frozen=True):
    """A stored quota; `path` and `role` as in `scopes.Scoped`. New fields go last, with defaults."""

    name: str
    path: str
    role: str
    max_leases: int
    inheritable: bool | None = None


type CountChange = tuple[LeaseQuota, int]
"""A quota and the change of its count, or `_CHECK_FOR_ROOM` for a check that the quota has room."""


class _Rules(Struct, array_like=True, frozen=True, dict=True):
    """The record that tells each new lease whether there are quotas. New fields go last, with defaults."""

    quotas: list[LeaseQuota]  # sorted by name; empty if they are in the table
    # A count is valid only if it was written in this generation, so raising it resets all counts. 0: there is no table.
    generation: int = 0

    @cached_property
    def scopes(self) -> Scopes[LeaseQuota]:
        return Scopes(self.quotas)

    @cached_property
    def count_paths(self) -> dict[str, str]:
        return {quota.name: f"count/{position}" for position, quota in enumerate(self.quotas)}


_NO_RULES: Final = _Rules([])


class LeaseQuotas:
    """The quotas and their counts, within one transaction.

    Args:
        storage: their directory.
        namespace: the path of the namespace whose leases are counted.
        noted: only in a prepared write. Checks and changes of counts are appended to it, instead of being performed.
    """

    __slots__ = ("_namespace", "_noted", "_rules", "_storage")

    def __init__(self, storage: Records, namespace: str = "", noted: list[CountChange] | None = None) -> None:
        self._noted = noted
        self._namespace = namespace
        self._storage = storage
        self._rules = storage.recall(RULES, _Rules) or _NO_RULES

    @property
    def is_empty(self) -> bool:
        """Whether there are no quotas, in any namespace."""
        return self._rules is _NO_RULES

    @property
    def table(self) -> QuotaTable[LeaseQuota] | None:
        """The table of the quotas; None while they share one record."""
        return self._table() if self._rules.generation else None

    def _table(self) -> QuotaTable[LeaseQuota]:
        return QuotaTable(Records(self._storage.directory.directory("quotas/")), LeaseQuota)

    # -- counts --

    def of(self, path: str, role: str) -> LeaseQuota | None:
        """Return the quota for the leases of a request."""
        if self._rules is _NO_RULES:
            return None
        if table := self.table:
            return table.narrowest(path, role, self._namespace)
        # The request's path is normalised. But the quotas in the shared record have their paths as the operator typed them,
        # perhaps in another case, which `is_normalised` allows for.
        return self._rules.scopes.narrowest(path, role, self._namespace, is_normalised=True)

    def check_capacity(self, path: str, role: str = "") -> None:
        """Check that a request may create a lease.

        Raises:
            TooManyRequests: its quota is full.
        """
        quota = self.of(path, role)
        if quota is None:
            return
        if self._noted is not None:
            self._noted.append((quota, _CHECK_FOR_ROOM))
        elif self.count(quota) >= quota.max_leases:
            raise TooManyRequests(f'request path "{path}": lease count quota exceeded')

    def counts_after(self, changes: Sequence[CountChange]) -> dict[LeaseQuota, int] | None:
        """Return the counts after the changes of a prepared write; None if a quota has no room for it."""
        counts = {quota: self.count(quota) for quota in dict(changes)}  # `dict` has each quota once.
        for quota, change in changes:
            if change == _CHECK_FOR_ROOM and counts[quota] >= quota.max_leases:
                return None
            counts[quota] = max(0, counts[quota] + change)
        return counts

    def count(self, quota: LeaseQuota) -> int:
        """Return the number of a quota's leases."""
        stored = self._storage.get(self._count_path(quota.name)) or b""
        # The record is the count, followed by the generation in which it was written. `count_again` begins a new generation,
        # so each older count reads as 0. A count of release 0.3.0 has no such suffix, which reads as generation 0.
        is_valid = int.from_bytes(stored[_COUNT_BYTES:], "big") == self._rules.generation
        return int.from_bytes(stored[:_COUNT_BYTES], "big") if is_valid else 0

    def add(self, quota: LeaseQuota, change: int) -> None:
        """Change the number of a quota's leases."""
        if self._noted is None:
            self.set_counts({quota: max(0, self.count(quota) + change)})
        else:
            self._noted.append((quota, change))

    def set_counts(self, counts: Mapping[LeaseQuota, int]) -> None:
        """Store the numbers of some quotas' leases."""
        generation = self._rules.generation.to_bytes(_COUNT_BYTES, "big") if self._rules.generation else b""
        for quota, count in counts.items():
            self._storage.put(self._count_path(quota.name), count.to_bytes(_COUNT_BYTES, "big") + generation)

    def _count_path(self, name: str) -> str:
        return "counts/" + quote(name, safe="") if self._rules.generation else self._rules.count_paths[name]

    @property
    def cursor(self) -> bytes | None:
        """The first key of the expiry table that is not counted yet; None if all are."""
        return self._storage.get(_CURSOR)

    @cursor.setter
    def cursor(self, key: bytes | None) -> None:
        if key is None:
            self._storage.delete(_CURSOR)
        else:
            self._storage.put(_CURSOR, key)

    # -- rules --

    def all(self) -> Sequence[LeaseQuota]:
        """Return every quota, sorted by name."""
        if table := self.table:
            return table.all()
        return self._rules.quotas

    def at(self, name: str) -> LeaseQuota | None:
        """Return a quota by its name; None if it does not exist."""
        if table := self.table:
            return table.at(name)
        return next((quota for quota in self._rules.quotas if quota.name == name), None)

    def put(self, quota: LeaseQuota) -> None:
        """Add or replace a quota.

        Raises:
            InvalidRequest: another quota has the same scope.
        """
        before = self.at(quota.name)
        if not self._rules.generation:
            self._move_to_table()
        self._table().put(quota)
        scope = (quota.path, quota.role, quota.inheritable)
        if before is None or (before.path, before.role, before.inheritable) != scope:
            self.count_again()

    def _move_to_table(self) -> None:
        """Start the table, with the quotas of the shared record and their counts, if there are any."""
        counts = {quota: self.count(quota) for quota in self._rules.quotas}
        self._delete_shared_counts()
        table = self._table()
        self._store(_Rules([], generation=1))
        for quota, count in counts.items():
            table.put(quota)
            self.add(quota, count)

    def remove(self, name: str) -> None:
        if quota := self.at(name):
            self._remove([quota])

    def remove_mount(self, mount_path: str) -> None:
        if quotas := self._below(mount_path):
            self._remove(quotas)

    def _remove(self, quotas: Sequence[LeaseQuota]) -> None:
        if table := self.table:
            for quota in quotas:
                table.remove(quota.name)
                self._storage.delete(self._count_path(quota.name))
            if table.is_empty:
                self._store(_NO_RULES)
        else:
            self._delete_shared_counts()
            self._store(_Rules([quota for quota in self._rules.quotas if quota not in quotas]))
        self.count_again()

    def move_mount(self, old_path: str, new_path: str) -> None:
        if not self._below(old_path):
            return
        self.remove_mount(new_path)  # An import may have left quotas without a mount.
        if table := self.table:
            table.move_mount(old_path, new_path)
        else:
            self._store(_Rules([moved(quota, old_path, new_path) for quota in self._rules.quotas]))
        self.count_again()

    def _below(self, path: str) -> list[LeaseQuota]:
        if table := self.table:
            return table.below(path)
        return [quota for quota in self._rules.quotas if quota.path.startswith(path)]

    def count_again(self) -> None:
        """Start a new count of all leases."""
        if self._rules.generation:
            self._store(_Rules([], generation=self._rules.generation + 1))
        self._delete_shared_counts()
        self.cursor = None if self.is_empty else _START_OF_EXPIRY_TABLE

    def _delete_shared_counts(self) -> None:
        for path in self._rules.count_paths.values():
            self._storage.delete(path)

    def _store(self, rules: _Rules) -> None:
        if rules.quotas or rules.generation:
            self._rules = rules
            self._storage.put(RULES, rules)
        else:
            self._rules = _NO_RULES
            self._storage.delete(RULES)
