"""mfa/login-enforcement: the logins that need a second factor. Source: Vault's API page "Login enforcement".

An *enforcement* names MFA methods, and has four conditions: auth mounts, types of auth mounts, entities and groups. A login
that matches any condition needs a code of one of the methods. This file has the routes; `core/identity/mfa.py` has the
record.
"""

from collections.abc import Callable
from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.attributes import check_name
from conclave.core.identity.mfa import Enforcement
from conclave.core.routing.mounts import TOKEN_PATH
from conclave.engines.identity.records import auth_mounts, identities, namespace_fields
from conclave.engines.identity.settings import Names, shown, updated
from conclave.sdk import (
    AUTH_ACCESSORS,
    ENTITY_IDS,
    GROUP_IDS,
    Engine,
    InvalidRequest,
    Page,
    Response,
    keeps_omitted,
    list_details,
    operation,
    or_not_found,
    refers_to,
)
from conclave.sdk.crypto import new_uuid


@keeps_omitted
class WriteEnforcement(Struct):
    """An enforcement, which applies if any of its conditions matches; missing fields stay unchanged."""

    mfa_method_ids: Annotated[
        Names | None,
        Meta(description="Required in the first write. MFA methods; a code of one of them is enough."),
        refers_to("mfa/method", name_key="name", id_key="id"),
    ] = None
    auth_method_accessors: Annotated[
        Names | None, Meta(description="Applies to logins at these mounts."), AUTH_ACCESSORS
    ] = None
    auth_method_types: Annotated[Names | None, Meta(description="Applies to logins at mounts of these types.")] = None
    identity_entity_ids: Annotated[Names | None, Meta(description="Applies to these entities."), ENTITY_IDS] = None
    identity_group_ids: Annotated[
        Names | None, Meta(description="Applies to these groups and their subgroups."), GROUP_IDS
    ] = None


class MfaEnforcementOperations(Engine):
    @operation("mfa/login-enforcement", list=Page)
    def list_enforcements(self, ctx: RequestContext, body: Page) -> Response:
        """List the enforcements, with their settings."""
        return list_details(
            {name: _described(ctx, name, each) for name, each in identities(ctx).mfa.enforcements().items()}, body
        )

    @operation("mfa/login-enforcement/{name}", read=True)
    def read_enforcement(self, ctx: RequestContext, name: str) -> Response:
        """Show an enforcement."""
        enforcement = or_not_found(identities(ctx).mfa.enforcements().get(name))
        return Response(_described(ctx, name, enforcement))

    @operation("mfa/login-enforcement/{name}", update=WriteEnforcement)
    def write_enforcement(self, ctx: RequestContext, name: str, body: WriteEnforcement) -> Response:
        """Create or change an enforcement, which requires MFA at logins. It needs a mount, mount type, entity or group."""
        check_name(name)
        records = identities(ctx).mfa
        before = records.enforcements().get(name) or Enforcement(new_uuid(ctx.random))
        after = updated(before, body)
        _check(ctx, before, after)
        if any(mount.path == TOKEN_PATH and after.covers(mount) for mount in auth_mounts(ctx).values()):
            ctx.warn("The token auth method has no login, so the enforcement has no effect on it.")
        records.set_enforcement(name, after)
        return Response()

    @operation("mfa/login-enforcement/{name}", delete=True)
    def delete_enforcement(self, ctx: RequestContext, name: str) -> Response:
        """Remove an enforcement."""
        identities(ctx).mfa.set_enforcement(name, None)
        return Response()


def _check(ctx: RequestContext, before: Enforcement, after: Enforcement) -> None:
    """Reject an incomplete enforcement, and new entries that name nothing: a typo would leave logins unprotected."""
    if not after.mfa_method_ids:
        raise InvalidRequest("missing method ids")
    names_entity_or_group = after.is_personal
    if not (names_entity_or_group or after.auth_method_accessors or after.auth_method_types):
        raise InvalidRequest(
            "One of auth_method_accessors, auth_method_types, identity_group_ids, identity_entity_ids must be specified"
        )
    store = identities(ctx)
    # For each field, a function that returns None if an entry names nothing.
    finders: dict[str, Callable[[str], object]] = {
        "mfa_method_ids": store.mfa.methods().get,
        "auth_method_accessors": auth_mounts(ctx).get,
        "auth_method_types": lambda name: name if name in ctx.view.methods else None,
        "identity_entity_ids": store.entity,
        "identity_group_ids": store.groups.head,
    }
    for field, find in finders.items():
        new_entries = set(getattr(after, field)) - set(getattr(before, field))
        for entry in sorted(new_entries):
            if find(entry) is None:
                raise InvalidRequest(f'invalid {field}: "{entry}" does not exist')


def _described(ctx: RequestContext, name: str, enforcement: Enforcement) -> dict[str, Any]:
    return shown(enforcement, WriteEnforcement) | namespace_fields(ctx) | {"id": enforcement.id, "name": name}
