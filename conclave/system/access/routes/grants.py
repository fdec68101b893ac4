"""The routes of `sys/access/` that give, list and remove grants, and change a group's members. Vault and OpenBao lack them.

A *grant* gives a *subject*, such as a person, an application or a group, one level of access at one path, beside its
policies. The logic is in `system/access/grants/`, whose modules each handler first imports in a thread (`load_modules`).

A client needs no policy rule for these routes themselves (`is_granted`). Instead, each handler uses `access/grants/held.py`
to require the rights for the same change by hand: for a grant, those to write a policy and to assign it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.formats.duration_fields import Seconds
from conclave.sdk.engine import Later, Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import normalized
from conclave.sdk.registry import load_modules
lazy from conclave.system.access.grants import granting, held
lazy from conclave.system.access.grants.levels import checked_path
lazy from conclave.system.access.grants.listing import listed
lazy from conclave.system.access.grants.members import Membership
lazy from conclave.system.access.grants.removing import Removal
lazy from conclave.system.access.grants.subjects import Grantee, find_grantee
lazy from conclave.system.access.reader import Reader, Unrestricted

_PACKAGE: Final = "conclave.system.access.grants"


class GrantsOf(Struct):
    path: Annotated[
        str, Meta(description="A secret as for `kv get`, a folder with a last slash, or the path of a role or key.")
    ] = ""
    name: Annotated[
        str, Meta(description="A user or role, as `kate` or `userpass/kate`; or an entity's name or id.")
    ] = ""
    group: Annotated[str, Meta(description="A group's name, instead of `name`."), normalized(str.lower)] = ""


class ListGrants(GrantsOf):
    limit: Annotated[
        int, Meta(ge=0, description="Maximum number of grants, those at the path first; unlimited by default.")
    ] = 0


class RemoveGrant(GrantsOf):
    dry_run: Annotated[bool, Meta(description="Only show the changes.")] = False


class GiveGrant(RemoveGrant):
    level: Annotated[str, Meta(description="Required. `read`, `write` or `manage`; `use` for a role or key.")] = ""
    approval: Annotated[
        str, Meta(description="The group that must approve each use. It gets the right to approve.")
    ] = ""
    ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of the grant and of its leases; unlimited by default.")
    ] = None
    replace: Annotated[
        bool,
        Meta(description="End the subject's other grants at this path. Without `ttl`, the new one keeps their end."),
    ] = False


class RemoveMember(Struct):
    group: Annotated[str, Meta(description="Required. An internal group's name.")] = ""
    name: Annotated[
        str, Meta(description="Required. A person or an AppRole; with `provider`, a group's name there.")
    ] = ""
    provider: Annotated[str, Meta(description="The path of the auth method that reports the group in `name`.")] = ""
    dry_run: Annotated[bool, Meta(description="Only show the changes.")] = False


class AddMember(RemoveMember):
    create: Annotated[bool, Meta(description="Create the group if it does not exist.")] = False


def _changing[Handler: Callable[..., Any]](path: str, fields: type[Struct]) -> Callable[[Handler], Handler]:
    """Declare one of the routes that change access."""
    return operation(path, update=fields, is_granted=True, audited_in_clear=("summary",), works=Works.IN_NAMESPACES)


@dataclass
class GrantOperations:
    """The part of `sys/` that gives access."""

    node: LocalNode

    @_changing("access/grant", GiveGrant)
    async def give_grant(self, ctx: RequestContext, body: GiveGrant) -> Response:
        """Give a person, an application or a group a level of access. It only adds to their other rights."""
        await load_modules(f"{_PACKAGE}.granting")
        held.require_writing(ctx)
        if body.ttl is not None and body.ttl <= 0:
            raise InvalidRequest("ttl must be at least one second")
        if ctx.request.parameters().get("approval") is not None and not body.approval.strip():
            raise InvalidRequest("approval must not be empty; name a group, or leave the field out")
        _check_fields(ctx, body)
        wish = granting.Wish(
            level=body.level,
            path=checked_path(body.path),
            approval=body.approval.strip(),
            ttl_seconds=body.ttl or 0,
            replaces=body.replace,
        )
        reader, grantee = await self._grantee(ctx, body, may_be_new=True)
        giving = await granting.Giving.open(reader, grantee, wish)
        return _response(ctx, await giving.run(self.node, ctx, is_dry=body.dry_run), is_dry=body.dry_run)

    @_changing("access/remove", RemoveGrant)
    async def remove_grant(self, ctx: RequestContext, body: RemoveGrant) -> Response:
        """Remove somebody's grants at a path, and tell what else still gives access there. It revokes no lease."""
        await load_modules(f"{_PACKAGE}.removing")
        held.require_deleting(ctx)
        _check_fields(ctx, body)
        path = checked_path(body.path)
        reader, grantee = await self._grantee(ctx, body, may_be_new=False)
        removal = Removal(reader, grantee, path)
        return _response(ctx, await removal.run(ctx, is_dry=body.dry_run), is_dry=body.dry_run)

    @operation("access/grants", read=ListGrants, is_granted=True, works=Works.IN_NAMESPACES)
    def list_grants(self, ctx: RequestContext, body: ListGrants) -> Later:
        """List all grants, those at, above and below a path, or somebody's own. Only records that you may read are shown."""
        return _list(ctx, body)

    @_changing("access/add-member", AddMember)
    async def add_member(self, ctx: RequestContext, body: AddMember) -> Response:
        """Add a person, an AppRole or a provider's group to a group."""
        return await self._change_members(ctx, body, joins=True, creates=body.create)

    @_changing("access/remove-member", RemoveMember)
    async def remove_member(self, ctx: RequestContext, body: RemoveMember) -> Response:
        """Remove a person, an AppRole or a provider's group from a group."""
        return await self._change_members(ctx, body, joins=False, creates=False)

    async def _change_members(self, ctx: RequestContext, body: RemoveMember, *, joins: bool, creates: bool) -> Response:
        await load_modules(f"{_PACKAGE}.members", f"{_PACKAGE}.held")
        _check_fields(ctx, body)
        held.require(ctx, f"identity/group/name/{body.group.strip()}", Operation.UPDATE)
        membership = Membership(await self._reader(ctx, Reader), body.group, joins=joins)
        data = await membership.run(self.node, ctx, body.name, body.provider, creates=creates, is_dry=body.dry_run)
        return _response(ctx, data, is_dry=body.dry_run)

    async def _grantee(self, ctx: RequestContext, body: RemoveGrant, *, may_be_new: bool) -> tuple[Reader, Grantee]:
        """Find the subject, and require the right to change its grants. Return it with a reader of all records.

        The response tells who gains or loses what, which depends on every rule. So the reader ignores the client's policies,
        and is returned only after that check. The search for the subject precedes the check, so it sees only the records
        that the client may read, unless the client may assign policies to anybody.
        """
        unrestricted = await self._reader(ctx, Unrestricted)
        reader = unrestricted if held.may_assign(ctx) else await self._reader(ctx, Reader)
        grantee = await find_grantee(reader, body.name, body.group, may_be_new=may_be_new)
        held.require_assigning(ctx, grantee)
        return unrestricted, grantee

    async def _reader(self, ctx: RequestContext, kind: type[Reader]) -> Reader:
        """Return a reader of the committed state, because the request's own transaction ends before its coroutine does."""
        return await (await kind.open(ctx)).at(self.node.reading().above(ctx.view.namespace.id))


async def _list(ctx: RequestContext, body: ListGrants) -> Response:
    await load_modules(f"{_PACKAGE}.listing")
    held.require(ctx, "sys/policies/acl/", Operation.LIST)
    return Response(await listed(await Reader.open(ctx), body.path, body.name, body.group, body.limit))


def _check_fields(ctx: RequestContext, body: Struct) -> None:
    if unknown := sorted(ctx.request.parameters().keys() - set(body.__struct_fields__)):
        raise InvalidRequest(f"unknown field {unknown[0]!r}")  # A misspelt `ttl` must not grant for ever.
    if ctx.request.wrap_ttl_seconds:
        raise InvalidRequest("this response has no secret, and must be read; do not wrap it")


def _response(ctx: RequestContext, data: dict[str, Any], *, is_dry: bool) -> Response:
    ctx.keep_response_out_of_log()  # The response can be larger than an entry of the Raft log.
    summary = data["summary"]
    if is_dry:
        summary = f"Dry run: {summary}"
    elif not data["changed"]:
        summary = f"Nothing had to change: {summary}"
    return Response(data | {"dry_run": is_dry, "summary": summary})
