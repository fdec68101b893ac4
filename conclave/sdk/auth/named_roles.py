"""Roles of an auth method at `role/{name}`, as jwt and kubernetes have them. Names are lower case."""

from typing import Any, ClassVar, TypeVar

from msgspec import Struct
from typing_extensions import override

from conclave.sdk.engine import Context, Engine, IssuedToken, Later, Response, operation
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.listing import Page, list_names

R = TypeVar("R", bound=Struct)


class RoleMethod(Engine):
    """An auth method with roles. Each method declares how a role is written, since the fields are its own."""

    role_type: ClassVar[type[Struct]]
    has_roles = True
    reported = (roles_in("role/", is_lower_case=True),)

    @staticmethod
    def role_fields(role: Any) -> dict[str, Any]:
        """Return the fields of a role for a response."""
        raise NotImplementedError

    @operation("role/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = ctx.storage.get(role_path(name), self.role_type)
        if role is None:
            raise NotFound
        return Response(self.role_fields(role))

    @operation("role/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Delete a role. Its tokens stay valid, but cannot be renewed."""
        ctx.storage.delete(role_path(name))
        return Response()

    @operation("role", list=Page)
    @operation("role/", list=Page)
    def list_roles(self, ctx: Context, body: Page) -> Response | Later:
        """List the roles."""
        return list_names(ctx.storage, "role", body)

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        area, _, name = path.partition("/")
        return ctx.storage.exists(role_path(name)) if area == "role" and name and "/" not in name else None


def role_path(name: str) -> str:
    """Return the storage path of a role."""
    return f"role/{name.lower()}"


def role_at_renewal(ctx: Context, token: IssuedToken, kind: type[R]) -> R:
    """Return the current role of a token.

    Raises:
        InvalidRequest: the role has been deleted.
    """
    name = token.metadata.get("role", "")
    role = ctx.storage.get(role_path(name), kind)
    if role is None:
        raise InvalidRequest(f"role {name} does not exist during renewal")
    return role
