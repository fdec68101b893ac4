"""Roles of the aws method, and their validation. Pure.

A role lists the ARNs of the IAM users and roles that may log in. An ARN that ends in `*` is a *wildcard*; `directory.py`
matches those. An IAM user or role that is deleted and created again has the same ARN, but another *unique id*. So by
default, a role *resolves* its other ARNs to these ids when they are written, and compares a caller's id instead of the ARN.

Only Vault's auth type `iam` is supported. The fields of its type `ec2` are accepted if they are empty.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.methods.aws.principals import Caller, is_wildcard
from conclave.methods.aws.signed_requests import NO_EC2
from conclave.sdk import HIDDEN, InvalidRequest, TokenParameters, common, keeps_omitted
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.formats import clean_value

IAM: Final = "iam"
ARNS_MAX: Final = 256
ARN_CHARACTERS_MAX: Final = 2048
EC2_FIELDS: Final[dict[str, object]] = {
    "allow_instance_migration": False,
    "bound_account_id": [],
    "bound_ami_id": [],
    "bound_ec2_instance_id": None,
    "bound_iam_instance_profile_arn": [],
    "bound_iam_role_arn": [],
    "bound_region": [],
    "bound_subnet_id": [],
    "bound_vpc_id": [],
    "disallow_reauthentication": False,
    "inferred_aws_region": "",
    "inferred_entity_type": "",
    "role_tag": "",
}
"""The fields that need a look at an EC2 instance, with the values that Vault shows for a role without them."""
_ONLY_EMPTY = Meta(description="Must be empty: Conclave does not look at EC2 instances.")


class Role(Struct, frozen=True, array_like=True):
    """A role as it is stored. New fields come last, with defaults.

    Attributes:
        unique_ids: with `resolves_ids`, the ids that the ARNs without a wildcard had when they were written.
    """

    id: str
    arns: list[str] = []
    unique_ids: list[str] = []
    resolves_ids: bool = True
    parameters: TokenParameters = TokenParameters()

    @property
    def wildcards(self) -> list[str]:
        return [arn for arn in self.arns if is_wildcard(arn)]

    @property
    def unresolved_arns(self) -> list[str]:
        """The ARNs whose ids must be looked up before the role is stored."""
        if not self.resolves_ids or self.unique_ids:
            return []
        return [arn for arn in self.arns if not is_wildcard(arn)]

    def names(self, caller: Caller) -> bool:
        """Tell whether the role names a caller exactly, by ARN or by unique id. Wildcards are not tried."""
        if not self.resolves_ids:
            return caller.principal.canonical_arn in self.arns
        if caller.unique_id not in self.unique_ids:
            return False
        # The caller must also be in the account of one of the ARNs. `account_prefix` has the form "arn:aws:iam::ACCOUNT:",
        # while the ARN of a role's session has "sts" in place of "iam".
        iam_arns = (arn.replace(":sts::", ":iam::", 1) for arn in self.arns)
        return any(arn.startswith(caller.principal.account_prefix) for arn in iam_arns)


@common("bound_iam_principal_arn", "resolve_aws_unique_ids", "token_policies", "token_ttl")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role. Fields that are left out keep their values."""

    bound_iam_principal_arn: Annotated[
        list[str] | None,
        Meta(description="Required for a new role. ARNs of accepted IAM users and roles; each may end in `*`."),
    ] = None
    resolve_aws_unique_ids: Annotated[
        bool | None,
        Meta(
            description="Whether to reject a recreated IAM user or role; `true` by default. Cannot be turned off later."
        ),
    ] = None
    auth_type: Annotated[str | None, Meta(description="No other type is supported; `iam` by default."), HIDDEN] = None
    allow_instance_migration: Annotated[bool | None, _ONLY_EMPTY, HIDDEN] = None
    bound_account_id: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_ami_id: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_ec2_instance_id: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_iam_instance_profile_arn: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_iam_role_arn: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_region: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_subnet_id: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    bound_vpc_id: Annotated[list[str] | None, _ONLY_EMPTY, HIDDEN] = None
    disallow_reauthentication: Annotated[bool | None, _ONLY_EMPTY, HIDDEN] = None
    inferred_aws_region: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    inferred_entity_type: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    role_tag: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None


def changed(role: Role | None, sent: WriteRole, new_id: str) -> Role:
    """Return a role with the written fields; `role` is None for a new one. Written ARNs have no unique ids yet.

    Raises:
        InvalidRequest: a field is invalid.
    """
    _check_type(sent, is_new=role is None)
    if role and role.resolves_ids and sent.resolve_aws_unique_ids is False:
        raise InvalidRequest("changing resolve_aws_unique_ids from true to false is not allowed")
    after = role or Role(new_id)
    if sent.resolve_aws_unique_ids is not None:
        after = structs.replace(after, resolves_ids=sent.resolve_aws_unique_ids)
    if sent.bound_iam_principal_arn is not None:
        after = structs.replace(after, arns=_cleaned(sent.bound_iam_principal_arn), unique_ids=[])
    if not after.arns:
        raise InvalidRequest("at least one bound parameter should be specified on the role: bound_iam_principal_arn")
    return structs.replace(after, parameters=token_fields.merged(after.parameters, sent))


def _check_type(sent: WriteRole, *, is_new: bool) -> None:
    if sent.auth_type and sent.auth_type != IAM:
        if not is_new:
            raise InvalidRequest("changing auth_type on a role is not allowed")
        raise InvalidRequest(NO_EC2 if sent.auth_type == "ec2" else f"unrecognized auth_type: {sent.auth_type[:64]}")
    for name in EC2_FIELDS:
        if getattr(sent, name):
            raise InvalidRequest(
                f"specified {name}, but Conclave has no auth type ec2 and does not infer instances; "
                "use bound_iam_principal_arn"
            )


def _cleaned(arns: list[str]) -> list[str]:
    if len(arns) > ARNS_MAX or any(len(arn) > ARN_CHARACTERS_MAX for arn in arns):
        raise InvalidRequest(f"a role has at most {ARNS_MAX} ARNs of {ARN_CHARACTERS_MAX} characters")
    return list(filter(None, map(clean_value, arns)))


def warnings(role: Role) -> Iterator[str]:
    """Yield a sentence for each ARN that Vault accepts too, but that matches nobody."""
    for arn in role.arns:
        # A wildcard may also start with `*` (`principals.matches`), so neither of its ends is checked.
        literal_part = arn[1:-1] if is_wildcard(arn) else arn
        is_compared_as_text = not role.resolves_ids and not is_wildcard(arn)
        has_path = arn.count("/") > 1  # as in role/team/name
        if arn == "*" or "*" in literal_part:
            yield f'"{arn}" matches nobody: `*` is a wildcard only at the end of an ARN'
        elif is_compared_as_text and has_path:
            yield f'"{arn}" matches nobody: without resolve_aws_unique_ids, write the ARN without its path'


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response."""
    shown = {
        "auth_type": IAM,
        "bound_iam_principal_arn": role.arns,
        "bound_iam_principal_id": role.unique_ids,
        "resolve_aws_unique_ids": role.resolves_ids,
        "role_id": role.id,
    }
    return dict(sorted((EC2_FIELDS | shown | token_fields.describe(role.parameters)).items()))
