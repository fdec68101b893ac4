"""The scopes of quotas: which one of several quotas applies to a request. Pure.

A quota's *scope* is its path and its role. Only the narrowest quota applies: that of a login's role, of the path, of a
prefix (`secret/data/*`), of the mount (`secret/`), of the namespace (`team/`), or an inheritable one from above. Paths
start at the root namespace.

Quotas are indexed by `scope_of`, in memory (`Scopes`) or in storage (`table.py`). A request looks up the scopes that could
include it, so its cost follows the length of its path, not the number of quotas.

A path that ends with "/" or "*" is *open*: it includes longer paths. An index keeps the lengths of its open paths, and a
request tries only those. With quotas on `secret/` and `secret/data/a*`, they are 14 and 7. For `secret/data/app`,
`narrowest` looks up the path itself, then `secret/data/a*`, and would go on to `secret/`.

Source: Vault's page "Resource quotas".
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Protocol

from conclave.sdk.errors import InvalidRequest

type Scope = tuple[str, str]
"""A path and a role."""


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


def scope_of(quota: Scoped) -> Scope:
    """Return the key of a quota in every index."""
    return quota.path, quota.role


def open_length(quota: Scoped) -> int:
    """Return the length of a quota's path if it includes longer paths; otherwise 0."""
    path, _ = scope_of(quota)
    return len(path) if path.endswith(("/", "*")) else 0


def is_inheritable(quota: Scoped) -> bool:
    """Whether a quota also applies in the namespaces below its own."""
    return not quota.path if quota.inheritable is None else quota.inheritable


def narrowest[Q: Scoped](
    find: Callable[[Scope], Q | None], lengths: Sequence[int], path: str, role: str, namespace: str
) -> Q | None:
    """Return the quota of a request.

    Args:
        find: returns the quota of a scope.
        lengths: the `open_length`s of all quotas, descending, without 0.
        path: within the namespace.
        role: that of a login.
        namespace: its path.
    """
    path = namespace + path
    # The quota of a login's role. Its path is that of an auth method, so it ends with a slash.
    if role:
        for length in lengths:
            if path[length - 1 : length] == "/":
                quota = find((path[:length], role.lower()))
                if quota:
                    return quota
    # The quota of exactly this path.
    if quota := find((path, "")):
        return quota
    # The quota of a folder, mount or namespace ("secret/"), or of a prefix ("secret/a*"), the longest first.
    for length in lengths:
        if length > len(path) + 1:  # The longest match is the whole path with a "*" after it.
            continue
        stem = path[: length - 1]  # the quota's path without its final "/" or "*"
        # A quota whose path does not include the whole path of the namespace is from above, so it must be inheritable.
        # In the namespace "team/", the paths "team/" and "team/*" include it, but "team*" does not. Hence `>=` and `>` below.
        if path[length - 1 : length] == "/":
            quota = find((stem + "/", ""))
            if quota and (length >= len(namespace) or is_inheritable(quota)):
                return quota
        quota = find((stem + "*", ""))
        if quota and (length > len(namespace) or is_inheritable(quota)):
            return quota
    # The global quota, which belongs to the root namespace.
    quota = find(("", ""))
    if namespace and quota is not None and not is_inheritable(quota):
        return None
    return quota


class Scopes[Q: Scoped]:
    """Quotas of one kind, indexed in memory. Of several with one scope, the last by name applies."""

    def __init__(self, quotas: Iterable[Q] = ()) -> None:
        self._applied: dict[Scope, Q] = {}  # the one quota that applies in each scope
        self._by_scope: dict[Scope, dict[str, Q]] = {}  # all quotas, by scope and name
        # The quotas whose paths have capitals, by the path in lower case and by name.
        self._by_lower_case: dict[str, dict[str, Q]] = {}
        self._length_counts: Counter[int] = Counter()  # the number of quotas with each `open_length`
        self._lengths: list[int] = []  # the `lengths` for `narrowest`
        self._role_count = 0
        for quota in quotas:
            self.add(quota)

    @property
    def has_roles(self) -> bool:
        """Whether any quota is for a role."""
        return self._role_count > 0

    def narrowest(
        self, path: str, role: str = "", namespace: str = "", *, is_normalised: bool = False, mount: str = ""
    ) -> Q | None:
        """Return the quota of a request; see the function of this name.

        A path that `is_normalised` may have lost its capitals, but a quota has its path as the operator typed it. So a quota
        on `auth/userpass/login/Ada` then also applies to `auth/userpass/login/ada`. The case of a mount's own path does
        matter. A quota's path that ends with a slash could be a mount as well as a folder, so it matches in another case
        only if the request's `mount` is given, and only after that mount.
        """
        if is_normalised and self._by_lower_case:
            full_mount = namespace + mount if mount else ""
            return narrowest(partial(self._in_any_case, full_mount), self._lengths, path, role, namespace)
        return narrowest(self._applied.get, self._lengths, path, role, namespace)

    def _in_any_case(self, mount: str, scope: Scope) -> Q | None:
        """Return the quota of a scope, or else one whose path differs only in case, and only after the `mount`."""
        if exact := self._applied.get(scope):
            return exact
        path, role = scope
        # An empty `mount` means that the request's mount is unknown.
        may_be_mount = path.endswith("/") and not mount
        if role or may_be_mount:
            return None
        by_name = self._by_lower_case.get(path.lower(), {})
        names = [name for name, quota in by_name.items() if quota.path.startswith(mount)]
        return by_name[max(names)] if names else None

    def at(self, scope: Scope) -> Q | None:
        return self._applied.get(scope)

    def add(self, quota: Q) -> None:
        self._by_scope.setdefault(scope_of(quota), {})[quota.name] = quota
        if quota.path != quota.path.lower():
            self._by_lower_case.setdefault(quota.path.lower(), {})[quota.name] = quota
        self._changed(quota, 1)

    def remove(self, quota: Q) -> None:
        del self._by_scope[scope_of(quota)][quota.name]
        same = self._by_lower_case.get(quota.path.lower(), {})
        if same.pop(quota.name, None) and not same:
            del self._by_lower_case[quota.path.lower()]
        self._changed(quota, -1)

    def _changed(self, quota: Q, change: int) -> None:
        """Update the indexes after a quota was added (`change` is 1) or removed (-1)."""
        scope = scope_of(quota)
        length = open_length(quota)
        if same := self._by_scope[scope]:
            self._applied[scope] = same[max(same)]
        else:
            del self._by_scope[scope], self._applied[scope]
        if quota.role:
            self._role_count += change
        self._length_counts[length] += change
        is_first_of_length = change > 0 and self._length_counts[length] == 1
        was_last_of_length = change < 0 and self._length_counts[length] == 0
        if length and (is_first_of_length or was_last_of_length):
            in_use = [each for each, count in self._length_counts.items() if each and count > 0]
            self._lengths = sorted(in_use, reverse=True)


def check_free(quota: Scoped, other: Scoped | None) -> None:
    """Raise `InvalidRequest` if a quota's scope is taken by one with another name. `other` has that scope now, if any."""
    if other is not None and other.name != quota.name:
        raise InvalidRequest(f'quota rule with similar properties exists under the name "{other.name}"')
