"""The policies that a mount gives to the users and groups of a provider, as the ldap and okta methods have them."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.sdk.auth.checks import policy_names
from conclave.sdk.engine import Context, Engine, Response, operation
from conclave.sdk.errors import or_not_found
from conclave.sdk.fields.marks import POLICY_NAMES

EXTRA_GROUPS_MAX: Final = 256


class Grant(Struct, frozen=True, array_like=True):
    """A stored user or group. New fields come last, with defaults."""

    policies: list[str] = []
    groups: list[str] = []


class WriteGroup(Struct):
    policies: Annotated[list[str], Meta(description="The policies of its members."), POLICY_NAMES] = []


class Mappings(Engine):
    """The groups of an auth method. Each method declares its users and lists, whose fields and names differ in Vault."""

    def group_path(self, ctx: Context, name: str) -> str:
        """Return the storage path of a group, or raise `InvalidRequest`."""
        raise NotImplementedError

    @operation("groups/{name...}", update=WriteGroup)
    def write_group(self, ctx: Context, name: str, body: WriteGroup) -> Response:
        """Set the policies of a group."""
        ctx.storage.put(self.group_path(ctx, name), Grant(policy_names(body.policies)))
        return Response()

    @operation("groups/{name...}", read=True)
    def read_group(self, ctx: Context, name: str) -> Response:
        """Return the policies of a group."""
        group = or_not_found(ctx.storage.get(self.group_path(ctx, name), Grant))
        return Response({"policies": group.policies})

    @operation("groups/{name...}", delete=True)
    def delete_group(self, ctx: Context, name: str) -> Response:
        """Delete the policies of a group."""
        ctx.storage.delete(self.group_path(ctx, name))
        return Response()
