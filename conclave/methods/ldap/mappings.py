"""The policies of a directory's users and groups, at `users/` and `groups/`. A user can also get additional groups.

Each is stored as a `Grant`, at `user/<name>` or `group/<name>`. One account of the directory can have several names that log
in, such as its `uid` and its mail address (`names.py`). A login gets the policies of only one of these names.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, Final, override

from msgspec import Meta, Struct

from conclave.methods.ldap.names import folded
from conclave.methods.ldap.settings import Config
from conclave.sdk import (
    POLICY_NAMES,
    Context,
    InvalidRequest,
    Later,
    MountContext,
    Page,
    Response,
    Spelling,
    Storage,
    all_paths,
    cooperatively,
    list_names,
    normalized,
    operation,
    or_not_found,
    refers_to,
)
from conclave.sdk.auth.checks import policy_names
from conclave.sdk.auth.deletions import STILL_LOGS_IN, Deletion, delete_with_tokens
from conclave.sdk.auth.mappings import EXTRA_GROUPS_MAX, Grant, Mappings

NAME_CHARACTERS_MAX: Final = 256
SLASHES_MAX: Final = 8
_COMPARED_AT_ONCE: Final = 256


class WriteUser(Struct):
    """The fields of a user. A write replaces both."""

    policies: Annotated[list[str], Meta(description="The user's own policies."), POLICY_NAMES] = []
    # Forms offer the names in `groups/`, but accept others. Whether case matters depends on the mount. So a policy that
    # denies one spelling of a group denies all, but must allow each by itself.
    groups: Annotated[
        list[str],
        Meta(description="Groups in addition to those of the directory."),
        refers_to("groups", is_checked=False),
        normalized(str.lower, only_denies=True),
    ] = []


def _normalization(storage: Storage) -> Callable[[str], str]:
    # Policies must judge a path with the name that the handlers store, so this does the same as `Config.canonical`.
    config = storage.recall("config", Config) or Config()
    return str.strip if config.case_sensitive_names else _without_case


def _without_case(name: str) -> str:
    return name.strip().lower()


class MappingOperations(Mappings):
    """The paths below `users/` and `groups/`."""

    # The name in these paths is normalised before policies see it, with the function that `_normalization` returns.
    spellings = tuple(Spelling(f"{kind}/{{name...}}", chosen_by=_normalization) for kind in ("users", "groups"))

    @override
    def group_path(self, ctx: Context, name: str) -> str:
        return _path(ctx, "group", name)

    @operation("groups", list=Page)
    @operation("groups/{name...}", list=Page)
    def list_groups(self, ctx: Context, body: Page, name: str = "") -> Response | Later:
        """List the groups with policies."""
        return list_names(ctx.storage, _path(ctx, "group", name) if name else "group", body)

    @operation("users/{name...}", update=WriteUser)
    def write_user(self, ctx: Context, name: str, body: WriteUser) -> Response:
        """Replace the policies and additional groups of a user."""
        if len(body.groups) > EXTRA_GROUPS_MAX:
            raise InvalidRequest(f"a user has at most {EXTRA_GROUPS_MAX} additional groups")
        groups = sorted({_checked(ctx, group) for group in body.groups if group.strip()})
        ctx.storage.put(_path(ctx, "user", name), Grant(policy_names(body.policies), groups))
        return Response()

    @operation("users/{name...}", read=True)
    def read_user(self, ctx: Context, name: str) -> Response:
        """Return the policies and additional groups of a user."""
        user = or_not_found(ctx.storage.get(_path(ctx, "user", name), Grant))
        return Response({"groups": ",".join(user.groups), "policies": user.policies})

    @operation("users/{name...}", delete=Deletion)
    def delete_user(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete the policies and additional groups of a user, and revoke their tokens. They can still log in."""
        delete_with_tokens(ctx, body, _path(ctx, "user", name), key="username", name=_checked(ctx, name))
        ctx.advise(STILL_LOGS_IN)
        return Response()

    @operation("users", list=Page)
    @operation("users/{name...}", list=Page)
    def list_users(self, ctx: Context, body: Page, name: str = "") -> Response | Later:
        """List the users with policies or additional groups."""
        return list_names(ctx.storage, _path(ctx, "user", name) if name else "user", body)


def groups_and_policies(
    storage: Storage, config: Config, name: str, directory_groups: Sequence[str], other_names: Sequence[str] = ()
) -> tuple[list[str], set[str]]:
    """Return all groups of a user, and the policies of the user and of these groups.

    `other_names` are the other names of the same account. Their groups in `users/` are returned, too, because the account's
    entity must stay in those groups. But they add nothing to the returned policies.
    """

    def grant(kind: str, holder: str) -> Grant:
        holder = config.canonical(holder)
        if not _is_storable(holder):
            return Grant()
        return storage.get(f"{kind}/{holder}", Grant) or Grant()

    user = grant("user", name)
    groups = {*user.groups, *directory_groups}
    policies = set(user.policies)
    for group in groups:
        policies.update(grant("group", group).policies)
    for other_name in other_names:
        groups.update(grant("user", other_name).groups)
    return sorted(groups), policies


async def of_other_names(storage: Storage, config: Config, names: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the groups and policies in `users/` of an account's names, in any spelling that the directory accepts.

    They become `Login.possible_groups` and `possible_policies`, so that a user cannot avoid a restriction, such as a `deny`,
    by logging in with another name.
    """
    if config.case_sensitive_names:  # Each spelling can have its own record, so all stored names are compared.
        wanted = set(map(folded, names))
        stored = cooperatively(all_paths(storage, "user"), _COMPARED_AT_ONCE)
        names = [each async for each in stored if folded(each) in wanted]
    all_groups: set[str] = set()
    all_policies: set[str] = set()
    for name in names:
        groups, policies = groups_and_policies(storage, config, name, directory_groups=())
        all_groups.update(groups)
        all_policies.update(policies)
    return sorted(all_groups), sorted(all_policies)


def _path(ctx: Context, kind: str, name: str) -> str:
    return f"{kind}/{_checked(ctx, name)}"


def _checked(ctx: Context, name: str) -> str:
    config = ctx.storage.recall("config", Config) or Config()
    return checked_name(config.canonical(name))


def checked_name(name: str) -> str:
    """Return the name of a user or group, or raise `InvalidRequest` if no login could find it."""
    if name != name.strip():
        raise InvalidRequest("a name cannot begin or end with a space")
    if not _is_storable(name):
        raise InvalidRequest(
            f"a name has 1 to {NAME_CHARACTERS_MAX} characters, and at most {SLASHES_MAX} inner slashes"
        )
    return name


def _is_storable(name: str) -> bool:
    if len(name) > NAME_CHARACTERS_MAX or name.count("/") > SLASHES_MAX:
        return False
    return all(name.split("/"))  # No segment of a storage path may be empty.
