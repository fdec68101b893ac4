"""The policies of GitHub's teams and users, at `map/teams/` and `map/users/`.

A login gets the policies of its user and of all the user's teams. In this file, `kind` is "teams" or "users", and a *key* is
the name of a user or the *slug* of a team, which is the team's name in URLs. Case is ignored. The key `default` applies to
everybody.
"""

import re
from typing import Annotated, Final, override

from msgspec import Meta, Struct

from conclave.methods.github.api import Member
from conclave.sdk import (
    COMMA_SEPARATED,
    NOT_SECRET,
    POLICY_NAMES,
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Page,
    Response,
    Storage,
    hints,
    list_names,
    operation,
)
from conclave.sdk.auth.checks import policy_names
from conclave.sdk.auth.deletions import STILL_LOGS_IN, Deletion, delete_with_tokens

EVERYBODY: Final = "default"
_KEY: Final = re.compile(r"[-\w]{1,255}", re.ASCII)


class Mapped(Struct, frozen=True, array_like=True):
    """A stored team or user. New fields come last, with defaults."""

    key: str  # in the case in which it was written
    value: str  # the policies, separated by commas, as they were written


class WriteMapped(Struct):
    value: Annotated[
        str,
        Meta(description="The policies, separated by commas.", max_length=16384),
        NOT_SECRET,
        POLICY_NAMES,
        COMMA_SEPARATED,
    ] = ""


class MapOperations(Engine):
    """The paths below `map/`."""

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        if not path.startswith(("map/teams/", "map/users/")):
            return None
        _, kind, key = path.split("/", 2)
        return _mapped(ctx.storage, kind, key) is not None

    @operation("map/teams/{key}", update=WriteMapped)
    def write_team(self, ctx: Context, key: str, body: WriteMapped) -> Response:
        """Set the policies of a team, by its slug; `default` stands for all members."""
        store(ctx.storage, "teams", key, body.value)
        return Response()

    @operation("map/teams/{key}", read=True)
    def read_team(self, ctx: Context, key: str) -> Response:
        """Return the policies of a team."""
        return _read(ctx, "teams", key)

    @operation("map/teams/{key}", delete=True)
    def delete_team(self, ctx: Context, key: str) -> Response:
        """Delete the policies of a team."""
        ctx.storage.delete(_path("teams", key))
        return Response()

    @operation("map/teams", list=Page, read=Page)
    @hints(title="Teams")
    def list_teams(self, ctx: Context, body: Page) -> Response | Later:
        """List the teams with policies."""
        return list_names(ctx.storage, "teams", body)

    @operation("map/users/{key}", update=WriteMapped)
    def write_user(self, ctx: Context, key: str, body: WriteMapped) -> Response:
        """Set the policies of a user."""
        store(ctx.storage, "users", key, body.value)
        return Response()

    @operation("map/users/{key}", read=True)
    def read_user(self, ctx: Context, key: str) -> Response:
        """Return the policies of a user."""
        return _read(ctx, "users", key)

    @operation("map/users/{key}", delete=Deletion)
    def delete_user(self, ctx: MountContext, key: str, body: Deletion) -> Response:
        """Delete the policies of a user, and revoke their tokens. They can still log in."""
        # This revokes the tokens of the logins whose "username" is this user.
        delete_with_tokens(ctx, body, _path("users", key), key="username", name=key)
        ctx.advise(STILL_LOGS_IN)
        return Response()

    @operation("map/users", list=Page, read=Page)
    @hints(title="Users")
    def list_users(self, ctx: Context, body: Page) -> Response | Later:
        """List the users with policies of their own."""
        return list_names(ctx.storage, "users", body)


def mapped_policies(storage: Storage, member: Member) -> set[str]:
    """Return the policies of a member and of the member's teams."""
    keys = [("teams", team) for team in (EVERYBODY, *member.teams)] + [("users", EVERYBODY), ("users", member.name)]
    found = (_mapped(storage, kind, key) for kind, key in keys)
    return {policy for each in found if each is not None for policy in each.value.split(",")}


def store(storage: Storage, kind: str, key: str, value: str) -> None:
    """Store the policies of one of the "teams" or "users", or raise `InvalidRequest`."""
    policy_names(value.split(","))  # only for its checks: it rejects `root`, and too many policies
    storage.put(_path(kind, key), Mapped(key, value))


def _read(ctx: Context, kind: str, key: str) -> Response:
    mapped = _mapped(ctx.storage, kind, key)
    if mapped is None:  # Vault has no 404 here.
        return Response({})
    return Response({"key": mapped.key, "value": mapped.value})


def _mapped(storage: Storage, kind: str, key: str) -> Mapped | None:
    return storage.get(_path(kind, key), Mapped) if _KEY.fullmatch(key) else None


def _path(kind: str, key: str) -> str:
    if not _KEY.fullmatch(key):
        raise InvalidRequest("a name has 1 to 255 letters, digits, dashes and underscores; for a team, use its slug")
    return f"{kind}/{key.lower()}"
