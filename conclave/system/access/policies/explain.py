"""Why a request is allowed or denied: the rule that decides, the ones that lose to it, and what would grant access.

It works on the same policies as `core/policy/acl.py` and takes the result from it, so both always agree. Pure.

The terms come from `core/policy/`:

* A *grant* gives somebody one level of access at one path, beside their policies (`core/policy/grants.py`). It arrives here
  as a `Policy` whose `grant` is set. A *written* rule is one of an ordinary policy. A grant's rule is *stopped* where a
  written rule leaves it without effect.
* A *guard* is a rule that restricts: a `deny`, a condition on parameters or wrapping, or a *control group*, which demands an
  approval. A guard also holds at the *other routes* that serve the same request (`core/policy/other_routes.py`).
* A `Covering` is the merged rules of one path, and has lost their lines. `_rules_in` finds the original rules again.

Two names have nothing to do with such grants. `Explanation.grant` is a suggested policy text, and `Query.is_granted` marks a
route that every token may use.
"""

import re
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.policy.acl import Acl
from conclave.core.policy.compiling import current_path
from conclave.core.policy.control_groups import ControlGroup
from conclave.core.policy.covering import Covering
from conclave.core.policy.permissions import NOTHING, Permissions, merged, permissions_of
from conclave.core.policy.rule_index import is_pattern
from conclave.core.policy.rules import Policy, Rule, Scalar
from conclave.core.policy.targets import Target
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT

LOSERS_MAX: Final = 50
"""The most rules without effect that an explanation names."""
# The capability that each operation needs.
NEEDED: Final = {operation: operation.value for operation in Operation}
_TEMPLATE: Final = re.compile(r"\{\{.*?\}\}", re.DOTALL)
# The routes for approvals need no approval themselves. Otherwise, each approval would need another.
_NEVER_GUARDED: Final = "sys/control-group/"
_AT_DIRECTORIES: Final = frozenset({"list", "scan"})

type _Rules = list[tuple[Policy, Rule]]


class RuleView(Struct, frozen=True):
    """A rule as an explanation names it."""

    policy: str
    line: int
    path: str  # as it is written
    capabilities: list[str]
    grant: str = ""  # the level and path of the grant that has it, as "read secret/shop/"


class Explanation(Struct, frozen=True):
    """The result of a query.

    Attributes:
        is_allowed: whether the request is allowed.
        reason: why, in one sentence.
        deciding: the rules of the deciding path; several policies can have one for the same path. If the right comes from
            grants: their rules, and the written guards on these.
        outranked: rules that cover the path, too, and have no effect on it.
        grant: a policy text that allows the request and changes nothing else; empty if none can.
        needs_approval: whether the request is not allowed at once, but after an approval.
    """

    is_allowed: bool
    reason: str
    deciding: list[RuleView]
    outranked: list[RuleView]
    grant: str = ""
    needs_approval: bool = False


class Query(Struct, frozen=True):
    """A request, and the policies that apply to it."""

    policies: Sequence[Policy]
    target: Target
    operation: Operation
    fill: Callable[[str], str | None] | None = None  # resolves the templates in a rule's path; see `Acl.compile`
    now_ns: int = 0  # the cluster's time
    ahead_ns: int = 0  # `now_ns` minus the wall clock; the expiry of a rule is a date
    sudo_needed: bool = False
    parameters: dict[str, Any] = {}
    is_granted: bool = False  # the operation needs no capability

    @property
    def path(self) -> str:
        """The request's normal path."""
        return self.target.path


def explain(query: Query) -> Explanation:
    """Explain the decision on a request."""
    acl = _compiled(query, more=[])
    if acl.is_root:
        return Explanation(is_allowed=True, reason=f"the policy {ROOT!r} allows everything", deciding=[], outranked=[])
    # With `is_approved`, a request counts as allowed even if it needs an approval first.
    if _is_allowed(acl, query, is_approved=True):
        return _allowance(acl, query)
    return _denial(acl, query)


def _allowance(acl: Acl, query: Query) -> Explanation:
    """Explain a request that is allowed at once, or after an approval."""
    # `of` adds a slash to the path of a listing, and leaves every other target as it is.
    target = query.target.of(query.operation)
    deciding, losers = _ranked_rules(acl, query, refusing=None)
    reason = _why_allowed(query, target.path, deciding)
    group = None if target.path.startswith(_NEVER_GUARDED) else acl.control_group(target, query.operation)
    if group is not None:
        reason += f", after the approval by {_approvers(group, query)}"
    return Explanation(
        is_allowed=group is None,
        needs_approval=group is not None,
        reason=reason,
        deciding=_views(deciding),
        outranked=_views(losers[:LOSERS_MAX]),
    )


def _denial(acl: Acl, query: Query) -> Explanation:
    """Explain a request that is denied at its own route, or by a guard at another one."""
    target = query.target.of(query.operation)
    guard = _refusing_guard(acl, query)
    if guard is None:
        deciding, losers = _ranked_rules(acl, query, refusing=None)
        reason = _why_denied(query, target.path, deciding, acl.rule_for(target, query.operation))
        suggestion = _suggested_policy(query, acl, deciding)
    else:
        other, refusing = guard
        deciding, losers = _ranked_rules(acl, query, refusing)
        # Another route with `fields` stands for a write that the request causes. Without them, it serves the same request.
        path = other.path if other.fields else target.path
        request = "the write that it causes" if other.fields else "the same request"
        reason = _why_denied(_at(query, other), path, deciding, refusing.permissions)
        reason += f", for {request} at {other.path!r}"
        suggestion = ""
    return Explanation(
        is_allowed=False,
        reason=reason + _about_stopped_grants(losers, query.operation),
        deciding=_views(deciding),
        outranked=_views(losers[:LOSERS_MAX]),
        grant=suggestion,
    )


def _ranked_rules(acl: Acl, query: Query, refusing: Covering | None) -> tuple[_Rules, _Rules]:
    """Return the rules that decide, and those that cover the path without effect.

    `refusing` is the guard at another route that denies the request, if there is one.
    """
    target = query.target.of(query.operation)
    written = _written_rules(query)
    granted = _granted_rules(query)
    covering = acl.covering(target)
    # What the grants do here: `rules` are those that add a right, `guards` the written rules that restrict these, and
    # `stopped` has each other rule of a grant, paired with the written rule that stops it.
    effect = acl.effect(target)
    stopped = [(rule, cause) for rule, cause in effect.stopped if query.operation in rule.permissions.capabilities]
    is_in_written_rule = bool(covering) and query.operation in covering[0].permissions.capabilities
    deciding: _Rules = []
    if refusing is not None:
        deciding_written = [refusing]
    elif acl.is_added(target, query.operation):  # Only grants give the right, under the written guards.
        deciding_written = list(effect.guards)
        adding = _rules_in(effect.rules, granted)
        deciding = [(policy, rule) for policy, rule in adding if query.operation in rule.capabilities]
    elif stopped and not is_in_written_rule:  # A grant would give the right, so the written rule that stops it decides.
        _, stopping = stopped[0]
        deciding_written = [stopping]
    else:
        deciding_written = covering[:1]  # the most specific rule
    deciding += _rules_in(deciding_written, written)
    losers = _rules_in([each for each in covering if each not in deciding_written], written)
    return deciding, losers + _rules_in([rule for rule, _ in stopped], granted)


def _approvers(group: ControlGroup, query: Query) -> str:
    """Return who has to approve, such as "2 of 'ops' or 'security'"."""
    names = _group_names_by_id(query.policies)
    words = []
    for factor in group.factors:
        groups = " or ".join(repr(names.get(each, each)) for each in factor.groups)
        words.append(f"{factor.approvals} of {groups}")
    return " and ".join(dict.fromkeys(words))


def _group_names_by_id(policies: Sequence[Policy]) -> dict[str, str]:
    """A grant refers to a group of approvers by its id, and names the factor after that group."""
    control_groups = [group for policy in policies if policy.grant for group in policy.control_groups]
    names = {}
    for control_group in control_groups:
        for factor in control_group.factors:
            for group_id in factor.group_ids:
                names[group_id] = factor.name
    return names


def _about_stopped_grants(losers: _Rules, operation: Operation) -> str:
    stopped = [each.grant.words for each, rule in losers if each.grant and operation in rule.capabilities]
    return f"; that leaves the grant to {stopped[0]} without effect here" if stopped else ""


def _refusing_guard(acl: Acl, query: Query) -> tuple[Target, Covering] | None:
    """Return the rule at another route that denies a request, if its own route allows it."""
    at_own_route = msgspec.structs.replace(query, target=msgspec.structs.replace(query.target, others=None))
    if not _is_allowed(acl, at_own_route, is_approved=True):
        return None
    target = query.target.of(query.operation)
    return acl.refusing_guard(
        target, query.operation, query.parameters, sudo_needed=query.sudo_needed, is_granted=query.is_granted
    )


def _at(query: Query, other: Target) -> Query:
    """Return a request as the rules at another route see it."""
    operation = other.operation or query.operation
    parameters = dict(other.fields or query.parameters)
    sudo = query.sudo_needed and other.needs_sudo
    return msgspec.structs.replace(query, target=other, operation=operation, parameters=parameters, sudo_needed=sudo)


def narrowed(policy: Policy, query: Query, data: Sequence[Target] = ()) -> Policy:
    """Return a policy with only the rules that cover a request, or may cover it for some entity. It decides the same.

    Args:
        data: the result of `data_targets`, if the policy counts together with grants.
    """
    other_targets = query.target.others() if query.target.others else []
    targets = [each.of(query.operation) for each in (query.target, *other_targets)]
    grant = policy.grant if policy.grant and _covering(policy.grant.rules, targets) else None
    return msgspec.structs.replace(policy, rules=_covering(policy.rules, [*targets, *data]), grant=grant)


def _covering(rules: Sequence[Rule], targets: Sequence[Target]) -> tuple[Rule, ...]:
    """Return the rules that cover any of the targets. An ACL of their bare paths does the matching."""
    patterns = [for_any_entity(rule.path) if rule.is_templated else rule.path for rule in rules]
    bare_rules = tuple(Rule(pattern, frozenset()) for pattern in patterns)
    acl = Acl.compile([Policy("", bare_rules)])
    matching_patterns: set[str] = set()
    for target in targets:
        for covering in acl.covering(target):
            matching_patterns.update(covering.written)
    return tuple(rule for rule, pattern in zip(rules, patterns, strict=True) if pattern in matching_patterns)


def data_targets(policy: Policy, query: Query) -> list[Target]:
    """Return the paths of the secrets' data that a grant's rules for a request refer to.

    A written guard on kv/data/app/x also holds for what a grant adds at kv/destroy/app/x. So `narrowed` must keep it.
    """
    acl = Acl.compile([policy])
    target = query.target.of(query.operation)
    if acl.grants is None:
        return []
    targets = []
    for rule in acl.effect(target).rules:
        data_target = acl.grants.data_target(rule, target)
        if data_target:
            targets.append(data_target)
    return targets


def for_any_entity(path: str) -> str:
    """Return a pattern that covers a templated path with any values; these never contain a slash.

    For example, "kv/user-{{identity.entity.name}}/*" becomes "kv/+/*".
    """
    # Each template first shrinks to "{{", so that a slash inside it does not split a segment.
    *inner, last = _TEMPLATE.sub("{{", path).split("/")
    if "{{" in last:
        last = "*" if last.endswith("*") else "+"
    return "/".join([*("+" if "{{" in segment else segment for segment in inner), last])


def _compiled(query: Query, more: Sequence[Policy]) -> Acl:
    return Acl.compile([*query.policies, *more], query.fill, query.now_ns, query.ahead_ns)


def _is_allowed(acl: Acl, query: Query, *, is_approved: bool = False) -> bool:
    found = acl.check(
        query.target,
        query.operation,
        parameters=lambda: query.parameters,
        sudo_needed=query.sudo_needed,
        is_granted=query.is_granted,
        is_approved=is_approved,
    )
    return found is not None


def _written_rules(query: Query) -> dict[str, _Rules]:
    """Return the written rules that count now, by the path that they mean for this token."""
    rules: dict[str, _Rules] = {}
    for policy in _unexpired(query):
        for rule in policy.rules:
            if (path := current_path(rule, query.fill, query.now_ns - query.ahead_ns)) is not None:
                rules.setdefault(path, []).append((policy, rule))
    return rules


def _granted_rules(query: Query) -> dict[str, _Rules]:
    rules: dict[str, _Rules] = {}
    for policy in _unexpired(query):
        for rule in policy.grant.rules if policy.grant else ():
            rules.setdefault(rule.path, []).append((policy, rule))
    return rules


def _unexpired(query: Query) -> list[Policy]:
    return [each for each in query.policies if not 0 < each.expires_ns <= query.now_ns]  # 0 means no expiry.


def _rules_in(found: Sequence[Covering], rules: dict[str, _Rules]) -> _Rules:
    """Return the original rules that were merged into `found`, with their policies. `rules` has them by path."""
    return [each for covering in found for path in covering.written for each in rules.get(path, ())]


def _is_of_grant(policy: Policy, rule: Rule) -> bool:
    return policy.grant is not None and rule in policy.grant.rules


def _views(rules: _Rules) -> list[RuleView]:
    return [_view(policy, rule) for policy, rule in rules]


def _view(policy: Policy, rule: Rule) -> RuleView:
    words = policy.grant.words if policy.grant and _is_of_grant(policy, rule) else ""
    return RuleView(policy.name, rule.line, rule.path, sorted(rule.capabilities), words)


def _named(rules: _Rules) -> str:
    views = (_view(policy, rule) for policy, rule in rules)
    words = (f"the grant to {it.grant}" if it.grant else f"policy {it.policy!r}, line {it.line}" for it in views)
    return ", ".join(dict.fromkeys(words))


def _why_allowed(query: Query, path: str, deciding: _Rules) -> str:
    if query.is_granted:
        return "every token may do this, unless a rule denies it"
    if not deciding:
        return f"no rule covers {path!r}"
    of_grants = [(policy, rule) for policy, rule in deciding if _is_of_grant(policy, rule)]
    return f"{NEEDED[query.operation]!r} is granted by {_named(of_grants or deciding)}"


def _why_denied(query: Query, path: str, deciding: _Rules, result: Permissions | None) -> str:
    """Return the reason of a denial.

    `result` is what the deciding rules permit together. That can be less than their capabilities, because a rule that only
    restricts another adds none of its own.
    """
    if not deciding:
        return f"no rule covers {path!r}"
    where = _named(deciding)
    granted = {capability for _, rule in deciding for capability in rule.capabilities}
    if "deny" in granted:
        return f"denied by {where}"
    # A rule with a zero expiration grants nothing. Its listed capabilities still count here, so that the reason names the
    # expiration instead of a missing capability.
    has_zero_expiration = any(rule.has_zero_expiration for _, rule in deciding)
    if query.is_granted:
        granted.add(NEEDED[query.operation])
    elif result is not None and not has_zero_expiration:
        granted &= result.capabilities
    missing = [each for each in _needed(query) if each not in granted]
    if missing:
        return f"the deciding rule ({where}) lacks {' and '.join(map(repr, missing))}"
    if has_zero_expiration:
        return f"a rule whose expiration is 0 or before 1970 grants nothing ({where})"
    return f"a condition on parameters or wrapping denies the request ({where})"


def _needed(query: Query) -> list[str]:
    """Return the capabilities that a request needs."""
    needed = [NEEDED[query.operation]]
    if query.sudo_needed:
        needed.append("sudo")
    return needed


# -- what would grant access --


def _suggested_policy(query: Query, acl: Acl, deciding: _Rules) -> str:
    """Return rules for exactly this path that allow the request and leave every other right as it is; "" if none can."""
    target = query.target.of(query.operation)
    path = target.path
    if not _can_be_written(path) or _would_override(acl, query):
        return ""
    is_exact = any(each.path == path for each in acl.covering(target)[:1])
    is_denied = any("deny" in rule.capabilities for _, rule in deciding)
    if is_denied and is_exact:  # Rules for one path are merged, and the denial wins.
        return ""
    # The new rule hides a deciding pattern, so it must repeat that pattern's capabilities and conditions. A denial is not
    # repeated. Nor is a rule for exactly this path, because the new rule merges with it.
    kept = [] if is_denied or is_exact else deciding
    new = _merged(path, _needed(query), kept)
    listings = _keeping_listings(query, acl, new)
    # The new rules never expire, so they would make a temporary right permanent.
    if _has_expiry(kept):
        return ""
    if listings and not _can_repeat_listings(query, acl):
        return ""
    rules = [new, *listings]
    is_enough = _is_allowed(_compiled(query, [Policy("grant", tuple(rules))]), query)
    return "\n".join(map(_text, rules)) if is_enough else ""


def _can_be_written(path: str) -> bool:
    """Tell whether a rule with this path would mean exactly this path."""
    return path.isprintable() and not (is_pattern(path) or "{{" in path or '"' in path)


def _would_override(acl: Acl, query: Query) -> bool:
    """Tell whether a new rule for exactly this path would do more than allow the request.

    Where a grant applies, the rule would take its place, and remain when the grant ends. Where a control group applies, the
    rule would lift it.
    """
    effect = acl.effect(query.target.of(query.operation))
    if effect.rules or effect.stopped:
        return True
    return any(acl.control_group(query.target, each) for each in Operation)


def _keeping_listings(query: Query, acl: Acl, new: Rule) -> list[Rule]:
    """Return a second rule if `new` would change the right to list; it keeps that right as it is.

    A rule for "kv/app" also decides about listings of "kv/app/", unless that directory has a rule of its own.
    """
    if new.path.endswith("/"):
        return []
    before = _at_directory(acl, new.path)
    after = _at_directory(_compiled(query, [Policy("grant", (new,))]), new.path)
    if before == after:
        return []
    return [Rule(new.path + "/", frozenset(before or {"deny"}))]


def _at_directory(acl: Acl, path: str) -> frozenset[str]:
    return _AT_DIRECTORIES.intersection(acl.capabilities(path + "/"))


def _can_repeat_listings(query: Query, acl: Acl) -> bool:
    """Tell whether capabilities alone say all that the rules for a listing of the request's path say."""
    deciding, _ = _ranked_rules(acl, msgspec.structs.replace(query, operation=Operation.LIST), refusing=None)
    return not _has_expiry(deciding) and all(rule.is_plain for _, rule in deciding)


def _has_expiry(rules: _Rules) -> bool:
    return any(policy.expires_ns or rule.expires_ns for policy, rule in rules)


def _merged(path: str, needed: list[str], kept: _Rules) -> Rule:
    """Return one rule with the needed capabilities and all that the kept rules say, merged as in the ACL."""
    permissions = reduce(merged, (permissions_of(rule) for _, rule in kept), NOTHING)
    return Rule(
        path,
        permissions.capabilities.union(needed),
        allowed_parameters=permissions.allowed,
        denied_parameters=permissions.denied,
        required_parameters=tuple(sorted(permissions.required)),
        min_wrapping_ttl_seconds=permissions.min_wrapping_ttl_seconds,
        max_wrapping_ttl_seconds=permissions.max_wrapping_ttl_seconds,
        event_types=permissions.event_types,
    )


def _text(rule: Rule) -> str:
    lines = [f"  capabilities = {_json(sorted(rule.capabilities))}"]
    parameters: tuple[tuple[str, dict[str, list[Scalar]] | None], ...] = (
        ("allowed_parameters", rule.allowed_parameters),
        ("denied_parameters", rule.denied_parameters),
    )
    for name, values in parameters:
        if values:
            pairs = "".join(f"    {_json(key)} = {_json(value)}\n" for key, value in values.items())
            lines.append(f"  {name} = {{\n{pairs}  }}")
    if rule.required_parameters:
        lines.append(f"  required_parameters = {_json(list(rule.required_parameters))}")
    if rule.event_types:
        lines.append(f"  subscribe_event_types = {_json(sorted(rule.event_types))}")
    wrapping = {"min_wrapping_ttl": rule.min_wrapping_ttl_seconds, "max_wrapping_ttl": rule.max_wrapping_ttl_seconds}
    lines += [f'  {name} = "{seconds}s"' for name, seconds in wrapping.items() if seconds]
    return f"path {_json(rule.path)} {{\n" + "\n".join(lines) + "\n}"


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode().replace('","', '", "')
