"""Audit devices: enable, disable, list; and the search and verification of their logs."""

from functools import partial
from typing import Any, Final

from conclave.cli.answers import LIST_FORMAT, ask, rows_table, show_answer, show_table
from conclave.cli.command import ANY_NUMBER, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.hints.absence import missing_mount, noting_absence
from conclave.cli.output import change, show_document
from conclave.cli.table import table
from conclave.cli.values import parse_params
from conclave.client.errors import EXIT_OK, EXIT_SERVER, UsageError
lazy from conclave.cli.audit.searching import search_files
lazy from conclave.cli.audit.verification import verify_files

REQUESTS_SHOWN: Final = 1000
_TIME_LENGTH: Final = len("2027-03-01T14:30:00")
"""The table shows times without fractions of a second."""
_IN_TABLE: Final = ("time", "who", "operation", "path", "outcome", "remote_address")
_ADDED_IN_CSV: Final = ("version", "node", "entity_id", "request_id", "detail")


@command(
    "audit enable [options] TYPE [K=V...]",
    Flag("description", "A description."),
    Flag("local", "Do not replicate the device; Conclave ignores it.", Kind.BOOLEAN),
    Flag("path", "The device's name; TYPE if not set."),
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
    """Disable an audit device. sys/audit-hash can then no longer reproduce the hashes in its log.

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
    is_detailed = call.flags.boolean("detailed")
    if is_detailed:
        titles += ["Replication", "Options"]
    rows = []
    for path, device in sorted(devices.items()):
        row = [path, str(device.get("type")), str(device.get("description") or "")]
        if is_detailed:
            options = device.get("options") or {}
            shown = " ".join(f"{name}={options[name]}" for name in sorted(options))
            row += ["local" if device.get("local") else "replicated", shown]
        rows.append(row)
    call.out(table(titles, rows))
    return EXIT_OK


@command(
    "audit verify [options] FILE...",
    FORMAT,
    Flag("allow-missing-end", "Accept that the newest records are missing, as in a copy or an old file.", Kind.BOOLEAN),
    Flag("allow-missing-logs", "Accept that whole logs are missing, such as those of other devices.", Kind.BOOLEAN),
    Flag("allow-missing-start", "Accept that the oldest records are missing, or predate chain=true.", Kind.BOOLEAN),
    Flag("node", "Expect only the records of the node with this id; otherwise all. Can be repeated.", Kind.STRINGS),
    arguments=(1, ANY_NUMBER),
)
def verify(call: Call) -> int:
    """Verify the log of an audit device that has the option chain=true.

    Names the first record that was changed, removed, inserted, duplicated, reordered or cut off. Give the files of all nodes
    and all rotations, in any order, plain, gzip or zstd; "-" reads stdin. The server gets only hashes of the records.

    The exit code is 0 for an intact log, 3 for findings, 1 if a file cannot be read, and 2 if the server fails.

    $ conclave audit verify /var/log/conclave/audit.log*
    $ conclave audit verify -node=vault-1 -allow-missing-start /var/log/conclave/audit.log*
    """
    return verify_files(call)


@command(
    "audit search [options] [FILE...]",
    LIST_FORMAT,
    Flag("path", 'Only this API path, or a path as for "kv get". A last "*" or "/" matches everything below.'),
    Flag("who", "Only this login or role name, MOUNT/NAME, or entity. Includes their child tokens."),
    Flag("since", "Only after this age, date or time, such as 7d, 2027-03-01 or 2027-03-01T14:30:00Z."),
    Flag("operation", "Only requests that count as this operation: read, update, delete or list."),
    Flag("denied", "Only denied requests.", Kind.BOOLEAN),
    Flag("summary", "One row for each client, operation, path and outcome, with a count.", Kind.BOOLEAN),
    Flag("limit", f"How many of the newest requests to show; by default {REQUESTS_SHOWN}.", Kind.COUNT),
    arguments=(0, ANY_NUMBER),
    own_formats=("csv",),
    has_trailing_flags=True,
)
def search(call: Call) -> int:
    """Find requests in the audit log, newest first.

    Without files, every node searches its own file devices; that needs sudo. Files need no server, and may be from Vault
    or OpenBao. Give those of all nodes and all rotations, plain, gzip or zstd; "-" reads stdin.

    $ conclave audit search -path=secret/shop/db -operation=read -since=7d
    $ conclave audit search -who=alice -denied /var/log/conclave/audit.log*
    """
    flags = call.flags
    who = call.flags.text("who").strip()
    fields: dict[str, Any] = {name: flags.text(name) for name in ("path", "since", "operation")}
    fields |= {name: flags.boolean(name) for name in ("denied", "summary")}
    fields |= {"limit": flags.integer("limit") or REQUESTS_SHOWN}
    has_files = bool(call.arguments)
    # A search of files needs no server, so it does not ask for the client's settings.
    namespace = flags.text("namespace") if has_files else call.client.settings.namespace
    namespace = namespace.strip("/ ")
    if namespace:
        raise UsageError(f'The audit log belongs to the root namespace. Use -namespace=/ -path="{namespace}/...".')
    if has_files:
        answer = search_files(call, fields, who)
    else:
        given = {name: str(value) for name, value in (fields | {"who": who}).items() if value}
        with doing("Error searching the audit log"):
            answer = ask(call, "GET", "sys/audit-search", given)
    rows = answer["requests"]
    columns: tuple[str, ...] = _IN_TABLE
    if fields["summary"]:
        columns += ("count",)
    is_printed = show_answer(call, answer, (*columns, *_ADDED_IN_CSV), rows)  # as JSON, YAML or CSV
    if not is_printed:
        if any(row.get("detail") for row in rows):
            columns += ("detail",)
        short = [row | {"time": row["time"][:_TIME_LENGTH] + "Z"} for row in rows]
        show_table(call, answer, rows_table(columns, short) if rows else "", "No requests found.")
    return EXIT_OK
