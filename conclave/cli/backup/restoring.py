"""Sends a snapshot to a server, for a restore or for its dry run.

Conclave responds with a *report* of the changes that the restore undoes (`system/backup/setbacks/`). Vault and OpenBao have
neither a report nor a dry run.
"""

from pathlib import Path
from typing import Any, Final

from conclave.cli.command import Call, doing
from conclave.client.errors import EXIT_SERVER, CommandError, Rejected, ServerError

DRY_RUN_PASSED: Final = "The snapshot can be restored. This was a dry run: nothing has changed."


class MissingFile(CommandError):
    """The snapshot file cannot be read. Vault treats this as a failed restore, not as wrong usage."""

    exit_code = EXIT_SERVER


def restore(call: Call, source: Path, *, is_forced: bool = False, has_counts: bool) -> dict[str, Any]:
    """Replace the cluster's state, and return the response.

    Args:
        has_counts: whether the server also warns of the differences that nearly every restore has: the changed secrets,
            and the numbers of differing records.
    """
    query = {"report": "true"}
    if has_counts:
        query["differences"] = "true"
    with doing("Error installing the snapshot"):
        return _upload(call, source, "snapshot-force" if is_forced else "snapshot", query)


def dry_run(call: Call, source: Path, *, is_forced: bool = False) -> dict[str, Any]:
    """Return the report of a restore, and change nothing."""
    with doing("Error checking the snapshot"):
        try:  # The dry run has its own path, because other servers would ignore a parameter, and restore.
            return _upload(call, source, "snapshot-dry-run", {"force": "true"} if is_forced else {})
        except Rejected as error:
            # Other servers parse the body of an unknown path as JSON, so they may reject the snapshot instead of the path.
            if error.status in {404, 405} or "JSON input" in error.cause:
                raise ServerError("this server has no dry run of a restore; nothing has changed") from error
            raise


def _upload(call: Call, source: Path, route: str, query: dict[str, str]) -> dict[str, Any]:
    try:
        with source.open("rb") as file:
            return call.client.upload(f"sys/storage/raft/{route}", file, source.stat().st_size, query).json()
    except OSError as error:
        raise MissingFile(f"Error opening snapshot file: open {source}: {(error.strerror or '').lower()}") from error
