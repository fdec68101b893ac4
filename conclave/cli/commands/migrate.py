"""`operator migrate`: works on the storage of a stopped cluster instead of talking to a server."""

import contextlib
import sys
from pathlib import Path
from typing import Final

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, UsageError
lazy from conclave.migration.progress import Progress
lazy from conclave.server.moving import procedure
lazy from conclave.server.moving.common import MigrationFailed

_LOG_LEVELS: Final = ("trace", "debug", "info", "warn", "error")
_LEVEL_ALIASES: Final = {"warning": "warn", "err": "error", "notice": "info"}
_NO_START: Final = (
    "-start is not supported: the names of records are hashed, and the destination gets all records or none. "
    "After an interruption, run the command again without it"
)
_NO_RESET: Final = (
    "-reset is not supported: a migration leaves no lock in its source. "
    "After an interruption, start the old nodes, or run the command again without it"
)


class MigrationError(CommandError):
    """A failed migration has Vault's exit code."""

    exit_code = EXIT_SERVER


@command(
    "operator migrate [options]",
    Flag("config", "The file with the blocks storage_source and storage_destination."),
    Flag(
        "log-level",
        "trace, debug, info, warn or error; the last two hide the progress.",
        default="info",
        variable="LOG_LEVEL",
    ),
    Flag(
        "max-parallel",
        "The limit of simultaneous writes to the destination; more than 4 are never used.",
        Kind.INTEGER,
        default=10,
    ),
    Flag("reset", "Vault's flag; it is rejected, because a migration leaves no lock.", Kind.BOOLEAN),
    Flag("start", "Vault's flag; it is rejected, because a migration copies all records or none."),
    is_http=False,
)
def migrate(call: Call) -> int:
    """Copy the data of a stopped cluster to another storage: raft, file, postgresql or etcd.

    It needs no server and no keys, and leaves the source unchanged. The destination must be empty. For the data of Vault or
    OpenBao, use `conclave operator import`.

        $ conclave operator migrate -config=migrate.hcl
    """
    file, level, parallel_max = _options(call)

    try:
        with contextlib.closing(Progress(sys.stderr)) as progress:
            show = (lambda *_: None) if level in ("warn", "error") else progress.show
            done = procedure.migrate(file, log_level=level, parallel_max=parallel_max, show=show)
    except MigrationFailed as error:
        raise MigrationError(f"Error migrating: {error}") from error
    call.out("Success! All of the keys have been migrated.")
    node = f"the node {done.node_id}" if done.node_id else "the nodes"
    call.out(
        f"The destination has {done.records} records. Start {node} there with the same seal; keep the old nodes off."
    )
    return EXIT_OK


def _options(call: Call) -> tuple[Path, str, int]:
    """Check the flags, and return the configuration file, the log level, and the limit of simultaneous writes."""
    flags = call.flags
    if flags.boolean("reset"):
        raise UsageError(_NO_RESET)
    if flags.text("start"):
        raise UsageError(_NO_START)
    if not flags.text("config"):
        raise UsageError("Must specify exactly one config path using -config")
    level = flags.text("log-level").strip().lower()
    level = _LEVEL_ALIASES.get(level, level)
    if level not in _LOG_LEVELS:
        raise UsageError(f"-log-level must be one of {', '.join(_LOG_LEVELS)}")
    if flags.integer("max-parallel") < 1:
        raise UsageError("-max-parallel must be at least 1")
    return Path(flags.text("config")).expanduser(), level, flags.integer("max-parallel")
