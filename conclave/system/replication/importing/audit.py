"""Imports the audit devices of Vault or OpenBao, for `operator import`.

A device hashes secret values with its *salt*, which is `AuditDevice.key` here. The salt is imported, too, so that a value has
the same hash in the old log and in the new one.

A node rejects every request that none of its devices records, so a broken device could block the whole cluster. The import
cannot try a device, because it may be a dry run, which must not open or contact anything. So a file is imported if this node
could open it, and a socket or syslog only beside another device. As with the API, the configuration must allow the creation
of devices, because they write to the hosts' files.
"""

from typing import Final

from msgspec import structs

from conclave.core.audit.broker import KEY_BYTES, AuditDevice, AuditTable
from conclave.core.audit.file_device import check_content, check_file
from conclave.core.audit.options import check_options
from conclave.core.state.view import AREA_AUDIT
from conclave.importing.context import Import
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.importing import Record, Unsupported
from conclave.system.replication.importing.mounts import entries

_DECLARED: Final = "audit-config"
"""The field `table` has this value for a device that OpenBao's configuration file declares, instead of the API."""
_DECLARE: Final = (
    "add an audit block with this path to every node's configuration; do so before the import to keep its hashes"
)


def import_audit_devices(run: Import) -> None:
    table = AuditTable(run.view.area(AREA_AUDIT))
    # Files come first, because any other device is imported only if there is one already.
    for entry in sorted(entries(run.source, "audit"), key=lambda each: each.get("type") != "file"):
        # `item` catches `Unsupported` and request errors: it undoes this device's changes, and reports it as skipped.
        with run.item(f"sys/audit/{entry.text('path')}", "audit_devices", entry):
            _import_device(run, table, _device_of(run, entry))


def _import_device(run: Import, table: AuditTable, device: AuditDevice) -> None:
    path = f"sys/audit/{device.path}"
    if own := table.at(device.path):  # This cluster has a device at that path; it only takes the imported salt.
        run.report.note(path, "this cluster's device at this path stays, but its hashes now equal those in the old log")
        table.remove(own.path)
        table.put(structs.replace(own, key=device.key or own.key))
        return
    _check_is_safe(run, device, has_others=bool(table.all()))
    ignored = check_options(device.type, device.options)
    table.put(structs.replace(device, key=device.key or run.view.random(KEY_BYTES)))
    if ignored:
        run.report.note(path, f"these options have no effect: {', '.join(ignored)}")


def _device_of(run: Import, entry: Record) -> AuditDevice:
    entry.ignore("accessor", "backend_aware_uuid", "namespace_id", "seal_wrap")
    return AuditDevice(
        path=entry.text("path"),
        type=entry.text("type"),
        description=entry.text("description"),
        options=entry.text_map("options"),
        key=run.source.get(f"audit/{entry.text('uuid')}/salt") or b"",  # an unused device has none
        is_local=entry.flag("local"),
        is_declared=entry.text("table") == _DECLARED,
    )


def _check_is_safe(run: Import, device: AuditDevice, *, has_others: bool) -> None:
    """Raise `Unsupported` unless this cluster may have the device, and keeps serving requests with it."""
    if device.is_declared:
        raise Unsupported("it comes from the old server's configuration", _DECLARE)
    if not run.audit_rules.allows_creation:
        raise Unsupported("this cluster's configuration lacks unsafe_allow_api_audit_creation", _DECLARE)
    if device.type != "file":
        if not has_others:
            raise Unsupported(
                "it would be the only device, and would block every request if it is unreachable", _DECLARE
            )
        return
    options = device.options
    try:
        path = options.get("file_path") or options.get("path") or ""
        check_file(path, run.audit_rules.forbidden)
        check_content(path, device.prefix)
    except InvalidRequest as error:
        raise Unsupported(f"the active node cannot use its file: {error}", f"prepare the file, or {_DECLARE}") from None
