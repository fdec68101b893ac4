"""Leased passwords of an Azure application that outlives its leases.

Each lease adds a password, and its revocation removes it. The role names an existing application, or has one that the engine
has created for `persist_app` (`applications.py`).

The response to a call can be lost, and that must leave no forgotten password. So a password's record is stored before the
call that adds it, and deleted only when the password is certainly gone. Its unique `name` is also its display name in Azure,
which finds it if its key id is unknown.

Azure takes a while to *replicate* a change. So for `REPLICATION_NS` after an object was created, "not found" proves nothing.
"""

from functools import partial
from typing import Final

from msgspec import Struct, structs

from conclave.engines.azure.applications import APPLICATIONS, Application
from conclave.engines.azure.roles import Role
from conclave.providers.azure.passwords import add_password, remove_named_password, remove_password
from conclave.providers.azure.session import REPLICATION_NS, NotReplicated, Session
from conclave.sdk import Context, InvalidRequest
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.locks import latest, locked

PASSWORDS: Final = "passwords/"


class Password(Struct, frozen=True, array_like=True):
    """A password that may exist in Azure. New fields come last, with defaults."""

    object_id: str  # of its application
    added_ns: int
    key_id: str = ""  # empty until Azure has responded
    application: str = ""  # the name of the application's record, if the engine has created it


async def issue(azure: Session, name: str, role: Role, expires_ns: int) -> str:
    """Add a password to the application of a role, and return it."""
    ctx = azure.ctx
    path = PASSWORDS + name
    password = Password(role.application_object_id, ctx.now_ns, application=role.application)
    # `role.application` is set only if the engine has created the application, and so has a record of it.
    created = ctx.storage.get(APPLICATIONS + role.application, Application) if role.application else None
    if role.application and (created is None or created.is_revoked):
        raise InvalidRequest("the role's application was deleted; write the role again, or delete it")
    add = partial(add_password, azure, password.object_id, name, expires_ns)
    is_new = created is not None and ctx.now_ns - created.changed_ns < REPLICATION_NS
    async with locked(ctx, [path]):
        await ctx.atomically(lambda step: step.storage.put(path, password))
        try:
            if is_new:  # Azure may not show the application yet, so the call is repeated until it does.
                added = await azure.patiently(add)
            else:
                added = await add()
        except InvalidRequest, NotReplicated, NotSent:
            # These errors prove that no password was added. After any other, the record stays for `revoke`.
            await ctx.atomically(lambda step: step.storage.delete(path))
            raise
        await ctx.atomically(
            lambda step: step.storage.put(path, structs.replace(password, key_id=added.key_id, added_ns=step.now_ns))
        )
    return added.secret_text


async def revoke(azure: Session, name: str) -> None:
    """Remove a password, and then its record.

    Raises:
        NotReplicated: Azure does not show it, but it may still appear.
        RequestError: Azure rejects a call, or cannot be reached.
    """
    ctx = azure.ctx
    path = PASSWORDS + name
    async with locked(ctx, [path]):
        password = await latest(ctx, path, Password)
        if password is not None and not _is_application_deleted(ctx, password):
            is_new = ctx.now_ns - password.added_ns < REPLICATION_NS
            if password.key_id:
                is_removed = await remove_password(azure, password.object_id, password.key_id, is_new=is_new)
            else:
                is_removed = await remove_named_password(azure, password.object_id, name)
            if is_new and not is_removed:
                raise NotReplicated("Azure does not show the password; it may not be replicated yet")
        await ctx.atomically(lambda step: step.storage.delete(path))


def _is_application_deleted(ctx: Context, password: Password) -> bool:
    """Tell whether the engine has deleted the application of a password."""
    if not password.application:
        return False
    application = ctx.storage.get(APPLICATIONS + password.application, Application)
    return application is None or bool(application.deleted_ns)
