"""Imports the configuration, roles and leases of an azure mount from a snapshot of Vault or OpenBao.

The engine has a record for each application and password that it has created in Azure, and a lease or a role only names that
record. The source has the ids in the lease or the role itself, so the import creates these records, as `imported-ID`.
`sdk/importing/importer.py` explains `ctx.item`, which reports the error of one object and lets the import go on.
"""

from typing import Final, override

import msgspec
from msgspec import structs

from conclave.engines.azure.applications import Application
from conclave.engines.azure.engine import TARGET, Config, Credential
from conclave.engines.azure.grants import Grant
from conclave.engines.azure.passwords import PASSWORDS, Password
from conclave.engines.azure.roles import ROLES, AzureGroup, AzureRole, Role
from conclave.providers.azure.importing import import_account
from conclave.providers.azure.resource_ids import check_guid, check_id
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported

_UNFINISHED: Final = "Vault was creating or removing an application or its role assignments"


class AzureImporter(Importer):
    # The import's report names the source's records outside these prefixes.
    known_paths = ("config", "roles/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                import_account(ctx, record)
                ctx.storage.put("config", Config(record.text("subscription_id")))
        for name, record in ctx.source.records("roles/"):
            with ctx.item(f"roles/{name}", "azure_roles", record):
                ctx.storage.put(ROLES.path(name), _role(ctx, name, record))
        # The source's write-ahead log has an entry for each unfinished change in Azure. Those are only reported.
        for name, record in ctx.source.records("wal/"):
            with ctx.item(f"wal/{name}"):
                data = record.child("data")
                if left := data.text("AppObjID") or data.text("SpID"):
                    ctx.skip(f"wal/{name}", _UNFINISHED, f"delete the object {left} in Azure, unless a lease has it")

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        data = Record(lease.internal_data)
        object_id = _guid(data, "app_object_id")
        key_id = _guid(data, "key_id")
        if not object_id:
            raise Unsupported("the lease names no application", "revoke the lease before the snapshot")
        name = f"imported-{key_id or object_id}"
        if key_id:  # The lease owns only a password of an existing application.
            # The time 0 makes it old, so its removal does not wait for Azure to replicate it.
            ctx.storage.put(PASSWORDS + name, Password(object_id, added_ns=0, key_id=key_id))
        else:  # The lease owns the whole application.
            application = _application(name, object_id, data, role_ids=[])
            ctx.storage.put(application.path, application)
        held = Credential(data.text("role"), name, is_password=bool(key_id), expires_ns=data.time_ns("key_end_date"))
        return ImportedLease(held, target=TARGET)


def _role(ctx: ImportContext, name: str, record: Record) -> Role:
    """Return a role. With `persist_app`, it owns an application, whose record this stores."""
    # These fields count as read, even if the role has no application and `_application` does not read its ids.
    record.ignore("credential_type", "sp_object_id", "role_assignment_ids", "group_membership_ids")
    role = Role(
        azure_roles=msgspec.convert(record.get("azure_roles") or [], list[AzureRole]),
        azure_groups=msgspec.convert(record.get("azure_groups") or [], list[AzureGroup]),
        application_object_id=_guid(record, "application_object_id"),
        sign_in_audience=record.text("sign_in_audience"),
        tags=record.texts("tags"),
        ttl=record.seconds("ttl"),
        max_ttl=record.seconds("max_ttl"),
        explicit_max_ttl=record.seconds("explicit_max_ttl"),
        permanently_delete=record.flag("permanently_delete"),
        application_id=record.text("application_id"),
    )
    object_id = _guid(record, "managed_application_object_id")
    if not (record.flag("persist_app") and object_id):
        return role
    application = _application(f"imported-{object_id}", object_id, record, [each.role_id for each in role.azure_roles])
    ctx.storage.put(application.path, structs.replace(application, role=name.lower(), client_id=role.application_id))
    return structs.replace(role, persist_app=True, application=application.name, application_object_id=object_id)


def _application(name: str, object_id: str, record: Record, role_ids: list[str]) -> Application:
    """Return the record of an existing application, with its role assignments and group memberships as `Grant`s.

    Vault stores the assignments in the order of the role's Azure roles, so they are paired with `role_ids` by position.
    For a lease, that list is empty, and the Azure role of each assignment stays unknown.
    """
    roles = iter(role_ids)
    assignments = [check_id(each, "role_assignment_ids") for each in record.texts("role_assignment_ids") if each]
    grants = [Grant(each, next(roles, ""), is_confirmed=True) for each in assignments]
    grants += [Grant(check_guid(each, "group"), is_confirmed=True) for each in record.texts("group_membership_ids")]
    return Application(
        name,
        # The time 0 makes it old, so a removal can trust Azure's "not found".
        changed_ns=0,
        permanently_delete=record.flag("permanently_delete"),
        object_id=object_id,
        principal_id=_guid(record, "sp_object_id"),
        grants=grants,
    )


def _guid(record: Record, name: str) -> str:
    return check_guid(record.text(name), name)
