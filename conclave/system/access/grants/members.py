"""Adds a person or a provider's group to a group, or removes it. The group's other members stay, even under a race.

A *provider* is the external system behind an auth method, such as an LDAP directory. One of its groups joins as an external
group with an alias, which is created if it is missing.

The change consists of inner writes to `identity/`. Each is `Planned`: a function that works out the write's fields in the
step that performs it, so that the list of members is the newest one.

The response has a *preview* (`preview.py`) of the rights that the member gains or loses. It compares each of the member's
*holders* before and after the change: the sets of policies that apply together, such as those of one login (`holders.py`).
"""

from functools import partial
from typing import Any, NamedTuple

from msgspec import structs

from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import target_at
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import EXTERNAL, Group, GroupHead
from conclave.core.identity.supplements import OneMember
from conclave.core.request.inner import writes as inner_writes
from conclave.core.request.inner.writes import Planned, Write, fixed
from conclave.core.routing.mounts import Mount, normalize
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import GRANT_GROUPS, METHODS_WITH_GROUPS
from conclave.system.access.grants import preview
from conclave.system.access.grants.subjects import Grantee, find_group, find_member, new_name
from conclave.system.access.holders import Holder, holders_of, of_groups
from conclave.system.access.logins import records_in
from conclave.system.access.patterns import examples
from conclave.system.access.people import Person, entity_id_of, find_person
from conclave.system.access.reader import Reader, Unrestricted


class _Member(NamedTuple):
    """A person or a provider's group, before the change."""

    words: str  # its name at the start of a sentence
    holders: list[Holder]
    group_ids: list[str]  # of which it is a direct member
    writes: list[Planned]  # that make it join or leave
    when: str = ""  # a sentence, if joining takes effect only later


class Membership:
    """One change of a group's members."""

    def __init__(self, reader: Reader, group: str, *, joins: bool) -> None:
        self._reader = reader
        self._ctx = reader.ctx
        self._name = group.strip()
        self._joins = joins
        self._preview = preview.Preview(reader)

    async def run(
        self, node: inner_writes.Node, ctx: RequestContext, name: str, provider: str, *, creates: bool, is_dry: bool
    ) -> dict[str, Any]:
        """Make the change, and return the data of the response.

        Args:
            node: performs the writes.
            ctx: of the request.
            name: of the person, or with `provider`, of the provider's group.
            provider: the path of an auth method; empty for a person.
            creates: whether a missing group is created.
            is_dry: whether to write nothing, and only check and preview the change.

        Raises:
            InvalidRequest: a name is unknown.
        """
        if not self._name or not name.strip():
            raise InvalidRequest("missing group or name")
        group = await self._find_group(creates=creates)
        creation: list[Planned] = [] if group else [fixed(Write(f"identity/group/name/{self._name}", {}))]
        member = await (self._provided_group(provider, name.strip()) if provider else self._person(name.strip()))
        is_member = group is not None and group.id in member.group_ids
        is_as_requested = is_member if self._joins else not is_member
        changes = [] if is_as_requested else member.writes
        # `require` checks the client's right to each write. So a missing right is found before the first write, and in a dry
        # run, too. `each(self._ctx)` only works out the write's fields.
        for each in (*creation, *changes):
            inner_writes.require(self._ctx, each(self._ctx))
        writes: list[Planned] = [*creation, *(partial(self._unless_deleted, each) for each in changes)]
        if not is_dry:
            for each in writes:
                await inner_writes.write(node, ctx, each)
        # A new group has no policies, so there is nothing to compare. `member` still has its groups from before the writes.
        if group:
            await self._compare(member, group.id)
        place = self._name if group else f"the new group {self._name}"
        if self._joins:
            summary = f"{member.words} is a member of {place}.{member.when}"
        else:
            summary = f"{member.words} is no direct member of {place}."
        return self._preview.data(member.words, summary, is_changed=bool(writes))

    async def _find_group(self, *, creates: bool) -> GroupHead | None:
        """Return the group; None if it is yet to be created."""
        if creates and not self._reader.identities.groups.has_name(self._name):
            if self._name.lower().startswith(GRANT_GROUPS):
                raise InvalidRequest(
                    f"names that start with {GRANT_GROUPS!r} are reserved for the right to give grants"
                )
            return None
        group = (await find_group(self._reader, self._name, "; -create makes a new one" if self._joins else "")).group
        if group and group.type == EXTERNAL:
            raise InvalidRequest(f"the provider decides who is in the external group {group.name}")
        return group

    # -- a person --

    async def _person(self, name: str) -> _Member:
        reader = self._reader
        person = await (find_member(reader, name) if self._joins else find_person(reader, name))
        grantee = Grantee(name, person=person)
        if grantee.role:
            raise InvalidRequest(f"many can log in with {grantee.role.path}; name one of them, or grant access to it")
        entity_id = entity_id_of(person, self._ctx)
        group_ids = reader.identities.direct_group_ids(entity_id) if entity_id else []
        # Before the first login, a person may have no entity. `creation` then has the write for it, which must come first.
        writes: list[Planned] = [*grantee.creation(self._ctx), partial(self._write_entity, person)]
        return _Member(person.name, await holders_of(reader, person), group_ids, writes)

    def _write_entity(self, person: Person, ctx: RequestContext) -> Write:
        """Return the write that adds or removes a person's entity.

        The record of a large group lists only some of its entities. So the write has the supplement `OneMember`, with which
        the handler changes only this membership, and keeps the entities that the list lacks.
        """
        entity_id = entity_id_of(person, ctx)
        members = [each for each in _group(ctx, self._name).member_entity_ids if each != entity_id]
        if self._joins:
            members.append(entity_id)
        one_member = OneMember(entity_id, self._joins)
        return Write(f"identity/group/name/{self._name}", {"member_entity_ids": members}, one_member)

    # -- a provider's group --

    async def _provided_group(self, provider: str, name: str) -> _Member:
        reader = self._reader
        mount = self._provider(provider)
        external_id = _external_id(self._ctx, mount, name)
        is_new = not external_id
        if is_new and not self._joins:
            raise InvalidRequest(f"{mount.path} has no group {name!r} here; spell it as the provider does")
        if self._joins:
            # This reads the auth method's roles or configuration, even if the client may not.
            doubt = await _doubt_about_groups(await Unrestricted.open(self._ctx), mount)
            if doubt:
                reader.caveat(doubt)
        if is_new and reader.identities.groups_spelled(mount.accessor, [name]):
            self._preview.note(
                f"Warning: {mount.path} has a group {name!r} in another case, which is another group there."
            )
        writes: list[Planned] = []
        if is_new:
            writes += self._external(mount, name)
        writes.append(partial(self._write_groups, mount, name))
        return _Member(
            words=f"The group {name} of {mount.path}",
            holders=[Holder(reader, kind="group", name=name, path="", assigned=())],
            group_ids=[] if is_new else reader.identities.groups.parent_ids(external_id),
            writes=writes,
            when=" Its members follow at their next login." if is_new else "",
        )

    def _provider(self, typed: str) -> Mount:
        path = normalize(typed.strip().removeprefix("auth/"), is_auth=True)
        mount = self._reader.view.router.locate(path).mount
        if mount is None or mount.path != path or mount.type not in METHODS_WITH_GROUPS:
            raise InvalidRequest(f"there is no auth method at {path} that reports groups")
        return mount

    def _external(self, mount: Mount, name: str) -> list[Planned]:
        """Return the writes of an external group and its alias."""
        # The group "ops" of auth/ldap/ gets the name "ldap-ops", or if that is taken, one like "ldap-ops-1f2e3d4c".
        unique = new_name("", f"{mount.path.removeprefix('auth/')} {name}", self._ctx.random(4))
        short = unique.rpartition("-")[0]
        is_short_taken = short == self._name.lower() or self._reader.identities.groups.has_name(short)
        group_name = unique if is_short_taken else short

        def alias(ctx: RequestContext) -> Write:
            fields = {"name": name, "mount_accessor": mount.accessor, "canonical_id": _group(ctx, group_name).id}
            return Write("identity/group-alias", fields)

        return [fixed(Write(f"identity/group/name/{group_name}", {"type": EXTERNAL})), alias]

    def _write_groups(self, mount: Mount, name: str, ctx: RequestContext) -> Write:
        external_id = _external_id(ctx, mount, name)
        members = [each for each in _group(ctx, self._name).member_group_ids if each != external_id]
        if self._joins:
            members.append(external_id)
        return Write(f"identity/group/name/{self._name}", {"member_group_ids": members})

    def _unless_deleted(self, planned: Planned, ctx: RequestContext) -> Write:
        """Return a planned write, unless the group was deleted meanwhile: a write to its members would create it again."""
        if not Identities.of(ctx.view).groups.has_name(self._name):
            raise InvalidRequest(f"the group {self._name} was deleted meanwhile")
        return planned(ctx)

    # -- the preview --

    async def _compare(self, member: _Member, group_id: str) -> None:
        """Give the preview the member's holders before and after the change, and the policies that differ."""
        reader = self._reader
        others = [each for each in member.group_ids if each != group_id]
        before = await reader.groups(member.group_ids)
        after = await reader.groups([*others, group_id] if self._joins else others)
        if not self._joins and any(each.id == group_id for each in after):
            self._preview.note(f"{member.holders[0].name} stays in {self._name} through another group.")
        names_before = {name for name, _ in of_groups(reader, before)}
        names_after = {name for name, _ in of_groups(reader, after)}
        gained_or_lost = sorted(names_before ^ names_after)
        changed = list(filter(None, map(reader.policy, gained_or_lost)))
        pairs = [(_in_groups(each, before), _in_groups(each, after)) for each in member.holders]
        await self._preview.compare(pairs, changed, self._remarks)

    async def _remarks(self, case: preview.Case) -> list[str]:
        """Say what a new member would not expect. Grants only add, but written policies and approvals can do more.

        The preview ends each remark with the names of the holders that it concerns (`preview.Remarking`).
        """
        if not self._joins:
            return []
        remarks = []
        async for row in case.comparison.steps(case.rows):
            # A row has the gains and losses for one pattern of paths. Of the rules that cover a typical path of it, the first
            # decides alone. If that rule only grants, it lifts the `deny` or the condition of a wider rule, a *guard*.
            typical_path = examples(row["path"])[0]
            covering = case.after.covering(target_at(self._reader.view, typical_path))
            outranked_guard = next((each for each in covering[1:] if not each.permissions.only_grants), None)
            if row["gains"] and outranked_guard and covering[0].permissions.only_grants:
                deciding = preview.named(case.after, covering[0])
                remarks.append(f"Warning: {deciding} lifts {preview.named(case.after, outranked_guard)} for")
            if any(f"{name} with approval" in row["gains"] for name in row["loses"]):
                remarks.append(f"An approval of {self._name} then applies to what was free for")
            elif row["loses"]:
                remarks.append(
                    f"A policy of {self._name} takes rights away, because the narrowest rule decides alone, from"
                )
        return remarks


async def _doubt_about_groups(reader: Reader, mount: Mount) -> str:
    """Return a warning if an auth method may report no groups; raise `InvalidRequest` if that is certain."""
    if mount.type in ("jwt", "oidc"):
        claims = [record.get("groups_claim") async for _, record in records_in(reader, mount, "role/")]
        if claims and not any(claims):
            raise InvalidRequest(
                f"no role of {mount.path} has groups_claim, so its logins report no groups; set it first"
            )
        return "" if claims else f"Warning: {mount.path} has no role yet. Only one with groups_claim reports groups."
    config = await reader.call(mount, "config", Operation.READ)
    if mount.type == "ldap" and not (config.get("groupdn") or config.get("use_token_groups")):
        return f"Warning: {mount.path} has no groupdn, so it asks its directory for no groups."
    return ""


def _in_groups(holder: Holder, groups: list[GroupHead]) -> Holder:
    """Return a holder as it would be in these groups instead of its own."""
    inherited = set(of_groups(holder.reader, holder.groups))
    direct = tuple(each for each in holder.assigned if each not in inherited)
    return structs.replace(holder, assigned=direct + of_groups(holder.reader, groups), groups=groups)


def _group(ctx: RequestContext, name: str) -> Group:
    """Return a group; an empty one while an earlier write has yet to create it."""
    return Identities.of(ctx.view).groups.named(name) or Group("", name, 0, 0)


def _external_id(ctx: RequestContext, mount: Mount, name: str) -> str:
    """Return the id of the external group for a provider's group; empty if there is none."""
    alias = Identities.of(ctx.view).group_aliases.named(mount.accessor, name)
    return alias.entity_id if alias else ""  # In the alias of a group, this field has the group's id.
