"""Why a request is allowed or denied: the rule that decides, the ones that lose to it, and what would grant access.

It works on the same policies as `acl.py` and takes the result from it, so both always agree. Pure.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.policy.acl import Acl
from conclave.core.policy.compiling import current_path
from conclave.core.policy.covering import Covering
from conclave.core.policy.rule_index import is_pattern
from conclave.core.policy.rules import Policy, Rule, Scalar
from conclave.core.policy.targets import Target
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT

LOSERS_MAX: Final = 50
"""The most rules without effect that an explanation names."""
NEEDED: Final = {operation: operation.value for operation in Operation}
_TEMPLATE: Final = re.compile(r"\{\{.*?\}\}", re.DOTALL)
_NEVER_GUARDED: Final = "sys/control-group/"
_AT_DIRECTORIES: Final = frozenset({"list", "scan"})


class RuleView(Struct, frozen=True):
    """A rule as an explanation names it."""

    policy: str
    line: int
    path: str  # as it is written
    capabilities: list[str]


class Explanation(Struct, frozen=True):
    """The result of a query.

    Attributes:
        is_allowed: whether the request is allowed.
        reason: why, in one sentence.
        deciding: the rules of the deciding path; several policies can have one for the same path.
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
    fill: Callable[[str], str | None] | None = None
    now_ns: int = 0
    ahead_ns: int = 0
    sudo_needed: bool = False
    parameters: dict[str, Any] = {}
    is_granted: bool = False  # the operation needs no capability

    @property
    def path(self) -> str:
        """The request's normal path."""
        return self.target.path


def explain(query: Query) -> Explanation:
    """Explain the decision on a request."""
    acl = _compiled(query, [])
    target = query.target.of(query.operation)
    path = target.path
    if acl.is_root:
        return Explanation(is_allowed=True, reason=f"the policy {ROOT!r} allows everything", deciding=[], outranked=[])
    rules = _active_rules(query)
    ranked = acl.covering(target)
    is_allowed = _is_allowed(acl, query, is_approved=True)
    guard = None if is_allowed else _refusing_guard(acl, query)
    ranked = ranked if guard is None else [guard[1], *ranked]
    deciding = _rules_in(ranked[0], rules) if ranked else []
    if guard is None:
        reason = _reason(query, path, deciding, is_allowed=is_allowed)
    else:
        other = guard[0]
        reason = _reason(_at(query, other), other.path if other.fields else path, deciding, is_allowed=False)
        reason += f", for {'the write that it causes' if other.fields else 'the same request'} at {other.path!r}"
    group = acl.control_group(target, query.operation) if is_allowed and not path.startswith(_NEVER_GUARDED) else None
    losers = [each for rank in ranked[1:] for each in _rules_in(rank, rules)]
    if group is not None:
        factors = (f"{each.approvals} of {' or '.join(map(repr, each.groups))}" for each in group.factors)
        reason += f", after the approval by {' and '.join(factors)}"
    return Explanation(
        is_allowed=is_allowed and group is None,
        needs_approval=group is not None,
        reason=reason,
        deciding=[_view(policy, rule) for policy, rule in deciding],
        outranked=[_view(policy, rule) for policy, rule in losers[:LOSERS_MAX]],
        grant=""
        if is_allowed or guard is not None
        else _grant(query, acl, path, [rule for _, rule in deciding], is_exact=bool(ranked) and ranked[0].path == path),
    )


def _refusing_guard(acl: Acl, query: Query) -> tuple[Target, Covering] | None:
    """Return the rule at another route that denies a request, if its own route allows it."""
    for other, guard in acl.guards(query.target, query.operation):
        own = msgspec.structs.replace(query, target=msgspec.structs.replace(query.target, others=None))
        if _is_allowed(acl, own, is_approved=True) and not _is_allowed(acl, _at(query, other), is_approved=True):
            return other, guard
    return None


def _at(query: Query, other: Target) -> Query:
    operation, parameters = other.operation or query.operation, dict(other.fields or query.parameters)
    sudo = query.sudo_needed and other.needs_sudo
    return msgspec.structs.replace(query, target=other, operation=operation, parameters=parameters, sudo_needed=sudo)


def narrowed(policy: Policy, query: Query) -> Policy:
    """Return a policy with only the rules that cover a request, or may cover it for some entity. It decides the same."""
    patterns = [for_any_entity(rule.path) if rule.is_templated else rule.path for rule in policy.rules]
    acl = Acl.compile([Policy("", tuple(Rule(pattern, frozenset()) for pattern in patterns))])
    targets = (query.target, *(query.target.others() if query.target.others else ()))
    found = {path for each in targets for rule in acl.covering(each.of(query.operation)) for path in rule.written}
    rules = tuple(rule for rule, pattern in zip(policy.rules, patterns, strict=True) if pattern in found)
    return msgspec.structs.replace(policy, rules=rules)


def for_any_entity(path: str) -> str:
    """Return a pattern that covers a templated path with any values; these never contain a slash."""
    *inner, last = _TEMPLATE.sub("{{", path).split("/")
    last = last if "{{" not in last else "*" if last.endswith("*") else "+"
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


def _active_rules(query: Query) -> dict[str, list[tuple[Policy, Rule]]]:
    """Return the rules that count now, by the path that they mean for this token."""
    rules: dict[str, list[tuple[Policy, Rule]]] = {}
    for policy in query.policies:
        for rule in () if 0 < policy.expires_ns <= query.now_ns else policy.rules:
            if (path := current_path(rule, query.fill, query.now_ns - query.ahead_ns)) is not None:
                rules.setdefault(path, []).append((policy, rule))
    return rules


def _rules_in(found: Covering, rules: dict[str, list[tuple[Policy, Rule]]]) -> list[tuple[Policy, Rule]]:
    """Return the rules that were merged, without a repeat that yields to a restriction."""
    merged = found.permissions.policies
    written = (each for path in found.written for each in rules[path])
    return [(policy, rule) for policy, rule in written if rule.line not in policy.repeats or policy.name in merged]


def _view(policy: Policy, rule: Rule) -> RuleView:
    return RuleView(policy.name, rule.line, rule.path, sorted(rule.capabilities))


def _reason(query: Query, path: str, deciding: list[tuple[Policy, Rule]], *, is_allowed: bool) -> str:
    needed = NEEDED[query.operation]
    if is_allowed and query.is_granted:
        return "every token may do this, unless a rule denies it"
    if not deciding:
        return f"no rule covers {path!r}"
    granted = frozenset([needed] if query.is_granted else []).union(*(rule.capabilities for _, rule in deciding))
    where = ", ".join(f"policy {policy.name!r}, line {rule.line}" for policy, rule in deciding)
    if is_allowed:
        return f"{needed!r} is granted by {where}"
    if "deny" in granted:
        return f"denied by {where}"
    missing = [each for each in (needed, "sudo") if each not in granted and (each == needed or query.sudo_needed)]
    if missing:
        return f"the deciding rule ({where}) lacks {' and '.join(map(repr, missing))}"
    if any(rule.has_zero_expiration for _, rule in deciding):
        return f"a rule whose expiration is 0 or before 1970 grants nothing ({where})"
    return f"a condition on parameters or wrapping denies the request ({where})"


# -- what would grant access --


def _grant(query: Query, acl: Acl, path: str, deciding: list[Rule], *, is_exact: bool) -> str:
    """Return rules for exactly this path that allow the request and leave every other right as it is."""
    if is_pattern(path) or "{{" in path or '"' in path or not path.isprintable():
        return ""
    if any(acl.control_group(query.target, each) for each in Operation):  # a more specific rule would lift the guard
        return ""
    denied = any("deny" in rule.capabilities for rule in deciding)
    if denied and is_exact:
        return ""
    needed = {NEEDED[query.operation]} | ({"sudo"} if query.sudo_needed else set())
    kept = [] if denied or is_exact else deciding  # an exact rule takes the place of a pattern's, conditions included
    capabilities = needed.union(*(rule.capabilities for rule in kept))
    rules = [_merged(path, capabilities, kept)]
    if not path.endswith("/"):  # such a rule also decides about listings of the directory of the same name
        before = _at_directory(acl, path)
        if before != _at_directory(_compiled(query, [Policy("grant", tuple(rules))]), path):
            rules.append(Rule(path + "/", frozenset(before or {"deny"})))
    is_enough = _is_allowed(_compiled(query, [Policy("grant", tuple(rules))]), query)
    return "\n".join(map(_text, rules)) if is_enough else ""


def _at_directory(acl: Acl, path: str) -> frozenset[str]:
    return _AT_DIRECTORIES.intersection(acl.capabilities(path + "/"))


def _merged(path: str, capabilities: set[str], kept: list[Rule]) -> Rule:
    conditions = [rule for rule in kept if not rule.is_plain]
    event_types = frozenset(each for rule in kept for each in rule.event_types)
    merged = conditions[0] if conditions else Rule(path, frozenset())
    return msgspec.structs.replace(
        merged, path=path, capabilities=frozenset(capabilities), expires_ns=0, event_types=event_types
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
