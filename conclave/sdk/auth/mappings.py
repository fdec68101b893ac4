"""Maps the users and groups of an external provider to policies; the ldap and okta auth methods share this code.

The provider tells only who a user is, and in which groups. An operator stores the policies for these names in the mount.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.sdk.auth.checks import policy_names
from conclave.sdk.engine import Context, Engine, Response, operation
from conclave.sdk.errors import or_not_found
from conclave.sdk.fields.marks import POLICY_NAMES

EXTRA_GROUPS_MAX: Final = 256
"""The limit of `Grant.groups`, which each method checks when it writes a user."""


class Grant(Struct, frozen=True, array_like=True):
    """The record of a user or group; not a grant in the sense of `core/grants/`. New fields come last, with defaults."""

    policies: list[str] = []
    groups: list[str] = []  # only for a user: groups in addition to the provider's


class WriteGroup(Struct):
    policies: Annotated[list[str], Meta(description="The policies of its members."), POLICY_NAMES] = []


# A subclass implements `group_path`, and adds the operations on users and the lists of users and groups.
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
