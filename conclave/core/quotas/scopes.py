"""The scopes of quotas: which one of several quotas applies to a request. Pure.

Only the narrowest quota applies: that of a login's role, of the path, of a prefix (`secret/data/*`), of the mount
(`secret/`), of the namespace (`team/`), or an inheritable one from above. Paths start at the root namespace.
Source: Vault's page "Resource quotas".
"""

from collections.abc import Collection, Iterable
from typing import Final, Generic, Protocol, TypeVar

from conclave.sdk.errors import InvalidRequest

QUOTAS_MAX: Final = 256
"""Limit of the quotas of each kind."""


class Scoped(Protocol):
    """A quota of any kind."""

    @property
    def name(self) -> str:
        """Its name."""

    @property
    def path(self) -> str:
        """A mount ("secret/"), a path in it, or a prefix ("secret/data/*"); empty for all requests."""

    @property
    def role(self) -> str:
        """A role of the auth method at `path`, in lower case; empty for all its requests."""

    @property
    def inheritable(self) -> bool | None:
        """Whether it also applies in the namespaces below `path`; None: only if the path is empty."""


def is_inheritable(quota: Scoped) -> bool:
    """Whether a quota also applies in the namespaces below its own."""
    return not quota.path if quota.inheritable is None else quota.inheritable


Q = TypeVar("Q", bound=Scoped)


class Scopes(Generic[Q]):
    """Quotas of one kind, indexed by their scopes."""

    def __init__(self, quotas: Iterable[Q] = ()) -> None:
        self._by_path: dict[str, Q] = {}
        self._by_role: dict[str, list[Q]] = {}
        for quota in quotas:
            if quota.role:
                self._by_role.setdefault(quota.role, []).append(quota)
            else:
                self._by_path[quota.path] = quota
        mounts = {path: quota for path, quota in self._by_path.items() if path.endswith("/")}
        self._by_prefix = mounts | {path[:-1]: quota for path, quota in self._by_path.items() if path.endswith("*")}
        self._lengths = sorted({len(prefix) for prefix in self._by_prefix}, reverse=True)
        self.has_roles = bool(self._by_role)

    def narrowest(self, path: str, role: str = "", namespace: str = "") -> Q | None:
        """Return the quota of a request, with one lookup per length of a prefix.

        `role` is that of a login; `namespace` is the path of the namespace that `path` is in.
        """
        path = namespace + path
        for of_role in self._by_role.get(role.lower(), ()):
            if path.startswith(of_role.path):
                return of_role
        quota = self._by_path.get(path)
        if quota is not None:
            return quota
        for length in self._lengths:
            quota = self._by_prefix.get(path[:length])
            if quota is not None and (length >= len(namespace) or is_inheritable(quota)):
                return quota
        quota = self._by_path.get("")
        return None if namespace and quota is not None and not is_inheritable(quota) else quota


def check_fits(quota: Scoped, others: Collection[Scoped], kind: str) -> None:
    """Check that a quota can be added to the others of its kind ("rate limits").

    Raises:
        InvalidRequest: one of them has the same scope, or there are too many.
    """
    for other in others:
        if (other.path, other.role) == (quota.path, quota.role):
            raise InvalidRequest(f'quota rule with similar properties exists under the name "{other.name}"')
    if len(others) >= QUOTAS_MAX:
        raise InvalidRequest(f"there can be at most {QUOTAS_MAX} {kind}")
