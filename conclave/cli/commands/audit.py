"""Audit devices: enable, disable, list; and the verification of their logs."""

from functools import partial

from conclave.cli.command import ANY_NUMBER, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.hints.absence import missing_mount, noting_absence
from conclave.cli.output import change, show_document
from conclave.cli.table import table
from conclave.cli.values import parse_params
from conclave.client.errors import EXIT_OK, EXIT_SERVER, UsageError


@command(
    "audit enable [options] TYPE [K=V...]",
    Flag("description", "A description."),
    Flag("local", "Do not replicate it.", Kind.BOOLEAN),
    Flag("path", "Its name; the type if not set."),
    arguments=(0, ANY_NUMBER),
)
def enable(call: Call) -> int:
    """Enable an audit device.

    $ conclave audit enable file file_path=/var/log/conclave/audit.log
    """
    if not call.arguments:
        raise UsageError("Error enabling audit device: give its type: file, socket or syslog")
    device = call.argument(0).strip()
    path = (call.flags.text("path") or device).strip("/ ")
    body = {
        "type": device,
        "description": call.flags.text("description"),
        "options": parse_params(call.arguments[1:], call.stdin, call.warn),
        "local": call.flags.boolean("local"),
    }
    with doing("Error enabling audit device"):
        change(call, "PUT", f"sys/audit/{path}", body)
    call.out(f"Success! Enabled the {device} audit device at: {path}/")
    return EXIT_OK


@command("audit disable [options] PATH", arguments=(1, 1))
def disable(call: Call) -> int:
    """Disable an audit device. Hashes in its log can no longer be compared.

    $ conclave audit disable file/
    """
    path = call.path_argument()
    with doing("Error disabling audit device"), noting_absence(call, partial(missing_mount, "sys/audit", path)):
        call.client.request("DELETE", f"sys/audit/{path}")
    call.out(f"Success! Disabled audit device (if it was enabled) at: {path}/")
    return EXIT_OK


@command("audit list [options]", FORMAT, Flag("detailed", "Show all details.", Kind.BOOLEAN))
def list_devices(call: Call) -> int:
    """List the audit devices. The exit code is 2 if there are none, except for JSON and YAML."""
    with doing("Error listing audits"):
        devices = call.client.fetch("GET", "sys/audit").get("data") or {}
    if call.format != "table":
        show_document(call, devices)
        return EXIT_OK
    if not devices:
        call.out("No audit devices are enabled.")
        return EXIT_SERVER
    titles = ["Path", "Type", "Description"]
    rows = [
        [path, str(device.get("type")), str(device.get("description") or "")]
        for path, device in sorted(devices.items())
    ]
    if call.flags.boolean("detailed"):
        titles += ["Replication", "Options"]
        for row in rows:
            device = devices[row[0]]
            options = device.get("options") or {}
            shown = " ".join(f"{name}={options[name]}" for name in sorted(options))
            row += ["local" if device.get("local") else "replicated", shown]
    call.out(table(titles, rows))
    return EXIT_OK


@command(
    "audit verify [options] FILE...",
    FORMAT,
    Flag("allow-missing-end", "Accept that the newest records are missing, as in a copy or an old file.", Kind.BOOLEAN),
    Flag("allow-missing-logs", "Accept that whole logs are missing, such as those of other devices.", Kind.BOOLEAN),
    Flag("allow-missing-start", "Accept that the oldest records are missing, or have no chain.", Kind.BOOLEAN),
    Flag("node", "Expect only the records of the node with this id; otherwise all. Can be repeated.", Kind.STRINGS),
    arguments=(1, ANY_NUMBER),
)
def verify(call: Call) -> int:
    """Verify the log of a chained audit device.

    Names the first record that was changed, removed, inserted, duplicated, reordered or cut off. Give the files of all nodes
    and all rotations, in any order, plain or gzip; "-" reads stdin. The server gets only hashes of the records.

    The exit code is 0 for an intact log, 3 for findings, 1 if a file cannot be read, and 2 if the server fails.

    $ conclave audit verify /var/log/conclave/audit.log*
    $ conclave audit verify -node=vault-1 -allow-missing-start /var/log/conclave/audit.log*
    """
    from conclave.cli.audit_verification import verify_files

    return verify_files(call)
