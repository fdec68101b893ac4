"""Step 3 of a decision: the rules at a request's other routes that must permit it, too. Pure.

The group "leads" can be written at `identity/group/name/leads` and at `identity/group/id/ID`. In Vault, a `deny` on one
leaves the other open. Here, a *guard* holds at both if it `_is_about_request`. A guard is a `deny`, a rule without
capabilities, an approval, or a condition on parameters or wrapping. A rule for another route never grants anything.

The request's *own route* is the path that the client has sent, and the *granting rule* is the one that decides there. A rule
at another route *has a say* if it must permit the request, too. `targets.py` defines the terms about paths, and `acl.py`
explains the four steps and the notation of the examples.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.covering import Covering, RuleSet, ranked
from conclave.core.policy.permissions import NOTHING, granting
from conclave.core.policy.targets import Target
from conclave.sdk.engine import Operation

READING: Final = frozenset({Operation.READ, Operation.LIST, Operation.SCAN})
SCANNED_MAX: Final = 256
"""With more rules, working out the other routes is faster than `may_be_guarded`."""


def may_be_guarded(rules: RuleSet, target: Target, needed: set[str]) -> bool:
    """Tell whether `guards_in` could find a rule that denies, without the cost of working out the other routes.

    No rule can deny if each rule that could match one of those routes has the `needed` capabilities, and no conditions.
    """
    starts = target.other_starts
    if not starts or len(rules.by_path) > SCANNED_MAX:
        return True
    return not all(each.only_grants and needed <= each.capabilities for each in rules.near(starts))


def guards_in(rules: RuleSet, target: Target, operation: Operation) -> list[tuple[Target, Covering]]:
    """Return each other route that has a say in a request, with its rule.

    **A write that a request schedules needs its own grant.** Setting `generate` makes the server write the secret's data.

        policy a: update on kv/metadata/*
        update kv/metadata/app/generated {"generate":{"other":""}}: denied
    """
    if target.others is None or not (own := rules.covering(target)):
        return []
    # Of the rules that cover one path, the most specific one comes first, and *overrides* the *wider* ones. So `own[0]` is
    # the granting rule.
    found = []
    for route in target.others():
        there = rules.covering(route.of(operation))
        # An *included write* is a write that the request causes at another route: kv's `rotate/a` writes `data/a`. Only such
        # a write can have `needs_grant`.
        if route.needs_grant:  # The deciding rule there must permit the write. Without a rule, `NOTHING` denies it.
            found.append((route, there[0] if there else Covering("", [], NOTHING)))
        elif rule := (pair := _Routes(target, own[0], own[1:], route, operation)).rule_with_say(there):
            found.append((pair.judged_by(rule), rule))
    return found


class _Routes(Struct):
    """A request, and one of its other routes.

    `rule_with_say` gets all rules at that route as `there`, the deciding one first. In the other methods, `there` lacks the
    rules that `rule_with_say` has already passed.

    Attributes:
        target: the request at its own route.
        own: the granting rule.
        wider: the rules that `own` overrides at the request's own route.
        route: the same request at the other route.
    """

    target: Target
    own: Covering
    wider: list[Covering]
    route: Target
    operation: Operation

    def rule_with_say(self, there: list[Covering]) -> Covering | None:
        """Go through the rules at the other route, from the deciding one on, until one has a say or grants the request.

        **No other rule hides a wider guard**, whatever it grants or demands.

            policy a: update on identity/group/id/*; deny on identity/group/name/l*
            policy b: read on identity/group/name/le* with approval
            update identity/group/id/ID: denied
        """
        for passed in range(len(there)):
            if self._has_say(there[0], there, is_overridden=passed > 0):
                return there[0]
            if self._grants_request(there[0]):
                break
            there = ranked(there[1:])
        return None

    def _has_say(self, rule: Covering, there: list[Covering], *, is_overridden: bool) -> bool:
        """**Policies add up.** A rule that merely grants something else has a say only in two cases.

        These are `_is_in_granting_policy` and `_protects_object`. `is_overridden` tells that `rule` is not the deciding one
        at its route.

        Example:
            policy a: update on identity/*
            policy b: read on identity/group/name/l*
            update identity/group/id/ID: permitted
        """
        # `rule` is                               it has a say if
        # a plain grant of something else         it is about the request, and one of the two cases above applies
        # a `deny` that another rule overrides    it is about the request
        # any other guard, or a sufficient grant  it is about the request, or `_decides_included_write`
        #
        # A rule has `parts` if it carries the restrictions of other rules (`covering.py`). Then those rules are judged.
        is_about = any(self._is_about_request(each, there) for each in rule.parts or [rule])
        if rule.permissions.only_grants and not self._grants_request(rule):
            return is_about and (self._is_in_granting_policy(rule) or self._protects_object(rule))
        return is_about or (self._decides_included_write(rule) and not (is_overridden and rule.permissions.is_denied))

    def _is_about_request(self, rule: Covering, there: list[Covering]) -> bool:
        """Tell whether a rule concerns this request, and not only its own route. It does in three cases.

        **An exception holds at every route**: the granting rule covers the other route too, and is overridden there.
        But `sys/mounts/*` is about secrets engines, and only a rule that spells out `sys/mounts/auth/` means an auth method.

            policy a: read, sudo on sys/*; deny on sys/policies/acl/*; deny on sys/mounts/*
            read sys/policy/ops: denied
            read sys/auth/approle/tune: permitted

        **A more exact name holds at every route**: the rule spells out more of a name than the granting rule does; an id
        is another name. A rule with capabilities counts only if it, or a wider rule at its route, grants the operation.

            policy a: update on identity/group/id/*; deny on identity/group/name/*
            update identity/group/id/ID: permitted
            policy b: deny on identity/group/name/le*
            update identity/group/id/ID: denied

        **A guard on auth methods holds against a grant for secrets engines**, unless the grant overrides it at its own route.

            policy a: update on sys/mounts/*; deny on sys/*
            update sys/mounts/auth/approle/tune: permitted
            policy b: deny on sys/auth/*
            update sys/mounts/auth/approle/tune: denied
        """
        own = self.own
        route = self.route
        # The granting rule does not guard against itself. And `sys/mounts/*` does not mean the route of an auth method.
        if rule.path in [each.path for each in (own, *own.parts)] or not route.is_meant_by(rule.path):
            return False
        # Case 1: the granting rule also covers the other route.
        is_exception = any(each.path == own.path for each in there)
        # Case 2: for the name "leads", the rule `le*` spells out two characters, and `*` none.
        spelled = self.target.spelled_by(own.path)
        is_more_exact = any(count > spelled.get(name, 0) for name, count in route.spelled_by(rule.path).items())
        # Case 3: the granting rule is for secrets engines, and this guard is not among those that it overrides.
        is_only_for_route = not rule.permissions.only_grants and all(each.path != rule.path for each in self.wider)
        is_more_exact |= is_only_for_route and not self.target.is_meant_by(own.path)
        # In cases 2 and 3, a rule with capabilities counts only if it, or a wider rule there, has the operation or its
        # *twin*: another operation that is the same request at that route (see `judged_by`).
        has_operation = any(each.permissions.capabilities & {self.operation, route.twin} for each in (rule, *there))
        return is_exception or (is_more_exact and (has_operation or not rule.permissions.grants))

    def _grants_request(self, rule: Covering) -> bool:
        sudo = ["sudo"] if self.target.needs_sudo and self.route.needs_sudo else []
        needed = {self.judged_by(rule).operation or self.operation, *sudo}
        return rule.permissions.grants and needed <= rule.permissions.capabilities

    def _is_in_granting_policy(self, rule: Covering) -> bool:
        """**Within one policy, a narrower grant is a restriction**, even if another policy has the granting rule, too.

        Example:
            policy a: update on identity/*; read on identity/group/name/*
            update identity/group/id/ID: denied
        """
        grantors = granting(self.own.permissions.sources, self.target.operation or self.operation)
        return any(each.policy in grantors for each in rule.permissions.sources)

    def _protects_object(self, rule: Covering) -> bool:
        """**A whole name protects its object from changes**, but not from reads or use. A template is no name.

        Example:
            policy a: update on identity/group/id/*; update on transit/*
            policy b: read on identity/group/name/leads; read on transit/sign/app
            update transit/sign/app/sha2-256: permitted
            update identity/group/id/ID: permitted  (b withholds nothing, since no rule grants updates by name)
            policy c: update on identity/group/name/*
            update identity/group/id/ID: denied
        """
        is_templated = all(each.is_templated for each in rule.permissions.sources)
        changes_object = self.operation not in READING and not self.route.is_use
        return changes_object and not is_templated and self.route.is_named_by(rule.path)

    def _decides_included_write(self, rule: Covering) -> bool:
        """**A guard on an included write holds**, even if it is not about the request. A rotation writes the secret's data.

        Such a wide `deny` ends where it also ends for `data/` itself: at any narrower rule.

            policy a: update on kv/rotate/app/*; deny on kv/*
            update kv/rotate/app/generated: denied
            policy b: read on kv/data/app/*
            update kv/rotate/app/generated: permitted
        """
        # A route has an `operation` of its own only if it is an included write.
        write = self.route.operation
        return write is not None and (not rule.permissions.grants or write in rule.permissions.capabilities)

    def judged_by(self, rule: Covering) -> Target:
        """**A request counts as its twin** if the rule grants only that. A read and an update fetch the same credentials.

        Example:
            policy a: update on aws/sts/*; read on aws/creds/prod with approval
            update aws/sts/prod: needs approval
        """
        granted = rule.permissions.capabilities
        is_twin = self.route.twin in granted and self.operation not in granted
        return structs.replace(self.route, operation=self.route.twin) if is_twin else self.route
