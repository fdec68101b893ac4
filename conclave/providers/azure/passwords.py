"""Adds and removes the passwords (client secrets) of an application in Azure, through Microsoft Graph.

Azure chooses a password and its key id, and only the response has them. So each password gets a unique display name, which
the caller stores before the call: if the response is lost, `remove_named_password` still finds the password.

Azure replicates changes with a delay. Until then, a call about a new object may fail as "not found" or "denied". `retry_on`
names the error codes after which a call is repeated for that reason (`session.py`).

Source: Microsoft Graph v1.0, "application: addPassword" and "application: removePassword".
"""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.providers.azure.resource_ids import Guid
from conclave.providers.azure.session import DENIED, NOT_FOUND, NotReplicated, Session, fault_of, is_missing
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.formats import NANOSECONDS, rfc3339


class NewPassword(Struct, rename="camel"):
    """A password, in the only response that shows it."""

    key_id: Guid
    secret_text: Annotated[str, Meta(min_length=1, max_length=1024)]


class ListedPassword(Struct, rename="camel"):
    key_id: Guid
    display_name: str | None = None
    hint: str | None = None  # its first three characters


class Registration(Struct, rename="camel"):
    """An application; `id` is its object id, and `app_id` its client id."""

    id: Guid
    app_id: Guid
    password_credentials: list[ListedPassword] = []


def password_fields(name: str, expires_ns: int) -> dict[str, str]:
    """Return the description of a new password."""
    return {"displayName": name, "endDateTime": rfc3339(expires_ns - expires_ns % NANOSECONDS)}


async def add_password(azure: Session, object_id: str, name: str, expires_ns: int) -> NewPassword:
    """Add a password to an application.

    Raises:
        NotReplicated: the application is not found; no password was added.
        InvalidRequest, NotSent: no password was added.
        Unavailable: it is unknown whether one was added.
    """
    fields = {"passwordCredential": password_fields(name, expires_ns)}
    reply = await azure.graph.call(
        "POST", f"/applications/{object_id}/addPassword", fields, retry_on=(NOT_FOUND, DENIED)
    )
    if is_missing(reply):
        raise NotReplicated(f"the application {object_id} does not exist, or Azure has not replicated it yet")
    if "size of the object has exceeded its limit" in fault_of(reply).message:
        raise InvalidRequest("maximum number of Application passwords reached")
    return azure.graph.checked(reply, "adding a password").read(NewPassword)


async def remove_password(azure: Session, object_id: str, key_id: str, *, is_new: bool = False) -> bool:
    """Remove a password; return False if it or its application is not found.

    With `is_new`, Azure may not have replicated the password yet, so the call is repeated a few times if it is not found.
    """
    path = f"/applications/{object_id}/removePassword"
    retry_on = (NOT_FOUND, DENIED, "InvalidKeyId") if is_new else ()
    reply = await azure.graph.call("POST", path, {"keyId": key_id}, is_idempotent=True, retry_on=retry_on)
    if is_missing(reply) or "No password credential found" in fault_of(reply).message:
        return False
    azure.graph.checked(reply, "removing a password")
    return True


async def remove_named_password(azure: Session, object_id: str, name: str) -> bool:
    """Remove a password whose key id is unknown; return False if it is not found."""
    named = [each.key_id for each in await passwords_of(azure, object_id) if each.display_name == name]
    removed = [await remove_password(azure, object_id, key_id) for key_id in named]
    return bool(removed) and all(removed)


async def passwords_of(azure: Session, object_id: str) -> list[ListedPassword]:
    """Return the passwords of an application; none if it is not found."""
    application = await azure.graph.read(f"/applications/{object_id}", Registration)
    return [] if application is None else application.password_credentials
