"""The policies of Okta's users and groups, at `users/` and `groups/`. A user can also get additional groups.

As in Vault, the case of a group's name is ignored, and that of a user's name is not. Names may have slashes. Those are
escaped in storage, so a listing shows whole names instead of folders.

The record of a user or a group is a `Grant`. The base class `Mappings` has the routes that read, write and delete a group.
"""

from collections.abc import Iterable, Iterator
from typing import Annotated, Final, override
from urllib.parse import unquote

from msgspec import Meta, Struct

from conclave.sdk import (
    POLICY_NAMES,
    Collection,
    Context,
    InvalidRequest,
    Later,
    MountContext,
    Page,
    Response,
    Storage,
    list_keys,
    list_names,
    names_in,
    normalized,
    operation,
    refers_to,
)
from conclave.sdk.auth.checks import policy_names
from conclave.sdk.auth.deletions import STILL_LOGS_IN, Deletion, delete_with_tokens
from conclave.sdk.auth.mappings import EXTRA_GROUPS_MAX, Grant, Mappings

NAME_CHARACTERS_MAX: Final = 255


def _stored_name(name: str) -> str:
    if not _is_storable(name):
        raise InvalidRequest(f"a name has 1 to {NAME_CHARACTERS_MAX} printable characters")
    return _escaped(name)


USERS: Final = Collection("users/{name...}", "user", Grant, _stored_name)
GROUPS: Final = Collection("groups/{name...}", "group", Grant, lambda name: _stored_name(name.lower()))


class WriteUser(Struct):
    """The fields of a user. A write replaces both."""

    policies: Annotated[list[str], Meta(description="The user's own policies."), POLICY_NAMES] = []
    groups: Annotated[
        list[str],
        Meta(description="Groups in addition to those at Okta."),
        refers_to("groups", is_checked=False),
        normalized(str.lower),
    ] = []


class MappingOperations(Mappings):
    """The paths below `users/` and `groups/`."""

    @override
    def group_path(self, ctx: Context, name: str) -> str:
        return GROUPS.path(name)

    @operation("groups", list=Page)
    def list_groups(self, ctx: Context, body: Page) -> Response | Later:
        """List the groups with policies."""
        return list_names(ctx.storage, GROUPS.directory, Page(_escaped(body.after), body.limit), _listed)

    @operation("users/{name...}", update=WriteUser)
    def write_user(self, ctx: Context, name: str, body: WriteUser) -> Response:
        """Replace the policies and additional groups of a user."""
        store_user(ctx.storage, name, body)
        return Response()

    read_user = USERS.reader(
        "Return the policies and additional groups of a user.",
        lambda user: {"groups": user.groups, "policies": user.policies},
    )

    @operation("users/{name...}", delete=Deletion)
    def delete_user(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete the policies and additional groups of a user, and revoke their tokens. They can still log in."""
        delete_with_tokens(ctx, body, USERS.path(name), "username", name)
        ctx.advise(STILL_LOGS_IN)
        return Response()

    @operation("users", list=Page)
    def list_users(self, ctx: Context, body: Page) -> Response | Later:
        """List the users with policies or additional groups."""
        return list_names(ctx.storage, USERS.directory, Page(_escaped(body.after), body.limit), _listed)


def groups_and_policies(
    storage: Storage, username: str, okta_groups: Iterable[str], login: str = ""
) -> tuple[list[str], list[str]]:
    """Return all groups of a user, and the policies of the user and of these groups.

    `users/` may also have entries for other names of the user: Okta's own name (`login`), and both names in lower case.
    The groups of those entries give no policies here. But they are returned, because all names of a user share one entity,
    which must stay in these groups whichever name the user types.
    """
    user = storage.get(USERS.path(username), Grant) or Grant()
    groups = {*user.groups, *okta_groups}
    policies = policy_names({*user.policies, *_policies_of_groups(storage, groups)})
    other_names = {username.lower(), login, login.lower()} - {username}
    for name in filter(_is_storable, other_names):
        if other := storage.get(USERS.path(name), Grant):
            groups.update(other.groups)
    groups.discard("")
    return sorted(groups), policies


def _policies_of_groups(storage: Storage, groups: Iterable[str]) -> Iterator[str]:
    for name in groups:
        if not _is_storable(name.lower()):
            continue
        if group := storage.get(GROUPS.path(name), Grant):
            yield from group.policies


async def of_other_names(storage: Storage, username: str, login: str) -> tuple[list[str], list[str]]:
    """Return the groups and policies in `users/` of the other names that Okta may accept for a user, in any case.

    They grant nothing, but can restrict the login. `username` is the typed name, and `login` is Okta's own name for the user.
    """
    short_login = login.partition("@")[0]
    wanted = {_escaped(each).lower() for each in (username, login, short_login)}
    names = [unquote(each) async for each in names_in(storage, USERS.directory) if each.lower() in wanted]
    all_groups: set[str] = set()
    all_policies: set[str] = set()
    for name in names:
        if name != username:
            groups, policies = groups_and_policies(storage, name, okta_groups=())
            all_groups.update(groups)
            all_policies.update(policies)
    return sorted(all_groups), sorted(all_policies)


def store_user(storage: Storage, name: str, sent: WriteUser) -> None:
    """Store a user, or raise `InvalidRequest`."""
    groups = _stripped(sent.groups)
    if len(groups) > EXTRA_GROUPS_MAX or not all(map(_is_storable, groups)):
        raise InvalidRequest(f"a user has at most {EXTRA_GROUPS_MAX} groups, each of {NAME_CHARACTERS_MAX} characters")
    policy_names(sent.policies)  # This only checks the names. They are stored in the order in which they were sent.
    storage.put(USERS.path(name), Grant(_stripped(sent.policies), groups))


def _stripped(names: Iterable[str]) -> list[str]:
    """Return names without the white space around them, and without empty ones."""
    stripped = (name.strip() for name in names)
    return [name for name in stripped if name]


def _listed(names: list[str]) -> Response:
    return list_keys(map(unquote, names), Page())


def _escaped(name: str) -> str:
    return name.replace("%", "%25").replace("/", "%2F")


def _is_storable(name: str) -> bool:
    return 0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable()
