"""`operator raft recover`: works on a stopped node's data instead of talking to a server."""

lazy from pathlib import Path

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import UsageError
lazy from conclave.server.assembly import recover_directory


@command(
    "operator raft recover [options]",
    Flag("path", "The data directory: `path` of the storage block in the node's configuration."),
    Flag("apply", "Make this node the only member, instead of only showing what it holds.", Kind.BOOLEAN),
    is_http=False,
)
def recover(call: Call) -> int:
    """Recover a cluster that has lost its quorum for good.

    Stop all nodes that are left. Without -apply this changes nothing. It shows the node's position in the Raft log, and
    which writes would be kept or lost. Run it on every surviving node. Choose the node with the highest "Last Term"; in a
    tie, the highest "Last Index". With -apply that node becomes the only member.

    Wipe the data directories of all others before they join again: the cluster rejects them with their old data. Expiry
    and rotations in external systems then wait for `conclave operator take-over`, or for a restore of the newest backup.

        $ conclave operator raft recover -path=/var/lib/conclave

        $ conclave operator raft recover -path=/var/lib/conclave -apply
    """
    path = call.flags.text("path")
    if not path:
        raise UsageError("Name the data directory with -path")
    return recover_directory(Path(path), is_dry=not call.flags.boolean("apply"))
