"""Roles of the azure method, and the checks of their bounds. Pure.

A *bound* is a field `bound_…` of a role: the values that it accepts at a login. An empty bound accepts all values. Two bounds
are about the token: its *principal*, which is the identity that it was issued for, and that principal's groups. The other
four are about the client's machine, whose names `machines.py` proves.
"""

from collections.abc import Iterable, Sequence
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.methods.azure.claims import Identity, TokenLogin
from conclave.sdk import InvalidRequest, PermissionDenied, TokenParameters, common, keeps_omitted, older_name_of
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import overwritten, shown_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.formats import clean_value

BOUND_VALUES_MAX: Final = 1024
VALUE_CHARACTERS_MAX: Final = 256
NO_PRINCIPALS: Final = "expected specific bound_group_ids or bound_service_principal_ids; both cannot be empty or '*'"
_ANY: Final = ["*"]


class Role(Struct, frozen=True, array_like=True):
    """A role as it is stored. New fields come last, with defaults."""

    bound_service_principal_ids: list[str] = []
    bound_group_ids: list[str] = []
    bound_subscription_ids: list[str] = []
    bound_resource_groups: list[str] = []
    bound_locations: list[str] = []
    bound_scale_sets: list[str] = []
    parameters: TokenParameters = TokenParameters()
    shows_num_uses: bool = False  # `token_num_uses` was last written as `num_uses`, so a read shows both names

    @property
    def names_principals(self) -> bool:
        """Whether the bounds on principals and groups pass Vault's check at a login: not both empty, and not both `*`.

        A `*` in one of them beside an empty other one passes, although it restricts nothing.
        """
        both_are_empty = not self.bound_service_principal_ids and not self.bound_group_ids
        both_are_any = self.bound_service_principal_ids == _ANY and self.bound_group_ids == _ANY
        return not (both_are_empty or both_are_any)

    @property
    def binds_machine(self) -> bool:
        """Whether a login must prove its machine."""
        return any(
            (self.bound_subscription_ids, self.bound_resource_groups, self.bound_locations, self.bound_scale_sets)
        )

    def check_identity(self, identity: Identity) -> None:
        """Raise `PermissionDenied` unless the role accepts the principal and one of its groups."""
        if not self.names_principals:
            raise PermissionDenied(NO_PRINCIPALS)
        if self.bound_service_principal_ids != _ANY:
            _check(
                self.bound_service_principal_ids, [identity.oid], f"service principal not authorized: {identity.oid}"
            )
        if self.bound_group_ids != _ANY:
            _check(self.bound_group_ids, identity.groups, "groups not authorized")

    def check_names(self, sent: TokenLogin) -> None:
        """Reject a login whose machine the role would not accept. The names must still be proved."""
        if not (sent.subscription_id and sent.resource_group_name):
            raise InvalidRequest("subscription_id and resource_group_name are required")
        _check(self.bound_subscription_ids, [sent.subscription_id], "subscription not authorized")
        _check(self.bound_resource_groups, [sent.resource_group_name], "resource group not authorized")
        if self.bound_scale_sets and not sent.vmss_name:
            raise PermissionDenied("scale set requires the vmss_name field to be set")
        _check(self.bound_scale_sets, [sent.vmss_name], "scale set not authorized")

    def check_location(self, location: str) -> None:
        """Raise `PermissionDenied` unless the role accepts a location. Some services write "West US" for "westus"."""
        bound = [each.replace(" ", "") for each in self.bound_locations]
        _check(bound, [location.replace(" ", "")], "location not authorized")


BOUNDS: Final = tuple(name for name in Role.__struct_fields__ if name.startswith("bound_"))


def _check(bound: Sequence[str], values: Iterable[str], message: str) -> None:
    """Raise `PermissionDenied` unless one of the values is bound, in any case of letters. An empty bound accepts all."""
    if not bound:
        return
    accepted = {each.lower() for each in bound}
    if not any(each.lower() in accepted for each in values if each):
        raise PermissionDenied(message)


@common("bound_service_principal_ids", "bound_group_ids", "bound_resource_groups", "token_policies", "token_ttl")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role. Fields that are left out keep their values."""

    bound_service_principal_ids: Annotated[
        list[str] | None, Meta(description="Object ids of the accepted principals; `*` for any.")
    ] = None
    bound_group_ids: Annotated[
        list[str] | None, Meta(description="Object ids of groups, one of which the token must name; `*` for any.")
    ] = None
    bound_subscription_ids: Annotated[list[str] | None, Meta(description="Accepted subscriptions.")] = None
    bound_resource_groups: Annotated[list[str] | None, Meta(description="Accepted resource groups.")] = None
    bound_locations: Annotated[list[str] | None, Meta(description="Accepted locations, such as westeurope.")] = None
    bound_scale_sets: Annotated[list[str] | None, Meta(description="Accepted names of scale sets.")] = None
    num_uses: Annotated[int | None, older_name_of("token_num_uses")] = None


def changed(before: Role, sent: WriteRole) -> Role:
    """Return a role with the written fields.

    Raises:
        InvalidRequest: a field is invalid.
    """
    if sent.num_uses is not None:
        shows_num_uses = True
    elif sent.token_num_uses is not None:
        shows_num_uses = False
    else:
        shows_num_uses = before.shows_num_uses
    if sent.token_num_uses is None:  # If a write has both names, the newer one counts.
        sent = structs.replace(sent, token_num_uses=sent.num_uses)
    role = overwritten(before, sent)
    bounds = {name: _clean(getattr(role, name), name) for name in BOUNDS}
    if not any(bounds.values()):
        raise InvalidRequest("must have at least one bound constraint when creating/updating a role")
    parameters = token_fields.merged(before.parameters, sent)
    return structs.replace(role, parameters=parameters, shows_num_uses=shows_num_uses, **bounds)


def _clean(values: list[str], field: str) -> list[str]:
    if len(values) > BOUND_VALUES_MAX or any(len(each) > VALUE_CHARACTERS_MAX for each in values):
        raise InvalidRequest(f"{field} has at most {BOUND_VALUES_MAX} values of {VALUE_CHARACTERS_MAX} characters")
    return [clean_value(each) for each in values]


def described(role: Role) -> dict[str, Any]:
    """Return the fields of a role for a response."""
    fields = shown_fields(role, "shows_num_uses")  # all fields except this one
    if role.shows_num_uses and role.parameters.num_uses:
        fields["num_uses"] = role.parameters.num_uses
    return fields
