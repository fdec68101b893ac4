"""The life of an Azure application that the engine creates, for a lease or for a role with `persist_app`.

A client logs in to Azure with the application's id and password, and gets the rights of its *service principal*. Any call to
Azure may fail halfway, and must leave no forgotten object. So the engine keeps a record, `Application`, of all that may
exist. It is stored before each call that may create something, and deleted only when nothing is left in Azure.

A *grant* here is a role assignment or a group membership of the application's service principal (`grants.py`). *The task* is
the application's background job, `continue_work`. *Replication* is Azure's own: a new object takes a while to show
everywhere.

* Azure chooses the application's ids. If the response is lost, its unique display name finds it.
* One call creates the application with its password. The request then waits for replication, until the service principal
  has all grants.
* Deleting the application ends all access. If its role assignments cannot be removed then, a task does that later.
* Shortly after a change, "not found" proves nothing. A removal is then repeated until it finds the object, or until
  `REPLICATION_NS` have passed. That also covers calls of an earlier leader that arrive late.

Source: Microsoft Graph v1.0, "application", "servicePrincipal" and "Permanently delete an item".
"""

import logging
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.engines.azure import grants
from conclave.engines.azure.grants import Grant
from conclave.engines.azure.roles import AUDIENCES, ROLES, Role
from conclave.providers.azure.passwords import NewPassword, Registration, password_fields
from conclave.providers.azure.resource_ids import Guid
from conclave.providers.azure.session import (
    DENIED,
    NOT_FOUND,
    REPLICATION_NS,
    NotReplicated,
    Session,
    fault_of,
    is_missing,
    literal,
)
from conclave.sdk import InvalidRequest, MountContext, RequestError
from conclave.sdk.connectors.deadlines import clock, seconds_left, within
from conclave.sdk.connectors.http_client import NotSent, Reply
from conclave.sdk.connectors.locks import latest, latest_time_ns, locked
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import NANOSECONDS

log = logging.getLogger(__name__)

APPLICATIONS: Final = "applications/"
"""The directory of the records. The path of each is also the name of its task."""
TASK_DELAY_NS: Final = 8 * NANOSECONDS
"""When the task is due. It waits for the lock if the request that has scheduled it is still running."""
LATE_NS_MAX: Final = 30 * NANOSECONDS
"""A role may lose a grant, and get it back at once. A delayed call for the removal can then still take the grant away. So
for this long after `Application.restored_ns`, the task gives the grant again."""
DENIAL_SECONDS_MAX: Final = 45
"""For this long after a principal's creation, Azure's refusal to add it to a group is taken for a delay of replication.
A permission that the mount lacks looks the same, so the limit is below the 60 seconds that clients wait for the error."""
LEFTOVER_SECONDS_MAX: Final = 10
"""How long a revocation spends on *leftovers*: objects that give no access once the application is deleted."""
LEFTOVER_NS_MAX: Final = 30 * 86_400 * NANOSECONDS
"""How long the task tries to remove leftovers. Afterwards, nobody can restore the application."""
ROLE_CHARACTERS_MAX: Final = 64
"""How much of a role's name is in the display name of its application."""
_NOT_ALL_REMOVED: Final = "the application is deleted, but Azure has not replicated all that must be removed"
_NO_APPLICATION: Final = (
    "does not reference a valid application object",
    "local tenant",
    "not found",
    "could not find",
    "propagation",
    "try again",
)
"""Parts of the messages with which Graph rejects a service principal for an application that it does not know yet."""


class Application(Struct, frozen=True, array_like=True):
    """What may exist in Azure for one application. New fields come last, with defaults."""

    name: str  # its display name
    changed_ns: int  # the last attempt to create something
    role: str = ""  # the role with `persist_app` that owns it; empty if a lease owns it
    permanently_delete: bool = False
    object_id: str = ""
    client_id: str = ""
    principal_id: str = ""
    grants: list[Grant] = []
    is_revoked: bool = False  # nothing is created any more
    deleted_ns: int = 0
    recycled: list[str] = []  # the ids of the objects in Graph's "deleted items" that must still be deleted permanently
    restored_ns: int = 0  # when a grant was last wanted again after an attempt to remove it

    @property
    def path(self) -> str:
        """Its path in storage."""
        return APPLICATIONS + self.name


class _Object(Struct):
    id: Guid


class _WithPassword(Struct, rename="camel"):
    password_credentials: Annotated[list[NewPassword], Meta(min_length=1)]


class Work:
    """Changes one application in Azure, and keeps its record up to date. The caller holds its lock.

    The record shows how far the application has come:

        set in the record   by                 meaning
        grants              plan, follow       the wanted grants, and the former ones until they are removed
        object_id           create             the application exists
        principal_id        complete           its service principal exists, and can get the grants
        is_revoked          remove             the removal has begun
        deleted_ns          remove             the application is deleted; role assignments and `recycled` may be left
        (no record)         remove_leftovers   nothing is left, or the task has given up
    """

    def __init__(self, azure: Session, application: Application) -> None:
        self.application = application
        self._azure = azure
        self._ctx = azure.ctx
        self._is_new_until = 0.0  # until when the principal counts as new (`DENIAL_SECONDS_MAX`); a time of `clock`

    # -- creation --

    async def issue(self, role: Role, expires_ns: int) -> tuple[str, str]:
        """Create the application of a lease; return its client id and secret."""
        password = password_fields(self.application.name, expires_ns)
        async with _lock(self._ctx, self.application):
            reply = await self.create(role, passwordCredentials=[password])
            secret = reply.read(_WithPassword).password_credentials[0].secret_text
            # `patiently` repeats the call while it raises `NotReplicated`, until the request's deadline.
            await self._azure.patiently(self.complete)
        return self.application.client_id, secret

    async def create(self, role: Role, **more: Any) -> Reply:
        """Create the application, without its service principal; return Graph's response."""
        await self.plan(role)
        fields = {"displayName": self.application.name, **_settings(role), **more}
        graph = self._azure.graph
        try:
            reply = graph.checked(await graph.call("POST", "/applications", fields), "creating an application")
        except InvalidRequest, NotSent:  # The call was rejected or never sent, so nothing exists in Azure.
            await self._forget()
            raise
        created = reply.read(Registration)
        await self._save(object_id=created.id, client_id=created.app_id)
        return reply

    async def plan(self, role: Role) -> None:
        """Store the grants of a role as the wanted ones. If the request then fails, its lease or the task undoes that."""
        # Only the application of a role needs the task for that.
        await self._want(role, is_scheduled=bool(self.application.role))

    async def follow(self, role: Role) -> None:
        """Give the application the grants of its stored role, which differ from the planned ones after a failed write."""
        await self._want(role, permanently_delete=role.permanently_delete)
        await self.complete()
        if not all(each.is_wanted for each in self.application.grants):
            raise NotReplicated("Azure does not show a grant yet that must be removed")

    async def complete(self) -> None:
        """Create the service principal and the wanted grants, and remove the others."""
        application = self.application
        # A grant is *confirmed* once Azure has reported that it exists.
        missing = [each for each in application.grants if each.is_wanted and not each.is_confirmed]
        await self._withdraw([each for each in application.grants if not each.is_wanted])
        # Store the time before anything is created. A later removal then knows for how long "not found" proves nothing.
        if missing or not application.principal_id:
            await self._save(changed_ns=await latest_time_ns(self._ctx))
        if not application.principal_id:
            await self._save(principal_id=await self._create_principal())
            self._is_new_until = clock.get().now() + DENIAL_SECONDS_MAX
        for grant in missing:
            is_new = clock.get().now() < self._is_new_until
            given = await grants.give(self._azure, self.application.principal_id, grant, is_new=is_new)
            may_still_be_removed = self._ctx.now_ns - application.restored_ns < LATE_NS_MAX
            if may_still_be_removed:  # The grant stays unconfirmed, so that the task gives it again.
                await self._save(is_scheduled=True)
            else:
                await self._save(grants=[given if each == grant else each for each in self.application.grants])

    async def _want(self, role: Role, **more: Any) -> None:
        """Store a role's grants as the wanted ones, and mark the others for removal. `more` is passed to `_save`."""
        withdrawn = {each.id for each in self.application.grants if not each.is_wanted}
        wanted = grants.planned(self.application.grants, role, self._ctx.random)
        if any(each.is_wanted and each.id in withdrawn for each in wanted):
            more["restored_ns"] = await latest_time_ns(self._ctx)
        await self._save(grants=wanted, **more)

    async def _create_principal(self) -> str:
        reply = await self._azure.graph.call(
            "POST", "/servicePrincipals", {"appId": self.application.client_id}, is_idempotent=True
        )
        if fault_of(reply).code == "Request_MultipleObjectsWithSameKeyValue":  # An earlier response was lost.
            if principal_id := await self._find_principal():
                return principal_id
        elif not _may_be_unknown_application(reply):
            return self._azure.graph.checked(reply, "creating a service principal").read(_Object).id
        failure = self._azure.graph.failure(reply, "creating a service principal")
        raise NotReplicated(f"the application may not be replicated yet: {failure}")

    async def _find_principal(self) -> str:
        found = await self._azure.graph.read(f"/servicePrincipals(appId='{self.application.client_id}')", _Object)
        return "" if found is None else found.id

    # -- removal --

    async def remove(self) -> None:
        """Delete the application with its grants, and then its record.

        Raises:
            NotReplicated: something may still appear.
            RequestError: Azure rejects a call, or cannot be reached.
        """
        if not self.application.is_revoked:
            await self._save(is_revoked=True)
        assignments = [each for each in self.application.grants if each.is_assignment]
        try:
            if not self.application.deleted_ns:
                await self._delete()
        except RequestError:
            with suppress(RequestError):  # The password still works, so it must at least lose its rights.
                await self._withdraw(assignments)
            raise
        try:
            # A permanent deletion may take all the remaining time. Role assignments alone can be left to the task.
            seconds_max = seconds_left() if self.application.recycled else LEFTOVER_SECONDS_MAX
            with within(seconds_max):
                await self.remove_leftovers()
        except RequestError as error:
            # As in Vault, the permanent deletion of the application itself is part of its revocation.
            if self.application.object_id in self.application.recycled:
                raise
            fields = {"application": self.application.name, "reason": str(error)}
            log.warning("an Azure application is deleted; the rest is removed later", extra=fields)
            await self._save(is_scheduled=True)

    async def remove_leftovers(self) -> None:
        """Remove what a deleted application leaves in Azure, and then its record; errors as for `remove`."""
        application = self.application
        removals = [partial(self._purge, each) for each in application.recycled]
        removals += [partial(self._withdraw, [each]) for each in application.grants if each.is_assignment]
        failure: RequestError | None = None
        for removal in removals:
            try:
                is_gone = await removal()
                if not is_gone:
                    failure = NotReplicated(_NOT_ALL_REMOVED)
            except RequestError as error:
                failure = error
        if failure is not None:
            if self._ctx.now_ns - application.deleted_ns < LEFTOVER_NS_MAX:
                raise failure
            log.warning("objects stay in Azure", extra={"application": application.name, "reason": str(failure)})
        await self._forget()

    async def _delete(self) -> None:
        """Delete the application. That also deletes its service principal and passwords, and so ends all access."""
        graph = self._azure.graph
        if not self.application.object_id:  # The response to its creation may have been lost.
            query = {"$filter": f"displayName eq {literal(self.application.name)}"}
            found = await graph.items("/applications", Registration, query)
            if found:
                await self._save(object_id=found[0].id, client_id=found[0].app_id)
        application = self.application
        # Memberships only matter if somebody restores the application.
        with suppress(RequestError), within(LEFTOVER_SECONDS_MAX):
            await self._withdraw([each for each in application.grants if not each.is_assignment])
        # With `permanently_delete`, note the ids to purge from "deleted items". The principal's id is looked up first,
        # because deleting the application also deletes the principal.
        recycled = []
        if application.object_id and application.permanently_delete:
            recycled = [application.principal_id or await self._find_principal(), application.object_id]
        path = f"/applications/{application.object_id}"
        is_recent = self._is_recent(application.changed_ns)
        was_found = False
        if application.object_id:
            was_found = await self._delete_object(path, is_recent=is_recent)
        if is_recent and not was_found:
            raise NotReplicated("Azure does not show the application; it may not be replicated yet")
        await self._save(deleted_ns=await latest_time_ns(self._ctx), recycled=list(filter(None, recycled)))

    async def _purge(self, object_id: str) -> bool:
        """Delete an object permanently; return whether it is certainly gone."""
        is_recent = self._is_recent(self.application.deleted_ns)
        # Only the application itself is worth waiting for, because `remove` fails while it is left.
        is_awaited = is_recent and object_id == self.application.object_id
        was_found = await self._delete_object(f"/directory/deletedItems/{object_id}", is_recent=is_awaited)
        if is_recent and not was_found:
            return False
        await self._save(recycled=[each for each in self.application.recycled if each != object_id])
        return True

    async def _delete_object(self, path: str, *, is_recent: bool) -> bool:
        """Delete an object of Graph; return False if it is not found. With `is_recent`, retry while Graph may not show it."""
        reply = await self._azure.graph.call("DELETE", path, retry_on=(NOT_FOUND, DENIED) if is_recent else ())
        if is_missing(reply):
            return False
        return self._azure.graph.checked(reply, f"deleting {path}").is_success

    async def _withdraw(self, unwanted: list[Grant]) -> bool:
        """Remove grants; return whether all are certainly gone. Without a principal, none was ever requested."""
        principal_id = self.application.principal_id
        is_settled = not self._is_recent(self.application.changed_ns)
        for grant in unwanted:
            is_gone = True
            if principal_id:
                was_found = await grants.take(self._azure, principal_id, grant)
                is_gone = was_found or is_settled  # Before that, "not found" proves nothing.
            if is_gone:
                await self._save(grants=[each for each in self.application.grants if each != grant])
        return not any(each in self.application.grants for each in unwanted)

    def _is_recent(self, time_ns: int) -> bool:
        return self._ctx.now_ns - time_ns < REPLICATION_NS

    # -- the record --

    async def _save(self, *, is_scheduled: bool = False, **changes: Any) -> None:
        """Change fields of the record, and store it. With `is_scheduled`, also schedule the task."""
        application = structs.replace(self.application, **changes)

        def save(step: MountContext) -> None:
            step.storage.put(application.path, application)
            if is_scheduled:
                step.schedule(application.path, step.now_ns + TASK_DELAY_NS, is_cleanup=True)

        if is_scheduled or application != self._ctx.storage.get(application.path, Application):
            await self._ctx.atomically(save)
        self.application = application

    async def _forget(self) -> None:
        await self._ctx.atomically(lambda step: step.storage.delete(self.application.path))


async def revoke(azure: Session, name: str) -> None:
    """Remove the application of a lease; errors as for `Work.remove`. Without a record, none exists."""
    async with locked(azure.ctx, [APPLICATIONS + name], "the application"):
        if application := await latest(azure.ctx, APPLICATIONS + name, Application):
            await Work(azure, application).remove()


async def persist(azure: Session, name: str, role: Role, before: Role) -> Role:
    """Create or change the application of a role, and return the role with it. The caller holds the role's lock.

    `role` has the new settings, and `before` the stored ones. If the caller then fails to store the returned role, the task
    makes the application match the stored role again.
    """
    ctx = azure.ctx
    application = await latest(ctx, APPLICATIONS + before.application, Application) if before.application else None
    if application is None or application.is_revoked:
        display_name = f"vault-{name[:ROLE_CHARACTERS_MAX]}-{new_uuid(ctx.random)}"
        new = Application(display_name, changed_ns=ctx.now_ns, role=name, permanently_delete=role.permanently_delete)
        work = Work(azure, new)
        await work.create(role)
    else:
        work = Work(azure, structs.replace(application, permanently_delete=role.permanently_delete))
        if _settings(role) != _settings(before):
            reply = await azure.graph.call(
                "PATCH", f"/applications/{application.object_id}", _settings(role), retry_on=(NOT_FOUND, DENIED)
            )
            azure.graph.checked(reply, "changing an application")
        await work.plan(role)
    await azure.patiently(work.complete)
    made = work.application
    return structs.replace(
        role, application=made.name, application_object_id=made.object_id, application_id=made.client_id
    )


async def release(azure: Session, name: str) -> None:
    """Remove the application of a role that is being deleted. The caller holds the role's lock.

    Raises:
        RequestError: something is left; the task goes on with the removal.
    """
    if application := await latest(azure.ctx, APPLICATIONS + name, Application):
        work = Work(azure, structs.replace(application, is_revoked=True))
        await work.plan(Role())  # An empty role wants no grants. This also stores `is_revoked`, and schedules the task.
        await work.remove()


async def continue_work(azure: Session, name: str) -> None:
    """Run the task of an application: make it follow its role, or finish its removal."""
    ctx = azure.ctx
    path = APPLICATIONS + name
    if (application := ctx.storage.get(path, Application)) is None:
        return
    async with _lock(ctx, application):
        if (application := await latest(ctx, path, Application)) is None:
            return
        if application.deleted_ns:
            await Work(azure, application).remove_leftovers()
            return
        if not application.role:
            # A lease owns it. Release 0.2.0 handed out a lease's credentials first, and left its grants to this task.
            if application.object_id and not application.is_revoked:
                await Work(azure, application).complete()
            return
        role = await latest(ctx, ROLES.path(application.role), Role)
        if role is None or role.application != name or application.is_revoked:
            await Work(azure, application).remove()
        else:
            await Work(azure, application).follow(role)


def role_lock(ctx: MountContext, name: str) -> AbstractAsyncContextManager[None]:
    """Lock a role together with its application."""
    return locked(ctx, [ROLES.path(name)], "the role")


def _lock(ctx: MountContext, application: Application) -> AbstractAsyncContextManager[None]:
    return role_lock(ctx, application.role) if application.role else locked(ctx, [application.path], "the application")


def _may_be_unknown_application(reply: Reply) -> bool:
    """Tell whether Graph may have rejected a service principal because it does not know the application yet."""
    fault = fault_of(reply)
    if is_missing(reply) or fault.code == DENIED:
        return True
    return any(part in fault.message.lower() for part in _NO_APPLICATION)


def _settings(role: Role) -> dict[str, Any]:
    return {"signInAudience": role.sign_in_audience or AUDIENCES[0], "tags": role.tags}
