"""Step 1 of a decision: the rules of a token's policies that count now, merged by their paths. Pure.

`Acl.compile` in `acl.py` starts with `current_rules`. The `Acl` then decides whether these rules permit a request.

**An expired rule is omitted**, even a `deny`. So is a rule whose template the token's entity cannot fill in.

    policy a: read on kv/*; deny on kv/data/* with expiration = 1; deny on kv/data/{{identity.entity.name}}*
    read kv/data/app/x: permitted

**Rules for one path merge.** Their capabilities add up, and a `deny` overrides them (`permissions.py`).

    policy a: read on kv/data/app/*; read on kv/data/pay/*
    policy b: delete on kv/data/app/*; deny on kv/data/pay/*
    delete kv/data/app/x: permitted
    read kv/data/pay/x: denied
"""

from collections.abc import Callable, Iterable
from functools import reduce
from typing import Final
from weakref import WeakKeyDictionary

from msgspec import Struct

from conclave.core.policy.permissions import Permissions, merged, permissions_of
from conclave.core.policy.rule_index import Precedence, is_pattern, precedence
from conclave.core.policy.rules import ZERO_TIME_NS, Policy, Rule


class Merged(Struct, gc=False):
    """Rules, collected by their paths. `add` and `extend` only collect; `settle` then merges the rules of each path.

    Attributes:
        by_path: before `settle`, the permissions of the last rule for each path; afterwards, those of all its rules.
        patterns: the paths with wildcards, each with its precedence over other patterns that match the same request.
        repeated: the permissions of the earlier rules for a path, until `settle`.
    """

    by_path: dict[str, Permissions] = {}
    patterns: dict[str, Precedence] = {}
    repeated: dict[str, list[Permissions]] = {}

    def add(self, path: str, rule: Rule, policy: str) -> None:
        permissions = permissions_of(rule, policy)
        before = self.by_path.get(path)
        self.by_path[path] = permissions
        if before is not None:
            self.repeated.setdefault(path, []).append(before)
        elif is_pattern(path):
            self.patterns[path] = precedence(path)

    def extend(self, other: Merged) -> None:
        """Add the rules of `other`, which must be settled: its `repeated` is ignored."""
        own = self.by_path
        more = other.by_path
        for path in own.keys() & more.keys():
            self.repeated.setdefault(path, []).append(own[path])
        own |= more
        self.patterns |= other.patterns

    def settle(self) -> Merged:
        """Merge the rules of each path, and return this object.

        Each merge copies the parameter constraints of both sides. Merged one by one, many rules would take quadratic time. So
        they are merged in pairs, and the results in pairs again: [a, b, c, d] becomes [ab, cd], and then [abcd].
        """
        for path, rules in self.repeated.items():
            rules.append(self.by_path[path])
            while len(rules) > 1:
                rules[:] = [reduce(merged, rules[at : at + 2]) for at in range(0, len(rules), 2)]
            self.by_path[path] = rules[0]
        self.repeated = {}
        return self


def current_rules(
    policies: Iterable[Policy], fill: Callable[[str], str | None] | None, now_ns: int, ahead_ns: int
) -> tuple[Merged, Merged, set[int]]:
    """Collect the rules of some policies that count now.

    Args:
        fill: resolves the templates in a rule's path for the token's entity; returns None if it cannot.
        now_ns: the cluster's time, by which a whole policy expires.
        ahead_ns: `now_ns` minus the wall clock. A rule expires by the latter.

    Returns:
        * the ordinary rules, settled;
        * the *restrictions*, not yet settled. These are the rules whose `expiration` is 0 or before 1970 (`ZERO_TIME_NS`).
          That may mean "never" or "long ago", so such a rule restricts, but grants nothing;
        * all past and future expiries, in the cluster's time. The result is outdated once the time passes one of them.
    """
    rules = Merged()
    restrictions = Merged()
    expiries = set()
    for policy in policies:
        expiries.add(policy.expires_ns)
        if 0 < policy.expires_ns <= now_ns:
            continue
        fixed, variable = _parts_of(policy)
        rules.extend(fixed)
        # A rule's `expires_ns` is not simply its `expiration`:
        #
        #   0                    it has no `expiration`                  it never expires
        #   ZERO_TIME_NS (1)     its `expiration` is 0 or before 1970    it is a restriction, and never expires
        #   any greater value    a date                                  it is omitted from that date on
        #
        # A `deny` with a zero `expiration` is an ordinary rule instead, with the latest possible date (`ZERO_DENIAL_NS`).
        for rule in variable:
            # A rule's expiry is a date, which this converts to the cluster's time. A 0 stays 0, and is removed at the end.
            expiries.add(rule.expires_ns and rule.expires_ns + ahead_ns)
            if (path := current_path(rule, fill, now_ns - ahead_ns)) is not None:
                (restrictions if rule.expires_ns == ZERO_TIME_NS else rules).add(path, rule, policy.name)
    return rules.settle(), restrictions, expiries - {0}


def current_path(rule: Rule, fill: Callable[[str], str | None] | None, wall_ns: int) -> str | None:
    """Return the path that a rule means for a token; None if the rule is omitted."""
    if ZERO_TIME_NS < rule.expires_ns <= wall_ns:
        return None
    if not rule.is_templated:
        return rule.path
    return fill(rule.path) if fill else None


# The results of `_parts_of`. Each is kept for as long as its policy is in memory.
_parts: Final[WeakKeyDictionary[Policy, tuple[Merged, tuple[Rule, ...]]]] = WeakKeyDictionary()


def _parts_of(policy: Policy) -> tuple[Merged, tuple[Rule, ...]]:
    """Return a policy's fixed rules, merged once for all tokens; and its variable rules, which expire or have a template."""
    parts = _parts.get(policy)
    if parts is None:
        fixed = Merged()
        variable = []
        for rule in policy.rules:
            if rule.expires_ns or rule.is_templated:
                variable.append(rule)
            else:
                fixed.add(rule.path, rule, policy.name)
        parts = _parts[policy] = fixed.settle(), tuple(variable)
    return parts
