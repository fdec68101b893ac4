"""The state of a node: `status`, `version-history`; and `print token`."""

from typing import Any

from conclave.cli.command import FORMAT, OUTPUT_FLAGS, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document, show_field, show_rows, show_warnings
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, Rejected, ServerError, UsageError
from conclave.formats.documents.json_text import Fields, cell, scalar
lazy from conclave.cli.commands.cluster_status import show_cluster


@command("status [options]", *OUTPUT_FLAGS, Flag("cluster", "Check the whole cluster.", Kind.BOOLEAN, default=False))
def status(call: Call) -> int:
    """Print the seal and leadership state of a node, and its conditions.

    The exit code is 0 if the node is unsealed, 1 if it cannot be reached, and 2 if it is sealed. Conditions are the
    node's health problems; see docs/reference/health.md.

        $ conclave status

    With -cluster, print the members, backups and replication, and each fault with its cause and the manual page that
    explains the repair. The exit code is 2 if a fault is found, such as an unreachable node or an invalid token.
    Otherwise it is 1 if the token may not read sys/cluster-status. Without a token, only this node is checked, with a
    warning: the exit code can be 0 although the cluster is faulty.

        $ conclave status -cluster
    """
    if call.flags.boolean("cluster"):
        return show_cluster(call)
    try:
        seal = call.client.fetch("GET", "sys/seal-status")
    except ServerError as error:
        raise CommandError(f"Error checking seal status: {error}") from error
    show_seal_status(call, seal)
    return EXIT_SERVER if seal.get("sealed") else EXIT_OK


def show_seal_status(call: Call, seal: dict[str, Any]) -> None:
    """Print a node's seal status, together with its leadership status.

    Raises:
        CommandError: the field of -field does not exist.
    """
    shown = seal_document(seal, _leadership(call))
    field = call.flags.text("field")
    if field:
        show_field(call, shown.get(field), missing=f'Field "{field}" not present in secret', names=shown)
    elif not show_document(call, shown):
        show_rows(call, status_rows(shown))
        show_warnings(call, _warnings(seal))


def _warnings(seal: dict[str, Any]) -> list[str]:
    messages = [each["message"] for each in seal.get("conditions", ())]
    return list(dict.fromkeys([*messages, *(seal.get("warnings") or ())]))


def _leadership(call: Call) -> dict[str, Any]:
    """A sealed node does not report the leader; that is not an error here."""
    try:
        return call.client.fetch("GET", "sys/leader")
    except Rejected:
        return {"ha_enabled": True}


def seal_document(seal: dict[str, Any], leadership: dict[str, Any]) -> Fields:
    """Combine the responses of `sys/seal-status` and `sys/leader` into the object of `status -format=json`.

    `n` is the number of key shares, and `t` is the threshold. The fields are printed in the order in which they are added.
    """
    shown = record(
        type=seal.get("type", ""),
        initialized=bool(seal.get("initialized")),
        sealed=bool(seal.get("sealed")),
        t=seal.get("t", 0),
        n=seal.get("n", 0),
        progress=seal.get("progress", 0),
        nonce=seal.get("nonce", ""),
        version=seal.get("version", ""),
        commit_date=seal.get("commit_date", ""),
        migration=bool(seal.get("migration")),
    )
    for name in ("cluster_name", "cluster_id"):
        if seal.get(name):
            shown[name] = seal[name]
    shown["recovery_seal"] = bool(seal.get("recovery_seal"))
    if seal.get("recovery_seal_type"):
        shown["recovery_seal_type"] = seal["recovery_seal_type"]
    shown["storage_type"] = seal.get("storage_type", "")
    shown["build_date"] = seal.get("build_date", "")
    for name in ("warnings", "conditions"):
        if seal.get(name):
            shown[name] = seal[name]
    shown["ha_enabled"] = bool(leadership.get("ha_enabled"))
    if leadership.get("is_self"):
        shown["is_self"] = leadership["is_self"]
    active_time = leadership.get("active_time", "")
    if active_time and not active_time.startswith("0001-"):  # Go writes a missing time as the year 1.
        shown["active_time"] = active_time
    for name in ("leader_address", "leader_cluster_address", "raft_committed_index", "raft_applied_index"):
        if leadership.get(name):
            shown[name] = leadership[name]
    return shown


def status_rows(shown: dict[str, Any]) -> list[list[str]]:
    """Return the table for the result of `seal_document`."""
    is_sealed = shown["sealed"]
    rows = [["Seal Type", shown["type"]]]
    if "recovery_seal_type" in shown:
        rows.append(["Recovery Seal Type", shown["recovery_seal_type"]])
    rows += [
        ["Initialized", scalar(shown["initialized"], none="")],
        ["Sealed", scalar(is_sealed, none="")],
        ["Total Recovery Shares" if shown["recovery_seal"] else "Total Shares", cell(shown["n"])],
        ["Threshold", cell(shown["t"])],
    ]
    if is_sealed:
        rows += [["Unseal Progress", f"{shown['progress']}/{shown['t']}"], ["Unseal Nonce", shown["nonce"]]]
    if shown["migration"]:
        rows.append(["Seal Migration in Progress", "true"])
    rows.append(["Version", shown["version"]])
    if shown["commit_date"]:
        rows.append(["Commit Date", shown["commit_date"]])
    rows.append(["Storage Type", shown["storage_type"]])
    if "cluster_name" in shown:
        rows += [["Cluster Name", shown["cluster_name"]], ["Cluster ID", shown.get("cluster_id", "")]]
    if conditions := shown.get("conditions"):
        if any(each["severity"] != "warning" for each in conditions):
            rows.append(["Healthy", "false"])
        rows.append(["Conditions", ", ".join(each["name"] for each in conditions) + " (run: conclave status -cluster)"])
    rows.append(["HA Enabled", scalar(shown["ha_enabled"], none="")])
    if shown["ha_enabled"] and not is_sealed:
        rows += _leader_rows(shown)
    return rows


def _leader_rows(shown: dict[str, Any]) -> list[list[str]]:
    rows = [["HA Cluster", shown.get("leader_cluster_address", "")]]
    if shown.get("is_self"):
        rows += [["HA Mode", "active"], ["Active Since", shown.get("active_time", "")]]
    else:
        rows.append(["HA Mode", "standby"])
        if shown.get("leader_cluster_address"):
            rows.append(["Active Node Address", shown.get("leader_address", "")])
    for name, title in (("raft_committed_index", "Raft Committed Index"), ("raft_applied_index", "Raft Applied Index")):
        if name in shown:
            rows.append([title, cell(shown[name])])
    return rows


@command("version-history [options]", FORMAT)
def version_history(call: Call) -> int:
    """Print the versions that this server's data has been used with."""
    response = call.client.fetch("GET", "sys/version-history", params={"list": "true"})
    data = response.get("data") or {}
    if show_document(call, response):
        return EXIT_OK
    infos = data.get("key_info") or {}
    rows = []
    for version in data.get("keys") or []:
        info = infos.get(version, {})
        rows.append([version, str(info.get("timestamp_installed") or ""), str(info.get("commit_date") or "")])
    call.out(table(["Version", "Installation Time", "Commit Date"], rows, gap="  "))
    return EXIT_OK


@command("print token [options]")
def print_token(call: Call) -> int:
    """Print the token that commands would send."""
    token = call.client.settings.token
    if not token:
        raise UsageError("Error: no token is set; log in, or set BAO_TOKEN")
    call.out(token)
    return EXIT_OK
