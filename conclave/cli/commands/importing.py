"""`operator import`: moves the data of Vault or OpenBao into this cluster.

The source is a snapshot file, or with -from a running server. This file checks that the flags fit one of these two sources,
and `cli/importing/` does the work.
"""

from typing import Final

from conclave.cli.command import FORMAT, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import UsageError
lazy from conclave.cli.importing.server_import import import_from_server
lazy from conclave.cli.importing.snapshot_import import run_import

_SNAPSHOT_FLAG_NAMES: Final = ("unseal-keys-file", "seal-config", "namespace-keys-file", "skip-namespace")
_SERVER_FLAGS: Final = (
    Flag("from", "Address of a running server to copy from, instead of a snapshot."),
    Flag("from-token-file", 'File with a token of that server, or "-"; else CONCLAVE_FROM_TOKEN, else a prompt.'),
    Flag("from-namespace", "The namespace of that server to copy, with those below it."),
    Flag("from-ca-cert", "File with CA certificates (PEM) for that server's certificate."),
    Flag("from-tls-server-name", "Server name to expect in the certificate of -from."),
    Flag("from-client-cert", "File with a client certificate (PEM) for that server."),
    Flag("from-client-key", "File with the private key of -from-client-cert (PEM)."),
)


@command(
    "operator import [options] [SNAPSHOT]",
    FORMAT,
    Flag("dry-run", "Change nothing; list what would be imported, and what cannot be.", Kind.BOOLEAN),
    Flag("unseal-keys-file", "File with the old key shares, one on each line, or the saved output of `operator init`."),
    Flag("seal-config", "File with the old `seal` block, if the old server unseals automatically."),
    Flag(
        "namespace-keys-file", "Key shares of a namespace with its own seal, as PATH=FILE. Can be repeated.", Kind.PAIRS
    ),
    Flag("skip-namespace", "Leave out this namespace, and those below it. Can be repeated.", Kind.STRINGS),
    *_SERVER_FLAGS,
    arguments=(0, 1),
)
def import_snapshot(call: Call) -> int:
    """Import a Raft snapshot of Vault or OpenBao, or copy from a running server.

    A snapshot needs a root token of this cluster, and the old server's key shares; without a file, it prompts for them. The
    snapshot is decrypted on this machine, in memory. The shares are not sent. The import is all or nothing; if it is
    interrupted, run it again.

        $ conclave operator import -dry-run vault.snap
        $ conclave operator import -unseal-keys-file=shares.txt vault.snap
        $ conclave operator import -seal-config=/etc/vault.d/vault.hcl vault.snap

    With -from, it copies what the server's API returns, and lists what it cannot copy: keys, passwords, secret ids,
    tokens and leases. It only reads the source, and keeps what the target already has. The exit code is 2 if a path could
    not be read, or is different on the target.

        $ conclave operator import -from=https://vault.example.com:8200 -from-token-file=old-token
    """
    server_flags = [flag.name for flag in _SERVER_FLAGS if call.flags.is_given(flag.name)]
    if "from" in server_flags:
        snapshot_flags = [f"-{name}" for name in _SNAPSHOT_FLAG_NAMES if call.flags.is_given(name)]
        if snapshot_flags or call.arguments:
            raise UsageError(f"-from cannot be combined with {snapshot_flags[0] if snapshot_flags else 'a snapshot'}")

        return import_from_server(call)
    if server_flags:
        raise UsageError(f"-{server_flags[0]} needs -from")
    if not call.arguments:
        raise UsageError("Name a snapshot, or a running server with -from")

    return run_import(call)
