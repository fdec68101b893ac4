"""Deleting a user or a role revokes its tokens, unless the request asks to keep them.

An auth method declares `Deletion` as the fields of such a route, and its handler calls `delete_with_tokens`.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.sdk.engine import MountContext

KEEP_TOKENS: Final = Meta(
    description="Keep its tokens and their leases, and an entity without grants, to create it again."
)
# A warning for auth methods whose users are kept by an external provider: deleting a record here does not delete the user.
STILL_LOGS_IN: Final = "The provider may still let the user log in. `conclave access revoke NAME` prevents that."
# The warning that `MountContext.revoke_logins` adds to the response.
TOKENS_REVOKED: Final = (
    "Its earlier tokens are revoked, with their children and leases; `keep_tokens=true` would have kept them. "
    "Orphan tokens that it has created with sudo stay valid. The leases of its batch tokens last until they expire."
)


class Deletion(Struct):
    """The fields of a request that deletes a user or a role."""

    keep_tokens: Annotated[bool, KEEP_TOKENS] = False


def delete_with_tokens(
    ctx: MountContext, body: Deletion, path: str, key: str, name: str, *, is_case_sensitive: bool = False
) -> bool:
    """Delete the record of a user or a role, revoke its tokens unless `body` keeps them, and tell whether it existed.

    Args:
        path: of the record, in the mount's storage.
        key: the key of `Login.metadata` at which the tokens have the name, such as "username".
        name: of the user or role. Tokens with this `Login.role` are revoked, too; see `MountContext.revoke_logins`.
        is_case_sensitive: whether "Web" and "web" can be two users or roles.
    """
    existed = ctx.storage.delete(path)
    if existed and not body.keep_tokens:
        ctx.revoke_logins(key, name, is_case_sensitive=is_case_sensitive)
    return existed
