"""The policies of Okta's users and groups, at `users/` and `groups/`. A user can also get additional groups.

As in Vault, the case of a group's name is ignored, and that of a user's name is not. Names may have slashes, and are
listed whole.
"""

from collections.abc import Iterable
from typing import Annotated, Final
from urllib.parse import unquote

from msgspec import Meta, Struct

from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    NotFound,
    Page,
    Response,
    Storage,
    list_names,
    operation,
    or_not_found,
)
from conclave.sdk.auth.checks import policy_names

NAME_CHARACTERS_MAX: Final = 255
EXTRA_GROUPS_MAX: Final = 256


class Grant(Struct, frozen=True, array_like=True):
    """A stored user or group. New fields come last, with defaults."""

    policies: list[str] = []
    groups: list[str] = []


class WriteGroup(Struct):
    policies: Annotated[list[str], Meta(description="The policies of its members.")] = []


class WriteUser(Struct):
    """The fields of a user. A write replaces both."""

    policies: Annotated[list[str], Meta(description="The user's own policies.")] = []
    groups: Annotated[list[str], Meta(description="Groups in addition to those at Okta.")] = []


class MappingOperations(Engine):
    """The paths below `users/` and `groups/`."""

    @operation("groups/{name...}", update=WriteGroup)
    def write_group(self, ctx: Context, name: str, body: WriteGroup) -> Response:
        """Set the policies of a group."""
        ctx.storage.put(group_path(name), Grant(policy_names(body.policies)))
        return Response()

    @operation("groups/{name...}", read=True)
    def read_group(self, ctx: Context, name: str) -> Response:
        """Return the policies of a group."""
        return Response({"policies": _stored(ctx, group_path(name)).policies})

    @operation("groups/{name...}", delete=True)
    def delete_group(self, ctx: Context, name: str) -> Response:
        """Delete the policies of a group."""
        ctx.storage.delete(group_path(name))
        return Response()

    @operation("groups", list=Page)
    def list_groups(self, ctx: Context, body: Page) -> Response | Later:
        """List the groups with policies."""
        return list_names(ctx.storage, "group", Page(_escaped(body.after), body.limit), _listed)

    @operation("users/{name...}", update=WriteUser)
    def write_user(self, ctx: Context, name: str, body: WriteUser) -> Response:
        """Set the policies and additional groups of a user."""
        store_user(ctx.storage, name, body)
        return Response()

    @operation("users/{name...}", read=True)
    def read_user(self, ctx: Context, name: str) -> Response:
        """Return the policies and additional groups of a user."""
        user = _stored(ctx, _path("user", name))
        return Response({"groups": user.groups, "policies": user.policies})

    @operation("users/{name...}", delete=True)
    def delete_user(self, ctx: Context, name: str) -> Response:
        """Delete the policies and additional groups of a user, who can still log in."""
        ctx.storage.delete(_path("user", name))
        return Response()

    @operation("users", list=Page)
    def list_users(self, ctx: Context, body: Page) -> Response | Later:
        """List the users with policies or additional groups."""
        return list_names(ctx.storage, "user", Page(_escaped(body.after), body.limit), _listed)


def groups_and_policies(storage: Storage, username: str, okta_groups: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return all groups of a user, and the policies of the user and of these groups."""
    user = storage.get(_path("user", username), Grant) or Grant()
    groups = sorted({*user.groups, *okta_groups} - {""})
    grants = (storage.get(group_path(name), Grant) for name in groups if _is_storable(name.lower()))
    return groups, policy_names({*user.policies, *(policy for each in grants if each for policy in each.policies)})


def store_user(storage: Storage, name: str, sent: WriteUser) -> None:
    """Store a user, or raise `InvalidRequest`."""
    groups = [group for each in sent.groups if (group := each.strip())]
    if len(groups) > EXTRA_GROUPS_MAX or not all(map(_is_storable, groups)):
        raise InvalidRequest(f"a user has at most {EXTRA_GROUPS_MAX} groups, each of {NAME_CHARACTERS_MAX} characters")
    policy_names(sent.policies)  # They are checked, but stored in their order.
    storage.put(_path("user", name), Grant([policy for each in sent.policies if (policy := each.strip())], groups))


def group_path(name: str) -> str:
    """Return the storage path of a group, or raise `InvalidRequest`."""
    return _path("group", name.lower())


def _stored(ctx: Context, path: str) -> Grant:
    return or_not_found(ctx.storage.get(path, Grant))


def _listed(names: list[str]) -> Response:
    if not names:
        raise NotFound
    return Response({"keys": [unquote(name) for name in names]})


def _path(kind: str, name: str) -> str:
    if not _is_storable(name):
        raise InvalidRequest(f"a name has 1 to {NAME_CHARACTERS_MAX} printable characters")
    return f"{kind}/{_escaped(name)}"


def _escaped(name: str) -> str:
    return name.replace("%", "%25").replace("/", "%2F")


def _is_storable(name: str) -> bool:
    return 0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable()
