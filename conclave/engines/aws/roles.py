"""Roles: which type of credentials a client gets, and with which rights.

The type `iam_user` creates a user in IAM. The other three types give a *session*: temporary credentials from AWS's Security
Token Service (STS). Clients request credentials at `creds/NAME` or `sts/NAME`.

A *legacy* role is written with one of the deprecated fields `policy` and `arn`, and without a type. The value of that field,
a policy document or an ARN, determines the whole role (`legacy_role`).
"""

import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.sdk import (
    HIDDEN,
    MULTILINE,
    Collection,
    Context,
    Engine,
    InvalidRequest,
    Response,
    common,
    keeps_omitted,
    older_name_of,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.fields.marks import implied_by, null_means
from conclave.sdk.formats import Seconds, clean_value

IAM_USER: Final = "iam_user"
ASSUMED_ROLE: Final = "assumed_role"
FEDERATION_TOKEN: Final = "federation_token"  # noqa: S105  # the name of a type
SESSION_TOKEN: Final = "session_token"  # noqa: S105  # the name of a type
POLICY_CHARACTERS_MAX: Final = 65_536
"""With white space. AWS accepts 2,048 characters without it."""
ITEMS_MAX: Final = 50
"""Limit of a role's policies, groups and tags; none of AWS's quotas for them is higher."""
ROLE_ARNS_MAX: Final = 1_000
TEXT_CHARACTERS_MAX: Final = 2_048
"""AWS's limit for an ARN."""
_STS_TYPES: Final = (ASSUMED_ROLE, FEDERATION_TOKEN, SESSION_TOKEN)
_USER_PATH: Final = re.compile(r"/([!-\x7f]{0,510}/)?")
_IAM_ARN: Final = re.compile(r"arn:[^:]+:iam:[^:]*:[^:]*:(policy|role)/.+")
_USED_BY: Final = {
    "iam_tags": (IAM_USER,),
    "iam_groups": (IAM_USER, ASSUMED_ROLE, FEDERATION_TOKEN),
    "mfa_serial_number": (SESSION_TOKEN,),
}
"""The credential types on which each field has an effect. Vault accepts it for other types, too, so a write only warns."""


class Role(Struct, frozen=True, array_like=True):
    """A stored role, with the names of `WriteRole`. New fields go last, with defaults.

    Attributes:
        types: its credential type; two if it was written with the older field `policy`.
        is_legacy: whether it was written with `policy` or `arn`. Users then come only from `creds/`, sessions from `sts/`.
    """

    types: list[str] = []
    is_legacy: bool = False
    role_arns: list[str] | None = None
    policy_arns: list[str] | None = None
    policy_document: str = ""
    iam_groups: list[str] | None = None
    iam_tags: dict[str, str] | None = None
    session_tags: dict[str, str] | None = None
    external_id: str = ""
    default_sts_ttl: int = 0
    max_sts_ttl: int = 0
    user_path: str = ""
    permissions_boundary_arn: str = ""
    mfa_serial_number: str = ""


ROLES: Final = Collection("roles/{name}", "role", Role)


_SETTINGS: Final = Role.__struct_fields__[2:]
"""The fields after `types` and `is_legacy`; clients write and read them under the same names."""


def _legacy_values(field: str, given: Mapping[str, Any]) -> list[str]:
    """Return the value that a request's `policy` or `arn` gives a field, as a list of one; empty if it gives none.

    With `implied_by`, a policy's rule for the parameter `role_arns` also judges the ARN of a role that is sent as `arn`.
    """
    text = clean_value(str(given.get("policy") or given.get("arn") or ""))
    if not text:
        return []
    implied_field = f"{_kind_of(text)}_arns" if text.startswith("arn:") else "policy_document"
    return [text] if implied_field == field else []


@common("credential_type", "role_arns", "policy_arns", "policy_document", "iam_groups")
@keeps_omitted
class WriteRole(Struct):
    """The fields of a role; omitted ones stay unchanged."""

    credential_type: Annotated[
        str | None,
        Meta(description="Required for a new role. `iam_user`, `assumed_role`, `federation_token` or `session_token`."),
        one_of("iam_user", *_STS_TYPES),
    ] = None
    role_arns: Annotated[
        list[str] | None,
        Meta(description="For `assumed_role`: the IAM roles that clients may assume."),
        implied_by(partial(_legacy_values, "role_arns")),
    ] = None
    policy_arns: Annotated[
        list[str] | None,
        Meta(description="Managed policies. They are attached to a user, and restrict a session."),
        implied_by(partial(_legacy_values, "policy_arns")),
        null_means([]),
    ] = None
    policy_document: Annotated[
        str | None,
        Meta(description="An inline policy as JSON, applied like `policy_arns`."),
        MULTILINE,
        implied_by(partial(_legacy_values, "policy_document")),
    ] = None
    iam_groups: Annotated[
        list[str] | None, Meta(description="IAM groups. A user joins them, and a session gets their policies.")
    ] = None
    iam_tags: Annotated[dict[str, str] | None, Meta(description="For `iam_user`: the user's tags.")] = None
    session_tags: Annotated[dict[str, str] | None, Meta(description="For `assumed_role`: the session's tags.")] = None
    external_id: Annotated[
        str | None, Meta(description="For `assumed_role`: the external id that the IAM role's trust policy requires.")
    ] = None
    default_sts_ttl: Annotated[Seconds | None, Meta(description="Lifetime of a session; 0: one hour.")] = None
    max_sts_ttl: Annotated[
        Seconds | None, Meta(description="The longest lifetime that a client can ask for; 0: the mount's maximum.")
    ] = None
    user_path: Annotated[str | None, Meta(description="For `iam_user`: the user's path in IAM; empty: `/`.")] = None
    permissions_boundary_arn: Annotated[
        str | None, Meta(description="For `iam_user`: a managed policy that limits the user's rights.")
    ] = None
    mfa_serial_number: Annotated[
        str | None, Meta(description="For `session_token`: the MFA device whose code clients send as `mfa_code`.")
    ] = None
    policy: Annotated[
        str,
        Meta(description="Deprecated: use `policy_document`. A write with this field resets all other fields."),
        HIDDEN,
    ] = ""
    arn: Annotated[str, Meta(description="Deprecated: use `role_arns` or `policy_arns`."), older_name_of("policy")] = ""


class RoleOperations(Engine):
    """The operations below `roles/`."""

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        sent: dict[str, Any] = {each: value for each in _SETTINGS if (value := getattr(body, each)) is not None}
        if body.policy or body.arn:
            _check_legacy_fields(body, sent)
            role = legacy_role(body.policy or body.arn)
            ctx.warn("Detected use of legacy role or policy parameter. Please upgrade to use the new parameters.")
        else:
            if body.credential_type is not None:
                sent["types"] = [body.credential_type]
            if body.policy_document is not None:
                sent["policy_document"] = _compact(body.policy_document)
            role = replace(ROLES.get(ctx, name) or Role(), is_legacy=False, **sent)
        if faults := list(_faults(role)):
            raise InvalidRequest(f"error(s) validating supplied role data: {'; '.join(faults)}")
        _check_size(role)
        for field, types in _USED_BY.items():
            if getattr(role, field) and role.types[0] not in types:
                # `advise` keeps the status 204, and puts the text into a header. The other fields look like restrictions,
                # so they get a full warning.
                tell = ctx.advise if field == "iam_tags" else ctx.warn
                tell(f"{field} has no effect on the credential type {role.types[0]}")
        ctx.storage.put(ROLES.path(name), role)
        return Response()

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ROLES.get(ctx, name))
        return Response({"credential_type": ",".join(role.types)} | {each: getattr(role, each) for each in _SETTINGS})

    delete_role = ROLES.deleter("Delete a role. Its users stay until their leases expire or are revoked.")
    list_roles = ROLES.lister("List the roles.")


def credential_type(role: Role, *, is_sts: bool) -> str:
    """Return the type of a request's credentials; `is_sts` tells whether its path is `sts/`.

    Raises:
        InvalidRequest: a legacy role does not serve this path.
    """
    # Only a legacy role with a policy document has two types: the user's, and then the session's.
    kind = role.types[-1 if is_sts else 0]
    needs_sts_path = kind != IAM_USER
    if role.is_legacy and is_sts != needs_sts_path:
        raise InvalidRequest(
            f"attempted to retrieve {kind} credentials through the {'sts' if is_sts else 'creds'} path; "
            "this is not allowed for legacy roles"
        )
    return kind


def as_written(ctx: Context, name: str, shown: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a write that recovers a role; `shown` is the data of its read.

    A read does not show that a role is a legacy role, which permits less. So such a role is written with `policy` or `arn`.
    """
    role = or_not_found(ROLES.get(ctx, name))
    if not role.is_legacy:
        return shown
    arns = [*(role.role_arns or ()), *(role.policy_arns or ())]
    return {"arn": arns[0]} if arns else {"policy": role.policy_document}


def legacy_role(given: str) -> Role:
    """Return the role for the value of `policy` or `arn`.

    Raises:
        InvalidRequest: it is neither JSON, nor the ARN of a role or policy.
    """
    text = clean_value(given)
    if text and not text.startswith("arn:"):
        return Role([IAM_USER, FEDERATION_TOKEN], is_legacy=True, policy_document=_compact(text))
    if _kind_of(text) == "role":
        return Role([ASSUMED_ROLE], is_legacy=True, role_arns=[text])
    if _kind_of(text) == "policy":
        return Role([IAM_USER], is_legacy=True, policy_arns=[text])
    raise InvalidRequest("unable to parse supplied data: it is not the ARN of an IAM role or policy")


def tag_list(tags: dict[str, str] | None) -> list[dict[str, str]]:
    """Return tags in the form of AWS's calls."""
    return [{"Key": key, "Value": value} for key, value in (tags or {}).items()]


def _check_legacy_fields(body: WriteRole, sent: dict[str, Any]) -> None:
    if body.policy and body.arn:
        raise InvalidRequest("only one of policy or arn should be provided")
    if body.credential_type:
        raise InvalidRequest("cannot supply deprecated role or policy parameters with an explicit credential_type")
    for name, value in sent.items():
        if value:
            raise InvalidRequest(f"cannot supply deprecated role or policy parameters with {name}")


def _compact(document: str) -> str:
    if len(document) > POLICY_CHARACTERS_MAX:
        raise InvalidRequest(f"the policy document has more than {POLICY_CHARACTERS_MAX} characters")
    text = clean_value(document)
    try:
        return text and msgspec.json.format(text, indent=-1)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise InvalidRequest(f"cannot parse policy document: {error}") from None


def _kind_of(arn: str) -> str:
    """Return "policy" or "role" for the ARN of such an object in IAM; otherwise ""."""
    found = _IAM_ARN.fullmatch(arn) if len(arn) <= TEXT_CHARACTERS_MAX else None
    return found[1] if found else ""


def _faults(role: Role) -> Iterator[str]:
    """Yield what is wrong with a role, in Vault's words."""
    types = set(role.types)
    if not types:
        yield "did not supply credential_type"
    for unknown in types.difference((IAM_USER, *_STS_TYPES)):
        yield f"unrecognized credential type: {unknown[:64]}"
    for name in ("default_sts_ttl", "max_sts_ttl"):
        if getattr(role, name) and types.isdisjoint(_STS_TYPES):
            yield f"{name} parameter only valid for assumed_role, federation_token, and session_token credential types"
    if 0 < role.max_sts_ttl < role.default_sts_ttl:
        yield '"default_sts_ttl" value must be less than or equal to "max_sts_ttl" value'
    if role.user_path and IAM_USER not in types:
        yield "user_path parameter only valid for iam_user credential type"
    if role.user_path and not _USER_PATH.fullmatch(role.user_path):
        yield "user_path must start and end with a slash, and have at most 512 ASCII characters without spaces"
    if role.permissions_boundary_arn and _kind_of(role.permissions_boundary_arn) != "policy":
        yield "invalid permissions_boundary_arn parameter: it is not the ARN of an IAM policy"
    needed_types = {
        "role_arns": ASSUMED_ROLE,
        "session_tags": ASSUMED_ROLE,
        "external_id": ASSUMED_ROLE,
        "permissions_boundary_arn": IAM_USER,
    }
    for name, kind in needed_types.items():
        if getattr(role, name) and kind not in types:
            yield f"cannot supply {name} when credential_type isn't {kind}"
    if SESSION_TOKEN in types and (role.policy_arns or role.policy_document):
        yield "cannot supply a policy or role when using credential_type session_token"


def _check_size(role: Role) -> None:
    texts = {"external_id": [role.external_id], "mfa_serial_number": [role.mfa_serial_number]}
    for name in ("role_arns", "policy_arns", "iam_groups", "iam_tags", "session_tags"):
        items = getattr(role, name) or []
        limit = ROLE_ARNS_MAX if name == "role_arns" else ITEMS_MAX
        if len(items) > limit:
            raise InvalidRequest(f"{name} has more than {limit} entries")
        texts[name] = [*items, *items.values()] if isinstance(items, dict) else items
    for name, values in texts.items():
        if any(len(each) > TEXT_CHARACTERS_MAX for each in values):
            raise InvalidRequest(f"{name} has a value of more than {TEXT_CHARACTERS_MAX} characters")
