"""Finds the rules of an ACL that cover a path, and the one that decides. Pure. This is step 2 in `acl.py`.

A rule *covers* a path if its own path matches. A rule's path is *exact*, or a *pattern* with the wildcards `+` or `*`. A
request's path comes as a `Target` (`targets.py`). Its *folds* normalise the segments that have several spellings, and its
`slash` says whether a slash at the end matters.

**The most specific rule decides alone**, even over a wider `deny`. The order is Vault's (`rule_index.py`): the first wildcard
counts most, so `kv/d*` is more specific than `kv/+/app/x`.

    policy a: read, delete on kv/*; deny on kv/data/*; read on kv/data/app/*
    read kv/data/app/x: permitted
    delete kv/data/app/x: denied

**A rule covers every spelling** of a name that the route normalises. Rules that differ only in that spelling merge.

    policy a: read on sys/policy/*; read on sys/policy/ops; deny on sys/policy/OPS
    read sys/policy/Ops: denied

`_for_folder` and `_for_optional_slash` have the rules for a slash at the end of a path.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, reduce
from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.compiling import Merged
from conclave.core.policy.permissions import Permissions, merged
from conclave.core.policy.rule_index import RuleIndex, is_pattern, precedence
from conclave.core.policy.rule_tree import Branch, rule_tree
from conclave.core.policy.targets import GUESSED, Fold, Slash, Target, as_target
from conclave.sdk.engine import Operation

SCANNED_MAX: Final = 16
"""With at most this many patterns, `deciding` first tries them one by one. That mostly saves building an index."""


class Covering(Struct, frozen=True):
    """The merged rules for one path that cover a request."""

    path: str  # in its normal spelling
    written: list[str]  # the paths as the policies have them
    permissions: Permissions
    parts: tuple[Covering, ...] = ()  # after `_restricted`: each rule whose denial or conditions it has


class RuleSet:
    """Finds the rules for a path. Its indexes are created at their first use."""

    def __init__(self, rules: Merged) -> None:
        self.by_path = rules.by_path
        self.patterns = rules.patterns
        # The `precedence` of each pattern, the highest first. With too many patterns it is empty, and the index decides.
        self._scanned = sorted(rules.patterns.values(), reverse=True) if len(rules.patterns) <= SCANNED_MAX else ()
        self._near: tuple[tuple[str, ...], Sequence[Permissions]] = ((), ())  # the last call of `near`

    def covering(self, target: Target) -> list[Covering]:
        """Return the rules that cover a target. The first one decides."""
        if GUESSED in target.folds.values():
            return self._without_plugin(target)
        found = self.matches(target.path, target.folds)
        if target.path.endswith("/"):
            return _for_folder(found, self.matches(target.path[:-1], target.folds), target.listing)
        if target.slash is Slash.MATTERS:
            return found
        return _for_optional_slash(found, self.matches(target.path + "/", target.folds), target.slash)

    def deciding(self, path: str | Target) -> Permissions | None:
        """Return the permissions of the first `covering` rule.

        A *plain* path has no other spellings, and no slash at its end, not even an optional one. For such a path, this
        finds the same rule faster, without calling `covering`.
        """
        if not isinstance(path, str) and not path.folds and path.slash is Slash.MATTERS and path.path[-1:] != "/":
            path = path.path
        if not isinstance(path, str) or path.endswith("/"):
            found = self.covering(as_target(path))
            return found[0].permissions if found else None
        if path in self.by_path and path not in self.patterns:
            return self.by_path[path]
        # Each item is a `precedence`, the highest first. `length` is that of the text before the first wildcard, and
        # `wildcards` is 0 unless the rule has `+` segments. A rule without `+` matches if that text does. For a rule with
        # `+`, the index must decide.
        for length, _, wildcards, _, rule in self._scanned:
            if path.startswith(rule[:length]):
                if wildcards:
                    break
                return self.by_path[rule]
        patterns = self._pattern_index.matches(path)
        return self.by_path[max(patterns, key=self.patterns.__getitem__)] if patterns else None

    def _without_plugin(self, target: Target) -> list[Covering]:
        """Return the rules for the path as it is spelled; none if any rule for a similar name says something else.

        Only a mount's plugin knows which spellings name the same object, and this node has not loaded it. A rule for
        `role/Prod` may or may not cover `role/prod`. So `GUESSED` treats names as similar if they differ only in case, or
        have one punctuation mark in place of another.
        """
        found = self.covering(structs.replace(target, folds={}))
        bare = target.path.removesuffix("/")
        for path in (bare, bare + "/") if found else ():
            guess = "/".join(GUESSED(each) if at in target.folds else each for at, each in enumerate(path.split("/")))
            similar = {each for rule in self.matches(guess, target.folds) for each in rule.written}
            # A rule that matches only a similar name must equal the deciding rule, apart from the policies that it is from.
            for each in similar.difference(self.index.matches(path)):
                if structs.replace(self.by_path[each], sources=found[0].permissions.sources) != found[0].permissions:
                    return []
        return found

    def all_matches(self, target: Target) -> list[Covering]:
        """Return the rules that match a target with or without its last slash.

        Unlike `covering`, this does not combine the rules for the two forms, so the first rule need not be the deciding one.
        """
        if not self.by_path:
            return []
        found = self.matches(target.path, target.folds)
        if target.path.endswith("/"):
            found += self.matches(target.path[:-1], target.folds)
        elif target.slash is not Slash.MATTERS:
            found += self.matches(target.path + "/", target.folds)
        return found

    def matches(self, path: str, folds: Mapping[int, Fold]) -> list[Covering]:
        """Return the rules that match exactly this path, the most specific one first."""
        if folds:
            found = self.index.spelled_matches(path, folds)
        else:
            found = {each: [each] for each in self._pattern_index.matches(path)}
            if path in self.by_path:
                found[path] = [path]
        return ranked(
            Covering(normal, written, reduce(merged, map(self.by_path.__getitem__, written)))
            for normal, written in found.items()
        )

    def near(self, starts: tuple[str, ...]) -> Sequence[Permissions]:
        """Return the permissions of each rule that could match a path with one of these starts, as it is spelled."""
        last_starts, found = self._near
        if starts != last_starts:
            found = [each for path, each in self.by_path.items() if _may_start_with(path, starts)]
            self._near = starts, found
        return found

    # `_pattern_index` has only the patterns, because an exact rule is found in `by_path`. `index` has the exact rules, too,
    # as a search for other spellings needs them.
    @cached_property
    def _pattern_index(self) -> RuleIndex:
        return RuleIndex(self.patterns)

    @cached_property
    def index(self) -> RuleIndex:
        rules = self.by_path
        return RuleIndex(rules, lambda path: rules[path].grants)

    @cached_property
    def tree(self) -> Branch:
        return rule_tree((path, each.grants) for path, each in self.by_path.items())

    @cached_property
    def subscribed_paths(self) -> list[str]:
        return [path for path, each in self.by_path.items() if each.has_events]


def ranked(rules: Iterable[Covering]) -> list[Covering]:
    return sorted(rules, key=lambda each: precedence(each.path), reverse=True)


def _for_folder(with_slash: list[Covering], without: list[Covering], listing: Operation) -> list[Covering]:
    """Order the rules for a folder such as "a/": exact ones for "a/" and for "a", then patterns that match "a/", then "a".

    **A rule for a folder's name restricts its listing.** An exact one decides alone, even if it lacks `list`. A pattern for
    "a" adds its denial, approvals and wrapping to a less specific one for "a/", unless a narrower one grants the listing.

        policy a: list on kv/*; deny on kv/metadata/+/+; list on kv/metadata/app/+; read on kv/metadata/pay/+
        list kv/metadata/app/x: permitted
        list kv/metadata/pay/x: denied
    """
    rules = {each.path: each for each in (*with_slash, *without)}.values()
    found = sorted(rules, key=lambda each: is_pattern(each.path))  # Exact rules move to the front, in their order.
    # The rules for "a" restrict in turn, the most specific first. The first one that grants the listing is the last to do so.
    for rule in without:
        found = _restricted(found, rule)
        if listing in rule.permissions.capabilities:
            break
    return found


def _for_optional_slash(without: list[Covering], with_slash: list[Covering], slash: Slash) -> list[Covering]:
    """Order the rules for a path whose trailing slash means nothing. Those for `a` and for `a/` merge.

    **A rule for the paths below grants only with the slash**, and only if no rule without `*` covers the path itself.
    Without the slash, it can still restrict.

        policy a: read on sys/mounts/kv/*; read on sys/mounts/p*; deny on sys/mounts/pki/*
        read sys/mounts/kv/: permitted
        read sys/mounts/kv: denied
        read sys/mounts/pki: denied
    """
    rules = {each.path: each for each in without}
    # The rules for the paths below, such as `a/*`: they match `a/`, but not `a`.
    below = [each for each in with_slash if not each.path.endswith("/") and each.path not in rules]
    # A rule for `a/` becomes one for `a`, and merges with the rule that `a` may have already.
    for each in (each for each in with_slash if each.path.endswith("/")):
        same = rules.get(each.path[:-1])
        permissions = each.permissions if same is None else merged(same.permissions, each.permissions)
        rules[each.path[:-1]] = Covering(each.path[:-1], [*(same.written if same else ()), *each.written], permissions)
    found = ranked(rules.values())
    # `TRIMMED` means that the client sent `a/`. The rules for the paths below then compete with the others, unless the most
    # specific rule for the path itself has no `*`.
    if slash is Slash.TRIMMED and (not found or found[0].path.endswith("*")):
        return ranked([*found, *below])
    # Otherwise they grant nothing. But the most specific of them still restricts, if it ends in `*`.
    return _restricted(found, below[0]) if found and below and below[0].path.endswith("*") else found


def _restricted(found: list[Covering], guard: Covering) -> list[Covering]:
    """Give the first rule the denial, approvals and wrapping of `guard`, if the first is less specific."""
    first = found[0]
    # A rule that `only_grants` has capabilities, but no `deny` and no condition. So it has no restriction to pass on.
    if guard.permissions.only_grants or precedence(guard.path) <= precedence(first.path):
        return found
    if not guard.permissions.grants:  # It denies, or has no capabilities, so it decides in place of the first rule.
        return [guard, *(each for each in found if each.path != guard.path)]
    permissions = first.permissions.restricted_by(guard.permissions)
    parts = first.parts or (() if first.permissions.only_grants else (first,))
    both = Covering(first.path, [*first.written, *guard.written], permissions, (*parts, guard))
    return [both, *(each for each in found[1:] if each.path != guard.path)]


def _may_start_with(rule_path: str, starts: tuple[str, ...]) -> bool:
    literal = rule_path.partition("+")[0].partition("*")[0]
    return rule_path.startswith(starts) or (literal != rule_path and any(each.startswith(literal) for each in starts))
