"""Whether a token's policies permit a request. Pure. Features ask `permits` in `core/context/equivalents.py` instead.

A request arrives as a `Target`: its path in the normal spelling, and the other routes that serve the same request.

1. `compiling.py` merges the rules of all policies by their paths.
2. `covering.py` finds the rule that decides at the request's own route. Without one, the request is denied.
3. `other_routes.py` finds the rules at other routes that have a say.
4. Each of these rules must permit the request: see `_Request`.

A *grant* is a record that gives somebody one level of access, such as `read`, at one path. Grants take no part in these
steps, which use the *written* rules of policies. `grants.py` says where grants stand in for the rule of step 2, and where
they add an approval.

The policy `root` skips all steps. A few routes, such as search, need no rule (`is_granted`, which is unrelated to grants).

The docstrings of this package state the principles of a decision in bold, each with an example. In an example, one token has
all policies that are named so far, and `tests/core/policy/test_examples.py` sends its requests. "With approval" is a control
group for all operations: a request waits until other people have approved it.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.policy.compiling import current_rules
from conclave.core.policy.control_groups import ControlGroup, combined
from conclave.core.policy.covering import Covering, RuleSet
from conclave.core.policy.grants import Effect, GrantRules
from conclave.core.policy.other_routes import guards_in, may_be_guarded
from conclave.core.policy.parameter_rules import parameters_fit
from conclave.core.policy.permissions import NOTHING, Permissions, common, granting, permissions_of
from conclave.core.policy.rule_index import has_segment_wildcard, rule_below
from conclave.core.policy.rule_tree import Branch, descend
from conclave.core.policy.rules import Policy, Rule
from conclave.core.policy.targets import Target, as_target
from conclave.formats.globs import matches_glob
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT

OF_ROOT: Final = permissions_of(Rule("*", frozenset(each.value for each in Operation)), ROOT)
_LISTINGS: Final = frozenset({Operation.LIST, Operation.SCAN})
_CONSTRAINED: Final = frozenset({Operation.READ, Operation.CREATE, Operation.UPDATE, Operation.PATCH})
"""Operations whose parameters a rule can restrict; for others, they are ignored, as in Vault."""
_OWN_ROUTE: Final = Target("")
_NO_EFFECT: Final = Effect()
_NO_RULE: Final = Covering("", [], NOTHING)


class Acl(Struct, frozen=True, eq=False, weakref=True):
    """The permissions of a token. All tokens with the same policies and entity share them."""

    rules: RuleSet  # the written ones
    # A rule has a *zero expiration* if its `expiration` is 0 or before 1970 (`ZERO_TIME_NS` in `rules.py`). That may mean
    # "never" or "long ago", so such a rule restricts but grants nothing. `rules` includes these rules.
    ordinary_rules: RuleSet | None  # those without a zero expiration; None if no rule has one
    is_root: bool
    since_ns: int  # the last expiry of a rule or policy
    expires_ns: int  # the next one; 0: none
    ahead_ns: int | None  # the cluster's time minus the wall clock at `compile`; None if there is no expiry
    grants: GrantRules | None = None  # None if the token holds no grant
    # The path from the token's namespace to that of the request; see `below`. The *whole* path of a request includes this
    # prefix, and so starts at the token's namespace, as the paths of its rules do.
    prefix: str = ""

    @classmethod
    def compile(
        cls,
        policies: Sequence[Policy],
        fill: Callable[[str], str | None] | None = None,
        now_ns: int = 0,
        ahead_ns: int = 0,
    ) -> Acl:
        """Compile policies.

        Args:
            fill: resolves the templates in a rule's path for the token's entity; returns None if it cannot.
            ahead_ns: `now_ns` minus the wall clock, because the expiry of a rule is a date.
        """
        rules, restrictions, expiries = current_rules(policies, fill, now_ns, ahead_ns)
        ordinary = None
        # The restrictions are the rules with a zero expiration. `_deciding` needs a set with them, and one without.
        if restrictions.by_path:
            restrictions.extend(rules)
            ordinary = RuleSet(rules)
            rules = restrictions.settle()
        is_root = ROOT in [each.name for each in policies]
        since_ns = max((each for each in expiries if each <= now_ns), default=0)
        expires_ns = min((each for each in expiries if each > now_ns), default=0)
        written = RuleSet(rules)
        # A grant arrives as a policy whose `grant` is set. Those count that have rules, and have not expired.
        held = [each for each in policies if each.grant and each.grant.rules and not 0 < each.expires_ns <= now_ns]
        grants = GrantRules(written, held) if held else None
        return cls(written, ordinary, is_root, since_ns, expires_ns, ahead_ns if expiries else None, grants)

    def is_outdated(self, now_ns: int, ahead_ns: int) -> bool:
        """Tell whether other rules have expired than at `compile`, or the wall clock was set."""
        return 0 < self.expires_ns <= now_ns or now_ns < self.since_ns or self.ahead_ns not in (None, ahead_ns)

    def below(self, prefix: str) -> Acl:
        """Return the permissions for the paths of a namespace below the token's own, such as "team/".

        **Rules are relative to the token's namespace.** All principles apply to the whole path.

            policy a: read on team/sys/*; deny on +/sys/policies/acl/ops; deny on team/sys/policies/acl/pay
            read team/sys/policy/ops: permitted  (`+/…` matches, but is less specific than `team/…`)
            read team/sys/policy/pay: denied
        """
        return structs.replace(self, prefix=self.prefix + prefix)

    # -- decisions --

    def check(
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
        """Return the deciding rule if the request is permitted; None if it is denied, or lacks an approval.

        A request that needs no rule (`is_granted`) and has none gets `NOTHING`, the empty permissions.

        Args:
            path: without the version prefix; for a listing, with or without a trailing slash.
            operation: the requested one; UPDATE becomes CREATE if `exists` returns False.
            parameters: returns the request's fields, plain or `Decoded`; called only if a rule restricts them.
            sudo_needed: whether the path also requires the `sudo` capability.
            exists: tells whether a write would update, None if there is no difference; called only if the matching rule
                distinguishes the two.
            wrap_ttl_seconds: the requested lifetime of the wrapping token; None without wrapping.
            is_granted: whether the operation needs no capability; `deny` and conditions still apply. Unrelated to grants.
            is_approved: whether to permit an operation that a control group guards.

        Raises:
            InvalidRequest: the parameters need too many comparisons.
        """
        if self.is_root:
            return OF_ROOT
        if operation in _LISTINGS:
            path = as_target(path).of(operation)
        request = _Request(operation, parameters, exists, wrap_ttl_seconds, is_granted, is_approved)
        # Grants are judged for one exact operation. Without grants, the lookup that tells CREATE from UPDATE can wait.
        own = self._deciding(path) if self.grants is None else self.rule_for(path, request.exact_operation())
        if own is None:
            return NOTHING if is_granted else None
        if sudo_needed and "sudo" not in own.capabilities:
            return None
        if isinstance(path, str) or path.others is None:
            return own if request.is_permitted_by(own) else None
        return own if self._is_permitted_at_all_routes(request, path, own, sudo_needed=sudo_needed) else None

    def _is_permitted_at_all_routes(
        self, request: _Request, path: Target, own: Permissions, *, sudo_needed: bool
    ) -> bool:
        """Steps 3 and 4 for a request that other routes serve, too. `own` is the deciding rule at its own route."""
        exact = request.exact_operation()
        # A *guard* is a rule that restricts: it denies, demands an approval, or has a condition on parameters or wrapping.
        # Each comes with `at`, the other route at which it was found.
        guards = self.guards(path, exact) if self._may_be_guarded(path, exact, needs_sudo=sudo_needed) else []
        if sudo_needed and any(at.needs_sudo and "sudo" not in rule.permissions.capabilities for at, rule in guards):
            return False
        in_rule: Collection[str] = ()
        # A rule for `identity/group/name/*` may deny the parameter "name". That keeps the name out of the body, but must not
        # reject the name in the path. So `in_rule` has the placeholders that the rule's own path includes.
        # `own.denied` is the rule's `denied_parameters`. If grants alone give the operation, no placeholder is exempt.
        if own.denied and not self.is_added(path, exact):
            in_rule = self._whole(path).reached_by(self.covering(path)[0].path)
        verdicts = (request.is_permitted_by(rule.permissions, at.reached_by(rule.path), at) for at, rule in guards)
        return request.is_permitted_by(own, in_rule) and all(verdicts)

    def rule_for(self, path: str | Target, operation: Operation) -> Permissions | None:
        """Return the permissions that judge an operation at its own route: those of the written rule, or of the grants."""
        if self.grants is None:
            return self._deciding(path)
        effect = self.grants.effect(self.prefix + path if isinstance(path, str) else self._whole(path))
        if operation not in effect.judging:  # `judging` caches the results for all paths that share this effect.
            effect.judging[operation] = effect.rule_for(operation, self._deciding(path))
        return effect.judging[operation]

    def effect(self, path: str | Target) -> Effect:
        """Return what the grants do at a path."""
        if self.grants is None:
            return _NO_EFFECT
        return self.grants.effect(self.prefix + path if isinstance(path, str) else self._whole(path))

    def is_added(self, path: str | Target, operation: Operation) -> bool:
        """Tell whether an operation at a path comes from grants alone."""
        return self.effect(path).adds(operation, self._deciding(path))

    def granted_until_ns(self, path: str | Target, operation: Operation) -> int:
        """Return when the last grant expires that an operation comes from; 0 if it does not end with a grant."""
        target = as_target(path).of(operation)
        if self.grants is None or self.is_root or not self.is_added(target, operation):
            return 0
        sources = (each.permissions.sources for each in self.effect(target).rules)
        ends_ns = [self.grants.ends_ns[name] for each in sources for name in granting(each, operation)]
        return max(ends_ns) if all(ends_ns) else 0

    def control_group(self, path: str | Target, operation: Operation) -> ControlGroup | None:
        """Return the approvals that an operation needs at all its routes, whether or not it is permitted; None for none."""
        target = as_target(path).of(operation)
        found = None if self.is_root else self.rule_for(target, operation)
        if found is None:
            return None
        # At another route, the request may count as another operation. So the control groups are collected by operation, and
        # each contributes only what it demands for that operation.
        groups = {operation: found.control_group}
        for other, guard in self.guards(target, operation):
            meant = other.operation or operation
            groups[meant] = combined(groups.get(meant), guard.permissions.control_group)
        return reduce(combined, [None if group is None else group.of(each) for each, group in groups.items()])

    def may_subscribe(self, path: str | Target, event_type: str) -> bool:
        """Whether an event is permitted. As in Vault, `list` is not needed, and a rule's other conditions do not apply.

        A rule in another spelling can hide an event, but grants none.
        """
        if self.is_root:
            return True
        if not isinstance(path, str) and not self.may_subscribe(path.path, event_type):
            return False
        rules = filter(None, (self._deciding(path), self.effect(path).added))
        return any(matches_glob(each, event_type) for rule in rules if rule.has_events for each in rule.event_types)

    def covering(self, path: str | Target) -> list[Covering]:
        """Return the written rules that cover a path, the deciding one first."""
        return self.rules.covering(self._whole(path))

    def guards(self, target: Target, operation: Operation) -> list[tuple[Target, Covering]]:
        """Return each other route that has a say in a request, with its rule."""
        sets = filter(None, (self.rules, self.ordinary_rules))
        whole = self._whole(target)
        found = [each for rules in sets for each in guards_in(rules, whole, operation)]
        if self.grants is None:
            return found
        is_added = self.is_added(target, target.operation or operation)
        # `_guards_with_grants` yields the rules for an operation that comes from grants alone, and for each route that
        # `needs_grant`. So the rules in `found` are left out in these two cases.
        written = [] if is_added else [(route, rule) for route, rule in found if not route.needs_grant]
        return [*written, *self._guards_with_grants(self.grants, whole, operation, is_added=is_added)]

    def refusing_guard(
        self, target: Target, operation: Operation, fields: Mapping[str, Any], *, sudo_needed: bool, is_granted: bool
    ) -> tuple[Target, Covering] | None:
        """Return the first of the `guards` that denies an unwrapped request even after an approval, for its explanation."""
        request = _Request(operation, lambda: fields, None, None, is_granted, is_approved=True)
        for at, rule in self.guards(target, operation):
            lacks_sudo = sudo_needed and at.needs_sudo and "sudo" not in rule.permissions.capabilities
            if lacks_sudo or not request.is_permitted_by(rule.permissions, at.reached_by(rule.path), at):
                return at, rule
        return None

    def _guards_with_grants(
        self, grants: GrantRules, whole: Target, operation: Operation, *, is_added: bool
    ) -> Iterator[tuple[Target, Covering]]:
        """Yield the other routes with their rules, for a token with grants; `is_added`: grants alone give the operation."""
        for route in whole.others() if whole.others else ():
            there = route.of(operation)
            # An *included write* is one that a request causes at another route: kv's `rotate/a` writes `data/a`.
            is_included_write = route.operation is not None
            # The included write must itself be permitted, by a written rule or by a grant, in two cases:
            # * The route demands that of every token (`needs_grant`).
            # * Grants alone give the operation. So a grant permits `rotate/a` only where `data/a` may be written, and a more
            #   specific rule at `data/a` limits it.
            if route.needs_grant or (is_added and is_included_write):
                # `there` is a whole path already, so the prefix must not be added again.
                rule = structs.replace(self, prefix="").rule_for(there, route.operation or operation)
                # The written rule gives only its path; `rule` judges the write. Without a `rule`, `NOTHING` denies it.
                covering = next(iter(self.rules.covering(there)), _NO_RULE)
                yield route, structs.replace(covering, permissions=rule or NOTHING)
            if is_added:
                # Every written guard at the route holds for what grants add, however wide its path is.
                yield from ((route, guard) for guard in grants.guards_at(there))
            # A grant's approval binds its holder, even if a written rule gives the operation.
            if approval := grants.approval_at(there):
                yield route, approval

    def _may_be_guarded(self, target: Target, operation: Operation, *, needs_sudo: bool) -> bool:
        # This is a shortcut. False means that no rule at another route can deny, so those routes need not be worked out.
        if self.grants is not None:
            return True
        needed = {operation.value, "sudo"} if needs_sudo else {operation.value}
        whole = self._whole(target)
        return any(may_be_guarded(rules, whole, needed) for rules in filter(None, (self.rules, self.ordinary_rules)))

    def _deciding(self, path: str | Target) -> Permissions | None:
        """**A zero expiration only restricts**: a request must be permitted both with and without such rules.

        Example:
            policy a: delete on kv/*; read on kv/data/* with expiration = 0
            read kv/data/app/x: denied
            delete kv/data/app/x: denied
        """
        whole = path
        if self.prefix:
            whole = self.prefix + path if isinstance(path, str) else self._whole(path)
        found = self.rules.deciding(whole)
        if found is None or self.ordinary_rules is None:
            return found
        # `common` permits only what both rules permit, and nothing if `ordinary` is None.
        return found if (ordinary := self.ordinary_rules.deciding(whole)) is found else common(found, ordinary)

    def _whole(self, path: str | Target) -> Target:
        return as_target(path).below(self.prefix)

    # -- descriptions, which decide no request --

    def capabilities(self, path: str | Target) -> list[str]:
        """Return the sorted capabilities at a path; ["deny"] for none, ["root"] for all."""
        if self.is_root:
            return ["root"]
        found = self._granted(path)
        target = as_target(path)
        if target.path.endswith("/"):  # Different rules can decide about the two listings of a folder.
            found = (found - {"scan"}) | (self._granted(target.of(Operation.SCAN)) & {"scan"})
        return sorted(found) or ["deny"]

    def _granted(self, path: str | Target) -> frozenset[str]:
        # The capabilities of the deciding written rule, and those that grants add. The module's `_granted` drops a `deny`.
        return _granted(self._deciding(path)) | _granted(self.effect(path).added)

    @property
    def all_rules(self) -> RuleSet:
        """The written rules together with those of grants. They tell which paths differ."""
        return self.rules if self.grants is None else self.grants.all_rules

    def described(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        """Return the sorted capabilities of exact paths, and of prefixes (without their `*`); rules with `+` are omitted."""
        rules = self.all_rules
        start = len(self.prefix)
        exact = [path for path in rules.by_path if path not in rules.patterns and path.startswith(self.prefix)]
        stems = [path[:-1] for path in rules.patterns if not has_segment_wildcard(path)]
        # In a child namespace such as "team/", a rule `te*` covers every path. The longest such stem is shown as "".
        nearest_above = sorted(filter(self.prefix.startswith, stems))[-1:]
        stems = [stem for stem in stems if stem.startswith(self.prefix)] + nearest_above
        return {it[start:]: self._shown(it) for it in exact}, {it[start:]: self._shown(it + "*") for it in stems}

    def described_wildcards(self) -> dict[str, list[str]]:
        """Return the sorted capabilities of the rules that `described` omits, by their paths, in order of precedence."""
        patterns = self.rules.patterns
        found: dict[str, list[str]] = {}
        for path in sorted(filter(has_segment_wildcard, patterns), key=patterns.__getitem__, reverse=True):
            if rest := rule_below(path, self.prefix):
                found.setdefault(rest, self._shown(path))
        return found

    def _shown(self, rule_path: str) -> list[str]:
        # With zero expirations or grants, one rule does not tell the result. So its path is judged like that of a request.
        if self.ordinary_rules is not None or self.grants is not None:
            return structs.replace(self, prefix="").capabilities(rule_path)
        return sorted(_granted(self.rules.by_path[rule_path])) or ["deny"]

    def reaches(self, folder: str) -> bool:
        """Whether anything is permitted at or below a folder ("secret/")."""
        sets = filter(None, (self.rules, self.ordinary_rules))
        # As in `_deciding`, the written rules must permit something both with and without those with a zero expiration.
        if self.is_root or all(each.index.reaches(self.prefix + folder) for each in sets):
            return True
        return self.grants is not None and self.grants.reaches(self.prefix + folder)

    def branches(self, folder: str) -> Sequence[Branch]:
        """Return the rules that distinguish paths below a folder ("secret/data/")."""
        return () if self.is_root else descend([self.all_rules.tree], self.prefix + folder)

    @property
    def subscribed_paths(self) -> list[str]:
        """The paths of the rules that permit events, from the token's own namespace."""
        return ["*"] if self.is_root else self.all_rules.subscribed_paths


class _Request(Struct, gc=False):
    """Step 4 of a decision. The fields are arguments of `Acl.check`."""

    operation: Operation
    parameters: Callable[[], Mapping[str, Any]]
    exists: Callable[[], bool | None] | None
    wrap_ttl_seconds: int | None
    is_granted: bool
    is_approved: bool

    def is_permitted_by(self, rule: Permissions, in_rule: Collection[str] = (), route: Target = _OWN_ROUTE) -> bool:
        """**A rule must grant the operation, and all its conditions must hold.** Tell whether that is so for this request.

        `in_rule` has the placeholders that the rule's path includes; `_is_permitted_at_all_routes` explains why. `route` is
        the other route at which the rule was found, if it is not a rule of the request's own route.

        Example:
            policy a: update on kv/data/app/*; read on kv/data/pay/* with approval
            update kv/data/app/missing: denied  (a new secret needs `create`)
            read kv/data/pay/x: needs approval
        """
        granted = rule.capabilities
        operation = route.operation or self.operation
        # Telling a creation from an update costs a lookup, so it is done only if the rule may treat them differently.
        if ("create" in granted) != ("update" in granted) or rule.control_group is not None:
            operation = route.operation or self.exact_operation()
        if "deny" in granted or not (self.is_granted or operation in granted):
            return False
        if rule.is_plain:  # It has no conditions.
            return True
        if rule.control_group is not None and rule.control_group.of(operation) and not self.is_approved:
            return False
        return rule.fits_wrapping(self.wrap_ttl_seconds) and (
            operation not in _CONSTRAINED
            or parameters_fit(rule.allowed, rule.denied, route.fields or self.parameters(), rule.required, in_rule)
        )

    def exact_operation(self) -> Operation:
        """Return CREATE for a write of something that does not exist."""
        creates = self.operation is Operation.UPDATE and self.exists is not None and self.exists() is False
        return Operation.CREATE if creates else self.operation


def _granted(permissions: Permissions | None) -> frozenset[str]:
    return frozenset() if permissions is None or permissions.is_denied else permissions.capabilities
