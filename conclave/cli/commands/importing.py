"""`operator import`: moves the data of Vault or OpenBao into this cluster."""

from conclave.cli.command import FORMAT, Call, command
from conclave.cli.flags import Flag, Kind


@command(
    "operator import [options] SNAPSHOT",
    FORMAT,
    Flag("dry-run", "Change nothing; list what would be imported, and what cannot be.", Kind.BOOLEAN),
    Flag("unseal-keys-file", "File with the old key shares, one on each line, or the saved output of `operator init`."),
    Flag("seal-config", "File with the old `seal` block, if the old server unseals automatically."),
    Flag(
        "namespace-keys-file", "Key shares of a namespace with its own seal, as PATH=FILE. Can be repeated.", Kind.PAIRS
    ),
    Flag("skip-namespace", "Leave out this namespace, and those below it. Can be repeated.", Kind.STRINGS),
    arguments=(1, 1),
)
def import_snapshot(call: Call) -> int:
    """Import a Raft snapshot of Vault or OpenBao.

    It needs a root token of this cluster, and the old server's key shares; without a file, it prompts for them. The snapshot
    is decrypted on this machine, in memory. The shares are not sent. The import is all or nothing; if it is interrupted, run
    it again.

        $ conclave operator import -dry-run vault.snap
        $ conclave operator import -unseal-keys-file=shares.txt vault.snap
        $ conclave operator import -seal-config=/etc/vault.d/vault.hcl vault.snap
    """
    from conclave.cli.snapshot_import import run_import

    return run_import(call)
