"""What each holder of a policy gains and loses by a new document, judged with all of the holder's policies.

This is the dry run of a change to a policy. A *holder* is anything that has policies, such as a user, a group or a token
(`holders.py`). A *grant* gives access at one path beside the policies. `patterns.py` explains patterns and their examples.

Only the most specific rule decides. So a new rule can take away what another policy's wider rule grants, and a removed one
can uncover it. A decision changes only where a changed rule decides before or afterwards. It is therefore enough to compare
both ACLs at each changed path, and where it overlaps with each other rule.

Rules for other objects play no part, and are left out first. Most holders then have the same rules, and share one comparison.
`Near` leaves those rules out, `Comparison` compares one holder's two ACLs, and `Budget` limits the time of both.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from itertools import product
from math import inf
from time import perf_counter, thread_time
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.context.equivalents import capabilities_at, judged
from conclave.core.context.permissions import AclInputs
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import located, target_at
from conclave.core.identity.templates import ForbiddenValue, fill_all
from conclave.core.policy.acl import Acl
from conclave.core.policy.rule_index import has_segment_wildcard, is_pattern
from conclave.core.policy.rules import Granted, Policy, Rule
from conclave.core.policy.targets import Target, as_target
from conclave.sdk.engine import Operation
from conclave.sdk.names import ROOT
from conclave.system.access.decisions import CACHED_MAX
from conclave.system.access.holders import Holder
from conclave.system.access.patterns import examples, literal_start, overlap, pattern_of
from conclave.system.access.policies.explain import for_any_entity
from conclave.system.access.policy_holders import described, holders_with
from conclave.system.access.reader import Reader

CHANGES_MAX: Final = 10_000
"""Limit of the rows in a response, together with their exceptions."""
SEGMENTS_MAX: Final = 32
CHARACTERS_MAX: Final = 1024
"""Limits of a compared path, because a pattern gets an example for each depth."""
REACHES_MAX: Final = 64
"""With more changed secrets and folders, whole mounts count as changed, because each rule is compared with all of them."""
REQUEST_SHARE: Final = 0.5
"""The work stops after this share of the request's time limit, so that the client still gets what was found."""
_STEP_SECONDS: Final = 0.001
_LISTINGS: Final = frozenset({"list", "scan"})
_OPERATIONS: Final = {each.value: each for each in Operation}
_UNKNOWN: Final = "\0"
"""Stands for a value of the holder's identity that is unknown or hidden."""
# It must equal `_NOT_YET` in `holders.py`, which stands for the ids and names that only a first login creates.


class _Effect(Struct, frozen=True):
    gains: list[str] = []
    loses: list[str] = []


async def changes(reader: Reader, policy: Policy, changed: list[Rule]) -> list[dict[str, Any]]:
    """Return a row for each holder and pattern. `changed` has the rules that only one of the two documents has."""
    rows: list[dict[str, Any]] = []
    known: dict[object, list[dict[str, Any]]] = {}  # the rows of earlier comparisons, by the inputs of their two ACLs
    budget = Budget(reader.ctx)
    size = 0
    near = Near(reader, budget, [rule.path for rule in changed])
    everywhere = Near(reader, budget, ["*"])
    # What replaces the stored policies: nothing for the ACL before the change, and the new document for the ACL after it.
    versions: tuple[dict[str, Policy], ...] = ({}, {policy.name: policy})
    changes_templates = any(rule.is_templated for rule in changed)

    async def rows_of(holder: Holder) -> AsyncIterator[dict[str, Any]]:
        # A *template* is a rule's path with a value of the holder's identity in it. A forbidden value denies all requests of
        # the holder. So adding or removing such a template changes its access everywhere, not only near the changed rules.
        is_locked_out = changes_templates and any(_filled(holder, holder.load(each)) is None for each in versions)
        narrowing = everywhere if is_locked_out else near
        before, after = [await narrowing.inputs(holder, each) for each in versions]
        key = (before, after)
        found = []
        if key in known:
            source = budget.steps(known[key])
        else:
            source = Comparison(reader, budget, before.compile(reader.view), after.compile(reader.view)).rows()
        async for row in source:
            found.append(row)
            yield described(holder) | row
        if len(known) < CACHED_MAX:
            known[key] = found

    try:
        async for holder in holders_with(reader, policy.name):
            async for row in rows_of(holder):
                size += 1 + len(row["except"])
                if size > CHANGES_MAX:
                    raise Spent  # noqa: TRY301  # It ends both loops.
                rows.append(row)
    except Spent:
        reader.note(
            "Further changes and holders were not checked, because there are too many. Try fewer rules at once."
        )
    return sorted(rows, key=lambda row: (row["kind"] != "user", row["kind"], row["name"], row["path"]))  # users first


def _filled(holder: Holder, policies: Sequence[Policy]) -> dict[str, str | None] | None:
    """Return the path of each template for a holder; None if a value is forbidden, which denies all its requests."""
    if holder.login and holder.login.mount.type == "approle":  # A filled path must not reveal a role id.
        holder = structs.replace(holder, login=structs.replace(holder.login, alias_name=_UNKNOWN))
    templates = [path for each in policies for path in each.templates]
    try:
        return dict(zip(templates, fill_all(templates, holder.template_values()), strict=True))
    except ForbiddenValue:
        return None


class Near:
    """Narrows policies to the rules that can matter at `paths`, which are the paths of the changed rules.

    One object can have several routes, and a rule on one route can guard the others. So each path is widened to its *reach*:
    a pattern for all routes to its objects. On a mount of kv version 2, the reach of "kv/data/app/db" is "kv/+/app/db",
    which includes "kv/metadata/app/db". A rule is *near* if it overlaps with a reach.
    """

    def __init__(self, reader: Reader, budget: Budget, paths: Iterable[str]) -> None:
        self._reader = reader
        self._steps = budget.steps
        self._paths = paths
        self._reaches: set[str] | None = None
        self._narrowed: dict[Policy, Policy] = {}

    async def inputs(self, holder: Holder, replaced: Mapping[str, Policy | None]) -> AclInputs:
        """Return the input for a holder's ACL with only the near rules; raises `Spent`.

        `replaced` overrides stored policies by their names; None removes one.
        """
        denies_all = AclInputs(())
        if holder.is_disabled:
            return denies_all
        whole = holder.load(replaced)
        filled = _filled(holder, whole)
        if filled is None:
            return denies_all
        narrowed = [await self._narrow(each) async for each in self._steps(whole)]
        policies = tuple(each for each in narrowed if each.all_rules or each.name == ROOT)
        templates = (template for policy in policies for template in policy.templates)
        near_paths: list[str | None] = []  # one for each template; None leaves its rule out of the ACL
        async for template in self._steps(templates):
            path = filled[template]
            if path and self._is_near(path):
                near_paths.append(path)
            else:
                near_paths.append(None)
        return AclInputs(policies, tuple(near_paths))

    async def _narrow(self, policy: Policy) -> Policy:
        if self._reaches is None:
            self._reaches = await self._find_reaches()
        if policy not in self._narrowed:
            # `for_any_entity` puts wildcards in place of a template's values, so the result serves all holders.
            rules = [each async for each in self._steps(policy.rules) if self._is_near(for_any_entity(each.path))]
            grant = policy.grant if policy.grant and any(self._is_near(it.path) for it in policy.grant.rules) else None
            self._narrowed[policy] = structs.replace(policy, rules=tuple(rules), grant=grant)
        return self._narrowed[policy]

    def _is_near(self, path: str) -> bool:
        """Tell whether a rule's path overlaps with a reach."""
        # Each is also tried with a slash, because a rule for a name also concerns the listing of the folder with that name.
        reaches = self._reaches or ()
        return any(overlap(each, path) or overlap(each, path + "/") or overlap(each + "/", path) for each in reaches)

    async def _find_reaches(self) -> set[str]:
        found = [self._reach_of(for_any_entity(each)) async for each in self._steps(self._paths)]
        objects = {of_objects for of_objects, _ in found}
        if len(objects) <= REACHES_MAX:
            return objects
        mounts = {of_mount for _, of_mount in found}
        if len(mounts) <= REACHES_MAX:
            return mounts
        return {"*"}

    def _reach_of(self, path: str) -> tuple[str, str]:
        """Return two reaches for a rule's path: one for all routes to its objects, and one for its whole mount.

        For "kv/data/app/db", these are "kv/+/app/db" and "kv*". Only kv's routes have an object's name in a fixed place.
        In version 1 of kv, the first reach is the path itself. With any other engine, both reaches are the whole mount.
        """
        is_short = len(path) <= CHARACTERS_MAX and path.count("/") < SEGMENTS_MAX
        location = located(self._reader.view, path)[1] if is_short else None
        if location is None or location.mount is None:
            # No mount is known. A pattern reaches all that starts with its last literal folder: "a/b/+/c" reaches "a/b*".
            whole = literal_start(path).rpartition("/")[0] + "*" if is_pattern(path) else path
            return whole, whole
        start = path.removesuffix(location.relative_path).removesuffix("/")
        _, slash, name = location.relative_path.partition("/")
        if location.mount.engine_key == "kv":
            return path, f"{start}*"
        if location.mount.engine_key == "kv-v2" and slash:
            return f"{start}/+/{name}", f"{start}*"
        return f"{start}*", f"{start}*"


class Spent(Exception):
    """The work has reached its limit."""


class Budget:
    """The time for the comparisons of one request.

    Args:
        cpu_seconds: a further limit, on the CPU time of the comparisons themselves, so that a busy node gives the same
            answer. The thread's time between two pauses of `steps` counts as theirs, so they must not wait anywhere else.
    """

    def __init__(self, ctx: RequestContext, cpu_seconds: float = inf) -> None:
        self._left_seconds = cpu_seconds
        self._deadline = perf_counter() + ctx.request.seconds_max * REQUEST_SHARE
        self._began = thread_time()
        self._step_ends = perf_counter() + _STEP_SECONDS

    async def steps[T](self, items: Iterable[T]) -> AsyncIterator[T]:
        """Yield items, and let other requests run in between; raises `Spent`."""
        for item in items:
            if perf_counter() > self._step_ends:
                await self._pause()
            yield item

    async def _pause(self) -> None:
        self._left_seconds -= thread_time() - self._began
        if self._left_seconds <= 0 or perf_counter() > self._deadline:
            raise Spent
        await asyncio.sleep(0)
        self._began = thread_time()
        self._step_ends = perf_counter() + _STEP_SECONDS


class Comparison:
    """Compares the ACL of one holder before a change with its ACL after the change."""

    def __init__(self, reader: Reader, budget: Budget, before: Acl, after: Acl) -> None:
        self._reader = reader
        self.steps = budget.steps
        self._acls = (before, after)
        paths = sorted(before.all_rules.by_path.keys() | after.all_rules.by_path.keys())
        # The paths of the compared rules, each with its text before the first wildcard.
        self._paths = {
            it: literal_start(it) for it in paths if len(it) <= CHARACTERS_MAX and it.count("/") < SEGMENTS_MAX
        }
        if len(self._paths) < len(paths):
            reader.note(
                f"Rules with more than {SEGMENTS_MAX} segments or {CHARACTERS_MAX} characters were not checked."
            )
        # Rules with `+` can treat the depths below a `*` differently, so `examples` must go deeper than all of them.
        self._slashes_max = max((each.count("/") + 1 for each in self._paths if has_segment_wildcard(each)), default=0)
        self._effects: dict[str, _Effect] = {}

    async def rows(self) -> AsyncIterator[dict[str, Any]]:
        """Yield each pattern with a change, and the narrower ones where that change does not apply.

        A changed rule does not decide everywhere in its pattern. If a new rule grants read on "app/*", and another policy
        denies "app/prod/*", the row says: "app/*" gains read, except "app/prod/*". An exception may have a change of its
        own, so it is examined in turn. The search starts at the changed rules, and examines each pattern once.
        """
        queue = [path async for path in self.steps(self._paths) if self._is_changed(path)]
        # A *guard* is a rule with a `deny` or a condition. It also restricts the other routes to the same object.
        queue += sorted((await self._add_routes_of_guards()).difference(queue))
        changed_paths = set(queue)
        ever_queued = set(queue)
        async for path in self.steps(queue):  # The queue grows meanwhile.
            effect = await self._effect(path)
            # The *parts* of a pattern are its overlaps with the rules. Only in those can another rule decide.
            parts = await self.parts(path)
            exceptions = [part async for part in self.steps(parts) if await self._effect(part) != effect]
            # A part within an exception can have the wider effect again, so it needs its own row.
            to_examine = {part async for part in self.steps(parts) if any(overlap(part, each) for each in exceptions)}
            if effect != _Effect():
                yield {"path": shown(path), **structs.asdict(effect), "except": sorted(map(shown, exceptions))}
            elif path in changed_paths:
                # The rule changes nothing at its own path, but it may guard another route to the same object.
                to_examine |= self._other_routes(path)
            queue += sorted(to_examine - ever_queued)
            ever_queued |= to_examine

    def _is_changed(self, path: str) -> bool:
        """Tell whether the rule with exactly this path differs between the two ACLs, in any of their three rule sets.

        `rules` has the written rules, and `all_rules` also those of grants. `ordinary_rules` omits the rules with a zero
        expiration, and is None if there are no such rules. It counts because a request must also be permitted without them.
        """
        before, after = (
            [it.by_path.get(path) for it in (acl.rules, acl.all_rules, acl.ordinary_rules or acl.rules)]
            for acl in self._acls
        )
        return before != after

    async def _add_routes_of_guards(self) -> set[str]:
        """Add to `_paths` where a guard on a secret's data also restricts a grant; return these paths of changed guards.

        A grant on secrets has rules for several routes, and a guard on the data holds at the other routes, too. No rule has
        these paths, so they would not be compared otherwise.
        """
        grants = self._grants_on_data()
        guards = self._guard_paths() if grants else set()
        changed: set[str] = set()
        async for grant, guard in self.steps(product(grants, guards.intersection(self._paths))):
            guarded = overlap(grant.data_rule, guard)
            if not guarded:
                continue
            # With a grant on "kv/data/app/*", a guard on "kv/data/app/db" leads to "kv/metadata/app/db", and so on.
            within_grant = guarded[len(grant.data_rule.removesuffix("*")) :]
            routes = {rule.path.removesuffix("*") + within_grant for rule in grant.rules}
            self._paths |= {route: literal_start(route) for route in routes}
            if self._is_changed(guard):
                changed |= routes
        return changed

    def _grants_on_data(self) -> set[Granted]:
        """Return the grants on secrets in either ACL."""
        grants: set[Granted] = set()
        for acl in self._acls:
            if acl.grants:
                grants.update(grant for grant in acl.grants.held.values() if grant.data_rule)
        return grants

    def _guard_paths(self) -> set[str]:
        """Return the paths of the guards in either ACL: the rules that do more, or less, than grant capabilities."""
        paths: set[str] = set()
        for acl in self._acls:
            paths.update(path for path, rule in acl.rules.by_path.items() if not rule.only_grants)
        return paths

    def _other_routes(self, path: str) -> set[str]:
        """Return where else a rule can guard the same object."""
        example = examples(path)[0]
        before, after = self._acls
        routes: set[str] = set()
        for operation in (Operation.READ, Operation.UPDATE, Operation.DELETE):
            for get_acl in (lambda: before, lambda: after):
                # `target.others` returns the same request at the engine's other routes. The engine may find them by the names
                # in the rules, so each ACL is tried.
                target, _, _ = judged(self._reader.ctx, example, operation, {}, get_acl)
                if target.others:
                    routes.update(pattern_of(other.path) for other in target.others())
        return routes

    async def parts(self, path: str) -> set[str]:
        """Return a pattern's overlap with each rule. A rule also covers listing the folder of its name."""
        if not is_pattern(path):
            return set()
        path_start = literal_start(path)
        # Two patterns can only overlap if the literal start of one continues that of the other.
        candidates = [
            other
            for other, start in self._paths.items()
            if start.startswith(path_start) or path_start.startswith(start)
        ]
        parts: set[str] = set()
        async for other in self.steps(candidates):
            part = overlap(path, other) or overlap(path, other + "/")
            if part:
                parts.add(part)
        return parts

    async def _effect(self, pattern: str) -> _Effect:
        if pattern not in self._effects:
            gains: set[str] = set()
            loses: set[str] = set()
            async for path in self.steps(examples(pattern, self._slashes_max)):
                before, after = (self.rights(acl, path) for acl in self._acls)
                gains.update(name for name in after if after[name] != before.get(name))
                loses.update(name for name in before if before[name] != after.get(name))
            self._effects[pattern] = _Effect(sorted(gains), sorted(loses))
        return self._effects[pattern]

    def rights(self, acl: Acl, path: str) -> dict[str, list[object]]:
        """Return what is compared at a path."""
        return _rights(self._reader.ctx, acl, path)


def _rights(ctx: RequestContext, acl: Acl, path: str) -> dict[str, list[object]]:
    """Return the capabilities at a path, such as "read with approval", each with the terms on which it is granted.

    A key is shown to the user. Its value is only compared: if just a rule's allowed parameters change, "update with
    conditions" has different values in the two ACLs, and so counts as both lost and gained.

    Listings are judged at the folder with the path's name ("app/" for "app"), and all other capabilities at the path itself.
    A path that ends in a slash has only listings.
    """
    at_path = as_target(target_at(ctx.view, path))
    at_folder = as_target(target_at(ctx.view, path.removesuffix("/") + "/"))
    granted = set() if path.endswith("/") else set(capabilities_at(ctx, acl, path, acl.capabilities(at_path)))
    non_listings = granted - _LISTINGS - {"deny", "root"}
    listings = _LISTINGS.intersection(acl.capabilities(at_folder))
    rights: dict[str, list[object]] = {}
    for name in non_listings | listings:
        operation = _OPERATIONS.get(name)
        target = at_path.of(operation) if operation else at_path
        if operation is None:  # A capability such as "sudo". Of these, only "subscribe" has terms: its event types.
            # `[False]` stands for no terms: it is the same in both ACLs.
            rights[name] = [_event_types(acl, target)] if name == "subscribe" else [False]
            continue
        rule = acl.rule_for(target, operation)
        assert rule is not None, "it has this capability"
        conditions: list[object] = [rule.min_wrapping_ttl_seconds, rule.max_wrapping_ttl_seconds]
        if not operation.is_listing and operation is not Operation.DELETE:
            conditions += [rule.allowed, rule.denied, rule.required]
        group = acl.control_group(target, operation)
        terms = ""
        if group:
            terms = " with approval"
        elif any(conditions):
            terms = " with conditions"
        rights[name + terms] = [group, *conditions]
    return rights


def _event_types(acl: Acl, target: Target) -> frozenset[str]:
    """Return the types of events that the deciding rule and the grants allow at a target."""
    # The first covering rule decides, and `added` is what the grants add.
    rules = [*(each.permissions for each in acl.covering(target)[:1]), acl.effect(target).added]
    return frozenset(each for rule in rules if rule and rule.has_events for each in rule.event_types)


def shown(text: str) -> str:
    """Return a text with example paths as users see it: with `+` and `*`, and "{{...}}" for a template's unknown value."""
    return pattern_of(text).replace(_UNKNOWN, "{{...}}")
