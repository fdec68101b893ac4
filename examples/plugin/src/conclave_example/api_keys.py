"""An auth method: each role has one generated key, and only its hash is stored."""

from hashlib import sha256
from hmac import compare_digest
from typing import Annotated, Any

from msgspec import Meta, Struct, structs

from conclave.sdk import (
    Context,
    InvalidCredentials,
    IssuedToken,
    Login,
    NotFound,
    Response,
    TokenParameters,
    confidential,
    operation,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import check_origin, check_same_policies
from conclave.sdk.auth.named_roles import RoleMethod, role_at_renewal, role_path
from conclave.sdk.crypto import new_base62


class Role(Struct, frozen=True, array_like=True):
    """A stored role. New fields go last, with defaults."""

    parameters: TokenParameters = TokenParameters()
    key_hash: bytes = b""


class LoginFields(Struct):
    """The fields of a login."""

    role: Annotated[str, Meta(description="The name of the role.", pattern=r"^[^/]+$", max_length=256)]
    key: Annotated[str, Meta(description="Its key.", max_length=256), confidential()]


class ApiKeys(RoleMethod):
    """Logins with a key for each role."""

    type = "api-key"
    role_type = Role

    @staticmethod
    def role_fields(role: Role) -> dict[str, Any]:
        """Return the fields of a role for a read."""
        return token_fields.describe(role.parameters)

    @operation("role/{name}", update=token_fields.TokenFields)
    def write_role(self, ctx: Context, name: str, body: token_fields.TokenFields) -> Response:
        """Create or change a role."""
        role = ctx.storage.get(role_path(name), Role) or Role()
        ctx.storage.put(role_path(name), structs.replace(role, parameters=token_fields.merged(role.parameters, body)))
        return Response()

    @operation("role/{name}/rotate", update=True)
    def rotate(self, ctx: Context, name: str) -> Response:
        """Generate the key of a role. The previous key stops working."""
        role = ctx.storage.get(role_path(name), Role)
        if role is None:
            raise NotFound(f"there is no role {name!r}")
        key = new_base62(ctx.random, 43)
        ctx.storage.put(role_path(name), structs.replace(role, key_hash=_hashed(key)))
        return Response({"key": key})

    @operation("login", update=LoginFields, authenticated=False)
    def login(self, ctx: Context, body: LoginFields) -> Response:
        """Log in."""
        name = body.role.lower()
        role = ctx.storage.get(role_path(name), Role)
        if role is None or not compare_digest(role.key_hash, _hashed(body.key)):
            raise InvalidCredentials("invalid role or key")
        check_origin(ctx, role.parameters)
        return Response(login=Login(name, name, role.parameters, {"role": name}, role=name))

    def login_role(self, ctx: Context, path: str) -> str:
        """Return the role of a login, for quotas."""
        return str(ctx.request.parameters().get("role", "")).lower() if path == "login" else ""

    def renewal(self, ctx: Context, token: IssuedToken) -> TokenParameters:
        """Renew a token while its role exists and has the same policies."""
        role = role_at_renewal(ctx, token, Role)
        check_same_policies(token, role.parameters)
        return role.parameters


def _hashed(key: str) -> bytes:
    return sha256(key.encode()).digest()  # The key has 256 random bits, so a fast hash suffices.
