"""The checks of a role's bounds, which ask Google about the service account and the instance.

The *bounds* are a role's `bound_…` fields, which restrict who may log in. A `Proof` is what the client's signed token has
shown (`tokens.py`): a service account and, if Compute Engine (GCE) has issued the token, an instance.

A role of the type gce needs an instance, and its `bound_projects` apply to that instance. In a role of the type iam, they
apply to the service account. Such a role accepts an instance's token only with `allow_gce_inference`.

Source: IAM v1 `serviceAccounts.get`; Compute Engine v1 `instances.get` and `listInstances` of zonal and regional groups;
Resource Manager v1 `projects.getAncestry`.
"""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

from msgspec import Struct

from conclave.methods.gcp.roles import ANY_ACCOUNT, GCE, Role
from conclave.methods.gcp.tokens import Instance, Proof
from conclave.providers.google.api import Google, Rejected, ServiceAccount, result
from conclave.providers.google.credentials import account_name
from conclave.sdk import InvalidRequest, Unavailable

PAGES_MAX: Final = 20
"""Limit of the pages of one instance group, each of 500 instances."""
_ALIVE: Final = ("PROVISIONING", "STAGING", "RUNNING")


class _Machine(Struct, rename="camel"):
    id: str
    status: str
    self_link: str
    labels: dict[str, str] = {}


class _Member(Struct):
    instance: str


class _Members(Struct, rename="camel"):
    items: list[_Member] = []
    next_page_token: str = ""


class _ResourceId(Struct):
    type: str
    id: str


class _Ancestor(Struct, rename="camel"):
    resource_id: _ResourceId


class _Ancestry(Struct):
    ancestor: list[_Ancestor]


async def admitted_account(google: Google, role: Role, proof: Proof) -> ServiceAccount:
    """Return the service account of a proof that is within a role's bounds.

    Raises:
        InvalidRequest: it is not, or the account or the instance is gone.
        Unavailable: Google cannot tell.
    """
    if role.type == GCE:
        if proof.instance is None:
            raise InvalidRequest("expected JWT to have claims with GCE metadata")
        await _check_instance(google, role, proof.instance)
    elif proof.instance and not role.allow_gce_inference:
        raise InvalidRequest(f'Got GCE token but IAM role "{proof.role}" does not allow GCE inference')
    try:
        account = await google.get("iam", f"v1/{account_name('', proof.account)}", ServiceAccount)
    except Rejected as error:
        raise InvalidRequest(f'could not find service account "{proof.account}": {error}') from None
    if proof.account.lower() not in (account.email.lower(), account.unique_id):
        raise Unavailable("Google responds with another service account")
    if account.disabled:
        raise InvalidRequest(f'service account "{account.email}" is disabled')
    if role.type != GCE and role.bound_projects and account.project_id not in role.bound_projects:
        raise InvalidRequest(f'service account "{account.email}" not in bound projects')
    matching_entries = {ANY_ACCOUNT, account.email, account.unique_id}
    if role.bound_service_accounts and matching_entries.isdisjoint(role.bound_service_accounts):
        raise InvalidRequest(f"service account {account.email} (id: {account.unique_id}) is not authorized for role")
    return account


async def ancestors(google: Google, project: str) -> list[str]:
    """Return a project and its ancestors in Google's hierarchy as the names of group aliases, such as `folder-123`."""
    reply = await google.call("POST", "crm", f"v1/projects/{project}", {}, verb="getAncestry")
    return [f"{each.resource_id.type}-{each.resource_id.id}" for each in result(reply, _Ancestry).ancestor]


async def _check_instance(google: Google, role: Role, instance: Instance) -> None:
    zone = instance.zone
    region = instance.zone.rpartition("-")[0]  # The zone "us-east1-b" is in the region "us-east1".
    if role.bound_projects and instance.project_id not in role.bound_projects:
        raise InvalidRequest(
            f'instance "{instance.instance_id}" (project "{instance.project_id}") not in bound projects'
        )
    if role.bound_zones and zone not in _names(role.bound_zones):
        raise InvalidRequest("instance not in bound zones")
    if not role.bound_zones and role.bound_regions and region not in _names(role.bound_regions):
        raise InvalidRequest("instance not in bound regions")
    project = f"compute/v1/projects/{instance.project_id}"
    try:
        machine = await google.get("compute", f"{project}/zones/{zone}/instances/{instance.instance_name}", _Machine)
    except Rejected as error:
        raise InvalidRequest(f"unable to find instance associated with token: {error}") from None
    if machine.id != instance.instance_id:
        raise InvalidRequest("the token is that of an earlier instance with the same name")
    if machine.status not in _ALIVE:
        raise InvalidRequest(f"instance {instance.instance_name} has invalid status '{machine.status[:32]}'")
    for key, value in role.labels.items():
        if machine.labels.get(key) != value:
            raise InvalidRequest(f'instance missing bound label "{key}:{value}"')
    # A role gives only the names of instance groups. Each is looked for in the instance's zone and, unless the role binds
    # zones, in its region. Membership in one of them is enough.
    places = [f"zones/{zone}"] if role.bound_zones else [f"zones/{zone}", f"regions/{region}"]
    groups = [f"{project}/{place}/instanceGroups/{name}" for name in role.bound_instance_groups for place in places]
    for group in groups:
        if await _is_member(google, group, machine.self_link):
            return
    if groups:
        raise InvalidRequest("instance is not part of the bound instance groups")


def _names(places: Iterable[str]) -> set[str]:
    """Return the names of zones or regions, which may be written as self-links: Google's full URLs of resources."""
    return {place.rpartition("/")[2] for place in places}


async def _is_member(google: Google, group: str, self_link: str) -> bool:
    query = {"filter": f"instance eq {self_link}"}
    for _ in range(PAGES_MAX):
        reply = await google.call("POST", "compute", f"{group}/listInstances", {"instanceState": "ALL"}, query=query)
        if reply.status == HTTPStatus.NOT_FOUND:
            return False
        page = result(reply, _Members)
        if any(member.instance == self_link for member in page.items):
            return True
        if not page.next_page_token:
            return False
        query["pageToken"] = page.next_page_token
    raise Unavailable(f"Google sends more than {PAGES_MAX} pages of an instance group")
