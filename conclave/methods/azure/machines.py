"""The proof of what a client says about its machine.

A role can restrict logins to a subscription, a resource group, a scale set or a location. The client sends the *names* of its
machine (`sent`), and these must be proved by its token (`identity`) or by Azure's Resource Manager. `claims.py` describes
both inputs, and the kinds of identity. A token's *host* is the resource that it was issued to.

A *scale set* is a group of machines. In a *uniform* one, the id of a machine lies below that of the set. The machines of a
*flexible* one have the ids of ordinary virtual machines.

* If the token has a host, the client's names must give exactly that id. Otherwise, a machine could name another machine
  with the same user-assigned identity, and log in with that machine's location (CVE-2025-3879 of Vault).
* Resource Manager must confirm that the resource has the token's identity. It also gives the location.
* Membership in a flexible scale set comes from the machine's record, never from its name.
* A token without a host, such as that of a pod, proves a `resource_id` if that resource has the token's identity. Otherwise,
  it proves only the resource group that contains its user-assigned identity.

Source: Resource Manager, "Virtual Machines", "Virtual Machine Scale Sets", "User Assigned Identities", "Providers".
"""

from typing import Final

from msgspec import Struct, field

from conclave.methods.azure.claims import USER_ASSIGNED, Identity, TokenLogin
from conclave.providers.azure.resource_ids import check_id, is_below, is_same
from conclave.providers.azure.session import Session
from conclave.sdk import InvalidRequest, PermissionDenied

COMPUTE_VERSION: Final = "2024-07-01"
IDENTITY_VERSION: Final = "2023-01-31"
PROVIDERS_VERSION: Final = "2021-04-01"
_OTHER_IDENTITY: Final = "token object id does not match expected identities"


class Machine(Struct, frozen=True):
    """The proved fields of a login, and the location of the resource."""

    names: dict[str, str]
    location: str


class _Principal(Struct, rename="camel"):
    principal_id: str | None = None


class _Identities(_Principal, rename="camel"):
    user_assigned_identities: dict[str, _Principal] | None = None


class _Reference(Struct):
    id: str = ""


class _Properties(_Principal, rename="camel"):
    virtual_machine_scale_set: _Reference | None = None


class _Resource(Struct):
    id: str
    location: str = ""
    identity: _Identities | None = None
    properties: _Properties = field(default_factory=_Properties)


class _ResourceType(Struct, rename="camel"):
    resource_type: str
    api_versions: list[str] = []


class _Provider(Struct, rename="camel"):
    resource_types: list[_ResourceType]


class _ApiVersions(dict[str, str]):
    """The version of the API for each type of resource that has logged in."""

    async def aclose(self) -> None:
        """Do nothing. This cache is kept by `MountContext.resource`, which closes what it keeps."""


def names_in_token(sent: TokenLogin, identity: Identity) -> dict[str, str]:
    """Return the fields of a login that the token proves by itself."""
    # Without a host, the id of the user-assigned identity proves its own subscription and resource group.
    host = identity.host or identity.xms_mirid
    # The machine "web_3" of the uniform scale set "web" has an id that ends in "web/virtualMachines/3".
    instance = sent.vm_name.removeprefix(f"{sent.vmss_name}_")
    is_proved = {
        "subscription_id": is_below(host, f"/subscriptions/{sent.subscription_id}"),
        "resource_group_name": is_below(host, sent.group_id),
        "vm_name": is_same(host, sent.machine_id) or is_same(host, f"{sent.scale_set_id}/virtualMachines/{instance}"),
        "vmss_name": _is_in_uniform_set(sent, host),
        "resource_id": is_same(host, sent.resource_id),
    }
    return {name: value for name, value in sent.names.items() if is_proved[name]}


async def proved(azure: Session, sent: TokenLogin, identity: Identity) -> Machine:
    """Return the machine of a login, in the subscription and the resource group that the client names.

    Raises:
        PermissionDenied: the token is not that of this machine, or Resource Manager does not show the machine.
        Unavailable: Resource Manager cannot be reached.
    """
    try:
        proved_fields, resource = await _resource_of(azure, sent, identity)
    except InvalidRequest as error:
        raise PermissionDenied(*error.messages) from None
    proved_fields |= {"subscription_id", "resource_group_name"}
    names = {name: value for name, value in sent.names.items() if name in proved_fields}
    return Machine(names_in_token(sent, identity) | names, resource.location)


async def _resource_of(azure: Session, sent: TokenLogin, identity: Identity) -> tuple[set[str], _Resource]:
    """Return the fields that Resource Manager confirms besides subscription and resource group, and the resource."""
    if sent.vmss_name:
        return {"vmss_name"}, await _in_scale_set(azure, sent, identity)
    if sent.vm_name:
        _check_host(identity, sent.machine_id, f"vm_name {sent.vm_name}")
        return {"vm_name"}, await _with_identity(azure, sent.machine_id, identity)
    if sent.resource_id:
        resource = await _named_resource(azure, sent, identity)
        if resource is not None:
            return {"resource_id"}, resource
    return set(), await _identity_in_group(azure, sent, identity)


def _check_host(identity: Identity, resource_id: str, said: str) -> None:
    if not identity.host:
        raise PermissionDenied(f"the token has no claim xms_az_rid or xms_mirid that proves {said}")
    if not is_same(identity.host, resource_id):
        raise PermissionDenied(f"the token was issued to {identity.host}, which does not match {said} in {resource_id}")


def _is_in_uniform_set(sent: TokenLogin, host: str) -> bool:
    return is_same(host, sent.scale_set_id) or is_below(host, f"{sent.scale_set_id}/virtualMachines")


async def _in_scale_set(azure: Session, sent: TokenLogin, identity: Identity) -> _Resource:
    if _is_in_uniform_set(sent, identity.host):
        return await _with_identity(azure, sent.scale_set_id, identity)
    # Only a flexible scale set remains, so the host must be an ordinary virtual machine of the resource group.
    if not is_below(identity.host, f"{sent.group_id}/providers/Microsoft.Compute/virtualMachines"):
        # The host is not the scale set itself either, so this raises.
        _check_host(identity, sent.scale_set_id, f"vmss_name {sent.vmss_name}")
    machine = await _with_identity(azure, check_id(identity.host, "the token's resource"), identity)
    if not is_same((machine.properties.virtual_machine_scale_set or _Reference()).id, sent.scale_set_id):
        raise PermissionDenied(f"the token's virtual machine is not in the scale set {sent.vmss_name}")
    return machine


async def _with_identity(azure: Session, resource_id: str, identity: Identity) -> _Resource:
    """Read a machine or a scale set, and raise `PermissionDenied` unless it has the token's identity."""
    resource = await _read(azure, resource_id, COMPUTE_VERSION)
    if not _has_identity(resource, identity):
        raise PermissionDenied(_OTHER_IDENTITY)
    return resource


async def _named_resource(azure: Session, sent: TokenLogin, identity: Identity) -> _Resource | None:
    """Return the resource of `resource_id`; None if it lacks the identity of a token that names no resource."""
    if not is_below(sent.resource_id, f"{sent.group_id}/providers"):
        raise PermissionDenied("provided resource_id does not match subscription_id and resource_group_name")
    if identity.host:
        _check_host(identity, sent.resource_id, "resource_id")
    resource = await _read(azure, sent.resource_id, await _api_version(azure, sent))
    if _has_identity(resource, identity):
        return resource
    if identity.host:
        raise PermissionDenied(_OTHER_IDENTITY)
    return None


async def _identity_in_group(azure: Session, sent: TokenLogin, identity: Identity) -> _Resource:
    """Return the user-assigned identity of a token without a host, if the client's resource group contains it."""
    if identity.host:
        raise PermissionDenied("one of vm_name, vmss_name or resource_id must be provided")
    query = {"api-version": IDENTITY_VERSION}
    for each in await azure.resources.items(sent.group_id + USER_ASSIGNED, _Resource, query):
        if is_same(each.properties.principal_id or "", identity.oid):
            return each
    raise PermissionDenied(_OTHER_IDENTITY)


def _has_identity(resource: _Resource, identity: Identity) -> bool:
    identities = resource.identity or _Identities()
    user_assigned = identities.user_assigned_identities or {}
    principals = (identities, *user_assigned.values())  # The first is the system-assigned identity.
    if any(is_same(each.principal_id or "", identity.oid) for each in principals):
        return True
    # Flexible scale sets show only the resource ids of their identities, without principal ids.
    resource_ids = [name for name, each in user_assigned.items() if name and not each.principal_id]
    return any(is_same(each, identity.xms_mirid) for each in resource_ids)


async def _read(azure: Session, resource_id: str, version: str) -> _Resource:
    resource = await azure.resources.read(resource_id, _Resource, {"api-version": version})
    if resource is None or not is_same(resource.id, resource_id):
        raise PermissionDenied(f"Resource Manager does not know {resource_id}")
    return resource


async def _api_version(azure: Session, sent: TokenLogin) -> str:
    """Return the newest version of the API for `resource_id`; a preview only if there is no other."""
    # An id ends with NAMESPACE/TYPE/NAME, and with another TYPE/NAME for each level of nesting.
    _, _, ending = sent.resource_id.lower().rpartition("/providers/")
    namespace, *types_and_names = ending.split("/")
    types = types_and_names[::2]
    kind = "/".join(types)
    versions = azure.ctx.resource("api-versions", azure.account, lambda _: _ApiVersions())
    key = f"{namespace}/{kind}"
    if key not in versions:
        path = f"/subscriptions/{sent.subscription_id}/providers/{namespace}"
        provider = await azure.resources.read(path, _Provider, {"api-version": PROVIDERS_VERSION}) or _Provider([])
        offered: list[str] = []
        for each in provider.resource_types:
            if is_same(each.resource_type, kind):
                offered += each.api_versions
        if not offered:
            raise PermissionDenied(f"Resource Manager does not know the type {key}")
        versions[key] = max(offered, key=lambda version: ("preview" not in version, version))
    return versions[key]
