"""Keeps a mount's grants under the written rules that limit them, when the paths of its secrets change.

A *grant* gives somebody access at one path of a mount, and a *written* rule is one in the text of a policy. A written rule
limits a grant in one of two ways (`core/policy/grants.py`):

* It is a *guard*: it denies, demands an approval, or has another condition.
* It is more specific than the grant, and lacks a capability that the grant gives.

The paths of secrets change when their mount moves, and when a kv mount gets versions: `secret/a` becomes `secret/data/a`.
Grants follow such a change, but written rules do not. So the change is rejected until each limiting rule has a
*counterpart* at the new paths, in the same policy: a denial, or the same rule.

For example, a group has a grant at `secret/`, and a policy denies `secret/payroll/*`. After a move to `kv/`, the grant would
cover `kv/payroll/`, and the denial would not. So the move is rejected until the policy also denies `kv/payroll/*`.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import structs

from conclave.core.grants.endings import homes_of
from conclave.core.grants.store import Grants
from conclave.core.policy.permissions import permissions_of
from conclave.core.policy.rule_index import precedence
from conclave.core.policy.rules import Rule
from conclave.core.policy.store import PolicyStore
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.patterns import literal_start, overlap
from conclave.system.access.policies.explain import for_any_entity
lazy from conclave.system.access.policies.lint import KV_V2_DIRECTORIES

_BESIDE_READING: Final = frozenset({"list", "scan", "subscribe"})
"""A rule that lacks only these capabilities does not count as a limit."""
_DELETING: Final = ("delete/", "undelete/", "destroy/", "metadata/")
"""The further routes at which a grant can change a secret with versions."""


class _Limit(NamedTuple):
    """A written rule that limits a grant, and the pattern that it covers in the grant's mount."""

    policy: str
    rule: Rule
    pattern: str
    others: list[Rule]  # all rules of the policy
    is_against_changes: bool  # whether it is no guard, and withholds more than `read` from the grant


def check_move(old: StateView, mount: Mount, new: StateView, path: str) -> None:
    """Raise `InvalidRequest` if a limiting rule lacks its counterpart. Call it before the mount moves to a path in `new`."""
    # A grant's home is the namespace that stores it: that of the mount, or one above. The paths of its rules and policies
    # start there, so `start` is the path from the home to the mount's namespace.
    for home, start in homes_of(old):
        if new.namespace.is_within(home.namespace.id):
            before = start + mount.path
            after = new.namespace.path.removeprefix(home.namespace.path) + path
            has_wildcard = literal_start(after) != after
            if has_wildcard and any(Grants(home).near(mount.uuid, "")):  # The empty path finds all of its grants.
                raise InvalidRequest(
                    "a mount with grants cannot have + or * in its path, which rules take for wildcards"
                )
            for limit in _limits_on(home, mount, before):
                _require_counterparts(limit, [after + limit.pattern.removeprefix(before)])


def check_versioning(view: StateView, mount: Mount) -> None:
    """Like `check_move`, before a kv mount gets versions.

    A secret then has several routes, and a guard at `data/` holds at the others, too. A rule that is no guard holds only at
    its own route. So if it keeps a grant from changing a secret, it also needs a counterpart at each route in `_DELETING`.
    """
    for home, start in homes_of(view):
        before = start + mount.path
        for limit in _limits_on(home, mount, before):
            if not _is_for_versions(limit, before):
                routes = ("data/", *_DELETING) if limit.is_against_changes else ("data/",)
                within_mount = limit.pattern.removeprefix(before)
                _require_counterparts(limit, [before + route + within_mount for route in routes])


def _limits_on(home: StateView, mount: Mount, start: str) -> Iterator[_Limit]:
    """Yield the rules of a namespace that limit its grants on a mount. `start` is the mount's path from that namespace."""
    granted: dict[str, set[str]] = {}  # the capabilities, by the path of the rule
    for grant in Grants(home).near(mount.uuid, ""):
        for path, capabilities in grant.terms.capabilities.items():
            granted.setdefault(start + path, set()).update(capabilities)
    store = PolicyStore.of(home)
    if not granted:
        return
    for policy in filter(None, map(store.load, store.names())):
        # Templates in the paths become wildcards. Line numbers are dropped, so that `_stands_for` can compare rules.
        rules = [structs.replace(each, path=for_any_entity(each.path), line=0) for each in policy.rules]
        for written, rule in zip(policy.rules, rules, strict=True):
            pattern = overlap(start + "*", rule.path)
            if not pattern:  # The rule does not reach into the mount.
                continue
            near = {path: given for path, given in granted.items() if overlap(pattern, path)}
            if not near:
                continue
            if _is_guard(rule):
                yield _Limit(policy.name, rule, pattern, rules, is_against_changes=False)
            elif withheld := _withheld(written, near):
                yield _Limit(policy.name, rule, pattern, rules, is_against_changes=withheld != {"read"})


def _is_guard(rule: Rule) -> bool:
    return not permissions_of(rule).only_grants


def _withheld(rule: Rule, granted: dict[str, set[str]]) -> set[str]:
    """Return the capabilities that less specific grants give, and that this rule lacks.

    The rule has its path as written, so a template in it is as specific as a name, and not as wide as a wildcard.
    """
    wider = (given for path, given in granted.items() if precedence(rule.path) > precedence(path))
    return set().union(*wider) - rule.capabilities - _BESIDE_READING


def _is_for_versions(limit: _Limit, start: str) -> bool:
    """Tell whether a rule is itself the counterpart of another one, and so needs none.

    Before a mount has versions, a rule for `secret/data/a` can mean two things. If its policy also has one for `secret/a`,
    it was added for the change. Otherwise it is about a folder named "data", and needs `secret/data/data/a`. A guard counts
    as added only if the rule for `secret/a` is a guard, too.
    """
    route, _, name = limit.pattern.removeprefix(start).partition("/")
    originals = [each for each in limit.others if each.path == start + name]
    is_like_original = any(_is_guard(each) or not _is_guard(limit.rule) for each in originals)
    return route in KV_V2_DIRECTORIES and is_like_original


def _require_counterparts(limit: _Limit, paths: list[str]) -> None:
    missing = [path for path in paths if not _has_counterpart(limit, path)]
    if missing:
        raise InvalidRequest(
            f"the policy {limit.policy} restricts {limit.pattern}, but the grants there would apply at "
            f"{', '.join(missing)} without that; give the policy the same rule for each new path first, or remove "
            "those grants"
        )


def _has_counterpart(limit: _Limit, path: str) -> bool:
    return any(_stands_for(each, limit.rule, path) for each in limit.others)


def _stands_for(other: Rule, rule: Rule, after: str) -> bool:
    """Tell whether `other` is a counterpart of `rule` at the new pattern `after`."""
    if overlap(after, other.path) != after:  # It does not cover all of that pattern.
        return False
    if "deny" in other.capabilities:
        return True
    has_same_terms = structs.replace(other, path=rule.path) == rule
    if not has_same_terms:
        return False
    # A rule that is no guard limits a grant only by being more specific, so a wider one cannot take its place.
    is_wider = other.path not in (after, rule.path)
    return not is_wider or _is_guard(rule)
