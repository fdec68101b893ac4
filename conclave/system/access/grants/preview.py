"""Who gains and loses what by a change of grants or members, judged with the holders' real rules.

A *grant* gives a person, a group or a role one level of access, such as `read`, at one path. It only adds to the *written*
rules, which are those in the text of policies. A written rule can *stop* a grant, so that it has no effect, or *guard* it
with an approval or with conditions (`core/policy/grants.py`). So a change may do less, or more, than its author expects.

A *holder* is a set of policies and grants that apply together, such as those of one login (`holders.py`). For each holder,
the preview compares the ACL before the change with that after it (`changes.py`). It uses only the rules *near* the change:
those that can matter at the changed paths. Holders with the same such rules form one `Case`, which is compared once.

A preview only informs. It has a budget, and says what it has not checked; it never stops the change.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import Struct, json, structs

from conclave.core.context.equivalents import judged
from conclave.core.context.permissions import AclInputs
from conclave.core.context.targets import target_at
from conclave.core.grants.levels import LISTINGS
from conclave.core.policy.acl import Acl
from conclave.core.policy.covering import Covering
from conclave.core.policy.permissions import granting
from conclave.core.policy.rules import Policy, Rule
from conclave.sdk.engine import Operation
from conclave.sdk.errors import RequestError
from conclave.sdk.names import DEFAULT, ROOT
from conclave.system.access.changes import Budget, Comparison, Near, Spent, shown
from conclave.system.access.holders import Holder
from conclave.system.access.patterns import examples
from conclave.system.access.reader import Reader

CPU_SECONDS_MAX: Final = 0.5
"""Limit of the comparisons for one request: enough for a few hundred rules near the path."""
NAMES_SHOWN_MAX: Final = 10
NOTES_MAX: Final = 20
NOT_CHECKED: Final = (
    "Further effects are not checked, because there are too many rules near this path; run `access who`."
)
_STOPS: Final = "leaves the grant without effect"


class Case(Struct):
    """The permissions of holders whose rules near the change are the same."""

    before: Acl
    after: Acl
    comparison: Comparison
    rows: list[dict[str, Any]]  # one for each pattern with a change: its `path`, `gains`, `loses` and `except`


type Remarking = Callable[[Case], Awaitable[Iterable[str]]]
"""Returns the *remarks* on a case: sentences that lack only their end, the names of the holders that they concern.

Several cases can have the same remark, so only `Preview.data` knows all these names. From "The policy ops still gives read
there to" it makes the note "The policy ops still gives read there to kate, bob."
"""

type _Names = dict[str, None]
"""The names of holders, as a set that keeps its order."""


class _Outcome(NamedTuple):
    """What the comparison of a case has found."""

    rows: list[dict[str, Any]]
    remarks: list[str]


class Preview:
    """The response to a change. Holders with the same change share a row."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._rows: dict[bytes, tuple[dict[str, Any], _Names]] = {}  # by the row's JSON
        self._notes: dict[str, _Names] = {}  # a remark with the names that end it, or a whole sentence without names

    def note(self, sentence: str) -> None:
        if sentence:
            self._notes[sentence] = {}

    async def compare_grants(
        self, holders: Sequence[Holder], gone: Sequence[Policy], new: Sequence[Policy], remark: Remarking
    ) -> None:
        """Compare each holder with the grants `gone` to the same holder with the grants `new`.

        Both sides are built here, so it does not matter whether the change is already stored, or is only a dry run.
        """
        changed_names = {each.name for each in (*gone, *new)}

        def holding(holder: Holder, grants: Sequence[Policy]) -> Holder:
            # `assigned` has pairs of a name and its source, such as "group ops". A comparison ignores the source.
            others = tuple((name, source) for name, source in holder.assigned if name not in changed_names)
            return structs.replace(holder, assigned=others + tuple((each.name, "") for each in grants))

        pairs = [(holding(each, gone), holding(each, new)) for each in holders]
        gone_by_name = {each.name: each for each in gone}
        new_by_name = {each.name: each for each in new}
        await self.compare(pairs, [*gone, *new], remark, old=gone_by_name, new=new_by_name)

    async def compare(
        self,
        pairs: Sequence[tuple[Holder, Holder]],
        changed: Sequence[Policy],
        remark: Remarking,
        old: dict[str, Policy] | None = None,
        new: dict[str, Policy] | None = None,
    ) -> None:
        """Compare each holder before and after a change.

        Args:
            pairs: each holder as it is before the change, and as it is afterwards.
            changed: the policies and grants whose paths are examined.
            old, new: policies by name, which replace the stored ones before the change, and after it.
        """
        reader = self._reader
        budget = Budget(self._reader.ctx, CPU_SECONDS_MAX)
        # `near.inputs` reduces a holder to its rules near the changed paths. Equal results are one case.
        near = Near(reader, budget, [rule.path for each in changed for rule in each.all_rules])
        outcomes: dict[tuple[AclInputs, AclInputs], _Outcome] = {}
        try:
            async for before, after in budget.steps(pairs):
                if ROOT in before.policies:  # It may do everything anyway.
                    continue
                inputs_before = await near.inputs(_at_login(before), old or {})
                inputs_after = await near.inputs(_at_login(after), new or {})
                key = (inputs_before, inputs_after)
                if key not in outcomes:
                    case = await self._case(budget, inputs_before, inputs_after)
                    outcomes[key] = _Outcome(case.rows, list(await remark(case)))
                self._add(before, outcomes[key])
        except Spent:  # The budget is used up.
            # The reader's notes go into the response's field `incomplete`, and those of `self.note` into `notes`.
            reader.note(NOT_CHECKED)
        except RequestError as error:
            reader.note(f"The effects are not checked: {' '.join(error.messages)}.")

    async def _case(self, budget: Budget, inputs_before: AclInputs, inputs_after: AclInputs) -> Case:
        before = inputs_before.compile(self._reader.view)
        after = inputs_after.compile(self._reader.view)
        comparison = Comparison(self._reader, budget, before, after)
        return Case(before, after, comparison, [row async for row in comparison.rows()])

    def _add(self, holder: Holder, outcome: _Outcome) -> None:
        # A role's caveat is left out, because all who can use the role get its rights.
        if holder.caveat and holder.kind != "role":
            self._reader.caveat(holder.caveat)
        name = f"the group {holder.name}" if holder.kind == "group" else holder.name
        for row in outcome.rows:
            _, names = self._rows.setdefault(json.encode(row), (row, {}))
            names[name] = None
        for remark in outcome.remarks:
            self._notes.setdefault(remark, {})[name] = None

    def data(self, name: str, summary: str, *, is_changed: bool) -> dict[str, Any]:
        """Return the fields that the responses to all changes of grants and members have."""
        notes = [f"{text} {_listed(names)}." if names else text for text, names in self._notes.items()]
        # Warnings come first, so they are the last to be cut.
        notes.sort(key=lambda each: not each.startswith("Warning"))
        if len(notes) > NOTES_MAX:
            notes[NOTES_MAX:] = [f"There are {len(notes) - NOTES_MAX} more such notes."]
        changes = [row | {"who": list(who)[:NAMES_SHOWN_MAX], "count": len(who)} for row, who in self._rows.values()]
        about = {"name": name, "summary": summary, "changed": is_changed}
        return {**self._reader.remarks, **about, "changes": changes, "notes": notes}


def _at_login(holder: Holder) -> Holder:
    """Return a holder as its next token will be: with `default` unless its login says otherwise, and enabled again."""
    assigned = holder.assigned if holder.login else (*holder.assigned, (DEFAULT, ""))
    entity = holder.entity and structs.replace(holder.entity, is_disabled=False)
    return structs.replace(holder, assigned=assigned, entity=entity)


def _listed(names: Collection[str]) -> str:
    first = ", ".join(islice(names, NAMES_SHOWN_MAX))
    return f"{first} and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else first


# -- what a case shows about a grant --


async def places(case: Case, rules: Iterable[Rule]) -> list[tuple[Rule, str]]:
    """Return each of a grant's rules with its own pattern, and with each part of it where another rule applies, too."""
    return [(rule, each) for rule in rules for each in sorted({rule.path, *await case.comparison.parts(rule.path)})]


def requests_at(rule: Rule, pattern: str) -> Iterator[tuple[Operation, str]]:
    """Yield each operation of a rule with a typical path for it."""
    path = examples(pattern)[0]
    for operation in (each for each in Operation if each in rule.capabilities):
        yield operation, path.removesuffix("/") + "/" if operation in LISTINGS else path


def obstacles(reader: Reader, acl: Acl, name: str, operation: Operation, path: str) -> Iterator[tuple[Covering, str]]:
    """Yield each written rule that stops or guards the grant `name` at a request, with words for the rule's effect."""
    request_target, _, _ = judged(reader.ctx, path, operation, {}, lambda: acl)
    target = request_target.of(operation)
    effect = acl.effect(target)
    deciding = acl.covering(target)[:1]  # the written rule that decides, if there is any
    # `Permissions.grants` is unrelated to grants: it says that a rule has capabilities, and no `deny`.
    if any(each.permissions.grants and operation in each.permissions.capabilities for each in deciding):
        return  # A written rule gives the operation, so the holder does not need the grant.
    # `effect.stopped` pairs each grant's rule that has no effect here with the written rule that stops it.
    causes = [cause for rule, cause in effect.stopped if name in rule.permissions.policies]
    if causes:
        yield causes[0], _STOPS
    elif acl.is_added(target, operation):  # The operation comes from grants alone.
        # Where a route `needs_grant`, its rule is there to permit a write that the request causes, so it is left out.
        at_other_routes = (rule for route, rule in acl.guards(target, operation) if not route.needs_grant)
        for guard in (*effect.guards, *at_other_routes):
            # `guard.written` has the rule's paths. If no policy has one of them, the guard comes from a grant.
            is_written = not acl.rules.by_path.keys().isdisjoint(guard.written)
            if is_written:
                yield guard, _effect_of(guard)


def _effect_of(guard: Covering) -> str:
    if guard.permissions.control_group:
        return "demands an approval"
    # A rule that permits nothing is a denial.
    return "sets conditions" if guard.permissions.grants else _STOPS


def named(acl: Acl, rule: Covering) -> str:
    """Return the words for a written rule in a message: "the rule for kv/* in the policy ops".

    Several policies may have a rule for that path. If some of them deny, only these are named.
    """
    sources = frozenset().union(
        *(acl.rules.by_path[each].sources for each in rule.written if each in acl.rules.by_path)
    )
    policies = sorted(granting(sources, "deny") or {each.policy for each in sources})
    return shown(f"the rule for {rule.path} in the policy {' and '.join(policies)}")


def givers(reader: Reader, acl: Acl, operation: Operation, path: str, besides: str = "") -> Iterator[str]:
    """Yield words for each policy and grant that gives an operation at a path, except the grant named `besides`."""
    target = target_at(reader.view, path)
    for rule in acl.covering(target)[:1]:  # Of the written rules, only the first one decides.
        if rule.permissions.grants:
            yield from (f"policy {each}" for each in sorted(granting(rule.permissions.sources, operation)))
    effect = acl.effect(target)
    if acl.grants and effect.added and operation in effect.added.capabilities:
        names = {name for rule in effect.rules for name in granting(rule.permissions.sources, operation)}
        yield from sorted(f"grant{_owner(reader, name)} to {acl.grants.held[name].words}" for name in names - {besides})


def _owner(reader: Reader, name: str) -> str:
    """Return words for the group or role that holds a grant; none for a person's own."""
    grant = reader.grants.get(name)
    if grant is None:
        return ""
    if group := reader.identities.groups.head(grant.subject.id):
        return f" of the group {group.name}"
    return f" of the role {grant.subject.role_name}" if grant.subject.role_name else ""
