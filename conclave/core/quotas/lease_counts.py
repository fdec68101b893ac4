"""Lease-count quotas: limits on the number of live leases, for the whole cluster.

A quota counts rows of the expiry table. So tokens that never expire are free, and a revoked lease stops counting before its
account is gone. A count changes in the same entry as its lease, which keeps it exact across failovers.

A lease counts for its narrowest quota only (`scopes.py`). When the scopes change, the leader counts all leases again in
limited steps, in the order of the table. Rows before the cursor are counted; changes to later rows are left to those steps.
Until the end, counts are too low, never too high.

Area `lease-quotas`: `rules`, `cursor` during a count, and `count/<position in the rules>`.
Source: Vault's API page "sys/quotas/lease-count".
"""

from collections.abc import Sequence
from functools import cached_property
from typing import Final

from msgspec import Struct, structs

from conclave.core.quotas.scopes import Scopes, check_fits
from conclave.sdk.errors import TooManyRequests
from conclave.sdk.records import Records

RULES: Final = "rules"
_CURSOR: Final = "cursor"
_COUNT_BYTES: Final = 8


class LeaseQuota(Struct, array_like=True, frozen=True):
    """A stored quota; `path` and `role` as in `scopes.Scoped`. New fields go last, with defaults."""

    name: str
    path: str
    role: str
    max_leases: int
    inheritable: bool | None = None


class _Rules(Struct, array_like=True, frozen=True, dict=True):
    """All quotas, sorted by name. They share one record, so that a new lease needs one lookup."""

    quotas: list[LeaseQuota]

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
    """

    __slots__ = ("_namespace", "_rules", "_storage")

    def __init__(self, storage: Records, namespace: str = "") -> None:
        self._namespace = namespace
        self._storage = storage
        self._rules = storage.recall(RULES, _Rules) or _NO_RULES

    @property
    def is_empty(self) -> bool:
        """Whether there are no quotas, in any namespace."""
        return not self._rules.quotas

    # -- counts --

    def of(self, path: str, role: str) -> LeaseQuota | None:
        """Return the quota for the leases of a request."""
        return None if self._rules is _NO_RULES else self._rules.scopes.narrowest(path, role, self._namespace)

    def check_capacity(self, path: str, role: str = "") -> None:
        """Check that a request may create a lease.

        Raises:
            TooManyRequests: its quota is full.
        """
        quota = self.of(path, role)
        if quota is not None and self.count(quota) >= quota.max_leases:
            raise TooManyRequests(f'request path "{path}": lease count quota exceeded')

    def count(self, quota: LeaseQuota) -> int:
        """Return the number of a quota's leases."""
        return int.from_bytes(self._storage.get(self._rules.count_paths[quota.name]) or b"", "big")

    def add(self, quota: LeaseQuota, change: int) -> None:
        """Change the number of a quota's leases."""
        count = max(0, self.count(quota) + change)
        self._storage.put(self._rules.count_paths[quota.name], count.to_bytes(_COUNT_BYTES, "big"))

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
        return self._rules.quotas

    def at(self, name: str) -> LeaseQuota | None:
        """Return a quota by its name; None if it does not exist."""
        return next((quota for quota in self.all() if quota.name == name), None)

    def put(self, quota: LeaseQuota) -> None:
        """Add or replace a quota.

        Raises:
            InvalidRequest: another quota has the same scope, or there are too many.
        """
        others = [each for each in self.all() if each.name != quota.name]
        check_fits(quota, others, "lease-count quotas")
        self._replace(sorted([*others, quota], key=lambda each: each.name))

    def remove(self, name: str) -> None:
        self._replace([quota for quota in self.all() if quota.name != name])

    def remove_mount(self, mount_path: str) -> None:
        self._replace([quota for quota in self.all() if not quota.path.startswith(mount_path)])

    def move_mount(self, old_path: str, new_path: str) -> None:

        def moved(quota: LeaseQuota) -> LeaseQuota:
            return structs.replace(quota, path=new_path + quota.path.removeprefix(old_path))

        self._replace([moved(quota) if quota.path.startswith(old_path) else quota for quota in self.all()])

    def _replace(self, quotas: list[LeaseQuota]) -> None:
        before, self._rules = self._rules, _Rules(quotas)
        if quotas == before.quotas:
            return
        if quotas:
            self._storage.put(RULES, self._rules)
        else:
            self._storage.delete(RULES)
        if _scopes_of(quotas) != _scopes_of(before.quotas):
            self._reset(before)

    def count_again(self) -> None:
        """Start a new count of all leases."""
        self._reset(self._rules)

    def _reset(self, counted: _Rules) -> None:
        for path in counted.count_paths.values():
            self._storage.delete(path)
        self.cursor = b"" if self._rules.quotas else None


def _scopes_of(quotas: Sequence[LeaseQuota]) -> list[tuple[str, str, bool | None]]:
    return [(each.path, each.role, each.inheritable) for each in quotas]
