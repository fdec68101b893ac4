"""The rules of a policy that restrict fewer requests than in release 0.4.0, for the report of incompatible objects.

There, a rule that only grants also withheld its missing capabilities at an object's other routes, whichever policy granted
those. Any policies can meet in a token, so each rule is judged alone, at a sample path of each route.
"""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

from conclave.core.context.targets import is_singleton, router_at
from conclave.core.policy.explain import for_any_entity
from conclave.core.policy.other_routes import READING
from conclave.core.policy.rule_index import RuleIndex
from conclave.core.policy.rules import Policy, Rule
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER, Engine, Operation
from conclave.sdk.names import DEFAULT

_ANY: Final = "any-name"
_FETCHING: Final = frozenset({Operation.READ, Operation.UPDATE})


def widening(view: StateView, policy: Policy, rule: Rule) -> str:
    """Say what a rule no longer withholds, if anything."""
    if not rule.is_plain or not rule.capabilities or "deny" in rule.capabilities:
        return ""
    start = f'line {rule.line}: "{rule.path}" no longer withholds'
    if policy.name == DEFAULT and rule.is_templated and rule.capabilities == {"read"}:  # These never withheld anything.
        return ""
    pattern = for_any_entity(rule.path).lstrip("+/")  # Leading wildcards stand for namespaces.
    namespace, within = view.namespaces.descend(view.namespace, pattern)
    below = view.within(namespace)
    mount = None if below.is_sealed else router_at(below, within).locate(within, namespace).mount
    if mount is None or mount.engine_key == "kv-v2":  # Otherwise, the policy of each reader would be named.
        return ""
    engine = below.engine_of(mount)
    opened = sorted(set(_opened(engine, within[len(mount.path) :], rule))) if engine is not None else []
    return f"{start} {', '.join(opened)} at other routes that another policy grants" if opened else ""


def _opened(engine: Engine, pattern: str, rule: Rule) -> Iterator[str]:
    """Yield the capabilities that a rule lacks, and that a route outside its pattern needs, too."""
    index = RuleIndex([pattern])
    for group, route in ((routes, each) for routes in engine.same_routes for each in routes):
        values = _sample(route, pattern)
        path, is_use = _filled(route, values), group in engine.using_routes
        covered = _covered(engine, index, route, path, pattern)
        if is_use and covered >= _FETCHING and _FETCHING & rule.capabilities:
            continue
        if not is_use and any(_ANY not in name for name in values.values()):
            covered &= {Operation.READ}
        elif path == pattern and is_singleton(engine, route):
            covered &= READING
        lacking = _needed(engine, path, covered) - rule.capabilities
        for other in (_filled(each, values) for each in group if lacking and each != route):
            same = engine.same_routes_of(other)
            if same is not None and route in same[2] and not index.matches(other):
                yield from lacking & _needed(engine, other, covered)


def _needed(engine: Engine, path: str, operations: set[Operation]) -> set[str]:
    declared = [each for each in engine.declarations_of(path) if each.operation in operations]
    return {each.operation.value for each in declared} | {"sudo" for each in declared if each.sudo}


def _covered(engine: Engine, index: RuleIndex, route: str, path: str, pattern: str) -> set[Operation]:
    """Return the operations at a path that a rule is about. `sys/mounts/*` is not about `sys/mounts/auth/NAME`."""
    start, is_matched = route.partition("{")[0].rstrip("/"), bool(index.matches(path))
    declared = engine.declarations_of(path) if is_matched or index.matches(path + "/") else ()
    meant = (each.operation for each in declared if each.pattern.startswith(start) or pattern.startswith(start))
    return {each for each in meant if is_matched or each.is_listing}


def _sample(route: str, pattern: str) -> dict[str, str]:
    """Return values for the placeholders of a route, from the same segments of a rule's pattern."""
    names = pattern.replace("+", _ANY).replace("*", _ANY).split("/", route.count("/") if route.endswith("...}") else -1)
    segments = zip_longest(route.split("/"), names, fillvalue=_ANY)
    return {found[1]: name for segment, name in segments if (found := PLACEHOLDER.fullmatch(segment))}


def _filled(route: str, values: dict[str, str]) -> str:
    return PLACEHOLDER.sub(lambda found: values.get(found[1], _ANY), route)
