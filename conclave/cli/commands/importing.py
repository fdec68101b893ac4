"""`operator import`: moves the data of Vault or OpenBao into this cluster."""

import base64
import io
import json
from pathlib import Path

from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK


@command(
    "operator import [options] SNAPSHOT",
    FORMAT,
    Flag("dry-run", "Change nothing; list what would be imported, and what cannot be.", Kind.BOOLEAN),
    Flag("unseal-keys-file", "A file with the old server's key shares, one on each line."),
    arguments=(1, 1),
)
def import_snapshot(call: Call) -> int:
    """Import a Raft snapshot of Vault or OpenBao.

    $ conclave operator import vault.snap
    """
    from conclave.formats import import_stream
    from conclave.migration.snapshot import Snapshot

    shares = [base64.b64decode(line) for line in Path(call.flags.text("unseal-keys-file")).read_text().split()]
    snapshot = Snapshot(Path(call.argument(0)), shares)
    body = b"".join(import_stream.encode(snapshot.header, snapshot.records()))
    with doing("Error importing"):
        query = {"dry_run": "true"} if call.flags.boolean("dry-run") else None
        response = call.client.upload("sys/import", io.BytesIO(body), len(body), query)
    call.out(json.dumps(json.loads(response)["data"], indent=2))
    return EXIT_OK
