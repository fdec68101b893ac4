"""Gives a *grant*: a level of access to one object, for a person, a group or a role, without a written policy (ADR 0058).

The grantee's other rules, such as a `deny`, never make the request fail. Instead, its response has a *preview* of who gains
and loses what (`preview.py`), which says where those rules leave the grant without effect. A grant's *end* is its expiry.

One grant takes these forms, from the request to the state. The example is "kate may read secret/shop/".

| name      | is                                                                                                |
|-----------|---------------------------------------------------------------------------------------------------|
| `Grantee` | who gets it, as the request names them: kate, who may have no entity yet                          |
| `Subject` | the grantee as a record names it: the id of an entity, a group or a role                          |
| `Wish`    | the rest of the request: the level "read", the path, the approvers and the lifetime               |
| `Object`  | the secret, folder, role or key at that path; its `Place` is the mount                            |
| `Terms`   | the capabilities that the level means at the object                                               |
| `Grant`   | the stored record, with the subject and the terms                                                 |
| `Held`    | a grant that is already in force, with its place                                                  |
| `Policy`  | the rules of a grant, as an ACL takes them; its *document* is their text                          |
| `Holder`  | one login of the grantee, or a group or a member of it, with all its policies; only for a preview |
"""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec import structs

from conclave.cluster.features import Feature
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.grants.endings import end_grant
from conclave.core.grants.held import load_named
from conclave.core.grants.records import Grant, Subject, SubjectKind, document_of
from conclave.core.grants.store import Grants
from conclave.core.identity.groups import EXTERNAL, GroupHead
from conclave.core.policy.acl import Acl
from conclave.core.policy.rules import EXPIRES_NS_MAX, Policy, Rule
from conclave.core.request.approvals.watches import note_arrival
from conclave.core.request.inner import writes as inner_writes
from conclave.core.request.inner_reads import InnerRead
from conclave.formats.durations import NANOSECONDS, format_short
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import MountContext, Operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import GRANT_POLICIES
from conclave.system.access.changes import shown
from conclave.system.access.grants import preview
from conclave.system.access.grants.held import Held, held_by, require_assigning, require_deleting, require_writing
from conclave.system.access.grants.levels import Object, doubt_about, object_at
from conclave.system.access.grants.subjects import Grantee, find_group, new_name
from conclave.system.access.people import display_name
from conclave.system.access.reader import Reader

GRANTS_MAX: Final = 5000
"""Limit of one subject's grants, because the first request of its token reads them all in one step."""
GRANTS_ON_OBJECT_MAX: Final = 4000
"""Limit of the grants on one role or key, because its deletion ends them all in one step."""


class Wish(NamedTuple):
    """The fields of a request, apart from its subject."""

    level: str
    path: str
    approval: str  # the group that must approve; empty for none
    ttl_seconds: int  # 0: no end
    replaces: bool  # whether the subject's other grants at the path end


class _Plan(NamedTuple):
    """What a request changes in one state."""

    grant: Grant
    same: Held | None  # the present grant with this level and these approvers
    replaced: list[Held]  # with `Wish.replaces`: the subject's other grants at the path
    staying: list[Held]  # without `Wish.replaces`: those other grants
    held_before: int  # the number of the subject's grants, at any path

    @property
    def is_changed(self) -> bool:
        if self.same is None or self.replaced:
            return True
        # The same grant is present, so only its end can differ. A grant that has or gets an end is stored again.
        return bool(self.grant.expires_ns or self.same.grant.expires_ns)

    @property
    def superseded(self) -> list[Held]:
        """The present grants whose place the new one takes."""
        return [self.same, *self.replaced] if self.same else self.replaced


class Giving:
    """One request to give a grant. Get it from `open`, and then call `run`."""

    def __init__(
        self, reader: Reader, grantee: Grantee, wish: Wish, found: Object, approvers: GroupHead | None
    ) -> None:
        self._reader = reader
        self._grantee = grantee
        self._wish = wish
        self._object = found
        self._approvers = approvers
        self._terms = found.terms(wish.level, has_approval=approvers is not None)
        self._name = new_name(GRANT_POLICIES, f"{grantee.name} {wish.level} {wish.path}", reader.ctx.random(4))
        self._preview = preview.Preview(reader)

    @classmethod
    async def open(cls, reader: Reader, grantee: Grantee, wish: Wish) -> Giving:
        """Find the object and the approvers; raises `InvalidRequest` for a mistake in their names."""
        found = await object_at(reader, wish.path)
        approvers = (await find_group(reader, wish.approval)).group if wish.approval else None
        giving = cls(reader, grantee, wish, found, approvers)
        giving._preview.note(await doubt_about(reader, found))
        reader.ctx.require(Feature.GRANTS)  # A node with an older release would miss the approval that a grant demands.
        return giving

    async def run(self, node: inner_writes.Node, ctx: RequestContext, *, is_dry: bool) -> dict[str, Any]:
        """Store the grant, unless `is_dry`, and return the response with the preview. `ctx` is that of the request."""
        committed = self._reader.ctx
        plan = self._checked_plan(committed)
        # Somebody who has never logged in needs an entity first. A dry run also checks that the client may create it.
        entity_writes = self._grantee.creation(committed)
        for write in entity_writes:
            inner_writes.require(committed, write(committed))
        # The preview needs the rules of the old grants, so they are read before `_store` ends these.
        superseded = list(filter(None, (load_named(committed.view, each.grant.name) for each in plan.superseded)))
        if not is_dry:
            for write in entity_writes:
                await inner_writes.write(node, ctx, write)
            plan = await ctx.atomically(self._store)  # It plans again, because the state may have changed.
        policy = self._policy(plan.grant)
        holders = await self._grantee.holders(self._reader)
        await self._preview.compare_grants(holders, superseded, [policy], partial(self._remarks, policy))
        self._note(plan)
        data = self._preview.data(self._grantee.name, self._summary(), is_changed=plan.is_changed)
        return data | {"policy": plan.grant.name, "document": _document(policy)}

    # -- deciding and storing --

    def _checked_plan(self, ctx: RequestContext) -> _Plan:
        """Work out the change in the state of `ctx`; raises if it would not do what it says, or is not permitted."""
        plan = self._plan(ctx)
        self._check_invariants(ctx, plan)
        self._require_rights(ctx, plan)
        return plan

    def _plan(self, ctx: RequestContext) -> _Plan:
        wish = self._wish
        subjects = self._grantee.subjects(ctx)
        held = held_by(ctx.view, subjects)
        at_path = [each for each in held if each.path == wish.path]
        same = next(filter(self._is_same, at_path), None)
        others = [each for each in at_path if each is not same]
        # A person without an entity has no subject yet. `run` creates the entity, and `_store` then plans again.
        subject = subjects[0] if subjects else Subject(SubjectKind.ENTITY, "")
        grant = self._record(ctx, same.grant.name if same else self._name, subject)
        if not wish.replaces:
            return _Plan(grant, same, replaced=[], staying=others, held_before=len(held))
        ends_ns = [Grants(ctx.view).end_ns(each.grant) for each in at_path]
        is_temporary = bool(ends_ns) and all(ends_ns)  # An end of 0 means never.
        if is_temporary and not wish.ttl_seconds:  # A replacement must not make temporary access permanent.
            grant = structs.replace(grant, expires_ns=max(ends_ns))
        return _Plan(grant, same, replaced=others, staying=[], held_before=len(held))

    def _check_invariants(self, ctx: RequestContext, plan: _Plan) -> None:
        """Raise `InvalidRequest` unless a plan keeps all of these.

        1. No approval is lost by a replacement.
        2. A grant without an end gets one only by a replacement.
        3. The subject has at most `GRANTS_MAX` grants.
        4. A role or key has at most `GRANTS_ON_OBJECT_MAX` grants.
        """
        wish = self._wish
        name = self._grantee.name
        replaces_approval = any(each.grant.has_approval for each in plan.replaced)
        if replaces_approval and not self._approvers:
            raise InvalidRequest(
                f"{name} has a grant with an approval here; name the approvers again, or remove it first"
            )
        is_permanent = plan.same is not None and not plan.same.grant.expires_ns
        if is_permanent and wish.ttl_seconds and not wish.replaces:
            raise InvalidRequest(f"{name} has this grant without an end; remove it first, or give the command -replace")
        is_new = plan.same is None
        if is_new and plan.held_before - len(plan.replaced) >= GRANTS_MAX:
            raise InvalidRequest(f"a person, group or role has at most {GRANTS_MAX} grants; grant a folder instead")
        if is_new and not plan.replaced and self._is_crowded(ctx):
            raise InvalidRequest(f"a role or key has at most {GRANTS_ON_OBJECT_MAX} grants; grant a group instead")

    def _require_rights(self, ctx: RequestContext, plan: _Plan) -> None:
        """Raise unless the client could make the same change with policies."""
        grant = plan.grant
        require_writing(ctx, grant.name, _document(self._policy(grant)))
        require_assigning(ctx, self._grantee, grant.name)
        if self._approvers:  # They get the right to approve.
            require_assigning(ctx, Grantee(self._approvers.name, self._approvers), grant.approvers_name)
        for each in plan.replaced:
            require_deleting(ctx, each.grant.name)

    def _is_crowded(self, ctx: RequestContext) -> bool:
        place = self._object.place
        limit = GRANTS_ON_OBJECT_MAX
        # The limit is for roles and keys. It does not apply to secrets, which are the kind with folders.
        if self._object.kind.has_folders:
            return False
        return Grants(ctx.view).count_at(place.mount.uuid, self._wish.path.removeprefix(place.start), limit) >= limit

    def _policy(self, grant: Grant) -> Policy:
        approvers_name = self._approvers.name if self._approvers else ""
        return grant.policy(self._object.place.start, approvers_name, expires_ns=0)

    def _is_same(self, held: Held) -> bool:
        approvers_id = self._approvers.id if self._approvers else ""
        # A former grant is still stored as a policy of release 0.6.0. It never counts as the same grant.
        return not held.is_former and (held.grant.terms, held.grant.approvers_id) == (self._terms, approvers_id)

    def _record(self, ctx: RequestContext, name: str, subject: Subject) -> Grant:
        wish = self._wish
        place = self._object.place
        expires_ns = 0
        if wish.ttl_seconds:
            expires_ns = min(ctx.now_ns + wish.ttl_seconds * NANOSECONDS, EXPIRES_NS_MAX)
        return Grant(
            name,
            subject,
            wish.level,
            place.mount.uuid,
            wish.path.removeprefix(place.start),
            self._terms,
            granted_by=_client_name(ctx),
            granted_ns=ctx.now_ns,
            expires_ns=expires_ns,
            approvers_id=self._approvers.id if self._approvers else "",
        )

    def _store(self, step: MountContext) -> _Plan:
        ctx = core_context(step)
        plan = self._checked_plan(ctx)
        self._check_unchanged(ctx, plan.grant)
        if plan.is_changed:
            for each in plan.replaced:
                end_grant(ctx.view, each.grant.name)
            Grants(ctx.view).put(plan.grant, self._object.place.mount)
            if role := self._grantee.role:
                # A deletion of the role's mount may be waiting for an approval, which must not cover this new grant.
                note_arrival(ctx.view, role.mount.uuid)
        return plan

    def _check_unchanged(self, ctx: RequestContext, grant: Grant) -> None:
        """Raise `InvalidRequest` if the subject or the object was deleted since it was found. Its grants have ended then."""
        place = self._object.place
        role = self._grantee.role
        # The current view of the object's namespace; None if that was deleted.
        home = ctx.view.of(place.view.namespace.id)
        mount = home.router.by_uuid.get(place.mount.uuid) if home else None
        if (
            home is None
            or mount is None
            or (mount.path, mount.engine_key) != (place.mount.path, place.mount.engine_key)
        ):
            raise InvalidRequest(f"{place.start} was changed meanwhile; try again")
        # A role or key must exist. A secret or folder may be granted before it does.
        if not self._object.kind.has_folders and InnerRead(home, ctx.runtime, mount, grant.path).data() is None:
            raise InvalidRequest(f"there is no {self._wish.path}")
        # After a role is deleted, its name has another id. The subject's id is empty if its entity or group is gone.
        is_other_role = role is not None and role.role_id != Grants(ctx.view).role_id(role.mount.uuid, role.name)
        if is_other_role or not grant.subject.id:
            raise InvalidRequest(f"{self._grantee.name} was deleted meanwhile")

    # -- wording --

    async def _remarks(self, policy: Policy, case: preview.Case) -> list[str]:
        """Return a remark on each written rule that stops or guards the grant, on lost protections, and on approvals.

        A *written* rule is one of a policy, not of a grant. It *guards* the grant if it adds an approval or a condition. A
        `Case` has the ACLs, before and after the change, of holders whose relevant rules are the same.

        Each remark ends in "for" or "to", because the preview appends the holders that it concerns (`preview.Remarking`):

            Exception: the rule for secret/data/db in the policy ops demands an approval at secret/data/db for [kate.]
        """
        # By the words for a rule and its effect: the first and widest path where it applies.
        exceptions: dict[str, str] = {}
        warnings: set[str] = set()
        # Each rule of the grant is examined at its own pattern, and at each part of it where another rule applies, too.
        async for rule, pattern in case.comparison.steps(await preview.places(case, policy.all_rules)):
            for operation, path in preview.requests_at(rule, pattern):
                for guard, effect in preview.obstacles(self._reader, case.after, policy.name, operation, path):
                    guard_name = preview.named(case.after, guard)
                    exceptions.setdefault(f"{guard_name} {effect}", shown(pattern))
                    # `only_grants` is not about grants: the written rule has capabilities, but no `deny` or condition.
                    if guard.permissions.only_grants and self._destroys_beside(rule):
                        warnings.add(f"Warning: only a deny stops destroying, so {guard_name} does not stop that for")
                warnings.update(self._after_approval_ends(policy, case.after, operation, path))
        remarks = [f"Exception: {obstacle} at {place} for" for obstacle, place in exceptions.items()]
        return [*remarks, *sorted(warnings), *self._other_approvals(policy, case.after)]

    def _after_approval_ends(self, policy: Policy, acl: Acl, operation: Operation, path: str) -> Iterator[str]:
        """Yield a remark on each other policy or grant that is under this grant's approval only until this grant ends."""
        if self._approvers and self._wish.ttl_seconds:
            for giver in preview.givers(self._reader, acl, operation, path, besides=policy.name):
                yield f"Warning: after this grant ends, the {giver} applies without the approval, to"

    def _destroys_beside(self, rule: Rule) -> bool:
        """Tell whether a rule is for the data of secrets that the grant can destroy by another route."""
        is_for_data = rule.path == self._object.place.start + self._terms.data_rule
        return is_for_data and any(path.startswith("destroy/") for path in self._terms.capabilities)

    def _other_approvals(self, policy: Policy, acl: Acl) -> Iterator[str]:
        """Yield a remark on each other grant whose approval also holds for this one."""
        ctx = self._reader.ctx
        ttl_ns = self._wish.ttl_seconds * NANOSECONDS
        if acl.grants is None:
            return
        for other in acl.grants.held.values():
            if other.name == policy.name or not other.approval.rules:
                continue
            end_ns = acl.grants.ends_ns[other.name]
            # 0 means "no end", both for this grant's `ttl_ns` and for the other grant's `end_ns`.
            is_permanent_or_longer = not ttl_ns or ctx.now_ns + ttl_ns > end_ns
            outlasts_other = end_ns != 0 and is_permanent_or_longer
            if outlasts_other and not self._approvers:
                end = _moment(ctx, end_ns)
                yield f"Warning: the grant to {other.words} ends at {end}. This one then applies without its approval, to"
            else:
                yield f"The approval of the grant to {other.words} also applies to"

    def _note(self, plan: _Plan) -> None:
        """Add the notes that do not depend on a holder. Unlike remarks, they are whole sentences."""
        note = self._preview.note
        person = self._grantee.person
        if self._approvers and not self._has_other_approver(self._approvers, plan.grant.subject):
            note(f"Nobody can approve yet. Add somebody else to the group {self._approvers.name}.")
        for sentence in self._about_present_grants(plan):
            note(sentence)
        if person and person.entity and person.entity.is_disabled:
            note(f"{person.name} is disabled, so this applies only once the entity is enabled.")

    def _about_present_grants(self, plan: _Plan) -> Iterator[str]:
        end_ns = plan.grant.expires_ns
        if plan.same and plan.same.grant.expires_ns and not end_ns:
            yield "The present grant loses its end."
        for each in plan.replaced:
            yield f"This replaces the grant to {each.grant.level}."
        if end_ns and not self._wish.ttl_seconds:
            yield f"It keeps the end of the present access, {_moment(self._reader.ctx, end_ns)}."
        for each in plan.staying:
            if not each.grant.has_approval:
                yield f"The grant to {each.grant.level} stays; -replace would end it."

    def _has_other_approver(self, head: GroupHead, subject: Subject) -> bool:
        groups = self._reader.identities.groups
        group = groups.find(head.id)
        # Without a complete list of members, assume that there is an approver.
        if group is None or group.type == EXTERNAL or not groups.lists_all(group):
            return True
        return bool(group.member_group_ids or set(group.member_entity_ids) - {subject.id})

    def _summary(self) -> str:
        wish = self._wish
        summary = f"{self._grantee.words} may {wish.level} {wish.path}"
        if self._approvers:
            summary += f" with an approval by {self._approvers.name}"
        if wish.ttl_seconds:
            summary += f" for {format_short(wish.ttl_seconds)}"
        return summary + "."


def _moment(ctx: RequestContext, time_ns: int) -> str:
    return rfc3339(ctx.to_wall(time_ns, ctx.now_ns) // NANOSECONDS * NANOSECONDS)


def _document(policy: Policy) -> str:
    assert policy.grant is not None, "the policy was made from a grant"
    return document_of(policy.grant)


def _client_name(ctx: RequestContext) -> str:
    assert ctx.token_record is not None, "the route needs a token"
    entity = Reader(ctx, {}).identities.resolve_entity(ctx.token_record.entity_id)
    return display_name(ctx.view, entity) if entity else ctx.token_record.display_name
