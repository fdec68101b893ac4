"""`operator replication pair, status, switchover, promote`: the commands for disaster recovery with a second cluster.

The *primary* serves clients, and writes its changes to a backup archive in numbered *segments*. A *secondary* that is paired
with it replays those segments. A promoted secondary stores a *claim* in the archive, and so becomes its only writer.

This file reads the flags; the steps are in `cli/replication/procedures.py`. There, `Run` applies `_RUN_FLAGS`, and
`Run.complete` repeats a procedure after temporary failures. A `Cluster` without an address is the one of `-address`.
"""

from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, DR_TOKEN, FORMAT, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document
from conclave.cli.replication import procedures
from conclave.cli.replication.cluster import Cluster
from conclave.cli.table import table
from conclave.cli.values import text_or_file
from conclave.client.errors import EXIT_OK, EXIT_SERVER, Rejected, ServerError
from conclave.formats.documents.json_text import cell
from conclave.formats.text import clean_value

_RUN_FLAGS: Final = (
    Flag("dry-run", "Only run the checks, and say what would be lost.", Kind.BOOLEAN),
    Flag("ignore-checks", "Continue although a check fails.", Kind.BOOLEAN),
    Flag("timeout", "Time limit of each step, such as loading the data; 10m if not set.", Kind.DURATION),
)


@command(
    "operator replication pair [options] SECONDARY-ADDRESS",
    Flag("archive", "Name of the primary's archive, if it has several."),
    Flag("id", "Name of the secondary on the primary. It replaces a pairing of that name."),
    Flag("secondary-token", 'Token for the secondary, if yours is not valid there; @file reads a file, and "-" stdin.'),
    *_RUN_FLAGS,
    arguments=(1, 1),
)
def pair(call: Call) -> int:
    """Make another cluster a secondary of this one.

    A new secondary is an initialised cluster of one node; its data is replaced. A former primary first saves its
    unreplicated writes in a snapshot. The TLS flags apply to both clusters. If the command is interrupted, run it again.

        $ conclave operator replication pair -secondary-token=@west.token https://west.example.com:8200
    """
    run = procedures.Run(call)
    archive = clean_value(call.flags.text("archive"))
    name = clean_value(call.flags.text("id"))
    token = clean_value(text_or_file(call.flags.text("secondary-token"), call.stdin))
    primary = Cluster(call)
    secondary = Cluster(call, call.argument(0), token)
    return run.complete(lambda: procedures.pair(run, primary, secondary, archive, name))


@command(
    "operator replication switchover [options] SECONDARY-ADDRESS",
    Flag("id", "Name of this cluster as a secondary; generated if not set."),
    *_RUN_FLAGS,
    arguments=(1, 1),
)
def switchover(call: Call) -> int:
    """Swap the roles of this primary and a secondary, without losing a write.

    It first checks the lag, versions, plugins, audit devices and the token. If it is interrupted, run it again with the
    same addresses. Do not use the address of a load balancer that serves both clusters.

        $ conclave operator replication switchover https://west.example.com:8200
    """
    run = procedures.Run(call)
    name = clean_value(call.flags.text("id"))
    old = Cluster(call)
    new = Cluster(call, call.argument(0))
    return run.complete(lambda: procedures.switch_over(run, old, new, name))


@command(
    "operator replication promote [options]",
    DR_TOKEN,
    Flag("force", "Promote even if the archive is unreachable. Stop the former primary first.", Kind.BOOLEAN),
    Flag(
        "ignore-claim",
        "Promote even if another cluster was promoted. Use it only if that cluster is lost.",
        Kind.BOOLEAN,
    ),
    *_RUN_FLAGS,
)
def promote(call: Call) -> int:
    """Make this secondary the primary, after a disaster.

    Writes that have not reached the archive are lost. While the primary works, use switchover instead.

        $ conclave operator replication promote -address=https://west.example.com:8200
    """
    run = procedures.Run(call)
    cluster = Cluster(call)
    is_forced = call.flags.boolean("force")
    ignores_claim = call.flags.boolean("ignore-claim")
    return run.complete(lambda: procedures.promote(run, cluster, is_forced=is_forced, ignores_claim=ignores_claim))


@command("operator replication status [options] [ADDRESS...]", FORMAT, arguments=(0, ANY_NUMBER))
def status(call: Call) -> int:
    """Print the role and the lag of this cluster, or of those at the addresses.

    It needs no token. The exit code is 2 if a cluster is unreachable, or its replication has stopped or fails.

        $ conclave operator replication status https://east.example.com:8200 https://west.example.com:8200
    """
    call.needs_token = False
    clusters = [Cluster(call, address) for address in call.arguments] or [Cluster(call)]
    found = [{"address": cluster.address} | _fields(cluster) for cluster in clusters]
    faults = [f"{each['address']}: {each['reason']}" for each in found if each.get("reason")]
    if not show_document(call, found):
        call.out(table(["Address", "Mode", "State", "Segment", "Lag", "Pairings"], [_row(each) for each in found]))
        for fault in faults:
            call.warn(fault)
        for each in found:
            for difference in each.get("differences") or ():
                call.warn(f"{each['address']}: {difference}")
    return EXIT_SERVER if faults else EXIT_OK


def _fields(cluster: Cluster) -> dict[str, Any]:
    # A cluster that does not report its status still gets a row. Its `reason` makes the command fail.
    try:
        return cluster.status_fields()
    except ServerError as error:
        cause = error.cause if isinstance(error, Rejected) else ""
        return {"mode": "unknown", "reason": cause or str(error)}


def _row(fields: dict[str, Any]) -> list[str]:
    lag_seconds = fields.get("lag_seconds")
    lag = "" if lag_seconds is None else f"{lag_seconds:.1f}s"
    # The last segment that a secondary has applied, or else the last one that a primary has written.
    segment = fields.get("last_remote_wal") or fields.get("last_dr_wal")
    pairings = fields.get("secondary_id") or ", ".join(fields.get("known_secondaries") or ())
    values = (fields["address"], fields["mode"], fields.get("state"), segment, lag, pairings)
    return [cell(value or "") for value in values]
