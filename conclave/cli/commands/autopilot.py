"""Automatic management of the cluster's members: `operator raft autopilot state, get-config, set-config`."""

from typing import Any, Final

from conclave.cli.command import DR_TOKEN, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import change, show_document, show_rows
from conclave.client.errors import EXIT_OK, UsageError
from conclave.formats.documents.json_text import cell
from conclave.formats.durations import format_duration_ns

_CONFIGURATION: Final = "sys/storage/raft/autopilot/configuration"
# Each row is a title, and the name of its field in the response.
_CONFIGURATION_ROWS: Final = (
    ("Cleanup Dead Servers", "cleanup_dead_servers"),
    ("Last Contact Threshold", "last_contact_threshold"),
    ("Dead Server Last Contact Threshold", "dead_server_last_contact_threshold"),
    ("Server Stabilization Time", "server_stabilization_time"),
    ("Min Quorum", "min_quorum"),
    ("Max Trailing Logs", "max_trailing_logs"),
)
_STATE_ROWS: Final = (("Healthy", "healthy"), ("Failure Tolerance", "failure_tolerance"), ("Leader", "leader"))
_SERVER_ROWS: Final = (
    ("Name", "name"),
    ("Address", "address"),
    ("Status", "status"),
    ("Node Status", "node_status"),
    ("Healthy", "healthy"),
    ("Last Contact", "last_contact"),
    ("Last Term", "last_term"),
    ("Last Index", "last_index"),
    ("Version", "version"),
    ("Node Type", "node_type"),
)


@command("operator raft autopilot get-config [options]", DR_TOKEN, FORMAT)
def get_config(call: Call) -> int:
    """Print the settings of autopilot."""
    with doing("Error reading the autopilot configuration"):
        config = call.client.fetch("GET", _CONFIGURATION).get("data") or {}
    if show_document(call, config):
        return EXIT_OK
    return show_rows(call, [[title, cell(config.get(name, ""))] for title, name in _CONFIGURATION_ROWS])


@command(
    "operator raft autopilot set-config [options]",
    DR_TOKEN,
    FORMAT,
    Flag("cleanup-dead-servers", "Remove dead members.", Kind.BOOLEAN),
    Flag(
        "dead-server-last-contact-threshold", "Time without contact after which a member counts as dead.", Kind.DURATION
    ),
    Flag("last-contact-threshold", "Time without contact after which a member counts as unhealthy.", Kind.DURATION),
    Flag("max-trailing-logs", "Number of log entries that a healthy member may lag behind.", Kind.COUNT),
    Flag("min-quorum", "Minimum number of voters that clean-up must leave.", Kind.COUNT),
    Flag("server-stabilization-time", "Time for which a new member must be healthy before it can vote.", Kind.DURATION),
)
def set_config(call: Call) -> int:
    """Change the settings of autopilot.

    $ conclave operator raft autopilot set-config -cleanup-dead-servers -min-quorum=3
    """
    flags = call.flags
    body: dict[str, Any] = {}
    if flags.is_given("cleanup-dead-servers"):
        body["cleanup_dead_servers"] = flags.boolean("cleanup-dead-servers")
    for name in ("max-trailing-logs", "min-quorum"):
        if flags.is_given(name):
            body[name.replace("-", "_")] = flags.integer(name)
    for name in ("dead-server-last-contact-threshold", "last-contact-threshold", "server-stabilization-time"):
        if flags.is_given(name):
            body[name.replace("-", "_")] = format_duration_ns(flags.integer(name))
    if not body:
        raise UsageError("Nothing to set: give at least one of the flags in -h")
    with doing("Error updating the autopilot configuration"):
        change(call, "PUT", _CONFIGURATION, body)
    return EXIT_OK


@command("operator raft autopilot state [options]", DR_TOKEN, FORMAT)
def state(call: Call) -> int:
    """Print the health of the cluster and of each member."""
    with doing("Error checking autopilot state"):
        shown = call.client.fetch("GET", "sys/storage/raft/autopilot/state").get("data") or {}
    if not show_document(call, shown):
        call.out(state_text(shown))
    return EXIT_OK


def state_text(shown: dict[str, Any]) -> str:
    """Return the indented listing of `state`."""
    lines = [f"{title + ':':<33}{cell(shown.get(name))}" for title, name in _STATE_ROWS]
    lines += ["Voters:", *(f"   {node}" for node in shown.get("voters") or []), "Servers:"]
    servers = shown.get("servers") or {}
    for node in sorted(servers):
        lines.append(f"   {node}")
        lines += [f"      {title + ':':<19}{cell(servers[node].get(name))}" for title, name in _SERVER_ROWS]
        for each in servers[node].get("conditions") or ():
            lines.append(f"      {'Condition:':<19}{cell(each.get('name'))}: {cell(each.get('message'))}")
    return "\n".join(lines) + "\n"
