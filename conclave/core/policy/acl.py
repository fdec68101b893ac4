"""A token's compiled policies: permitted requests, and the capabilities of a path. Pure.

One rule grants a request: the most specific match (`rule_index.py`), merged with all rules for the same path
(`permissions.py`). Rules that differ only in the spelling of a name are rules for the same path.

A listing has a trailing slash: "secret/metadata/" matches `secret/metadata/*`, also an exact rule without the slash, or if
there is no other match, a pattern without it.

A guard (a `deny`, an approval or a condition) holds whatever way a request takes. So a more specific rule for the path with
or without a slash can restrict a request, and so can a rule for the same request at another route (`Acl.guards`).

Otherwise, policies add up (`_adds_up`). A token may do everything on `*`, and writes the group "leads" by its id:

    a further rule                        in the same policy    in another policy
    deny on identity/group/name/*         denied                denied
    read on identity/group/name/leads     denied                denied
    read on identity/group/name/*         denied                permitted
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import reduce
from itertools import chain
from typing import Any, Final, ParamSpec
from weakref import WeakKeyDictionary

from msgspec import Struct, structs
from typing_extensions import override

from conclave.core.policy.control_groups import ControlGroup, combined
from conclave.core.policy.parameter_rules import parameters_fit
from conclave.core.policy.permissions import Permissions, common, granting, merged, permissions_of
from conclave.core.policy.policies import ZERO_TIME_NS, Policy, Rule
from conclave.core.policy.rule_index import Precedence, RuleIndex, has_segment_wildcard, is_pattern, precedence
from conclave.core.policy.rule_tree import Branch, descend, rule_tree
from conclave.core.policy.targets import Fold, Slash, Target, as_target
from conclave.formats.globs import matches_glob
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT

SCANNED_MAX: Final = 16
"""So few patterns are first tried in order of precedence, which mostly spares the time and memory of an index."""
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
READING: Final = frozenset({Operation.READ, Operation.LIST, Operation.SCAN})


class Covering(Struct, frozen=True):
    """The rules for one path that cover a request.

    Attributes:
        path: theirs, in its normal spelling.
        written: theirs, as they are written.
        restriction: a more specific rule whose conditions are part of the permissions.
    """

    path: str
    written: list[str]
    permissions: Permissions
    restriction: "Covering | None" = None


_NO_RULE: Final = Covering("", [], permissions_of(Rule("", frozenset())))
_OWN_ROUTE: Final = Target("")
OF_ROOT: Final = permissions_of(Rule("*", frozenset(_CAPABILITY.values())), ROOT)
P = ParamSpec("P")


def _as_predicate(find: Callable[P, Permissions | None]) -> Callable[P, bool]:
    return lambda *args, **kwargs: find(*args, **kwargs) is not None


class Acl:
    """The permissions of a token. Immutable; shared by all tokens with the same policies and entity."""

    __slots__ = (
        "_exact",
        "_first",
        "_full_index",
        "_index",
        "_patterns",
        "_precedence",
        "_since_ns",
        "_subscribed",
        "_tree",
        "ahead_ns",
        "expires_ns",
        "is_root",
    )

    def __init__(self, rules: "_Rules", *, is_root: bool, expires_ns: int = 0) -> None:
        """Use `compile`."""
        self._exact = rules.settle().by_path
        self._precedence = rules.patterns
        self._patterns = {path: self._exact.pop(path) for path in rules.patterns}
        self._first = sorted(rules.patterns.values(), reverse=True) if len(rules.patterns) <= SCANNED_MAX else ()
        self._index: RuleIndex | None = None  # of the patterns; created on demand, as the next ones
        self._full_index: RuleIndex | None = None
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
        rules, restrictions, expiries, is_root = _Rules(), _Rules(), set(), False
        for policy in policies:
            is_root |= policy.name == ROOT
            expiries.add(policy.expires_ns)
            if 0 < policy.expires_ns <= now_ns:
                continue
            fixed, variable = _parts_of(policy)
            rules.extend(fixed)
            for rule in variable:
                expiries.add(rule.expires_ns and rule.expires_ns + ahead_ns)
                if ZERO_TIME_NS < rule.expires_ns <= now_ns - ahead_ns:
                    continue
                path = rule.path if not rule.is_templated else fill(rule.path) if fill is not None else None
                if path is not None:
                    kept = restrictions if rule.expires_ns == ZERO_TIME_NS else rules
                    kept.add(path, rule, policy.name)
        acl = _Restricted(rules, restrictions, is_root=is_root) if restrictions.by_path else cls(rules, is_root=is_root)
        if any(expiries):
            acl.ahead_ns = ahead_ns
            acl.expires_ns = min((each for each in expiries if each > now_ns), default=0)
            acl._since_ns = max((each for each in expiries if each <= now_ns), default=0)  # noqa: SLF001  (of this class)
        return acl

    def is_outdated(self, now_ns: int, ahead_ns: int) -> bool:
        """Tell whether other rules have expired than at `compile`, or the wall clock was set."""
        return 0 < self.expires_ns <= now_ns or now_ns < self._since_ns or self.ahead_ns not in (None, ahead_ns)

    def permitting(
        self,
        path: str | Target,
        operation: Operation,
        *,
        parameters: Callable[[], Mapping[str, Any]],
        sudo_needed: bool = False,
        exists: Callable[[], bool | None] | None = None,
        wrap_ttl_seconds: int | None = None,
        is_granted: bool = False,
        is_approved: bool = False,
    ) -> Permissions | None:
        """Return the rules that permit a request; None if it is denied.

        Args:
            path: without the version prefix; for a listing, with or without a trailing slash.
            operation: the requested one; UPDATE becomes CREATE if `exists` returns False.
            parameters: returns the request's fields, plain or `Decoded`; called only if a rule restricts them.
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
            return OF_ROOT
        if operation is _LIST or operation is _SCAN:
            path = as_target(path).of(operation)
        found = self._find(path)
        if found is None:
            return _NO_RULE.permissions if is_granted else None
        if sudo_needed and "sudo" not in found.capabilities:
            return None
        rules: list[tuple[Permissions, Collection[str], Target]] = [(found, (), _OWN_ROUTE)]
        if not isinstance(path, str) and path.others is not None:
            meant = Operation.CREATE if _creates(operation, exists) else operation
            guards = self.guards(path, meant)
            if sudo_needed and any(at.needs_sudo and "sudo" not in it.permissions.capabilities for at, it in guards):
                return None
            rules = [(found, self._reached(path) if found.denied else (), _OWN_ROUTE)]
            rules += [(guard.permissions, other.reached_by(guard.path), other) for other, guard in guards]
        for each, in_rule, route in rules:
            granted, meant = each.capabilities, route.operation or operation
            if ("create" in granted) != ("update" in granted) or each.control_group is not None:
                meant = route.operation or (Operation.CREATE if _creates(operation, exists) else operation)
            if "deny" in granted or not (is_granted or _CAPABILITY[meant] in granted):
                return None
            if each.is_plain:
                continue
            if each.control_group is not None and not is_approved and each.control_group.of(meant):
                return None
            if not each.fits_wrapping(wrap_ttl_seconds):
                return None
            if meant in _CONSTRAINED and not parameters_fit(
                each.allowed, each.denied, route.fields or parameters(), each.required, in_rule
            ):
                return None
        return found

    check = _as_predicate(permitting)

    def control_group(self, path: str | Target, operation: Operation) -> ControlGroup | None:
        """Return the factors that guard an operation, whether or not it is permitted; None if there are none."""
        target = as_target(path).of(operation)
        found = None if self.is_root else self._find(target)
        if found is None:
            return None
        groups = {operation: found.control_group}
        for other, guard in self.guards(target, operation):
            meant = other.operation or operation
            groups[meant] = combined(groups.get(meant), guard.permissions.control_group)
        return reduce(combined, [None if group is None else group.of(each) for each, group in groups.items()])

    def guards(self, target: Target, operation: Operation) -> list[tuple[Target, Covering]]:
        """Return the rules at a request's other routes that must permit it, too; each after that route.

        If a write that the request includes needs a grant, it is judged like a request of its own.
        """
        own = self.covering(target) if target.others is not None else []
        if not own or target.others is None:
            return []
        found = []
        for other in target.others():
            there = self.covering(other.of(operation))
            if other.needs_grant:
                found.append((other, there[0] if there else _NO_RULE))
            elif guard := _guard_among(there, other, own[0], target, operation):
                found.append((_as_granted(other, guard, operation), guard))
        return found

    def may_subscribe(self, path: str | Target, event_type: str) -> bool:
        """Whether an event is permitted. As in Vault, `list` is not needed, and a rule's other conditions do not apply.

        A rule in another spelling can hide an event, but grants none.
        """
        if self.is_root:
            return True
        if not isinstance(path, str) and not self.may_subscribe(path.path, event_type):
            return False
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

    def subscribed_types(self, rule_path: str) -> Collection[str]:
        """Return the `subscribe_event_types` of one of the `subscribed_paths`; not for a root token."""
        return (self._exact.get(rule_path) or self._patterns[rule_path]).event_types

    @property
    def size(self) -> int:
        """The number of rules."""
        return len(self._exact) + len(self._patterns)

    @property
    def characters(self) -> int:
        """The length of all rules' paths."""
        return sum(map(len, self._exact)) + sum(map(len, self._patterns))

    @property
    def segments(self) -> int:
        """The number of segments in all patterns, which bounds the size of their index."""
        return len(self._patterns) + "".join(self._patterns).count("/")

    def capabilities(self, path: str | Target) -> list[str]:
        """Return the sorted capabilities at a path; ["deny"] for none, ["root"] for all."""
        if self.is_root:
            return ["root"]
        found, target = _granted(self._find(path)), as_target(path)
        if target.path.endswith("/"):  # Different rules can decide about the two listings of a folder.
            found = (found - {"scan"}) | (_granted(self._find(target.of(_SCAN))) & {"scan"})
        return sorted(found) or ["deny"]

    def described(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        """Return the sorted capabilities of exact paths, and of prefixes (without their `*`); rules with `+` are omitted."""
        exact = {path: _shown(permissions) for path, permissions in self._exact.items()}
        prefixes = {
            path[:-1]: _shown(permissions)
            for path, permissions in self._patterns.items()
            if not has_segment_wildcard(path)
        }
        return exact, prefixes

    def described_wildcards(self) -> dict[str, list[str]]:
        """Return the sorted capabilities of the rules that `described` omits, by their paths, in order of precedence."""
        paths = sorted(filter(has_segment_wildcard, self._patterns), key=self._precedence.__getitem__, reverse=True)
        return {path: _shown(self._patterns[path]) for path in paths}

    def reaches(self, prefix: str) -> bool:
        """Whether anything is permitted at or below `prefix` ("secret/")."""
        return self.is_root or self._all_rules().reaches(prefix)

    def branches(self, folder: str) -> Sequence[Branch]:
        """Return the rules that distinguish paths below a folder ("secret/data/")."""
        if self._tree is None:
            rules = () if self.is_root else chain(self._exact.items(), self._patterns.items())
            self._tree = rule_tree((path, each.grants) for path, each in rules)
        return descend([self._tree], folder)

    def covering(self, path: str | Target) -> list[Covering]:
        """Return the rules that cover a path, the deciding ones first."""
        target = as_target(path)
        if target.path.endswith("/"):
            without = self._matches(target.path[:-1], target.folds)
            return _for_folder(self._matches(target.path, target.folds), without, target.listing)
        found = self._matches(target.path, target.folds)
        if target.slash is Slash.MATTERS:
            return found
        return _for_either(found, self._matches(target.path + "/", target.folds), target.slash)

    def _reached(self, target: Target) -> set[str]:
        """Return the placeholders that are part of the deciding rule's path."""
        return target.reached_by(self.covering(target)[0].path)

    def _find(self, path: str | Target) -> Permissions | None:
        if not isinstance(path, str) or path.endswith("/"):
            found = self.covering(path)
            return found[0].permissions if found else None
        exact = self._exact.get(path)
        if exact is not None:
            return exact
        for length, _, wildcards, _, rule in self._first:
            if path.startswith(rule[:length]):
                if wildcards:
                    break
                return self._patterns[rule]
        patterns = (self._index or self._pattern_rules()).matches(path)
        if len(patterns) > 1:
            return self._patterns[max(patterns, key=self._precedence.__getitem__)]
        return self._patterns[patterns[0]] if patterns else None

    def _matches(self, path: str, folds: Mapping[int, Fold]) -> list[Covering]:
        """Return the rules that match exactly this path, in order of precedence."""
        if folds:
            found = self._all_rules().spelled_matches(path, folds)
        else:
            found = {each: [each] for each in self._pattern_rules().matches(path) + [path] * (path in self._exact)}
        return _ranked(
            Covering(normal, written, reduce(merged, (self._exact.get(it) or self._patterns[it] for it in written)))
            for normal, written in found.items()
        )

    def _pattern_rules(self) -> RuleIndex:
        self._index = self._index or RuleIndex(self._patterns)
        return self._index

    def _all_rules(self) -> RuleIndex:
        if self._full_index is None:
            rules = self._exact | self._patterns
            self._full_index = RuleIndex(rules, lambda path: rules[path].grants)
        return self._full_index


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

    @override
    def covering(self, path: str | Target) -> list[Covering]:
        return self._outer.covering(as_target(path).below(self._prefix))

    @override
    def guards(self, target: Target, operation: Operation) -> list[tuple[Target, Covering]]:
        return self._outer.guards(target.below(self._prefix), operation)

    @override
    def _reached(self, target: Target) -> set[str]:
        return self._outer._reached(target.below(self._prefix))  # noqa: SLF001  (of the base class)

    @override
    def _find(self, path: str | Target) -> Permissions | None:
        whole = self._prefix + path if isinstance(path, str) else path.below(self._prefix)
        return self._outer._find(whole)  # noqa: SLF001  (of the base class)


class _Restricted(Acl):
    """Permits only what is permitted both with and without some rules; see `policies.ZERO_TIME_NS`."""

    __slots__ = ("_without",)

    def __init__(self, rules: "_Rules", restrictions: "_Rules", *, is_root: bool) -> None:
        restrictions.extend(rules.settle())
        super().__init__(restrictions, is_root=is_root)
        self._without = Acl(rules, is_root=is_root)

    @override
    def described(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        exact, prefixes = super().described()
        return (
            {path: self.capabilities(path) for path in exact},
            {path: self.capabilities(path + "*") for path in prefixes},
        )

    @override
    def described_wildcards(self) -> dict[str, list[str]]:
        return {path: self.capabilities(path) for path in super().described_wildcards()}

    @override
    def reaches(self, prefix: str) -> bool:
        return super().reaches(prefix) and self._without.reaches(prefix)

    @override
    def guards(self, target: Target, operation: Operation) -> list[tuple[Target, Covering]]:
        return super().guards(target, operation) + self._without.guards(target, operation)

    @override
    def _find(self, path: str | Target) -> Permissions | None:
        one, other = super()._find(path), self._without._find(path)  # noqa: SLF001  (of the base class)
        return one if one is None or one is other else common(one, other)


def _shown(permissions: Permissions) -> list[str]:
    return sorted(_granted(permissions)) or ["deny"]


def _granted(permissions: Permissions | None) -> frozenset[str]:
    return frozenset() if permissions is None or permissions.is_denied else permissions.capabilities


def _creates(operation: Operation, exists: Callable[[], bool | None] | None) -> bool:
    return operation is Operation.UPDATE and exists is not None and exists() is False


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


# -- other routes --


def _guard_among(
    there: list[Covering], route: Target, own: Covering, target: Target, operation: Operation
) -> Covering | None:
    """Return the most specific rule at another route if it `_is_about` a request, or `_decides` an included write.

    A rule that merely grants something else is either an exception or passed over, so it never hides a wider guard.
    """
    grantors = granting(own.permissions.sources, _CAPABILITY[target.operation or operation])
    sudo = {"sudo"} if target.needs_sudo and route.needs_sudo else set()
    is_first = True
    while there:
        rule, is_about = there[0], _is_about(there, route, own, target, operation)
        needed = {_CAPABILITY[_as_granted(route, rule, operation).operation or operation], *sudo}
        if not rule.permissions.only_grants or needed <= rule.permissions.capabilities:
            is_reopened = rule.permissions.is_denied and not is_first  # A narrower rule overrides it there, too.
            if is_about or not is_reopened:
                return rule if is_about or _decides(rule, route.operation) else None
        elif is_about and not _adds_up(rule, route, operation, grantors):
            return rule
        there, is_first = _ranked(there[1:]), False
    return None


def _adds_up(rule: Covering, route: Target, operation: Operation, grantors: set[str]) -> bool:
    """Tell whether a rule that merely grants something else at another route has no say in a request.

    A rule that only grants keeps its say in two cases. In one of the `grantors`, the policies that grant the request, its
    author meant an exception. And a rule that names an object protects it from changes. A template is a pattern and names
    none, so reading one's own entity takes no right away.
    """
    permissions = rule.permissions
    is_in_granting_policy = any(each.policy in grantors for each in permissions.sources)
    names_object = route.is_named_by(rule.path) and not all(each.is_templated for each in permissions.sources)
    changes_object = operation not in READING and not route.is_use
    return not (is_in_granting_policy or (names_object and changes_object))


def _is_about(there: list[Covering], route: Target, own: Covering, target: Target, operation: Operation) -> bool:
    """Tell whether the first rule at another route is about a request that the rule `own` grants at `target`.

    It is if it is an exception to `own`. It also is if it names the object more exactly, unless all rules there are only
    about other operations.
    """
    rule, spelled = there[0].restriction or there[0], target.spelled_by(own.path)
    if rule.path in (own.path, (own.restriction or own).path) or not route.is_meant_by(rule.path):
        return False
    is_exception = any(each.path == own.path for each in there)
    is_narrower = any(count > spelled.get(name, 0) for name, count in route.spelled_by(rule.path).items())
    same = {_CAPABILITY[operation], _CAPABILITY[route.twin or operation]}
    has_operation = any(same & each.permissions.capabilities for each in (rule, *there))
    return is_exception or (is_narrower and (has_operation or not rule.permissions.grants))


def _decides(rule: Covering, write: Operation | None) -> bool:
    return write is not None and (not rule.permissions.grants or _CAPABILITY[write] in rule.permissions.capabilities)


def _as_granted(route: Target, rule: Covering, operation: Operation) -> Target:
    """Let a request count as its twin, with the twin's approvals, if a rule grants only that."""
    granted = rule.permissions.capabilities
    if route.twin is not None and _CAPABILITY[route.twin] in granted and _CAPABILITY[operation] not in granted:
        return structs.replace(route, operation=route.twin)
    return route


# -- trailing slashes --


def _ranked(rules: Iterable[Covering]) -> list[Covering]:
    return sorted(rules, key=lambda each: precedence(each.path), reverse=True)


def _for_folder(with_slash: list[Covering], without: list[Covering], listing: Operation) -> list[Covering]:
    """Rank the rules of a path that ends in a slash. `deny` on `kv/team/+` closes "kv/team/a/", although `kv/*` grants it."""
    rules = {each.path: each for each in (*with_slash, *without)}.values()
    found = sorted(rules, key=lambda each: is_pattern(each.path))
    for rule in without:  # One that grants only other things must not hide a wider guard.
        found = _restricted(found, rule)
        if not rule.permissions.grants or _CAPABILITY[listing] in rule.permissions.capabilities:
            break
    return found


def _for_either(without: list[Covering], with_slash: list[Covering], slash: Slash) -> list[Covering]:
    """Rank the rules of a path whose trailing slash means nothing.

    `sys/mounts/a/` is another spelling of `sys/mounts/a`. But `sys/mounts/a/*` is about the paths below, and covers the
    mount itself only through the slash. So it grants only requests with a slash, unless a rule is about exactly this level.
    """
    rules = {each.path: each for each in without}
    below = [each for each in with_slash if not each.path.endswith("/") and each.path not in rules]
    for each in (each for each in with_slash if each.path.endswith("/")):
        same = rules.get(each.path[:-1])
        permissions = each.permissions if same is None else merged(same.permissions, each.permissions)
        rules[each.path[:-1]] = Covering(each.path[:-1], [*(same.written if same else ()), *each.written], permissions)
    found = _ranked(rules.values())
    if slash is Slash.TRIMMED and (not found or found[0].path.endswith("*")):
        return _ranked([*found, *below])
    return _restricted(found, below[0]) if found and below and below[0].path.endswith("*") else found


def _restricted(found: list[Covering], guard: Covering) -> list[Covering]:
    """Apply the restrictions of a rule to the deciding one, if that is a less specific pattern."""
    first = found[0]
    if not is_pattern(first.path) or precedence(guard.path) <= precedence(first.path):
        return found
    permissions = first.permissions.restricted_by(guard.permissions)
    if permissions is first.permissions:
        return found
    if permissions is guard.permissions:
        return [guard, *(each for each in found if each.path != guard.path)]
    both = Covering(first.path, [*first.written, *guard.written], permissions, guard)
    return [both, *(each for each in found[1:] if each.path != guard.path)]


# -- merging --


class _Rules(Struct, gc=False):
    """Merged rules.

    Attributes:
        repeated: further rules for a path, until `settle` merges them.
    """

    by_path: dict[str, Permissions] = {}
    patterns: dict[str, Precedence] = {}
    repeated: dict[str, list[Permissions]] = {}

    def add(self, path: str, rule: Rule, policy: str) -> None:
        permissions, before = permissions_of(rule, policy), self.by_path.get(path)
        self.by_path[path] = permissions
        if before is not None:
            self.repeated.setdefault(path, []).append(before)
            return
        if is_pattern(path):
            self.patterns[path] = precedence(path)

    def extend(self, other: "_Rules") -> None:
        own, more = self.by_path, other.by_path
        for path in own.keys() & more.keys():
            self.repeated.setdefault(path, []).append(own[path])
        own |= more
        self.patterns |= other.patterns

    def settle(self) -> "_Rules":
        """Merge the rules of each path in pairs: one by one, each would copy the parameters of all earlier ones."""
        for path, rules in self.repeated.items():
            rules.append(self.by_path[path])
            while len(rules) > 1:
                rules[:] = [reduce(merged, rules[at : at + 2]) for at in range(0, len(rules), 2)]
            self.by_path[path] = rules[0]
        self.repeated = {}
        return self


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
                fixed.add(rule.path, rule, policy.name)
        parts = _parts[policy] = fixed.settle(), tuple(variable)
    return parts
