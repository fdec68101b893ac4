"""The two inputs of a login with Azure: the claims of the client's access token, and the fields of its request. Pure.

`Identity` is what Azure has signed. `TokenLogin` is only what the client says about its machine. Its names become parts of
Azure's resource ids, which are paths, so `checked_login` must check them first.

A machine gets its token from a *managed identity*. A *system-assigned* identity belongs to one resource, such as a virtual
machine. A *user-assigned* identity is a resource of its own, which several machines can share.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct, structs

from conclave.providers.azure.resource_ids import check_id, is_guid, is_segment
from conclave.sdk import InvalidRequest
from conclave.sdk.formats import clean_value
from conclave.sdk.jwt import BadToken, Claims

USER_ASSIGNED: Final = "/providers/Microsoft.ManagedIdentity/userAssignedIdentities"
# The fields of a login that describe the machine.
_NAMES: Final = ("subscription_id", "resource_group_name", "vm_name", "vmss_name", "resource_id")


class Identity(Struct, frozen=True):
    """The claims of a verified token.

    Attributes:
        oid: the object id of its principal.
        appid: the client id of its application.
        xms_mirid: the resource with a system-assigned identity, or else the user-assigned identity.
        xms_az_rid: the resource that has requested the token of a user-assigned identity.
    """

    iss: Annotated[str, Meta(min_length=1)]
    oid: Annotated[str, Meta(min_length=1, max_length=128)]
    exp: Annotated[float, Meta(gt=0)]
    appid: str = ""
    groups: list[str] = []
    xms_mirid: str = ""
    xms_az_rid: str = ""

    @property
    def host(self) -> str:
        """The id of the resource that the token was issued to; empty if it names none."""
        if self.xms_az_rid:
            return self.xms_az_rid
        is_user_assigned = f"{USER_ASSIGNED.lower()}/" in self.xms_mirid.lower()
        return "" if is_user_assigned else self.xms_mirid


def identity_in(claims: Claims) -> Identity:
    """Return the identity in verified claims, or raise `BadToken`."""
    try:
        return msgspec.convert(claims, Identity)
    except msgspec.ValidationError as error:
        raise BadToken(f"invalid claims: {error}") from None


class TokenLogin(Struct):
    """The fields of a login."""

    role: Annotated[str, Meta(description="Required. The role.")] = ""
    jwt: Annotated[str, Meta(description="Required. An access token for the mount's `resource`.")] = ""
    subscription_id: Annotated[
        str,
        Meta(
            description="The machine's subscription; required if the role binds subscriptions, resource groups, "
            "locations or scale sets."
        ),
    ] = ""
    resource_group_name: Annotated[
        str, Meta(description="The machine's resource group; required whenever `subscription_id` is.")
    ] = ""
    vm_name: Annotated[str, Meta(description="The name of the virtual machine.")] = ""
    vmss_name: Annotated[str, Meta(description="The machine's scale set; takes precedence over `vm_name`.")] = ""
    resource_id: Annotated[
        str,
        Meta(description="Instead of `vm_name` or `vmss_name`: the id of another kind of Azure resource that logs in."),
    ] = ""

    @property
    def names(self) -> dict[str, str]:
        """What the client says about its machine."""
        return {name: getattr(self, name) for name in _NAMES if getattr(self, name)}

    @property
    def group_id(self) -> str:
        """The id of the resource group."""
        return f"/subscriptions/{self.subscription_id}/resourceGroups/{self.resource_group_name}"

    @property
    def machine_id(self) -> str:
        """The id of the virtual machine."""
        return f"{self.group_id}/providers/Microsoft.Compute/virtualMachines/{self.vm_name}"

    @property
    def scale_set_id(self) -> str:
        """The id of the scale set."""
        return f"{self.group_id}/providers/Microsoft.Compute/virtualMachineScaleSets/{self.vmss_name}"


def checked_login(body: TokenLogin) -> TokenLogin:
    """Return the fields of a login with clean values, which are safe in a path.

    Raises:
        InvalidRequest: one is missing or invalid.
    """
    sent = structs.replace(body, **{name: clean_value(getattr(body, name)) for name in (*_NAMES, "jwt")})
    for name in ("jwt", "role"):
        if not getattr(sent, name):
            raise InvalidRequest(f"{name} is required")
    for label, value, is_valid in (
        ("subscription id", sent.subscription_id, is_guid),
        ("resource group name", sent.resource_group_name, is_segment),
        ("vmss_name", sent.vmss_name, is_segment),
        ("vm name", sent.vm_name, is_segment),
    ):
        if value and not is_valid(value):
            raise InvalidRequest(f'invalid {label} "{value[:100]}"')
    if not sent.resource_id:
        return sent
    return structs.replace(sent, resource_id=check_id(sent.resource_id, "resource_id"))
