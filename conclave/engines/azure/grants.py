"""The *grants* of a service principal in Azure: its role assignments and its group memberships.

A call that creates a grant may succeed although its response is lost, and the grant must still be removed later. So the
caller (`applications.py`) stores each grant before the call. A membership is identified by its group. The id of an
assignment is chosen here, so it is known without a response, too.

Source: Azure RBAC, "Assign Azure roles using the REST API"; Microsoft Graph v1.0, "Add members" and "Remove member".
"""

from collections.abc import Callable, Sequence

from msgspec import Struct, structs

from conclave.engines.azure.roles import AUTHORIZATION, AUTHORIZATION_VERSION, Role
from conclave.providers.azure.resource_ids import check_id
from conclave.providers.azure.session import DENIED, NOT_FOUND, NotReplicated, Session, fault_of, is_missing
from conclave.sdk.crypto import new_uuid


class Grant(Struct, frozen=True, array_like=True):
    """An assignment or a membership that may exist in Azure. New fields come last, with defaults."""

    id: str  # a group's GUID, or an assignment's path: "<scope>/providers/Microsoft.Authorization/roleAssignments/<GUID>"
    role_id: str = ""  # the Azure role of an assignment
    is_wanted: bool = True  # False: it is to be removed
    is_confirmed: bool = False  # whether Azure has reported that it exists

    @property
    def is_assignment(self) -> bool:
        """Whether it is a role assignment, which outlives its principal."""
        return "/" in self.id

    @property
    def meaning(self) -> tuple[str, str]:
        """A key that is equal for two grants of the same access: the same group, or the same scope and Azure role."""
        path_without_guid = self.id.rpartition("/")[0]  # empty for a group
        return (path_without_guid or self.id).lower(), self.role_id.lower()


def planned(before: Sequence[Grant], role: Role, random: Callable[[int], bytes]) -> list[Grant]:
    """Return the grants of a principal for a role: first the earlier ones, which keep their ids, then new ones."""
    wanted = [Grant(each.object_id) for each in role.azure_groups]
    for each in role.azure_roles:
        scope = check_id(each.scope, "scope").rstrip("/")
        wanted.append(Grant(f"{scope}{AUTHORIZATION}/roleAssignments/{new_uuid(random)}", each.role_id))
    wanted_meanings = {grant.meaning for grant in wanted}
    earlier_meanings = {grant.meaning for grant in before}
    kept = []
    for grant in before:
        is_wanted = grant.meaning in wanted_meanings
        if grant.is_wanted and is_wanted:
            kept.append(grant)
        else:  # It is to be removed now. Or it is wanted again, and must be given anew, because it may already be gone.
            kept.append(Grant(grant.id, grant.role_id, is_wanted=is_wanted, is_confirmed=False))
    return kept + [grant for grant in wanted if grant.meaning not in earlier_meanings]


async def give(azure: Session, principal_id: str, grant: Grant, *, is_new: bool) -> Grant:
    """Create a grant unless it exists, and return it as confirmed.

    Args:
        is_new: whether the principal has just been created. Graph may then deny a membership only because the principal
            has not reached all its replicas, so a denial also raises `NotReplicated`.

    Raises:
        NotReplicated: Azure does not know the principal yet.
        RequestError: it rejects the call, or cannot be reached.
    """
    if grant.is_assignment:
        await _assign(azure, principal_id, grant)
    else:
        await _join(azure, principal_id, grant, is_new=is_new)
    return structs.replace(grant, is_confirmed=True)


async def _assign(azure: Session, principal_id: str, grant: Grant) -> None:
    # With `principalType`, Resource Manager usually accepts a principal that is not replicated yet.
    properties = {"roleDefinitionId": grant.role_id, "principalId": principal_id, "principalType": "ServicePrincipal"}
    reply = await azure.resources.call(
        "PUT", grant.id, {"properties": properties}, AUTHORIZATION_VERSION, retry_on=("RoleDefinitionDoesNotExist",)
    )
    code = fault_of(reply).code
    if code == "PrincipalNotFound":
        raise NotReplicated("Resource Manager does not know the service principal yet")
    if code != "RoleAssignmentExists":
        azure.resources.checked(reply, "assigning a role")


async def _join(azure: Session, principal_id: str, grant: Grant, *, is_new: bool) -> None:
    member = {"@odata.id": f"{azure.graph.address}/directoryObjects/{principal_id}"}
    reply = await azure.graph.call(
        "POST", f"/groups/{grant.id}/members/$ref", member, is_idempotent=True, retry_on=(NOT_FOUND, DENIED)
    )
    # "Not found" can mean the group or the principal. If the group exists, the principal is the missing one.
    if is_missing(reply) and await azure.graph.read(f"/groups/{grant.id}", dict) is not None:
        raise NotReplicated("Microsoft Graph does not know the service principal yet")
    if is_new and fault_of(reply).code == DENIED:
        failure = azure.graph.failure(reply, "adding a member to a group")
        raise NotReplicated(f"the service principal may not be replicated yet: {failure}")
    if "already exist" not in fault_of(reply).message:
        azure.graph.checked(reply, "adding a member to a group")


async def take(azure: Session, principal_id: str, grant: Grant) -> bool:
    """Remove a grant; return False if Azure does not find it.

    Raises:
        RequestError: Azure rejects the call, or cannot be reached.
    """
    if grant.is_assignment:
        reply = await azure.resources.call("DELETE", grant.id, query=AUTHORIZATION_VERSION)
        # Resource Manager responds with 204 if there was no such assignment.
        return not is_missing(reply) and azure.resources.checked(reply, "removing a role assignment").status != 204
    # Without `$ref`, Graph would delete the member itself.
    reply = await azure.graph.call("DELETE", f"/groups/{grant.id}/members/{principal_id}/$ref")
    return not is_missing(reply) and azure.graph.checked(reply, "removing a member from a group").is_success
