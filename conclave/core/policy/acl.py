"""A token's compiled policies: permitted requests, and the capabilities of a path. Pure.

Rules for the same path in several policies are merged: capabilities are combined, `deny` overrides all others, parameter
lists and control groups are merged. Exactly one rule applies to a request, the most specific match:

    exact path  >  pattern with a later first wildcard  >  one that does not end in `*`  >  one with fewer `+`
                >  the longer  >  the last in alphabetical order

`*` is a wildcard only at the end, and matches any rest; `+` as a whole segment matches one segment. Elsewhere both are
ordinary characters. The order does not depend on the requested path, so patterns are sorted once, and the first match
applies.

A listing has a trailing slash: "secret/metadata/" matches `secret/metadata/*`, also an exact rule without the slash, or if
there is no other match, a pattern without it.

Source: Vault's page "Policies"; precedence measured on a real server, and compared with it by `tests/compat/policies.py`.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter, itemgetter
from typing import Any, Final
from weakref import WeakKeyDictionary

from msgspec import Struct
from typing_extensions import override

from conclave.core.policy.control_groups import ControlGroup, combined
from conclave.core.policy.parameter_rules import parameters_fit
from conclave.core.policy.policies import Policy, Rule, Scalar
from conclave.core.policy.rule_tree import Branch, descend, rule_tree
from conclave.formats.globs import matches_glob
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT

_LIST: Final = Operation.LIST
_SCAN: Final = Operation.SCAN
"""Module-level names, because each request needs them, and enum members are slower."""
_CAPABILITY: Final = {
    Operation.READ: "read",
    Operation.CREATE: "create",
    Operation.UPDATE: "update",
    Operation.PATCH: "patch",
    Operation.DELETE: "delete",
    Operation.LIST: "list",
    Operation.SCAN: "scan",
    Operation.RECOVER: "recover",
}
_CONSTRAINED: Final = frozenset({Operation.READ, Operation.CREATE, Operation.UPDATE, Operation.PATCH})
"""Operations whose parameters a rule can restrict; for others, they are ignored, as in Vault."""


class Permissions(Struct, frozen=True):
    """The combined permissions of all rules for one path."""

    capabilities: frozenset[str]
    allowed: dict[str, list[Scalar]]
    denied: dict[str, list[Scalar]]
    required: frozenset[str]
    min_wrapping_ttl_seconds: int
    max_wrapping_ttl_seconds: int
    is_plain: bool  # no conditions besides the capabilities
    event_types: frozenset[str] = frozenset()  # patterns of the events that `subscribe` grants
    control_group: ControlGroup | None = None

    @property
    def is_denied(self) -> bool:
        """Whether a `deny` closes the path."""
        return "deny" in self.capabilities

    @property
    def has_events(self) -> bool:
        """Whether events of some type are permitted."""
        return bool(self.event_types) and "subscribe" in self.capabilities and not self.is_denied


class Acl:
    """The permissions of a token. Immutable; shared by all tokens with the same policies and entity."""

    __slots__ = (
        "_by_start",
        "_exact",
        "_lengths",
        "_patterns",
        "_reach",
        "_since_ns",
        "_subscribed",
        "_tree",
        "ahead_ns",
        "expires_ns",
        "is_root",
    )

    def __init__(self, rules: "_Rules", *, is_root: bool, expires_ns: int = 0) -> None:
        """Use `compile`."""
        self._exact = rules.by_path
        self._patterns: dict[str, Permissions] = {}  # the first matching one applies
        self._by_start: dict[str, list[_Pattern]] = {}
        for pattern in sorted(rules.patterns.values(), key=attrgetter("precedence"), reverse=True):
            self._patterns[pattern.path] = self._exact.pop(pattern.path)
            self._by_start.setdefault(pattern.start, []).append(pattern)
        self._lengths = tuple(dict.fromkeys(map(len, self._by_start)))  # descending
        self._reach: _Reach | None = None  # created on demand, as the next ones
        self._tree: Branch | None = None
        self._subscribed: list[str] | None = None
        self._since_ns = 0
        self.is_root = is_root
        self.expires_ns = expires_ns
        self.ahead_ns: int | None = None  # that of `compile`, if any policy or rule has an expiry

    @classmethod
    def compile(
        cls,
        policies: Sequence[Policy],
        fill: Callable[[str], str | None] | None = None,
        now_ns: int = 0,
        ahead_ns: int = 0,
    ) -> "Acl":
        """Compile policies. The result is valid until `expires_ns`, unless that is 0.

        Args:
            policies: the policies of a token.
            fill: resolves the templates in a rule's path for the token's entity; if it returns None, or is None itself, the
                rule is omitted.
            now_ns: the time; expired rules are omitted.
            ahead_ns: `now_ns` minus the wall clock, because the expiry of a rule is a date.
        """
        rules, expiries, is_root = _Rules(), set(), False
        for policy in policies:
            is_root |= policy.name == ROOT
            expiries.add(policy.expires_ns)
            if 0 < policy.expires_ns <= now_ns:
                continue
            fixed, variable = _parts_of(policy)
            rules.extend(fixed)
            for rule in variable:
                expiries.add(rule.expires_ns and rule.expires_ns + ahead_ns)
                if 0 < rule.expires_ns <= now_ns - ahead_ns:
                    continue
                path = rule.path if not rule.is_templated else fill(rule.path) if fill is not None else None
                if path is not None:
                    rules.add(path, rule)
        acl = cls(rules, is_root=is_root)
        if any(expiries):
            acl.ahead_ns = ahead_ns
            acl.expires_ns = min((each for each in expiries if each > now_ns), default=0)
            acl._since_ns = max((each for each in expiries if each <= now_ns), default=0)
        return acl

    def is_outdated(self, now_ns: int, ahead_ns: int) -> bool:
        """Tell whether other rules have expired than at `compile`, or the wall clock was set."""
        return 0 < self.expires_ns <= now_ns or now_ns < self._since_ns or self.ahead_ns not in (None, ahead_ns)

    def check(
        self,
        path: str,
        operation: Operation,
        *,
        parameters: Callable[[], Mapping[str, Any]] | None = None,
        sudo_needed: bool = False,
        exists: Callable[[], bool | None] | None = None,
        wrap_ttl_seconds: int | None = None,
        is_granted: bool = False,
        is_approved: bool = False,
    ) -> bool:
        """Whether a request is permitted.

        Args:
            path: without the version prefix; for a listing, with or without a trailing slash.
            operation: the requested one; UPDATE becomes CREATE if `exists` returns False.
            parameters: returns the request's fields; called only if a rule restricts them.
            sudo_needed: whether the path also requires the `sudo` capability.
            exists: tells whether a write would update, None if there is no difference; called only if the matching rule
                distinguishes the two.
            wrap_ttl_seconds: the requested lifetime of the wrapping token; None without wrapping.
            is_granted: whether the operation needs no capability; `deny` and conditions still apply.
            is_approved: whether to permit an operation that a control group guards.

        Raises:
            InvalidRequest: the parameters need too many comparisons.
        """
        if self.is_root:
            return True
        if (operation is _LIST or operation is _SCAN) and not path.endswith("/"):
            path += "/"
        found = self._find(path)
        if found is None:
            return is_granted
        granted = found.capabilities
        if operation is Operation.UPDATE and exists is not None and ("create" in granted) != ("update" in granted):
            operation = Operation.CREATE if exists() is False else operation
        is_capable = is_granted or _CAPABILITY[operation] in granted
        if not is_capable or "deny" in granted or (sudo_needed and "sudo" not in granted):
            return False
        if found.is_plain:
            return True
        if found.control_group is not None and not is_approved:
            is_new = operation is Operation.UPDATE and exists is not None and exists() is False
            if found.control_group.of(Operation.CREATE if is_new else operation):
                return False
        if not _wrapping_fits(found, wrap_ttl_seconds):
            return False
        if operation not in _CONSTRAINED:
            return True
        given = parameters() if parameters is not None else {}
        return found.required <= given.keys() and parameters_fit(found.allowed, found.denied, given)

    def control_group(self, path: str, operation: Operation) -> ControlGroup | None:
        """Return the factors that guard an operation, whether or not it is permitted; None if there are none."""
        if operation.is_listing and not path.endswith("/"):
            path += "/"
        found = None if self.is_root else self._find(path)
        return None if found is None or found.control_group is None else found.control_group.of(operation)

    def may_subscribe(self, path: str, event_type: str) -> bool:
        """Whether an event is permitted. As in Vault, `list` is not needed, and a rule's other conditions do not apply."""
        if self.is_root:
            return True
        found = self._find(path)
        return (
            found is not None and found.has_events and any(matches_glob(each, event_type) for each in found.event_types)
        )

    @property
    def subscribed_paths(self) -> list[str]:
        """The paths of the rules that permit events."""
        if self._subscribed is None:
            rules = (*self._exact.items(), *self._patterns.items())
            self._subscribed = ["*"] if self.is_root else [path for path, each in rules if each.has_events]
        return self._subscribed

    @property
    def size(self) -> int:
        """The number of rules."""
        return len(self._exact) + len(self._patterns)

    @property
    def characters(self) -> int:
        """The length of all rules' paths."""
        return sum(map(len, self._exact)) + sum(map(len, self._patterns))

    def capabilities(self, path: str) -> list[str]:
        """Return the sorted capabilities at a path; ["deny"] for none, ["root"] for all."""
        if self.is_root:
            return ["root"]
        found = self._find(path)
        return ["deny"] if found is None else _shown(found)

    def described(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        """Return the sorted capabilities of exact paths, and of prefixes (without their `*`); rules with `+` are omitted."""
        exact = {path: _shown(permissions) for path, permissions in self._exact.items()}
        prefixes = {
            path[:-1]: _shown(permissions)
            for path, permissions in self._patterns.items()
            if not _has_segment_wildcard(path)
        }
        return exact, prefixes

    def described_wildcards(self) -> dict[str, list[str]]:
        """Return the sorted capabilities of the rules that `described` omits, by their paths as written."""
        return {path: _shown(each) for path, each in self._patterns.items() if _has_segment_wildcard(path)}

    def reaches(self, prefix: str) -> bool:
        """Whether anything is permitted at or below `prefix` ("secret/")."""
        if self._reach is None:
            self._reach = _Reach([*self._exact.items(), *self._patterns.items()])
        return self.is_root or self._reach.includes(prefix)

    def branches(self, folder: str) -> Sequence[Branch]:
        """Return the rules that distinguish paths below a folder ("secret/data/")."""
        if self._tree is None:
            rules = () if self.is_root else (*self._exact.items(), *self._patterns.items())
            self._tree = rule_tree((path, bool(each.capabilities) and not each.is_denied) for path, each in rules)
        return descend([self._tree], folder)

    def _find(self, path: str) -> Permissions | None:
        without_slash = path.removesuffix("/")
        if without_slash == path:
            return self._exact.get(path) or self._match(path)
        return (
            self._exact.get(path) or self._exact.get(without_slash) or self._match(path) or self._match(without_slash)
        )

    def _match(self, path: str) -> Permissions | None:
        """Return the permissions of the first matching pattern. Only patterns with the same start are searched one by one."""
        segments = None
        for length in self._lengths:
            if length > len(path):
                continue
            for pattern in self._by_start.get(path[:length], ()):
                if pattern.segments is None or pattern.segments.matches(segments := segments or path.split("/")):
                    return self._patterns[pattern.path]
        return None


class AclBelow(Acl):
    """The permissions of a token in a namespace below its own, at `prefix` ("app/"), for paths within that namespace."""

    __slots__ = ("_outer", "_prefix")

    def __init__(self, outer: Acl, prefix: str) -> None:
        super().__init__(_Rules(), is_root=outer.is_root, expires_ns=outer.expires_ns)
        self._outer = outer
        self._prefix = prefix

    @override
    def described(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        exact, prefixes = self._outer.described()
        nearest = max(filter(self._prefix.startswith, prefixes), key=len, default=None)
        return self._inside(exact), self._inside(prefixes) | ({} if nearest is None else {"": prefixes[nearest]})

    @override
    def described_wildcards(self) -> dict[str, list[str]]:
        rules = reversed(self._outer.described_wildcards().items())  # of two with the same rest, the deciding one stays
        return {rest: each for path, each in rules if (rest := rule_below(path, self._prefix))}

    def _inside(self, rules: dict[str, list[str]]) -> dict[str, list[str]]:
        return {path.removeprefix(self._prefix): each for path, each in rules.items() if path.startswith(self._prefix)}

    @override
    def reaches(self, prefix: str) -> bool:
        return self._outer.reaches(self._prefix + prefix)

    @override
    def branches(self, folder: str) -> Sequence[Branch]:
        return self._outer.branches(self._prefix + folder)

    def _find(self, path: str) -> Permissions | None:
        return self._outer._find(self._prefix + path)  # noqa: SLF001  (of the base class)


def _shown(permissions: Permissions) -> list[str]:
    return ["deny"] if permissions.is_denied or not permissions.capabilities else sorted(permissions.capabilities)


def covering(rule_paths: Iterable[str], requested: str) -> list[str]:
    """Return the paths of the rules that cover a path, the deciding one first."""
    known = set(rule_paths)
    patterns = sorted(filter(is_pattern, known), key=_precedence, reverse=True)
    found: list[str] = []
    without_slash = requested.removesuffix("/")
    found += [each for each in dict.fromkeys((requested, without_slash)) if each in known and not is_pattern(each)]
    segmented = {pattern: _Segments(pattern) for pattern in patterns if _has_segment_wildcard(pattern)}
    for path in dict.fromkeys((requested, without_slash)):
        segments = path.split("/")
        found += [
            pattern
            for pattern in patterns
            if (segmented[pattern].matches(segments) if pattern in segmented else path.startswith(pattern[:-1]))
        ]
    return list(dict.fromkeys(found))


def rule_below(rule_path: str, folder: str) -> str | None:
    """Return the part of a rule's path that applies within a folder; None if the rule covers nothing there.

    >>> rule_below("secret/+/shop/*", "secret/data/"), rule_below("sec*", "secret/data/")
    ('shop/*', '*')
    """
    for segment in folder.split("/")[:-1]:
        head, slash, rule_path = rule_path.partition("/")
        if not slash:
            return "*" if head.endswith("*") and segment.startswith(head[:-1]) else None
        if head not in ("+", segment):
            return None
    return rule_path


# -- patterns --


def is_pattern(path: str) -> bool:
    """Whether a rule's path has a wildcard."""
    return path.endswith("*") or _has_segment_wildcard(path)


def _has_segment_wildcard(path: str) -> bool:
    return "+" in path and "+" in path.split("/")


def _precedence(path: str) -> tuple[int, bool, int, int, str]:
    """Return the sort key of a pattern; the greatest has precedence.

    In a pattern with `+` as a segment, the first `+` counts as the first wildcard even if it is an ordinary character.
    """
    segments = path.split("/").count("+") if "+" in path else 0
    first = path.index("+") if segments else len(path) - 1
    return first, not path.endswith("*"), -segments, len(path), path


class _Segments:
    """A pattern with `+`, compared with the segments of a path. Compiling a policy's patterns could take a second."""

    __slots__ = ("_is_open", "_last", "_literals", "_wanted", "count")

    def __init__(self, pattern: str) -> None:
        self._is_open = pattern.endswith("*")
        segments = pattern.removesuffix("*").split("/")
        self.count = len(segments)
        self._last = segments.pop() if self._is_open else ""  # the start of a segment
        places = [place for place, segment in enumerate(segments) if segment != "+"]
        self._literals: Callable[[list[str]], object] = itemgetter(*places) if places else _no_literals
        self._wanted = self._literals(segments)

    def matches(self, segments: list[str]) -> bool:
        """Whether the segments of a path match."""
        if len(segments) < self.count or self._literals(segments) != self._wanted:
            return False
        if not self._is_open:
            return len(segments) == self.count
        return self._last == "+" or segments[self.count - 1].startswith(self._last)


class _Pattern(Struct, frozen=True, gc=False):
    """A rule's path with a wildcard."""

    path: str
    precedence: tuple[int, bool, int, int, str]
    start: str  # before the first wildcard
    segments: _Segments | None  # None: each path with that start matches


def _no_literals(_segments: list[str]) -> None:
    return


class _Reach:
    """An index of all permitted paths, so that not every rule must be examined.

    User interfaces query this for every mount; there may be thousands of mounts and of rules.
    """

    __slots__ = ("_beginnings", "_paths", "_with_segments")

    def __init__(self, rules: Iterable[tuple[str, Permissions]]) -> None:
        allowed = [path for path, each in rules if each.capabilities and not each.is_denied]
        self._with_segments = [path for path in allowed if _has_segment_wildcard(path)]
        plain = [path for path in allowed if not _has_segment_wildcard(path)]
        self._beginnings = {path[:-1] for path in plain if path.endswith("*")}
        self._paths = sorted(self._beginnings.union(path for path in plain if not path.endswith("*")))

    def includes(self, prefix: str) -> bool:
        """Whether some rule covers `prefix` or a path below it."""
        mount = prefix.rstrip("/")
        if any(mount[:end] in self._beginnings for end in range(len(mount) + 1)):
            return True
        for start in (mount, mount + "/"):
            index = bisect_left(self._paths, start)
            if index < len(self._paths) and (self._paths[index] == mount or self._paths[index].startswith(mount + "/")):
                return True
        return any(_overlaps(path, prefix) for path in self._with_segments)


def _overlaps(rule_path: str, prefix: str) -> bool:
    """Whether a rule can match a path that starts with `prefix`."""
    is_open = rule_path.endswith("*")
    rule_segments = (rule_path[:-1] if is_open else rule_path).split("/")
    wanted = prefix.rstrip("/").split("/")
    for number, (have, want) in enumerate(zip(rule_segments, wanted, strict=False)):
        if is_open and number == len(rule_segments) - 1:
            return want.startswith(have)
        if have not in ("+", want):
            return False
    return len(rule_segments) >= len(wanted)


# -- merging --


class _Rules(Struct, gc=False):
    """Merged rules."""

    by_path: dict[str, Permissions] = {}
    patterns: dict[str, _Pattern] = {}

    def add(self, path: str, rule: Rule) -> None:
        permissions, before = _permissions_of(rule), self.by_path.get(path)
        self.by_path[path] = permissions if before is None else _merge(before, permissions)
        if before is None and is_pattern(path):
            precedence = _precedence(path)
            segments = _Segments(path) if _has_segment_wildcard(path) else None
            self.patterns[path] = _Pattern(path, precedence, path[: precedence[0]], segments)

    def extend(self, other: "_Rules") -> None:
        own, more = self.by_path, other.by_path
        shared = {path: _merge(own[path], more[path]) for path in own.keys() & more.keys()}
        own |= more
        own |= shared
        self.patterns |= other.patterns


_parts: Final[WeakKeyDictionary[Policy, tuple[_Rules, tuple[Rule, ...]]]] = WeakKeyDictionary()


def _parts_of(policy: Policy) -> tuple[_Rules, tuple[Rule, ...]]:
    """Return the rules that are the same for each token and time, merged once for all of them; and the other rules."""
    parts = _parts.get(policy)
    if parts is None:
        fixed, variable = _Rules(), []
        for rule in policy.rules:
            if rule.expires_ns or rule.is_templated:
                variable.append(rule)
            else:
                fixed.add(rule.path, rule)
        parts = _parts[policy] = fixed, tuple(variable)
    return parts


def _permissions_of(rule: Rule) -> Permissions:
    if rule.is_plain and not rule.event_types:
        return _plain(rule.capabilities)
    return Permissions(
        rule.capabilities,
        rule.allowed_parameters or {},
        rule.denied_parameters or {},
        frozenset(name.lower() for name in rule.required_parameters),
        rule.min_wrapping_ttl_seconds,
        rule.max_wrapping_ttl_seconds,
        rule.is_plain,
        rule.event_types,
        rule.control_group,
    )


def _merge(one: Permissions, other: Permissions) -> Permissions:
    is_plain = one.is_plain and other.is_plain
    if is_plain and not (one.event_types or other.event_types):
        return _plain(one.capabilities | other.capabilities)
    return Permissions(
        one.capabilities | other.capabilities,
        _merge_parameters(one.allowed, other.allowed),
        _merge_parameters(one.denied, other.denied),
        one.required | other.required,
        _least(one.min_wrapping_ttl_seconds, other.min_wrapping_ttl_seconds),
        _least(one.max_wrapping_ttl_seconds, other.max_wrapping_ttl_seconds),
        is_plain,
        one.event_types | other.event_types,
        combined(one.control_group, other.control_group),
    )


@lru_cache(1024)
def _plain(capabilities: frozenset[str]) -> Permissions:
    """Return permissions without conditions; the same object for all paths with these capabilities."""
    return Permissions(capabilities, {}, {}, frozenset(), 0, 0, is_plain=True)


def _least(one: int, other: int) -> int:
    return min(one, other) if one and other else one or other


def _merge_parameters(one: dict[str, list[Scalar]], other: dict[str, list[Scalar]]) -> dict[str, list[Scalar]]:
    merged = dict(one)
    for name, values in other.items():
        before = merged.get(name)
        if before is None:
            merged[name] = values
        else:
            merged[name] = [*before, *values] if before and values else []
    return merged


# -- conditions --


def _wrapping_fits(permissions: Permissions, wrap_ttl_seconds: int | None) -> bool:
    shortest, longest = permissions.min_wrapping_ttl_seconds, permissions.max_wrapping_ttl_seconds
    if not shortest and not longest:
        return True
    if wrap_ttl_seconds is None:
        return False
    return wrap_ttl_seconds >= shortest and (not longest or wrap_ttl_seconds <= longest)
