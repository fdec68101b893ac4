"""Roles of an auth method at `role/{name}`, as jwt and kubernetes have them. Names are lower case.

A method that inherits from `RoleMethod` gets the routes that read, list and delete its roles. It supplies `role_type`, which
is the stored record, `role_fields`, and the route that writes a role.
"""

from collections.abc import Sequence
from typing import Any, ClassVar, Final

from msgspec import Struct

from conclave.sdk.auth.deletions import Deletion, delete_with_tokens
from conclave.sdk.collection import Collection, exists_in
from conclave.sdk.engine import Context, Engine, IssuedToken, MountContext, Response, operation
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import Reported, roles_in
from conclave.sdk.engine.spellings import Spelling
from conclave.sdk.errors import InvalidRequest, or_not_found

# `Struct` is only a placeholder here: each method reads the records as its own `role_type`.
ROLES: Final = Collection("role/{name}", "role", Struct, str.lower)
role_path: Final = ROLES.path


class RoleMethod(Engine):
    """An auth method with roles. Each method declares how a role is written, since the fields are its own."""

    role_type: ClassVar[type[Struct]]
    # `sdk/engine/base.py` describes the attributes below.
    has_roles = True
    spellings: ClassVar[Sequence[Spelling]] = (Spelling("role/{name}", str.lower),)
    recoverable: ClassVar[tuple[Recoverable, ...]] = (Recoverable("role/{name}"),)
    reported: ClassVar[tuple[Reported, ...]] = (roles_in("role/", is_lower_case=True),)

    @staticmethod
    def role_fields(role: Any) -> dict[str, Any]:
        """Return the fields of a role for a response."""
        raise NotImplementedError

    @operation("role/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ctx.storage.get(role_path(name), self.role_type))
        return Response(self.role_fields(role))

    @operation("role/{name}", delete=Deletion)
    def delete_role(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete a role, and revoke its tokens."""
        delete_with_tokens(ctx, body, role_path(name), "role", name)
        return Response()

    list_roles = ROLES.lister("List the roles.", at=("role", "role/"))

    exists = exists_in(ROLES)


def role_at_renewal[R: Struct](ctx: Context, token: IssuedToken, kind: type[R]) -> R:
    """Return the current role of a token.

    Raises:
        InvalidRequest: the role has been deleted.
    """
    name = token.metadata.get("role", "")
    role = ctx.storage.recall(role_path(name), kind)
    if role is None:
        raise InvalidRequest(f"role {name} does not exist during renewal")
    return role
