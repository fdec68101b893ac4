"""Roles of the gcp method, and their validation. Pure.

A role of type `iam` admits service accounts of Google Cloud, and one of type `gce` admits instances of Compute Engine. Its
*bounds*, the fields `bound_*`, restrict who may log in (`bounds.py`). A *stranger* is an instance in somebody else's project.
"""

import re
from collections.abc import Iterable
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.sdk import InvalidRequest, TokenParameters, common, keeps_omitted, older_name_of, one_of, read_as_map
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.formats import Seconds, clean_value

IAM: Final = "iam"
GCE: Final = "gce"
ANY_ACCOUNT: Final = "*"
JWT_SECONDS_MAX: Final = 3600
BOUNDS_MAX: Final = 1024
GROUPS_MAX: Final = 16
"""Each instance group costs a login up to two calls."""
BOUND_CHARACTERS_MAX: Final = 512
OLDER_NAMES: Final = {
    "service_accounts": "bound_service_accounts",
    "project_id": "bound_projects",
    "bound_zone": "bound_zones",
    "bound_region": "bound_regions",
    "bound_instance_group": "bound_instance_groups",
}
"""The current name for each older name of a field. The values are also exactly the list fields of `Role`, so `changed` and
`described` use them to go through those."""
_ONLY_FOR: Final = {
    IAM: ("max_jwt_exp", "allow_gce_inference"),
    GCE: ("bound_zones", "bound_regions", "bound_instance_groups", "bound_labels", "allow_strangers"),
}
_LABEL: Final = re.compile(r"(?P<key>[a-z][\w-]{0,62}):(?P<value>[\w-]{0,63})")
_GROUP: Final = re.compile(r"[a-z][a-z0-9-]{0,62}")


class Role(Struct, frozen=True, array_like=True):
    """A role as it is stored. New fields go last, with defaults."""

    role_id: str
    type: str
    bound_service_accounts: list[str] = []
    bound_projects: list[str] = []
    add_group_aliases: bool = False
    max_jwt_exp: int = 900
    allow_gce_inference: bool = True
    bound_zones: list[str] = []
    bound_regions: list[str] = []
    bound_instance_groups: list[str] = []
    labels: dict[str, str] = {}
    parameters: TokenParameters = TokenParameters()

    @property
    def admits_strangers(self) -> bool:
        """Whether it admits instances of any project.

        Only projects and named service accounts keep strangers out. Anybody can create an instance in the same zone, with the
        same labels, and in a group of the same name.
        """
        names_accounts = self.bound_service_accounts not in ([], [ANY_ACCOUNT])
        return self.type == GCE and not self.bound_projects and not names_accounts


def _label_texts(labels: dict[str, str]) -> list[str]:
    return [f"{key}:{value}" for key, value in labels.items()]


@common("type", "bound_service_accounts", "bound_projects", "token_policies", "token_ttl")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role. Fields that are left out keep their values."""

    type: Annotated[
        str | None,
        Meta(description="Required for a new role. `iam` for service accounts, or `gce` for instances."),
        one_of("iam", "gce"),
    ] = None
    bound_service_accounts: Annotated[
        list[str] | None, Meta(description="Emails or ids of accepted service accounts, or `*`. Required for iam.")
    ] = None
    bound_projects: Annotated[
        list[str] | None,
        Meta(description="Accepted projects; any if not set. gce needs these, or named service accounts."),
    ] = None
    add_group_aliases: Annotated[
        bool | None,
        Meta(description="Whether the project, its folders and its organization become group aliases of a login."),
    ] = None
    max_jwt_exp: Annotated[
        Seconds | None, Meta(description="iam: how soon a token must expire; `15m` by default, at most an hour.")
    ] = None
    allow_gce_inference: Annotated[
        bool | None,
        Meta(
            description="iam: whether an instance may log in as its service account, with its identity token; `true` "
            "by default."
        ),
    ] = None
    bound_zones: Annotated[list[str] | None, Meta(description="gce: accepted zones.")] = None
    bound_regions: Annotated[list[str] | None, Meta(description="gce: accepted regions, if no zones are set.")] = None
    bound_instance_groups: Annotated[
        list[str] | None, Meta(description="gce: the instance must be in one of these groups; needs zones or regions.")
    ] = None
    bound_labels: Annotated[
        list[str] | None,
        Meta(description="gce: the instance must have all of these labels, each as `key:value`."),
        read_as_map(_label_texts),
    ] = None
    # It is not stored. The handler in `method.py` checks it against `Role.admits_strangers`.
    allow_strangers: Annotated[
        bool | None,
        Meta(description="gce: permits a write that leaves the role without projects and named service accounts."),
    ] = None
    service_accounts: Annotated[list[str] | None, older_name_of("bound_service_accounts")] = None
    project_id: Annotated[list[str] | None, older_name_of("bound_projects")] = None
    bound_zone: Annotated[list[str] | None, older_name_of("bound_zones")] = None
    bound_region: Annotated[list[str] | None, older_name_of("bound_regions")] = None
    bound_instance_group: Annotated[list[str] | None, older_name_of("bound_instance_groups")] = None


class EditAccounts(Struct):
    add: Annotated[list[str], Meta(description="Emails or ids of service accounts to add.")] = []
    remove: Annotated[list[str], Meta(description="Emails or ids to remove.")] = []


class EditLabels(Struct):
    add: Annotated[list[str], Meta(description="Labels to add, each as `key:value`.")] = []
    remove: Annotated[list[str], Meta(description="Keys of labels to remove.")] = []


def changed(before: Role, sent: WriteRole) -> Role:
    """Return a role with the written fields, or raise `InvalidRequest`.

    Args:
        before: the stored role. For a new role, it has only its id and the type from the request, which may be invalid.
    """
    for older, name in OLDER_NAMES.items():
        if values := getattr(sent, older):
            if getattr(sent, name):
                raise InvalidRequest(f'cannot specify both "{older}" and "{name}"')
            sent = structs.replace(sent, **{name: values})
    if sent.type not in (None, before.type):
        raise InvalidRequest("role type cannot be changed for an existing role")
    if not before.type:
        raise InvalidRequest("role type cannot be empty")
    if before.type not in _ONLY_FOR:
        raise InvalidRequest(f"role type '{before.type[:64]}' is invalid")
    other_type = GCE if before.type == IAM else IAM
    foreign = [name for name in _ONLY_FOR[other_type] if getattr(sent, name)]
    if foreign:
        raise InvalidRequest(f"invalid args found for role of type {before.type}: {','.join(foreign)}")
    role = overwritten(before, sent)
    lists = {name: _cleaned(getattr(role, name)) for name in OLDER_NAMES.values()}
    labels = before.labels if sent.bound_labels is None else _labels(sent.bound_labels)
    parameters = token_fields.merged(before.parameters, sent)
    return checked(structs.replace(role, labels=labels, parameters=parameters, **lists))


def with_accounts(role: Role, sent: EditAccounts) -> Role:
    """Return a role with more or fewer service accounts, or raise `InvalidRequest`."""
    _check_edit(role, sent, "service_accounts", IAM)
    accounts = {*role.bound_service_accounts, *_cleaned(sent.add)}.difference(_cleaned(sent.remove))
    return checked(structs.replace(role, bound_service_accounts=sorted(accounts)))


def with_labels(role: Role, sent: EditLabels) -> Role:
    """Return a role with more or fewer labels, or raise `InvalidRequest`."""
    _check_edit(role, sent, "labels", GCE)
    removed = set(_cleaned(sent.remove))
    labels = {key: value for key, value in (role.labels | _labels(sent.add)).items() if key not in removed}
    return checked(structs.replace(role, labels=labels))


def _check_edit(role: Role, sent: EditAccounts | EditLabels, attribute: str, role_type: str) -> None:
    if not sent.add and not sent.remove:
        raise InvalidRequest("must provide at least one value to add or remove")
    if role.type != role_type:
        raise InvalidRequest(
            f"role is type '{role.type}', cannot edit attribute '{attribute}' (expected role type: '{role_type}')"
        )


def _cleaned(values: Iterable[str]) -> list[str]:
    distinct = {clean_value(each) for each in values}
    names = sorted(name for name in distinct if name)
    if len(names) > BOUNDS_MAX or any(len(name) > BOUND_CHARACTERS_MAX for name in names):
        raise InvalidRequest(f"a list has at most {BOUNDS_MAX} entries of {BOUND_CHARACTERS_MAX} characters")
    return names


def _labels(texts: Iterable[str]) -> dict[str, str]:
    labels = {}
    for text in _cleaned(texts):
        parts = _LABEL.fullmatch(text)
        if parts is None or parts["key"] in labels:
            raise InvalidRequest(f'invalid labels given: "{text}"; write key:value, and each key once')
        labels[parts["key"]] = parts["value"]
    return labels


def checked(role: Role) -> Role:
    """Return a role if its fields fit together, or raise `InvalidRequest`."""
    accounts = role.bound_service_accounts
    groups = role.bound_instance_groups
    if role.type == IAM and not accounts:
        raise InvalidRequest("IAM role type must have at least one service account")
    if ANY_ACCOUNT in accounts and len(accounts) > 1:
        raise InvalidRequest("cannot provide IAM service account wildcard '*' with other service accounts")
    if role.max_jwt_exp > JWT_SECONDS_MAX:
        raise InvalidRequest("max_jwt_exp cannot be more than 60 minutes")
    if groups and not (role.bound_zones or role.bound_regions):
        raise InvalidRequest("region or zone information must be specified if an instance group is given")
    if len(groups) > GROUPS_MAX or not all(map(_GROUP.fullmatch, groups)):
        raise InvalidRequest(f"bound_instance_groups has at most {GROUPS_MAX} names, without their zone or address")
    if max(len(accounts), len(role.labels)) > BOUNDS_MAX:
        raise InvalidRequest(f"a role has at most {BOUNDS_MAX} service accounts and labels")
    return role


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response."""
    # The fields in `optional` are left out if they are empty.
    optional = {name: getattr(role, name) for name in OLDER_NAMES.values()} | {"bound_labels": role.labels}
    shown = {"role_id": role.role_id, "type": role.type, "add_group_aliases": role.add_group_aliases}
    if role.type == IAM:
        optional["max_jwt_exp"] = role.max_jwt_exp
        shown["allow_gce_inference"] = role.allow_gce_inference
    if role.admits_strangers:
        shown["allow_strangers"] = True
    return shown | {name: value for name, value in optional.items() if value} | token_fields.describe(role.parameters)
