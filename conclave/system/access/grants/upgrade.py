"""Who holds the grants of release 0.6.0, and whose rights differ now, for `conclave report -kind=incompatible`.

A *grant* gives a *subject*, such as a person, a group or a role, a level of access to a path. A *holder* is anything that has
policies and grants, such as a login, a group or a token (`system/access/holders.py`).

Release 0.6.0 stored each grant as a policy: a *former* grant. Its rules were judged like those of any policy, where the
narrowest matching rule decides alone. So a rule for `secret/shop/db` would have hidden a grant for `secret/shop/*` at that
path. To make rights add up, that release *copied* the rules of wide grants to such narrower paths. A copy did not count where
a restriction, such as a `deny`, would have decided instead of the copy's original.

Now a grant only adds to a holder's rights. To find the differences, this module rebuilds each holder's ACL of that release
(`_WithCopies`), and compares it with today's.

The first part serves `upkeep.py`, which converts former grants. An *orphan* is a former grant that has lost its subject.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, override

from msgspec import structs

from conclave.core.context.permissions import AclInputs
from conclave.core.context.request_context import Runtime
from conclave.core.grants import former
from conclave.core.grants.records import Subject, SubjectKind
from conclave.core.policy.acl import Acl
from conclave.core.policy.compiling import Merged
from conclave.core.policy.control_groups import SUBSCRIBE, ControlGroup
from conclave.core.policy.covering import Covering, RuleSet
from conclave.core.policy.former_grants import Header, without_copies
from conclave.core.policy.language import rules_of, unpack_rules
from conclave.core.policy.permissions import Permissions
from conclave.core.policy.rules import APPROVERS, APPROVING, Policy
from conclave.core.policy.store import PolicyStore
from conclave.core.policy.targets import Target, as_target
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER, Operation
from conclave.sdk.names import GRANT_POLICY, ROOT
from conclave.system.access.changes import Budget, Comparison, Near, Spent
from conclave.system.access.holders import Holder, holders
from conclave.system.access.logins import Login
from conclave.system.access.people import read_person
from conclave.system.access.reader import NOT_LOADED, Reader, Unrestricted

CHANGES_SHOWN_MAX: Final = 3
HOLDER_SECONDS_MAX: Final = 10
"""Of processor time, for the comparison of one holder."""
NOT_CHECKED: Final = "is not checked, because it has too many rules; use `access who`"


async def own_reader(view: StateView, runtime: Runtime) -> Reader:
    """Return a reader for the server itself, which sees everything."""
    system = view.router.locate(SYSTEM_PATH).mount
    assert system is not None, "sys/ is always mounted"
    return await Unrestricted.open(InnerRead(view, runtime, system, ""))


# -- grants without a subject --


async def is_deleted(reader: Reader, subject: Subject) -> bool:
    """Tell whether a subject is the entity of a deleted user or AppRole, which release 0.6.0 has left behind."""
    # A new user or AppRole of the same name would get that entity, and so its grants.
    entity = reader.entity(subject.id) if subject.kind is SubjectKind.ENTITY else None
    logins = (await read_person(reader, entity)).logins if entity else []
    for login in logins:
        is_role = login.mount.type == "approle"  # After a change of its role id, it exists without being usable.
        if login.is_usable or (is_role and await reader.call(login.mount, f"role/{login.name}", Operation.READ)):
            return False
    # `NOT_LOADED` means that this node cannot load an auth method, so some logins are unknown.
    could_read_all = NOT_LOADED not in reader.incomplete
    return bool(logins) and could_read_all


async def still_held(reader: Reader, orphans: Mapping[str, Header]) -> dict[str, list[Subject]]:
    """Return the orphans that a login, a token or a group still names.

    Each comes with an empty list, unless it only seems an orphan because its role's auth method has moved to another path.
    The list then has that role, as the grant's subject.
    """
    found: dict[str, list[Subject]] = {}
    if not orphans:
        return found
    async for holder in holders(reader):
        names = [name for name, _ in holder.assigned if name in orphans]
        if names and not await _is_left_over(reader, holder):
            for name in names:
                if not found.get(name):
                    found[name] = _moved_role(reader.view, holder.login, name, orphans[name])
    if NOT_LOADED in reader.incomplete:  # Some holders could not be read, so each orphan may still be held.
        return {name: [] for name in orphans}
    return found


async def _is_left_over(reader: Reader, holder: Holder) -> bool:
    """Tell whether a holder is the entity of a deleted user, or one of its tokens."""
    if holder.entity is None or holder.login is not None:
        return False
    return await is_deleted(reader, Subject(SubjectKind.ENTITY, holder.entity.id))


def _moved_role(view: StateView, login: Login | None, name: str, header: Header) -> list[Subject]:
    """Return a login's role if it is the one that a grant's header names, at the old path of its auth method."""
    if login is None or not login.role_id or name not in login.policies:
        return []
    if former.role_of(view, header):  # An auth method with roles is still at the header's path.
        return []
    path_in_mount = login.path.removeprefix(login.mount.path)  # such as "role/web"
    if not path_in_mount or not header.role.endswith(f"/{path_in_mount}"):
        return []
    role_name = path_in_mount.partition("/")[2]
    return [Subject(SubjectKind.ROLE, login.role_id, login.mount.uuid, role_name)]


# -- the report --


class Changes:
    """The holders of a namespace's former grants. Each is compared on demand, so a page costs only its own. Use `open`.

    Attributes:
        labels: of the holders, sorted, such as "kate (userpass/kate)". Tokens of one person share one.
    """

    def __init__(self, reader: Reader, found: Mapping[str, list[Holder]]) -> None:
        self._reader = reader
        self._holders = found
        self._checker = _Checker(reader)
        self.labels = sorted(found)

    @classmethod
    async def open(cls, reader: Reader) -> Changes:
        found: dict[str, list[Holder]] = {}
        async for holder in holders(reader):
            names = [name for name, _ in holder.assigned]
            if any(map(GRANT_POLICY.fullmatch, names)):
                holder.load({})  # This notes hidden policies, so that each page has the same `gaps`.
                kind = holder.login.spelling if holder.login else holder.kind
                found.setdefault(f"{holder.name} ({kind})", []).append(holder)
        return cls(reader, found)

    @property
    def gaps(self) -> list[str]:
        """Sentences about the holders and policies that the client cannot see."""
        # Caveats are left out: they are limits that every response has, whatever the client may see.
        hidden = set(self._reader.incomplete).difference(self._reader.remarks["caveats"])
        return [f"some holders of grants are not checked: {each}" for each in sorted(hidden)]

    async def of(self, label: str) -> tuple[str, str]:
        """Return the name of a holder, and words for what it gains and loses; these are empty if nothing changes."""
        for holder in self._holders[label]:
            if words := await self._changes_of(holder):
                return holder.name, f"{label} {words}"
        return "", ""

    async def _changes_of(self, holder: Holder) -> str:
        # Holders share the checker and its budget of processor time. Earlier holders may have used that up, so a holder
        # gets a second attempt with a new checker.
        for _ in range(2):
            try:
                return await self._checker.changes_of(holder)
            except Spent:
                self._checker = _Checker(self._reader)
        return NOT_CHECKED


class _Written(NamedTuple):
    """A former grant as the policy that it was."""

    copied: Policy  # with its copies
    uncopied: Policy  # without them


class _Checker:
    """Compares holders within one budget of processor time, and caches what they have in common."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._budget = Budget(reader.ctx, HOLDER_SECONDS_MAX)
        self._written: dict[str, _Written | None] = {}
        self._near: dict[tuple[str, ...], Near] = {}
        self._known: dict[AclInputs, str] = {}  # the results of `changes_of`, by today's policies

    async def changes_of(self, holder: Holder) -> str:
        """Return words for what a holder gains and loses; empty if nothing changes. Raises `Spent`."""
        if ROOT in holder.policies:
            return ""
        names = sorted(filter(GRANT_POLICY.fullmatch, holder.policies))
        old = await self._former_grants(names)
        if not old:
            return ""
        if await self._loses_own(holder):
            return "loses the grants of its deleted user or AppRole once the upgrade is finished"
        near = self._near_to(old)
        # Release 0.6.0 did not have the newer grants, so both sides leave them out: None replaces their documents.
        newer: dict[str, Policy | None] = {
            name: None for name in names if name not in old and self._reader.grants.policy(name)
        }
        # A token's `withheld` grants permit nothing. For this comparison, they count in full.
        holder = structs.replace(holder, withheld=frozenset())
        # `today` has the holder's policies and grants, narrowed to the rules that can matter at the former grants' paths.
        today = await near.inputs(holder, newer)
        # `rules` has only a policy's own rules, not those of its `grant`. So a policy without any is a grant.
        is_lone_grant = len(today.policies) == 1 and not today.policies[0].rules
        if is_lone_grant:
            return ""  # A grant that meets no other rule means the same in both releases.
        if today not in self._known:
            before = await self._acl_before(near, holder, newer, old)
            comparison = _Comparison(self._reader, self._budget, before, today.compile(self._reader.view))
            self._known[today] = _words([row async for row in comparison.rows()])
        return self._known[today]

    async def _former_grants(self, names: list[str]) -> dict[str, _Written]:
        """Return the grants of release 0.6.0 among some policies, by name."""
        found = {}
        async for name in self._budget.steps(names):
            if written := await self._as_written(name):
                found[name] = written
        return found

    def _near_to(self, old: Mapping[str, _Written]) -> Near:
        """Return the filter for the rules that can matter at the paths of some former grants. Their holders share it."""
        names = tuple(old)
        if names not in self._near:
            paths = [rule.path for each in old.values() for rule in each.copied.rules]
            self._near[names] = Near(self._reader, self._budget, paths)
        return self._near[names]

    async def _acl_before(
        self, near: Near, holder: Holder, newer: dict[str, Policy | None], old: Mapping[str, _Written]
    ) -> Acl:
        """Return a holder's rights in release 0.6.0: without the `newer` grants, and with the `old` ones as written."""
        view = self._reader.view
        copied = await near.inputs(holder, newer | {name: each.copied for name, each in old.items()})
        uncopied = await near.inputs(holder, newer | {name: each.uncopied for name, each in old.items()})
        return _former_acl(copied.compile(view), uncopied.compile(view))

    async def _loses_own(self, holder: Holder) -> bool:
        """Tell whether a holder is a token of a deleted user or AppRole whose entity has former grants."""
        if holder.kind != "token" or holder.entity is None or not await _is_left_over(self._reader, holder):
            return False
        return bool(former.names_of(self._reader.view, Subject(SubjectKind.ENTITY, holder.entity.id)))

    async def _as_written(self, name: str) -> _Written | None:
        """Return None for anything but a grant of release 0.6.0 that is still at its path."""
        if name not in self._written:
            self._written[name] = await self._read(name)
        return self._written[name]

    async def _read(self, name: str) -> _Written | None:
        reader = self._reader
        stored = PolicyStore.of(reader.view).read(name)
        today = reader.policy(name)
        if today is None or today.grant is None:
            return None
        if name.endswith(APPROVERS):  # The right to approve the requests of the grant with the rest of this name.
            is_former = stored or reader.grants.former_text(name.removesuffix(APPROVERS))
            return _Written(Policy(name, APPROVING), Policy(name, APPROVING)) if is_former else None
        # A former grant that is not converted yet is still a stored policy. After its conversion, `former_text` has its text.
        text = stored.text if stored else reader.grants.former_text(name)
        rules = unpack_rules(stored.packed_rules) if stored and stored.packed_rules else rules_of(text)
        former_paths = {each.path for each in rules}
        if former_paths.isdisjoint(each.path for each in today.all_rules):  # It is no former grant, or has moved.
            return None
        # `_Comparison._served_at` needs the engines at the grant's paths, and cannot wait for them to load.
        for rule in today.all_rules:
            home, within = _home_of(reader.view, rule.path)
            await home.load_engines(filter(None, [home.router.locate(within).mount]))
        return _Written(Policy(name, rules), Policy(name, without_copies(text, rules)))


def _former_acl(copied: Acl, uncopied: Acl) -> Acl:
    """Return the permissions as release 0.6.0 has judged them."""
    # `ordinary_rules` is a second rule set, without the rules that have a zero expiration; None if there are no such rules.
    ordinary = copied.ordinary_rules and _WithCopies(copied.ordinary_rules, uncopied.ordinary_rules or uncopied.rules)
    return structs.replace(copied, rules=_WithCopies(copied.rules, uncopied.rules), ordinary_rules=ordinary)


class _WithCopies(RuleSet):
    """Finds the deciding rule as release 0.6.0 did.

    For example, a grant for `secret/*` has a copy at `secret/shop/db`, and another policy denies `secret/shop/*`. That denial
    is narrower than the copy's original, so it decides, and the copy does not count.

    A grant's rule with an approval is a restriction, too. But if it has the copy's own path, the two are merged.
    """

    def __init__(self, copied: RuleSet, uncopied: RuleSet) -> None:
        super().__init__(Merged(copied.by_path, copied.patterns))
        self._uncopied = uncopied

    @override
    def covering(self, target: Target) -> list[Covering]:
        # In both lists, the first rule decides. Walk the rules without copies until each policy of the deciding rule has
        # appeared with an original. If a restriction comes up on the way, the copies do not count.
        with_copies = super().covering(target)
        originals = self._uncopied.covering(target)
        unseen_policies = with_copies[0].permissions.policies if with_copies else set()
        for rule in originals:
            if not unseen_policies:
                break
            is_by_grants = all(map(GRANT_POLICY.fullmatch, rule.permissions.policies))
            is_merged = rule.path == with_copies[0].path and rule.permissions.control_group and is_by_grants
            # `only_grants` is not about grants: it means that the rule has capabilities, but no `deny` and no condition.
            is_restriction = not rule.permissions.only_grants
            if is_restriction and not is_merged:
                return originals
            unseen_policies -= rule.permissions.policies
        return with_copies

    @override
    def deciding(self, path: str | Target) -> Permissions | None:
        found = self.covering(as_target(path))
        return found[0].permissions if found else None


class _Comparison(Comparison):
    """Compares the ACL of release 0.6.0 with today's, by what a client can notice."""

    @override
    def _is_changed(self, path: str) -> bool:
        """Count each rule of a former grant as changed: even if it has stayed the same, it is judged differently now."""
        former_acl, _ = self._acls
        rule = former_acl.rules.by_path.get(path)
        return rule is not None and any(map(GRANT_POLICY.fullmatch, rule.policies))

    @override
    def rights(self, acl: Acl, path: str) -> dict[str, list[object]]:
        rights = super().rights(acl, path)
        if not rights:
            return {}
        served = self._served_at(path)
        noticeable: dict[str, list[object]] = {}
        for name, terms in rights.items():
            capability = name.partition(" ")[0]  # "read" of "read with approval"
            if capability in served:
                noticeable[name] = [self._comparable(term) for term in terms]
        return noticeable

    def _comparable(self, term: object) -> object:
        return self._approvers(term) if isinstance(term, ControlGroup) else term

    def _served_at(self, path: str) -> set[str]:
        """Return the capabilities that some request at a path needs.

        A former grant has also hidden other capabilities of wider rules, but no client can notice that difference.
        """
        home, within = _home_of(self._reader.view, path)
        location = home.router.locate(within)
        if location.mount is None:
            return set()
        if (engine := home.engine_of(location.mount)) is None:
            return {SUBSCRIBE, *Operation}
        name = location.relative_path
        declared = [*engine.declarations_of(name), *engine.declarations_of(name.rstrip("/"))]
        # A route that matches all paths counts only if no other route matches. Beside others, it only explains a mistake.
        particular = [each for each in declared if not PLACEHOLDER.fullmatch(each.pattern)]
        served = {each.operation.value for each in particular or declared}
        if Operation.READ in served:
            served.add(SUBSCRIBE)
        # A write needs `create` if its record is missing, and only a path that is read and written has a record.
        if served >= {Operation.READ, Operation.UPDATE}:
            served.add(Operation.CREATE.value)
        return served

    def _approvers(self, group: ControlGroup) -> object:
        """Return the number of different approvals that a control group needs.

        Only the number is compared, because a grant's record spells the same approval differently from its former
        policy, and follows a group that is renamed.
        """
        groups = self._reader.identities.groups
        found = set()
        for factor in group.factors:
            group_ids = set(factor.group_ids)
            for name in factor.group_names:
                named = groups.named(name)
                group_ids.add(named.id if named else "")
            found.add((frozenset(group_ids), factor.approvals))
        return len(found)


def _home_of(view: StateView, path: str) -> tuple[StateView, str]:
    """Return the namespace of a path, and the path in it. Its mounts can be read even while it is sealed."""
    namespace, within = view.namespaces.descend(view.namespace, path)
    return view.within(namespace), within


def _words(rows: list[dict[str, Any]]) -> str:
    """Return the first changes, losses first."""
    losses = list[str]()
    gains = list[str]()
    others = list[str]()
    for row in rows:
        lost = set(row["loses"])
        gained = set(row["gains"])
        for words, verb, names in (
            (losses, "loses", lost - gained),
            (gains, "gains", gained - lost),
            (others, "has other terms for", lost & gained),
        ):
            if names:
                words.append(f"{verb} {', '.join(sorted(names))} at {row['path']}")
    found = [*losses, *gains, *others]
    if len(found) > CHANGES_SHOWN_MAX:
        found[CHANGES_SHOWN_MAX:] = [f"and {len(found) - CHANGES_SHOWN_MAX} more"]
    return f"{'; '.join(found)}, because grants now only add" if found else ""
