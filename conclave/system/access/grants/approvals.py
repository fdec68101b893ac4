"""Grants with an approval: their rules, and what else could permit the same without one.

Such a grant has a rule for each route of the highest level, and controls even what it does not give. So whatever a wider
grant repeats there needs the approval, too. No grant may have a rule below an approval, which is never repeated.
"""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import structs

from conclave.core.context.equivalents import judged
from conclave.core.policy.control_groups import TTL_SECONDS_DEFAULT, ControlGroup, Factor
from conclave.core.policy.rules import Policy, Rule
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.grants.effects import Case, Difference, Report, capability_of, named, refusal
from conclave.system.access.grants.levels import LISTINGS, Object, routes_like
from conclave.system.access.patterns import examples, overlap
from conclave.system.access.reader import Reader

APPROVAL_FIRST: Final = (
    "A grant takes no right away. Remove that access, and grant this. A wider grant afterwards keeps the approval"
)


def guarded_rules(reader: Reader, report: Report, found: Object, level: str, own: Case, approvers: str) -> list[Rule]:
    """Return rules that need an approval. They leave out what the subject may do without one, and so keep it."""
    acl, rules, guarded, kept = own.acl(), found.rules(level), [], set[str]()
    descriptions = [found.rule_path(each) for each in found.kind.descriptions]
    given = {each.path: each for each in rules}
    for highest in found.all_rules:
        rule = given.get(highest.path, Rule(highest.path, frozenset()))
        unguarded = {*LISTINGS, "subscribe", *["read"] * (rule.path in descriptions)}
        rights = Difference(reader, acl, acl).rights(acl, examples(rule.path)[0])
        free = {each for each in rights if not each.endswith(" with approval")} - unguarded
        controlled = tuple(sorted(highest.capabilities - unguarded - free))
        group = ControlGroup((Factor("", controlled, (approvers,), 1),), TTL_SECONDS_DEFAULT) if controlled else None
        kept |= rule.capabilities & free
        if rule.capabilities - free or not free:
            guarded.append(structs.replace(rule, capabilities=rule.capabilities - free, control_group=group))
    by = "".join(f", by {named(each)}" for each in acl.covering(examples(rules[0].path)[0])[:1])
    if not any(each.capabilities.intersection(it.capabilities) for each in guarded for it in _factors(each)):
        raise InvalidRequest(f"{own.who} needs no approval for this{by}. {APPROVAL_FIRST}")
    if kept:
        report.note(
            f"{own.who} still needs no approval to {', '.join(sorted(kept))}{by}. "
            "This grant leaves that out. To include it, remove that access, and repeat this grant."
        )
    return guarded


def controlled_routes(reader: Reader, policy: Policy) -> dict[str, tuple[str, ...]]:
    """Return the capabilities that need an approval, by the patterns of all routes that have the same effect."""
    return {
        pattern: factor.capabilities
        for rule in policy.rules
        for factor in _factors(rule)
        for pattern in routes_like(reader, rule.path)
    }


def require_unavoidable(
    reader: Reader, case: Case, difference: Difference, path: str, controlled: Mapping[str, Collection[str]]
) -> None:
    """Raise `InvalidRequest` if a controlled request is permitted without an approval before the change.

    A new approval would either remove that right, or be avoidable. An approval that is being extended is already avoidable.
    """
    wanted = {name for pattern, names in controlled.items() if overlap(pattern, path) for name in names}
    acl = difference.before

    def needs_approval(operation: Operation) -> bool:
        return acl.control_group(judged(reader.ctx, path, operation, {}, lambda: acl)[0], operation) is not None

    held = wanted.intersection(map(capability_of, difference.rights(acl, path))) if wanted else ()
    if free := sorted(each for each in Operation if each in held and not needs_approval(each)):
        by = named(difference.covering(path, is_before=True)[0])
        raise refusal(f"{case.who} needs no approval to {', '.join(free)} at {path}, by {by}. {APPROVAL_FIRST}")


def _factors(rule: Rule) -> tuple[Factor, ...]:
    return rule.control_group.factors if rule.control_group else ()
