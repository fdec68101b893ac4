"""Sends a snapshot to a server, which responds with the report of what it sets back."""

from pathlib import Path
from typing import Any, Final

from conclave.cli.command import Call, doing
from conclave.client.errors import EXIT_SERVER, CommandError, Rejected, ServerError

DRY_RUN_PASSED: Final = "The snapshot can be restored. This was a dry run: nothing has changed."


class MissingFile(CommandError):
    """The snapshot file cannot be read. Vault treats this as a failed restore, not as wrong usage."""

    exit_code = EXIT_SERVER


def restore(call: Call, source: Path, *, is_forced: bool = False, has_counts: bool) -> dict[str, Any]:
    """Replace the cluster's state. With `has_counts`, each difference causes a warning. Other servers have no report."""
    query = {"report": "true"} | ({"differences": "true"} if has_counts else {})
    with doing("Error installing the snapshot"):
        return _upload(call, source, "snapshot-force" if is_forced else "snapshot", query)


def dry_run(call: Call, source: Path, *, is_forced: bool = False) -> dict[str, Any]:
    """Return the report of a restore, and change nothing."""
    with doing("Error checking the snapshot"):
        try:  # It has its own path, because other servers would ignore a parameter, and restore.
            return _upload(call, source, "snapshot-dry-run", {"force": "true"} if is_forced else {})
        except Rejected as error:
            if error.status in {404, 405} or "JSON input" in error.cause:  # They parse the body of an unknown path.
                raise ServerError("this server has no dry run of a restore; nothing has changed") from error
            raise


def _upload(call: Call, source: Path, route: str, query: dict[str, str]) -> dict[str, Any]:
    try:
        with source.open("rb") as file:
            return call.client.upload(f"sys/storage/raft/{route}", file, source.stat().st_size, query).json()
    except OSError as error:
        raise MissingFile(f"Error opening snapshot file: open {source}: {(error.strerror or '').lower()}") from error
