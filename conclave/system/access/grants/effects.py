"""What a change of policies does to their holders, judged by their real ACLs.

In a policy, the narrowest rule decides alone. Say that Alice may write `shop/`, and her group now gets to read
`shop/prod/`. The new rule would take her writes there. If a grant gave her those, it *repeats* its rule at `shop/prod/`,
where both rules merge. Otherwise the new grant is refused.
"""

from collections.abc import AsyncIterator, Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any, Final, override

from msgspec import Struct, json, structs

from conclave.core.context.equivalents import judged
from conclave.core.context.permissions import AclInputs
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import located, target_at
from conclave.core.policy.acl import Acl
from conclave.core.policy.control_groups import ControlGroup
from conclave.core.policy.covering import Covering
from conclave.core.policy.permissions import Permissions, granting
from conclave.core.policy.rules import Policy, Rule
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.engine.recovery import SecretStore
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import DEFAULT, GRANT_POLICY, ROOT
from conclave.system.access.changes import Budget, Comparison, Spent, inputs_of, shown
from conclave.system.access.grants.documents import Grant
from conclave.system.access.grants.levels import LISTINGS
from conclave.system.access.grants.subjects import Subject
from conclave.system.access.holders import Holder
from conclave.system.access.patterns import examples, overlap, pattern_of
from conclave.system.access.reader import PIECE, Reader

NAMES_SHOWN_MAX: Final = 10
NOTES_MAX: Final = 20


class Case(Struct):
    """Holders whose rules at the changed paths are the same."""

    holder: Holder
    is_included: bool  # in the subject of the change
    is_subject: bool  # and not only a member or a token
    names: dict[str, None] = {}

    @property
    def who(self) -> str:
        return _listed(self.names)

    def acl(self, replaced: Mapping[str, Policy] | None = None, added: Sequence[str] = ()) -> Acl:
        """Return the permissions, with other documents for some policies, and with further policies."""
        holder = structs.replace(self.holder, grants=(*self.holder.grants, *((each, "") for each in added)))
        return inputs_of(holder, replaced or {}).compile(holder.reader.view)


async def cases_of(
    holders: Iterable[Holder], subject: Subject, paths: Sequence[str], is_far: Callable[[str], bool]
) -> list[Case]:
    """Sort holders by their rules, the subject first. A policy that `is_far` has none at these paths."""
    found: dict[object, Case] = {}
    async for each in cooperatively(holders, PIECE):
        if ROOT in each.policies:
            continue
        has_own_default = each.login or each.kind == "token"
        grants = (*(it for it in each.grants if not is_far(it[0])), *[(DEFAULT, "")] * (not has_own_default))
        entity = each.entity and structs.replace(each.entity, is_disabled=False)  # It may be enabled again.
        holder, is_included = structs.replace(each, grants=grants, entity=entity), subject.includes(each)
        marks = (is_included, is_included and subject.is_itself(each))
        case = found.setdefault((marks, *_key_of(inputs_of(holder, {}), paths)), Case(holder, *marks))
        case.names[f"the group {each.name}" if each.kind == "group" else each.name] = None
    return sorted(found.values(), key=lambda each: not each.is_subject)


def _key_of(inputs: AclInputs, paths: Sequence[str]) -> Iterator[object]:
    yield inputs.policies
    for filled in inputs.filled:
        spellings = (filled.lower(), filled.lower() + "/") if filled else ()
        yield filled if any(overlap(each, path.lower()) for each in spellings for path in paths) else None


class Difference(Comparison):
    """Two ACLs, compared only for the requests that a route serves. A wide rule has capabilities that mean nothing."""

    def __init__(self, reader: Reader, before: Acl, after: Acl) -> None:
        self.before, self._after, self._budget = before, after, Budget()
        super().__init__(reader, self._budget, before, after)

    async def listed(self, patterns: Iterable[str] = ()) -> tuple[list[dict[str, Any]], list[str]]:
        """Return the changes, and a typical path for each rule that meets a changed one or one of these patterns."""
        try:
            with self._budget.turn():
                rows = [each async for each in self.rows()]
                own = {*patterns, *[each async for each in self._steps(self._paths) if self._is_changed(each)]}
                parts = own.union(*[await self._parts(each) for each in own])
        except Spent:
            raise InvalidRequest("there are too many rules near this path to check them; write a policy") from None
        return rows, sorted({path for each in parts for path in examples(each, self._slashes_max)})

    @override
    def rights(self, acl: Acl, path: str) -> dict[str, list[object]]:
        return {
            name: [_approvers(each) if isinstance(each, ControlGroup) else each for each in terms]
            for name, terms in super().rights(acl, path).items()
            if _is_served(self._reader.ctx, capability_of(name), path)
        }

    def missing(self, wanted: Acl, path: str) -> str:
        """Return words for the rights that an ACL has at a path, but the changed one lacks; empty for none."""
        found = self.rights(self._after, path)
        lacking = {capability_of(it) for it in self.rights(wanted, path) if it not in found} - {*found, "subscribe"}
        guarded = lacking.intersection(map(capability_of, found))
        parts = {"withholds": lacking - guarded, "guards": guarded}
        return " and ".join(f"{verb} {', '.join(sorted(names))}" for verb, names in parts.items() if names)

    def covering(self, path: str, *, is_before: bool = False) -> list[Covering]:
        return (self.before if is_before else self._after).covering(target_at(self._reader.view, path))

    def lifted(self, path: str) -> Covering | None:
        """Return a wider denial, approval or condition that a changed rule overrides at a path.

        Over a grant's rule, it also counts if the restriction is what has changed.
        """
        found = self.covering(path)
        if not found or not found[0].permissions.grants:
            return None
        own = _grants_in(found[0])
        for wider in found[1:]:
            changed = (*found[0].written, *wider.written) if own else found[0].written
            is_nested = own and is_granted_approval(wider) and _grants_in(wider) - own
            if any(map(self._is_changed, changed)) and (
                is_nested or not _keeps(found[0].permissions, wider.permissions)
            ):
                return wider
        return None

    def hidden(self, path: str) -> Covering | None:
        """Return a wider rule of a grant that has capabilities which the deciding one lacks."""
        found = self.covering(path)
        for wider in found[1:] if found and found[0].permissions.only_grants else ():
            for source in wider.permissions.sources:
                if GRANT_POLICY.fullmatch(source.policy) and source.capabilities - found[0].permissions.capabilities:
                    return wider
        return None

    def hidden_later(self, path: str, policy: str, grants: Container[str]) -> str:
        """Return one of these grants that a policy's rule hides once the other rules at its path end; empty for none."""
        if not (found := self.covering(path)):
            return ""
        deciding = found[0].permissions
        own = {it for each in deciding.sources if each.policy == policy for it in each.capabilities}
        present = deciding.policies
        wider = (it for each in found[1:] for it in each.permissions.sources if own and it.policy not in present)
        covered = (each for each in wider if each.policy in grants and each.capabilities <= deciding.capabilities)
        return next((each.policy for each in covered if each.capabilities - own), "")

    def wider_rules(self, own: Rule, grants: Mapping[str, Grant]) -> Iterator[tuple[Grant, Rule]]:
        """Yield the rules of these grants that a new rule would override, each as it must be repeated.

        That includes a plain rule which adds nothing to the deciding one, because the deciding one may end first.
        """
        found = self.covering(examples(own.path)[0], is_before=True)
        for wider in (*found[:1], *(each for each in found[1:] if each.permissions.only_grants)):
            for grant in filter(None, (grants.get(each) for each in sorted(wider.permissions.policies))):
                for rule in grant.stored.parsed.rules if grant.stored else ():
                    is_held = rule.path in wider.written and rule.capabilities <= found[0].permissions.capabilities
                    if is_held and not rule.control_group and rule.capabilities - own.capabilities:
                        yield grant, structs.replace(rule, path=own.path)

    async def narrower_rules(self, own: Rule, grants: Container[str]) -> AsyncIterator[tuple[str, Rule]]:
        """Yield each policy whose rule would hide a new one below its folder, and the repeat that prevents that.

        Only a plain rule and the approval of one of these grants get a repeat, which could weaken any other restriction.
        """
        if own.control_group or not own.path.endswith("*"):
            return
        async for path in cooperatively(self._after.rules.by_path, PIECE):
            if path.startswith(own.path[:-1]) and path.isprintable():  # A template's unknown value is not.
                found = list(takewhile(lambda each: own.path not in each.written, self.covering(examples(path)[0])))
                if found and all(_takes_repeats(each.permissions, grants) for each in found):
                    for source in self._after.rules.by_path[path].sources:
                        if own.capabilities - source.capabilities:
                            yield source.policy, structs.replace(own, path=path)


def capability_of(right: str) -> str:
    """Return "read" for "read with approval"."""
    return right.partition(" ")[0]


def named(rule: Covering, besides: str = "") -> str:
    """Return the words for a rule in a message. Of a denial, they name only the policies that deny."""
    policies = " and ".join(sorted(granting(rule.permissions.sources, "deny") or rule.permissions.policies - {besides}))
    owner = f"the policy {policies}" if policies else "this grant"
    return shown(f"the rule for {rule.path} in {owner}")


def refusal(cause: str) -> InvalidRequest:
    return InvalidRequest(shown(f"the grant is refused: {cause}"))


def is_granted_approval(rule: Covering) -> bool:
    return bool(rule.permissions.control_group and _grants_in(rule))


def _grants_in(rule: Covering) -> set[str]:
    return set(filter(GRANT_POLICY.fullmatch, rule.permissions.policies))


def _listed(names: Collection[str]) -> str:
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(islice(names, NAMES_SHOWN_MAX)) + f" and {more} more" * (more > 0)


def _is_served(ctx: RequestContext, capability: str, path: str) -> bool:
    view, location = located(ctx.view, path)
    if (mount := location.mount) is None or (engine := view.engine_of(mount)) is None:
        return True
    relative, is_versioned = location.relative_path, mount.engine_key == "kv-v2"
    routes = [each for each in engine.declarations_of(relative) if not (is_versioned and each.pattern == "{path...}")]
    served = {each.operation.value for each in routes} | {"sudo" for each in routes if each.sudo}
    if capability == "create":
        exists = judged(ctx, path, Operation.UPDATE, {})[2] if "update" in served else None
        return exists is not None and (isinstance(engine, SecretStore) or exists() is False) and exists() is not None
    if capability == "recover":
        return isinstance(engine, SecretStore) and relative.startswith(engine.secrets_area)
    if capability in LISTINGS & served and engine.searchable and pattern_of(path) == path and path[-1] != "/":
        # A rule for a secret also decides about listing a folder of the same name, which rarely exists.
        name = relative.partition("/")[2] if is_versioned else relative
        return any(view.mount_storage(mount.uuid).exists(f"{each}{name}/") for each in engine.searchable.directories)
    return capability.replace("subscribe", "read") in served


def _approvers(group: ControlGroup | None) -> set[object]:
    return (
        {(it.groups, it.approvals, group.ttl_seconds, group.requires_reason) for it in group.factors}
        if group
        else set()
    )


def _takes_repeats(rule: Permissions, grants: Container[str]) -> bool:
    return rule.only_grants or (bool(rule.control_group) and all(each in grants for each in rule.policies))


def _keeps(rule: Permissions, wider: Permissions) -> bool:
    """Tell whether a rule has all restrictions of a wider one."""
    is_closed = wider.is_denied or not (wider.capabilities or wider.control_group)
    if is_closed or (any(_conditions(wider)) and _conditions(wider) != _conditions(rule)):
        return False
    return all(
        _approvers(wider.control_group.of(each)) <= _approvers(rule.control_group and rule.control_group.of(each))
        for each in Operation
        if wider.control_group and each in rule.capabilities
    )


def _conditions(rule: Permissions) -> tuple[object, ...]:
    return rule.allowed, rule.denied, rule.required, rule.min_wrapping_ttl_seconds, rule.max_wrapping_ttl_seconds


class Report:
    """The response, in which holders with the same change share a row."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._rows: dict[bytes, tuple[dict[str, Any], dict[str, None]]] = {}
        self._notes: dict[str, dict[str, None]] = {}  # each with the names that end it

    def add(self, case: Case, rows: list[dict[str, Any]]) -> None:
        if case.holder.caveat and case.holder.kind != "role":  # All who can use a role get its rights.
            self._reader.caveat(case.holder.caveat)
        for row in rows:
            self._rows.setdefault(json.encode(row), (row, {}))[1].update(case.names)

    def note(self, *sentences: str) -> None:
        self._notes |= {each: {} for each in sentences if each}

    def note_about(self, case: Case, start: str) -> None:
        """Add a sentence that ends with the names of all holders for whom it is true."""
        self._notes.setdefault(start, {}).update(case.names)

    def data(self, name: str, summary: str, *, is_changed: bool) -> dict[str, Any]:
        notes = [f"{text} {_listed(names)}." if names else text for text, names in self._notes.items()]
        notes.sort(key=lambda each: not each.startswith("Warning"))
        notes[NOTES_MAX:] = [f"There are {len(notes) - NOTES_MAX} more such notes."] * (len(notes) > NOTES_MAX)
        changes = [row | {"who": list(who)[:NAMES_SHOWN_MAX], "count": len(who)} for row, who in self._rows.values()]
        about = {"name": name, "summary": summary, "changed": is_changed}
        return {**self._reader.remarks, **about, "changes": changes, "notes": notes}
