"""Roles of the azure engine, and the lookup of the Azure roles, groups and application that they name.

A `Role` is the engine's own record. An *Azure role* is a set of permissions in Azure, which a `Role` can assign. A write has
two parts: `changed` applies and checks the sent fields, and `resolved` then asks Azure for the ids and names.

Source: Resource Manager's REST API, "Role Definitions"; Microsoft Graph v1.0, "List groups".
"""

import asyncio
from collections.abc import Coroutine
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct, structs

from conclave.providers.azure.account import PASSWORD_SECONDS_MAX
from conclave.providers.azure.passwords import Registration
from conclave.providers.azure.resource_ids import Guid, check_guid, check_id, is_guid, is_same
from conclave.providers.azure.session import Session, literal
from conclave.sdk import Collection, Context, InvalidRequest, common, one_of
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.engine.recoverable import OWNS_ACCOUNT
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.formats import Seconds, clean_value

AUTHORIZATION: Final = "/providers/Microsoft.Authorization"
AUTHORIZATION_VERSION: Final = {"api-version": "2022-04-01"}
GRANTS_MAX: Final = 64
"""Limit of Azure roles, of groups, and of tags in a role."""
JSON_CHARACTERS_MAX: Final = 256 * 1024
TAG_CHARACTERS_MAX: Final = 256
AUDIENCES: Final = (
    "AzureADMyOrg",
    "AzureADMultipleOrgs",
    "AzureADandPersonalMicrosoftAccount",
    "PersonalMicrosoftAccount",
)


class AzureRole(Struct, frozen=True):
    """A role of Azure at a scope."""

    role_name: Annotated[str, Meta(max_length=512)] = ""
    role_id: str = ""
    scope: str = ""


class AzureGroup(Struct, frozen=True):
    """A group of Entra ID."""

    group_name: Annotated[str, Meta(max_length=256)] = ""
    object_id: str = ""


class Role(Struct, frozen=True, array_like=True):
    """A role as it is stored. New fields come last, with defaults."""

    azure_roles: list[AzureRole] = []
    azure_groups: list[AzureGroup] = []
    application_object_id: str = ""
    sign_in_audience: str = ""
    tags: list[str] = []
    ttl: int = 0
    max_ttl: int = 0
    explicit_max_ttl: int = 0
    permanently_delete: bool = False
    persist_app: bool = False
    application_id: str = ""  # the client id of `application_object_id`
    application: str = ""  # with `persist_app`: the name of the application's record

    @property
    def is_static(self) -> bool:
        """Whether it uses an application that the engine has not created."""
        return bool(self.application_object_id) and not self.persist_app

    @property
    def lease_max_ttl(self) -> int:
        """The maximum age of a lease; 0 for the mount's."""
        return min(filter(None, (self.max_ttl, self.explicit_max_ttl)), default=0)


ROLES: Final = Collection("roles/{name}", "roles", Role, str.lower)


@common("azure_roles", "azure_groups", "application_object_id", "ttl", "max_ttl")
class WriteRole(Struct):
    """The fields of a role. Fields that are left out keep their values, except `permanently_delete`."""

    azure_roles: Annotated[
        Any,
        Meta(description="Roles to assign, each with `scope`, and `role_name` or `role_id`. Also as JSON text."),
        sent_as("array", of="object"),
    ] = None
    azure_groups: Annotated[
        Any,
        Meta(description="Groups to join, each with `group_name` or `object_id`. Also as JSON text."),
        sent_as("array", of="object"),
    ] = None
    application_object_id: Annotated[
        str | None, Meta(description="An existing application; each lease adds a password to it.")
    ] = None
    sign_in_audience: Annotated[
        str | None,
        Meta(description="Who can sign in to new applications; only the mount's tenant by default."),
        one_of("", *AUDIENCES),
    ] = None
    tags: Annotated[list[str] | None, Meta(description="Tags of new applications.")] = None
    ttl: Annotated[Seconds | None, Meta(description="Lifetime of a lease; 0 for the mount's default.")] = None
    max_ttl: Annotated[
        Seconds | None, Meta(description="Maximum lifetime with renewals; 0 for the mount's maximum.")
    ] = None
    explicit_max_ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of the password in Azure, which no lease exceeds; 0 for ten years.")
    ] = None
    permanently_delete: Annotated[
        bool,
        Meta(
            description="Also remove deleted applications from Entra ID's recycle bin. "
            "A write without this field resets it."
        ),
    ] = False
    persist_app: Annotated[
        bool | None, Meta(description="Create one application for the role; each lease adds a password to it.")
    ] = None


class _DefinitionProperties(Struct, rename="camel"):
    role_name: str


class _Definition(Struct):
    id: str
    properties: _DefinitionProperties


class _Group(Struct, rename="camel"):
    id: Guid
    display_name: str


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response."""
    return {name: msgspec.to_builtins(getattr(role, name)) for name in sorted(WriteRole.__struct_fields__)}


def as_written(_ctx: Context, _name: str, shown: dict[str, Any]) -> dict[str, Any]:
    """Turn the response of a role's read into the fields of a write that recovers the role (`Recoverable.fields`).

    Raises:
        InvalidRequest: the role has an application of its own.
    """
    if shown["persist_app"]:
        raise InvalidRequest(f"a role with persist_app cannot be recovered, because {OWNS_ACCOUNT}")
    return shown


def changed(before: Role, sent: WriteRole) -> Role:
    """Return a role with the written fields; nothing is looked up yet.

    Raises:
        InvalidRequest: a field is invalid.
    """
    sent = structs.replace(
        sent,
        azure_roles=_parsed(sent.azure_roles, "roles", list[AzureRole]),
        azure_groups=_parsed(sent.azure_groups, "groups", list[AzureGroup]),
        tags=None if sent.tags is None else _checked_tags(sent.tags),
    )
    role = overwritten(before, sent)
    named = check_guid(role.application_object_id, "application_object_id")
    # With `persist_app`, the engine stores the id of the application that it has created in `application_object_id`, and
    # reads show it. If a write keeps that value or sends it back, it does not name an existing application.
    if before.application and is_same(named, before.application_object_id):
        named = ""
    if role.persist_app and named:
        raise InvalidRequest("persist_app creates an application, so application_object_id must be empty")
    if role.permanently_delete and named:
        raise InvalidRequest("permanently_delete must be false if application_object_id is provided")
    if not (named or role.azure_roles or role.azure_groups):
        raise InvalidRequest(
            "either Azure role definitions, group definitions, or an Application Object ID must be provided"
        )
    if role.sign_in_audience not in ("", *AUDIENCES):
        raise InvalidRequest(f"Invalid value for sign_in_audience field. Valid values are: {', '.join(AUDIENCES)}")
    _check_lifetimes(role)
    # The cleared fields are set again by `resolved`, or with `persist_app` by `applications.py`.
    return structs.replace(role, application_object_id=named, application_id="", application="")


def _parsed[T](value: Any, kind: str, as_type: type[list[T]]) -> list[T] | None:
    """Return a field that clients send as JSON text, or as the list itself."""
    if value is None:
        return None
    if isinstance(value, str) and len(value) > JSON_CHARACTERS_MAX:
        raise InvalidRequest(f"azure_{kind} has at most {JSON_CHARACTERS_MAX} characters")
    try:
        items = msgspec.json.decode(clean_value(value) or "[]") if isinstance(value, str) else value
        if isinstance(items, list):
            if len(items) > GRANTS_MAX:
                raise InvalidRequest(f"a role has at most {GRANTS_MAX} Azure {kind}")
            items = [_as_go_reads(each) if isinstance(each, dict) else each for each in items]
        return msgspec.convert([] if items in (None, {}) else items, as_type)
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidRequest(f"error parsing Azure {kind}: {error}") from None


def _as_go_reads(fields: dict[str, Any]) -> dict[str, Any]:
    # Vault parses this JSON with Go, which ignores the case of field names, and skips a null.
    return {name.lower(): value for name, value in fields.items() if value is not None}


def _checked_tags(sent: list[str]) -> list[str]:
    if len(sent) > GRANTS_MAX:
        raise InvalidRequest(f"a role has at most {GRANTS_MAX} tags")
    tags = sorted({clean_value(tag) for tag in sent} - {""})
    if any(len(tag) > TAG_CHARACTERS_MAX for tag in tags):
        raise InvalidRequest(f"individual tag size must be between 1 and {TAG_CHARACTERS_MAX} characters (inclusive)")
    if any(len(tag.split()) > 1 for tag in tags):
        raise InvalidRequest("whitespaces are not allowed in tags")
    return tags


def _check_lifetimes(role: Role) -> None:
    for shorter, longer in (("ttl", "max_ttl"), ("ttl", "explicit_max_ttl"), ("max_ttl", "explicit_max_ttl")):
        if 0 < getattr(role, longer) < getattr(role, shorter):
            raise InvalidRequest(f"{shorter} cannot be greater than {longer}")
    if role.explicit_max_ttl > PASSWORD_SECONDS_MAX:
        raise InvalidRequest("explicit_max_ttl is at most 100 years")


async def resolved(azure: Session, subscription: str, role: Role) -> Role:
    """Return a role with the ids and names of everything that it names.

    Raises:
        InvalidRequest: something does not exist, is ambiguous, or is named twice.
        Unavailable: Azure cannot be reached.
    """
    roles = await _all([_azure_role(azure, subscription, each) for each in role.azure_roles])
    groups = await _all([_azure_group(azure, each) for each in role.azure_groups])
    if twice := _repeated([f"'{each.role_id}', '{check_id(each.scope, 'scope')}'" for each in roles]):
        raise InvalidRequest(f"duplicate role_id and scope: {twice}")
    if twice := _repeated([each.object_id for each in groups]):
        raise InvalidRequest(f"duplicate object_id '{twice}'")
    role = structs.replace(role, azure_roles=roles, azure_groups=groups)
    if not role.is_static:
        return role
    application = await azure.graph.read(f"/applications/{role.application_object_id}", Registration)
    if application is None:
        raise InvalidRequest(f"no application found for application_object_id: '{role.application_object_id}'")
    return structs.replace(role, application_id=application.app_id)


async def _all[T](lookups: list[Coroutine[Any, Any, T]]) -> list[T]:
    """Run all lookups to their end. Raise the first error in their order, so that it does not depend on timing."""
    tasks = [asyncio.ensure_future(each) for each in lookups]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]


def _repeated(texts: list[str]) -> str:
    """Return the first text that repeats an earlier one; empty if none does."""
    for position, text in enumerate(texts):
        if any(is_same(text, earlier) for earlier in texts[:position]):
            return text
    return ""


async def _azure_role(azure: Session, subscription: str, named: AzureRole) -> AzureRole:
    check_id(named.scope, "the scope of each Azure role")
    definitions = f"/subscriptions/{subscription}{AUTHORIZATION}/roleDefinitions"
    if named.role_id:
        path = f"{definitions}/{named.role_id}" if is_guid(named.role_id) else check_id(named.role_id, "role_id")
        parent_path = path.lower().rpartition("/")[0]
        if not parent_path.endswith(f"{AUTHORIZATION}/roleDefinitions".lower()):
            raise InvalidRequest("role_id must be the id of a role definition")
        found = await azure.resources.read(path, _Definition, AUTHORIZATION_VERSION)
        if found is None:
            raise InvalidRequest(f"no role found for role_id: '{named.role_id}'")
    else:
        query = AUTHORIZATION_VERSION | {"$filter": f"roleName eq {literal(named.role_name)}"}
        matches = await azure.resources.items(definitions, _Definition, query)
        found = _only(matches, kind="role", name=named.role_name, other_key="ID")
    return AzureRole(found.properties.role_name, found.id, clean_value(named.scope))


async def _azure_group(azure: Session, named: AzureGroup) -> AzureGroup:
    if object_id := check_guid(named.object_id, "object_id"):
        found = await azure.graph.read(f"/groups/{object_id}", _Group)
        if found is None:
            raise InvalidRequest(f"no group found for object_id: '{object_id}'")
    else:
        matches = await azure.graph.items("/groups", _Group, {"$filter": f"displayName eq {literal(named.group_name)}"})
        found = _only(matches, kind="group", name=named.group_name, other_key="ObjectID")
    return AzureGroup(found.display_name, found.id)


def _only[T](matches: list[T], kind: str, name: str, other_key: str) -> T:
    if not matches:
        raise InvalidRequest(f"no {kind} found for {kind}_name: '{name}'")
    if len(matches) > 1:
        raise InvalidRequest(
            f"multiple matches found for {kind}_name: '{name}'. Specify {kind} by {other_key} instead."
        )
    return matches[0]
