"""sys/access/grant and its relatives (`system/access/grants/`). Vault and OpenBao lack them.

They need no rule of their own, because each of their writes and reads needs one.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Annotated, Any
from weakref import WeakValueDictionary

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.formats.duration_fields import Seconds
from conclave.sdk.engine import Handler, Later, Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, permission_denied
from conclave.sdk.names import GRANT_POLICIES
from conclave.system.access.grants.granting import Change
from conclave.system.access.grants.listing import listed
from conclave.system.access.grants.members import Membership
from conclave.system.access.grants.writes import Planned, Write, perform, policy_path, require
from conclave.system.access.reader import Reader


class GrantsAt(Struct):
    path: Annotated[
        str, Meta(description="A secret as for `kv get`, a folder with a last slash, or the path of a role or key.")
    ] = ""


class RemoveGrant(GrantsAt):
    name: Annotated[
        str, Meta(description="A user or role, as `kate` or `userpass/kate`; or an entity's name or id.")
    ] = ""
    group: Annotated[str, Meta(description="A group's name, instead of `name`.")] = ""
    dry_run: Annotated[bool, Meta(description="Only show the changes.")] = False


class GiveGrant(RemoveGrant):
    level: Annotated[str, Meta(description="Required. `read`, `write` or `manage`; `use` for a role or key.")] = ""
    approval: Annotated[
        str, Meta(description="The group that must approve each use. It gets the right to approve.")
    ] = ""
    ttl: Annotated[Seconds | None, Meta(description="Lifetime of the grant; unlimited by default.")] = None


class RemoveMember(Struct):
    group: Annotated[str, Meta(description="Required. An internal group's name.")] = ""
    name: Annotated[
        str, Meta(description="Required. A person or an AppRole; with `provider`, a group's name there.")
    ] = ""
    provider: Annotated[str, Meta(description="The path of the auth method that reports the group in `name`.")] = ""
    dry_run: Annotated[bool, Meta(description="Only show the changes.")] = False


class AddMember(RemoveMember):
    create: Annotated[bool, Meta(description="Create the group if it does not exist.")] = False


def _changing(path: str, fields: type[Struct]) -> Callable[[Handler], Handler]:
    return operation(path, update=fields, is_granted=True, audited_in_clear=("summary",), works=Works.IN_NAMESPACES)


@dataclass
class GrantOperations:
    """The part of `sys/` that gives access."""

    node: LocalNode
    _locks: WeakValueDictionary[str, asyncio.Lock] = field(default_factory=WeakValueDictionary)

    @_changing("access/grant", GiveGrant)
    async def give_grant(self, ctx: RequestContext, body: GiveGrant) -> Response:
        """Give a person, an application or a group a level of access, with a policy that takes no right away."""
        require(ctx, Write(policy_path(GRANT_POLICIES), {"policy": "", "cas": -1}))
        if body.ttl is not None and body.ttl <= 0:
            raise InvalidRequest("ttl must be at least one second")
        async with self._turn(ctx, body) as reader:
            change = await Change.open(reader, body.name, body.group, body.path)
            data = await change.grant(body.level, body.approval.strip(), body.ttl or 0)
            return await _concluded(ctx, change.writes, data, is_dry=body.dry_run)

    @_changing("access/remove", RemoveGrant)
    async def remove_grant(self, ctx: RequestContext, body: RemoveGrant) -> Response:
        """Remove somebody's grants at a path, and tell which other policies still give access there."""
        require(ctx, Write(policy_path(GRANT_POLICIES)))
        async with self._turn(ctx, body) as reader:
            change = await Change.open(reader, body.name, body.group, body.path)
            data = await change.remove()
            return await _concluded(ctx, change.writes, data, is_dry=body.dry_run)

    @operation("access/grants", read=GrantsAt, is_granted=True, works=Works.IN_NAMESPACES)
    def list_grants(self, ctx: RequestContext, body: GrantsAt) -> Later:
        """List all grants, or those at, above and below a path. Only records that you may read are shown."""
        return _list(ctx, body.path)

    @_changing("access/add-member", AddMember)
    async def add_member(self, ctx: RequestContext, body: AddMember) -> Response:
        """Add a person, an AppRole or a provider's group to a group."""
        return await self._change_members(ctx, body, creates=body.create)

    @_changing("access/remove-member", RemoveMember)
    async def remove_member(self, ctx: RequestContext, body: RemoveMember) -> Response:
        """Remove a person, an AppRole or a provider's group from a group."""
        return await self._change_members(ctx, body, creates=False)

    async def _change_members(self, ctx: RequestContext, body: RemoveMember, *, creates: bool) -> Response:
        require(ctx, Write(f"identity/group/name/{body.group.strip()}", {}))
        async with self._turn(ctx, body) as reader:
            change = Membership(reader, body.group, joins=isinstance(body, AddMember))
            data = await change.plan(body.name, body.provider, creates=creates)
            return await _concluded(ctx, change.writes, data, is_dry=body.dry_run)

    @asynccontextmanager
    async def _turn(self, ctx: RequestContext, body: Struct) -> AsyncIterator[Reader]:
        """Wait for the namespace's other changes, because two grants that pass alone can hide each other."""
        if unknown := sorted(ctx.request.parameters().keys() - set(body.__struct_fields__)):
            raise InvalidRequest(f"unknown field {unknown[0]!r}")  # A misspelt `ttl` must not grant for ever.
        async with self._locks.setdefault(ctx.view.namespace.id, asyncio.Lock()):
            yield await (await Reader.open(ctx)).at(self.node.reading().above(ctx.view.namespace.id))


async def _concluded(ctx: RequestContext, writes: list[Planned], data: dict[str, Any], *, is_dry: bool) -> Response:
    await perform(ctx, [] if is_dry else writes)
    ctx.keep_response_out_of_log()  # It can be larger than an entry.
    return Response(data | {"dry_run": is_dry, "summary": "Dry run: " * is_dry + data["summary"]})


async def _list(ctx: RequestContext, path: str) -> Response:
    reader = await Reader.open(ctx)
    if not reader.permits(policy_path(""), Operation.LIST):
        raise permission_denied(f"this needs 'list' on {policy_path('')}")
    return Response(await listed(reader, path))
