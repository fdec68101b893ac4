"""`setup`: works on this machine, like `server`. Its steps are in `cli/setup/`."""

from conclave.cli.command import FORMAT, YES, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK
lazy from conclave.cli.setup.procedure import run


@command(
    "setup [options]",
    Flag("address", "This machine's HOST or HOST:PORT. The port is 8200 if not set; the cluster port is the next one."),
    Flag("name", "A name of the whole cluster, for its certificates. Can be repeated.", Kind.STRINGS),
    Flag("admin", "The first administrator's user name."),
    Flag("password-file", 'File with that user\'s password; "-" for stdin.'),
    Flag("key-shares", "Number of key shares, or of recovery keys with -seal.", Kind.COUNT, 5),
    Flag("key-threshold", "Number of shares that are required; a majority if not set.", Kind.COUNT),
    Flag("pgp-keys", "Comma-separated files with one PGP public key per share."),
    Flag("keys-file", "Write the shares to this new file, as JSON, instead of showing them."),
    Flag("seal", "File with a seal block, for automatic unseal."),
    Flag("tls-cert", "File with your own certificate. Without it, the cluster issues and renews one."),
    Flag("tls-key", "File with the key of -tls-cert."),
    Flag("ca-cert", "File with the CA of -tls-cert, unless the system trusts it."),
    Flag("join", "Join a cluster, with an invitation from `conclave operator invite`.", Kind.BOOLEAN),
    Flag("invitation-file", 'File with that invitation; "-" for stdin.'),
    Flag("shares-file", 'File with key shares that unseal this node; "-" for stdin.'),
    Flag("empty", "Start the node, but do not initialise it, so that you can restore a backup.", Kind.BOOLEAN),
    Flag("dir", "Keep all files in this directory, and run the server without root or systemd."),
    Flag("dry-run", "Show the files, and change nothing.", Kind.BOOLEAN),
    Flag("non-interactive", "Never prompt for input.", Kind.BOOLEAN),
    YES,
    FORMAT,
    is_http=False,
)
def setup(call: Call) -> int:
    """Set up this machine as a node of a new or an existing cluster.

    Writes a configuration with TLS, an audit log and the web interface, and starts the service. A new cluster gets its
    keys, the engine secret/ and an administrator; its root token is revoked. The command asks for what it lacks. If it is
    interrupted, run it again. It never overwrites data, keys or an edited file.

        $ conclave setup -address=10.0.0.1 -name=vault.example.com -admin=alice
        $ conclave operator invite 10.0.0.2 10.0.0.3

    On each other machine:

        $ conclave setup -join
    """
    run(call)
    return EXIT_OK
