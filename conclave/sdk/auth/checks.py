"""Checks and conversions that several auth methods share."""

from collections.abc import Iterable

from msgspec import Struct, structs

from conclave.sdk.auth import token_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.engine import Context, IssuedToken, Storage, TokenParameters
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from conclave.sdk.fields.cidrs import contains
from conclave.sdk.names import DEFAULT


def overwritten[S: Struct](stored: S, sent: Struct) -> S:
    """Return a record with the values of the request's fields of the same names; None keeps the stored value."""
    values = {name: getattr(sent, name, None) for name in stored.__struct_fields__}
    return structs.replace(stored, **{name: value for name, value in values.items() if value is not None})


def shown_fields(stored: Struct, *secret: str) -> dict[str, object]:
    """Return a record for a read: without its secret fields, and with its `parameters` as `token_…` fields."""
    fields = {name: value for name, value in structs.asdict(stored).items() if name not in secret}
    parameters = fields.pop("parameters")
    return dict(sorted((fields | token_fields.describe(parameters)).items()))


def policy_names(policies: Iterable[str]) -> list[str]:
    """Return the names of policies in lower case, sorted and without duplicates.

    Raises:
        InvalidRequest: there are too many, or one is `root`.
    """
    # The names are checked and normalised as if a request had written them to `token_policies` of an empty role.
    parameters = token_fields.merged(TokenParameters(), TokenFields(token_policies=list(policies)))
    return sorted(parameters.policies)


def with_policies(parameters: TokenParameters, policies: Iterable[str]) -> TokenParameters:
    """Return token parameters with additional policies; errors as for `policy_names`."""
    return structs.replace(parameters, policies=policy_names({*parameters.policies, *policies}))


def check_origin(ctx: Context, parameters: TokenParameters) -> None:
    """Reject a login from outside `token_bound_cidrs`."""
    if not contains(parameters.bound_cidrs, ctx.request.remote_address):
        raise PermissionDenied("permission denied")


def check_same_policies(token: IssuedToken, parameters: TokenParameters) -> None:
    """Reject a renewal if a new login would get other policies. The policy `default` makes no difference."""
    if {DEFAULT, *parameters.policies} != {DEFAULT, *token.policies}:
        raise InvalidRequest("policies have changed, not renewing")


def check_unchanged(storage: Storage, path: str, record: Struct) -> None:
    """Reject a login if a record that it relies on was changed while the login waited.

    `record` is what the login read from `path` before it began to wait, for example for an external system.
    """
    check_current(record, storage.recall(path, type(record)))


def check_current(used: object, current: object) -> None:
    """Reject a login if settings that it has used differ from the current ones."""
    if used != current:
        raise Unavailable("the role or the configuration has just been changed; try again")
