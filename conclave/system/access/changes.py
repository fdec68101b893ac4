"""What each holder of a policy gains and loses by a new document, judged with all of the holder's policies.

Only the most specific rule decides. So a new rule can take away what another policy's wider rule grants, and a removed one
can uncover it. A decision changes only where a changed rule decides before or afterwards. It is therefore enough to compare
both ACLs at each changed path, and where it overlaps with each other rule.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from time import perf_counter, thread_time
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.context.equivalents import capabilities_at, judged
from conclave.core.context.permissions import AclInputs
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import target_at
from conclave.core.identity.templates import ForbiddenValue, fill_all
from conclave.core.policy.acl import Acl
from conclave.core.policy.rule_index import has_segment_wildcard, is_pattern
from conclave.core.policy.rules import Policy, Rule
from conclave.core.policy.targets import as_target
from conclave.sdk.engine import Operation
from conclave.system.access.decisions import CACHED_MAX
from conclave.system.access.holders import Holder
from conclave.system.access.patterns import examples, literal_start, overlap, pattern_of
from conclave.system.access.policy_holders import described, holders_with
from conclave.system.access.reader import Reader

CHANGES_MAX: Final = 10_000
"""Limit of the rows in a response, together with their exceptions."""
SEGMENTS_MAX: Final = 32
CHARACTERS_MAX: Final = 1024
"""Limits of a compared path, because a pattern gets an example for each depth."""
SECONDS_MAX: Final = 0.4
"""Limit of the processor time: enough for about a thousand changed rules. One rule can cost as much, so none are counted."""
TURN_SECONDS: Final = 0.002
"""Added for each holder, so that a usual change is judged for any number of them."""
_STEP_SECONDS: Final = 0.001
_LISTINGS: Final = frozenset({"list", "scan"})
_OPERATIONS: Final = {each.value: each for each in Operation}
_UNKNOWN: Final = "\0"
"""A template's value before the first login."""


class _Effect(Struct, frozen=True):
    gains: list[str] = []
    loses: list[str] = []


async def changes(reader: Reader, policy: Policy, changed: list[Rule]) -> list[dict[str, Any]]:
    """Return a row for each holder and pattern. `changed` has the rules that only one of the two documents has."""
    rows: list[dict[str, Any]] = []
    known: dict[object, list[dict[str, Any]]] = {}
    budget, size = Budget(), 0
    starts = {rule.path.partition("/")[0] for rule in changed}
    is_everywhere = not all(map(_is_literal, starts))

    def matters(start: str) -> bool:
        return is_everywhere or start in starts or is_pattern(start)

    def key_of(inputs: AclInputs) -> object:
        """Leave out the templates of other mounts. With those of `default`, no two entities would share a result."""
        return inputs.policies, *(path if path and matters(path.partition("/")[0]) else None for path in inputs.filled)

    async def rows_of(holder: Holder) -> AsyncIterator[dict[str, Any]]:
        before, after = inputs_of(holder, {}), inputs_of(holder, {policy.name: policy})
        key, found = (key_of(before), key_of(after)), []
        if key in known:
            source = budget.steps(known[key])
        else:
            source = Comparison(reader, budget, before.compile(reader.view), after.compile(reader.view)).rows()
        async for row in source:
            found.append(row)
            yield described(holder) | row
        if len(known) < CACHED_MAX and before.policies and after.policies:
            known[key] = found

    try:
        async for holder in holders_with(reader, policy.name):
            with budget.turn():
                async for row in rows_of(holder):
                    if (size := size + 1 + len(row["except"])) > CHANGES_MAX:
                        raise Spent  # noqa: TRY301  # It ends both loops.
                    rows.append(row)
    except Spent:
        reader.note(
            "Further changes and holders were not checked, because there are too many. Try fewer rules at once."
        )
    return sorted(rows, key=lambda row: (row["kind"] != "user", row["kind"], row["name"], row["path"]))


def _is_literal(segment: str) -> bool:
    return not is_pattern(segment) and "{{" not in segment


def inputs_of(holder: Holder, replaced: Mapping[str, Policy]) -> AclInputs:
    """Return the input of a holder's ACL, with other documents for some of its policies."""
    if holder.is_disabled:
        return AclInputs(())
    if holder.login and holder.login.mount.type == "approle":  # A filled path must not reveal a role id.
        holder = structs.replace(holder, login=structs.replace(holder.login, alias_name=_UNKNOWN))
    policies = tuple(filter(None, (replaced.get(name) or holder.reader.policy(name) for name in holder.policies)))
    try:
        return AclInputs(
            policies, fill_all((it for each in policies for it in each.templates), holder.template_values())
        )
    except ForbiddenValue:  # Every request of this entity is denied.
        return AclInputs(())


class Spent(Exception):
    """The work has reached its limit."""


class Budget:
    """The processor time of all comparisons. Only their own work counts, so a busy node gives the same answer."""

    def __init__(self) -> None:
        self._left = SECONDS_MAX
        self._began = self._step_ends = 0.0

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Count the work for one holder, which may wait only in `steps`; raises `Spent`."""
        self._resume()
        self._left = min(self._left + TURN_SECONDS, SECONDS_MAX)
        yield
        self._left -= thread_time() - self._began

    async def steps[T](self, items: Iterable[T]) -> AsyncIterator[T]:
        """Yield items, and let other requests run in between; raises `Spent`."""
        for item in items:
            if perf_counter() > self._step_ends:
                self._left -= thread_time() - self._began
                await asyncio.sleep(0)
                self._resume()
            yield item

    def _resume(self) -> None:
        if self._left <= 0:
            raise Spent
        self._began, self._step_ends = thread_time(), perf_counter() + _STEP_SECONDS


class Comparison:
    """The two ACLs of one holder."""

    def __init__(self, reader: Reader, budget: Budget, before: Acl, after: Acl) -> None:
        self._reader = reader
        self._steps = budget.steps
        self._acls = (before, after)
        paths = sorted(before.rules.by_path.keys() | after.rules.by_path.keys())
        self._paths = {
            it: literal_start(it) for it in paths if len(it) <= CHARACTERS_MAX and it.count("/") < SEGMENTS_MAX
        }
        if len(self._paths) < len(paths):
            reader.note(
                f"Rules with more than {SEGMENTS_MAX} segments or {CHARACTERS_MAX} characters were not checked."
            )
        self._slashes_max = max((each.count("/") + 1 for each in self._paths if has_segment_wildcard(each)), default=0)
        self._effects: dict[str, _Effect] = {}

    async def rows(self) -> AsyncIterator[dict[str, Any]]:
        """Yield each pattern with a change, and the narrower ones where that change does not apply."""
        waiting = [path async for path in self._steps(self._paths) if self._is_changed(path)]
        changed, seen = set(waiting), set(waiting)
        async for path in self._steps(waiting):  # The list grows meanwhile.
            effect, parts = await self._effect(path), await self._parts(path)
            inner = [part async for part in self._steps(parts) if await self._effect(part) != effect]
            # A part within an exception can have the wider effect again, so it needs its own row.
            more = {part async for part in self._steps(parts) if any(overlap(part, each) for each in inner)}
            if effect != _Effect():
                yield {"path": shown(path), **structs.asdict(effect), "except": sorted(map(shown, inner))}
            elif path in changed:
                more |= self._other_routes(path)
            waiting += sorted(more - seen)
            seen |= more

    def _is_changed(self, path: str) -> bool:
        before, after = (
            [it.by_path.get(path) for it in (acl.rules, acl.rules.without_repeats, acl.ordinary_rules or acl.rules)]
            for acl in self._acls
        )
        return before != after

    def _other_routes(self, path: str) -> set[str]:
        """Return where else a rule can guard the same object."""
        targets = (
            judged(self._reader.ctx, examples(path)[0], operation, {}, acl)[0]
            for operation in (Operation.READ, Operation.UPDATE, Operation.DELETE)
            for acl in (lambda: self._acls[0], lambda: self._acls[1])
        )
        return {pattern_of(other.path) for target in targets if target.others for other in target.others()}

    async def _parts(self, path: str) -> set[str]:
        """Return a pattern's overlap with each rule. A rule also covers listing the folder of its name."""
        own, starts = literal_start(path), self._paths.items() if is_pattern(path) else ()
        others = self._steps([other for other, start in starts if start.startswith(own) or own.startswith(start)])
        return {part async for other in others if (part := overlap(path, other) or overlap(path, other + "/"))}

    async def _effect(self, pattern: str) -> _Effect:
        if pattern not in self._effects:
            gains: set[str] = set()
            loses: set[str] = set()
            async for path in self._steps(examples(pattern, self._slashes_max)):
                before, after = (self.rights(acl, path) for acl in self._acls)
                gains.update(name for name in after if after[name] != before.get(name))
                loses.update(name for name in before if before[name] != after.get(name))
            self._effects[pattern] = _Effect(sorted(gains), sorted(loses))
        return self._effects[pattern]

    def rights(self, acl: Acl, path: str) -> dict[str, list[object]]:
        """Return what is compared at a path."""
        return _rights(self._reader.ctx, acl, path)


def _rights(ctx: RequestContext, acl: Acl, path: str) -> dict[str, list[object]]:
    """Return the capabilities at a path, such as "read with approval", each with the terms on which it is granted."""
    own, folder = (as_target(target_at(ctx.view, each)) for each in (path, path.removesuffix("/") + "/"))
    granted = set() if path.endswith("/") else set(capabilities_at(ctx, acl, path, acl.capabilities(own)))
    rights: dict[str, list[object]] = {}
    for name in (granted - _LISTINGS - {"deny", "root"}) | _LISTINGS.intersection(acl.capabilities(folder)):
        operation = _OPERATIONS.get(name)
        target = own.of(operation) if operation else own
        rule = acl.covering(target)[0].permissions
        if operation is None:
            rights[name] = [name == "subscribe" and rule.event_types]
            continue
        conditions: list[object] = [rule.min_wrapping_ttl_seconds, rule.max_wrapping_ttl_seconds]
        if not operation.is_listing and operation is not Operation.DELETE:
            conditions += [rule.allowed, rule.denied, rule.required]
        group = acl.control_group(target, operation)
        terms = " with approval" if group else " with conditions" if any(conditions) else ""
        rights[name + terms] = [group, *conditions]
    return rights


def shown(text: str) -> str:
    """Return a text about paths with their wildcards, and with dots for a template's unknown value."""
    return pattern_of(text).replace(_UNKNOWN, "{{...}}")
