"""Leased passwords of an application that stays.

A password's record is stored before the call, and deleted only when the password is certainly gone. Azure rejects
simultaneous changes of one application, so they wait for each other.
"""

from contextlib import AbstractAsyncContextManager
from typing import Final

from msgspec import Struct, structs

from conclave.engines.azure.applications import APPLICATIONS, Application
from conclave.engines.azure.roles import Role
from conclave.providers.azure.passwords import add_password, remove_named_password, remove_password
from conclave.providers.azure.session import REPLICATION_NS, NotReplicated, Session
from conclave.sdk import Context, InvalidRequest
from conclave.sdk.connectors.locks import locked

PASSWORDS: Final = "passwords/"
TURN_SECONDS_MAX: Final = 5.0
"""How long a change waits for the other changes of its application."""


class Password(Struct, frozen=True, array_like=True):
    """A password that may exist in Azure. New fields come last, with defaults."""

    object_id: str  # of its application
    added_ns: int
    key_id: str = ""  # empty until Azure has responded
    application: str = ""  # the name of the application's record, if the engine has created it


async def issue(azure: Session, name: str, role: Role, expires_ns: int) -> str:
    """Add a password to the application of a role, and return it."""
    ctx, path = azure.ctx, PASSWORDS + name
    password = Password(role.application_object_id, ctx.now_ns, application=role.application)
    if _is_deleted(ctx, password):
        raise InvalidRequest("the role's application was deleted; write the role again, or delete it")
    async with _turn(azure, password):
        await ctx.atomically(lambda step: step.storage.put(path, password))
        try:
            added = await azure.patiently(lambda: add_password(azure, password.object_id, name, expires_ns))
        except (InvalidRequest, NotReplicated):
            await ctx.atomically(lambda step: step.storage.delete(path))
            raise
    await ctx.atomically(lambda step: step.storage.put(path, structs.replace(password, key_id=added.key_id)))
    return added.secret_text


async def revoke(azure: Session, name: str) -> None:
    """Remove a password, and then its record.

    Raises:
        NotReplicated: Azure does not show it, but it may still appear.
        RequestError: Azure rejects a call, or cannot be reached.
    """
    ctx, path = azure.ctx, PASSWORDS + name
    password = ctx.storage.get(path, Password)
    if password is None:
        return
    if not _is_deleted(ctx, password):
        async with _turn(azure, password):
            if password.key_id:
                is_removed = await remove_password(azure, password.object_id, password.key_id)
            else:
                is_removed = await remove_named_password(azure, password.object_id, name)
        if not is_removed and ctx.now_ns - password.added_ns < REPLICATION_NS:
            raise NotReplicated("Azure does not show the password; it may not be replicated yet")
    await ctx.atomically(lambda step: step.storage.delete(path))


def _is_deleted(ctx: Context, password: Password) -> bool:
    """Tell whether the engine has deleted the application of a password."""
    if not password.application:
        return False
    application = ctx.storage.get(APPLICATIONS + password.application, Application)
    return application is None or bool(application.deleted_ns)


def _turn(azure: Session, password: Password) -> AbstractAsyncContextManager[None]:
    return locked(azure.ctx, [password.object_id.lower()], "the application", seconds_max=TURN_SECONDS_MAX)
