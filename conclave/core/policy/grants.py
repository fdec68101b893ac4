"""What a token's grants add to its written policies, and which approvals they demand (ADR 0058). Pure.

A *grant* is a record that gives its *holders* one level, such as `read` or `manage`, at one path. It is compiled into rules
(`Granted` in `rules.py`). A *written* rule is one in the text of a policy. A *guard* is a written rule that restricts: it
denies, demands an approval, or has a condition on parameters or wrapping. A kv secret has several routes, and its *data* is
the path of its value: `kv/data/app/x` for `kv/destroy/app/x`. `Covering` is a rule that matches a request (`covering.py`).

Written policies decide among themselves as if there were no grants. Each grant is then judged alone against them. So the
result depends neither on the order of grants, nor on the other grants that somebody holds.

**A grant only adds.** Its rules hide no wider rule, neither of a policy nor of another grant.

    policy a: update on kv/*
    grant read kv/app/
    read kv/data/app/x: permitted
    update kv/data/app/generated: permitted

**A grant adds nothing where a written rule is more specific**, in Vault's order.

    policy a: read on kv/data/app/gen*
    grant write kv/app/
    update kv/data/app/x: permitted
    update kv/data/app/generated: denied
    update kv/rotate/app/generated: denied  (a rotation writes the data)

**A written guard holds for all that a grant adds**, however wide it is. It also holds if it is at another route of the
request, or at the data of the request's secret.

    policy a: deny on kv/data/+/x; read on kv/data/* with approval
    grant manage kv/app/
    update kv/destroy/app/x: denied
    update kv/destroy/app/y: needs approval

**A denial inside a folder stops the listings that would show it**: scans, and listings with metadata.

    policy a: deny on kv/data/app/hr/*
    grant read kv/app/
    list kv/metadata/app/: permitted
    scan kv/metadata/app/: denied
    scan kv/metadata/app/web/: permitted
    list kv/detailed-metadata/app/: denied

**A grant's approval binds its holders there and below**, whatever gives them the right.

    policy a: read on kv/data/app/x
    grant read kv/app/ with approval
    read kv/data/app/x: needs approval
    list kv/metadata/app/: permitted
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import cached_property, reduce
from itertools import islice, takewhile
from typing import Final

from msgspec import Struct, structs

from conclave.core.policy.compiling import Merged, current_rules
from conclave.core.policy.control_groups import SUBSCRIBE, ControlGroup, Factor
from conclave.core.policy.covering import Covering, RuleSet
from conclave.core.policy.other_routes import READING
from conclave.core.policy.permissions import NOTHING, Permissions, common, merged
from conclave.core.policy.rule_index import is_pattern, precedence, rule_below
from conclave.core.policy.rules import Granted, Policy
from conclave.core.policy.targets import GUESSED, Target, as_target
from conclave.sdk.engine import Operation

REMEMBERED_MAX: Final = 32
"""Effects that one ACL remembers. Each stands for all paths that match the same rules."""
_LISTINGS: Final = (Operation.LIST.value, Operation.SCAN.value)
_ANYTHING: Final = structs.replace(NOTHING, capabilities=frozenset(each.value for each in Operation))


class Effect(Struct, frozen=True):
    """What all grants together do at one path.

    Attributes:
        added: their capabilities, with the conditions of the written guards; None if they add nothing.
        approval: the approvals that they demand, as a rule.
        rules: the rules of the grants that add something.
        guards: the written rules whose approvals or conditions `added` has.
        stopped: each other rule of a grant, with the written rule that leaves it without effect.
        judging: the results of `rule_for` so far. All paths that share an effect have the same written rule.
    """

    added: Permissions | None = None
    approval: Permissions | None = None
    rules: Sequence[Covering] = ()
    guards: Sequence[Covering] = ()
    stopped: Sequence[tuple[Covering, Covering]] = ()
    judging: dict[Operation, Permissions | None] = {}

    def adds(self, operation: Operation, written: Permissions | None) -> bool:
        """Tell whether an operation comes from the grants. If the written rule has it, that rule decides as without them."""
        if self.added is None or operation not in self.added.capabilities:
            return False
        return written is None or operation not in written.capabilities

    def rule_for(self, operation: Operation, written: Permissions | None) -> Permissions | None:
        """Return the permissions that judge an operation. `written` are those of the deciding written rule."""
        rule = self.added if self.adds(operation, written) else written
        if rule is None or self.approval is None:
            return rule
        return rule.restricted_by(self.approval)


class GrantRules:
    """The rules of a token's grants, beside its written ones."""

    def __init__(self, written: RuleSet, policies: Sequence[Policy]) -> None:
        self.held: dict[str, Granted] = {each.name: each.grant for each in policies if each.grant}
        self.ends_ns = {each.name: each.expires_ns for each in policies}
        self._written = written
        self._adding = RuleSet(_merged_rules([each.adding for each in self.held.values()]))
        self._approvals = RuleSet(_merged_rules([each.approval for each in self.held.values()]))
        self._remembered: dict[tuple[str, ...], Effect] = {}

    @cached_property
    def all_rules(self) -> RuleSet:
        """Both kinds of rules together. They tell which paths differ, but decide nothing."""
        rules = Merged()
        for each in (self._written, self._adding, self._approvals):
            rules.extend(Merged(each.by_path, each.patterns))
        return RuleSet(rules.settle())

    def effect(self, path: str | Target) -> Effect:
        """Return the effect at a path.

        `_effect` computes it. For a plain path that is no folder, the result is remembered for all paths that match the same
        rules. That is impossible at a route such as `kv/destroy/app/x`, where the rules for another path, its data, count.
        """
        if not isinstance(path, str) or path.endswith("/"):
            return self._effect(as_target(path))
        matching = tuple(self.all_rules.index.matches(path))
        effect = self._remembered.get(matching)
        if effect is None:
            target = Target(path)
            effect = self._effect(target)
            depends_on_path = any(self.data_target(each, target) for each in self._adding.covering(target))
            if not depends_on_path and len(self._remembered) < REMEMBERED_MAX:
                self._remembered[matching] = effect
        return effect

    def _effect(self, target: Target) -> Effect:
        approval = self.approval_at(target)
        rules, guards, stopped = self._judge_each(target)
        added = None
        if rules:
            added = reduce(merged, [each.permissions for each in rules])
            # `rules[0]` stands for all rules here. Only a grant for secrets leaves reads free of an approval for changes.
            for guard in guards:
                added = _guarded(added, guard.permissions, spares_reading=self._has_secrets(rules[0]))
        return Effect(added, approval.permissions if approval else None, rules, guards, stopped)

    def _judge_each(self, target: Target) -> tuple[list[Covering], list[Covering], list[tuple[Covering, Covering]]]:
        """Return the `rules`, `guards` and `stopped` of an effect."""
        # `folds` normalise the segments that have several spellings. If this node lacks the mount's plugin, they are unknown,
        # and `GUESSED` stands in for them. `covering` then returns nothing if a rule for a similar name says something else.
        if GUESSED in target.folds.values():
            if not self.all_rules.covering(target):
                return [], [], []  # Without its plugin, this node cannot tell which written rules cover the path.
            target = structs.replace(target, folds={})  # No rule in another spelling says anything else.
        written = self._written.all_matches(target)
        rival = self._most_specific(target)  # It stops each rule of a grant that is less specific.
        is_folder = target.path.endswith("/")
        rules = []
        stopped = []
        guards = {each.path: each for each in _guards_among(written)}
        for rule in self._adding.covering(target):
            on_data = self._guards_on_data(rule, target)
            denial = next((each for each in (*written, *on_data) if is_denial(each.permissions)), None)
            if denial is None and target.listing is Operation.SCAN:
                denial = next(self._denials_inside(target), None)
            if denial is not None:
                stopped.append((rule, denial))
            elif rival is not None and precedence(rival.path) > precedence(rule.path):
                stopped.append((rule, rival))
            else:
                rules.append(rule)
                if not is_folder:  # A folder is no secret, so only a denial of data holds for its listing.
                    guards.update((each.path, each) for each in on_data)
        return rules, list(guards.values()), stopped

    def _denials_inside(self, folder: Target) -> Iterator[Covering]:
        """Yield the written denials below a folder, at its own route and at the data of its secrets."""
        data = (self.data_target(rule, folder) for rule in self._adding.covering(folder))
        folders = {each.path for each in (folder, *data) if each and each.path.endswith("/")}
        for denial in self._denials:
            if any(rule_below(denial.path, each) for each in folders):
                yield denial

    @cached_property
    def _denials(self) -> list[Covering]:
        return [Covering(path, [path], each) for path, each in self._written.by_path.items() if is_denial(each)]

    def _most_specific(self, target: Target) -> Covering | None:
        """Return the most specific written rule at a target. For a listing of "a/", a pattern must match "a/"."""
        written = self._written.covering(target)
        if target.path.endswith("/"):
            # This leaves out the patterns that match only "a". Exact rules count in both forms.
            for_folder = {each.path for each in self._written.matches(target.path, target.folds)}
            written = [each for each in written if each.path in for_folder or not is_pattern(each.path)]
        return max(written, key=lambda each: precedence(each.path), default=None)

    def _guards_on_data(self, rule: Covering, target: Target) -> list[Covering]:
        data = self.data_target(rule, target)
        return [] if data is None else _guards_among(self._written.matches(data.path, data.folds))

    def data_target(self, rule: Covering, target: Target) -> Target | None:
        """Return the data of the secret that a grant's rule covers at a target.

        The rule `kv/destroy/app/*` and the target `kv/destroy/app/x` give `kv/data/app/x`. The result is None if the target
        is itself the data, or if the grant is for a role or a key.
        """
        data_rule = self._grant_of(rule).data_rule
        if not data_rule or data_rule in rule.written:
            return None
        start = rule.path.removesuffix("*")
        data_start = data_rule.removesuffix("*")
        rest = target.path[len(start) :] if is_pattern(rule.path) else ""
        # `folds` is keyed by the index of a segment, which changes if the two routes differ in depth.
        shift = data_start.count("/") - start.count("/")
        return Target(data_start + rest, {index + shift: fold for index, fold in target.folds.items()})

    def _has_secrets(self, rule: Covering) -> bool:
        # A grant for a role or a key has no `data_rule`.
        return bool(self._grant_of(rule).data_rule)

    def _grant_of(self, rule: Covering) -> Granted:
        """Return a grant with this rule. If several have it, any will do, because all are about the same object."""
        return self.held[min(rule.permissions.policies)]

    def approval_at(self, target: Target) -> Covering | None:
        """Return the approvals of all grants that cover a target, as a rule that forbids nothing else."""
        found = self._approvals.all_matches(target)
        if not found:
            return None
        permissions = reduce(Permissions.restricted_by, [each.permissions for each in found], _ANYTHING)
        return Covering(found[0].path, [path for each in found for path in each.written], permissions)

    def guards_at(self, route: Target) -> Iterator[Covering]:
        """Yield the written guards at another route of a request, each as it judges what the grants add.

        A listing has another route only if it shows more than names. So if the route is a folder, the denials inside that
        folder count, too.
        """
        if route.path.endswith("/"):
            yield from self._denials_inside(route)
        for guard in _guards_among(self._written.all_matches(route)):
            if is_denial(guard.permissions):
                yield guard
            else:
                # A route has a `twin` if a read and an update are the same request there, as for fetching credentials. A read
                # is then not exempt from approvals.
                permissions = _guarded(_ANYTHING, guard.permissions, spares_reading=route.twin is None)
                yield structs.replace(guard, permissions=permissions)

    def restricting(self, name: str) -> set[str]:
        """Return the written policies with a guard or a more specific rule where a grant applies."""
        found: set[str] = set()
        for rule in self.held[name].adding.rules:
            folder = rule.path.removesuffix("*")
            above = {each.path for each in self._written.all_matches(Target(rule.path))}
            for path, written in self._written.by_path.items():
                is_inside = is_pattern(rule.path) and rule_below(path, folder)
                # A guard limits the grant however wide it is; any other rule only if it is more specific.
                is_limit = not written.only_grants or precedence(path) > precedence(rule.path)
                if is_limit and (is_inside or path in above):
                    found.update(written.policies)
        return found

    def reaches(self, folder: str) -> bool:
        """Tell whether the grants add anything at or below a folder ("secret/")."""
        following = islice(self._paths, bisect_left(self._paths, folder), None)
        below = takewhile(lambda path: path.startswith(folder), following)
        return self._adds_within(folder + "*") or any(map(self._adds_within, below))

    def _adds_within(self, rule_path: str) -> bool:
        """Tell whether the grants add anything at a path that `rule_path` matches."""
        # The rule's path serves as a sample of a request's path, with "*" as an ordinary name. A written rule that ends in
        # `*` stops a grant at all depths, but others only at one. A denial of `a/+` stops a grant of `a/*` at the sample
        # "a/*", but not at the next one, "a/*/*".
        while (effect := self.effect(rule_path)).added is None:
            if all(cause.path.endswith("*") for _, cause in effect.stopped):
                return False
            rule_path += "/*"
        return True

    @cached_property
    def _paths(self) -> list[str]:
        return sorted(self._adding.by_path)


def _merged_rules(policies: Sequence[Policy]) -> Merged:
    """Merge the rules of grants. These have no templates: braces in the path of a mount are ordinary characters."""
    # So `str` fills each path by leaving it as it is. The zeros are `now_ns` and `ahead_ns`; [0] has the ordinary rules.
    return current_rules(policies, str, 0, 0)[0]


def _guards_among(written: Sequence[Covering]) -> list[Covering]:
    # `only_grants` is not about grants. It says that a rule only permits: it has capabilities, but no `deny` or condition.
    return [each for each in written if not each.permissions.only_grants]


def is_denial(rule: Permissions) -> bool:
    """A rule without capabilities denies, too, unless it is there for its approval."""
    return rule.is_denied or not (rule.capabilities or rule.control_group)


def _guarded(added: Permissions, guard: Permissions, *, spares_reading: bool) -> Permissions:
    """Return added permissions with the approvals and conditions of a written rule.

    With `spares_reading`, reads and listings need no approval unless the written rule demands one for them.
    """
    group = guard.control_group
    capabilities = added.capabilities
    if group is not None:
        if group.guards_events:  # A subscription cannot wait for an approval.
            capabilities -= {SUBSCRIBE}
        group = _for_all_changes(group, spares_reading=spares_reading)
    # `common` permits only what both arguments permit. So the guard gets the added capabilities and event types first, and
    # only its conditions narrow the result.
    terms = structs.replace(guard, capabilities=capabilities, event_types=added.event_types, control_group=group)
    return common(terms, added)


def _for_all_changes(group: ControlGroup, *, spares_reading: bool) -> ControlGroup:
    """Extend an approval for some operations to the others.

    The author of the written rule listed only the operations that this rule permits. A grant can add another with the same
    effect, such as `patch` beside `update`, or `scan` beside `list`, which would avoid the approval. Only reads and listings
    of secrets stay free if the approval leaves them out.
    """
    others = [each.value for each in Operation if not (spares_reading and each in READING)]
    return structs.replace(group, factors=tuple(_extended(each, others) for each in group.factors))


def _extended(factor: Factor, others: Sequence[str]) -> Factor:
    if factor.guards_all:
        return factor
    listings = _LISTINGS if any(each in factor.capabilities for each in _LISTINGS) else ()
    return structs.replace(factor, capabilities=(*factor.capabilities, *others, *listings))
